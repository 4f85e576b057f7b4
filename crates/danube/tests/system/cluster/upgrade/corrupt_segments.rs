//! A broker of the previous version adopts corrupt segments, which it cannot verify.

use super::releases::previous_binary;
use crate::cluster::Cluster;
use crate::cluster::corrupt_segments::{drain, fail_over_with_corrupt_segments};
use crate::harness::{DANUBE, Node};
use std::os::unix::fs::symlink;

#[tokio::test(flavor = "multi_thread")]
async fn the_former_owner_keeps_its_copy_until_the_successor_is_upgraded_and_repaired() {
    let previous = previous_binary();
    let links = tempfile::tempdir().expect("a directory");
    let install = |at: usize, binary: &str| {
        let link = links.path().join(at.to_string());
        let _ = std::fs::remove_file(&link);
        symlink(binary, &link).expect("linked");
        link.display().to_string()
    };
    let mut cluster = Cluster::start_with_launcher(false, &|at, flags| {
        Node::start_under(&["sh", "-c", r#"shift; exec "$0" "$@""#, &install(at, &previous)], flags)
    });
    let former = fail_over_with_corrupt_segments(&mut cluster).await;
    install(former, DANUBE);
    cluster.nodes[former].restart();
    cluster.until("the former owner finds the damage", |cluster| {
        cluster.nodes[former].stderr().contains("upgrade that broker next")
    });

    cluster.kill_all();
    for at in 0..3 {
        install(at, DANUBE);
    }
    cluster.restart_all();
    cluster.until_healthy();
    drain(&cluster).await;
}
