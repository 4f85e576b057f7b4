//! The registered brokers of a cluster: their addresses, state and topic counts. The leader detects
//! unreachable brokers and records that here; voting membership is kept by Raft.

use crate::{Catalog, Map, Topic};
use danube_core::fault::Fault;
use danube_core::ids::{Incarnation, NodeId, Offset, TopicId, WallMs};
use danube_core::intent::Persistence;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum length of a broker's address or state reason, in bytes.
pub const BROKER_TEXT_LEN_MAX: usize = 512;

/// The catalog's record of one broker in a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Broker {
    /// The broker's advertised addresses.
    pub at: BrokerAddresses,
    pub state: BrokerState,
    /// The reason that the operator gave for the broker's current state.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// When the broker became unreachable; `None` while it is reachable.
    #[serde(rename = "away_since", default, skip_serializing_if = "Option::is_none")]
    pub unreachable_since: Option<WallMs>,
    /// The last incarnation (process start) of this broker that opened its message log; 0 if none
    /// has. A broker that used to be standalone keeps using [`Catalog::log_opened`] instead.
    #[serde(default = "no_start", skip_serializing_if = "is_no_start")]
    pub log_opened: Incarnation,
    /// A log sequence number that the log has fsynced since it was last opened; 0 if none is
    /// recorded. Needs format level 16.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) log_end: u64,
    /// A log sequence number that the broker's remote log has reached; 0 if none is recorded. Needs
    /// format level 20.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(crate) uploaded_end: u64,
    /// The highest catalog format level that this broker supports.
    pub level: u32,
    /// Whether this broker's load is so far above the others' that new topics avoid it. Needs
    /// format level 12.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_busy: bool,
    /// Number of failovers that have been started for this broker's topics.
    #[serde(default)]
    pub failovers: u64,
    /// The topics that failed over from this broker, and whose remaining local messages it has not
    /// yet recovered.
    #[serde(rename = "tails", default, skip_serializing_if = "Map::is_empty")]
    pub unreplicated_suffixes: Map<TopicId, UnreplicatedSuffix>,
}

/// The end of a topic's log that may exist only on its former owner's disk after a failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UnreplicatedSuffix {
    /// The first offset from which the former owner may hold acknowledged messages that the
    /// successor lacks. `None` if every publish waited for remote storage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unshipped_from: Option<Offset>,
    /// The end of the log that the failover restored. Set instead of `unshipped_from` if every
    /// publish waited for remote storage. Needs format level 20.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<RestoredEnd>,
    /// Older messages that the topic's new owner also lacks, because their segments were lost from
    /// the remote log. Needs format level 20.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<LostOffsets>,
    /// Whether the successor has read all messages with their checksums, so that the former owner
    /// need not ask for a verification. Needs format level 22.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_verified: bool,
}

/// The offset range that spans all messages that a topic lost with missing segments of its remote
/// log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LostOffsets {
    pub first: Offset,
    /// The offset after the last lost message.
    pub end: Offset,
}

/// The end of the log that a successor restored in a failover. The former owner has acknowledged
/// nothing after this point, unless its remote log was rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RestoredEnd {
    /// The offset after the topic's last message.
    pub offset: Offset,
    /// The log sequence number after the last frame.
    pub log_end: u64,
}

/// The network addresses that a broker advertises.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BrokerAddresses {
    /// The URL for producers and consumers, including the scheme.
    pub broker: String,
    /// The URL of the admin API, including the scheme.
    pub admin: String,
    /// The URL of the web console and Prometheus metrics, including the scheme.
    pub http: String,
    /// The address for Raft and peer RPCs.
    pub raft: String,
    /// The URL of a proxy that clients connect to instead of `broker`, including the scheme.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
}

impl BrokerAddresses {
    /// Returns the URL that clients connect to: the proxy if there is one, otherwise the broker.
    pub fn connect_url(&self) -> &str {
        self.proxy.as_ref().unwrap_or(&self.broker)
    }
}

/// The administrative state of a broker, which decides whether it accepts new topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BrokerState {
    /// The broker accepts new topics.
    Active,
    /// The broker accepts no new topics and is moving its topics to other brokers.
    Draining,
    /// The broker accepts no new topics and has none left to move.
    Drained,
}

impl BrokerState {
    pub fn as_str(self) -> &'static str {
        match self {
            BrokerState::Active => "active",
            BrokerState::Draining => "draining",
            BrokerState::Drained => "drained",
        }
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

fn no_start() -> Incarnation {
    Incarnation(0)
}

fn is_no_start(start: &Incarnation) -> bool {
    *start == no_start()
}

impl Broker {
    /// Returns whether new topics may be placed on this broker: it is active and reachable.
    pub fn accepts_topics(&self) -> bool {
        self.state == BrokerState::Active && self.unreachable_since.is_none()
    }
}

impl Topic {
    /// Returns whether the topic stores no messages, so that another broker can serve it
    /// immediately when its owner fails.
    pub fn is_stateless(&self) -> bool {
        self.persistence() == Persistence::None
    }

    /// Returns the broker that will own the topic once a pending move completes.
    pub fn eventual_owner(&self) -> NodeId {
        self.moving_to.unwrap_or(self.owner)
    }
}

impl Catalog {
    /// Returns the cluster's brokers, ordered by node ID. Empty for a standalone broker.
    pub fn brokers(&self) -> impl Iterator<Item = (NodeId, &Broker)> {
        self.brokers.iter().map(|(node, broker)| (*node, broker))
    }

    pub fn broker(&self, node: NodeId) -> Option<&Broker> {
        self.brokers.get(&node)
    }

    /// Returns the number of topics and topic partitions that `node` owns.
    pub fn topics_owned(&self, node: NodeId) -> u64 {
        self.owned.get(&node).copied().unwrap_or(0)
    }

    /// Returns the last incarnation (process start) of `node` that opened its log, or 0 if none
    /// has.
    pub fn log_opened_by(&self, node: NodeId) -> Incarnation {
        match self.brokers.get(&node) {
            Some(broker) if !node.is_alone() => broker.log_opened,
            // Below format level 5 this was not recorded. An existing topic proves that the first
            // incarnation opened the log.
            _ if node.is_alone() && self.level < 5 && !self.topics.is_empty() => Incarnation(1),
            _ if node.is_alone() => self.log_opened,
            _ => no_start(),
        }
    }

    /// Returns the brokers other than `from` that accept topics, each with its topic count.
    pub(crate) fn eligible_brokers(&self, from: NodeId) -> BTreeMap<NodeId, u64> {
        let eligible =
            self.brokers().filter(|(node, broker)| broker.accepts_topics() && *node != from);
        eligible.map(|(node, _)| (node, self.topics_owned(node))).collect()
    }

    /// Returns the broker with the fewest topics among those that accept topics, excluding
    /// `excluded`. A busy broker is chosen only if all are busy.
    pub(crate) fn least_loaded(&self, excluded: Option<NodeId>) -> Option<NodeId> {
        let eligible = self
            .brokers()
            .filter(|(node, broker)| broker.accepts_topics() && Some(*node) != excluded);
        eligible
            .min_by_key(|(node, broker)| (broker.is_busy, self.topics_owned(*node)))
            .map(|(node, _)| node)
    }

    /// Makes `owner` the topic's owner, increments the topic's epoch and clears any pending move or
    /// failover.
    pub(crate) fn transfer_ownership(&mut self, id: TopicId, owner: NodeId) {
        let Some(topic) = self.topics.by_id_mut(id) else { return };
        let before = std::mem::replace(&mut topic.owner, owner);
        topic.moving_to = None;
        topic.failover = None;
        topic.epoch.0 = topic.epoch.0.saturating_add(1);
        self.count_owned(before, -1);
        self.count_owned(owner, 1);
    }

    pub(crate) fn count_owned(&mut self, owner: NodeId, by: i64) {
        let count = self.topics_owned(owner).saturating_add_signed(by);
        if count == 0 {
            self.owned.remove_mut(&owner);
        } else if let Some(stored) = self.owned.get_mut(&owner) {
            *stored = count;
        } else {
            self.owned.insert_mut(owner, count);
        }
    }

    /// Returns the error text for clients of a topic whose owner is unreachable, or `None` if the
    /// owner is reachable.
    pub fn unavailability_reason(&self, topic: &Topic, now: WallMs) -> Option<String> {
        let owner = topic.owner;
        let since = self.broker(owner)?.unreachable_since?;
        let seconds = now.0.saturating_sub(since.0) / 1000;
        let why = match (topic.failover, topic.persistence()) {
            (Some(failover), _) => {
                format!(
                    "broker {} is taking the topic over from {}",
                    failover.successor,
                    if self.replicates() { "the replicas" } else { "shared storage" }
                )
            }
            (None, _) if self.is_failing_over(topic) => {
                "another broker is about to take the topic over".to_owned()
            }
            (None, Persistence::Wal) => "its disk has the only copy".to_owned(),
            (None, _) => "no other broker can take the topic at the moment".to_owned(),
        };
        Some(format!(
            "broker {owner} has been unreachable or out of service for {seconds} s, and {why}"
        ))
    }
}

/// Checks that `text` fits [`BROKER_TEXT_LEN_MAX`]. `what` names the value in the error.
pub(crate) fn check_text(what: &str, text: &str) -> Result<(), Fault> {
    if text.len() > BROKER_TEXT_LEN_MAX {
        return Err(Fault::invalid(format!(
            "{what} has {} bytes; at most {BROKER_TEXT_LEN_MAX} are allowed",
            text.len()
        )));
    }
    Ok(())
}
