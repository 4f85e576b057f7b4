//! Damaged logs, stubs and catalog files are repaired from the other copies, with or without
//! `danube doctor`. No acknowledged message may be lost.

use super::Cluster;
use super::damage::{Standalone, contains, publish, read_all, until};
use super::faults::{Fault, Faults};
use super::operator_errors::JOBS;
use super::replication::{damage_file, files_below, pause, with_replicated_segment};
use crate::harness::{Node, danube, danube_ok};
use crate::observe::count_offloaded_files;
use std::path::{Path, PathBuf};

/// Returns the files of the broker's own log with this extension.
fn log_files(node: &Node, extension: &str) -> Vec<PathBuf> {
    let dir = node.data_dir().join("wal");
    let mut files = files_below(&dir);
    files.retain(|path| {
        path.parent() == Some(&dir) && path.extension().is_some_and(|end| end == extension)
    });
    files
}

/// Flips a bit of the message with the payload `text` in the first of `files` that has it.
fn damage_message(files: &[PathBuf], text: &str) {
    let path = files.iter().find(|path| contains(path, text)).expect("a file has it");
    let bytes = std::fs::read(path).expect("readable");
    let at = bytes.windows(text.len()).position(|found| found == text.as_bytes());
    damage_file(path, at.expect("the file has it"), false);
}

/// Runs a repair, and checks that it has removed messages.
#[track_caller]
fn repair(data_dir: &Path) {
    let run = danube(&["doctor", data_dir.to_str().expect("text"), "--repair"]);
    assert!(run.stdout.contains("lost: topic"), "{run:?}");
    assert!(run.stderr.contains("replicas or shared storage"), "{run:?}");
}

impl Cluster {
    /// Creates a topic with persistence `wal` on the broker `at`, and returns its name.
    fn create_local_topic(&self, at: usize) -> String {
        let mut names = (0..9).map(|number| format!("/default/local{number}"));
        let found = names.find(|name| {
            self.ok(&format!("topics create {name} --intent audit_log --persistence wal"));
            self.owner(name) == at
        });
        found.expect("topics are spread evenly")
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_loses_no_message_that_the_replicas_have() {
    let (mut cluster, owner, segment) = with_replicated_segment().await;
    cluster.kill_all();
    damage_file(&segment, 500_000, false);
    repair(cluster.nodes[owner].data_dir());
    cluster.restart_all();
    cluster.until_healthy();
    cluster.publish_large(45..46).await;
    cluster.consume_large("history", 0..46).await;
}

#[test]
fn a_repair_loses_no_message_that_shared_storage_has_even_while_that_is_away() {
    let mut broker = Standalone::start(0);
    let mut acknowledged = broker.publish_history();
    broker.node.terminate();
    damage_message(&log_files(&broker.node, "log"), &acknowledged[2]);
    repair(broker.node.data_dir());

    let volume = broker.shared.with_extension("unmounted");
    std::fs::rename(&broker.shared, &volume).unwrap();
    std::fs::create_dir(&broker.shared).unwrap();
    let dir = broker.node.data_dir().to_str().unwrap();
    let listen = ["--broker-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"];
    let refused = danube(&[&["start", "--data-dir", dir][..], &listen].concat());
    assert!(refused.stderr.contains("once that copy is reachable"), "{refused:?}");
    std::fs::rename(&volume, &broker.shared).unwrap();

    broker.node.restart();
    publish(&broker.node, 1, 0, &mut acknowledged);
    assert_eq!(read_all(&broker.node), acknowledged);
    danube_ok(&["tier", "verify", &broker.url]);
}

#[test]
fn a_repair_takes_effect_if_shared_storage_has_the_same_damage() {
    let mut broker = Standalone::start(0);
    let mut acknowledged = broker.publish_history();
    broker.node.terminate();
    let lost = acknowledged.remove(2);
    damage_message(&log_files(&broker.node, "log"), &lost);
    damage_message(&files_below(&broker.shared.join("data")), &lost);
    repair(broker.node.data_dir());
    broker.node.restart();
    assert_eq!(read_all(&broker.node), acknowledged);
    assert!(broker.node.data_dir().join("wal/set-aside/log-1").is_dir());
}

#[test]
fn a_damaged_journal_does_not_overwrite_its_copy_in_shared_storage() {
    let mut broker = Standalone::start(0);
    let mut acknowledged = Vec::new();
    publish(&broker.node, 3, 0, &mut acknowledged);
    broker.node.kill();
    damage_message(&log_files(&broker.node, "log"), &acknowledged[1]);
    broker.node.restart();
    publish(&broker.node, 1, 0, &mut acknowledged);
    assert_eq!(read_all(&broker.node), acknowledged);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_owner_rebuilds_its_damaged_log_by_itself() {
    let (cluster, owner) = Cluster::replicated("audit_log");
    let local = cluster.create_local_topic(owner);
    cluster.ok(&format!("topics publish {local} -m before"));
    cluster.publish_large(0..5).await;
    damage_file(&log_files(&cluster.nodes[owner], "log")[0], 50_000, false);
    cluster.publish_large(5..30).await;
    cluster.until("the log is rebuilt", |cluster| {
        cluster.nodes[owner].stderr().contains("the broker serves again")
    });
    cluster.until_healthy();
    cluster.consume_large("history", 0..30).await;
    cluster.ok(&format!("topics publish {local} -m after"));
    assert_eq!(cluster.payloads(&local), ["before", "after"]);
}

#[test]
fn a_rebuilt_log_keeps_the_messages_that_were_never_replicated() {
    let (mut cluster, owner) = Cluster::replicated("audit_log");
    let local = cluster.create_local_topic(owner);
    let mut acknowledged = Vec::new();
    cluster.publish_jobs(3, &mut acknowledged);
    cluster.ctl_target = owner;
    cluster.ok(&format!("topics publish {local} -m replicated"));
    for step in [1, 2] {
        pause(&cluster.nodes[(owner + step) % 3]);
    }
    cluster.ok(&format!("topics publish {local} -m only-here"));
    cluster.kill_all();
    damage_message(&log_files(&cluster.nodes[owner], "log"), &acknowledged[1]);
    // Otherwise the owner's own replica has the message too.
    std::fs::remove_dir_all(cluster.replica_dir(owner, owner)).unwrap();
    cluster.restart_all();
    cluster.until_healthy();
    assert_eq!(cluster.payloads(JOBS), acknowledged);
    assert_eq!(cluster.payloads(&local), ["replicated", "only-here"]);
    assert!(cluster.nodes[owner].stderr().contains("the replaced files can be deleted"));
}

#[test]
fn a_corrupt_catalog_file_is_fetched_from_the_other_brokers() {
    let (mut cluster, owner) = Cluster::replicated("audit_log");
    let local = cluster.create_local_topic(owner);
    let mut acknowledged = Vec::new();
    cluster.ok(&format!("topics publish {local} -m kept"));
    let file = cluster.nodes[owner].data_dir().join("raft/raft.redb");
    for (round, stops_all) in [(1, false), (2, true)] {
        cluster.publish_jobs(3, &mut acknowledged);
        if stops_all {
            cluster.kill_all();
            damage_file(&file, 0, true);
            cluster.restart_all();
        } else {
            cluster.nodes[owner].kill();
            let mut bytes = std::fs::read(&file).unwrap();
            bytes.iter_mut().skip(4_100).step_by(512).for_each(|byte| *byte ^= 1);
            std::fs::write(&file, bytes).unwrap();
            cluster.nodes[owner].restart();
        }
        assert!(file.with_added_extension(format!("damaged-{round}")).exists());
        assert_eq!(cluster.id_of(owner), cluster.ids[owner]);
        cluster.until_healthy();
        assert_eq!(cluster.payloads(JOBS), acknowledged);
        assert_eq!(cluster.payloads(&local), ["kept"]);
    }
}

#[test]
fn a_stub_with_a_wrong_length_is_repaired_from_shared_storage() {
    let mut broker = Standalone::start(1);
    let mut acknowledged = broker.publish_history();
    until("segments are offloaded", || count_offloaded_files(broker.node.data_dir()) >= 2);
    broker.node.kill();
    for path in log_files(&broker.node, "away") {
        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, text.replace(r#""len":"#, r#""len":1"#)).unwrap();
    }
    broker.node.restart();
    publish(&broker.node, 1, 0, &mut acknowledged);
    assert_eq!(read_all(&broker.node), acknowledged);
    assert!(broker.node.stderr().contains("repaired a corrupt stub"));
}

#[test]
fn a_broker_that_is_declared_dead_but_responds_is_not_called_unreachable() {
    let (mut cluster, faults) = Faults::start(false);
    let local = cluster.create_local_topic(0);
    cluster.ok(&format!("topics publish {local} -m kept"));
    cluster.avoid(0);
    faults.set(&cluster, 0, Fault::LogStalls);
    // An idle log has nothing to sync.
    cluster.ctl(&format!("topics publish {local} -m stalled"));
    cluster.until_status_says(&format!("Broker {} responds, but", cluster.ids[0]));
    let status = cluster.ok("cluster status");
    for untrue in ["has been unreachable", "start it again", "--accept-loss"] {
        assert!(!status.contains(untrue), "{status}");
    }
    faults.clear();
    cluster.until_healthy();
    assert_eq!(cluster.payloads(&local)[0], "kept");
}
