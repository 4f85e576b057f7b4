//! The messages of a topic that have expired, but may still be in its files.
//!
//! They are the finished offsets of a reserved subscription, so they are journaled, checkpointed
//! and moved with the topic. A later seek, subscription or retention policy cannot bring them back.

use super::TopicState;
use danube_core::delivery::{Progress, ProgressStep};
use danube_core::{Offset, SubscriptionId};

impl TopicState {
    pub(crate) fn expired(&self) -> Option<&Progress> {
        self.progress.get(&SubscriptionId::EXPIRED).map(|tracked| &tracked.progress)
    }

    /// Returns the first offset at or after `from` that is neither purged nor expired.
    pub(crate) fn first_readable(&self, from: u64) -> u64 {
        let from = from.max(self.purged());
        self.expired().map_or(from, |expired| expired.first_unfinished(Offset(from)).0)
    }

    /// Returns the expired offsets below `end`, which a branch that ends there inherits.
    pub(super) fn expired_below(&self, end: u64) -> Option<Progress> {
        let expired = self.expired()?;
        let end = Offset(end);
        let mut below = Progress::at(expired.cursor().min(end));
        for (first, until) in expired.finished_above_cursor().take_while(|(first, _)| *first < end)
        {
            below.apply(&ProgressStep::Finished { first, end: until.min(end) });
        }
        Some(below)
    }
}
