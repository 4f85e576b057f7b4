//! The messages that were left in the log because no connected consumer accepted their keys, and
//! the reader that fetches them for new consumers.
//!
//! There is no state for each key. Instead, each key filter has a [`Coverage`], which says up to
//! where the messages that match it have been taken. A consumer without filters counts as `*`.
//!
//! Invariant: every filter of a connected consumer has a coverage.

use crate::delivery::filter_map::FilterMap;
use crate::delivery::{ConsumerSet, Progress};
use crate::ids::{ConsumerId, Offset};
use std::sync::Arc;

/// How many filters are remembered at least before those of disconnected consumers are forgotten.
/// A consumer that returns with a remembered filter needs no read of the log.
const REMEMBERED_FILTERS: usize = 1_024;

#[derive(Debug, Clone)]
pub(super) struct UnmatchedKeys {
    /// No message is left before this offset.
    first: Offset,
    /// The key of the message at `first`, or `None` while the reader searches for that message.
    first_key: Option<Arc<str>>,
    filters: FilterMap<Coverage>,
    /// The number of filters at which those of disconnected consumers are forgotten.
    filters_max: usize,
    has_new_filters: bool,
    pass: Option<Pass>,
}

/// Which of the messages that match a filter may be left in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Coverage {
    /// None of them.
    Complete,
    /// Those that the current pass has not reached.
    InPass,
    /// Any of them. The filter waits for the next pass.
    New,
}

/// One reading of the log, from the first message that is left up to the main reader.
#[derive(Debug, Clone, Copy)]
struct Pass {
    next: Offset,
    /// Whether it takes messages for some filter. Otherwise it only searches for the first one.
    has_filters: bool,
}

impl UnmatchedKeys {
    /// Begins with the message at `first`. No message that matches one of `connected` is left.
    pub fn new<'a>(
        first: Offset,
        key: &Arc<str>,
        connected: impl Iterator<Item = &'a str>,
    ) -> UnmatchedKeys {
        let mut filters = FilterMap::default();
        for filter in connected {
            filters.get_or_insert_with(filter, || Coverage::Complete);
        }
        UnmatchedKeys {
            first,
            first_key: Some(Arc::clone(key)),
            filters_max: 2 * filters.len() + REMEMBERED_FILTERS,
            filters,
            has_new_filters: false,
            pass: None,
        }
    }

    /// Returns whether a pass has found that nothing is left.
    pub fn is_empty(&self) -> bool {
        self.first_key.is_none() && self.pass.is_none()
    }

    pub fn first(&self) -> Option<(Offset, &Arc<str>)> {
        Some((self.first, self.first_key.as_ref()?))
    }

    /// Records that the messages of `key` from `first` on were dropped from memory. No connected
    /// consumer may accept the key.
    pub fn add(&mut self, first: Offset, key: &Arc<str>) {
        let outdated: Vec<String> =
            self.filters.matching(key).map(|(filter, _)| filter.to_owned()).collect();
        for filter in outdated {
            self.filters.remove(&filter);
        }
        if first < self.first {
            self.first = first;
            self.first_key = Some(Arc::clone(key));
        }
    }

    /// Adds the filters of a consumer that is connected.
    pub fn connect(&mut self, consumer: ConsumerId, members: &ConsumerSet) {
        if self.filters.len() >= self.filters_max {
            let earlier = std::mem::take(&mut self.filters);
            for filter in members.connected_filters() {
                if let Some(coverage) = earlier.get(filter) {
                    self.filters.get_or_insert_with(filter, || *coverage);
                }
            }
            self.filters_max = 2 * self.filters.len() + REMEMBERED_FILTERS;
        }
        for filter in members.filters_of(consumer) {
            let coverage = self.filters.get_or_insert_with(filter, || Coverage::New);
            self.has_new_filters |= *coverage == Coverage::New;
        }
    }

    fn coverage(&self, key: &str) -> Coverage {
        self.filters.matching(key).map(|(_, coverage)| *coverage).min().unwrap_or(Coverage::New)
    }

    /// Returns whether a message of `key` at or before `offset` may be left in the log.
    pub fn lacks(&self, key: &str, offset: Offset) -> bool {
        match self.coverage(key) {
            Coverage::Complete => false,
            Coverage::InPass => self.pass.is_some_and(|pass| pass.next <= offset),
            Coverage::New => self.first <= offset,
        }
    }

    /// Returns the offset from which to read, if that is needed. No message is left from `end` on.
    ///
    /// New filters wait for the current pass, so that consumers which come and go cannot keep it
    /// from ending. But if it `is_held_up` by a slow consumer, it starts over with them.
    pub fn next_read(
        &mut self,
        progress: &Progress,
        end: Offset,
        is_held_up: bool,
    ) -> Option<Offset> {
        if is_held_up && self.has_new_filters {
            self.start_pass();
        }
        loop {
            if let Some(pass) = self.pass {
                let from = progress.first_unfinished(pass.next);
                if from < end && (pass.has_filters || self.first_key.is_none()) {
                    return Some(from);
                }
                self.pass = None;
                if pass.has_filters {
                    self.promote(Coverage::InPass, Coverage::Complete);
                }
            }
            if self.is_empty() || !(self.has_new_filters || progress.is_finished(self.first)) {
                return None;
            }
            self.start_pass();
        }
    }

    fn start_pass(&mut self) {
        let has_filters = std::mem::take(&mut self.has_new_filters);
        if has_filters {
            self.promote(Coverage::New, Coverage::InPass);
        }
        self.first_key = None;
        self.pass = Some(Pass { next: self.first, has_filters });
    }

    fn promote(&mut self, from: Coverage, to: Coverage) {
        for coverage in self.filters.values_mut().filter(|coverage| **coverage == from) {
            *coverage = to;
        }
    }

    /// Decides whether an unfinished message that the pass has read returns to memory. Calls must
    /// come in offset order.
    pub fn take(&mut self, key: &Arc<str>, offset: Offset) -> bool {
        let coverage = self.coverage(key);
        if coverage == Coverage::New && self.first_key.is_none() {
            self.first = offset;
            self.first_key = Some(Arc::clone(key));
        }
        coverage == Coverage::InPass
    }

    /// Records that the messages below `end` have been offered to [`take`](Self::take).
    pub fn advance(&mut self, end: Offset) {
        if let Some(pass) = &mut self.pass {
            pass.next = end;
        }
        if self.first_key.is_none() {
            self.first = end;
        }
    }
}
