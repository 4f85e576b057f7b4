//! Three brokers without shared storage, which replicate their logs to each other.

use super::operator_errors::{JOBS, assert_has, put_back};
use super::{Cluster, TIMEOUT, pause_between_polls};
use crate::harness::{Node, danube};
use crate::queues::{Queues, texts};
use crate::wire::within;
use danube_sdk::Position;
use danube_wire::proto::stream::position::At;
use rustix::process::{Pid, Signal, WaitOptions, waitpid};
use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Size of a message that fills a journal file of these tests quickly.
const LARGE_BYTES: usize = 100_000;

pub(super) fn files_below(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files: Vec<_> = entries
        .flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] })
        .collect();
    files.sort();
    files
}

/// Returns the size of the files below `dirs`. A file with several hard links counts once.
fn bytes_below(dirs: &[&Path]) -> u64 {
    let files = dirs.iter().flat_map(|dir| files_below(dir)).flat_map(|path| path.metadata());
    let lens: HashMap<u64, u64> = files.map(|file| (file.ino(), file.len())).collect();
    lens.values().sum()
}

/// Flips a bit of a file or truncates it, at `position` modulo its length without trailing zeros.
pub(super) fn damage_file(path: &Path, position: usize, truncates: bool) {
    use std::os::unix::fs::FileExt;
    let bytes = std::fs::read(path).expect("readable");
    let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else { return };
    let at = position % (last + 1);
    let file = std::fs::File::options().write(true).open(path).expect("writable");
    let damaged = if truncates {
        file.set_len(at as u64)
    } else {
        file.write_all_at(&[bytes[at] ^ 4], at as u64)
    };
    damaged.expect("written");
}

/// Stops a broker and waits for all its threads, which run on until one of them handles the signal.
pub(super) fn pause(node: &Node) {
    node.signal(Signal::STOP);
    waitpid(Pid::from_raw(node.pid().cast_signed()), WaitOptions::UNTRACED).expect("a child");
}

fn large(number: usize) -> String {
    format!("{number:09} ").repeat(LARGE_BYTES / 10)
}

impl Cluster {
    /// Starts a cluster with the topic [`JOBS`], and returns that topic's owner too.
    pub(super) fn replicated(intent: &str) -> (Cluster, usize) {
        let mut cluster = Cluster::start();
        cluster.ok(&format!("topics create {JOBS} --intent {intent}"));
        let owner = cluster.owner(JOBS);
        cluster.avoid(owner);
        (cluster, owner)
    }

    /// Removes the broker whose machine has started again with an empty disk.
    pub(super) fn remove_predecessor(&mut self, at: usize) {
        let remove = format!("cluster remove-node --node-id {} --yes", self.ids[at]);
        self.until(&remove, |cluster| {
            cluster.ctl(&remove).code == 0 || cluster.member(at).is_null()
        });
        self.ids[at] = self.id_of(at);
    }

    pub(super) fn replica_dir(&self, at: usize, owner: usize) -> PathBuf {
        self.nodes[at].data_dir().join(format!("replicas/{}", self.ids[owner]))
    }

    /// Waits until the segments of 45 large messages are in their owner's replica, and take no
    /// space there beside its log.
    fn until_segments_are_kept_once(&self) {
        self.until("the owner keeps its segments once", |cluster| {
            let owner = cluster.owner(JOBS);
            let log = cluster.nodes[owner].data_dir().join("wal");
            let blobs = cluster.replica_dir(owner, owner).join("blobs");
            bytes_below(&[&blobs]) > 35 * LARGE_BYTES as u64
                && bytes_below(&[&log, &blobs]) < bytes_below(&[&log]) + LARGE_BYTES as u64
        });
    }

    pub(super) async fn publish_large(&self, numbers: std::ops::Range<usize>) {
        self.publish_large_to(JOBS, numbers).await;
    }

    async fn publish_large_to(&self, topic: &str, numbers: std::ops::Range<usize>) {
        let producer = self
            .client(self.ctl_target)
            .producer(topic)
            .timeout(TIMEOUT)
            .open()
            .await
            .expect("opens");
        for number in numbers {
            producer.send(large(number), None).await.expect("published");
        }
    }

    pub(super) async fn consume_large(&self, subscription: &str, numbers: std::ops::Range<usize>) {
        let consumer =
            self.client(self.ctl_target).consumer(JOBS, subscription).start(Position::Earliest);
        let consumer = consumer.subscribe().await.expect("subscribes");
        for number in numbers {
            let message = within("a message", consumer.next()).await.expect("received");
            assert!(message.payload() == large(number), "message {number}");
            consumer.ack(&message).await.expect("acknowledged");
        }
        consumer.close().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_and_acks_survive_the_loss_of_every_disk_in_turn() {
    let (mut cluster, owner) = Cluster::replicated("audit_log");
    for round in 0..3 {
        cluster.publish_large(round * 30..round * 30 + 30).await;
        cluster.consume_large("workers", round * 10..round * 10 + 10).await;
        let victim = (owner + round) % 3;
        cluster.lose_disk(victim);
        cluster.until_status_says("2 of 3 copies are in sync");
        cluster.nodes[victim].restart();
        cluster.remove_predecessor(victim);
        cluster.until_healthy();
    }
    cluster.consume_large("workers", 30..90).await;
    cluster.consume_large("history", 0..90).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_nothing_is_acknowledged_or_delivered() {
    let (mut cluster, owner) = Cluster::replicated("task_queue");
    let client = cluster.client(owner);
    let followers = [1, 2].map(|step| (owner + step) % 3);
    let producer = client.producer(JOBS).timeout(TIMEOUT).open().await.unwrap();
    // Only the missing copies may hold the second message back.
    cluster.ok(&format!("topics create-subscription {JOBS} -s workers --no-ordered"));
    let consumer = client.consumer(JOBS, "workers").subscribe().await.unwrap();
    cluster.ctl_target = owner;
    pause(&cluster.nodes[followers[0]]);
    producer.send("two copies", None).await.unwrap();
    let first = within("a message", consumer.next()).await.unwrap();

    pause(&cluster.nodes[followers[1]]);
    let pending = tokio::spawn(async move { producer.send("one copy", None).await });
    assert!(tokio::time::timeout(Duration::from_millis(500), consumer.next()).await.is_err());
    // The ack makes the subscription look at the end of the log again.
    drop(consumer.ack(&first));
    assert!(tokio::time::timeout(Duration::from_millis(500), consumer.next()).await.is_err());
    let queues = Queues::connect(&cluster.nodes[owner]).await;
    let read = queues.read(JOBS, At::Earliest(true), 0).await.unwrap();
    assert_eq!((texts(&read), read.next), (vec!["two copies"], 1));
    cluster.until_status_says("no majority of the replicas is available");
    cluster.refused(&format!("topics publish {JOBS} -m refused"), "no majority of the replicas");
    assert!(!pending.is_finished());

    followers.iter().for_each(|at| cluster.nodes[*at].signal(Signal::CONT));
    pending.await.unwrap().unwrap();

    while within("a message", consumer.next()).await.unwrap().payload() != "one copy" {}
}

#[tokio::test(flavor = "multi_thread")]
async fn the_scrub_repairs_segments_blobs_and_raft_logs_of_running_brokers() {
    let (mut cluster, owner) = Cluster::replicated("audit_log");
    cluster.publish_large(0..45).await;
    let [one, two] = [1, 2].map(|step| cluster.replica_dir((owner + step) % 3, owner));
    let matching = |dir: &Path, part| {
        Vec::from_iter(
            files_below(dir).into_iter().filter(|path| path.to_str().unwrap().contains(part)),
        )
    };
    cluster.until("the segments are replicated", |_| {
        matching(&one, "blobs/1-").len() >= 4 && matching(&two, "blobs/1-").len() >= 4
    });
    // The damage to the segment then hits the owner's replica too, so only `two` has it intact.
    cluster.until_segments_are_kept_once();
    let files = [
        matching(&cluster.nodes[owner].data_dir().join("wal"), ".log").remove(0),
        matching(&one, "blobs/1-").remove(0),
    ];
    let intact = files.clone().map(|path| std::fs::read(path).unwrap());
    files.iter().for_each(|path| damage_file(path, 500_000, false));
    damage_file(&matching(&two, ".log").pop().unwrap(), 20, false);
    cluster.until("the files are repaired", |cluster| {
        let is_rebuilt = cluster.nodes[(owner + 2) % 3]
            .stderr()
            .contains("rebuilding it from the other replicas");
        cluster.json("cluster status")["health"] == "healthy"
            && is_rebuilt
            && !two.join("discarded").exists()
            && files
                .iter()
                .zip(&intact)
                .all(|(path, bytes)| std::fs::read(path).is_ok_and(|found| found == *bytes))
    });
    cluster.until_segments_are_kept_once();
    cluster.lose_disk(owner);
    cluster.consume_large("history", 0..45).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_owner_keeps_a_segment_once_and_reads_it_without_its_replicas() {
    let (mut cluster, owner, _) = with_replicated_segment().await;
    cluster.kill_all();
    // As in a data directory that was copied without its hard links.
    let copy = cluster.nodes[owner].data_dir().join("copy");
    for path in files_below(&cluster.replica_dir(owner, owner).join("blobs")) {
        std::fs::copy(&path, &copy).unwrap();
        std::fs::rename(&copy, &path).unwrap();
    }
    cluster.restart_all();
    cluster.until_healthy();
    cluster.until_segments_are_kept_once();

    let owner = cluster.owner(JOBS);
    cluster.ok("cluster replication --disable --force");
    cluster.until("the replicas are deleted", |cluster| {
        (0..3).all(|at| !cluster.replica_dir(at, owner).exists())
    });
    cluster.nodes[owner].kill();
    cluster.nodes[owner].restart();
    cluster.consume_large("history", 0..45).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_replicas_of_a_corrupt_segment_are_deleted_only_after_its_repair() {
    const DISABLE: &str = "cluster replication --disable --force";
    let (mut cluster, owner, segment) = with_replicated_segment().await;
    damage_file(&segment, 500_000, false);
    let run = cluster.ctl(DISABLE);
    // The scrub may already have repaired the segment.
    if run.code != 0 {
        assert!(run.stderr.contains("restart that broker"), "{run:?}");
        cluster.nodes[owner].kill();
        cluster.nodes[owner].restart();
        cluster.until_healthy();
        cluster.until("the logs are intact", |cluster| cluster.ctl(DISABLE).code == 0);
    }
    cluster.consume_large("history", 0..45).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_with_an_emptied_segment_rebuilds_its_log_at_its_start() {
    let (mut cluster, owner, segment) = with_replicated_segment().await;
    cluster.nodes[owner].kill();
    damage_file(&segment, 0, true);
    cluster.nodes[owner].restart();
    cluster.until_healthy();
    cluster.consume_large("history", 0..45).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_continues_after_a_read_finds_damage() {
    let (cluster, _, segment) = with_replicated_segment().await;
    damage_file(&segment, 500_000, false);
    // The read fails, unless the scrub has already repaired the segment.
    cluster.ctl(&format!("topics peek {JOBS} --from earliest -n 10"));
    cluster.publish_large(45..50).await;
    cluster.consume_large("history", 0..50).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_with_a_corrupt_stub_rebuilds_its_log_at_its_start() {
    for stub in [r#"{"object":"da"#, r#"{"object":"data/other","len":9,"begin":[],"end":[]}"#] {
        let (mut cluster, owner, segment) = with_replicated_segment().await;
        cluster.kill_all();
        std::fs::write(segment.with_added_extension("away"), stub).unwrap();
        std::fs::remove_file(&segment).unwrap();
        cluster.restart_all();
        cluster.until_healthy();
        cluster.consume_large("history", 0..45).await;
        assert!(cluster.nodes[owner].stderr().contains("rebuilding it from its replicas"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_topic_is_not_made_replicated() {
    let mut cluster = Cluster::start();
    // Two of four topics have the same owner.
    let mut topic_by_owner = HashMap::new();
    let pair = (0..4).find_map(|number| {
        let topic = format!("/default/log-{number}");
        cluster.ok(&format!("topics create {topic} --intent audit_log --persistence wal"));
        let owner = cluster.owner(&topic);
        let earlier = topic_by_owner.insert(owner, topic.clone())?;
        Some((owner, earlier, topic))
    });
    let (owner, damaged, filler) = pair.expect("three brokers");
    cluster.avoid(owner);
    cluster.publish_large_to(&damaged, 0..5).await;
    let files = files_below(&cluster.nodes[owner].data_dir().join("wal"));
    let journal = files.iter().find(|path| path.extension().is_some_and(|end| end == "log"));
    cluster.ok(&format!("topics configure {damaged} --persistence tier"));
    cluster.ok(&format!("topics configure {damaged} --persistence wal"));
    damage_file(journal.unwrap(), 250_000, false);
    // From now on the broker may find the damage at any time, and then refuses that topic.
    cluster.publish_large_to(&filler, 5..45).await;
    let blobs = cluster.replica_dir((owner + 1) % 3, owner).join("blobs");
    cluster.until("the segments are replicated", |_| files_below(&blobs).len() >= 4);
    // The restart empties the cache, so that the next read finds the damage.
    cluster.nodes[owner].kill();
    cluster.nodes[owner].restart();
    assert_ne!(cluster.ctl(&format!("topics peek {damaged} --from earliest -n 5")).code, 0);
    cluster.refused(&format!("topics configure {damaged} --persistence tier"), "damaged");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_owners_upload_their_logs_again_if_all_replicas_are_missing() {
    let (mut cluster, owner, _) = with_replicated_segment().await;
    cluster.kill_all();
    for node in &cluster.nodes {
        std::fs::remove_dir_all(node.data_dir().join("replicas")).unwrap();
    }
    cluster.restart_all();
    cluster.until_healthy();
    cluster.lose_disk(owner);
    cluster.consume_large("history", 0..45).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_without_a_checkpoint_rebuilds_its_log_even_if_that_is_offloaded() {
    let (mut cluster, owner, _) = with_replicated_segment().await;
    // The first rebuild leaves the segments in the replicas.
    for _ in 0..2 {
        cluster.kill_all();
        for name in ["wal/checkpoint.1", "wal/checkpoint.2"] {
            std::fs::write(cluster.nodes[owner].data_dir().join(name), "torn").unwrap();
        }
        cluster.restart_all();
        cluster.until_healthy();
    }
    cluster.consume_large("history", 0..45).await;
}

/// Returns a cluster with 45 messages, their owner, and its oldest segment.
pub(super) async fn with_replicated_segment() -> (Cluster, usize, PathBuf) {
    let (cluster, owner) = Cluster::replicated("audit_log");
    cluster.publish_large(0..45).await;
    cluster.until_segments_are_kept_once();
    let mut files = files_below(&cluster.nodes[owner].data_dir().join("wal"));
    files.retain(|path| path.extension().is_some_and(|end| end == "log"));
    (cluster, owner, files.remove(0))
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_free_the_space_of_finished_tasks() {
    let (cluster, owner) = Cluster::replicated("task_queue");
    tokio::join!(cluster.publish_large(0..200), cluster.consume_large("workers", 0..200));
    let bytes = |at| {
        files_below(&cluster.replica_dir(at, owner))
            .iter()
            .flat_map(|path| path.metadata())
            .map(|file| file.len())
            .sum::<u64>()
    };
    cluster.until("each replica is smaller than the last journal files", |cluster| {
        cluster.json("cluster status")["health"] == "healthy"
            && (0..3).all(|at| bytes(at) < 8 << 20)
    });
}

#[test]
fn an_owner_that_is_put_back_to_a_snapshot_catches_up_from_the_replicas() {
    let (mut cluster, owner) = Cluster::replicated("audit_log");
    let mut acknowledged = Vec::new();
    cluster.publish_jobs(3, &mut acknowledged);
    let snapshot = cluster.snapshot(owner);
    for _ in 0..2 {
        cluster.publish_jobs(3, &mut acknowledged);
        cluster.kill_all();
        put_back(&cluster.nodes[owner], &snapshot);
        cluster.restart_all();
        cluster.until_healthy();
        assert_has(&cluster.nodes[owner], &acknowledged);
    }
}

#[test]
fn the_last_replica_is_used_only_once_an_operator_accepts_a_loss() {
    let (mut cluster, owner) = Cluster::replicated("audit_log");
    let mut acknowledged = Vec::new();
    let survivor = (owner + 1) % 3;
    let third = (owner + 2) % 3;
    cluster.lose_disk(third);
    cluster.publish_jobs(3, &mut acknowledged);
    cluster.lose_disk(owner);
    let recovery = cluster.home.path().join("recovery.yml");
    std::fs::write(&recovery, format!("seed_nodes: ['{}']", cluster.raft[survivor])).unwrap();
    cluster.nodes[survivor].kill();
    cluster.nodes[survivor].add_flags(&["--recovery-config", recovery.to_str().unwrap()]);
    cluster.nodes[survivor].restart();
    cluster.until_status_says(&format!(
        "no majority of the replicas of broker {}",
        cluster.ids[owner]
    ));
    cluster.force_move_from(cluster.ids[owner]);
    cluster.until_moves_finish();
    cluster.publish_jobs(1, &mut acknowledged);
    assert_eq!(cluster.payloads(JOBS), acknowledged);
    cluster.until_status_says("Only 1 of the 3 brokers");
}

/// Accepts the loss of a message that only the owner and one follower had, and has `bring_back`
/// start that follower again.
fn the_last_copy_is_set_aside(bring_back: impl Fn(&mut Cluster, usize)) {
    const MESSAGE: &str = "only-on-the-owner-and-one-follower";
    let (mut cluster, owner) = Cluster::replicated("audit_log");
    // With five voters, the catalog keeps its quorum without two of the log's three brokers.
    for _ in 0..2 {
        let at = cluster.add_learner(Node::start_with);
        cluster.ok(&format!("cluster promote-node --node-id {}", cluster.ids[at]));
    }
    let followers = |cluster: &Cluster| {
        Vec::from_iter((0..5).filter(|at| *at != owner && cluster.replica_dir(*at, owner).exists()))
    };
    cluster.until_healthy();
    cluster.until("the copies have moved", |cluster| followers(cluster).len() == 2);
    let [behind, away] = followers(&cluster)[..] else { panic!("the copies are moving again") };
    cluster.nodes[behind].kill();
    cluster.ctl_target = owner;
    let publish = format!("topics publish {JOBS} -m {MESSAGE}");
    cluster.until(&publish, |cluster| cluster.ctl(&publish).code == 0);
    cluster.nodes[away].kill();
    cluster.lose_disk(owner);
    cluster.nodes[behind].restart();
    cluster.ctl_target = behind;
    cluster.until_declared_dead(away);
    cluster.until_declared_dead(owner);
    cluster.force_move_from(cluster.ids[owner]);
    cluster.until_moves_finish();
    assert!(cluster.payloads(JOBS).is_empty());

    bring_back(&mut cluster, away);
    let name = format!("{}.diverged-", cluster.ids[owner]);
    cluster.until_status_says(&name);
    let has_message = |path: &PathBuf| {
        path.to_string_lossy().contains(&name)
            && String::from_utf8_lossy(&std::fs::read(path).expect("readable")).contains(MESSAGE)
    };
    assert!(files_below(&cluster.nodes[away].data_dir().join("replicas")).iter().any(has_message));
}

#[test]
fn a_replica_that_returns_after_its_loss_was_accepted_is_set_aside() {
    the_last_copy_is_set_aside(|cluster, away| cluster.nodes[away].restart());
}

#[test]
fn a_broker_that_was_removed_and_is_added_again_sets_the_last_copy_aside() {
    the_last_copy_is_set_aside(|cluster, away| {
        let id = cluster.ids[away];
        let remove = format!("cluster remove-node --node-id {id} --yes");
        cluster.until(&remove, |cluster| {
            cluster.ctl(&remove).code == 0 || cluster.member(away).is_null()
        });
        let admin = cluster.nodes[cluster.ctl_target].addresses().admin.clone();
        let raft = cluster.raft[away].clone();
        let add = ["ctl", "cluster", "add-node", "--node-addr", &raft, "--endpoint", &admin];
        std::thread::scope(|scope| {
            let starting = scope.spawn(|| cluster.nodes[away].restart());
            while !starting.is_finished() && danube(&add).code != 0 {
                pause_between_polls();
            }
        });
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fourth_broker_takes_a_share_of_the_copies_and_zones_keep_them_apart() {
    let zones = ["a", "b", "c"];
    let mut cluster = Cluster::start_with_launcher(false, &|at, flags| {
        Node::start_with(&[flags, &["--zone", zones[at]]].concat())
    });
    cluster.ok(&format!("topics create {JOBS} --intent audit_log"));
    cluster.publish_large(0..30).await;
    let owner = cluster.owner(JOBS);
    cluster.add_learner(|flags| Node::start_with(&[flags, &["--zone", zones[owner]]].concat()));
    let id = cluster.ids[3];
    cluster.until("each log has one copy in each zone", |cluster| {
        let has = |at, log| cluster.replica_dir(at, log).exists();
        cluster.json("cluster status")["health"] == "healthy"
            && (0..4).all(|log| has(owner, log) != has(3, log))
    });
    // The topic then fails over to the one broker that has no copy of it.
    cluster.ok(&format!("brokers activate --broker-id {id}"));
    for other in [1, 2].map(|step| cluster.ids[(owner + step) % 3]) {
        cluster.ok(&format!("brokers unload --broker-id {other}"));
    }
    cluster.lose_disk(owner);
    // On a loaded machine, the download can outlast a client's timeout.
    cluster.until("the topic has failed over", |cluster| cluster.owner(JOBS) != owner);
    assert_eq!(cluster.owner(JOBS), 3);
    cluster.consume_large("history", 0..30).await;
}
