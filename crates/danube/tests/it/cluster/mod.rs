//! Three brokers as child processes, with a directory as their shared storage.

mod attacks;
mod failover;
#[cfg(target_os = "linux")]
mod faults;
#[cfg(target_os = "linux")]
mod history;
#[cfg(target_os = "linux")]
mod lab;
#[cfg(target_os = "linux")]
mod lossy;
mod operating;
mod publish_consume;
mod tasks;
mod upgrade;

use crate::harness::{Node, Run, danube};
use danube_sdk::Client;
use serde_json::Value;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Nothing a test waits for takes this long unless it hangs.
const PATIENCE: Duration = Duration::from_secs(90);

/// Brokers are named by their place in `nodes`.
struct Cluster {
    nodes: Vec<Node>,
    ids: Vec<u64>,
    /// Their ports for brokers.
    raft: [String; 3],
    /// The one that commands go to.
    asked: usize,
    is_secured: bool,
    home: TempDir,
}

/// An address for brokers that no other test has; they must know it before they listen.
fn raft_address() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(1);
    let (process, count) = (std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed));
    match cfg!(target_os = "linux") {
        true => format!("127.252.{}.{}:{}", process >> 8 & 0xff, process & 0xff, 7650 + count),
        false => format!("127.0.0.1:{}", 7650 + count),
    }
}

impl Cluster {
    fn start() -> Cluster {
        Cluster::start_as(false)
    }

    fn start_as(is_secured: bool) -> Cluster {
        Cluster::start_by(is_secured, &|_, flags| Node::start_with(flags))
    }

    /// `start` starts the broker of a place with its flags.
    fn start_by(is_secured: bool, start: &(impl Fn(usize, &[&str]) -> Node + Sync)) -> Cluster {
        let home = tempfile::tempdir().expect("a directory");
        let config = home.path().join("danube.yml");
        // Small files, so that topics come and go while the log is sealed and compacted.
        let mut keys = "storage: {journal_file_bytes: 1048576}\n".to_owned();
        if is_secured {
            keys += "auth: {mode: auto-tls}\ncluster_secret: what-the-brokers-of-this-test-share\n";
        }
        std::fs::write(&config, keys).expect("written");
        let addresses = [(); 3].map(|()| raft_address());
        let (seeds, config) = (&addresses.join(","), config.to_str().expect("text"));
        let nodes = std::thread::scope(|scope| {
            let starting = [0, 1, 2].map(|place| {
                let at = &addresses[place];
                let flags = ["--raft-addr", at, "--seed-nodes", seeds, "--config-file", config];
                scope.spawn(move || start(place, &flags))
            });
            starting.map(|node| node.join().expect("it starts"))
        });
        let mut cluster = Cluster {
            nodes: nodes.into(),
            ids: vec![],
            raft: addresses,
            asked: 0,
            is_secured,
            home,
        };
        cluster.ids = (0..3).map(|at| cluster.id_of(at)).collect();
        cluster
    }

    fn id_of(&mut self, at: usize) -> u64 {
        self.asked = at;
        self.json("cluster status")["consensus"]["self_node_id"].as_u64().expect("a number")
    }

    /// Has every broker ship its log.
    fn share_storage(&mut self) {
        let root = self.home.path().join("shared");
        std::fs::create_dir(&root).expect("made");
        self.ok(&format!("cluster storage shared-fs --root {}", root.display()));
        (0..3).for_each(|at| self.until_shipped(at));
    }

    /// Until the store has all that a broker wrote before this call.
    fn until_shipped(&mut self, at: usize) {
        self.asked = at;
        let begun = Instant::now();
        self.until("all is shipped", |it| {
            let asked_after = begun.elapsed();
            let behind = it.json("cluster storage status")["behind_ms"].as_u64();
            behind.is_some_and(|behind| Duration::from_millis(behind) < asked_after)
        });
    }

    /// Commands go to another broker than this one from now on.
    fn avoid(&mut self, at: usize) {
        self.asked = (at + 1) % 3;
    }

    fn secret(&self, name: &str) -> String {
        self.nodes[0].data_dir().join("tls").join(name).display().to_string()
    }

    fn ctl(&self, line: &str) -> Run {
        let mut line =
            format!("ctl {line} --endpoint {}", self.nodes[self.asked].addresses().admin);
        if self.is_secured {
            let (ca, token) = (self.secret("ca.pem"), self.secret("bootstrap_admin.token"));
            line += &format!(" --ca {ca} --token-file {token}");
        }
        danube(&line.split_whitespace().collect::<Vec<_>>())
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let run = self.ctl(line);
        assert_eq!(run.code, 0, "{line}: {run:?}");
        run.stdout
    }

    #[track_caller]
    fn refused(&self, line: &str, why: &str) {
        let run = self.ctl(line);
        assert!(run.code != 0 && run.stderr.contains(why), "{line}: {run:?}");
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} --output json"))).expect("JSON")
    }

    /// What `cluster status` says of a broker.
    fn member(&self, at: usize) -> Value {
        let status = self.json("cluster status");
        let mut members = status["members"].as_array().expect("a list").iter();
        members.find(|it| it["broker_id"] == self.ids[at]).cloned().unwrap_or_default()
    }

    fn owner(&self, topic: &str) -> usize {
        let listed = self.json("topics list");
        let found = listed.as_array().expect("a list").iter().find(|it| it["topic"] == topic);
        let id = found.and_then(|it| it["broker_id"].as_str()?.parse().ok());
        let at = self.ids.iter().position(|known| Some(*known) == id);
        at.unwrap_or_else(|| panic!("nobody has {topic}: {listed}"))
    }

    /// The payloads that a topic keeps.
    fn payloads(&self, topic: &str) -> Vec<String> {
        let peeked = self.json(&format!("topics peek {topic} --from earliest -n 100"));
        let messages = peeked.as_array().expect("a list").iter();
        messages.map(|it| it["payload"].as_str().expect("text").to_owned()).collect()
    }

    #[track_caller]
    fn until(&self, what: &str, holds: impl Fn(&Cluster) -> bool) {
        let begun = Instant::now();
        while !holds(self) {
            let status = || self.ctl("cluster status").stdout + &self.ctl("brokers moves").stdout;
            assert!(begun.elapsed() < PATIENCE, "waited in vain until {what}:\n{}", status());
        }
    }

    #[track_caller]
    fn until_away(&self, at: usize) {
        self.until("it is given up", |it| it.member(at)["state"] == "away");
    }

    #[track_caller]
    fn until_nothing_moves(&self) {
        self.until("nothing moves", |it| it.json("brokers moves")["total"] == 0);
    }

    #[track_caller]
    fn until_healthy(&self) {
        self.until("all is well", |it| it.json("cluster status")["health"] == "healthy");
    }

    /// A client that knows one address.
    fn client(&self, at: usize) -> Client {
        let pause = Duration::from_millis(50);
        let mut client =
            Client::builder(&self.nodes[at].addresses().broker).retry_pauses(pause, 4 * pause);
        if self.is_secured {
            let read =
                |name| std::fs::read_to_string(self.secret(name)).expect("the broker made it");
            client = client.ca(read("ca.pem")).token(read("bootstrap_admin.token").trim());
        }
        client.build().expect("well formed")
    }
}
