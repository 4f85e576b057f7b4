//! Tells what a power loss has cut from the end of a topic.

use super::TopicLog;
use danube_core::{Offset, WallMs};

/// Messages that are missing from the end of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LostTail {
    /// The offsets `first..end` had messages, and later ones may have had too.
    Certain { first: Offset, end: Offset },
    /// Nothing shows whether there were messages from `first` on.
    Possible { first: Offset, last_written: WallMs },
}

impl TopicLog {
    /// Returns what recovery has found missing from the topic's end. `reached` is an end that the
    /// topic is known to have had. Call it before the first write.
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
