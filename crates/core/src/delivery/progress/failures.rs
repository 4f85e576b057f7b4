//! The delivery histories of a subscription's pending messages, with the sums that gauges need.

use super::Attempts;
use crate::chunk_map::ChunkMap;
use crate::ids::Offset;
use crate::lazy_box::SharedDefault;
use std::fmt;

/// Sums over the pending messages that have failed or were redelivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct FailureTotals {
    pub messages: usize,
    pub blocked: usize,
    /// The messages that have a redelivery delay.
    pub delayed: usize,
    pub reason_bytes: usize,
}

impl FailureTotals {
    fn add(&mut self, attempts: &Attempts) {
        self.messages += 1;
        self.blocked += usize::from(attempts.blocked);
        self.delayed += usize::from(attempts.delay_ms > 0);
        self.reason_bytes += attempts.reason.len();
    }

    fn subtract(&mut self, attempts: &Attempts) {
        self.messages -= 1;
        self.blocked -= usize::from(attempts.blocked);
        self.delayed -= usize::from(attempts.delay_ms > 0);
        self.reason_bytes -= attempts.reason.len();
    }
}

#[derive(Clone, PartialEq, Eq, Default)]
pub(super) struct Failures {
    by_offset: ChunkMap<Offset, Attempts>,
    totals: FailureTotals,
}

impl Failures {
    #[inline]
    pub fn by_offset(&self) -> &ChunkMap<Offset, Attempts> {
        &self.by_offset
    }

    pub fn totals(&self) -> FailureTotals {
        self.totals
    }

    pub fn set(&mut self, offset: Offset, attempts: Attempts) {
        self.totals.add(&attempts);
        if let Some(replaced) = self.by_offset.insert(offset, attempts) {
            self.totals.subtract(&replaced);
        }
    }

    pub fn remove(&mut self, offset: Offset) {
        if let Some(removed) = self.by_offset.remove(&offset) {
            self.totals.subtract(&removed);
        }
    }

    pub fn finish(&mut self, first: Offset, end: Offset) {
        self.by_offset.remove_range(first, end, |removed| self.totals.subtract(&removed));
    }
}

impl fmt::Debug for Failures {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.by_offset.fmt(formatter)
    }
}

impl SharedDefault for Failures {
    fn shared_default() -> &'static Failures {
        static EMPTY: Failures = Failures {
            by_offset: ChunkMap::new(),
            totals: FailureTotals { messages: 0, blocked: 0, delayed: 0, reason_bytes: 0 },
        };
        &EMPTY
    }
}
