//! Replaces the certificates and the CA of a running cluster in mode `tls`.

use super::attacks::{Authority, SERVER_AND_CLIENT};
use super::{TIMEOUT, pause_between_polls, raft_address};
use crate::harness::{Node, Run, danube, danube_ok};
use rcgen::ExtendedKeyUsagePurpose::{self, ServerAuth};
use rustix::process::Signal;
use serde_json::Value;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;
use tempfile::TempDir;

const PAGE: &str = include_str!("../../../../../docs/security.md");
const FENCE: &str = "```console tested-by=\"crates/danube/tests/system/cluster/certificates.rs\"\n";
const SECRET: &str = "what-the-brokers-of-this-test-sign-with";
const LEDGER: &str = "/default/ledger";
const RELOADED: &str = "reloaded the certificate";

/// A broker's directory of TLS files. All its listeners are on the host of `raft`.
struct Machine {
    dir: TempDir,
    raft: String,
}

impl Machine {
    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn host(&self) -> &str {
        self.raft.rsplit_once(':').expect("a port").0
    }

    /// Writes `STEM.pem` and `STEM.key`.
    fn issue(&self, stem: &str, authority: &Authority, usages: &[ExtendedKeyUsagePurpose]) {
        let (certificate, key) = authority.issue(self.host(), usages, 2200);
        std::fs::write(self.path(&format!("{stem}.pem")), certificate).expect("written");
        std::fs::write(self.path(&format!("{stem}.key")), key).expect("written");
    }

    fn start(&self, seeds: &str) -> Node {
        let Machine { dir, raft } = self;
        let flags = format!(
            "--raft-addr {raft} --seed-nodes {seeds} --auth-mode tls --tls-cert {0}/broker.pem \
             --tls-key {0}/broker.key --ca-cert {0}/ca.pem --jwt-secret {SECRET} \
             --super-admins ann",
            dir.path().display()
        );
        let flags: Vec<&str> = flags.split_whitespace().collect();
        // A restart needs the same port, which no other test may take meanwhile.
        let port: u16 = raft.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
        let address = format!("{}:{}", self.host(), port + 10_000);
        Node::start_on(&address, &self.path("data"), &[], &flags)
    }
}

struct TlsCluster {
    nodes: [Node; 3],
    machines: [Machine; 3],
    token: String,
    published: Vec<String>,
}

impl TlsCluster {
    fn start(authority: &Authority) -> TlsCluster {
        let machines = [(); 3].map(|()| {
            let dir = tempfile::tempdir().expect("a directory");
            let machine = Machine { dir, raft: raft_address() };
            std::fs::write(machine.path("ca.pem"), &authority.pem).expect("written");
            machine.issue("broker", authority, SERVER_AND_CLIENT);
            machine
        });
        let seeds = &machines.each_ref().map(|machine| machine.raft.as_str()).join(",");
        let nodes = std::thread::scope(|scope| {
            let starting =
                machines.each_ref().map(|machine| scope.spawn(move || machine.start(seeds)));
            starting.map(|node| node.join().expect("the broker starts"))
        });
        let create = format!("ctl security tokens create --subject ann --secret-key {SECRET}");
        let token = danube_ok(&create.split(' ').collect::<Vec<_>>()).trim().to_owned();
        let cluster = TlsCluster { nodes, machines, token, published: Vec::new() };
        cluster.until_healthy();
        cluster.ok(0, &format!("topics create {LEDGER} --intent audit_log --persistence tier"));
        cluster
    }

    /// Runs a command at broker `at`, as a client that has that broker's CA file.
    fn ctl(&self, at: usize, line: &str) -> Run {
        let line = format!(
            "ctl {line} --endpoint {} --ca {} --token {}",
            self.nodes[at].addresses().admin,
            self.machines[at].path("ca.pem").display(),
            self.token
        );
        danube(&line.split(' ').collect::<Vec<_>>())
    }

    #[track_caller]
    fn ok(&self, at: usize, line: &str) -> String {
        let run = self.ctl(at, line);
        assert_eq!(run.code, 0, "{line}: {run:?}");
        run.stdout
    }

    fn publish(&mut self, at: usize) {
        let payload = format!("entry-{}", self.published.len());
        self.ok(at, &format!("topics publish {LEDGER} -m {payload}"));
        self.published.push(payload);
    }

    fn until_healthy(&self) {
        for at in 0..3 {
            until("the cluster is healthy", || {
                let status = self.ctl(at, "cluster status --output json").stdout;
                serde_json::from_str(&status)
                    .is_ok_and(|status: Value| status["health"] == "healthy")
            });
        }
    }

    /// Restarts a broker, so that the others must connect to it again, and it to them.
    fn assert_survives_restart(&mut self, at: usize) {
        self.nodes[at].kill();
        self.nodes[at].restart();
        self.until_healthy();
        (0..3).for_each(|at| self.publish(at));
        let peeked = self.ok(at, &format!("topics peek {LEDGER} --from earliest -n 100"));
        assert!(self.published.iter().all(|payload| peeked.contains(payload)), "{peeked}");
    }
}

#[track_caller]
fn until(what: &str, condition: impl Fn() -> bool) {
    let begun = Instant::now();
    while !condition() {
        assert!(begun.elapsed() < TIMEOUT, "timed out waiting until {what}");
        pause_between_polls();
    }
}

#[test]
fn the_manuals_change_of_the_ca_causes_no_outage() {
    let mut cluster = TlsCluster::start(&Authority::new());
    let new_authority = Authority::new();
    for machine in &cluster.machines {
        std::fs::write(machine.path("new-ca.pem"), &new_authority.pem).expect("written");
        machine.issue("new", &new_authority, SERVER_AND_CLIENT);
    }
    let (_, block) = PAGE.split_once(FENCE).expect("the page has the procedure");
    let steps: Vec<&str> = block.lines().take_while(|line| *line != "```").collect();
    assert_eq!(steps.len(), 3);
    for step in steps {
        for at in 0..3 {
            let reloads = cluster.nodes[at].stderr().matches(RELOADED).count();
            let dir = cluster.machines[at].dir.path();
            let status = Command::new("sh").args(["-ec", step]).current_dir(dir).status();
            assert!(status.expect("sh is installed").success(), "{step}");
            cluster.nodes[at].signal(Signal::HUP);
            until(RELOADED, || cluster.nodes[at].stderr().matches(RELOADED).count() > reloads);
            (0..3).for_each(|at| cluster.publish(at));
        }
    }
    cluster.assert_survives_restart(0);
}

#[test]
fn certificates_that_other_brokers_would_reject_are_not_reloaded() {
    let authority = Authority::new();
    let mut cluster = TlsCluster::start(&authority);
    cluster.machines[1].issue("broker", &authority, &[ServerAuth]);
    cluster.machines[2].issue("broker", &Authority::new(), SERVER_AND_CLIENT);
    for (at, reason) in [(1, "must allow both server and client"), (2, "was not issued by")] {
        cluster.nodes[at].signal(Signal::HUP);
        until(reason, || cluster.nodes[at].stderr().contains(reason));
        assert!(!cluster.nodes[at].stderr().contains(RELOADED));
    }
    cluster.assert_survives_restart(0);
}
