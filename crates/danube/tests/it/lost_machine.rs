//! Tests that a new broker restores the log from remote storage after a machine and its disk are
//! lost, and how the broker behaves when remote storage is unavailable or holds the only copy.

use crate::harness::{Node, Run, danube, danube_ok};
use crate::load::{Load, TOPICS};
use crate::observe::count_offloaded_files;
use crate::random::Random;
use crate::wire::{Wire, message};
use serde_json::Value;
use std::path::Path;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::task::block_in_place;
use tonic::Code;

/// Number of consecutive machine losses, unless `DANUBE_TEST_ROUNDS` is set.
const ROUNDS: u32 = 4;
/// Maximum time under load before a kill. Short runs end before anything is uploaded.
const UPTIME_MAX_US: u64 = 700_000;
/// Timeout that only a hung test reaches.
const TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn ctl(node: &Node, arguments: &[&str]) -> Run {
    danube(&[&["ctl", "--endpoint", &node.addresses().admin], arguments].concat())
}

#[track_caller]
fn ctl_ok(node: &Node, arguments: &[&str]) -> String {
    danube_ok(&[&["ctl", "--endpoint", &node.addresses().admin], arguments].concat())
}

fn use_shared_storage(node: &Node, shared: &Path) {
    let root = shared.to_str().expect("text");
    ctl_ok(node, &["cluster", "storage", "shared-fs", "--root", root]);
}

fn storage_status(node: &Node) -> Value {
    let text = ctl_ok(node, &["cluster", "storage", "status", "--output", "json"]);
    serde_json::from_str(&text).expect("JSON")
}

/// Polls `cluster storage status` until `condition` holds.
#[expect(clippy::disallowed_methods, reason = "each poll starts a process")]
fn wait_until(node: &Node, what: &str, condition: impl Fn(&Value) -> bool) {
    let started = Instant::now();
    loop {
        let status = storage_status(node);
        if condition(&status) {
            return;
        }
        assert!(started.elapsed() < TIMEOUT, "timed out waiting until {what}: {status}");
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits until everything written before this call is in remote storage.
fn wait_until_shipped(node: &Node) {
    let started = Instant::now();
    wait_until(node, "all is shipped", |status| {
        let behind = status["behind_ms"].as_u64().map(Duration::from_millis);
        behind.is_some_and(|behind| behind < started.elapsed())
    });
}

fn shared() -> (TempDir, String) {
    let dir = tempfile::tempdir().expect("a directory");
    let url = format!("file://{}", dir.path().display());
    (dir, url)
}

/// Returns the flags that restore the log from `url` and fence its previous owner.
fn restore_flags(url: &str) -> [&str; 4] {
    ["--restore-from", url, "--restore-owner", "ended"]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tier_persistence_loses_no_acknowledged_message_with_the_machine() {
    let (mut random, seed) = Random::seeded();
    println!("kill times from DANUBE_TEST_SEED={seed}");
    let (dir, url) = shared();
    let mut node = block_in_place(Node::start);
    let addresses = node.addresses().clone();
    let mut load = Load::set_up(&addresses).await;
    block_in_place(|| {
        use_shared_storage(&node, dir.path());
        for (topic, _) in TOPICS {
            ctl_ok(&node, &["topics", "configure", topic, "--persistence", "tier"]);
        }
        wait_until_shipped(&node);
    });
    let rounds =
        std::env::var("DANUBE_TEST_ROUNDS").map_or(ROUNDS, |text| text.parse().expect("a number"));
    for round in 1..=rounds {
        let uptime = if round % 4 == 0 { UPTIME_MAX_US } else { random.below(UPTIME_MAX_US) };
        let losing = async {
            tokio::time::sleep(Duration::from_micros(uptime)).await;
            block_in_place(|| node.kill());
        };
        load.run(&addresses, losing).await;
        block_in_place(|| {
            let lost = tempfile::tempdir().expect("a directory");
            node.lose_machine(&lost.path().join("data"), &restore_flags(&url));
            node.restart();
        });
        println!("round {round}: lost after {uptime} us, {} acknowledged", load.acknowledged());
    }
    assert!(load.acknowledged() > 0, "the broker served under load");
    load.check(&addresses).await;
}

async fn publish(node: &Node, topic: &str, text: &str) -> Result<(), tonic::Status> {
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let id = wire.create_producer(topic, "p").await?;
    wire.send(message(topic, id, "p", text.into())).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_recovers_messages_and_metadata_and_fences_the_old_owner() {
    let (dir, url) = shared();
    let lost = tempfile::tempdir().expect("a directory");
    let mut node = block_in_place(Node::start);
    block_in_place(|| {
        ctl_ok(&node, &["topics", "create", "/default/jobs", "--intent", "task_queue"]);
        ctl_ok(&node, &["topics", "create-subscription", "/default/jobs", "-s", "workers"]);
        use_shared_storage(&node, dir.path());
        ctl_ok(&node, &["topics", "storage-mode", "/default/jobs", "--mode", "cloud_tiered"]);
        ctl_ok(&node, &["namespaces", "create", "late"]);
        wait_until_shipped(&node);
    });
    publish(&node, "/default/jobs", "a job").await.expect("published");
    block_in_place(|| {
        // A graceful stop uploads everything, at any persistence level.
        node.terminate();
        node.lose_machine(&lost.path().join("first"), &restore_flags(&url));
        node.restart();
        assert_eq!(
            storage_status(&node)["state"],
            "shipping",
            "otherwise the next restore would reuse offsets"
        );
        let jobs = ctl_ok(&node, &["topics", "peek", "/default/jobs", "--from", "earliest"]);
        assert!(jobs.contains("a job"), "{jobs}");
        let described = ctl_ok(&node, &["topics", "describe", "/default/jobs"]);
        assert!(described.contains("wal_shipped") && described.contains("workers"), "{described}");
        assert!(ctl_ok(&node, &["namespaces", "list"]).contains("late"));
        wait_until_shipped(&node);
        // `danube tier` reads the same data from remote storage without disturbing the broker.
        let ls = danube_ok(&["tier", "ls", &url]);
        assert!(ls.contains("yes") && ls.contains("no") && ls.contains("a restore starts"), "{ls}");
        let cat = danube_ok(&["tier", "cat", &url, "/default/jobs"]);
        assert!(cat.contains(r#""payload":"a job""#), "{cat}");
        let verified = danube_ok(&["tier", "verify", &url]);
        assert!(verified.contains("the log is intact: 2 topics with 1 offsets"), "{verified}");
        // The broker now has a local log, so --restore-from is harmless on a restart.
        node.terminate();
        node.restart();
        wait_until_shipped(&node);
        node.terminate();
        assert!(
            !node.stderr().contains("most recent log writes"),
            "every stop uploaded the whole log"
        );
        // The machine that was presumed lost comes back.
        node.lose_machine(&lost.path().join("second"), &[]);
        std::fs::rename(lost.path().join("first"), node.data_dir())
            .expect("the directory is moved back");
        node.restart();
        wait_until(&node, "the broker is fenced", |status| status["state"] == "ended");
        let why = storage_status(&node)["why"].to_string();
        assert!(why.contains("belongs to a broker on") && why.contains("--restore-from"), "{why}");
    });
    let refused = publish(&node, "/default/jobs", "lost").await.expect_err("fenced");
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_remote_storage_outage_rejects_publishes_that_depend_on_it() {
    let (dir, _) = shared();
    let root = dir.path().join("root");
    let unmounted = dir.path().join("away");
    std::fs::create_dir(&root).expect("created");
    let node = block_in_place(Node::start);
    block_in_place(|| {
        use_shared_storage(&node, &root);
        ctl_ok(&node, &["topics", "create", "/default/jobs", "--intent", "task_queue"]);
        ctl_ok(&node, &["topics", "create", "/default/here", "--dispatch-strategy", "reliable"]);
        ctl_ok(&node, &["topics", "configure", "/default/here", "--persistence", "wal"]);
        wait_until_shipped(&node);
        std::fs::rename(&root, &unmounted).expect("unmounted");
    });
    let started = Instant::now();
    let refused = loop {
        match publish(&node, "/default/jobs", "shipped").await {
            Ok(()) => assert!(started.elapsed() < TIMEOUT, "publishes were never rejected"),
            Err(status) => break status,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    let why = refused.message();
    assert!(why.contains("/default/jobs") && why.contains("wal_shipped, 5 s"), "{why}");
    publish(&node, "/default/here", "local").await.expect("a local topic is unaffected");
    let rejected = block_in_place(|| ctl(&node, &["cluster", "storage", "local"]));
    assert!(rejected.code != 0 && rejected.stderr.contains("/default/jobs"), "{rejected:?}");
    assert!(!root.exists(), "the missing mount point is not recreated");
    std::fs::rename(&unmounted, &root).expect("the directory is moved back");
    block_in_place(|| wait_until_shipped(&node));
    publish(&node, "/default/jobs", "again").await.expect("remote storage is back");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offloaded_history_is_readable_and_prevents_disabling_remote_storage() {
    let (dir, _) = shared();
    let small = tempfile::tempdir().expect("a directory");
    let config = small.path().join("danube.yml");
    let storage = "storage: {journal_file_bytes: 65536, local_bytes_max: 1}\n";
    std::fs::write(&config, storage).expect("written");
    let flags = ["--config-file", config.to_str().expect("text")];
    let mut node = block_in_place(|| Node::start_with(&flags));
    let topic = ["topics", "create", "/default/ledger", "--intent", "audit_log"];
    block_in_place(|| ctl_ok(&node, &topic));
    let text = "x".repeat(10_000);
    for number in 0..60 {
        publish(&node, "/default/ledger", &format!("{number} {text}")).await.expect("published");
    }
    let peek =
        ["topics", "peek", "/default/ledger", "--from", "earliest", "-n", "1", "--output", "json"];
    block_in_place(|| {
        use_shared_storage(&node, dir.path());
        let data = node.data_dir().to_owned();
        let offloaded = || count_offloaded_files(&data);
        wait_until(&node, "files are offloaded", |_| offloaded() > 0);
        assert!(ctl_ok(&node, &peek).contains("0 xxx"), "it is read from the store");
        let rejected = ctl(&node, &["cluster", "storage", "local", "--force"]);
        assert!(
            rejected.code != 0 && rejected.stderr.contains("local_bytes_max to 0"),
            "{rejected:?}"
        );
        // Without a local size limit, offloaded files are downloaded again.
        node.terminate();
        std::fs::write(&config, storage.replace("max: 1", "max: 0")).expect("written");
        node.restart();
        wait_until(&node, "files are downloaded", |_| offloaded() == 0);
        assert!(ctl_ok(&node, &peek).contains("0 xxx"));
        ctl_ok(&node, &["cluster", "storage", "local", "--force"]);
    });
}

#[test]
fn a_broker_returns_only_to_the_storage_that_it_used_last() {
    let (first, _) = shared();
    let (second, _) = shared();
    let node = Node::start();
    for root in [&first, &first, &second] {
        use_shared_storage(&node, root.path());
        wait_until_shipped(&node);
        ctl_ok(&node, &["cluster", "storage", "local", "--force"]);
    }
    let root = first.path().to_str().expect("UTF-8");
    let refused = ctl(&node, &["cluster", "storage", "shared-fs", "--root", root]);
    assert!(refused.code != 0 && refused.stderr.contains("choose an empty"), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn local_retention_is_configured_at_runtime() {
    let (dir, _) = shared();
    let mut node = block_in_place(Node::start);
    let wal = |node: &Node, flags: &[&str]| ctl_ok(node, &[&["cluster", "wal"], flags].concat());
    block_in_place(|| {
        let rejected =
            ctl(&node, &["cluster", "wal", "--rotate-max-bytes", "7", "--rotate-max-hours", "1"]);
        assert!(rejected.code != 0 && rejected.stderr.contains("give 1048576 to"), "{rejected:?}");
        wal(&node, &["--rotate-max-bytes", "1048576"]);
        let output = wal(&node, &["--retention-size-mb", "1"]);
        for line in ["rotate_max_bytes: 1048576", "rotate_max_hours: not set", "none is configured"]
        {
            assert!(output.contains(line), "{output}");
        }
        ctl_ok(&node, &["topics", "create", "/default/ledger", "--intent", "audit_log"]);
    });
    let text = "x".repeat(200_000);
    for number in 0..30 {
        publish(&node, "/default/ledger", &format!("{number} {text}")).await.expect("published");
    }
    let peek = ["topics", "peek", "/default/ledger", "--from", "earliest", "-n", "1"];
    block_in_place(|| {
        let data = node.data_dir().to_owned();
        // The settings are stored in the catalog and survive a restart.
        node.terminate();
        node.restart();
        use_shared_storage(&node, dir.path());
        wait_until(&node, "files are offloaded", |_| count_offloaded_files(&data) > 1);
        assert!(ctl_ok(&node, &peek).contains("0 xxx"), "it is read from the store");
        let output = wal(&node, &["--clear-retention"]);
        assert!(output.contains("size_mb: not set") && output.contains("1048576"), "{output}");
        wait_until(&node, "files are downloaded", |_| count_offloaded_files(&data) == 0);
        assert!(!wal(&node, &["--rotate-max-bytes", "0"]).contains("1048576"));
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_branch_is_restored_and_topics_inherit_the_default_persistence() {
    let (dir, url) = shared();
    let lost = tempfile::tempdir().expect("a directory");
    let mut node = block_in_place(Node::start);
    block_in_place(|| {
        let root = dir.path().to_str().expect("text");
        assert!(ctl_ok(&node, &["tier", "cost"]).contains("there is no cost"));
        let to = ["cluster", "storage", "shared-fs", "--root", root, "--persistence", "tier"];
        ctl_ok(&node, &to);
        ctl_ok(&node, &["topics", "create", "/default/jobs", "--intent", "task_queue"]);
        let described = ctl_ok(&node, &["topics", "describe", "/default/jobs"]);
        assert!(described.contains("Persistence: tier"), "{described}");
        wait_until_shipped(&node);
    });
    for job in ["one", "two", "three"] {
        publish(&node, "/default/jobs", job).await.expect("published");
    }
    block_in_place(|| {
        let cost = ctl_ok(&node, &["tier", "cost", "--output", "json"]);
        let cost: Value = serde_json::from_str(&cost).expect("JSON");
        assert_eq!(cost["topics"][0]["topic"], "/default/jobs", "{cost}");
        ctl_ok(&node, &["topics", "branch", "/default/jobs", "/default/again", "--at-offset", "1"]);
        // Kill immediately: a confirmed branch must already be in remote storage.
        node.kill();
        node.lose_machine(&lost.path().join("data"), &restore_flags(&url));
        node.restart();
        let again = ctl_ok(&node, &["topics", "peek", "/default/again", "-n", "9"]);
        assert!(again.contains("two") && !again.contains("three"), "{again}");
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_and_errors_are_restored_with_their_queue() {
    let (dir, url) = shared();
    let (mut node, client) = crate::workers::start().await;
    use_shared_storage(&node, dir.path());
    ctl_ok(&node, &["topics", "create", "jobs", "--intent", "task_queue", "--persistence", "tier"]);
    let mut finished = Vec::new();
    for _ in 0..2 {
        wait_until_shipped(&node);
        finished.push(crate::results::Finished::run(&client).await);
        node.kill();
        let lost = tempfile::tempdir().expect("a directory");
        node.lose_machine(&lost.path().join("data"), &restore_flags(&url));
        node.restart();
        for tasks in &finished {
            tasks.check(&client).await;
        }
    }
}
