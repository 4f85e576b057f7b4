//! Runs the commands of the pages in `docs/recovery/` on a cluster, and checks after each procedure
//! that it has every acknowledged message.
//!
//! Only the pages' example addresses, paths and broker id are replaced.

use super::pages::{LOST_MAJORITY, REPLACE_DISK};
use super::{Cluster, raft_address};
use crate::harness::{DANUBE, Node, Run, danube, danube_ok};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};

/// The backup guide and every recovery procedure.
pub(super) const PAGES: &str = concat!(
    include_str!("../../../../../docs/backup-and-recovery.md"),
    include_str!("../../../../../docs/recovery/change-addresses.md"),
    include_str!("../../../../../docs/recovery/lost-majority.md"),
    include_str!("../../../../../docs/recovery/lost-object.md"),
    include_str!("../../../../../docs/recovery/one-queue.md"),
    include_str!("../../../../../docs/recovery/replace-disk.md"),
    include_str!("../../../../../docs/recovery/restore-backup.md"),
    include_str!("../../../../../docs/recovery/set-aside.md"),
    include_str!("../../../../../docs/recovery/shared-storage.md"),
    include_str!("../../../../../docs/recovery/snapshot.md"),
    include_str!("../../../../../docs/recovery/standalone-to-cluster.md"),
);
/// The attribute of the pages' blocks that only this test runs.
const MARK: &str = "tested-by=\"crates/danube/tests/system/cluster/runbook.rs\"";
const LEDGER: &str = "/default/ledger";
const EXAMPLE_ID: &str = "4935994736817759";
/// Defines `danube` for a block. `danube start` only prints its flags, separated by tabs, because
/// the test harness owns the broker processes.
const PRELUDE: &str = r#"danube() {
    if [ "$1" = start ]; then printf '%s\t' "$@"; echo; else "$BINARY" "$@" >&2; fi
}
"#;

/// Returns the first block in a section whose opening fence contains `attribute`.
pub(super) fn block(heading: &str, attribute: &str) -> &'static str {
    let mut sections = PAGES.split("\n#").map(|section| section.trim_start_matches(['#', ' ']));
    let section = sections.find(|section| section.starts_with(heading));
    let fenced = section.expect("a page has the section").split("```").skip(1).step_by(2);
    let mut blocks = fenced.filter_map(|block| block.split_once('\n'));
    blocks.find(|(fence, _)| fence.contains(attribute)).expect("the section has the block").1
}

/// Returns the variables with which commands administer `node`, if it has generated its secrets.
fn credentials(node: &Node) -> Vec<(&'static str, String)> {
    let tls = node.data_dir().join("tls");
    let Ok(token) = std::fs::read_to_string(tls.join("bootstrap_admin.token")) else {
        return Vec::new();
    };
    let ca = tls.join("ca.pem").display().to_string();
    vec![("DANUBE_ADMIN_CA", ca), ("DANUBE_ADMIN_TOKEN", token.trim().to_owned())]
}

/// Runs a script after replacing each example with its real value. Returns the flags of each
/// `danube start` in it.
pub(super) fn run_script(
    home: &Path,
    target: &Node,
    script: &str,
    examples: &[(&str, &str)],
) -> Vec<Vec<String>> {
    let path = |name| home.join(name).display().to_string();
    let paths =
        [("/mnt/shared/danube", &*path("shared")), ("recovery.yml", &*path("recovery.yml"))];
    let replace = |script: String, (example, real): &(&str, &str)| script.replace(example, real);
    let script = paths.iter().chain(examples).fold(script.to_owned(), replace);
    assert!(!script.contains("10.0.") && !script.contains("s3://"), "not local: {script}");
    let broker = target.addresses();
    let output = Command::new("sh")
        .args(["-ec", &format!("{PRELUDE}{script}")])
        .env_clear()
        .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
        .env("BINARY", DANUBE)
        .env("HOME", home)
        .env("DANUBE_ADMIN_ENDPOINT", &broker.admin)
        .env("DANUBE_SERVICE_ADDR", &broker.broker)
        .envs(credentials(target))
        .current_dir(home)
        .stdin(Stdio::null())
        .output();
    let run = Run::from(output.expect("sh is installed"));
    assert_eq!(run.code, 0, "{script}: {run:?}");
    let flags = |line: &str| {
        let words = line.split_terminator('\t').skip(1).map(str::to_owned);
        words.chain(["--config-file".to_owned(), path("danube.yml")]).collect()
    };
    run.stdout.lines().map(flags).collect()
}

impl Cluster {
    /// Waits until the voters are exactly the brokers in `ids`.
    #[track_caller]
    pub(super) fn until_all_vote(&self) {
        self.until("all brokers vote", |cluster| {
            let voters = cluster.json("cluster status")["consensus"]["voters"].take();
            let voters: BTreeSet<u64> = serde_json::from_value(voters).expect("a list of ids");
            voters == cluster.ids.iter().copied().collect()
        });
    }
}

/// A cluster with the messages that it has acknowledged.
struct Operator {
    cluster: Cluster,
    acknowledged: Vec<String>,
    /// The sections whose marked block has been run.
    sections: BTreeSet<&'static str>,
}

impl Operator {
    fn run_script(&self, script: &str, examples: &[(&str, &str)]) -> Vec<Vec<String>> {
        let target = &self.cluster.nodes[self.cluster.ctl_target];
        run_script(self.cluster.home.path(), target, script, examples)
    }

    /// Returns the marked block of a section, and counts it as run.
    fn take_block(&mut self, heading: &'static str) -> &'static str {
        self.sections.insert(heading);
        block(heading, MARK)
    }

    fn run(&mut self, heading: &'static str, examples: &[(&str, &str)]) -> Vec<Vec<String>> {
        let script = self.take_block(heading);
        self.run_script(script, examples)
    }

    /// Gives the stopped broker `at` the flags for its next start, with or without its disk.
    fn prepare(&mut self, at: usize, flags: &[String], keeps_disk: bool) {
        let node = &mut self.cluster.nodes[at];
        let moved = self.cluster.home.path().join("moved");
        node.lose_machine(&moved, &as_strs(flags));
        if keeps_disk {
            std::fs::rename(&moved, node.data_dir()).expect("moved back")
        } else {
            std::fs::remove_dir_all(&moved).expect("removed")
        }
    }

    /// Publishes one more message, and checks that the cluster has all of them.
    #[track_caller]
    fn publish_and_check(&mut self, payload: &str) {
        self.cluster.ok(&format!("topics publish {LEDGER} -m {payload}"));
        self.acknowledged.push(payload.to_owned());
        assert_eq!(self.cluster.payloads(LEDGER), self.acknowledged);
    }

    /// Removes the lost broker `at`. Returns the flags with which a seed node replaces it.
    fn remove(&mut self, at: usize) -> Vec<String> {
        let id = self.cluster.ids[at].to_string();
        self.cluster.until_status_says(&format!("Broker {id} has been unreachable"));
        let moves = REPLACE_DISK.quote("brokers moves");
        self.cluster.until("no failover is listed", |cluster| !cluster.ok(moves).contains(&id));
        let status = self.cluster.ok(REPLACE_DISK.quote("cluster status"));
        let topics_wait = status.contains(&format!("--accept-loss --broker-id {id}"));
        let lines = self.take_block("Replacing a disk").split_inclusive('\n');
        let script: String =
            lines.filter(|line| topics_wait || !line.contains("force-move")).collect();
        let raft = &self.cluster.raft;
        let examples = [
            (EXAMPLE_ID, &*id),
            ("10.0.0.1:7650", &*raft[(at + 1) % 3]),
            ("10.0.0.2:7650", &*raft[(at + 2) % 3]),
            ("10.0.0.3:7650", &*raft[at]),
        ];
        let flags = self.run_script(&script, &examples).remove(0);
        assert!(self.cluster.member(at).is_null());
        flags
    }

    /// Starts an empty broker with `--join`, adds it, and runs the commands that this prints.
    fn add_broker(&self, raft: &str) -> Node {
        let add = format!("cluster add-node --node-addr {raft}");
        let node = std::thread::scope(|scope| {
            let starting = scope.spawn(|| Node::start_with(&["--raft-addr", raft, "--join"]));
            self.cluster.until("it is added", |cluster| cluster.ctl(&add).code == 0);
            starting.join().expect("the broker starts")
        });
        // A repetition prints the same commands.
        for text in self.cluster.ok(&add).split("danube ctl ").skip(1) {
            self.cluster.ok(text.split(',').next().expect("a command"));
        }
        node
    }

    fn test_the_backup(&mut self) {
        let copy = Node::start_with(&as_strs(&self.run("Testing shared storage", &[])[0]));
        self.cluster.nodes.push(copy);
        self.cluster.ctl_target = 3;
        assert_eq!(self.cluster.payloads(LEDGER), self.acknowledged);
        self.cluster.nodes.pop();
        self.cluster.ctl_target = 0;
    }

    fn replace_the_disk_of_a_seed_node(&mut self, lost: usize) {
        self.cluster.avoid(lost);
        self.cluster.nodes[lost].kill();
        let flags = self.remove(lost);
        self.prepare(lost, &flags, false);
        self.cluster.nodes[lost].restart();
        self.cluster.ids[lost] = self.cluster.id_of(lost);
        self.cluster.until_healthy();
        self.cluster.until_all_vote();
    }

    fn replace_the_disk_of_an_added_broker(&mut self, lost: usize) {
        self.cluster.lose_disk(lost);
        self.remove(lost);
        self.cluster.nodes[lost] = self.add_broker(&self.cluster.raft[lost]);
        self.cluster.ids[lost] = self.cluster.id_of(lost);
        self.cluster.until_healthy();
        self.cluster.until_all_vote();
        assert!(!self.cluster.ok("cluster status").contains("accepts no new topics"));
    }

    fn change_addresses(&mut self) {
        let raft = [(); 3].map(|()| raft_address());
        let examples = [
            ("10.0.1.1:7650", &*raft[0]),
            ("10.0.1.2:7650", &*raft[1]),
            ("10.0.1.3:7650", &*raft[2]),
        ];
        self.cluster.kill_all();
        for (at, flags) in self.run("Changing addresses", &examples).iter().enumerate() {
            self.prepare(at, flags, true);
        }
        self.cluster.raft = raft.to_vec();
        self.cluster.restart_all();
        self.cluster.until_healthy();
        let ids: Vec<u64> = (0..3).map(|at| self.cluster.id_of(at)).collect();
        assert_eq!(ids, self.cluster.ids);
    }

    /// Restarts the running broker `survivor` with a recovery file.
    fn continue_with(&mut self, survivor: usize) {
        self.cluster.ctl_target = survivor;
        self.cluster.nodes[survivor].kill();
        let raft = self.cluster.raft[survivor].clone();
        let flags = self.run("Losing a majority", &[("10.0.0.1:7650", &raft)]).remove(0);
        self.prepare(survivor, &flags, true);
        self.cluster.nodes[survivor].restart();
        let voters = self.cluster.json("cluster status")["consensus"]["voters"].take();
        assert_eq!(voters, serde_json::json!([self.cluster.ids[survivor]]));
    }

    fn lose_a_majority(&mut self) {
        let owner = self.cluster.owner(LEDGER);
        let lost = [owner, (owner + 2) % 3];
        for at in lost {
            self.cluster.lose_disk(at);
        }
        self.continue_with((owner + 1) % 3);
        for at in lost {
            self.remove(at);
        }
        self.cluster.until_healthy();
    }

    /// Loses all brokers, and restores the cluster on other machines. Only its first broker does
    /// not start with `--join`.
    fn restore(&mut self) {
        self.cluster.kill_all();
        let raft = [(); 3].map(|()| raft_address());
        let flags = self.run("Restoring from shared storage", &[("10.0.2.1:7650", &raft[0])]);
        self.cluster.nodes.push(Node::start_with(&as_strs(&flags[0])));
        self.cluster.ctl_target = 3;
        assert_eq!(self.cluster.payloads(LEDGER), self.acknowledged);
        for address in &raft[1..] {
            let node = self.add_broker(address);
            self.cluster.nodes.push(node);
        }
        self.cluster.ok("brokers rebalance");
        for at in 0..3 {
            self.remove(at);
        }
        self.cluster.nodes.drain(..3);
        self.cluster.raft = raft.to_vec();
        self.cluster.ids = (0..3).map(|at| self.cluster.id_of(at)).collect();
        self.cluster.until_healthy();
        self.cluster.until_all_vote();

        let backups = self.cluster.home.path().join("backups");
        std::fs::create_dir(&backups).expect("created");
        let location = format!("file://{}", backups.display());
        self.cluster.ok(&format!("cluster backup --to {location} --every 1h"));
        danube_ok(&["tier", "verify", &location]);
    }

    /// Moves the ledger off broker `at`, and returns its owner.
    fn owner_other_than(&self, at: usize) -> usize {
        if self.cluster.owner(LEDGER) == at {
            self.cluster.ok(&format!("topics unload {LEDGER}"));
            self.cluster.until_moves_finish();
        }
        self.cluster.owner(LEDGER)
    }

    /// Makes a user without any role an administrator of the `survivor`, through its recovery file.
    fn regain_access(&mut self, survivor: usize) {
        let token = self.cluster.ok("security tokens issue --subject ada --ttl 1h");
        let ca = self.cluster.secret("ca.pem");
        let endpoint = self.cluster.nodes[survivor].addresses().admin.clone();
        let as_ada = ["--endpoint", &endpoint, "--ca", &ca, "--token", token.trim()];
        let create = [&["ctl", "namespaces", "create", "regained"][..], &as_ada].concat();
        let refused = danube(&create);
        assert!(refused.code != 0 && refused.stderr.contains("ada"), "{refused:?}");

        let file = self.cluster.home.path().join("recovery.yml");
        let seeds = std::fs::read_to_string(&file).expect("readable");
        let key = LOST_MAJORITY.quote("super_admins");
        std::fs::write(&file, format!("{seeds}{key}: [ada]\n")).expect("written");
        self.cluster.nodes[survivor].kill();
        self.cluster.nodes[survivor].restart();
        danube_ok(&create);
    }
}

pub(super) fn as_strs(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

/// Follows `docs/recovery/shared-storage.md`, `docs/recovery/replace-disk.md`,
/// `docs/recovery/change-addresses.md` and `docs/recovery/lost-majority.md`.
#[test]
fn the_runbook_keeps_every_acknowledged_message_of_a_cluster() {
    let cluster = Cluster::start();
    let acknowledged = vec!["first entry".to_owned()];
    let mut operator = Operator { cluster, acknowledged, sections: BTreeSet::new() };
    operator.run_script(block("Shared storage as a backup", "sh"), &[]);
    // Each broker gets a topic that waits for its disk.
    for number in 0..6 {
        let create = format!("topics create /default/local{number} --intent audit_log");
        operator.cluster.ok(&format!("{create} --persistence wal"));
    }
    (0..3).for_each(|at| operator.cluster.until_uploaded(at));
    operator.test_the_backup();
    operator.publish_and_check("after-the-copy");
    operator.replace_the_disk_of_a_seed_node(operator.cluster.owner(LEDGER));
    operator.publish_and_check("with-a-new-disk");
    operator.change_addresses();
    operator.publish_and_check("at-new-addresses");
    operator.restore();
    operator.publish_and_check("after-the-restore");
    operator.replace_the_disk_of_an_added_broker(operator.owner_other_than(0));
    operator.publish_and_check("with-another-new-disk");
    operator.lose_a_majority();
    operator.publish_and_check("on-the-survivor");
    assert_eq!(operator.sections.len(), PAGES.matches(MARK).count(), "every marked block has run");
    assert!(!PAGES.contains("not-run="));
}

/// Follows `docs/recovery/replace-disk.md` and `docs/recovery/lost-majority.md` with replication.
#[test]
fn the_runbook_keeps_every_acknowledged_message_of_a_secured_replicated_cluster() {
    // The commands take their credentials from this broker's disk.
    const SURVIVOR: usize = 0;
    let cluster = Cluster::start_with_security(true);
    cluster.ok(&format!("topics create {LEDGER} --intent audit_log --persistence tier"));
    let mut operator = Operator { cluster, acknowledged: Vec::new(), sections: BTreeSet::new() };
    operator.publish_and_check("first");
    operator.cluster.until_healthy();
    let first = operator.owner_other_than(SURVIVOR);
    for lost in [first, 3 - first] {
        operator.replace_the_disk_of_a_seed_node(lost);
        operator.publish_and_check(&format!("with-new-disk-{lost}"));
    }

    let owner = operator.owner_other_than(SURVIVOR);
    let third = 3 - owner;
    operator.cluster.lose_disk(third);
    operator.cluster.ctl_target = SURVIVOR;
    // Only the survivor's copy can confirm this message, so it has all of them.
    operator.publish_and_check("with-two-copies");
    operator.cluster.lose_disk(owner);
    operator.continue_with(SURVIVOR);
    let id = operator.cluster.ids[owner];
    operator.cluster.until_status_says(&format!("no majority of the replicas of broker {id}"));
    assert_eq!(operator.cluster.owner(LEDGER), owner);
    let force = LOST_MAJORITY.quote("topics force-move --accept-loss --broker-id ID");
    for lost in [owner, third] {
        operator.cluster.until_declared_dead(lost);
        operator.cluster.ok(&force.replace("ID", &operator.cluster.ids[lost].to_string()));
        operator.remove(lost);
    }
    // Any other problem is listed before this one.
    operator.cluster.until("only the two other brokers are missing", |cluster| {
        let first = cluster.json("cluster status")["findings"][0]["what"].take();
        first.as_str().is_some_and(|what| what.starts_with("Only 1 of the 3 brokers"))
    });
    operator.publish_and_check("on-the-survivor");
    operator.regain_access(SURVIVOR);
    operator.publish_and_check("with-the-file-still-there");
}
