//! Membership changes complete as a whole and can be repeated, whichever broker leads and however
//! slow it is.

use super::faults::{Fault, Faults};
use super::membership::find_leader;
use super::operator_errors::{JOBS, ctl};
use super::replication::{files_below, pause};
use super::{Cluster, raft_address};
use crate::harness::Node;
use rustix::process::Signal;

impl Cluster {
    /// Starts a further broker, which joins as a learner. Returns its index.
    fn add_broker(&mut self) -> usize {
        let config = self.home.path().join("danube.yml");
        let node = Node::start_with(&[
            "--raft-addr",
            &raft_address(),
            "--seed-nodes",
            &self.raft.join(","),
            "--config-file",
            config.to_str().expect("text"),
        ]);
        self.nodes.push(node);
        let at = self.nodes.len() - 1;
        let id = self.id_of(at);
        self.ids.push(id);
        at
    }

    fn assert_is_gone(&self, at: usize) {
        let id = self.ids[at].to_string();
        self.until("the broker is in no list", |cluster| {
            cluster.member(at).is_null() && !cluster.json("brokers list").to_string().contains(&id)
        });
    }
}

fn the_leader_of_four_voters_is_removed(is_slow: bool, asks_itself: bool) {
    let (mut cluster, faults) = Faults::start(false);
    let mut acknowledged = Vec::new();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log"));
    cluster.publish_jobs(3, &mut acknowledged);
    let fourth = cluster.add_broker();
    let leader = find_leader(&cluster);
    cluster.ok(&format!("brokers unload --broker-id {}", cluster.ids[leader]));
    if is_slow {
        faults.set(&cluster, leader, Fault::SlowSyncs(300));
    }
    for _ in 0..2 {
        cluster.ok(&format!("cluster promote-node --node-id {}", cluster.ids[fourth]));
    }
    cluster.ctl_target = if asks_itself { leader } else { fourth };
    let remove = format!("cluster remove-node --node-id {} --yes", cluster.ids[leader]);
    cluster.ok(&remove);
    cluster.ctl_target = fourth;
    cluster.assert_is_gone(leader);
    cluster.refused(&remove, "does not belong to this cluster");
    cluster.nodes[leader].kill();
    cluster.publish_jobs(3, &mut acknowledged);
    cluster.until_healthy();
    assert_eq!(cluster.payloads(JOBS), acknowledged);
}

#[test]
fn the_catalog_leader_removes_itself() {
    the_leader_of_four_voters_is_removed(false, true);
}

#[test]
fn members_change_under_a_slow_leader() {
    the_leader_of_four_voters_is_removed(true, false);
}

#[test]
fn a_wiped_broker_joins_although_the_leader_that_it_asked_is_deposed() {
    let (mut cluster, faults) = Faults::start(false);
    let mut acknowledged = Vec::new();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log"));
    cluster.publish_jobs(3, &mut acknowledged);
    cluster.until_healthy();
    let leader = find_leader(&cluster);
    let wiped = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    cluster.lose_disk(wiped);
    // The leader can reach the new broker, but cannot commit its membership.
    faults.set(&cluster, leader, Fault::PartitionedFrom(&[third]));
    faults.set(&cluster, third, Fault::PartitionedFrom(&[leader, wiped]));
    faults.set(&cluster, wiped, Fault::PartitionedFrom(&[third]));
    let [old_leader, new_broker] = cluster.nodes.get_disjoint_mut([leader, wiped]).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| new_broker.restart());
        super::disasters::last_for(3_000);
        old_leader.kill();
        faults.clear();
        old_leader.restart();
    });
    cluster.remove_predecessor(wiped);
    cluster.until_healthy();
    assert_eq!(cluster.payloads(JOBS), acknowledged);
}

#[test]
fn a_broker_that_was_removed_while_it_hung_stops_serving_and_rejoins_without_its_log() {
    let mut cluster = Cluster::start();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log --persistence wal"));
    cluster.ok(&format!("topics publish {JOBS} -m only-here"));
    cluster.until_healthy();
    let owner = cluster.owner(JOBS);
    let id = cluster.ids[owner];
    cluster.avoid(owner);
    pause(&cluster.nodes[owner]);
    cluster.until_declared_dead(owner);
    cluster.force_move_from(id);
    let remove = format!("cluster remove-node --node-id {id} --yes");
    cluster.until("it is removed", |cluster| cluster.ctl(&remove).code == 0);
    cluster.nodes[owner].signal(Signal::CONT);
    cluster.until("it refuses publishes", |cluster| {
        let published = ctl(&cluster.nodes[owner], &format!("topics publish {JOBS} -m lost"));
        published.stderr.contains("was removed from its cluster")
    });

    cluster.nodes[owner].kill();
    let data = cluster.nodes[owner].data_dir().to_owned();
    std::fs::remove_dir_all(data.join("raft")).unwrap();
    cluster.nodes[owner].restart();
    cluster.until_status_says("has kept a replaced log");
    let has_message = |path| {
        let bytes = std::fs::read(path).unwrap();
        bytes.windows(b"only-here".len()).any(|part| part == b"only-here")
    };
    assert!(files_below(&data.join("wal/set-aside")).into_iter().any(has_message));
}

#[test]
fn a_broker_refuses_the_log_of_another_one() {
    let (mut cluster, owner) = Cluster::replicated("audit_log");
    let mut acknowledged = Vec::new();
    cluster.publish_jobs(2, &mut acknowledged);
    let other = (owner + 1) % 3;
    cluster.nodes[owner].kill();
    let data = cluster.nodes[owner].data_dir().to_owned();
    let log = data.join("wal");
    let own_log = data.join("own-wal");
    std::fs::rename(&log, &own_log).unwrap();
    std::fs::rename(cluster.snapshot(other).join("wal"), &log).unwrap();
    let expected = format!("belongs to broker {}", cluster.ids[other]);
    let refusal = cluster.nodes[owner].refused_restart();
    assert!(refusal.contains(&expected), "{refusal}");

    std::fs::remove_dir_all(&log).unwrap();
    std::fs::rename(&own_log, &log).unwrap();
    cluster.nodes[owner].restart();
    cluster.until_healthy();
    assert_eq!(cluster.payloads(JOBS), acknowledged);
}
