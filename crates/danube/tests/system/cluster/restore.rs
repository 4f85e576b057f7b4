//! Copies of a running cluster, storage that the brokers do not share, old disks and forced
//! recoveries.

use super::operator_errors::{JOBS, assert_has, ctl, put_back};
use super::{Cluster, raft_address};
use crate::harness::{Node, danube, danube_ok};
use rustix::process::Signal;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

const QUEUE: &str = "/default/queue";
/// A path that names a different directory in each working directory.
const RELATIVE_ROOT: &str = "/proc/self/cwd/shared";

/// Consumes and acknowledges the next message of [`QUEUE`].
fn consume_next(node: &Node) -> String {
    let source = ["consume", "--service-addr", &node.addresses().broker, "--topic", QUEUE];
    let limits = ["--subscription", "workers", "--count", "1", "--output", "jsonl"];
    let line = danube_ok(&[&source[..], &limits].concat());
    let message: serde_json::Value = serde_json::from_str(&line).expect("JSON");
    message["payload"].as_str().expect("text").to_owned()
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).expect("listed").flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// Restarts the stopped broker `survivor` as the only voter.
fn force_recovery(cluster: &mut Cluster, survivor: usize) {
    let file = cluster.home.path().join("recovery.yml");
    std::fs::write(&file, format!("seed_nodes: ['{}']", cluster.raft[survivor])).expect("written");
    cluster.nodes[survivor].add_flags(&["--recovery-config", file.to_str().expect("text")]);
    cluster.nodes[survivor].restart();
    cluster.ctl_target = survivor;
}

#[test]
fn a_copy_has_the_topics_of_all_brokers_while_they_move_and_leaves_the_cluster_alone() {
    let mut cluster = Cluster::with_jobs();
    let mut acknowledged = Vec::new();
    cluster.ok(&format!("topics create {QUEUE} --intent task_queue --persistence tier"));
    cluster.ok(&format!("topics create-subscription {QUEUE} --subscription workers"));
    assert_ne!(cluster.owner(QUEUE), cluster.owner(JOBS));
    for payload in ["done", "waiting"] {
        cluster.ok(&format!("topics publish {QUEUE} -m {payload}"));
    }
    assert_eq!(consume_next(&cluster.nodes[0]), "done");
    cluster.until_uploaded(cluster.owner(QUEUE));
    let url = cluster.storage_url();
    let flags = ["--restore-from", &url, "--restore-owner", "stays"];
    for _ in 0..2 {
        cluster.publish_jobs(3, &mut acknowledged);
        let is_copied = AtomicBool::new(false);
        let mut copy = std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_copied.load(Ordering::Relaxed) {
                    cluster.ctl(&format!("topics unload {JOBS}"));
                }
            });
            let copy = scope.spawn(|| Node::start_with(&flags)).join();
            is_copied.store(true, Ordering::Relaxed);
            copy.unwrap()
        });
        assert_eq!(ctl(&copy, &format!("topics publish {JOBS} -m copy")).code, 0);
        copy.kill();
        copy.restart();
        assert_has(&copy, &[&acknowledged[..], &["copy".to_owned()]].concat());
        assert_eq!(consume_next(&copy), "waiting");
        assert!(ctl(&copy, "cluster storage status").stdout.contains("local"));
    }

    cluster.until_moves_finish();
    cluster.publish_jobs(3, &mut acknowledged);
    assert_eq!(cluster.payloads(JOBS), acknowledged);
    assert_eq!(consume_next(&cluster.nodes[0]), "waiting");
    cluster.until_healthy();
    assert!(cluster.nodes.iter().all(|node| !node.stderr().contains("fenced")));
    assert_eq!(files_below(&cluster.home.path().join("shared/cluster")).len(), 1, "claims");

    // A running owner would repair its log.
    let owner = cluster.owner(JOBS);
    cluster.kill_all();
    let object = cluster.delete_chunk(owner, 1);
    let data = cluster.home.path().join("incomplete");
    let listen = ["start", "--broker-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"];
    let refused = danube(&[&listen[..], &["--data-dir", data.to_str().unwrap()], &flags].concat());
    assert!(refused.stderr.contains(&object), "{refused:?}");
    assert!(!refused.stderr.contains("--restore-accept-loss"), "that flag would fence the cluster");
}

#[test]
fn a_path_that_names_separate_directories_is_refused_and_a_later_broker_is_reported() {
    let machines = [(); 4].map(|()| tempfile::tempdir().unwrap());
    let shared = machines.each_ref().map(|machine| machine.path().join("shared"));
    let start = |at: usize, flags: &[&str]| {
        std::fs::create_dir(&shared[at]).unwrap();
        Node::start_under(&["env", "-C", machines[at].path().to_str().unwrap()], flags)
    };
    let mount = |at: usize| {
        assert_eq!(files_below(&shared[at]), [] as [PathBuf; 0], "the test leaves no objects");
        std::fs::remove_dir_all(&shared[at]).unwrap();
        symlink(&shared[0], &shared[at]).unwrap();
    };
    let mut cluster = Cluster::start_with_launcher(false, &start);
    cluster.ctl_target = 0;
    let configure = format!("cluster storage shared-fs --root {RELATIVE_ROOT}");
    cluster.refused(&configure, "do not share the storage");
    let manifest = cluster.home.path().join("storage.yml");
    std::fs::write(&manifest, format!("shared_fs: {{root: {RELATIVE_ROOT}}}")).unwrap();
    cluster.refused(&format!("apply -f {}", manifest.display()), "do not share the storage");
    mount(1);
    let separate = cluster.ids[2];
    cluster.refused(&format!("{configure} --force"), &format!("broker {separate} does not see"));
    assert_eq!(cluster.json("cluster storage status")["mode"], "local");

    cluster.nodes[2].kill();
    cluster.until_declared_dead(2);
    assert!(cluster.ok(&configure).contains(&format!("broker {separate} could not test")));
    mount(2);
    cluster.nodes[2].restart();
    cluster.until_healthy();
    assert!(!cluster.ok(&configure).contains("could not test"));

    let joiner =
        start(3, &["--raft-addr", &raft_address(), "--seed-nodes", &cluster.raft.join(",")]);
    cluster.nodes.push(joiner);
    let joiner = cluster.id_of(3);
    cluster.ctl_target = 0;
    cluster.until_status_says(&format!(
        "Broker {joiner} cannot upload its log to remote storage or replicas: \
         the brokers do not see the same"
    ));
    assert_eq!(files_below(&shared[3]), [] as [PathBuf; 0], "it has not claimed its directory");
    assert_eq!(cluster.json("cluster status")["health"], "degraded");
}

#[test]
fn an_old_snapshot_that_starts_during_a_storage_outage_gives_up_its_topics() {
    let mut cluster = Cluster::with_jobs();
    let mut acknowledged = Vec::new();
    let owner = cluster.owner(JOBS);
    cluster.publish_jobs(3, &mut acknowledged);
    // Without a quorum the catalog cannot record the log's new end, which would stop the start.
    (0..3).filter(|at| *at != owner).for_each(|at| _ = cluster.nodes[at].kill());
    let snapshot = cluster.snapshot(owner);
    cluster.ctl_target = owner;
    cluster.publish_jobs(3, &mut acknowledged);
    cluster.nodes[owner].kill();
    put_back(&cluster.nodes[owner], &snapshot);
    let [shared, away] = ["shared", "away"].map(|name| cluster.home.path().join(name));
    std::fs::rename(&shared, &away).unwrap();
    cluster.restart_all();
    cluster.avoid(owner);
    cluster.until_status_says("cannot upload its log");
    assert_ne!(cluster.ctl(&format!("topics publish {JOBS} -m refused")).code, 0);

    std::fs::rename(&away, &shared).unwrap();
    cluster.until("the topic fails over", |cluster| cluster.owner(JOBS) != owner);
    cluster.publish_jobs(1, &mut acknowledged);
    assert_eq!(cluster.payloads(JOBS), acknowledged);
    cluster.until_status_says("is newer than this broker's disk");
    // The outdated broker forwards its clients to the new owner.
    cluster.ctl_target = owner;
    cluster.publish_jobs(1, &mut acknowledged);
    assert_has(&cluster.nodes[owner], &acknowledged);
}

#[test]
fn a_forced_recovery_from_an_outdated_catalog_acknowledges_nothing_and_a_restore_has_all() {
    let mut cluster = Cluster::with_jobs();
    let mut acknowledged = Vec::new();
    let survivor = cluster.owner(JOBS);
    cluster.avoid(survivor);
    cluster.publish_jobs(2, &mut acknowledged);
    cluster.nodes[survivor].kill();
    cluster.publish_jobs(2, &mut acknowledged);
    cluster.ok(&format!("topics create {QUEUE} --intent task_queue --persistence tier"));
    cluster.ok(&format!("topics create-subscription {QUEUE} --subscription workers"));
    cluster.ok(&format!("topics publish {QUEUE} -m late"));
    (0..3).filter(|at| *at != survivor).for_each(|at| _ = cluster.nodes[at].kill());

    force_recovery(&mut cluster, survivor);
    cluster.until_status_says("Restore the cluster from it with --restore-from");
    cluster.refused(&format!("topics publish {JOBS} -m refused"), "--restore-from");
    cluster.nodes[survivor].kill();

    let restored = cluster.restore();
    assert_has(&restored, &acknowledged);
    assert_eq!(consume_next(&restored), "late");
}

#[test]
fn the_old_majority_acknowledges_nothing_after_a_forced_recovery() {
    let mut cluster = Cluster::with_jobs();
    let mut acknowledged = Vec::new();
    let owner = cluster.owner(JOBS);
    let [survivor, third] = [1, 2].map(|step| (owner + step) % 3);
    cluster.publish_jobs(2, &mut acknowledged);
    cluster.ctl_target = survivor;
    cluster
        .until("the survivor knows the topic", |cluster| cluster.ok("topics list").contains(JOBS));
    cluster.kill_all();
    force_recovery(&mut cluster, survivor);
    cluster.publish_jobs(2, &mut acknowledged);

    std::thread::scope(|scope| {
        let lost = cluster.nodes.iter_mut().enumerate().filter(|(at, _)| *at != survivor);
        lost.for_each(|(_, node)| _ = scope.spawn(|| node.restart()));
    });
    cluster.ctl_target = third;
    cluster.until_status_says("belongs to another cluster");
    assert_ne!(ctl(&cluster.nodes[owner], &format!("topics publish {JOBS} -m lost")).code, 0);

    cluster.ctl_target = survivor;
    cluster.publish_jobs(2, &mut acknowledged);
    assert_eq!(cluster.payloads(JOBS), acknowledged);
    assert!(!cluster.nodes[survivor].stderr().contains("its log was fenced"));
    cluster.kill_all();
    assert_has(&cluster.restore(), &acknowledged);
}

#[test]
fn a_large_catalog_is_restored_from_its_deltas() {
    const CATALOG_DELTA: u8 = 8;
    let mut cluster = Cluster::start();
    for number in 0..20 {
        cluster
            .ok(&format!("topics create /default/wide{number} --intent realtime --partitions 50"));
    }
    cluster.share_storage();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log --persistence tier"));
    let mut acknowledged = Vec::new();
    cluster.publish_jobs(2, &mut acknowledged);
    let former = cluster.owner(JOBS);
    cluster.avoid(former);
    cluster.nodes[former].kill();
    cluster.until("the topic has failed over", |cluster| cluster.owner(JOBS) != former);
    cluster.publish_jobs(2, &mut acknowledged);
    for at in (0..3).filter(|at| *at != former) {
        cluster.nodes[at].kill();
    }

    let objects = files_below(&cluster.home.path().join("shared"));
    let mut objects = objects.iter().map(|path| std::fs::read(path).expect("readable"));
    assert!(objects.any(|bytes| bytes.starts_with(b"DANUBEOB") && bytes[14] == CATALOG_DELTA));
    let url = cluster.storage_url();
    let copy = Node::start_with(&["--restore-from", &url, "--restore-owner", "stays"]);
    assert_has(&copy, &acknowledged);
    assert_has(&cluster.restore(), &acknowledged);
}

#[test]
fn the_deleted_log_of_a_removed_broker_stops_neither_a_copy_nor_a_restore() {
    let mut cluster = Cluster::with_jobs();
    // The setting shortens the hour for which that log is kept.
    cluster.ok("cluster wal --erase-after 10s");
    let mut acknowledged = Vec::new();
    cluster.publish_jobs(2, &mut acknowledged);
    let removed = cluster.owner(JOBS);
    let log = cluster.home.path().join(format!("shared/broker-{}", cluster.ids[removed]));
    cluster.until("the log records its end", |_| log.join("committed").exists());
    cluster.avoid(removed);
    cluster.nodes[removed].kill();
    cluster.until("the topic has failed over", |cluster| cluster.owner(JOBS) != removed);
    cluster.ok(&format!("cluster remove-node --node-id {} --yes", cluster.ids[removed]));
    cluster.until("the log is deleted", |_| files_below(&log.join("state")).is_empty());
    cluster.publish_jobs(2, &mut acknowledged);
    for at in (0..3).filter(|at| *at != removed) {
        cluster.nodes[at].kill();
    }

    let url = cluster.storage_url();
    let listed = danube_ok(&["tier", "ls", &url]);
    let marked = Vec::from_iter(listed.lines().filter(|line| line.ends_with(" (removed)")));
    assert_eq!(marked, [format!("{url}/broker-{} (removed)", cluster.ids[removed])]);
    let copy = Node::start_with(&["--restore-from", &url, "--restore-owner", "stays"]);
    assert_has(&copy, &acknowledged);
    assert_has(&cluster.restore(), &acknowledged);
}

#[test]
fn a_cluster_that_was_lost_during_a_failover_is_restored() {
    let mut cluster = Cluster::with_jobs();
    let mut acknowledged = Vec::new();
    cluster.publish_jobs(2, &mut acknowledged);
    let owner = cluster.owner(JOBS);
    let log = cluster.home.path().join(format!("shared/broker-{}", cluster.ids[owner]));
    cluster.until("the log records its end", |_| log.join("committed").exists());
    cluster.avoid(owner);
    // The failover waits for the missing checkpoints.
    let away = cluster.home.path().join("away");
    cluster.nodes[owner].signal(Signal::STOP);
    std::fs::rename(log.join("state"), &away).expect("renamed");
    cluster.nodes[owner].kill();
    cluster.until_status_says("has been unreachable");
    // A restart uploads the catalog at once.
    let other = (owner + 1) % 3;
    cluster.nodes[other].kill();
    cluster.nodes[other].restart();
    cluster.until_uploaded(other);
    assert_eq!(cluster.owner(JOBS), owner);
    for at in (0..3).filter(|at| *at != owner) {
        cluster.nodes[at].kill();
    }

    std::fs::rename(&away, log.join("state")).expect("renamed");
    assert_has(&cluster.restore(), &acknowledged);
}
