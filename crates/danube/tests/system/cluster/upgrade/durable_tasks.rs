//! Tasks with steps and children run and wait through a rolling upgrade.

use super::{Cluster, DANUBE, Node, previous_binary};
use crate::cluster::disasters::workload::Workload;
use std::os::unix::fs::symlink;

#[test]
fn steps_and_children_survive_a_rolling_upgrade() {
    let links = tempfile::tempdir().expect("a directory");
    let link = links.path().join("danube").display().to_string();
    symlink(previous_binary(), &link).expect("linked");
    let mut cluster = Cluster::start_with_launcher(false, &|_, flags| {
        Node::start_under(&["sh", "-c", r#"shift; exec "$0" "$@""#, &link], flags)
    });
    let mut workload = Workload::start(&cluster);
    std::fs::remove_file(&link).expect("removed");
    symlink(DANUBE, &link).expect("linked");

    // The second pass moves the old tasks' queues in the way of the new format level.
    for (round, at) in (1..).zip([0, 1, 2, 0, 1]) {
        cluster.avoid(at);
        workload.begin_tasks(round);
        workload.with_waiting_parent(&mut cluster, round, |cluster| {
            if round == 4 {
                cluster.ok("cluster finalize-upgrade --yes");
            }
            assert!(cluster.nodes[at].terminate().success());
            cluster.nodes[at].restart();
            cluster.until_healthy();
        });
        workload.await_progress(&cluster, round);
    }
    let status = cluster.json("cluster upgrade-status");
    assert_eq!(status["level"], status["newest_level"]);
    workload.check(&cluster);
}
