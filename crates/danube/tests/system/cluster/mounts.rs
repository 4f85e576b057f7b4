//! One broker loses its mount of the shared directory, or a restore finds the catalog damaged.

use super::Cluster;
use super::operator_errors::{JOBS, assert_has};
use crate::harness::{Node, danube};
use crate::results::Finished;
use std::os::unix::fs::symlink;

/// A shared directory that each of three brokers reaches through a link of its own.
struct Mounts {
    volume: tempfile::TempDir,
    machines: [tempfile::TempDir; 3],
}

impl Mounts {
    fn new() -> Mounts {
        let temp_dir = || tempfile::tempdir().expect("a temporary directory");
        Mounts { volume: temp_dir(), machines: [(); 3].map(|()| temp_dir()) }
    }

    fn start_cluster(&self) -> Cluster {
        let start = |at: usize, flags: &[&str]| {
            self.mount(at);
            let machine = self.machines[at].path().to_str().expect("text");
            Node::start_under(&["env", "-C", machine], flags)
        };
        let mut cluster = Cluster::start_with_launcher(false, &start);
        cluster.ok("cluster storage shared-fs --root /proc/self/cwd/shared");
        (0..3).for_each(|at| cluster.until_uploaded(at));
        cluster
    }

    fn point(&self, at: usize) -> std::path::PathBuf {
        self.machines[at].path().join("shared")
    }

    fn mount(&self, at: usize) {
        symlink(self.volume.path(), self.point(at)).expect("mounted");
    }

    fn unmount(&self, at: usize) {
        std::fs::remove_file(self.point(at)).expect("unmounted");
        std::fs::create_dir(self.point(at)).expect("the empty mount point");
    }
}

/// Loses the owner's mount while it runs or while it is down, and mounts it again later.
fn lose_the_mount_of_the_owner(restarts: bool) {
    let mounts = Mounts::new();
    let mut cluster = mounts.start_cluster();
    let mut acknowledged = Vec::new();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log --persistence tier"));
    cluster.publish_jobs(5, &mut acknowledged);
    let owner = cluster.owner(JOBS);
    cluster.avoid(owner);

    if restarts {
        cluster.kill_all();
    }
    mounts.unmount(owner);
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

    std::fs::remove_dir(mounts.point(owner)).expect("nothing was written below the mount point");
    mounts.mount(owner);
    cluster.until("the broker accepts topics again", |cluster| {
        !cluster.ok("cluster status").contains("accepts no new topics")
    });
    cluster.until_healthy();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_leaves_a_broker_without_its_mount_only_with_its_results() {
    let mounts = Mounts::new();
    let mut cluster = mounts.start_cluster();
    let queue = crate::workers::JOBS;
    cluster.ok(&format!("topics create {queue} --intent task_queue --persistence wal_shipped"));
    let owner = cluster.owner(queue);
    cluster.avoid(owner);
    let client = cluster.client(cluster.ctl_target);
    let uploaded = Finished::run(&client).await;
    mounts.unmount(owner);
    let not_uploaded = Finished::run(&client).await;

    cluster.until("the queue has left", |cluster| cluster.owner(queue) != owner);
    cluster.nodes[owner].kill();
    cluster.until_declared_dead(owner);
    uploaded.check(&client).await;
    not_uploaded.check(&client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_leaves_a_broker_without_its_mount_only_with_its_dead_letters() {
    let mounts = Mounts::new();
    let mut cluster = mounts.start_cluster();
    let settings = "--intent event_stream --persistence wal_shipped";
    cluster.ok(&format!("topics create {JOBS} {settings}"));
    let owner = cluster.owner(JOBS);
    let mut names = (0..).map(|number| format!("/default/failed-{number}"));
    let target = names.find(|name| {
        cluster.ok(&format!("topics create {name} {settings}"));
        cluster.owner(name) == owner
    });
    let target = target.expect("each broker gets topics");
    let client = cluster.client(owner);
    let consumer = client.consumer(JOBS, "workers").subscribe().await.expect("subscribes");
    cluster.ok(&format!(
        "topics set-failure-policy {JOBS} -s workers --max-redelivery-count 0 --poison-policy \
         dead_letter --dead-letter-topic {target}"
    ));
    cluster.ok(&format!("topics publish {JOBS} -m fails"));
    let message = crate::wire::within("a message", consumer.next()).await.expect("received");
    cluster.until_uploaded(owner);
    cluster.avoid(owner);
    mounts.unmount(owner);
    consumer.nack(&message, std::time::Duration::ZERO, "fails").await.expect("nacked");
    consumer.close().await;

    // The command may time out before the broker gives up its other topics.
    cluster.ctl(&format!("topics unload {JOBS}"));
    cluster.until("the topic has left", |cluster| cluster.owner(JOBS) != owner);
    cluster.nodes[owner].kill();
    cluster.until("the dead letters are served", |cluster| cluster.owner(&target) != owner);
    // On a slow machine, both topics fail over to their state before the nack.
    let described = cluster.json(&format!("topics describe {JOBS}"));
    if described["subscriptions"][0]["backlog"] != 1 {
        assert_eq!(cluster.payloads(&target), ["fails"]);
    }
}

/// Follows `docs/recovery/lost-object.md` for a lost mount.
#[test]
fn the_topics_of_a_broker_that_loses_its_mount_move_and_it_gets_none() {
    lose_the_mount_of_the_owner(false);
}

#[test]
fn the_topics_of_a_broker_that_starts_without_its_mount_fail_over() {
    lose_the_mount_of_the_owner(true);
}

#[test]
fn a_branch_of_a_deleted_branch_that_was_never_uploaded_does_not_fail_over_empty() {
    let mounts = Mounts::new();
    let mut cluster = mounts.start_cluster();
    cluster.ok(&format!("topics create {JOBS} --intent event_stream --persistence tier"));
    cluster.ok(&format!("topics publish {JOBS} -m shared"));
    cluster.ok(&format!("topics configure {JOBS} --persistence wal_shipped"));
    let owner = cluster.owner(JOBS);
    cluster.avoid(owner);
    // With no mount anywhere, the topics cannot leave the owner before it is killed.
    (0..3).for_each(|at| mounts.unmount(at));
    for middle in ["/default/kept", "/default/deleted"] {
        cluster.ok(&format!("topics branch {JOBS} {middle}"));
        cluster.ok(&format!("topics branch {middle} {middle}-again"));
    }
    cluster.ok("topics delete /default/deleted");
    cluster.nodes[owner].kill();
    for at in 0..3 {
        std::fs::remove_dir(mounts.point(at)).expect("nothing was written below the mount point");
        mounts.mount(at);
    }

    cluster.until_declared_dead(owner);
    cluster.until("the intact chain has failed over", |cluster| {
        cluster.owner("/default/kept-again") != owner
    });
    assert_eq!(cluster.payloads("/default/kept-again"), ["shared"]);
    cluster.until_status_says("would lack the messages of `/default/deleted`");
    assert_eq!(cluster.owner("/default/deleted-again"), owner);
    cluster.ok("topics force-move /default/deleted-again --accept-loss");
    cluster
        .until("the loss is accepted", |cluster| cluster.owner("/default/deleted-again") != owner);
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
