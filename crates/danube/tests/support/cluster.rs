//! Three brokers as child processes.

use crate::harness::{Node, Run, danube};
use danube_sdk::Client;
use serde_json::Value;
use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Timeout for anything that a test waits for. It expires only if something hangs.
pub const TIMEOUT: Duration = Duration::from_secs(90);

/// Most conditions start a `danube ctl` process, so polling without a pause would occupy a core.
#[expect(clippy::disallowed_methods, reason = "the callers already block on child processes")]
pub fn pause_between_polls() {
    std::thread::sleep(Duration::from_millis(200));
}

/// A three-broker cluster. Methods identify a broker by its index in `nodes`.
pub struct Cluster {
    pub nodes: Vec<Node>,
    pub ids: Vec<u64>,
    /// The peer (Raft) address of each broker.
    pub raft: Vec<String>,
    /// Index of the broker that `ctl` commands are sent to.
    pub ctl_target: usize,
    pub is_secured: bool,
    pub home: TempDir,
}

/// Returns a peer address that no other test uses. Port 0 is not an option, because the brokers
/// need each other's addresses before they start listening.
pub fn raft_address() -> String {
    static COUNT: AtomicU32 = AtomicU32::new(1);
    if !cfg!(target_os = "linux") {
        // Only Linux treats all of 127.0.0.0/8 as loopback.
        let free = TcpListener::bind("127.0.0.1:0").expect("a free port");
        return free.local_addr().expect("it is bound").to_string();
    }
    let process = std::process::id();
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    format!("127.252.{}.{}:{}", process >> 8 & 0xff, process & 0xff, 7650 + count)
}

impl Cluster {
    pub fn start() -> Cluster {
        Cluster::start_with_security(false)
    }

    pub fn start_without_replication() -> Cluster {
        let cluster = Cluster::start();
        cluster.ok("cluster replication --disable --force");
        cluster
    }

    pub fn start_with_security(is_secured: bool) -> Cluster {
        Cluster::start_with_launcher(is_secured, &|_, flags| Node::start_with(flags))
    }

    /// Starts a cluster by calling `start` with each broker's index and flags.
    pub fn start_with_launcher(
        is_secured: bool,
        start: &(impl Fn(usize, &[&str]) -> Node + Sync),
    ) -> Cluster {
        let home = tempfile::tempdir().expect("a directory");
        let config = home.path().join("danube.yml");
        // Use small journal files, so that topics move while the log is being sealed and compacted.
        let mut yaml = "storage: {journal_file_bytes: 1048576}\n".to_owned();
        if is_secured {
            yaml += "auth: {mode: auto-tls}\ncluster_secret: what-the-brokers-of-this-test-share\n";
        }
        std::fs::write(&config, yaml).expect("written");
        let addresses = [(); 3].map(|()| raft_address());
        let seeds = &addresses.join(",");
        let config = config.to_str().expect("text");
        let nodes = std::thread::scope(|scope| {
            let starting = [0, 1, 2].map(|index| {
                let at = &addresses[index];
                let flags = ["--raft-addr", at, "--seed-nodes", seeds, "--config-file", config];
                scope.spawn(move || start(index, &flags))
            });
            starting.map(|node| node.join().expect("the broker starts"))
        });
        let mut cluster = Cluster {
            nodes: nodes.into(),
            ids: vec![],
            raft: addresses.into(),
            ctl_target: 0,
            is_secured,
            home,
        };
        cluster.ids = (0..3).map(|at| cluster.id_of(at)).collect();
        cluster
    }

    /// Adds a broker, which `start` starts with the given flags, as a learner without topics.
    pub fn add_learner(&mut self, start: impl FnOnce(&[&str]) -> Node + Send) -> usize {
        let raft = raft_address();
        let node = std::thread::scope(|scope| {
            let starting = scope.spawn(|| start(&["--raft-addr", &raft, "--join"]));
            self.until("it is added", |cluster| {
                cluster.ctl(&format!("cluster add-node --node-addr {raft}")).code == 0
            });
            starting.join().expect("the broker starts")
        });
        let at = self.nodes.len();
        self.nodes.push(node);
        self.raft.push(raft);
        let id = self.id_of(at);
        self.ids.push(id);
        at
    }

    pub fn id_of(&mut self, at: usize) -> u64 {
        self.ctl_target = at;
        self.json("cluster status")["consensus"]["self_node_id"].as_u64().expect("a number")
    }

    /// Configures shared storage and waits until every broker has uploaded its log.
    pub fn share_storage(&mut self) {
        let root = self.home.path().join("shared");
        std::fs::create_dir(&root).expect("created");
        self.ok(&format!("cluster storage shared-fs --root {}", root.display()));
        (0..3).for_each(|at| self.until_uploaded(at));
    }

    /// Waits until shared storage holds everything that broker `at` wrote before this call.
    pub fn until_uploaded(&mut self, at: usize) {
        self.ctl_target = at;
        let begun = Instant::now();
        self.until("the log is uploaded", |cluster| {
            let elapsed = begun.elapsed();
            let behind = cluster.json("cluster storage status")["behind_ms"].as_u64();
            behind.is_some_and(|behind| Duration::from_millis(behind) < elapsed)
        });
    }

    pub fn lose_disk(&mut self, at: usize) {
        self.nodes[at].kill();
        std::fs::remove_dir_all(self.nodes[at].data_dir()).expect("removed");
        self.avoid(at);
    }

    /// Sends later `ctl` commands to a broker other than `at`.
    pub fn avoid(&mut self, at: usize) {
        self.ctl_target = (at + 1) % 3;
    }

    pub fn secret(&self, name: &str) -> String {
        self.nodes[0].data_dir().join("tls").join(name).display().to_string()
    }

    pub fn ctl(&self, line: &str) -> Run {
        let mut line =
            format!("ctl {line} --endpoint {}", self.nodes[self.ctl_target].addresses().admin);
        if self.is_secured {
            let ca = self.secret("ca.pem");
            let token = self.secret("bootstrap_admin.token");
            line += &format!(" --ca {ca} --token-file {token}");
        }
        danube(&line.split_whitespace().collect::<Vec<_>>())
    }

    #[track_caller]
    pub fn ok(&self, line: &str) -> String {
        let run = self.ctl(line);
        assert_eq!(run.code, 0, "{line}: {run:?}");
        run.stdout
    }

    #[track_caller]
    pub fn refused(&self, line: &str, reason: &str) {
        let run = self.ctl(line);
        assert!(run.code != 0 && run.stderr.contains(reason), "{line}: {run:?}");
    }

    /// Starts the forced move of all topics of a broker, which may outlast the command.
    #[track_caller]
    pub fn force_move_from(&self, id: u64) {
        self.ok(&format!("topics force-move --accept-loss --broker-id {id}"));
    }

    #[track_caller]
    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} --output json"))).expect("JSON")
    }

    /// Returns the entry of broker `at` in `cluster status`, or null if it is not listed.
    pub fn member(&self, at: usize) -> Value {
        let status = self.json("cluster status");
        let mut members = status["members"].as_array().expect("a list").iter();
        members.find(|entry| entry["broker_id"] == self.ids[at]).cloned().unwrap_or_default()
    }

    pub fn owner(&self, topic: &str) -> usize {
        let listed = self.json("topics list");
        let found = listed.as_array().expect("a list").iter().find(|entry| entry["topic"] == topic);
        let id = found.and_then(|entry| entry["broker_id"].as_str()?.parse().ok());
        let at = self.ids.iter().position(|broker_id| Some(*broker_id) == id);
        at.unwrap_or_else(|| panic!("{topic} has no owner: {listed}"))
    }

    /// Returns the payloads of the first 100 messages that a topic retains.
    pub fn payloads(&self, topic: &str) -> Vec<String> {
        let peeked = self.json(&format!("topics peek {topic} --from earliest -n 100"));
        let messages = peeked.as_array().expect("a list").iter();
        messages.map(|message| message["payload"].as_str().expect("text").to_owned()).collect()
    }

    #[track_caller]
    pub fn until(&self, what: &str, condition: impl Fn(&Cluster) -> bool) {
        self.poll(what, pause_between_polls, condition);
    }

    #[track_caller]
    pub fn poll(&self, what: &str, pause: fn(), condition: impl Fn(&Cluster) -> bool) {
        let begun = Instant::now();
        while !condition(self) {
            let status = || self.ctl("cluster status").stdout + &self.ctl("brokers moves").stdout;
            assert!(begun.elapsed() < TIMEOUT, "timed out waiting until {what}:\n{}", status());
            pause();
        }
    }

    pub fn is_declared_dead(&self, at: usize) -> bool {
        self.member(at)["state"] == "away"
    }

    #[track_caller]
    pub fn until_declared_dead(&self, at: usize) {
        self.until("the broker is declared dead", |cluster| cluster.is_declared_dead(at));
    }

    /// Polls without a pause, so that the caller can act while the failover is still running.
    #[track_caller]
    pub fn until_failover_begins(&self, at: usize) {
        self.poll("the broker is declared dead", || (), |cluster| cluster.is_declared_dead(at));
    }

    #[track_caller]
    pub fn until_moves_finish(&self) {
        self.until("all topic moves have finished", |cluster| {
            cluster.json("brokers moves")["total"] == 0
        });
    }

    #[track_caller]
    pub fn until_healthy(&self) {
        self.until("the cluster is healthy", |cluster| {
            cluster.json("cluster status")["health"] == "healthy"
        });
    }

    /// Returns a client that is configured with the address of broker `at` only.
    pub fn client(&self, at: usize) -> Client {
        let backoff = Duration::from_millis(50);
        let mut client =
            Client::builder(&self.nodes[at].addresses().broker).retry_pauses(backoff, 4 * backoff);
        if self.is_secured {
            let read = |name| {
                std::fs::read_to_string(self.secret(name)).expect("the broker created the file")
            };
            client = client.ca(read("ca.pem")).token(read("bootstrap_admin.token").trim());
        }
        client.build().expect("well formed")
    }
}
