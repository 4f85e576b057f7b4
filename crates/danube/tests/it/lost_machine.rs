//! A machine is gone with its disk, and another one goes on with what the shared store has.

use crate::crash::Random;
use crate::harness::{Node, Run, danube, danube_ok};
use crate::load::{Load, TOPICS};
use crate::wire::{Wire, message};
use serde_json::Value;
use std::path::Path;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::task::block_in_place;
use tonic::Code;

/// Machines that are lost one after the other.
const ROUNDS: u32 = 8;
/// Longest life under load; short ones end before the store has anything of it.
const LIFE_MAX_US: u64 = 700_000;
/// Nothing a test waits for takes this long unless it hangs.
const PATIENCE: Duration = Duration::from_mins(1);

fn ctl(node: &Node, arguments: &[&str]) -> Run {
    danube(&[&["ctl", "--endpoint", &node.addresses().admin], arguments].concat())
}

#[track_caller]
fn ctl_ok(node: &Node, arguments: &[&str]) -> String {
    danube_ok(&[&["ctl", "--endpoint", &node.addresses().admin], arguments].concat())
}

fn store_in(node: &Node, shared: &Path) {
    let root = shared.to_str().expect("text");
    ctl_ok(node, &["cluster", "storage", "shared-fs", "--root", root]);
}

fn standing(node: &Node) -> Value {
    let text = ctl_ok(node, &["cluster", "storage", "status", "--output", "json"]);
    serde_json::from_str(&text).expect("JSON")
}

/// Asks until the second home stands so.
fn wait_until(node: &Node, what: &str, holds: impl Fn(&Value) -> bool) {
    let begun = Instant::now();
    loop {
        let now = standing(node);
        if holds(&now) {
            return;
        }
        assert!(begun.elapsed() < PATIENCE, "waited in vain until {what}: {now}");
    }
}

/// Until everything that was written before this call could be restored.
fn wait_until_shipped(node: &Node) {
    let begun = Instant::now();
    wait_until(node, "all is shipped", |now| {
        let behind = now["behind_ms"].as_u64().map(Duration::from_millis);
        behind.is_some_and(|behind| behind < begun.elapsed())
    });
}

/// Files of the log in the data directory `data` that are in the store only.
pub fn files_away(data: &Path) -> usize {
    let names = std::fs::read_dir(data.join("wal")).expect("lists").flatten().map(|it| it.path());
    names.filter(|path| path.extension().is_some_and(|end| end == "away")).count()
}

fn shared() -> (TempDir, String) {
    let dir = tempfile::tempdir().expect("a directory");
    let url = format!("file://{}", dir.path().display());
    (dir, url)
}

/// How a broker begins that goes on with a log, whatever its owner does.
fn restores(url: &str) -> [&str; 4] {
    ["--restore-from", url, "--restore-owner", "ended"]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_tier_nothing_acknowledged_goes_with_any_machine() {
    let (mut random, seed) = Random::seeded();
    println!("moments from DANUBE_TEST_SEED={seed}");
    let (dir, url) = shared();
    let mut node = block_in_place(Node::start);
    let addresses = node.addresses().clone();
    let mut load = Load::set_up(&addresses).await;
    block_in_place(|| {
        store_in(&node, dir.path());
        for (topic, _) in TOPICS {
            ctl_ok(&node, &["topics", "configure", topic, "--persistence", "tier"]);
        }
        wait_until_shipped(&node);
    });
    let rounds =
        std::env::var("DANUBE_TEST_ROUNDS").map_or(ROUNDS, |it| it.parse().expect("a number"));
    for round in 1..=rounds {
        let life = if round % 4 == 0 { LIFE_MAX_US } else { random.below(LIFE_MAX_US) };
        let losing = async {
            tokio::time::sleep(Duration::from_micros(life)).await;
            block_in_place(|| node.kill());
        };
        load.run(&addresses, losing).await;
        block_in_place(|| {
            let lost = tempfile::tempdir().expect("a directory");
            node.lose_machine(&lost.path().join("data"), &restores(&url));
            node.restart();
        });
        println!("round {round}: lost after {life} us, {} acknowledged", load.acknowledged());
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
async fn what_was_shipped_comes_back_with_all_that_belongs_to_it_and_the_old_owner_is_told() {
    let (dir, url) = shared();
    let lost = tempfile::tempdir().expect("a directory");
    let mut node = block_in_place(Node::start);
    block_in_place(|| {
        ctl_ok(&node, &["topics", "create", "/default/jobs", "--intent", "task_queue"]);
        ctl_ok(&node, &["topics", "create-subscription", "/default/jobs", "-s", "workers"]);
        store_in(&node, dir.path());
        ctl_ok(&node, &["topics", "storage-mode", "/default/jobs", "--mode", "cloud_tiered"]);
        ctl_ok(&node, &["namespaces", "create", "late"]);
        wait_until_shipped(&node);
    });
    publish(&node, "/default/jobs", "a job").await.expect("published");
    block_in_place(|| {
        // A stop loses nothing, whatever the level.
        node.terminate();
        node.lose_machine(&lost.path().join("first"), &restores(&url));
        node.restart();
        assert_eq!(standing(&node)["state"], "shipping", "or the next restore gives its offsets");
        let jobs = ctl_ok(&node, &["topics", "peek", "/default/jobs", "--from", "earliest"]);
        assert!(jobs.contains("a job"), "{jobs}");
        let described = ctl_ok(&node, &["topics", "describe", "/default/jobs"]);
        assert!(described.contains("wal_shipped") && described.contains("workers"), "{described}");
        assert!(ctl_ok(&node, &["namespaces", "list"]).contains("late"));
        wait_until_shipped(&node);
        // The same without a broker, and without disturbing this one.
        let ls = danube_ok(&["tier", "ls", &url]);
        assert!(ls.contains("yes") && ls.contains("no") && ls.contains("a restore begins"), "{ls}");
        let cat = danube_ok(&["tier", "cat", &url, "/default/jobs"]);
        assert!(cat.contains(r#""payload":"a job""#), "{cat}");
        let verified = danube_ok(&["tier", "verify", &url]);
        assert!(verified.contains("all is whole: 2 topics with 1 offsets"), "{verified}");
        // It has a log now, and the flag may stay.
        node.terminate();
        node.restart();
        wait_until_shipped(&node);
        node.terminate();
        assert!(!node.stderr().contains("most recent log writes"), "each stop has shipped all");
        // The machine that was taken for lost comes back.
        node.lose_machine(&lost.path().join("second"), &[]);
        std::fs::rename(lost.path().join("first"), node.data_dir())
            .expect("the directory is moved back");
        node.restart();
        wait_until(&node, "it knows", |now| now["state"] == "ended");
        let why = standing(&node)["why"].to_string();
        assert!(why.contains("belongs to a broker on") && why.contains("--restore-from"), "{why}");
    });
    let refused = publish(&node, "/default/jobs", "lost").await.expect_err("it is another's now");
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_the_store_is_away_nothing_is_promised_and_nothing_is_lost() {
    let (dir, _) = shared();
    let (root, away) = (dir.path().join("root"), dir.path().join("away"));
    std::fs::create_dir(&root).expect("made");
    let node = block_in_place(Node::start);
    block_in_place(|| {
        store_in(&node, &root);
        ctl_ok(&node, &["topics", "create", "/default/jobs", "--intent", "task_queue"]);
        ctl_ok(&node, &["topics", "create", "/default/here", "--dispatch-strategy", "reliable"]);
        wait_until_shipped(&node);
        std::fs::rename(&root, &away).expect("unmounted");
    });
    let begun = Instant::now();
    let refused = loop {
        match publish(&node, "/default/jobs", "shipped").await {
            Ok(()) => assert!(begun.elapsed() < PATIENCE, "it is never refused"),
            Err(status) => break status,
        }
    };
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused}");
    let why = refused.message();
    assert!(why.contains("/default/jobs") && why.contains("wal_shipped, 5 s"), "{why}");
    publish(&node, "/default/here", "local").await.expect("it promises no more than this disk");
    let no = block_in_place(|| ctl(&node, &["cluster", "storage", "local"]));
    assert!(no.code != 0 && no.stderr.contains("/default/jobs"), "{no:?}");
    assert!(!root.exists(), "nothing is written where its volume is not mounted");
    std::fs::rename(&away, &root).expect("the directory is moved back");
    block_in_place(|| wait_until_shipped(&node));
    publish(&node, "/default/jobs", "again").await.expect("all is well");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn history_that_only_the_store_has_is_read_and_keeps_the_log_there() {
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
        store_in(&node, dir.path());
        let data = node.data_dir().to_owned();
        let away = || files_away(&data);
        wait_until(&node, "files have left", |_| away() > 0);
        assert!(ctl_ok(&node, &peek).contains("0 xxx"), "it is read from the store");
        let no = ctl(&node, &["cluster", "storage", "local", "--force"]);
        assert!(no.code != 0 && no.stderr.contains("local_bytes_max to 0"), "{no:?}");
        // With room for them they come back.
        node.terminate();
        std::fs::write(&config, storage.replace("max: 1", "max: 0")).expect("written");
        node.restart();
        wait_until(&node, "files are back", |_| away() == 0);
        assert!(ctl_ok(&node, &peek).contains("0 xxx"));
        ctl_ok(&node, &["cluster", "storage", "local", "--force"]);
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn how_much_stays_on_the_disk_is_said_while_the_broker_runs() {
    let (dir, _) = shared();
    let mut node = block_in_place(Node::start);
    let wal = |node: &Node, flags: &[&str]| ctl_ok(node, &[&["cluster", "wal"], flags].concat());
    block_in_place(|| {
        let no =
            ctl(&node, &["cluster", "wal", "--rotate-max-bytes", "7", "--rotate-max-hours", "1"]);
        assert!(no.code != 0 && no.stderr.contains("give 1048576 to"), "{no:?}");
        wal(&node, &["--rotate-max-bytes", "1048576"]);
        let told = wal(&node, &["--retention-size-mb", "1"]);
        for line in ["rotate_max_bytes: 1048576", "rotate_max_hours: not set", "there is none"] {
            assert!(told.contains(line), "{told}");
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
        // It is in the catalog.
        node.terminate();
        node.restart();
        store_in(&node, dir.path());
        wait_until(&node, "files have left", |_| files_away(&data) > 1);
        assert!(ctl_ok(&node, &peek).contains("0 xxx"), "it is read from the store");
        let told = wal(&node, &["--clear-retention"]);
        assert!(told.contains("size_mb: not set") && told.contains("1048576"), "{told}");
        wait_until(&node, "files are back", |_| files_away(&data) == 0);
        assert!(!wal(&node, &["--rotate-max-bytes", "0"]).contains("1048576"));
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_branch_outlives_its_machine_and_topics_promise_what_the_store_was_given_for() {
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
        assert!(described.contains("tier"), "{described}");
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
        // At once: what was answered is there.
        node.kill();
        node.lose_machine(&lost.path().join("data"), &restores(&url));
        node.restart();
        let again = ctl_ok(&node, &["topics", "peek", "/default/again", "-n", "9"]);
        assert!(again.contains("two") && !again.contains("three"), "{again}");
    });
}
