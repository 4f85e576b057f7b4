//! Replication between brokers: whether a cluster uses it, and which brokers hold each broker's
//! log.
//!
//! A cluster of three or more brokers replicates unless it has remote storage or an operator has
//! turned that off. Each group's own Raft log says who votes; the catalog says where to find them.

use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::ids::{NodeId, WallMs};
use danube_core::intent::{Intent, Persistence};
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The format level of replication.
pub const REPLICATION_LEVEL: u32 = 17;
/// The format level from which the catalog records [`AcceptedLoss`].
const ACCEPTED_LOSS_LEVEL: u32 = 20;
/// The number of brokers that hold each log, including its owner.
pub const COPIES: usize = 3;
/// How long a broker must be unreachable before its copies are rebuilt on other brokers.
const REPLACE_AFTER_MS: u64 = 30_000;

/// The catalog's replication state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Replication {
    pub is_disabled: bool,
    /// Set when a broker leaves a replicating cluster, which then keeps replicating even with fewer
    /// than three brokers.
    pub is_active: bool,
    /// By the owner of the log. A set without members only remembers its last epoch.
    pub sets: BTreeMap<NodeId, ReplicaSet>,
    pub zones: BTreeMap<NodeId, String>,
    /// Unreachable brokers whose disks an operator has declared lost.
    pub lost: BTreeSet<NodeId>,
    /// The accepted data loss of each log, keyed by the log's owner. An entry outlives that broker,
    /// since a replica may return much later.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub accepted_losses: BTreeMap<NodeId, AcceptedLoss>,
}

/// Records that a broker's log was recovered without its owner and without some of its replicas, so
/// acknowledged writes may be lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct AcceptedLoss {
    /// The first epoch of the replica set after the loss. Replicas of earlier epochs may hold
    /// acknowledged writes that the log now lacks.
    epoch: u64,
    /// The brokers whose replicas were available in the recovery, so that none of their writes was
    /// lost.
    survivors: BTreeSet<NodeId>,
}

/// The brokers that hold one broker's log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ReplicaSet {
    /// Identifies the Raft group. It grows when the group is formed again without its majority.
    pub epoch: u64,
    /// The brokers that run a replica, including those that are joining or leaving.
    pub members: BTreeSet<NodeId>,
    /// The broker from whose replica the group is being formed. It serves no request meanwhile.
    pub founder: Option<NodeId>,
    /// Whether the group may lack acknowledged writes, until the owner has uploaded its log again.
    pub is_incomplete: bool,
}

impl Replication {
    pub(crate) fn is_default(&self) -> bool {
        *self == Replication::default()
    }

    /// Ends all groups, which makes the brokers delete their replicas.
    pub(crate) fn dissolve(&mut self) {
        self.is_active = false;
        self.sets
            .values_mut()
            .for_each(|set| *set = ReplicaSet { epoch: set.epoch, ..ReplicaSet::default() });
    }

    pub(crate) fn remove_broker(&mut self, broker: NodeId) {
        self.sets.remove(&broker);
        self.zones.remove(&broker);
        self.lost.remove(&broker);
        self.sets.values_mut().for_each(|set| _ = set.members.remove(&broker));
    }
}

impl Catalog {
    /// Returns whether the brokers replicate their logs to each other.
    pub fn replicates(&self) -> bool {
        self.storage.is_none() && self.why_not_replicating().is_none()
    }

    /// Returns what prevents replication between brokers, apart from the use of remote storage. The
    /// text is for operators, and includes the remedy.
    pub fn why_not_replicating(&self) -> Option<&'static str> {
        if self.brokers.size() < COPIES && !self.replication.is_active {
            Some("replication needs a cluster of at least three brokers")
        } else if self.level < REPLICATION_LEVEL {
            Some("replication begins after danube ctl cluster finalize-upgrade")
        } else if self.replication.is_disabled {
            Some("replication is turned off; see danube ctl cluster replication")
        } else {
            None
        }
    }

    /// Returns whether an operator has turned replication off.
    pub fn is_replication_disabled(&self) -> bool {
        self.replication.is_disabled
    }

    /// Returns whether each broker's log has a copy elsewhere: in remote storage or on other
    /// brokers.
    pub fn has_remote_logs(&self) -> bool {
        self.storage.is_some() || self.replicates()
    }

    /// Returns the level of a new topic with this intent, where the
    /// [default](Self::default_persistence) does not apply: before an upgrade is finalized, and to
    /// a broker's own audit log.
    pub(crate) fn initial_persistence(&self, intent: Intent) -> Persistence {
        match (&self.storage, intent) {
            (Some(storage), _) => storage.named_persistence().unwrap_or(Persistence::WalShipped),
            (None, _) if !self.replicates() => Persistence::Wal,
            (None, Intent::TaskQueue | Intent::AuditLog) => Persistence::Tier,
            (None, _) => Persistence::WalShipped,
        }
    }

    /// Returns the brokers that hold the log of `owner`, if it is replicated.
    pub fn replica_set(&self, owner: NodeId) -> Option<&ReplicaSet> {
        self.replication.sets.get(&owner).filter(|set| !set.members.is_empty())
    }

    /// Returns what the catalog has recorded for the log of `owner`, even if it has no replicas.
    pub fn recorded_replica_set(&self, owner: NodeId) -> ReplicaSet {
        self.replication.sets.get(&owner).cloned().unwrap_or_default()
    }

    /// Returns whether `node` must run a replica of the log of `owner`, or found that log's group.
    pub fn hosts_replica(&self, node: NodeId, owner: NodeId) -> bool {
        match self.replica_set(owner) {
            Some(set) => set.members.contains(&node),
            None => node == owner && self.replicates() && !self.is_lost(node),
        }
    }

    /// Returns whether a majority of the brokers that replicate the log of `successor` are alive
    /// and also replicate the log of `owner`. In a failover, they adopt the owner's segments by
    /// hard links.
    pub(crate) fn shares_replicas(&self, owner: NodeId, successor: NodeId) -> bool {
        self.replica_set(owner).zip(self.replica_set(successor)).is_some_and(|(from, to)| {
            let shared = from.members.intersection(&to.members);
            2 * shared.filter(|node| **node != owner && !self.is_declared_dead(**node)).count()
                > to.members.len()
        })
    }

    /// Returns the failure zone that the broker was started with.
    pub fn zone(&self, node: NodeId) -> Option<&str> {
        self.replication.zones.get(&node).map(String::as_str)
    }

    /// Returns whether `node` is recorded as unreachable, or is not a broker of this cluster.
    pub fn is_declared_dead(&self, node: NodeId) -> bool {
        self.broker(node).is_none_or(|broker| broker.unreachable_since.is_some())
    }

    /// Returns whether an operator has removed the broker or declared its disk lost.
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.broker(node).is_none() || self.replication.lost.contains(&node)
    }

    /// Returns the brokers that should hold the log of `owner`: that broker and the next ones on a
    /// ring of all brokers, in other zones if possible. The ring gives each broker an equal share.
    pub fn wanted_replicas(&self, owner: NodeId, now: WallMs) -> BTreeSet<NodeId> {
        // Zones alternate along the ring.
        let mut counts = BTreeMap::new();
        let mut rank =
            |node| *counts.entry(self.zone(node)).and_modify(|count| *count += 1).or_insert(0);
        let ring: BTreeSet<_> =
            self.brokers.keys().map(|node| (rank(*node), self.zone(*node), *node)).collect();
        let mut ring: Vec<_> = ring.into_iter().map(|(.., node)| node).collect();
        let start = ring.iter().position(|node| *node == owner).unwrap_or(0);
        ring.rotate_left(start);
        ring.retain(|node| !self.is_lost(*node));
        let mut chosen = BTreeSet::new();
        for _ in 0..COPIES {
            let next =
                ring.iter().copied().filter(|node| !chosen.contains(node)).min_by_key(|node| {
                    let is_absent = self.is_long_absent(*node, now);
                    let shares_zone = self.zone(*node).is_some()
                        && chosen.iter().any(|other| self.zone(*other) == self.zone(*node));
                    (
                        *node != owner,
                        is_absent,
                        is_absent && !self.hosts_replica(*node, owner),
                        shares_zone,
                    )
                });
            chosen.extend(next);
        }
        chosen
    }

    /// Returns whether `node` has been unreachable for long, or another broker has its address.
    fn is_long_absent(&self, node: NodeId, now: WallMs) -> bool {
        let Some(broker) = self.broker(node) else { return true };
        broker.unreachable_since.is_some_and(|since| {
            now.0.saturating_sub(since.0) >= REPLACE_AFTER_MS
                || self.brokers.values().any(|other| {
                    other.unreachable_since.is_none() && other.at.raft == broker.at.raft
                })
        })
    }

    /// Records that the disk of an unreachable broker is lost, until that broker registers again.
    pub(crate) fn declare_lost(&mut self, node: NodeId) {
        if self.replicates() && self.broker(node).is_some() && self.is_declared_dead(node) {
            self.replication_mut().lost.insert(node);
        }
    }

    /// Replaces the replica set of `owner`, and records an accepted loss if the new set may lack
    /// acknowledged writes.
    pub(crate) fn set_replicas(&mut self, owner: NodeId, after: ReplicaSet) {
        let before = self.recorded_replica_set(owner);
        if after.is_incomplete && after.epoch > before.epoch && self.is_declared_dead(owner) {
            self.record_accepted_loss(owner, after.epoch);
        } else if before.is_incomplete && !after.is_incomplete {
            // The owner has uploaded its whole log again, so the replicas no longer lack any of its
            // writes.
            self.replication_mut().accepted_losses.remove(&owner);
        }
        self.replication_mut().sets.insert(owner, after);
    }

    /// Records an accepted loss if no replica of the log of `owner` is available, in which case its
    /// topics continue empty.
    pub(crate) fn accept_loss_of_all_replicas(&mut self, owner: NodeId) {
        if let Some(set) = self.replica_set(owner)
            && set.members.iter().all(|member| self.is_declared_dead(*member))
        {
            self.record_accepted_loss(owner, set.epoch + 1);
        }
    }

    fn record_accepted_loss(&mut self, owner: NodeId, epoch: u64) {
        if self.level < ACCEPTED_LOSS_LEVEL {
            return;
        }
        let mut survivors = match self.replication.accepted_losses.get(&owner) {
            Some(earlier) => earlier.survivors.clone(),
            None => self.recorded_replica_set(owner).members,
        };
        survivors.retain(|member| !self.is_declared_dead(*member));
        self.replication_mut().accepted_losses.insert(owner, AcceptedLoss { epoch, survivors });
    }

    /// Returns whether the replica on `node`, from `epoch`, may hold acknowledged writes that were
    /// lost when the log of `owner` was recovered. The owner's own replica has nothing that its log
    /// lacks.
    pub fn was_replica_left_behind(&self, node: NodeId, owner: NodeId, epoch: u64) -> bool {
        self.replication.accepted_losses.get(&owner).is_some_and(|loss| {
            node != owner && (1..loss.epoch).contains(&epoch) && !loss.survivors.contains(&node)
        })
    }

    /// Returns the topics whose persistence level needs remote storage or replication.
    pub(crate) fn topics_in_remote_logs(&self) -> Vec<TopicName> {
        self.topics()
            .filter(|(_, topic)| topic.persistence().needs_object_store())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Sets the topics that need remote storage or replication to `wal`, and removes such a level
    /// from templates, whose later topics would otherwise refuse every publish.
    pub(crate) fn lower_persistence_to_wal(&mut self) {
        for name in self.topics_in_remote_logs() {
            self.topic_mut(&name).expect("the catalog listed it").set_persistence(Persistence::Wal);
        }
        // Below this level, older brokers must reach the same state.
        if self.level < REPLICATION_LEVEL {
            return;
        }
        for (pattern, template) in &self.templates.clone() {
            if template.overrides.persistence.is_some_and(Persistence::needs_object_store) {
                let mut template = template.clone();
                template.overrides.persistence = None;
                self.templates.insert_mut(pattern.clone(), template);
            }
        }
    }

    /// Fails if the replicas may have the only copy of a topic.
    pub(crate) fn check_replicas_unneeded(&self) -> Result<(), Fault> {
        let mut waiting = self.topics().filter(|(_, topic)| {
            topic.persistence().needs_object_store() && self.is_declared_dead(topic.owner)
        });
        waiting.next().map_or(Ok(()), |(name, topic)| {
            Err(Fault::precondition(format!(
                "this change deletes the replicas, and `{name}` has not yet failed over from them; \
                 wait for that, or start broker {}",
                topic.owner
            )))
        })
    }

    pub(crate) fn replication_mut(&mut self) -> &mut Replication {
        Arc::make_mut(&mut self.replication)
    }
}
