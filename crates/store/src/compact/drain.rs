//! Maintenance of a log that keeps space for emptying a full disk: renews its
//! [budget](crate::shared::budget), and keeps compaction within that.

use super::decide::{CompactionGroup, SegmentUsage};
use super::reclaim::{ReclaimRules, plan_reclaim};
use super::{Compactor, remove};
use crate::format::header::file_number;
use crate::shared::SharedLog;
use crate::shared::drain_space::TaskCount;
use crate::topic::TopicState;
use danube_core::Offset;
use std::collections::BTreeSet;

/// The budget never limits journal files on a large disk to less than this.
const USUAL_FILE_BYTES: u64 = 64 << 20;
/// How long small gains are still reclaimed after the disk was full, while its queues drain.
const RECLAIM_MS: u64 = 600_000;

impl Compactor {
    /// Measures the log's local files, and derives a new budget from that.
    pub(super) fn renew_budget(&mut self) {
        let SharedLog { disk, options, tuned, .. } = &*self.shared;
        if !options.keeps_drain_space {
            return;
        }
        // The owner of a replicated log manages its space.
        if tuned.space_limits().is_some() {
            return self.shared.drop_budget();
        }
        let Ok(paths) = disk.list_local(&options.dir) else { return };
        self.offloaded = self.sealed.keys().copied().collect();
        let mut stored = 0;
        let mut largest = 0;
        for path in paths {
            let Some(number) = file_number(&path) else { continue };
            self.offloaded.remove(&number);
            match self.sealed.get(&number) {
                Some(written) => {
                    stored += written;
                    largest = largest.max(*written);
                }
                None => stored += disk.open(&path).and_then(|file| file.len()).unwrap_or(0),
            }
        }
        let file_bytes = tuned.configured_file_bytes().max(USUAL_FILE_BYTES);
        self.shared.set_budget(stored, largest, file_bytes);
    }

    /// Notices what other programs have done to the disk, and holds the reserve again.
    pub(super) fn watch_space(&self) {
        if self.out_of_space || self.backoff_rounds > 1 {
            self.shared.release_drain_reserve(u64::MAX);
        } else {
            self.shared.resize_drain_reserve();
        }
        self.shared.measure_space(0);
    }

    /// Frees the spare files and then a part of the reserve, unless `bytes` fit without that.
    pub(super) fn make_room(&self, bytes: u64) {
        if self.shared.missing_bytes(bytes) == 0 {
            return;
        }
        remove(&self.shared, self.shared.space.take_spares_beyond(0));
        if let missing @ 1.. = self.shared.missing_bytes(bytes) {
            self.shared.release_drain_reserve(missing);
        }
    }

    /// Returns the compactions to run in place of the `planned` ones, so that they keep within the
    /// budget, and free what they can on a full disk.
    pub(super) fn within_budget(
        &mut self,
        mut planned: Vec<CompactionGroup>,
        usage: &[SegmentUsage],
    ) -> Vec<CompactionGroup> {
        let Some(measured) = self.shared.measure_space(0) else { return planned };
        let rules = self.rules();
        let now = self.shared.options.clock.tick();
        if rules.is_full {
            self.reclaims_until = now.after_ms(RECLAIM_MS);
        } else {
            planned.retain(|group| group.bytes <= measured.budget.merge_bytes(measured.room));
            if !planned.is_empty() || now >= self.reclaims_until {
                return planned;
            }
        }
        let local = usage.iter().filter(|file| !self.offloaded.contains(&file.file));
        let rules = ReclaimRules {
            large_frame: rules.large_frame,
            file_bytes: self.shared.tuned.file_bytes_max(),
            group_max: rules.group_max,
            free: measured.free,
        };
        plan_reclaim(local, &rules)
    }
}

/// Adds the tasks of a topic that are unfinished and not in an `offloaded` file to `count`. Each
/// subscription has its own results, so a task counts once for each.
pub(super) fn count_tasks(count: &mut TaskCount, state: &TopicState, offloaded: &BTreeSet<u64>) {
    let total = match state.retention {
        None => &mut count.possible_tasks,
        Some(_) if state.holds_tasks => &mut count.tasks,
        Some(_) => return,
    };
    let local = state.extents.iter().filter(|extent| !offloaded.contains(&extent.file));
    let sealed: u64 = local.map(|extent| extent.records).sum();
    // Offsets can have gaps, so a backlog may be far larger than what is stored.
    let stored_part = |backlog: u64| {
        let mut stored = sealed;
        let mut batches = state.index.iter();
        while stored < backlog
            && let Some(batch) = batches.next()
        {
            stored += u64::from(batch.count);
        }
        stored.min(backlog)
    };
    let end = Offset(state.committed_end);
    match state.subscriptions.as_ref().filter(|subscriptions| !subscriptions.is_empty()) {
        Some(subscriptions) => {
            for (id, start) in subscriptions.iter() {
                *total += stored_part(state.subscription(*id, *start).backlog(end));
            }
        }
        None => *total += stored_part(end.0.saturating_sub(state.purged())),
    }
}
