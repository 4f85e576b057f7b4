//! The in-memory state of one topic: the locations of its batches, its cached batches and its
//! subscriptions' progress.
//!
//! Invariant: `committed_end` covers only completed writes, so a reader never sees a message that a
//! failed write rolls back.

use crate::error::Damage;
use crate::format::batch::RecordBatch;
use crate::format::block;
use crate::format::chain::RecordedProgress;
use crate::format::directory::{RecordedDamage, TopicSnapshot};
use crate::format::extent::{BatchLocation, Extent, ExtentBuilder, IndexEntry};
use crate::format::lineage::{Lineage, TopicAncestry};
use crate::format::time_search::TimeSearch;
use crate::topic::read_batch::{ReadBatch, ReadLimit};
use crate::topic::unreplicated::Unreplicated;
use danube_core::delivery::progress::{Progress, ProgressRecord, ProgressStep};
use danube_core::intent::Persistence;
use danube_core::sequence::ProducerSequences;
use danube_core::small_map::SmallMap;
use danube_core::{Offset, Retention, SubscriptionId, TopicId};
use parking_lot::Mutex;
use std::collections::VecDeque;

mod branch;
pub(crate) mod cache;
mod expired;
pub(crate) mod export;
mod gaps;
pub(crate) mod read_batch;
pub(crate) mod unreplicated;

/// Maximum number of acknowledged but unsynced messages across all topics; the writer syncs before
/// exceeding it. After a power loss, a topic that skips this many offsets therefore cannot reuse an
/// acknowledged one.
pub(crate) const UNSYNCED_MESSAGES_MAX: u64 = 1 << 20;

/// A recently written batch that is cached in memory for consumers at the end of the topic.
#[derive(Debug)]
pub(crate) struct CachedBatch {
    /// Offset of the batch's first message.
    pub first: u64,
    pub batch: RecordBatch,
}

/// One topic of the log, shared by its handles and the log's threads.
#[derive(Debug)]
pub(crate) struct Topic {
    pub id: TopicId,
    pub state: Mutex<TopicState>,
}

/// The mutable state of a [`Topic`].
#[derive(Debug, Default)]
pub(crate) struct TopicState {
    /// Highest topic epoch seen; writes with a lower one are fenced.
    pub epoch: u32,
    /// One past the last offset that readers may see.
    pub committed_end: u64,
    /// One past the last offset assigned in the current group commit; equal to `committed_end`
    /// between groups.
    pub written_end: u64,
    /// Lowest offset that a new message may get. Keeps offsets that were acknowledged and then lost
    /// from being reused.
    pub offset_min: u64,
    /// One past the log sequence number of the last frame that changed the topic. For frames from
    /// before the log was opened, it is the end of the journal at that time.
    pub frames_end: u64,
    /// Timestamp of the topic's last message frame, in milliseconds since the Unix epoch.
    pub time: u64,
    /// Whether a power loss may have erased acknowledged messages at the end of the topic.
    pub tail_lost: bool,
    /// Whether the topic begins above offset 0, and the journal does not record that yet. Its first
    /// frame must then tell recovery that no earlier offsets are missing.
    pub is_start_unwritten: bool,
    /// Whether the topic's most recent messages were written in `fsync_batch` mode, so that they
    /// were acknowledged only after an fsync.
    pub synced_mode: bool,
    /// The topic's extents in sealed segments, in offset order. Offsets below
    /// [`sealed`](Self::sealed) that no extent covers have been deleted.
    pub extents: VecDeque<Extent>,
    /// Message offset at which the topic's data in unsealed journal files begins. Lower offsets are
    /// in sealed segments or deleted.
    pub sealed: u64,
    /// The locations of the topic's batches in unsealed journal files, in offset order; all at or
    /// above `sealed`.
    pub index: VecDeque<BatchLocation>,
    /// Whether the timestamps in `index` may decrease somewhere, because a clock was set back.
    pub has_setback: bool,
    /// Half-open offset ranges that were skipped and will never hold messages.
    pub gaps: VecDeque<(u64, u64)>,
    /// The ancestors whose frames this topic shares, if it is a branch.
    pub lineage: Lineage,
    /// The topic's most recent batches, kept in memory within the cache budget that all topics
    /// share.
    pub cached: VecDeque<CachedBatch>,
    /// The stored cursor and acks of each subscription.
    pub progress: SmallMap<SubscriptionId, RecordedProgress>,
    /// The sequence numbers of idempotent producers.
    pub sequences: ProducerSequences,
    /// Where a write must be stored before it is acknowledged.
    pub persistence: Persistence,
    /// Set while consumers must see only the messages that are in remote storage.
    pub unreplicated: Option<Box<Unreplicated>>,
    /// The retention policy. Nothing is deleted until it is set.
    pub retention: Option<Retention>,
    /// Whether the messages are tasks, for whose results disk space is kept. It is not stored.
    pub holds_tasks: bool,
    /// The offset from which the retention policy deletes nothing. It is not stored.
    pub hold: Option<u64>,
    /// The current subscriptions and their start offsets. Nothing is deleted until they are set.
    pub subscriptions: Option<SmallMap<SubscriptionId, Offset>>,
    /// Whether the journal or a checkpoint has any data of the topic.
    pub recorded: bool,
    /// The corruption because of which the topic rejects reads and writes, if any.
    pub damage: Option<Damage>,
    /// Whether the topic was deleted in the catalog.
    pub deleted: bool,
}

// The log keeps one for each topic, loaded or not.
const _: () = assert!(size_of::<Topic>() <= 616);

impl Topic {
    pub(crate) fn new(id: TopicId, state: TopicState) -> Topic {
        Topic { id, state: Mutex::new(state) }
    }

    /// Returns whether writes to the topic are acknowledged only after upload to the object store.
    pub(crate) fn waits_for_upload(&self) -> bool {
        self.state.lock().persistence == Persistence::Tier
    }

    /// Returns the topic's id together with its branch lineage.
    pub(crate) fn ancestry(&self) -> TopicAncestry {
        TopicAncestry { topic: self.id, lineage: self.state.lock().lineage.clone() }
    }
}

impl TopicState {
    /// Returns the first readable offset.
    pub(crate) fn start(&self) -> u64 {
        self.first_readable(self.first_stored()).min(self.committed_end)
    }

    /// Like [`start`](Self::start), but includes purged and expired messages that are still stored.
    fn first_stored(&self) -> u64 {
        let extent = self.extents.front().map(|extent| extent.base);
        let first = extent.or_else(|| self.index.front().map(|batch| batch.first));
        first.unwrap_or(self.committed_end)
    }

    /// Returns the offset below which the topic has been purged.
    pub(crate) fn purged(&self) -> u64 {
        let tracked = self.progress.get(&SubscriptionId::PURGED);
        tracked.map_or(0, |tracked| tracked.progress.cursor().0)
    }

    /// Returns the log sequence number at which the topic took over its [`sealed`](Self::sealed)
    /// offsets from another broker's log, or 0 if it never did. Earlier frames of the topic date
    /// from when it was last hosted on this broker, and only its branches need them.
    pub(crate) fn adopted_at(&self) -> u64 {
        self.progress.get(&SubscriptionId::ADOPTED).map_or(0, |tracked| tracked.progress.cursor().0)
    }

    /// Sets the result of [`adopted_at`](Self::adopted_at).
    pub(crate) fn mark_adopted(&mut self, lsn: u64) {
        let step = ProgressStep::Moved { cursor: Offset(lsn) };
        self.apply(&ProgressRecord { subscription: SubscriptionId::ADOPTED, step });
    }

    /// Updates the topic after journal file `file` was sealed: drops the in-memory batch locations
    /// up to that file and adds `extent`, which is `None` if retention deleted those messages.
    pub(crate) fn seal(&mut self, file: u64, extent: Option<Extent>) {
        if self.deleted {
            return;
        }
        let due = self.index.partition_point(|batch| batch.file <= file);
        let end = self.index.drain(..due).next_back().map_or(self.sealed, |last| last.end());
        if self.index.capacity() > 4 * self.index.len() {
            self.index.shrink_to_fit();
        }
        self.extents.reserve_exact((self.extents.is_empty() && extent.is_some()).into());
        self.extents.extend(extent);
        // With an empty index, also cover offsets after the last batch that were lost to damage.
        self.sealed = match self.index.front() {
            None => self.committed_end,
            // Count all offsets before the first unsealed batch as sealed. An import or a branch
            // frame in the sealed file may have skipped some of them.
            Some(next) if self.damage.is_none() => next.first.max(self.sealed),
            Some(_) => end.max(self.sealed),
        };
    }

    /// Returns the topic's metadata for a checkpoint, or `None` if the topic is deleted, or has no
    /// data and cannot have lost any.
    pub(crate) fn snapshot(&self) -> Option<TopicSnapshot> {
        self.snapshot_with(RecordedProgress::stored_form)
    }

    fn snapshot_with(
        &self,
        copy: fn(&RecordedProgress) -> RecordedProgress,
    ) -> Option<TopicSnapshot> {
        if self.deleted {
            return None;
        }
        if !self.recorded {
            return self.tail_lost.then(TopicSnapshot::possibly_lost);
        }
        let exists = |id: &SubscriptionId| {
            let current = self.subscriptions.as_ref();
            // Reserved subscription ids are internal to the broker and not in the catalog.
            id.is_reserved() || current.is_none_or(|current| current.contains_key(id))
        };
        let progress = self.progress.iter().filter(|(id, _)| exists(id));
        Some(TopicSnapshot {
            epoch: self.epoch,
            sealed: self.sealed,
            offset_min: self.offset_min,
            time: self.time,
            tail_lost: self.tail_lost,
            synced_mode: self.synced_mode,
            extents: self.extents.iter().copied().collect(),
            gaps: self.gaps.iter().copied().collect(),
            lineage: self.lineage.clone(),
            progress: progress.map(|(id, tracked)| (*id, copy(tracked))).collect(),
            sequences: self.sequences.clone(),
            damage: self.damage.as_ref().map(|damage| {
                let file = damage.file.file_name().unwrap_or_default();
                let file = file.to_string_lossy().into_owned();
                RecordedDamage { file, position: damage.position, what: damage.what.clone() }
            }),
        })
    }

    /// Builds the topic's state from its checkpointed metadata, before journal replay.
    pub(crate) fn restore(snapshot: TopicSnapshot) -> TopicState {
        TopicState {
            recorded: snapshot != TopicSnapshot::possibly_lost(),
            epoch: snapshot.epoch,
            committed_end: snapshot.sealed,
            written_end: snapshot.sealed,
            sealed: snapshot.sealed,
            offset_min: snapshot.offset_min,
            time: snapshot.time,
            tail_lost: snapshot.tail_lost,
            synced_mode: snapshot.synced_mode,
            extents: snapshot.extents.into(),
            gaps: gaps::normalized(snapshot.gaps),
            lineage: snapshot.lineage,
            progress: snapshot.progress.into_iter().collect(),
            sequences: snapshot.sequences,
            ..TopicState::default()
        }
    }

    /// Returns the metadata that another log needs to continue this topic after importing its
    /// messages. `synced_mode` is as for [`next_free`](Self::next_free).
    pub(crate) fn export_snapshot(&self, synced_mode: bool) -> TopicSnapshot {
        let mut snapshot = self.snapshot_with(RecordedProgress::clone).unwrap_or_default();
        snapshot.progress.retain(|(id, _)| *id != SubscriptionId::ADOPTED);
        TopicSnapshot {
            sealed: self.committed_end,
            offset_min: self.next_free(synced_mode),
            tail_lost: false,
            extents: Vec::new(),
            lineage: Lineage::default(),
            damage: None,
            ..snapshot
        }
    }

    /// Applies metadata that frame `lsn` has imported from another log, after the topic's messages.
    pub(crate) fn import_snapshot(&mut self, snapshot: TopicSnapshot, lsn: u64) {
        self.recorded = true;
        self.record_gap(self.committed_end, snapshot.sealed);
        self.committed_end = self.committed_end.max(snapshot.sealed);
        self.written_end = self.committed_end;
        if self.index.is_empty() && self.sealed < self.committed_end {
            self.sealed = self.committed_end;
            self.mark_adopted(lsn);
        }
        self.import_gaps(snapshot.gaps);
        self.offset_min = self.offset_min.max(snapshot.offset_min);
        self.time = self.time.max(snapshot.time);
        self.progress.retain(|id, _| *id == SubscriptionId::ADOPTED);
        self.progress.extend(snapshot.progress);
        self.sequences = snapshot.sequences;
    }

    /// Returns the offset for the next message. After a power loss it skips every offset that may
    /// have been acknowledged.
    pub(crate) fn next_free(&self, synced_mode: bool) -> u64 {
        let free = self.written_end.max(self.offset_min);
        // If every write waits for its fsync, no acknowledged offset can have been lost.
        let may_have_lost_acked =
            self.tail_lost && !(synced_mode && (self.synced_mode || self.committed_end == 0));
        if may_have_lost_acked { free.saturating_add(UNSYNCED_MESSAGES_MAX) } else { free }
    }

    /// Adds the location of the topic's newest batch. A quiet topic gets room for only one.
    pub(crate) fn push_location(&mut self, batch: BatchLocation) {
        self.has_setback =
            self.index.back().is_some_and(|last| self.has_setback || batch.time < last.time);
        self.index.reserve_exact(self.index.is_empty().into());
        self.index.push_back(batch);
    }

    /// Caches the topic's newest batch. A quiet topic gets room for only one.
    pub(crate) fn push_cached(&mut self, batch: CachedBatch) {
        self.cached.reserve_exact(self.cached.is_empty().into());
        self.cached.push_back(batch);
    }

    /// Removes the oldest cached batch, and releases the capacity left over from a burst.
    pub(crate) fn evict_cached(&mut self) -> Option<CachedBatch> {
        let evicted = self.cached.pop_front();
        let needed = self.cached.len() + 1;
        if self.cached.capacity() > 4 * needed {
            self.cached.shrink_to(2 * needed);
        }
        evicted
    }

    /// Applies one subscription progress record.
    pub(crate) fn apply(&mut self, record: &ProgressRecord) {
        let tracked =
            self.progress.get_or_insert_with(record.subscription, RecordedProgress::default);
        tracked.apply(record.subscription, &record.step);
    }

    /// Applies the payload of a frame with compressed blocks of subscription progress. An error
    /// says why it is malformed.
    pub(crate) fn apply_blocks(&mut self, payload: &[u8]) -> Result<(), String> {
        let malformed = || "a frame's progress records do not fit".to_owned();
        for block in block::decode_all(payload).ok_or_else(malformed)? {
            let tracked =
                self.progress.get_or_insert_with(block.subscription, RecordedProgress::default);
            tracked.apply_block(block).ok_or_else(malformed)?;
        }
        Ok(())
    }

    /// Returns the progress of subscription `id`, which started at offset `start`.
    pub(crate) fn subscription(&self, id: SubscriptionId, start: Offset) -> Progress {
        let tracked = self.progress.get(&id);
        let mut progress = match tracked {
            Some(tracked) => tracked.progress.clone(),
            None => Progress::at(start),
        };
        if tracked.is_some_and(|tracked| !tracked.anchored) {
            // Acks form a union of ranges, so this is equivalent to having started at `start`.
            progress.apply(&ProgressStep::Finished { first: Offset(0), end: start });
        }
        // These reserved subscriptions use their cursors to store plain numbers, with 0 for "none",
        // so the cursors must not be moved past gaps in the offsets.
        if matches!(
            id,
            SubscriptionId::REPLAY_END | SubscriptionId::PURGED | SubscriptionId::ADOPTED
        ) {
            return progress;
        }
        // Skipped offsets do not count as backlog.
        for (first, end) in &self.gaps {
            progress.apply(&ProgressStep::Finished { first: Offset(*first), end: Offset(*end) });
        }
        progress
    }

    /// Returns a subscription's stored progress, unless [`subscription`](Self::subscription) would
    /// have to adjust it for the `start` offset or for skipped offsets.
    pub(crate) fn complete_progress(&self, id: SubscriptionId, start: Offset) -> Option<&Progress> {
        let tracked = self.progress.get(&id)?;
        let cursor = tracked.progress.cursor();
        let is_past_gaps = self
            .gaps_after(cursor.0)
            .all(|(first, end)| tracked.progress.first_unfinished(Offset(first)).0 >= end);
        (is_past_gaps && (tracked.anchored || start <= cursor)).then_some(&tracked.progress)
    }

    /// Raises the minimum offset for new messages above every offset that a subscription has acked,
    /// so that no new message is placed behind a cursor.
    pub(crate) fn raise_offset_min(&mut self) {
        for (_, tracked) in self.progress.iter().filter(|(id, _)| **id != SubscriptionId::ADOPTED) {
            let above = tracked.progress.finished_above_cursor().map(|(_, end)| end).next_back();
            let reached = above.unwrap_or(tracked.progress.cursor()).0;
            self.offset_min = self.offset_min.max(reached);
        }
    }

    /// Returns the extent in which `search` ends, or `None` if it ends in the unsealed journal.
    pub(crate) fn extent_at(&self, search: TimeSearch) -> Option<Extent> {
        let at = search.count_passed(self.extents.iter().map(|extent| extent.last_time));
        let has_ended = self.extents.range(at..).any(|extent| search.ends_at(extent.last_time));
        self.extents.get(at).copied().filter(|_| has_ended || self.batches_passed(search) == 0)
    }

    /// Returns the offset in the unsealed journal at which `search` ends.
    pub(crate) fn offset_at(&self, search: TimeSearch) -> u64 {
        self.index.get(self.batches_passed(search)).map_or(self.committed_end, |batch| batch.first)
    }

    fn batches_passed(&self, search: TimeSearch) -> usize {
        if self.has_setback {
            search.count_passed(self.index.iter().map(|batch| batch.time))
        } else {
            self.index.partition_point(|batch| search.passes(batch.time))
        }
    }

    /// Serves a read from the in-memory cache of recent batches. Returns `None` if it needs the
    /// disk.
    pub(crate) fn read_cached(&self, from: u64, limit: ReadLimit) -> Option<ReadBatch> {
        let expired = self.expired();
        let from = from.max(self.purged());
        let from = expired.map_or(from, |expired| expired.first_unfinished(Offset(from)).0);
        if from >= self.committed_end {
            return Some(ReadBatch::begin(from));
        }
        let mut result = ReadBatch::begin(from.max(self.first_stored()));
        let from = result.next.0;
        let Some(first) = self.first_at(from) else {
            result.next = Offset(self.committed_end);
            result.start = result.next;
            return Some(result);
        };
        let at = partition_point_from_back(&self.cached, |batch| batch.first <= first.max(from));
        let at = at.checked_sub(1)?;
        for batch in self.cached.range(at..) {
            let count = result.records.len();
            let wants_more = result.take(batch.first, &batch.batch, limit, expired);
            if result.records.len() > count {
                result.add_buffer(batch.batch.byte_len());
            }
            if !wants_more {
                break;
            }
        }
        Some(result)
    }

    /// Returns the first offset of the extent or batch that contains `from`, or else of the next
    /// one.
    fn first_at(&self, from: u64) -> Option<u64> {
        let at = partition_point_from_back(&self.extents, |extent| extent.end <= from);
        let extent = self.extents.get(at).map(|extent| extent.base);
        extent.or_else(|| {
            let at = partition_point_from_back(&self.index, |batch| batch.end() <= from);
            self.index.get(at).map(|batch| batch.first)
        })
    }

    /// Returns the range of one file that a disk read from offset `from` should start with, or
    /// `None` if no messages remain.
    pub(crate) fn plan_read(&self, from: u64, limit: ReadLimit) -> Option<ReadRange> {
        let at = self.extents.partition_point(|extent| extent.end <= from);
        if let Some(extent) = self.extents.get(at) {
            return Some(ReadRange { extent: *extent, index: None });
        }
        let at = self.index.partition_point(|batch| batch.end() <= from);
        let file = self.index.get(at)?.file;
        let mut records = 0_usize;
        let mut bytes = 0_usize;
        let wanted = self.index.range(at..).take_while(|batch| {
            let has_room = records < limit.records_max && bytes < limit.bytes_max;
            let is_first = records == 0;
            records += (batch.end() - batch.first.max(from)) as usize;
            bytes += batch.payload_len as usize;
            batch.file == file && (has_room || is_first)
        });
        let ExtentBuilder { extent, index } = ExtentBuilder::of(wanted)?;
        Some(ReadRange { extent, index: Some(index) })
    }
}

/// Works like [`VecDeque::partition_point`], but checks the last items first. Most readers are at
/// the tail, and with many topics each step of a binary search is a cache miss.
fn partition_point_from_back<T>(items: &VecDeque<T>, is_before: impl Fn(&T) -> bool) -> usize {
    match items.iter().rev().take(4).position(&is_before) {
        Some(behind) => items.len() - behind,
        None => items.partition_point(is_before),
    }
}

/// The part of one file that a disk read covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReadRange {
    pub extent: Extent,
    /// The in-memory index of the range, if it is in an unsealed journal file.
    pub index: Option<Vec<IndexEntry>>,
}
