//! Backups of a cluster, and the commands of `docs/backup-and-recovery.md` and `docs/recovery/`
//! that concern them.

mod consistency;
mod new_cluster;
mod one_topic;
mod standalone;

use super::replication::files_below;
use super::runbook::{PAGES, as_strs, block, run_script};
use super::{Cluster, TIMEOUT, raft_address};
use crate::harness::{Node, danube_ok, get};
use danube_sdk::Client;
use serde_json::Value;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use tokio::runtime::Runtime;

const MARK: &str = "tested-by=\"crates/danube/tests/system/cluster/backup.rs\"";
const JOBS: &str = "/default/jobs";
const WORKERS: &str = "workers";
/// The number of the message that tells a test that it has consumed everything.
const END: u64 = u64::MAX;

fn payload(number: u64) -> String {
    format!("{number:020}").repeat(500)
}

/// Publishes and consumes numbered messages of 10 KB.
struct Messages {
    client: Client,
    runtime: Runtime,
}

impl Messages {
    fn at(node: &Node) -> Messages {
        let runtime = Runtime::new().expect("threads");
        let _entered = runtime.enter();
        let client = Client::builder(&node.addresses().broker).build().expect("well formed");
        Messages { client, runtime }
    }

    /// Connects to the broker that gets the cluster's `ctl` commands, with its credentials.
    fn of(cluster: &Cluster) -> Messages {
        let runtime = Runtime::new().expect("threads");
        let _entered = runtime.enter();
        Messages { client: cluster.client(cluster.ctl_target), runtime }
    }

    fn publish(&self, topic: &str, numbers: impl Iterator<Item = u64>) {
        self.runtime.block_on(async {
            let producer = self.client.producer(topic).timeout(TIMEOUT).open().await;
            let producer = producer.expect("opens");
            for number in numbers {
                producer.send(payload(number), None).await.expect("acknowledged");
            }
        });
    }

    /// Consumes and acks messages up to number `last`, and returns the numbers before it.
    fn consume_through(&self, topic: &str, last: u64) -> Vec<u64> {
        self.runtime.block_on(async {
            let consumer = self.client.consumer(topic, WORKERS).subscribe().await;
            let consumer = consumer.expect("subscribes");
            let mut numbers = Vec::new();
            loop {
                let message = tokio::time::timeout(TIMEOUT, consumer.next()).await;
                let message = message.expect("in time").expect("received");
                let text = String::from_utf8_lossy(&message.payload()).into_owned();
                let number = text[..20].parse().expect("a number");
                assert!(text == payload(number), "message {number} has changed");
                let ack = consumer.ack(&message);
                if number == last {
                    // Acks are stored in order, so this one covers the others.
                    ack.await.expect("acknowledged");
                    consumer.close().await;
                    return numbers;
                }
                drop(ack);
                numbers.push(number);
            }
        })
    }

    /// Consumes everything that the workers of `topic` have not finished.
    fn drain(&self, topic: &str) -> Vec<u64> {
        self.publish(topic, [END].into_iter());
        self.consume_through(topic, END)
    }

    #[track_caller]
    fn assert_drains(&self, topic: &str, numbers: Range<u64>) {
        assert_eq!(self.drain(topic), numbers.collect::<Vec<_>>(), "{topic}");
    }
}

fn url(dir: &Path) -> String {
    format!("file://{}", dir.display())
}

fn contents(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let read = |path: PathBuf| (path.clone(), std::fs::read(path).expect("readable"));
    files_below(dir).into_iter().map(read).collect()
}

/// Makes every read of an object hang, as on a dead file server. Returns the object's content.
fn make_hang(object: &Path) -> Vec<u8> {
    let content = std::fs::read(object).expect("readable");
    let fifo = object.with_extension("fifo");
    assert!(std::process::Command::new("mkfifo").arg(&fifo).status().expect("runs").success());
    std::fs::rename(fifo, object).expect("replaced");
    content
}

fn put_back(object: &Path, content: &[u8]) {
    let file = object.with_extension("new");
    std::fs::write(&file, content).expect("written");
    std::fs::rename(file, object).expect("replaced");
}

fn metric(node: &Node, name: &str) -> Option<f64> {
    let page = get(&format!("{}/metrics", node.addresses().http));
    let line = page.lines().find(|line| line.starts_with(name))?;
    line.rsplit(' ').next()?.parse().ok()
}

impl Cluster {
    fn backup_dir(&self) -> PathBuf {
        let dir = self.home.path().join("backups");
        std::fs::create_dir_all(&dir).expect("created");
        dir
    }

    fn create_queue(&self, topic: &str, flags: &str) {
        self.ok(&format!("topics create {topic} --intent task_queue {flags}"));
        self.ok(&format!("topics create-subscription {topic} -s {WORKERS}"));
    }

    fn backup_status(&self) -> Value {
        self.json("cluster status")["backup"].clone()
    }

    /// Runs the marked block of a section of the page. Returns the flags of each `danube start`.
    fn run_section(&self, heading: &str, raft: &[String]) -> Vec<Vec<String>> {
        let dir = self.backup_dir().display().to_string();
        let examples = [
            ("/mnt/backups", dir.as_str()),
            ("10.0.0.1:7650", &raft[0]),
            ("10.0.0.2:7650", &raft[1]),
            ("10.0.0.3:7650", &raft[2]),
        ];
        run_script(self.home.path(), &self.nodes[self.ctl_target], block(heading, MARK), &examples)
    }

    /// Starts the second and the third broker beside the only one, and waits until all three vote.
    fn grow_to_three(&mut self, flags: &[Vec<String>]) {
        self.nodes.extend(flags.iter().map(|flags| Node::start_with(&as_strs(flags))));
        self.ids = (0..3).map(|at| self.id_of(at)).collect();
        self.until_all_vote();
    }

    /// Destroys the owner of a topic with its disk, once the topic is reported to survive that.
    fn lose_owner_of(&mut self, topic: &str) {
        self.until("the topic has three copies", |cluster| {
            cluster.ok(&format!("topics describe {topic}")).contains("the loss of any one broker")
        });
        self.until_healthy();
        self.lose_disk(self.owner(topic));
    }
}

#[test]
fn a_backup_under_traffic_and_moves_is_restored_as_a_replicated_cluster() {
    assert_eq!(PAGES.matches(MARK).count(), 3, "the tests of this file run every marked block");
    let mut cluster = Cluster::start();
    let topics = [JOBS, "/default/mails", "/default/local"];
    let messages = Messages::at(&cluster.nodes[0]);
    for (topic, level) in topics.into_iter().zip(["tier", "tier", "wal"]) {
        cluster.create_queue(topic, &format!("--persistence {level}"));
        messages.publish(topic, 0..5);
        messages.consume_through(topic, 4);
    }
    // This fills a journal file, so that the backup has segments too.
    let firsts = [120, 10, 10];
    topics.iter().zip(firsts).for_each(|(topic, first)| messages.publish(topic, 5..first));

    let dir = cluster.backup_dir();
    let backup = format!("cluster backup --to {}", url(&dir));
    let acknowledged = firsts.map(AtomicU64::new);
    let is_done = AtomicBool::new(false);
    let required = std::thread::scope(|scope| {
        for (topic, acknowledged) in topics.iter().zip(&acknowledged) {
            // The next number is drawn once the previous message is acknowledged.
            let numbers = (acknowledged.load(SeqCst)..1_000).take_while(|_| !is_done.load(SeqCst));
            let numbers = numbers.inspect(|number| acknowledged.store(*number, SeqCst));
            scope.spawn(|| messages.publish(topic, numbers));
        }
        scope.spawn(|| {
            while !is_done.load(SeqCst) {
                cluster.ctl(&format!("topics unload {JOBS}"));
                cluster.ctl("topics create /default/brief --intent task_queue");
                cluster.ctl("topics delete /default/brief --yes");
            }
        });
        let backups = scope.spawn(|| {
            cluster.run_section("Backing up", &cluster.raft);
            let required = acknowledged.each_ref().map(|count| count.load(SeqCst));
            let other = scope.spawn(|| super::operator_errors::ctl(&cluster.nodes[0], &backup));
            cluster.ok(&backup);
            let other = other.join().unwrap();
            assert_eq!(other.code, 0, "{other:?}");
            required
        });
        let required = backups.join();
        is_done.store(true, SeqCst);
        required.unwrap()
    });
    assert_eq!(cluster.backup_status()["schedule"]["every_ms"], 3_600_000);

    // The original cluster runs on during the restore.
    let stored = contents(&dir);
    let raft = [(); 3].map(|()| raft_address());
    let flags = cluster.run_section("Restoring a backup", &raft);
    let restored = Node::start_with(&as_strs(&flags[0]));
    messages.publish(JOBS, [END].into_iter());
    assert!(cluster.nodes.iter().all(|node| !node.stderr().contains("was fenced")));
    drop(messages);
    cluster.nodes = vec![restored];
    cluster.grow_to_three(&flags[1..]);
    cluster.refused(&backup, "backups of another cluster");
    assert_eq!(cluster.backup_status()["schedule"], Value::Null);
    assert!(contents(&dir) == stored, "the backups have changed");

    let check = |cluster: &Cluster, at: usize| {
        let found = Messages::at(&cluster.nodes[cluster.ctl_target]).drain(topics[at]);
        let end = required[at].max(5 + found.len() as u64);
        assert_eq!(found, (5..end).collect::<Vec<_>>(), "{}", topics[at]);
    };
    check(&cluster, 2);
    cluster.lose_owner_of(JOBS);
    check(&cluster, 0);
    check(&cluster, 1);
}

#[test]
fn a_backup_outlasts_a_lost_broker_and_its_schedule_outlasts_the_leader() {
    let mut cluster = Cluster::start();
    cluster.create_queue(JOBS, "");
    Messages::at(&cluster.nodes[0]).publish(JOBS, 0..10);
    let dir = cluster.backup_dir();
    let backup = format!("cluster backup --to {}", url(&dir));
    cluster.ok(&backup);

    // The owner is killed while its upload hangs.
    let owner = cluster.owner(JOBS);
    cluster.avoid(owner);
    Messages::at(&cluster.nodes[owner]).publish(JOBS, 10..20);
    let index = dir.join(format!("backup/logs/{}/index/0000000001", cluster.ids[owner]));
    let content = make_hang(&index);
    let own_index = format!("backup/logs/{}/index/0000000002", cluster.ids[cluster.ctl_target]);
    std::thread::scope(|scope| {
        let running = scope.spawn(|| cluster.ok(&backup));
        cluster.until("the uploads have begun", |_| dir.join(&own_index).exists());
        assert_eq!(cluster.backup_status()["last_good"]["number"], 1);
        cluster.nodes[owner].signal(rustix::process::Signal::KILL);
        running.join().unwrap();
    });
    put_back(&index, &content);
    let copy = Node::start_with(&["--restore-from", &url(&dir)]);
    Messages::at(&copy).assert_drains(JOBS, 0..20);
    drop(copy);
    cluster.nodes[owner].wait();
    cluster.nodes[owner].restart();
    cluster.until_healthy();

    cluster.ok(&format!("{backup} --every 1s"));
    let leader = (0..3).find(|at| cluster.member(*at)["role"] == "leader").expect("a leader");
    cluster.avoid(leader);
    cluster.nodes[leader].kill();
    Messages::at(&cluster.nodes[cluster.ctl_target]).publish(JOBS, 20..30);
    let good = |cluster: &Cluster| cluster.backup_status()["last_good"]["number"].as_u64();
    let later = good(&cluster).map(|number| number + 1);
    cluster.until("the schedule goes on", |cluster| good(cluster) > later);
    cluster.ok("cluster backup --disable");
    assert!(metric(&cluster.nodes[cluster.ctl_target], "danube_backup_age_seconds").is_some());
    let copy = Node::start_with(&["--restore-from", &url(&dir)]);
    Messages::at(&copy).assert_drains(JOBS, 0..30);
}

#[test]
fn without_replication_a_backup_needs_every_owner() {
    let mut cluster = Cluster::start_without_replication();
    cluster.create_queue(JOBS, "");
    Messages::at(&cluster.nodes[0]).publish(JOBS, 0..10);
    let location = url(&cluster.backup_dir());
    let backup = format!("cluster backup --to {location}");
    cluster.ok(&backup);
    let owner = cluster.owner(JOBS);
    cluster.lose_disk(owner);
    cluster.until_declared_dead(owner);
    cluster.refused(&format!("{backup} --every 1h --keep 1"), JOBS);
    let status = cluster.backup_status();
    assert_eq!((&status["last_good"]["number"], &status["schedule"]), (&1.into(), &Value::Null));
    assert!(cluster.ok("cluster status").contains("cannot fail over from broker"));
    assert!(danube_ok(&["tier", "cat", &location, JOBS]).contains(&payload(9)));
    let copy = Node::start_with(&["--restore-from", &location]);
    Messages::at(&copy).assert_drains(JOBS, 0..10);
}
