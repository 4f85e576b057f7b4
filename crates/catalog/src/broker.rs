//! The brokers of a cluster, as they have agreed: where each is, whether it takes topics, and which it has.
//!
//! What this leaves to others: who is alive (the leader hears of it, and says so here), and who has a vote (the consensus).
//!
//! Law: a topic goes to a broker that is there and takes some; it stays with the topics that it works with, which are the
//! partitions of its name and their dead letters, so that a dead letter and what it was are in one log.

use crate::{Catalog, Map, Topic, is_audit_topic};
use danube_core::fault::Fault;
use danube_core::ids::{Incarnation, NodeId, Offset, TopicId, WallMs};
use danube_core::intent::Persistence;
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Longest address, and longest reason, in bytes.
pub const BROKER_TEXT_LEN_MAX: usize = 512;

/// A broker of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Broker {
    /// Where it is.
    pub at: BrokerAddresses,
    /// Whether it takes topics.
    pub state: BrokerState,
    /// Why that is so, as somebody said.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Since when nothing is heard of it; `None` for one that is there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub away_since: Option<WallMs>,
    /// The last start that had its log open; 0 for none. That of a broker which was alone once is the catalog's own.
    #[serde(default = "no_start", skip_serializing_if = "is_no_start")]
    pub log_opened: Incarnation,
    /// The format level that it knows.
    pub level: u32,
    /// Whether it has so much more to do than others that new topics go to them. Level 12.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_busy: bool,
    /// How often failovers of its topics were begun.
    #[serde(default)]
    pub(crate) failovers: u64,
    /// Topics that failed over from it, until it has recovered what its disk has of them.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub tails: Map<TopicId, Tail>,
}

/// What a broker's disk has of a topic that went on without it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tail {
    /// From this offset on it may have acknowledged messages that the heir lacks; `None` where each waited for the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unshipped_from: Option<Offset>,
}

/// Where a broker is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BrokerAddresses {
    /// For clients, with scheme.
    pub broker: String,
    /// For administrators, with scheme.
    pub admin: String,
    /// For people and Prometheus, with scheme.
    pub http: String,
    /// For other brokers.
    pub raft: String,
    /// Where clients connect instead of `broker`, with scheme.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
}

impl BrokerAddresses {
    /// Where clients connect.
    pub fn connect_url(&self) -> &str {
        self.proxy.as_ref().unwrap_or(&self.broker)
    }
}

/// Whether a broker takes topics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BrokerState {
    /// It does.
    Active,
    /// It does not, and gives away those that it has.
    Draining,
    /// It does not, and has none to give.
    Drained,
}

impl BrokerState {
    /// The word that people read.
    pub fn as_str(self) -> &'static str {
        match self {
            BrokerState::Active => "active",
            BrokerState::Draining => "draining",
            BrokerState::Drained => "drained",
        }
    }
}

fn no_start() -> Incarnation {
    Incarnation(0)
}

fn is_no_start(start: &Incarnation) -> bool {
    *start == no_start()
}

impl Broker {
    /// Whether it gets new topics.
    pub fn takes_topics(&self) -> bool {
        self.state == BrokerState::Active && self.away_since.is_none()
    }
}

impl Topic {
    /// Whether another broker can serve it at once when its owner is gone, because it keeps nothing.
    pub fn is_free_to_go(&self) -> bool {
        self.persistence() == Persistence::None
    }

    /// The broker that has it when all moves are done.
    pub fn goes_to(&self) -> NodeId {
        self.moving_to.unwrap_or(self.owner)
    }
}

impl Catalog {
    /// The brokers of the cluster, by number; none where one is alone.
    pub fn brokers(&self) -> impl Iterator<Item = (NodeId, &Broker)> {
        self.brokers.iter().map(|(node, broker)| (*node, broker))
    }

    /// The broker with that number.
    pub fn broker(&self, node: NodeId) -> Option<&Broker> {
        self.brokers.get(&node)
    }

    /// How many topics and topic partitions `node` owns.
    pub fn topics_owned(&self, node: NodeId) -> u64 {
        self.owned.get(&node).copied().unwrap_or(0)
    }

    /// The last process start of `node` that had its log open; 0 for none.
    pub fn log_opened_by(&self, node: NodeId) -> Incarnation {
        match self.brokers.get(&node) {
            Some(broker) if !node.is_alone() => broker.log_opened,
            // Below level 5 no start was recorded. A topic shows that the first start got that far.
            _ if node.is_alone() && self.level < 5 && !self.topics.is_empty() => Incarnation(1),
            _ if node.is_alone() => self.log_opened,
            _ => no_start(),
        }
    }

    /// Who is to own a new topic that `proposer` makes.
    pub(crate) fn owner_of_new(&self, name: &TopicName, proposer: NodeId) -> NodeId {
        if self.brokers.is_empty() || is_audit_topic(name) {
            return proposer;
        }
        let base = name.base();
        let source = base.source_of_dead_letters();
        let dead_letters = format!("{base}-dlq");
        let dead_letters = TopicName::parse(&dead_letters).ok();
        let related = [Some(base), source, dead_letters].into_iter().flatten();
        let related = related.flat_map(|name| self.partitions(&name).into_iter().take(1));
        let mut owners = related.filter_map(|name| self.topic(&name)).map(Topic::goes_to);
        owners.next().or_else(|| self.least_loaded(None)).unwrap_or(proposer)
    }

    /// The brokers that take topics of `from`, with how many each has.
    pub(crate) fn takers(&self, from: NodeId) -> BTreeMap<NodeId, u64> {
        let takers = self.brokers().filter(|(node, it)| it.takes_topics() && *node != from);
        takers.map(|(node, _)| (node, self.topics_owned(node))).collect()
    }

    /// Who is to get each of these topics of `from`: whoever has the fewest by then; partitions and their dead letters
    /// stay together. `None` where nobody takes any.
    pub fn heirs<'a>(
        &self,
        from: NodeId,
        topics: impl Iterator<Item = &'a TopicName>,
    ) -> Option<Vec<NodeId>> {
        let mut owned = self.takers(from);
        let mut together = BTreeMap::new();
        let heirs = topics.map(|name| {
            let heir = match together.entry(name.company()) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(new) => {
                    let least = owned.iter().min_by_key(|(node, count)| (**count, **node));
                    *new.insert(*least?.0)
                }
            };
            *owned.entry(heir).or_default() += 1;
            Some(heir)
        });
        heirs.collect()
    }

    /// The broker with the fewest topics of those that take some, beside `not`; a busy one only where all are.
    pub(crate) fn least_loaded(&self, not: Option<NodeId>) -> Option<NodeId> {
        let takers =
            self.brokers().filter(|(node, broker)| broker.takes_topics() && Some(*node) != not);
        takers.min_by_key(|(node, it)| (it.is_busy, self.topics_owned(*node))).map(|(node, _)| node)
    }

    /// Gives a topic to `owner`, in a new epoch.
    pub(crate) fn give(&mut self, name: &TopicName, owner: NodeId) {
        let Some(topic) = self.topic_mut(name) else { return };
        let before = std::mem::replace(&mut topic.owner, owner);
        (topic.moving_to, topic.failover) = (None, None);
        topic.epoch.0 = topic.epoch.0.saturating_add(1);
        self.count_owned(before, -1);
        self.count_owned(owner, 1);
    }

    pub(crate) fn count_owned(&mut self, owner: NodeId, by: i64) {
        match self.topics_owned(owner).saturating_add_signed(by) {
            0 => {
                self.owned.remove_mut(&owner);
            }
            count => {
                self.owned.insert_mut(owner, count);
            }
        }
    }

    /// Where the topics are that a broker cannot serve, because another one has them: what to say to who asks.
    pub fn why_away(&self, topic: &Topic, now: WallMs) -> Option<String> {
        let owner = topic.owner;
        let since = self.broker(owner)?.away_since?;
        let seconds = now.0.saturating_sub(since.0) / 1000;
        let why = match (topic.failover, topic.persistence()) {
            (Some(failover), _) => {
                format!("broker {} is taking the topic over from shared storage", failover.heir)
            }
            (None, Persistence::Wal) => "its disk has the only copy".to_owned(),
            (None, _) => "no other broker can take the topic at the moment".to_owned(),
        };
        Some(format!("broker {owner} has been away for {seconds} s, and {why}"))
    }
}

/// Whether a text may be kept.
pub(crate) fn check_text(what: &str, text: &str) -> Result<(), Fault> {
    if text.len() > BROKER_TEXT_LEN_MAX {
        return Err(Fault::invalid(format!(
            "{what} has {} bytes, and may have {BROKER_TEXT_LEN_MAX}",
            text.len()
        )));
    }
    Ok(())
}
