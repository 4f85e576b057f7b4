//! Decides which failures a replicated log survives now, and why a topic is not replicated.

use crate::diagnosis::spare_voters;
use crate::{COPIES, Catalog, RaftMemberStatus, Topic};
use danube_core::ids::NodeId;
use danube_core::intent::Persistence;
use danube_core::name::TopicName;
use std::collections::BTreeSet;

/// The state of a replicated log, as its owner reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedLog {
    /// The brokers whose copies are in sync.
    pub in_sync: Vec<NodeId>,
    pub has_majority: bool,
    /// Whether the initial upload of the existing log has finished, and nothing of it has been
    /// lost.
    pub is_uploaded: bool,
}

/// The failures that a replicated log survives, from the fewest to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Redundancy {
    NoMajority,
    /// The owner does not report.
    Unknown,
    /// No broker but the owner is known to have the whole log.
    OwnerOnly,
    /// Another broker has the whole log, but every copy in sync is needed for a majority.
    OneDisk,
    /// The log is fully replicated, but one more failed voter would cost the catalog the quorum
    /// that a failover needs.
    NoSpareVoter,
    OneBroker,
    OneZone,
}

impl Redundancy {
    /// Returns the text that completes a sentence that begins with "survives".
    pub fn survives(self) -> &'static str {
        match self {
            Redundancy::NoMajority => {
                "no further failure for certain: no majority of the copies is available, and \
                 publishes are refused"
            }
            Redundancy::Unknown => {
                "no further failure for certain: the owner does not report on its copies"
            }
            Redundancy::OwnerOnly => {
                "a restart, but not the loss of its owner's disk: no other broker has a complete \
                 copy yet"
            }
            Redundancy::OneDisk => {
                "the loss of one disk, but stops accepting writes if another broker with a copy \
                 fails"
            }
            Redundancy::NoSpareVoter => {
                "the loss of one disk, but cannot fail over if a voting broker fails"
            }
            Redundancy::OneBroker => "the loss of any one broker and its disk",
            Redundancy::OneZone => "the loss of any one broker and its disk, or of one zone",
        }
    }

    /// Like [`survives`](Self::survives), for a topic in the log with the persistence `level`.
    pub fn topic_survives(self, level: Persistence) -> String {
        let mut text = self.survives().to_owned();
        if self >= Redundancy::OneDisk && level != Persistence::Tier {
            text += "; writes within the replication lag are lost with the owner's disk";
        }
        text
    }
}

impl Catalog {
    /// Returns the failures that the log of `owner` survives, given that broker's report.
    pub fn redundancy(&self, owner: NodeId, observed: Option<&ObservedLog>) -> Redundancy {
        let Some(ObservedLog { in_sync, has_majority, is_uploaded }) = observed else {
            return Redundancy::Unknown;
        };
        let is_complete = *is_uploaded && !self.recorded_replica_set(owner).is_incomplete;
        let zones: BTreeSet<_> = in_sync.iter().filter_map(|node| self.zone(*node)).collect();
        if !has_majority {
            Redundancy::NoMajority
        } else if !is_complete || in_sync.iter().all(|node| *node == owner) {
            Redundancy::OwnerOnly
        } else if in_sync.len() < COPIES {
            Redundancy::OneDisk
        } else if zones.len() < in_sync.len() {
            Redundancy::OneBroker
        } else {
            Redundancy::OneZone
        }
    }

    /// Returns the failures after which the catalog still has a quorum. This caps the redundancy of
    /// every log, because a failover needs the catalog.
    pub fn quorum_redundancy(&self, members: &[RaftMemberStatus]) -> Redundancy {
        let spare = spare_voters(members).unwrap_or(0);
        let voters = members.iter().filter(|member| member.is_voter && member.is_alive);
        let zones: Vec<_> = voters.map(|voter| self.zone(voter.node)).collect();
        // A voter without a configured zone may be in any zone, so it counts for each.
        let voters_in = |zone: &Option<&str>| {
            zones.iter().filter(|other| other.is_none() || *other == zone).count()
        };
        if spare == 0 {
            Redundancy::NoSpareVoter
        } else if zones.iter().any(|zone| voters_in(zone) > spare) {
            Redundancy::OneBroker
        } else {
            Redundancy::OneZone
        }
    }

    /// Returns why the brokers do not replicate their logs, or `None` if they do.
    pub fn why_replication_inactive(&self) -> Option<&'static str> {
        match self.storage() {
            Some(_) => Some("the logs are uploaded to remote storage instead"),
            None => self.why_not_replicating(),
        }
    }

    /// Returns whether the topic relies on copies on other brokers.
    pub fn is_replicated(&self, name: &TopicName, topic: &Topic) -> bool {
        self.replicates() && self.relies_on_remote_log(name, topic)
    }

    /// Returns why a topic that stores messages has neither all its copies nor remote storage. The
    /// text completes a sentence that begins with "the topic is".
    pub fn replication_warning(&self, name: &TopicName, topic: &Topic) -> Option<String> {
        if topic.is_stateless() {
            return None;
        }
        if !self.has_remote_logs() {
            return self.why_not_replicating().map(|why| format!("not replicated: {why}"));
        }
        if self.relies_on_remote_log(name, topic) {
            let brokers = self.brokers().filter(|(node, _)| !self.is_lost(*node)).count();
            return (self.replicates() && brokers < COPIES).then(|| {
                format!(
                    "not fully replicated: the cluster has only {brokers} of the {COPIES} brokers \
                     that replication needs"
                )
            });
        }
        let remedy = match (self.default_persistence(), topic.overrides.persistence) {
            (None, None) => "danube ctl cluster finalize-upgrade".to_owned(),
            (Some(default), Some(_)) if default.needs_object_store() => {
                format!("danube ctl topics configure {} --unset persistence", name.base())
            }
            _ => format!("danube ctl topics configure {} --persistence tier", name.base()),
        };
        Some(format!("not replicated: its persistence is wal; run {remedy}"))
    }

    /// Returns whether the topic is restored from its owner's remote log in a failover. A
    /// dead-letter topic follows its source.
    fn relies_on_remote_log(&self, name: &TopicName, topic: &Topic) -> bool {
        let source = name.source_of_dead_letters();
        let source = source.and_then(|source| self.topic(self.partitions(&source).first()?));
        !topic.is_stateless()
            && source
                .into_iter()
                .chain([topic])
                .any(|topic| topic.persistence().needs_object_store())
    }
}
