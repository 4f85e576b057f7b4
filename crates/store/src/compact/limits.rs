//! Applies the log's [`SpaceLimits`](crate::SpaceLimits) to its maintenance.

use super::Compactor;
use super::decide::{CompactionGroup, CompactionRules, SegmentUsage, plan_compaction};
use super::retained::retained_bytes;
use super::retention_time::RetentionTime;
use crate::options::space_limits::Reclaim;
use crate::shared::{SharedLog, WriterCommand};
use std::sync::atomic::Ordering::Relaxed;

/// The active journal file is rotated early only once it has reached its maximum size divided by
/// this value.
const EARLY_ROLL_DIVISOR: u64 = 16;

impl Compactor {
    pub(super) fn reclaim(&self) -> Reclaim {
        if self.shared.drain.is_low() {
            return Reclaim::Urgently;
        }
        self.shared.tuned.space_limits().map_or(Reclaim::Lazily, |limits| limits.reclaim)
    }

    /// Returns the compactions to run in place of the `planned` ones, so that they keep within the
    /// log's space limits.
    pub(super) fn within_limits(
        &mut self,
        planned: Vec<CompactionGroup>,
        usage: &[SegmentUsage],
    ) -> Vec<CompactionGroup> {
        let Some(limits) = self.shared.tuned.space_limits() else { return planned };
        let mut groups = planned;
        if limits.reclaim == Reclaim::WhileIdle
            && groups.iter().all(|group| group.bytes > limits.compaction_bytes_max)
        {
            groups = plan_compaction(usage, &CompactionRules { is_full: true, ..self.rules() }).0;
        }
        let mut left = limits.compaction_bytes_max.saturating_sub(self.compacted_since_snapshot);
        let count = groups.len();
        groups.retain(|group| {
            let fits = group.bytes <= left;
            left -= if fits { group.bytes } else { 0 };
            fits
        });
        self.awaits_snapshot = groups.len() < count;
        groups
    }

    /// Resets the count of bytes that compaction has written, because the log snapshot that is
    /// being taken includes them. A postponed compaction can then continue.
    pub(super) fn on_snapshot(&mut self) {
        self.compacted_since_snapshot = 0;
        self.has_more |= std::mem::take(&mut self.awaits_snapshot);
    }

    /// Asks the writer to start a new journal file if most of the active one is no longer needed,
    /// unless disk space is reclaimed lazily.
    pub(super) fn roll_if_mostly_dead(&self, now: &RetentionTime) {
        let SharedLog { files, counters, tuned, commands, .. } = &*self.shared;
        let before = counters.bytes_before_active.load(Relaxed);
        let written = counters.bytes.load(Relaxed).saturating_sub(before);
        if self.reclaim() == Reclaim::Lazily
            || written < tuned.file_bytes_max() / EARLY_ROLL_DIVISOR
        {
            return;
        }
        let Some(active) = files.newest() else { return };
        let topics = self.shared.all_topics();
        let retained: u64 = topics.iter().map(|topic| retained_bytes(topic, active, now)).sum();
        if retained < written / 2 {
            let _ = commands.push_always(WriterCommand::Roll);
        }
    }
}
