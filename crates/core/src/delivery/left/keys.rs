//! The keys whose later messages were left in the log behind a failed one, and the reader that
//! fetches them again.
//!
//! A key *requests* a read once it has no message in memory. It *rides* with the reader from its
//! first message in the log until it has enough of them. Other keys that the reader meets ride
//! along, so that keys which were stuck together are read together.
//!
//! Invariant: a key that has no message in memory has requested a read, or rides.

use crate::delivery::Progress;
use crate::ids::Offset;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

#[derive(Debug, Clone, Default)]
pub(super) struct LeftKeys {
    keys: BTreeMap<Arc<str>, LeftKey>,
    /// The keys that wait for the reader, by the start of their offsets.
    requests: BTreeSet<(Offset, Arc<str>)>,
    /// The keys that have no message in the log before `next`.
    riders: BTreeSet<Arc<str>>,
    next: Offset,
}

#[derive(Debug, Clone)]
struct LeftKey {
    /// The offsets that include all of the key's messages that are left in the log.
    offsets: Range<Offset>,
    /// The number of those messages, for diagnostics. It does not notice that one is discarded.
    len: u64,
}

impl LeftKeys {
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub fn has(&self, key: &str) -> bool {
        self.keys.contains_key(key)
    }

    pub fn left_len(&self, key: &str) -> u64 {
        self.keys.get(key).map_or(0, |left| left.len)
    }

    /// Returns the number of keys that may have no message in memory.
    pub fn requested_len(&self) -> usize {
        self.requests.len() + self.riders.len()
    }

    /// Records that `len` messages within `offsets` were dropped from memory. The key must keep
    /// another one there.
    pub fn add(&mut self, key: &Arc<str>, mut offsets: Range<Offset>, mut len: u64) {
        if let Some(earlier) = self.take_out(key) {
            offsets.start = offsets.start.min(earlier.offsets.start);
            offsets.end = offsets.end.max(earlier.offsets.end);
            len += earlier.len;
        }
        self.keys.insert(Arc::clone(key), LeftKey { offsets, len });
    }

    /// Forgets a key, and returns where its messages in the log begin.
    pub fn remove(&mut self, key: &Arc<str>) -> Option<Offset> {
        self.take_out(key).map(|left| left.offsets.start)
    }

    fn take_out(&mut self, key: &Arc<str>) -> Option<LeftKey> {
        let left = self.keys.remove(key)?;
        self.requests.remove(&(left.offsets.start, Arc::clone(key)));
        self.riders.remove(key);
        Some(left)
    }

    /// Leaves a message in the log, unless it precedes the others of its key there. Returns whether
    /// it did.
    pub fn leave(&mut self, key: &str, offset: Offset) -> bool {
        let Some(left) = self.keys.get_mut(key) else { return false };
        if offset < left.offsets.start || (offset < self.next && self.riders.contains(key)) {
            return false;
        }
        left.offsets.end = left.offsets.end.max(offset.next());
        left.len += 1;
        true
    }

    /// Requests the messages of `key` that are left in the log, if there are any.
    pub fn request(&mut self, key: &Arc<str>) {
        if let Some(left) = self.keys.get(key).filter(|_| !self.riders.contains(key)) {
            self.requests.insert((left.offsets.start, Arc::clone(key)));
        }
    }

    /// Returns the offset from which to read, if a key needs it. No message is left from `end` on.
    pub fn next_read(&mut self, progress: &Progress, end: Offset) -> Option<Offset> {
        loop {
            if self.riders.is_empty() {
                let mut ahead = self.requests.range((self.next, Arc::default())..);
                self.next = ahead.next().or(self.requests.first())?.0;
            }
            let from = progress.first_unfinished(self.next);
            self.join_below(from.next());
            self.next = from;
            if from < end {
                return Some(from);
            }
            for key in std::mem::take(&mut self.riders) {
                self.keys.remove(&key);
            }
        }
    }

    /// Lets the keys ride that have requested an offset between the reader's position and `end`.
    pub fn join_below(&mut self, end: Offset) {
        let reached = (self.next, Arc::default())..(end.max(self.next), Arc::default());
        self.riders.extend(self.requests.extract_if(reached, |_| true).map(|(_, key)| key));
    }

    /// Decides whether a message that was read again returns to memory. Calls must come in offset
    /// order. `has_room` must be true for a key that has no message there.
    pub fn take(
        &mut self,
        key: &Arc<str>,
        offset: Offset,
        has_room: impl FnOnce() -> bool,
    ) -> bool {
        let Some(left) = self.keys.get_mut(key) else { return false };
        let start = left.offsets.start;
        if offset < start || (offset > start && !self.riders.contains(key)) {
            return false;
        }
        // The key may have made its request during this read.
        self.requests.remove(&(start, Arc::clone(key)));
        if !has_room() {
            left.offsets.start = offset;
            self.riders.remove(key);
            return false;
        }
        left.offsets.start = offset.next();
        left.len = left.len.saturating_sub(1);
        if left.offsets.is_empty() {
            self.take_out(key);
        } else {
            self.riders.insert(Arc::clone(key));
        }
        true
    }

    /// Records that the messages below `end` have been offered to [`take`](Self::take).
    pub fn advance(&mut self, end: Offset) {
        self.next = end;
    }
}
