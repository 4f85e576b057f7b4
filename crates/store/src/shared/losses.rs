//! The data losses that recovery found, kept so that they can be queried after the log is open.

use crate::error::Damage;
use crate::topic::TopicState;
use danube_core::{Offset, TopicId};
use std::collections::BTreeMap;

/// What the log had lost when it was opened. It never changes afterwards.
pub(crate) struct RecoveryLosses {
    /// Whether a power loss may have erased unsynced frames at the end of the journal, possibly
    /// including all data of some topics.
    pub tail_lost: bool,
    /// For each topic, the end of the acknowledged offsets that were discarded with a torn write.
    pub torn_ends: BTreeMap<TopicId, u64>,
    /// Corruption for which recovery cannot tell which topics lost frames.
    pub unattributed_damage: Option<Damage>,
    /// Corruption that may have lost acks or cursor changes of topics that remain usable.
    pub lost_progress: Option<Damage>,
}

impl RecoveryLosses {
    /// Returns whether a power loss or corruption may have erased all data of some topics, which
    /// then look as if they had never been written to.
    pub(crate) fn may_include_whole_topics(&self) -> bool {
        self.tail_lost || self.unattributed_damage.is_some()
    }

    /// Returns the state of a topic that exists in the catalog but has no data in the log.
    pub(crate) fn state_of_missing_topic(&self, topic: TopicId) -> TopicState {
        let damage =
            self.unattributed_damage.as_ref().map(|damage| Damage { topic, ..damage.clone() });
        let recorded = damage.is_some();
        TopicState { tail_lost: self.tail_lost, damage, recorded, ..TopicState::default() }
    }

    /// Returns the end of the acknowledged offsets that `topic` lost with a torn write, if any.
    pub(crate) fn torn_end(&self, topic: TopicId) -> Option<Offset> {
        self.torn_ends.get(&topic).copied().map(Offset)
    }

    /// Describes where the damage is that may have lost acks, if there is any.
    pub(crate) fn lost_progress_location(&self) -> Option<String> {
        let damage = self.lost_progress.as_ref()?;
        Some(format!("byte {} of {}", damage.position, damage.file.display()))
    }
}
