//! The procedures that grow one broker into a cluster: a restored one, or a standalone one.

use super::{Cluster, JOBS, Messages, as_strs, raft_address, url};
use crate::cluster::pages::{RESTORE_BACKUP, STANDALONE_TO_CLUSTER};
use crate::harness::{ENV, Node, address, danube_ok};
use serde_json::Value;
use std::collections::BTreeSet;

/// Enough queues for a rebalance to leave some on each of three brokers.
const QUEUES: [&str; 6] =
    [JOBS, "/default/b", "/default/c", "/default/d", "/default/e", "/default/f"];

impl Cluster {
    /// Creates the [`QUEUES`], each with the messages before 2 finished and those up to 5 waiting.
    fn fill_queues(&self) {
        let messages = Messages::of(self);
        for queue in QUEUES {
            self.create_queue(queue, "");
            messages.publish(queue, 0..5);
            messages.consume_through(queue, 1);
        }
    }

    #[track_caller]
    fn assert_queues_are_intact(&self) {
        let messages = Messages::of(self);
        for queue in QUEUES {
            messages.assert_drains(queue, 2..5);
        }
    }

    /// Runs the `rebalance` command, and checks that every broker then has a queue.
    #[track_caller]
    fn spread_queues(&self, rebalance: &str) {
        self.ok(rebalance);
        self.until_moves_finish();
        let owners: BTreeSet<usize> = QUEUES.iter().map(|queue| self.owner(queue)).collect();
        assert_eq!(owners.len(), 3, "{}", self.ok("topics list"));
    }
}

/// Follows `docs/recovery/restore-backup.md`.
#[test]
fn a_lost_cluster_is_rebuilt_from_a_chosen_backup() {
    let mut cluster = Cluster::start();
    cluster.fill_queues();
    let backup = format!("cluster backup --to {}", url(&cluster.backup_dir()));
    cluster.ok(&backup);
    cluster.ok(&format!("topics delete {JOBS} --yes"));
    cluster.ok(&format!("{backup} --every 1h"));
    cluster.raft = [(); 3].map(|()| raft_address()).into();
    let mut flags = cluster.run_section("Restoring a backup", &cluster.raft);
    cluster.nodes.clear();

    // Steps 2 to 4.
    let earlier = RESTORE_BACKUP.quote("--restore-backup NUMBER").replace("NUMBER", "1");
    flags[0].extend(earlier.split(' ').map(str::to_owned));
    cluster.nodes.push(Node::start_with(&as_strs(&flags[0])));
    cluster.nodes.extend(flags[1..].iter().map(|flags| Node::start_with(&as_strs(flags))));
    cluster.ids = (0..3).map(|at| cluster.id_of(at)).collect();
    cluster.until_healthy();
    cluster.spread_queues(RESTORE_BACKUP.quote("brokers rebalance"));

    // Step 6.
    assert_eq!(cluster.backup_status()["schedule"], Value::Null);
    let location = cluster.home.path().join("new-backups");
    std::fs::create_dir(&location).unwrap();
    cluster.ok(&format!("cluster backup --to {} --every 1h", url(&location)));
    danube_ok(&["tier", "verify", &url(&location)]);

    // With the command of step 5, the first machine rejoins after losing its disk.
    let mut same_command = flags[1].clone();
    let own_address = same_command.iter().position(|word| *word == cluster.raft[1]).unwrap();
    same_command[own_address].clone_from(&cluster.raft[0]);
    cluster.until_healthy();
    cluster.nodes[0].kill();
    cluster.nodes[0].lose_machine(&cluster.home.path().join("lost"), &as_strs(&same_command));
    cluster.nodes[0].restart();
    cluster.remove_predecessor(0);
    cluster.until_all_vote();
    cluster.until_healthy();
    cluster.assert_queues_are_intact();
}

fn grow_a_standalone_broker(is_secured: bool) {
    let home = tempfile::tempdir().expect("a directory");
    let config = "storage: {journal_file_bytes: 1048576}";
    std::fs::write(home.path().join("danube.yml"), config).expect("written");
    let data = home.path().join("first");
    let mut auth = Vec::new();
    if is_secured {
        auth.extend(STANDALONE_TO_CLUSTER.quote("--auth-mode auto-tls").split(' '));
    }
    let nodes = vec![Node::start_in(&data, &[], &auth)];
    let raft = [(); 3].map(|()| raft_address()).into();
    let mut cluster = Cluster { nodes, ids: vec![], raft, ctl_target: 0, is_secured, home };
    cluster.fill_queues();

    // Step 1.
    let location = url(&cluster.backup_dir());
    cluster.ok(&format!("cluster backup --to {location} --every 1h"));
    assert!(cluster.nodes[0].terminate().success());

    // Steps 2 to 4.
    let mut environment = vec![ENV.to_owned()];
    if is_secured {
        let secret = std::fs::read_to_string(
            data.join(STANDALONE_TO_CLUSTER.quote("tls/cluster_ca.secret")),
        );
        let variable = STANDALONE_TO_CLUSTER.quote("DANUBE_CLUSTER_SECRET");
        environment.push(format!("{variable}={}", secret.expect("readable")));
    }
    let environment = as_strs(&environment);
    let flags = cluster.run_section("From a standalone broker to a cluster", &cluster.raft);
    let flags_of = |at: usize| [&as_strs(&flags[at])[..], &auth].concat();
    let client_address = address(&cluster.nodes[0].addresses().broker).to_owned();
    cluster.nodes[0] = Node::start_on(&client_address, &data, &environment, &flags_of(0));
    cluster.nodes[0]
        .add_flags(&[STANDALONE_TO_CLUSTER.quote("--seed-nodes"), &cluster.raft.join(",")]);
    cluster.nodes.extend([1, 2].map(|at| Node::start_under(&environment, &flags_of(at))));
    cluster.ids = (0..3).map(|at| cluster.id_of(at)).collect();

    // Steps 5 and 6.
    cluster.until_healthy();
    cluster.spread_queues(STANDALONE_TO_CLUSTER.quote("brokers rebalance"));

    cluster.until_all_vote();
    assert_eq!(cluster.backup_status()["schedule"]["every_ms"], 3_600_000);
    cluster.ok(&format!("cluster backup --to {location}"));
    cluster.until_healthy();
    cluster.nodes[0].kill();
    cluster.assert_queues_are_intact();
    cluster.nodes[0].restart();
    cluster.until_healthy();
    let copy = Node::start_with(&["--restore-from", &location]);
    Messages::at(&copy).assert_drains(JOBS, 2..5);
}

/// Follows `docs/recovery/standalone-to-cluster.md`.
#[test]
fn a_standalone_broker_becomes_a_replicated_cluster() {
    grow_a_standalone_broker(false);
}

/// Follows `docs/recovery/standalone-to-cluster.md` with `--auth-mode auto-tls`. Clients keep the
/// CA certificate and the token of the standalone broker.
#[test]
fn a_secured_standalone_broker_becomes_a_cluster() {
    grow_a_standalone_broker(true);
}
