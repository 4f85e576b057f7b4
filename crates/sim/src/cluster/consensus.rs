//! Stands in for Raft: each cluster has one committed history of the catalog, a leader while a
//! majority of its voters can reach each other, and a record of when each member was last heard.

use super::broker::Broker;
use super::groups;
use super::world::{Machine, World};
use danube_catalog::Catalog;
use danube_catalog::change::{Change, Command, Outcome};
use danube_core::{Fault, NodeId, WallMs};
use danube_protocol::detector::Liveness;
use std::collections::BTreeMap;
use std::rc::Rc;

const HEARTBEAT_INTERVAL_MS: u64 = 150;

pub(super) struct Cluster {
    pub name: String,
    /// The catalog after each committed change.
    pub history: Vec<Rc<Catalog>>,
    pub members: BTreeMap<NodeId, Member>,
    pub leader: Option<NodeId>,
    /// Processes whose address another machine has taken. They can still reach remote storage.
    pub replaced: Vec<Rc<Broker>>,
    /// Whether this cluster was merely pointed at another one's storage.
    pub is_foreign: bool,
}

#[derive(Default)]
pub(super) struct Member {
    /// The machine at the member's address, unless it is gone for good.
    pub machine: Option<Rc<Machine>>,
    /// The last process that started there.
    pub broker: Option<Rc<Broker>>,
    pub is_voter: bool,
    pub heard_at: u64,
    refused_connections: u32,
}

impl Member {
    pub fn voter(machine: Rc<Machine>, now: u64) -> Member {
        Member { machine: Some(machine), is_voter: true, heard_at: now, ..Member::default() }
    }

    pub fn is_reachable(&self, now: u64) -> bool {
        let is_up = |at: &Rc<Machine>| at.is_running(now) && at.isolated_until.get() <= now;
        self.machine.as_ref().is_some_and(is_up)
    }

    /// Returns the member's process if it has finished starting and still exists.
    pub fn serving(&self) -> Option<Rc<Broker>> {
        self.broker.clone().filter(|broker| broker.is_serving())
    }
}

impl Cluster {
    /// Returns a cluster in which the brokers of `catalog` are members without a vote or a machine.
    pub fn new(name: String, catalog: Rc<Catalog>) -> Cluster {
        let members = catalog.brokers().map(|(node, _)| (node, Member::default())).collect();
        Cluster {
            name,
            history: vec![catalog],
            members,
            leader: None,
            replaced: Vec::new(),
            is_foreign: false,
        }
    }

    pub fn catalog(&self) -> Rc<Catalog> {
        self.history.last().expect("a history starts with a catalog").clone()
    }

    pub fn liveness(&self, now: u64) -> Vec<Liveness> {
        let others = self.members.iter().filter(|(node, _)| Some(**node) != self.leader);
        others
            .map(|(node, member)| Liveness {
                node: *node,
                silent_ms: now - member.heard_at,
                refused_connections: member.refused_connections,
            })
            .collect()
    }

    fn heartbeat(&mut self, world: &World) {
        let now = world.now();
        let voters = || self.members.iter().filter(|(_, member)| member.is_voter);
        let reachable = || voters().filter(|(_, member)| member.is_reachable(now));
        if 2 * reachable().count() <= voters().count() {
            self.leader = None;
        } else if reachable().any(|(node, _)| Some(*node) == self.leader) {
            for member in self.members.values_mut() {
                let has_exited = |at: &Rc<Machine>| {
                    at.lifeline.borrow().is_none() && at.isolated_until.get() <= now
                };
                let is_refused = member.machine.as_ref().is_some_and(has_exited);
                member.refused_connections =
                    (member.refused_connections + 1) * u32::from(is_refused);
                if member.is_reachable(now) {
                    member.heard_at = now;
                }
            }
        } else {
            let candidates: Vec<NodeId> = reachable().map(|(node, _)| *node).collect();
            self.leader = world.pick(&candidates).filter(|_| world.one_in(3));
            self.members.values_mut().for_each(|member| member.heard_at = now);
        }
    }
}

/// Elects leaders and tracks liveness in every cluster.
pub(super) async fn heartbeats(world: Rc<World>) {
    loop {
        world.clusters.borrow_mut().iter_mut().for_each(|cluster| cluster.heartbeat(&world));
        world.sleep(HEARTBEAT_INTERVAL_MS).await;
    }
}

/// Commits `change` as if the broker `node` had proposed it.
pub(super) fn commit(
    world: &World,
    cluster: usize,
    node: NodeId,
    change: Change,
) -> Result<Outcome, Fault> {
    let mut clusters = world.clusters.borrow_mut();
    let mut next = Catalog::clone(&clusters[cluster].catalog());
    let command = Command::new(change, WallMs(world.now())).from_node(node);
    let outcome = next.apply(&command);
    if !matches!(command.change, Change::RecordLogEnd(_)) {
        let change = &command.change;
        world.note("commit", format_args!("{cluster}/{node}: {change:?} -> {outcome:?}"));
    }
    if outcome.is_ok() {
        groups::check_change(world, &command.change, &clusters[cluster].catalog(), &next);
        clusters[cluster].history.push(Rc::new(next));
    }
    outcome
}

/// Returns the committed catalog of the current cluster.
pub(super) fn current_catalog(world: &World) -> Rc<Catalog> {
    world.clusters.borrow()[world.current.get()].catalog()
}
