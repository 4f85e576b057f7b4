//! Tells what a power loss has cut from the end of a topic.

use super::TopicLog;
use danube_core::delivery::Progress;
use danube_core::{Offset, SubscriptionId, WallMs};
use std::ops::Range;

/// Messages that are missing from the end of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LostTail {
    /// The messages at `first..end` are known to be lost. Later ones may be lost too.
    Certain { first: Offset, end: Offset },
    /// Messages from offset `first` on may be lost, but there is no evidence that any existed.
    Possible { first: Offset, last_written: WallMs },
}

impl TopicLog {
    /// Returns the offsets after the topic's last write that its next message will skip, because
    /// they may have been in use before a power loss, a failover or a restore.
    pub fn pending_gap(&self) -> Range<Offset> {
        let state = self.topic.state.lock();
        Offset(state.written_end)..Offset(state.next_free(true))
    }

    /// Returns the parts of the [`gaps`](Self::gaps) from `from` on that subscription `id` has not
    /// stored as finished.
    pub fn unfinished_gaps(&self, id: SubscriptionId, from: Offset) -> Vec<Range<Offset>> {
        let state = self.topic.state.lock();
        let unused = Progress::default();
        let progress = state.progress.get(&id).map_or(&unused, |tracked| &tracked.progress);
        let mut parts = Vec::new();
        for &(first, end) in &state.gaps {
            let mut first = progress.first_unfinished(from.max(Offset(first)));
            while first.0 < end {
                let part_end = progress.unfinished_end(first, Offset(end));
                parts.push(first..part_end);
                first = progress.first_unfinished(part_end);
            }
        }
        parts
    }

    /// Returns which of the topic's last messages recovery has found missing. `reached` is an end
    /// offset that the topic is known to have reached. Call it before the first write.
    pub fn lost_tail(&self, reached: Offset) -> Option<LostTail> {
        let state = self.topic.state.lock();
        let first = Offset(state.committed_end);
        let torn_end = self.shared.losses.torn_end(self.topic.id);
        let subscriptions = state.progress.iter().filter(|(id, _)| !id.is_reserved());
        let cursors = subscriptions.map(|(_, tracked)| tracked.progress.cursor());
        let end = cursors.chain(torn_end).fold(reached, Offset::max);
        if end > first {
            return Some(LostTail::Certain { first, end });
        }
        let is_possible = self.shared.losses.tail_lost && state.tail_lost && !state.synced_mode;
        is_possible.then_some(LostTail::Possible { first, last_written: WallMs(state.time) })
    }
}
