//! Backups of one broker: what is uploaded and kept, and locations that are damaged, taken or hang.

mod restored_ids;
mod warnings;

use super::super::operator_errors::ctl;
use super::super::replication::{damage_file, files_below};
use super::super::{TIMEOUT, pause_between_polls};
use super::{JOBS, Messages, WORKERS, contents, make_hang, metric, put_back, url};
use crate::harness::{Node, Run, danube, danube_ok};
use serde_json::Value;
use std::path::PathBuf;
use std::time::Instant;
use tempfile::TempDir;

/// A broker with the queue [`JOBS`], and a directory for its backups.
struct Broker {
    node: Node,
    dir: PathBuf,
    home: TempDir,
}

#[track_caller]
fn until(what: &str, condition: impl Fn() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < TIMEOUT, "timed out waiting until {what}");
        pause_between_polls();
    }
}

#[track_caller]
fn assert_refused(run: &Run, reason: &str) {
    assert!(run.code > 0 && run.stderr.contains(reason), "{reason}: {run:?}");
}

impl Broker {
    fn start(storage: &str) -> Broker {
        let home = tempfile::tempdir().expect("a directory");
        let config = home.path().join("danube.yml");
        std::fs::write(&config, format!("storage: {{{storage}}}")).expect("written");
        let dir = home.path().join("backups");
        std::fs::create_dir(&dir).expect("created");
        let node = Node::start_with(&["--config-file", config.to_str().expect("text")]);
        let broker = Broker { node, dir, home };
        broker.create_queue();
        broker
    }

    fn create_queue(&self) {
        self.json(&format!("topics create {JOBS} --intent task_queue"));
        self.json(&format!("topics create-subscription {JOBS} -s {WORKERS}"));
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        let run = ctl(&self.node, &format!("{line} --output json"));
        assert_eq!(run.code, 0, "{line}: {run:?}");
        serde_json::from_str(&run.stdout).expect("JSON")
    }

    /// Takes a backup, and returns the bytes that it uploaded.
    #[track_caller]
    fn back_up(&self, flags: &str) -> u64 {
        let status =
            self.json(format!("cluster backup --to {} {flags}", url(&self.dir)).trim_end());
        status["last_good"]["uploaded_bytes"].as_u64().expect("a number")
    }

    fn stored_bytes(&self) -> usize {
        contents(&self.dir).iter().map(|(_, content)| content.len()).sum()
    }

    fn kept(&self) -> Vec<u64> {
        let listed = danube_ok(&["tier", "ls", &url(&self.dir), "--output", "json"]);
        let listed: Value = serde_json::from_str(&listed).expect("JSON");
        let backups = listed["backups"].as_array().expect("a list").iter();
        backups.map(|backup| backup["number"].as_u64().expect("a number")).collect()
    }

    fn restore(&self, flags: &[&str]) -> Node {
        Node::start_with(&[&["--restore-from", &url(&self.dir)], flags].concat())
    }

    fn restore_in_vain(&self, flags: &[&str]) -> Run {
        let data = self.home.path().join("restored");
        let listen = ["start", "--broker-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"];
        let source =
            ["--data-dir", data.to_str().expect("text"), "--restore-from", &url(&self.dir)];
        danube(&[&listen[..], &source, flags].concat())
    }
}

#[test]
fn backups_are_incremental_and_keep_a_deleted_topic_until_they_expire() {
    let broker = Broker::start("journal_file_bytes: 4194304");
    let messages = Messages::at(&broker.node);
    // One segment, and three chunks of the journal.
    messages.publish(JOBS, 0..650);
    assert!(broker.back_up("--keep 3") > 6_500_000);
    messages.publish(JOBS, 650..651);
    until("a backup has the segment", || broker.back_up("") < 1_100_000);
    assert!(broker.back_up("") < 10_000, "nothing is new");

    broker.json(&format!("topics delete {JOBS} --yes"));
    broker.create_queue();
    messages.publish(JOBS, 1_000..1_002);
    broker.back_up("");
    let kept = broker.kept();
    assert_eq!(kept.len(), 3);
    let earlier = kept[1].to_string();
    danube_ok(&["tier", "verify", &url(&broker.dir), "--backup", &earlier]);
    Messages::at(&broker.restore(&["--restore-backup", &earlier])).assert_drains(JOBS, 0..651);
    Messages::at(&broker.restore(&[])).assert_drains(JOBS, 1_000..1_002);

    until("the deleted topic's segment has left the location", || {
        broker.back_up("");
        broker.stored_bytes() < 3_000_000
    });
    assert_refused(&broker.restore_in_vain(&["--restore-backup", "1"]), "there is no backup 1");
    for number in broker.kept() {
        danube_ok(&["tier", "verify", &url(&broker.dir), "--backup", &number.to_string()]);
    }
}

#[test]
fn every_damaged_object_is_named_and_the_next_backup_replaces_a_lost_one() {
    let broker = Broker::start("journal_file_bytes: 262144");
    Messages::at(&broker.node).publish(JOBS, 0..40);
    let segments = broker.dir.join("backup/logs/1/data");
    until("the only backup has a segment", || {
        broker.back_up("--keep 1");
        !files_below(&segments).is_empty()
    });
    for (object, content) in contents(&broker.dir) {
        let name = object.file_name().unwrap().to_str().unwrap();
        if name == "owner" {
            continue;
        }
        for truncates in [false, true] {
            damage_file(&object, content.len() / 2, truncates);
            let verified = danube(&["tier", "verify", &url(&broker.dir)]);
            let output = format!("{verified:?}");
            assert!(verified.code == 1 && output.contains(name), "{object:?}: {output}");
            assert_refused(&broker.restore_in_vain(&[]), name);
            put_back(&object, &content);
        }
    }
    std::fs::remove_file(&files_below(&segments)[0]).unwrap();
    let left = Messages::at(&broker.restore(&["--restore-accept-loss"])).drain(JOBS);
    assert!(left.len() < 40 && left.ends_with(&[38, 39]), "{left:?}");
    broker.back_up("");
    Messages::at(&broker.restore(&[])).assert_drains(JOBS, 0..40);
}

#[test]
fn offloaded_segments_are_backed_up_and_a_location_serves_one_purpose() {
    let broker = Broker::start("journal_file_bytes: 65536, local_bytes_max: 1");
    let shared = broker.home.path().join("shared");
    let backup = |to: &str| ctl(&broker.node, &format!("cluster backup --to {to}"));
    assert_refused(&backup(&url(&shared)), "no such directory");
    assert_refused(&backup("backups"), "not a storage URL");
    std::fs::create_dir(&shared).unwrap();
    let share = "cluster storage shared-fs --force --root";
    broker.json(&format!("{share} {}", shared.display()));
    broker.json(&format!("topics configure {JOBS} --persistence tier"));
    Messages::at(&broker.node).publish(JOBS, 0..30);
    let mut broker = broker;
    broker.node.terminate();
    broker.node.restart();
    until("a segment is offloaded", || {
        let files = files_below(broker.node.data_dir());
        files.iter().any(|file| file.extension().is_some_and(|extension| extension == "away"))
    });
    broker.back_up("");

    let other = Broker::start("");
    let stored = contents(&broker.dir);
    let occupied = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(occupied.path().join("backup/logs/2024")).unwrap();
    std::fs::write(occupied.path().join("backup/logs/2024/app.log"), "foreign").unwrap();
    for (line, reason) in [
        (format!("cluster backup --to {}", url(occupied.path())), "other files below"),
        (format!("cluster backup --to {}", url(&broker.dir)), "backups of another cluster"),
        (format!("cluster backup --to {}", url(&shared)), "in use as shared storage"),
        (format!("{share} {}", broker.dir.display()), "holds backups"),
    ] {
        assert_refused(&ctl(&other.node, &line), reason);
    }
    assert_refused(&other.restore_in_vain(&["--restore-backup", "1"]), "holds no backups");
    let joining = ["--raft-addr", "127.0.0.1:0", "--join"];
    assert_refused(&broker.restore_in_vain(&joining), "on a single broker");
    broker.node.kill();
    std::fs::remove_dir_all(&shared).unwrap();
    let restored = broker.restore(&["--restore-owner", "ended"]);
    Messages::at(&restored).assert_drains(JOBS, 0..30);
    assert!(contents(&broker.dir) == stored, "the backups have changed");
}

#[test]
fn a_location_that_hangs_or_is_unmounted_affects_only_the_backups() {
    let mut broker = Broker::start("journal_file_bytes: 262144");
    Messages::at(&broker.node).publish(JOBS, 0..10);
    broker.back_up("");
    let index = broker.dir.join("backup/logs/1/index/0000000001");
    broker.back_up("--every 1s");
    let content = make_hang(&index);
    let status = |broker: &Broker| broker.json("cluster status")["backup"].clone();
    until("a backup hangs", || {
        let before = status(&broker)["running"].clone();
        pause_between_polls();
        !before.is_null() && status(&broker)["running"] == before
    });
    Messages::at(&broker.node).publish(JOBS, 10..60);
    assert!(broker.node.terminate().success());
    put_back(&index, &content);
    let volume = broker.home.path().join("unmounted");
    std::fs::rename(&broker.dir, &volume).unwrap();
    std::fs::create_dir(&broker.dir).unwrap();
    broker.node.restart();

    until("the status has the cause", || {
        ctl(&broker.node, "cluster status").stdout.contains("its volume mounted")
    });
    assert_eq!(metric(&broker.node, "danube_backup_failing"), Some(1.0));
    assert_eq!(metric(&broker.node, "danube_backup_interval_seconds"), Some(1.0));
    assert!(metric(&broker.node, "danube_backup_age_seconds") > Some(0.0));
    assert!(contents(&broker.dir).is_empty(), "the mount point was written to");
    Messages::at(&Node::start_with(&["--restore-from", &url(&volume)])).assert_drains(JOBS, 0..10);

    assert_eq!(broker.json("overview")["attention"][0]["code"], "backup_failing");

    std::fs::rename(&volume, &broker.dir).unwrap();
    until("the schedule recovers", || status(&broker)["last_failure"].is_null());
    assert_eq!(broker.json("cluster backup --disable")["schedule"], Value::Null);
    Messages::at(&broker.restore(&[])).assert_drains(JOBS, 0..60);
}
