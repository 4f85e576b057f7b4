//! One broker loses its mount of the shared directory, or a restore finds the catalog damaged.

use super::Cluster;
use super::operator_errors::{JOBS, assert_has};
use crate::harness::{Node, danube};
use std::os::unix::fs::symlink;

/// Loses the owner's mount while it runs or while it is down, and mounts it again later.
#[cfg(target_os = "linux")]
fn lose_the_mount_of_the_owner(restarts: bool) {
    let volume = temp_dir();
    let machines = [(); 3].map(|()| temp_dir());
    let mount_point = |at: usize| machines[at].path().join("shared");
    let start = |at: usize, flags: &[&str]| {
        symlink(volume.path(), mount_point(at)).expect("mounted");
        Node::start_under(&["env", "-C", machines[at].path().to_str().expect("text")], flags)
    };
    let mut cluster = Cluster::start_with_launcher(false, &start);
    let mut acknowledged = Vec::new();
    cluster.ok("cluster storage shared-fs --root /proc/self/cwd/shared");
    (0..3).for_each(|at| cluster.until_uploaded(at));
    cluster.ok(&format!("topics create {JOBS} --intent audit_log --persistence tier"));
    cluster.publish_jobs(5, &mut acknowledged);
    let owner = cluster.owner(JOBS);
    cluster.avoid(owner);

    if restarts {
        cluster.kill_all();
    }
    std::fs::remove_file(mount_point(owner)).expect("unmounted");
    std::fs::create_dir(mount_point(owner)).expect("the empty mount point");
    if restarts {
        cluster.restart_all();
    }
    cluster.until("the topic has left", |cluster| cluster.owner(JOBS) != owner);
    cluster.publish_jobs(5, &mut acknowledged);
    assert_has(&cluster.nodes[cluster.ctl_target], &acknowledged);
    assert_eq!(cluster.json("cluster status")["health"], "degraded");
    cluster.until_status_says(&format!("Broker {} accepts no new topics", cluster.ids[owner]));
    for number in 0..3 {
        let topic = format!("/default/later-{number}");
        cluster.ok(&format!("topics create {topic} --intent audit_log --persistence tier"));
        assert_ne!(cluster.owner(&topic), owner);
    }

    std::fs::remove_dir(mount_point(owner)).expect("nothing was written below the mount point");
    symlink(volume.path(), mount_point(owner)).expect("mounted");
    cluster.until("the broker accepts topics again", |cluster| {
        !cluster.ok("cluster status").contains("accepts no new topics")
    });
    cluster.until_healthy();
}

#[cfg(target_os = "linux")]
fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir().expect("a temporary directory")
}

#[test]
#[cfg(target_os = "linux")]
fn the_topics_of_a_broker_that_loses_its_mount_move_and_it_gets_none() {
    lose_the_mount_of_the_owner(false);
}

#[test]
#[cfg(target_os = "linux")]
fn the_topics_of_a_broker_that_starts_without_its_mount_fail_over() {
    lose_the_mount_of_the_owner(true);
}

#[test]
fn a_restore_refuses_while_a_lost_object_may_hold_the_latest_catalog() {
    let mut cluster = Cluster::with_jobs();
    let mut acknowledged = Vec::new();
    cluster.publish_jobs(5, &mut acknowledged);
    let owner = cluster.owner(JOBS);
    cluster.kill_all();
    let object = cluster.delete_chunk(owner, 1);

    let url = cluster.storage_url();
    let data = cluster.home.path().join("restored");
    let listen = ["start", "--broker-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"];
    let own = ["--data-dir", data.to_str().unwrap(), "--raft-addr", &super::raft_address()];
    let restore = ["--restore-from", &url, "--restore-owner", "ended"];
    let refused = danube(&[&listen[..], &own, &restore].concat());
    assert!(refused.stderr.contains(&object), "{refused:?}");
    assert!(refused.stderr.contains("--restore-accept-loss"), "{refused:?}");
}
