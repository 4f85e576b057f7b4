//! Runs the commands of the pages in `docs/recovery/` on a cluster, and checks after each procedure
//! that it has every acknowledged message.
//!
//! Only the pages' example addresses, paths and broker id are replaced.

use super::{Cluster, raft_address};
use crate::harness::{DANUBE, Node, Run};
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

/// A cluster with the messages that it has acknowledged.
struct Operator {
    cluster: Cluster,
    acknowledged: Vec<String>,
    /// The sections whose marked block has been run.
    sections: Vec<&'static str>,
}

impl Operator {
    fn run_script(&self, script: &str, examples: &[(&str, &str)]) -> Vec<Vec<String>> {
        let target = &self.cluster.nodes[self.cluster.ctl_target];
        run_script(self.cluster.home.path(), target, script, examples)
    }

    fn run(&mut self, heading: &'static str, examples: &[(&str, &str)]) -> Vec<Vec<String>> {
        if !self.sections.contains(&heading) {
            self.sections.push(heading);
        }
        self.run_script(block(heading, MARK), examples)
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

    /// Removes a lost broker. Returns the flags of its replacement, whose address is that of `at`.
    fn remove(&mut self, at: usize) -> Vec<String> {
        self.cluster.until_declared_dead(at);
        self.cluster.until_moves_finish();
        let id = self.cluster.ids[at].to_string();
        let raft = self.cluster.raft.clone();
        let examples = [
            (EXAMPLE_ID, &*id),
            ("10.0.0.1:7650", &*raft[(at + 1) % 3]),
            ("10.0.0.2:7650", &*raft[(at + 2) % 3]),
            ("10.0.0.3:7650", &*raft[at]),
        ];
        let flags = self.run("Replacing a disk", &examples).remove(0);
        assert!(self.cluster.member(at).is_null());
        flags
    }

    fn test_the_backup(&mut self) {
        let copy = Node::start_with(&as_strs(&self.run("Testing shared storage", &[])[0]));
        self.cluster.nodes.push(copy);
        self.cluster.ctl_target = 3;
        assert_eq!(self.cluster.payloads(LEDGER), self.acknowledged);
        self.cluster.nodes.pop();
        self.cluster.ctl_target = 0;
    }

    fn replace_a_disk(&mut self) {
        let lost = self.cluster.owner(LEDGER);
        self.cluster.avoid(lost);
        self.cluster.nodes[lost].kill();
        let flags = self.remove(lost);
        self.prepare(lost, &flags, false);
        self.cluster.nodes[lost].restart();
        self.cluster.ids[lost] = self.cluster.id_of(lost);
        self.cluster
            .until("the new broker votes", |cluster| cluster.member(lost)["role"] != "learner");
        self.cluster.until_healthy();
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
    }

    fn lose_a_majority(&mut self) {
        let survivor = (self.cluster.owner(LEDGER) + 1) % 3;
        self.cluster.ctl_target = survivor;
        self.cluster.kill_all();
        let raft = self.cluster.raft[survivor].clone();
        let flags = self.run("Losing a majority", &[("10.0.0.1:7650", &raft)]).remove(0);
        self.prepare(survivor, &flags, true);
        self.cluster.nodes[survivor].restart();
        (0..3).filter(|at| *at != survivor).for_each(|at| _ = self.remove(at));
        self.cluster.until_healthy();
    }

    /// Loses the only remaining broker, and restores the cluster on another machine.
    fn restore(&mut self) {
        let lost = self.cluster.ctl_target;
        self.cluster.nodes[lost].kill();
        self.cluster.avoid(lost);
        let flags = self
            .run("Restoring from shared storage", &[("10.0.2.1:7650", &raft_address())])
            .remove(0);
        self.cluster.nodes[self.cluster.ctl_target] = Node::start_with(&as_strs(&flags));
        self.remove(lost);
        self.cluster.until_healthy();
    }
}

pub(super) fn as_strs(flags: &[String]) -> Vec<&str> {
    flags.iter().map(String::as_str).collect()
}

#[test]
fn the_runbook_keeps_every_acknowledged_message_of_a_cluster() {
    let cluster = Cluster::start();
    let acknowledged = vec!["first entry".to_owned()];
    let mut operator = Operator { cluster, acknowledged, sections: Vec::new() };
    operator.run_script(block("Shared storage as a backup", "sh"), &[]);
    // Each broker gets a topic that waits for its disk.
    for number in 0..6 {
        let create = format!("topics create /default/local{number} --intent audit_log");
        operator.cluster.ok(&format!("{create} --persistence wal"));
    }
    (0..3).for_each(|at| operator.cluster.until_uploaded(at));
    operator.test_the_backup();
    operator.publish_and_check("after-the-copy");
    operator.replace_a_disk();
    operator.publish_and_check("with-a-new-disk");
    operator.change_addresses();
    operator.publish_and_check("at-new-addresses");
    operator.lose_a_majority();
    operator.publish_and_check("on-the-survivor");
    operator.restore();
    operator.publish_and_check("after-the-restore");
    assert_eq!(operator.sections.len(), PAGES.matches(MARK).count(), "every marked block has run");
    assert!(!PAGES.contains("not-run="));
}
