//! When a message was stored, as far as the log knows without reading the disk.

use super::TopicLog;
use danube_core::{Offset, WallMs};
use std::ops::RangeInclusive;

impl TopicLog {
    /// Returns the earliest and the latest time at which the message at `offset` can have been
    /// stored, by the broker's clock. They are equal until the message is in a sealed segment.
    pub fn stored_between(&self, offset: Offset) -> RangeInclusive<WallMs> {
        let state = self.topic.state.lock();
        let at = state.extents.partition_point(|extent| extent.end <= offset.0);
        if let Some(extent) = state.extents.get(at) {
            let previous = at.checked_sub(1).and_then(|at| state.extents.get(at));
            let earliest = previous.map_or(0, |previous| previous.last_time);
            return WallMs(earliest.min(extent.last_time))..=WallMs(extent.last_time);
        }
        let at = state.index.partition_point(|batch| batch.end() <= offset.0);
        let time = WallMs(state.index.get(at).map_or(state.time, |batch| batch.time));
        time..=time
    }

    /// Estimates when a message was stored, by clamping the producer's publish time to the period
    /// in which the log can have written it.
    pub fn stored_at(&self, offset: Offset, published: WallMs) -> WallMs {
        let (earliest, latest) = self.stored_between(offset).into_inner();
        if published.0 == 0 { latest } else { published.clamp(earliest, latest) }
    }
}
