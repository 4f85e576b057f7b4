//! Disks that go back in time within one process start, and objects that are lost from shared
//! storage while their broker runs.

use super::operator_errors::{JOBS, assert_has, ctl, put_back};
use super::pages::LOST_OBJECT;
use super::{Cluster, TIMEOUT};
use crate::harness::{Node, Run, danube, danube_ok};
use crate::observe::count_offloaded_files;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tempfile::TempDir;

fn files_below(dir: &Path) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let expand = |path: PathBuf| {
        if path.is_dir() { files_below(&path) } else { vec![path] }
    };
    let mut files: Vec<PathBuf> = paths.flat_map(expand).collect();
    files.retain(|path| !name_of(path).contains('#'));
    files.sort();
    files
}

fn name_of(object: &Path) -> String {
    object.file_name().expect("a name").display().to_string()
}

pub(super) fn contains(object: &Path, text: &str) -> bool {
    String::from_utf8_lossy(&std::fs::read(object).unwrap_or_default()).contains(text)
}

#[track_caller]
pub(super) fn until(what: &str, condition: impl Fn() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < TIMEOUT, "timed out waiting until {what}");
        super::pause_between_polls();
    }
}

#[track_caller]
fn ok(node: &Node, line: &str) -> String {
    let run = ctl(node, line);
    assert_eq!(run.code, 0, "{}", run.stderr);
    run.stdout
}

/// Publishes payloads with `padding` dots to [`JOBS`], and adds them to `acknowledged` without it.
pub(super) fn publish(node: &Node, count: usize, padding: usize, acknowledged: &mut Vec<String>) {
    for _ in 0..count {
        let payload = format!("job-{:03}", acknowledged.len());
        ok(node, &format!("topics publish {JOBS} -m {payload}{}", ".".repeat(padding)));
        acknowledged.push(payload);
    }
}

/// Returns every payload of [`JOBS`] without its padding.
pub(super) fn read_all(node: &Node) -> Vec<String> {
    let mut payloads = Vec::new();
    let mut from = "earliest".to_owned();
    loop {
        let page = ok(node, &format!("topics peek {JOBS} --from {from} -n 8 --output json"));
        let page: Vec<Value> = serde_json::from_str(&page).expect("JSON");
        let Some(last) = page.last() else {
            return payloads;
        };
        from = format!("offset:{}", last["offset"].as_u64().expect("a number") + 1);
        let texts = page.iter().map(|message| message["payload"].as_str().expect("text"));
        payloads.extend(texts.map(|text| text.trim_end_matches('.').to_owned()));
    }
}

/// Deletes the stored segment that has the payload `text`. Returns its name, and those of the
/// `acknowledged` payloads that it did not have.
fn delete_segment(log: &Path, text: &str, acknowledged: &[String]) -> (String, Vec<String>) {
    let segments = files_below(&log.join("data"));
    let segment = segments.iter().find(|path| contains(path, text)).expect("a segment has it");
    let left = acknowledged.iter().filter(|text| !contains(segment, text)).cloned().collect();
    std::fs::remove_file(segment).expect("removed");
    (name_of(segment), left)
}

/// Waits until a remote checkpoint references at least `count` segments.
fn until_segments_are_stored(log: &Path, count: usize) {
    until("the segments are stored", || {
        let segments = files_below(&log.join("data"));
        let newest = files_below(&log.join("state"));
        let is_listed = |path| newest.last().is_some_and(|newest| contains(newest, &name_of(path)));
        segments.iter().map(PathBuf::as_path).filter(|path| is_listed(path)).count() >= count
    });
}

impl Cluster {
    fn log_of(&self, at: usize) -> PathBuf {
        self.home.path().join(format!("shared/broker-{}", self.ids[at]))
    }

    fn recorded_end(&self, at: usize) -> u64 {
        let entry = self.ok(&format!("metadata get /cluster/register/{}", self.ids[at]));
        let entry: Value = serde_json::from_str(&entry).expect("JSON");
        entry["log_end"].as_u64().unwrap_or(0)
    }

    /// Runs the stopped broker `at` until it exits.
    fn start_in_vain(&self, at: usize) -> Run {
        let dir = self.nodes[at].data_dir().to_str().expect("text");
        let seeds = self.raft.join(",");
        let listen = ["start", "--broker-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"];
        let own = ["--data-dir", dir, "--raft-addr", &self.raft[at], "--seed-nodes", &seeds];
        danube(&[&listen[..], &own].concat())
    }

    /// Publishes until the catalog records an end that includes the first of these messages.
    fn publish_until_recorded(&self, at: usize, acknowledged: &mut Vec<String>) {
        // The first record may have been on its way before the first message.
        for _ in 0..2 {
            let before = self.recorded_end(at);
            self.publish_jobs(1, acknowledged);
            self.until("the end is recorded", |cluster| cluster.recorded_end(at) > before);
        }
    }
}

#[test]
fn without_a_remote_log_a_hot_snapshot_is_refused_and_a_crashed_disk_is_not() {
    let mut cluster = Cluster::start_without_replication();
    let mut acknowledged = Vec::new();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log"));
    let owner = cluster.owner(JOBS);
    cluster.avoid(owner);
    cluster.publish_until_recorded(owner, &mut acknowledged);
    cluster.nodes[owner].kill();
    cluster.nodes[owner].restart();
    assert_has(&cluster.nodes[owner], &acknowledged);

    let snapshot = cluster.snapshot(owner);
    let mut in_snapshot = acknowledged.clone();
    cluster.publish_until_recorded(owner, &mut acknowledged);
    cluster.nodes[owner].kill();
    put_back(&cluster.nodes[owner], &snapshot);
    // A refused start must not make the next one succeed.
    for _ in 0..2 {
        let refused = cluster.start_in_vain(owner);
        assert!(refused.stderr.contains("danube doctor --accept-lost-log"), "{refused:?}");
    }
    let log = cluster.nodes[owner].data_dir().join("wal");
    danube_ok(&["doctor", "--accept-lost-log", log.to_str().unwrap()]);
    cluster.nodes[owner].restart();
    cluster.publish_jobs(1, &mut in_snapshot);
    assert_has(&cluster.nodes[owner], &in_snapshot);
}

#[test]
fn a_clean_stop_records_the_end_of_the_log() {
    let mut cluster = Cluster::start_without_replication();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log"));
    let owner = cluster.owner(JOBS);
    cluster.avoid(owner);
    let snapshot = cluster.snapshot(owner);
    cluster.publish_jobs(1, &mut Vec::new());
    assert!(cluster.nodes[owner].terminate().success());
    put_back(&cluster.nodes[owner], &snapshot);
    let refused = cluster.start_in_vain(owner);
    assert!(refused.stderr.contains("danube doctor --accept-lost-log"), "{refused:?}");
}

#[test]
fn a_running_broker_replaces_lost_objects_so_that_a_failover_has_every_message() {
    let mut cluster = Cluster::with_jobs();
    let mut acknowledged = Vec::new();
    let owner = cluster.owner(JOBS);
    let log = cluster.log_of(owner);
    let node = &cluster.nodes[owner];
    publish(node, 12, 100_000, &mut acknowledged);
    until_segments_are_stored(&log, 1);
    for (repairs, loses_everything) in [(1, false), (2, true)] {
        publish(node, 2, 0, &mut acknowledged);
        if loses_everything {
            files_below(&log).iter().for_each(|object| _ = std::fs::remove_file(object));
        } else {
            cluster.delete_chunk(owner, 1);
        }
        cluster.until("the log is repaired", |_| {
            node.stderr().matches("is complete again").count() == repairs
        });
        danube_ok(&["tier", "verify", &cluster.storage_url()]);
    }
    publish(node, 1, 0, &mut acknowledged);
    cluster.avoid(owner);
    cluster.nodes[owner].kill();
    cluster.until("the topic has failed over", |cluster| cluster.owner(JOBS) != owner);
    assert_eq!(read_all(&cluster.nodes[cluster.ctl_target]), acknowledged);
}

#[test]
fn a_lost_segment_stops_the_failover_until_the_loss_is_accepted() {
    let mut cluster = Cluster::with_jobs();
    let mut acknowledged = Vec::new();
    let owner = cluster.owner(JOBS);
    let log = cluster.log_of(owner);
    publish(&cluster.nodes[owner], 25, 100_000, &mut acknowledged);
    until_segments_are_stored(&log, 2);
    cluster.avoid(owner);
    cluster.nodes[owner].signal(rustix::process::Signal::STOP);
    let (segment, mut left) = delete_segment(&log, &acknowledged[15], &acknowledged);
    cluster.nodes[owner].kill();
    let verified = danube(&["tier", "verify", &cluster.storage_url()]);
    assert!(verified.code != 0 && verified.stderr.contains(&segment), "{verified:?}");
    cluster.until_status_says(&format!("{segment}` is missing"));

    cluster.ok(&format!("topics force-move {JOBS} --accept-loss"));
    cluster.until_moves_finish();
    cluster.ok(&format!("topics publish {JOBS} -m later"));
    left.push("later".to_owned());
    assert_eq!(read_all(&cluster.nodes[cluster.ctl_target]), left);

    // The former owner still has the segment.
    cluster.nodes[owner].restart();
    cluster.until_healthy();
    let mut all = read_all(&cluster.nodes[cluster.ctl_target]);
    all.sort();
    acknowledged.push("later".to_owned());
    assert_eq!(all, acknowledged);
}

/// A standalone broker with small journal files, shared storage and the `tier` topic [`JOBS`].
pub(super) struct Standalone {
    pub(super) node: Node,
    pub(super) shared: PathBuf,
    pub(super) url: String,
    _home: TempDir,
}

impl Standalone {
    pub(super) fn start(local_bytes_max: u64) -> Standalone {
        let home = tempfile::tempdir().expect("a directory");
        let config = home.path().join("danube.yml");
        let shared = home.path().join("shared");
        let storage = format!("journal_file_bytes: 65536, local_bytes_max: {local_bytes_max}");
        std::fs::write(&config, format!("storage: {{{storage}}}")).expect("written");
        std::fs::create_dir(&shared).expect("created");
        let node = Node::start_with(&["--config-file", config.to_str().expect("text")]);
        ok(&node, &format!("cluster storage shared-fs --root {}", shared.display()));
        ok(&node, &format!("topics create {JOBS} --intent audit_log --persistence tier"));
        Standalone { node, url: format!("file://{}", shared.display()), shared, _home: home }
    }

    /// Publishes 20 messages, and restarts so that a checkpoint has most of them in segments.
    pub(super) fn publish_history(&mut self) -> Vec<String> {
        let mut acknowledged = Vec::new();
        publish(&self.node, 20, 10_000, &mut acknowledged);
        self.node.terminate();
        self.node.restart();
        until_segments_are_stored(&self.shared, 2);
        acknowledged
    }

    #[track_caller]
    fn until_status_says(&self, text: &str) {
        until(text, || ok(&self.node, "cluster storage status --output json").contains(text));
    }
}

/// Follows `docs/recovery/lost-object.md` for an offloaded segment, and for a restore.
#[test]
fn a_lost_offloaded_segment_is_named_everywhere_and_a_restore_can_do_without_it() {
    let mut broker = Standalone::start(1);
    let mut acknowledged = broker.publish_history();
    until("segments are offloaded", || count_offloaded_files(broker.node.data_dir()) >= 2);
    let segments = files_below(&broker.shared.join("data"));
    let path = segments.iter().find(|path| contains(path, &acknowledged[0])).unwrap();
    let content = std::fs::read(path).unwrap();
    let (segment, mut left) = delete_segment(&broker.shared, &acknowledged[0], &acknowledged);
    // A restart empties the caches, and must not wait for the segment.
    broker.node.terminate();
    broker.node.restart();
    broker
        .until_status_says(&format!("{segment}` is missing from remote storage, and the segment"));
    let peeked = ctl(&broker.node, &format!("topics peek {JOBS} --from earliest"));
    assert!(peeked.stderr.contains(&format!("{segment}` is missing")), "{peeked:?}");
    publish(&broker.node, 1, 0, &mut acknowledged);
    let draft = broker.shared.with_file_name("segment");
    std::fs::write(&draft, content).unwrap();
    std::fs::rename(draft, path).unwrap();
    until("the segment is readable again", || {
        ctl(&broker.node, &format!("topics peek {JOBS} --from earliest")).code == 0
    });
    assert_eq!(read_all(&broker.node), acknowledged);
    broker.node.kill();

    std::fs::remove_file(path).unwrap();
    left.extend(acknowledged.pop());
    let accept_loss = LOST_OBJECT.quote("--restore-accept-loss");
    let restored = Node::start_with(&["--restore-from", &broker.url, accept_loss]);
    assert_eq!(read_all(&restored), left);
    assert!(restored.stderr().contains(&segment));
    danube_ok(&["tier", "verify", &broker.url]);
}

/// Follows `docs/recovery/lost-object.md` for a corrupt segment before a failover.
#[test]
fn verify_names_a_corrupt_segment_and_its_broker_replaces_a_deleted_or_truncated_one() {
    let mut broker = Standalone::start(0);
    let acknowledged = broker.publish_history();
    let segments = files_below(&broker.shared.join("data"));
    let segment = segments.iter().find(|path| contains(path, &acknowledged[0])).unwrap();
    let mut bytes = std::fs::read(segment).unwrap();
    bytes[5_000] ^= 1;
    std::fs::write(segment, &bytes).unwrap();
    let mut verify: Vec<_> = LOST_OBJECT.quote("tier verify").split(' ').collect();
    verify.push(&broker.url);
    let verified = danube(&verify);
    assert!(verified.code != 0 && verified.stdout.contains(&name_of(segment)), "{verified:?}");

    let repairs = || broker.node.stderr().matches("is complete again").count();
    std::fs::remove_file(segment).unwrap();
    until("the deleted segment is replaced", || repairs() == 1);
    danube_ok(&["tier", "verify", &broker.url]);

    for segment in files_below(&broker.shared.join("data")) {
        if contains(&segment, &acknowledged[0]) {
            std::fs::write(segment, &bytes[..bytes.len() / 2]).unwrap();
        }
    }
    until("the truncated segment is replaced", || repairs() == 2);
    broker.node.kill();
    danube_ok(&["tier", "verify", &broker.url]);
    let restored = Node::start_with(&["--restore-from", &broker.url, "--restore-owner", "ended"]);
    assert_eq!(read_all(&restored), acknowledged);
}

#[test]
fn a_directory_that_was_replaced_by_an_empty_one_is_not_filled_again() {
    let broker = Standalone::start(0);
    let mut acknowledged = Vec::new();
    publish(&broker.node, 1, 0, &mut acknowledged);
    let volume = broker.shared.with_extension("unmounted");
    std::fs::rename(&broker.shared, &volume).unwrap();
    std::fs::create_dir(&broker.shared).unwrap();
    until("the scrub has run", || broker.node.stderr().contains("failed to check the log"));
    broker.until_status_says("mount its volume");
    std::fs::remove_dir(&broker.shared).expect("the directory is still empty");
    std::fs::rename(&volume, &broker.shared).unwrap();
    publish(&broker.node, 1, 0, &mut acknowledged);
    danube_ok(&["tier", "verify", &broker.url]);
}

#[test]
fn an_owner_whose_fence_was_deleted_acknowledges_nothing() {
    let broker = Standalone::start(0);
    let mut acknowledged = Vec::new();
    publish(&broker.node, 1, 0, &mut acknowledged);
    let last_upload = Instant::now();
    let restored = Node::start_with(&["--restore-from", &broker.url, "--restore-owner", "ended"]);
    let objects = files_below(&broker.shared.join("log/0000000001"));
    let fence = objects.iter().find(|path| path.metadata().unwrap().len() == 64).unwrap();
    std::fs::remove_file(fence).unwrap();
    // An owner looks for the second record of a fence at most every two seconds.
    until("the owner's last check is outdated", || {
        assert_eq!(read_all(&restored), acknowledged);
        last_upload.elapsed() > Duration::from_secs(2)
    });
    assert_ne!(ctl(&broker.node, &format!("topics publish {JOBS} -m lost")).code, 0);
    broker.until_status_says("was fenced by another broker");
}
