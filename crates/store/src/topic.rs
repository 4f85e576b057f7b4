//! What the store knows of one topic: where its batches are, which of them are in memory, and how
//! far its subscriptions have come.
//!
//! Law: `next` counts only what was acknowledged as its mode says, so a reader that stays below
//! it never sees a message that a failed write takes back.

use crate::error::Damage;
use crate::format::batch::RecordBatch;
use crate::format::directory::{TopicPoint, Tracked};
use crate::format::extent::{Batch, Extent, IndexEntry, Part};
use crate::format::lineage::{Lineage, Whose};
use crate::topic::read_batch::{ReadBatch, ReadLimit};
use danube_core::delivery::progress::{Progress, ProgressRecord, Step};
use danube_core::intent::Persistence;
use danube_core::sequence::Sequences;
use danube_core::small_map::SmallMap;
use danube_core::{Offset, Retention, SubscriptionId, TopicId};
use parking_lot::Mutex;
use std::collections::VecDeque;

mod branch;
pub(crate) mod cache;
pub(crate) mod copied;
pub(crate) mod read_batch;

/// Most messages, of all topics together, that are acknowledged and not yet synced: the writer
/// syncs before there are more. So after a power loss no topic can have promised an offset this
/// far above what is left of it.
pub(crate) const PROMISED_MAX: u64 = 1 << 20;

/// Most gaps of a topic that are remembered.
const GAPS_MAX: usize = 1000;

/// A batch that is still in memory.
#[derive(Debug)]
pub(crate) struct CachedBatch {
    /// First offset.
    pub first: u64,
    /// The messages.
    pub batch: RecordBatch,
}

/// One topic; shared by its handles, the writer and the reader.
#[derive(Debug)]
pub(crate) struct Topic {
    /// Its id.
    pub id: TopicId,
    /// Everything that changes.
    pub state: Mutex<TopicState>,
}

/// The changing part of a [`Topic`].
#[derive(Debug, Default)]
pub(crate) struct TopicState {
    /// Highest epoch seen.
    pub epoch: u32,
    /// One past the last offset that readers may see.
    pub committed_end: u64,
    /// One past the last offset of the group being written; equal to `next` between groups.
    pub written_end: u64,
    /// No new message gets an offset below this: offsets promised but lost.
    pub offset_min: u64,
    /// Time of the last frame, in milliseconds since the Unix epoch.
    pub time: u64,
    /// A power loss may have taken messages whose offsets were promised.
    pub tail_lost: bool,
    /// Whether the topic's last messages were acknowledged after a sync only.
    pub synced_mode: bool,
    /// What sealed files have of it, by offset. What no extent has below [`sealed`](Self::sealed) is
    /// gone.
    pub extents: VecDeque<Extent>,
    /// One past the last offset that is no matter of the journal any more.
    pub sealed: u64,
    /// All batches in journal files that are not sealed, by offset: none of them below `sealed`.
    pub index: VecDeque<Batch>,
    /// Offsets that were promised and never written, from the first to one past the last.
    pub gaps: VecDeque<(u64, u64)>,
    /// Whose frames have its messages, where it is a branch.
    pub lineage: Lineage,
    /// The last batches, as far as memory allows.
    pub cached: VecDeque<CachedBatch>,
    /// Subscriptions that have recorded something.
    pub progress: SmallMap<SubscriptionId, Tracked>,
    /// Producers that number their messages.
    pub sequences: Sequences,
    /// What has to have a write before it is answered.
    pub persistence: Persistence,
    /// What the topic keeps; nothing goes before this is known.
    pub retention: Option<Retention>,
    /// Subscriptions that there are, and where they began; nothing goes before this is known.
    pub subscriptions: Option<SmallMap<SubscriptionId, Offset>>,
    /// Whether the journal or a checkpoint has anything of the topic.
    pub recorded: bool,
    /// What stopped the topic, if anything did.
    pub damage: Option<Damage>,
    /// Deleted in the catalog.
    pub deleted: bool,
}

impl Topic {
    /// A topic in state `state`.
    pub(crate) fn new(id: TopicId, state: TopicState) -> Topic {
        Topic { id, state: Mutex::new(state) }
    }

    /// Whether writes to it are answered only once the shared store has them.
    pub(crate) fn waits(&self) -> bool {
        self.state.lock().persistence == Persistence::Tier
    }

    /// Whose frames have its messages.
    pub(crate) fn whose(&self) -> Whose {
        Whose { topic: self.id, lineage: self.state.lock().lineage.clone() }
    }
}

impl TopicState {
    /// First readable offset.
    pub(crate) fn start(&self) -> u64 {
        let extent = self.extents.front().map(|extent| extent.base);
        let first = extent.or_else(|| self.index.front().map(|batch| batch.first));
        first.unwrap_or(self.committed_end).max(self.purged()).min(self.committed_end)
    }

    /// The first offset that nobody has purged.
    pub(crate) fn purged(&self) -> u64 {
        let tracked = self.progress.get(&SubscriptionId::PURGED);
        tracked.map_or(0, |tracked| tracked.progress.cursor().0)
    }

    /// Frames of the topic below this log sequence number are of an earlier stay in this log.
    pub(crate) fn inherited_at(&self) -> u64 {
        self.progress.get(&SubscriptionId::INHERITED).map_or(0, |it| it.progress.cursor().0)
    }

    /// Remembers that nothing was written from offset `first` to `end`.
    pub(crate) fn leave_gap(&mut self, first: u64, end: u64) {
        if first < end {
            self.gaps.push_back((first, end));
        }
        let start = self.start();
        while self.gaps.front().is_some_and(|gap| gap.1 <= start) || self.gaps.len() > GAPS_MAX {
            self.gaps.pop_front();
        }
    }

    /// Journal file `file` is sealed, and all before it: what it has of the topic is `extent`, if that is
    /// kept.
    pub(crate) fn seal(&mut self, file: u64, extent: Option<Extent>) {
        if self.deleted {
            return;
        }
        let due = self.index.partition_point(|batch| batch.file <= file);
        let end = self.index.drain(..due).next_back().map_or(self.sealed, |last| last.end());
        if self.index.capacity() > 4 * self.index.len() + 64 {
            self.index.shrink_to_fit();
        }
        self.extents.extend(extent);
        // Behind the last message may be some that were damaged.
        self.sealed = if self.index.is_empty() { self.committed_end } else { end.max(self.sealed) };
    }

    /// What there is to say of it; `None` when nothing of it was ever recorded.
    pub(crate) fn point(&self) -> Option<TopicPoint> {
        if !self.recorded || self.deleted {
            return None;
        }
        let lives = |id: &SubscriptionId| {
            let known = self.subscriptions.as_ref();
            // The reserved numbers are the broker's own, and in no catalog.
            id.is_reserved() || known.is_none_or(|known| known.contains_key(id))
        };
        let progress = self.progress.iter().filter(|(id, _)| lives(id));
        Some(TopicPoint {
            epoch: self.epoch,
            sealed: self.sealed,
            offset_min: self.offset_min,
            time: self.time,
            tail_lost: self.tail_lost,
            synced_mode: self.synced_mode,
            extents: self.extents.iter().copied().collect(),
            gaps: self.gaps.iter().copied().collect(),
            lineage: self.lineage.clone(),
            progress: progress.map(|(id, tracked)| (*id, tracked.clone())).collect(),
            sequences: self.sequences.clone(),
            damage: self.damage.as_ref().map(|damage| {
                let file = damage.file.file_name().unwrap_or_default();
                let file = file.to_string_lossy().into_owned();
                (file, damage.position, damage.what.clone())
            }),
        })
    }

    /// The state that `point` tells, before the journal is read.
    pub(crate) fn restore(point: TopicPoint) -> TopicState {
        TopicState {
            epoch: point.epoch,
            committed_end: point.sealed,
            written_end: point.sealed,
            sealed: point.sealed,
            offset_min: point.offset_min,
            time: point.time,
            tail_lost: point.tail_lost,
            synced_mode: point.synced_mode,
            extents: point.extents.into(),
            gaps: point.gaps.into(),
            lineage: point.lineage,
            progress: point.progress.into_iter().collect(),
            sequences: point.sequences,
            recorded: true,
            ..TopicState::default()
        }
    }

    /// What a topic that begins with this one's messages in another log has to know beside them.
    pub(crate) fn to_go_on_from(&self) -> TopicPoint {
        let mut known = self.point().unwrap_or_default();
        known.progress.retain(|(id, _)| *id != SubscriptionId::INHERITED);
        TopicPoint {
            sealed: self.committed_end,
            offset_min: self.next_free(true),
            tail_lost: false,
            extents: Vec::new(),
            lineage: Lineage::default(),
            damage: None,
            ..known
        }
    }

    /// Goes on from there, with the messages that it has by now.
    pub(crate) fn go_on_from(&mut self, point: TopicPoint) {
        self.recorded = true;
        self.leave_gap(self.committed_end, point.sealed);
        self.committed_end = self.committed_end.max(point.sealed);
        self.written_end = self.committed_end;
        if self.index.is_empty() {
            self.sealed = self.committed_end;
        }
        self.offset_min = self.offset_min.max(point.offset_min);
        self.time = self.time.max(point.time);
        self.progress.retain(|id, _| *id == SubscriptionId::INHERITED);
        self.progress.extend(point.progress);
        self.sequences = point.sequences;
    }

    /// First offset that the next message may get: above everything that was promised.
    pub(crate) fn next_free(&self, synced_mode: bool) -> u64 {
        let free = self.written_end.max(self.offset_min);
        // Nothing is promised before its sync where everything waits for one.
        let promised =
            self.tail_lost && !(synced_mode && (self.synced_mode || self.committed_end == 0));
        if promised { free.saturating_add(PROMISED_MAX) } else { free }
    }

    /// Takes a recorded step.
    pub(crate) fn apply(&mut self, record: &ProgressRecord) {
        let tracked = self.progress.get_or_insert_with(record.subscription, Tracked::default);
        tracked.anchored |= matches!(record.step, Step::Moved { .. });
        tracked.progress.apply(&record.step);
    }

    /// How far `subscription`, which began at `start`, has come.
    pub(crate) fn subscription(&self, id: SubscriptionId, start: Offset) -> Progress {
        let tracked = self.progress.get(&id);
        let mut progress = match tracked {
            Some(tracked) => tracked.progress.clone(),
            None => Progress::at(start),
        };
        if tracked.is_some_and(|tracked| !tracked.anchored) {
            // Finishing is a union of ranges, so this is the same as having begun at `start`.
            progress.apply(&Step::Finished { first: Offset(0), end: start });
        }
        // What no message has is no backlog.
        for (first, end) in &self.gaps {
            progress.apply(&Step::Finished { first: Offset(*first), end: Offset(*end) });
        }
        progress
    }

    /// Raises the floor to what subscriptions have finished: a cursor must never sit ahead of
    /// messages that are still to come.
    pub(crate) fn raise_offset_min(&mut self) {
        for (_, tracked) in self.progress.iter().filter(|(id, _)| **id != SubscriptionId::INHERITED)
        {
            let above = tracked.progress.finished_above_cursor().map(|(_, end)| end).last();
            let reached = above.unwrap_or(tracked.progress.cursor()).0;
            self.offset_min = self.offset_min.max(reached);
        }
    }

    /// The first offset in the journal with a time of `time` or later.
    pub(crate) fn offset_at(&self, time: u64) -> u64 {
        let at = self.index.partition_point(|batch| batch.time < time);
        self.index.get(at).map_or(self.committed_end, |batch| batch.first)
    }

    /// The answer to a read if memory has it: at the tail, or within the cached batches.
    pub(crate) fn read_cached(&self, from: u64, limit: ReadLimit) -> Option<ReadBatch> {
        if from >= self.committed_end {
            return Some(ReadBatch::begin(from));
        }
        let mut answer = ReadBatch::begin(from.max(self.start()));
        let from = answer.next.0;
        let Some(first) = self.first_at(from) else {
            answer.next = Offset(self.committed_end);
            answer.start = answer.next;
            return Some(answer);
        };
        let at = point_from_back(&self.cached, |batch| batch.first <= first.max(from));
        let at = at.checked_sub(1)?;
        for batch in self.cached.range(at..) {
            if !answer.take(batch.first, &batch.batch, limit) {
                break;
            }
        }
        Some(answer)
    }

    /// Where what can be read from `from` on begins: at `from` or below it within a batch or an extent,
    /// or above it.
    fn first_at(&self, from: u64) -> Option<u64> {
        let at = point_from_back(&self.extents, |extent| extent.end <= from);
        let extent = self.extents.get(at).map(|extent| extent.base);
        extent.or_else(|| {
            let at = point_from_back(&self.index, |batch| batch.end() <= from);
            self.index.get(at).map(|batch| batch.first)
        })
    }

    /// What to read from the disk for a read of `from`; `None` when there is nothing. What follows is for
    /// the next read.
    pub(crate) fn plan_read(&self, from: u64, limit: ReadLimit) -> Option<Stretch> {
        let at = self.extents.partition_point(|extent| extent.end <= from);
        if let Some(extent) = self.extents.get(at) {
            return Some(Stretch { extent: *extent, index: None });
        }
        let at = self.index.partition_point(|batch| batch.end() <= from);
        let file = self.index.get(at)?.file;
        let (mut records, mut bytes) = (0_usize, 0_usize);
        let wanted = self.index.range(at..).take_while(|batch| {
            let has_room = records < limit.records_max && bytes < limit.bytes_max;
            let is_first = records == 0;
            records += (batch.end() - batch.first.max(from)) as usize;
            bytes += batch.payload_len as usize;
            batch.file == file && (has_room || is_first)
        });
        let Part { extent, index } = Part::of(wanted)?;
        Some(Stretch { extent, index: Some(index) })
    }
}

/// As [`VecDeque::partition_point`], with a look at the end first: most readers are there, and with many topics each step
/// of a search waits for memory.
fn point_from_back<T>(items: &VecDeque<T>, is_before: impl Fn(&T) -> bool) -> usize {
    match items.iter().rev().take(4).position(&is_before) {
        Some(behind) => items.len() - behind,
        None => items.partition_point(is_before),
    }
}

/// Where a read finds its bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stretch {
    /// What of a file is read.
    pub extent: Extent,
    /// Where in it, if it is in a journal file that is not sealed.
    pub index: Option<Vec<IndexEntry>>,
}
