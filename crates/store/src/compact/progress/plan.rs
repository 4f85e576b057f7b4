//! Decides, without I/O, what a checkpoint writes of each subscription's progress. Large progress
//! is stored in progress files as a *chain*: a full snapshot (the *base*), followed by every record
//! since.

use crate::format::chain::RecordedProgress;
use danube_core::SubscriptionId;
use std::collections::{BTreeMap, BTreeSet};

/// A subscription's newest progress records stay in the checkpoint, instead of going to a progress
/// file, up to a size of `inline_bytes_max` divided by this value.
const TAIL_DIVISOR: usize = 16;
/// Progress files with fewer bytes in use count as small.
const SMALL_FILE_BYTES: u64 = 16 << 20;
/// Once there are this many small progress files, the smaller half of them is merged.
const SMALL_FILES: usize = 16;

/// What to do with one subscription's progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ChainAction {
    /// Stop using progress files for this subscription, so that checkpoints hold its progress
    /// themselves.
    Inline,
    /// Append the newest progress records, and copy the earlier ones that are in files to be
    /// merged.
    Extend,
    /// Write a full snapshot of the progress, which replaces all its earlier records.
    Rebase,
    /// Write a full snapshot of subscription progress that has shrunk to a small size. Unlike
    /// `Rebase`, this releases its old progress files even if the write fails.
    Restart,
}

/// The settings and the disk state that decide how each subscription's progress is stored.
pub(super) struct ChainRules {
    pub inline_bytes_max: usize,
    pub may_begin_chains: bool,
    pub is_short_of_space: bool,
    /// Whether every chain gets a new base, which erases its obsolete records.
    pub rebases_all: bool,
    /// The progress files whose live content is merged into the next progress file.
    pub merged: BTreeSet<u64>,
}

impl ChainRules {
    pub(super) fn action(
        &self,
        id: SubscriptionId,
        tracked: &RecordedProgress,
    ) -> Option<ChainAction> {
        let estimate = tracked.progress.stored_bytes();
        let Some(chain) = tracked.complete_chain() else {
            let awaits_base = tracked.chain.is_some();
            let needs_base = awaits_base || tracked.needs_chain(id, self.inline_bytes_max);
            if self.may_begin_chains && needs_base {
                return Some(ChainAction::Rebase);
            }
            return awaits_base.then_some(ChainAction::Inline);
        };
        let mut base = estimate + chain.underestimate;
        if id == SubscriptionId::NAMES && !self.is_short_of_space {
            // Snapshot the index of task names sooner. Names arrive in random order, and load
            // several times faster from a snapshot.
            base = base.min(chain.initial_bytes.unwrap_or(base));
        }
        let allowed = if self.is_short_of_space { 4 * base } else { base + base / 2 };
        let unwritten = chain.unwritten_bytes();
        let is_due = unwritten > self.inline_bytes_max / TAIL_DIVISOR
            || chain.parts.iter().any(|part| self.merged.contains(&part.file));
        let is_small = estimate < self.inline_bytes_max / 2;
        if is_small && chain.parts.is_empty() {
            Some(ChainAction::Inline)
        } else if self.rebases_all {
            Some(ChainAction::Rebase)
        } else if is_small {
            // Do not move this progress back into the checkpoint, although it is small now.
            // Segments may still refer to its old progress files, so a repair without a checkpoint
            // needs those files or a newer one's metadata. A progress file is kept only while a
            // subscription uses it.
            let has_shrunk = chain.written_bytes > self.inline_bytes_max;
            (is_due || has_shrunk || chain.flaw.is_some()).then_some(ChainAction::Restart)
        } else if chain.flaw.is_some() || chain.written_bytes + unwritten > allowed {
            Some(ChainAction::Rebase)
        } else {
            is_due.then_some(ChainAction::Extend)
        }
    }
}

/// Returns the progress files that are mostly dead, or too small and too many. `live` and `written`
/// have the bytes that each has in use, and had at first.
pub(super) fn files_to_merge(
    live: &BTreeMap<u64, u64>,
    written: &BTreeMap<u64, u64>,
) -> BTreeSet<u64> {
    let mut merged = BTreeSet::new();
    let mut small = Vec::new();
    for (file, bytes) in live {
        if written.get(file).is_some_and(|written| *bytes < written / 2) {
            merged.insert(*file);
        } else if *bytes < SMALL_FILE_BYTES {
            small.push((*bytes, *file));
        }
    }
    if small.len() >= SMALL_FILES {
        small.sort_unstable();
        merged.extend(small[..small.len() / 2].iter().map(|(_, file)| *file));
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::chain::ProgressChain;

    #[test]
    fn growth_alone_calls_for_a_new_base_only_among_names() {
        let rules = ChainRules {
            inline_bytes_max: 0,
            may_begin_chains: true,
            is_short_of_space: false,
            rebases_all: false,
            merged: BTreeSet::new(),
        };
        let mut tracked = RecordedProgress::default();
        let written_bytes = tracked.progress.stored_bytes();
        let initial_bytes = Some(written_bytes / 2);
        tracked.chain =
            Some(Box::new(ProgressChain { written_bytes, initial_bytes, ..Default::default() }));
        assert_eq!(rules.action(SubscriptionId(1), &tracked), None);
        assert_eq!(rules.action(SubscriptionId::NAMES, &tracked), Some(ChainAction::Rebase));
    }

    #[test]
    fn a_file_is_merged_once_less_than_half_of_it_is_in_use() {
        let written = BTreeMap::from([(1, 100), (2, 100)]);
        assert_eq!(files_to_merge(&[(1, 50), (2, 49)].into(), &written), [2].into());
    }
}
