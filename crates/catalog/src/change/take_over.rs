//! Completes the failover of topics.

use super::{Outcome, Stamp};
use crate::restored_ids::LOST_LOG_OFFSET_GAP;
use crate::{
    Catalog, Failover, LostOffsets, OnWaitTimeout, RestoredEnd, Topic, UnreplicatedSuffix,
};
use danube_core::fault::Fault;
use danube_core::ids::{Epoch, Incarnation, NodeId, Offset, TopicId};
use danube_core::intent::Persistence;
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &["taken over or skipped", "stale incarnation: precondition"];

/// Offsets skipped on failover: more than an owner can assign while cut off from remote storage.
/// Two million such gaps stay below 2^53, so every client can represent them exactly.
const UNSHIPPED_OFFSETS: u64 = 1 << 32;
/// The format level from which a takeover checks that the restored log ([`TakeOver::log_end`])
/// reaches the position that the old owner had recorded as uploaded.
const END_CHECK_LEVEL: u32 = 21;
/// The format level of [`CopiedTopic::is_verified`].
pub const VERIFIED_COPY_LEVEL: u32 = 22;

/// Transfers topics to the proposer, which has fenced the old owner's log in remote storage and
/// copied them. Topics whose failover was superseded are skipped, so the change is idempotent.
///
/// A topic is not taken over if the restored log ends before the old owner's last recorded upload,
/// unless that loss was accepted. The proposing broker checks this too, but its catalog replica may
/// be stale.
///
/// The members of a [unit](Catalog::move_unit) that store messages are transferred together or not
/// at all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TakeOver {
    /// The proposer's incarnation (process start). The change is rejected if the proposer has
    /// restarted since, because the new process may have begun the copy again.
    pub incarnation: Incarnation,
    /// The topics that the proposer copied from remote storage.
    pub topics: Vec<CopiedTopic>,
    /// The log sequence number at which the restored log ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_end: Option<u64>,
}

/// A topic that its successor has copied from remote storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CopiedTopic {
    pub topic: TopicId,
    /// The topic's epoch under the old owner.
    pub epoch: Epoch,
    /// The [`Failover`](crate::Failover) attempt that the successor saw before fencing.
    pub attempt: u64,
    /// Exclusive end offset of the messages found in remote storage.
    pub end: Offset,
    /// The messages before `end` that remote storage had lost. Set only with [`TakeOver::log_end`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<LostOffsets>,
    /// Whether the successor has read all messages with their checksums, and so adopted no segment.
    /// Needs [`VERIFIED_COPY_LEVEL`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_verified: bool,
}

impl Topic {
    /// Returns the first offset for new messages after a failover that recovered up to `end`. It
    /// exceeds any offset that the old owner could have acknowledged.
    pub fn first_offset_after(&self, end: Offset) -> Offset {
        let is_forced = self.failover.is_some_and(|failover| failover.accepts_loss);
        end.max(self.first_offset).plus(if is_forced {
            LOST_LOG_OFFSET_GAP
        } else {
            UNSHIPPED_OFFSETS
        })
    }
}

impl TakeOver {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        if self.incarnation != catalog.log_opened_by(stamp.node) {
            return Err(Fault::precondition(format!(
                "broker {} has restarted since it copied these topics; it must repeat the takeover",
                stamp.node
            )));
        }
        let buffer = catalog.write_buffer();
        let buffer_refuses =
            buffer.is_some_and(|buffer| buffer.on_wait_timeout == OnWaitTimeout::Fail);
        let mut moved = 0;
        for copied in self.whole_units(catalog, stamp.node) {
            // This also skips a repeated entry for a topic, because the first entry has completed
            // its failover.
            let Some((topic, failover)) = self.pending(catalog, copied, stamp.node) else {
                continue;
            };
            let is_complete = match topic.persistence() {
                _ if failover.accepts_loss => false,
                Persistence::Tier => true,
                Persistence::WalBuffered => buffer_refuses,
                Persistence::None | Persistence::Wal | Persistence::WalShipped => false,
            };
            let restored = self.log_end.map(|log_end| RestoredEnd { offset: copied.end, log_end });
            let suffix = UnreplicatedSuffix {
                unshipped_from: (!is_complete).then_some(copied.end),
                restored: restored.filter(|_| is_complete),
                lost: copied.lost,
                is_verified: copied.is_verified,
            };
            let owner = topic.owner;
            if let Some(former) = catalog.brokers.get_mut(&owner) {
                former.unreplicated_suffixes.insert_mut(copied.topic, suffix);
            }
            if let Some(topic) = catalog.topics.by_id_mut(copied.topic) {
                topic.first_offset = topic.first_offset_after(copied.end);
            }
            catalog.transfer_ownership(copied.topic, stamp.node);
            moved += 1;
        }
        Ok(Outcome::BrokerChanged { moved })
    }

    /// Returns a copied topic's catalog entry and its pending failover, if the broker `successor`
    /// may take the topic over.
    fn pending<'a>(
        &self,
        catalog: &'a Catalog,
        copied: &CopiedTopic,
        successor: NodeId,
    ) -> Option<(&'a Topic, Failover)> {
        let (_, topic) = catalog.topic_by_id(copied.topic)?;
        let failover = topic.failover?;
        let is_current = failover.successor == successor
            && failover.attempt == copied.attempt
            && topic.epoch == copied.epoch;
        let went_back = self.log_end.is_some_and(|end| end < catalog.uploaded_end_of(topic.owner));
        let loses_data = went_back && !failover.accepts_loss && catalog.level >= END_CHECK_LEVEL;
        (is_current && !loses_data).then_some((topic, failover))
    }

    /// Returns the copied topics that `successor` may take over. A placement group is left out if
    /// one of its members on the old owner stores messages and was not copied.
    fn whole_units(&self, catalog: &Catalog, successor: NodeId) -> Vec<&CopiedTopic> {
        let mut valid: Vec<_> = self
            .topics
            .iter()
            .filter(|copied| self.pending(catalog, copied, successor).is_some())
            .collect();
        if catalog.moves_groups() {
            let mut ids: Vec<_> = valid.iter().map(|copied| copied.topic).collect();
            ids.sort_unstable();
            valid.retain(|copied| {
                catalog.unit_of(copied.topic).all(|(_, member)| {
                    member.is_stateless() || ids.binary_search(&member.id).is_ok()
                })
            });
        }
        valid
    }
}
