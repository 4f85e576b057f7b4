//! Merges the offsets that one engine step finishes into as few journal records as possible.

use super::{EngineEffect, ProgressStep};
use crate::ids::Offset;
use crate::lazy_box::LazyBox;
use std::collections::BTreeMap;
use std::ops::Range;

#[derive(Debug, Clone, Default)]
pub(super) struct FinishedRanges {
    /// Consecutive offsets that were finished in the current engine step.
    unrecorded: Option<Range<Offset>>,
    /// Ranges of offsets that are missing from the log, mapping each exclusive end to its start.
    gaps: LazyBox<BTreeMap<Offset, Offset>>,
}

impl FinishedRanges {
    /// Adds the offsets `first..end`. A gap in the log is journaled together with the message that
    /// follows it.
    pub fn add(&mut self, first: Offset, end: Offset, out: &mut Vec<EngineEffect>) {
        let first = self.gaps.get(&first).copied().unwrap_or(first);
        match &mut self.unrecorded {
            Some(range) if range.end == first => range.end = end,
            _ => {
                self.record(out);
                self.unrecorded = Some(first..end);
            }
        }
    }

    /// Journals the offsets that were added since the last call.
    pub fn record(&mut self, out: &mut Vec<EngineEffect>) {
        if let Some(Range { start, end }) = self.unrecorded.take() {
            out.push(EngineEffect::Record(ProgressStep::Finished { first: start, end }));
        }
    }

    /// Remembers that the log lacks the offsets `first..end`. Returns whether the gap is new.
    pub fn add_gap(&mut self, first: Offset, end: Offset) -> bool {
        self.gaps.insert(end, first).is_none()
    }

    /// Returns the journal records that mark all known gaps in the log as finished.
    pub fn gap_steps(&self) -> impl Iterator<Item = ProgressStep> {
        self.gaps.iter().map(|(end, first)| ProgressStep::Finished { first: *first, end: *end })
    }
}
