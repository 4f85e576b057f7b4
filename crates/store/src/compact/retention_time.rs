//! The time against which one maintenance pass measures the age of messages.

use crate::format::extent::Extent;
use danube_core::WallMs;
use danube_core::clock::{Horizon, is_in_future};
use std::collections::BTreeMap;

#[derive(Debug, Clone, Default)]
pub(super) struct RetentionTime {
    pub horizon: Horizon,
    /// Whether a finished task's message stays while its children still need their ancestors from
    /// it. Only an erasure would delete it that soon.
    pub spares_parents: bool,
    /// Maps the file number of each sealed segment to the time of the first pass that saw it.
    first_seen: BTreeMap<u64, WallMs>,
}

impl RetentionTime {
    /// Moves on to a pass at `horizon`, at which the segments `sealed` exist.
    pub(super) fn advance(&mut self, horizon: Horizon, sealed: impl Iterator<Item = u64>) {
        let now = horizon.now();
        let first_seen = |file| self.first_seen.get(&file).map_or(now, |seen| now.min(*seen));
        self.first_seen = sealed.map(|file| (file, first_seen(file))).collect();
        self.horizon = horizon;
    }

    /// Returns a time by which all messages of `extent` were stored. A timestamp in the future is
    /// not waited for, because it would keep all later messages too.
    pub(super) fn stored_by(&self, extent: &Extent) -> u64 {
        if !is_in_future(WallMs(extent.last_time), self.horizon.now()) {
            return extent.last_time;
        }
        self.first_seen.get(&extent.file).map_or(extent.last_time, |seen| seen.0)
    }
}
