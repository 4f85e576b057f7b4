//! Idempotent publishing: tracks producer sequence numbers, so that a resent message is stored
//! once.
//!
//! A producer numbers its messages consecutively from 1. The log calls [`ProducerSequences::admit`]
//! before it appends a batch, [`ProducerSequences::mark_stored`] once the batch is as durable as
//! its topic requires, and [`ProducerSequences::roll_back`] after a failed write.
//!
//! Invariant: each admitted batch directly follows the producer's previous one, so no message is
//! duplicated, skipped or reordered across retries and reconnects.

use crate::ids::{Offset, ProducerId};
use crate::prefetch::CacheLines;
use crate::small_map::SmallMap;
use std::collections::VecDeque;
use std::fmt;
use std::num::NonZeroU32;

/// Maximum number of producers tracked per topic. Beyond it, the least recently used producer is
/// evicted and must be opened again.
pub const PRODUCERS_MAX: usize = 10_000;
/// How many producer epochs of edge brokers are exempt from eviction, most recently used first. An
/// edge may reconnect after any length of time.
const EDGE_EPOCHS_MAX: usize = 5_000;
/// Maximum number of sequence-to-offset mappings kept per idempotent producer. It also limits a
/// client's unacknowledged batches, because the broker must return the original offsets of any
/// batch that is resent.
pub const RUNS_MAX: usize = 64;
/// The estimated memory of a producer without its ranges of sequence numbers.
pub const PRODUCER_BYTES: usize = 128;

/// The producer identity and sequence numbers that accompany a published batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchOrigin {
    pub producer: ProducerId,
    /// The producer's epoch, from [`ProducerSequences::open`].
    pub epoch: u32,
    /// Sequence number of the producer's previous message, which must be stored before this batch.
    /// It is `first_sequence - 1`, or lower if the messages in between were permanently rejected.
    pub after: u64,
    /// Sequence number of the batch's first message.
    pub first_sequence: u64,
    /// Identifies the content of the request that has the batch. A producer without a stream needs
    /// one, because nothing tells it which sequence numbers it has used. A batch without one is
    /// compared by its numbers alone.
    pub checksum: Option<NonZeroU32>,
}

/// The result of checking a batch's sequence numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SequenceAdmission {
    /// The batch directly follows the producer's previous one and must be written.
    Append,
    /// The batch is a duplicate, and is already stored starting at this offset.
    Duplicate(Offset),
    /// The batch is rejected and must not be written.
    Refused(SequenceRefusal),
}

/// The reason why the sequence check rejected a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SequenceRefusal {
    /// The producer was reopened by another stream, so the batch's epoch is stale.
    Fenced {
        /// The producer's current epoch.
        epoch: u32,
    },
    /// The topic has no state for the producer, which must be opened again.
    Unknown,
    /// Messages before the batch are missing, or the batch partly overlaps stored messages.
    OutOfOrder {
        /// The producer's last stored sequence number.
        last: u64,
    },
    /// The batch is a duplicate, but is too old for its offsets to be known.
    Forgotten {
        /// The producer's last stored sequence number.
        last: u64,
    },
    /// The batch has the sequence numbers of a stored one, but another checksum.
    OtherContent {
        /// The producer's last stored sequence number.
        last: u64,
    },
}

impl fmt::Display for SequenceRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SequenceRefusal::Fenced { .. } => {
                f.write_str("the producer was opened by another stream, which replaces this one")
            }
            SequenceRefusal::Unknown => f.write_str(
                "the producer's state was evicted after a period of inactivity; open it again",
            ),
            SequenceRefusal::OutOfOrder { last } => write!(
                f,
                "batch is out of order: the last stored sequence number is {last}; resend \
                 the messages after it"
            ),
            SequenceRefusal::Forgotten { last } => write!(
                f,
                "duplicate batch: it was stored long before sequence number {last} and its \
                 offsets are no longer known; do not send it again"
            ),
            SequenceRefusal::OtherContent { last } => write!(
                f,
                "the producer has used these sequence numbers for other messages; continue after \
                 {last}, or use a new producer name"
            ),
        }
    }
}

/// The epoch and last sequence number that the broker returns to an idempotent producer when it
/// connects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenedProducer {
    /// The producer's new epoch. Streams with a lower epoch are fenced.
    pub epoch: u32,
    /// The producer's last stored sequence number, or 0 if it has stored nothing.
    pub last_sequence: u64,
}

/// A range of consecutive producer sequence numbers stored at consecutive offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SequenceRun {
    pub first_sequence: u64,
    pub first_offset: Offset,
    pub count: u64,
    /// See [`BatchOrigin::checksum`]. A run without one is compared by its numbers alone.
    pub checksum: Option<NonZeroU32>,
}

impl SequenceRun {
    fn end(&self) -> u64 {
        self.first_sequence.saturating_add(self.count)
    }
}

/// The deduplication state of one producer.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct ProducerState {
    epoch: u32,
    /// The last sequence number that is durably stored.
    last: u64,
    /// The last sequence number admitted for writing. Equals `last` when no write is in progress.
    written: u64,
    /// The most recently stored sequence ranges, oldest first.
    runs: VecDeque<SequenceRun>,
    /// A logical timestamp of the producer's last activity, for LRU eviction.
    used: u64,
}

impl ProducerState {
    /// Estimates the memory of the producer's sequence ranges. It uses their number and not the
    /// allocated capacity, which differs in a clone.
    fn run_bytes(&self) -> usize {
        let capacity = if self.runs.is_empty() { 0 } else { self.runs.len().next_power_of_two() };
        capacity * size_of::<SequenceRun>()
    }

    /// Returns the run that has all `count` sequence numbers from `first` on.
    fn run_of(&self, first: u64, count: u64) -> Option<&SequenceRun> {
        let run = self.runs.iter().rev().find(|run| run.first_sequence <= first)?;
        (first.saturating_add(count) <= run.end()).then_some(run)
    }

    fn push_run(&mut self, run: SequenceRun) {
        if run.end() <= self.last.saturating_add(1) {
            // Already restored from a checkpoint.
            return;
        }
        self.last = self.last.max(run.end().saturating_sub(1));
        self.written = self.written.max(self.last);
        match self.runs.back_mut() {
            Some(back)
                if back.end() == run.first_sequence
                    && back.first_offset.plus(back.count) == run.first_offset
                    && back.checksum == run.checksum =>
            {
                back.count = back.count.saturating_add(run.count);
            }
            _ => {
                // A topic's only producer has only one run.
                self.runs.reserve_exact(self.runs.is_empty().into());
                // Evict before pushing, so that the allocated capacity never exceeds `RUNS_MAX`.
                if self.runs.len() >= RUNS_MAX {
                    self.runs.pop_front();
                }
                self.runs.push_back(run);
            }
        }
    }
}

/// The deduplication state of all idempotent producers of one topic. Two values are equal if they
/// would write the same checkpoint.
#[derive(Debug, Clone, Default)]
pub struct ProducerSequences {
    producers: SmallMap<ProducerId, ProducerState>,
    /// The sum of [`ProducerState::run_bytes`].
    run_bytes: usize,
    uses: u64,
    /// Producers to evict, each with the logical time of its last activity, least recently used
    /// last. A producer that has been active since is skipped. The list is built in bulk, because
    /// maintaining LRU order would slow down every batch.
    eviction_order: Vec<(u64, ProducerId)>,
}

impl PartialEq for ProducerSequences {
    fn eq(&self, other: &ProducerSequences) -> bool {
        let all = |sequences: &ProducerSequences| -> Vec<_> {
            let each = sequences.export();
            each.map(|(id, epoch, last, runs)| (id, epoch, last, runs.collect::<Vec<_>>()))
                .collect()
        };
        all(self) == all(other)
    }
}

impl ProducerSequences {
    /// Opens `producer` with a new epoch, which fences batches of earlier epochs. Must not be
    /// called while an admitted batch is still being written.
    pub fn open(&mut self, producer: ProducerId) -> OpenedProducer {
        let state = self.touch(producer);
        state.epoch = state.epoch.saturating_add(1);
        OpenedProducer { epoch: state.epoch, last_sequence: state.last }
    }

    /// Checks the sequence numbers of a batch of `count` messages, and decides whether to append
    /// it, report it as a duplicate or reject it.
    pub fn admit(&mut self, origin: &BatchOrigin, count: u32) -> SequenceAdmission {
        use SequenceRefusal::{Fenced, Forgotten, OtherContent, OutOfOrder, Unknown};
        let Some(state) = self.producers.get_mut(&origin.producer) else {
            return SequenceAdmission::Refused(Unknown);
        };
        let ProducerState { epoch, last, written, .. } = *state;
        let batch_last = origin.first_sequence.saturating_add(u64::from(count).saturating_sub(1));
        if origin.epoch != epoch {
            return SequenceAdmission::Refused(Fenced { epoch });
        }
        if origin.after <= written && written < origin.first_sequence {
            // Prefetch for the `mark_stored` call that follows.
            CacheLines::end(&state.runs).prefetch();
            self.uses += 1;
            state.written = batch_last;
            state.used = self.uses;
            return SequenceAdmission::Append;
        }
        if count == 0 || batch_last > last {
            return SequenceAdmission::Refused(OutOfOrder { last });
        }
        let Some(run) = state.run_of(origin.first_sequence, count.into()) else {
            return SequenceAdmission::Refused(Forgotten { last });
        };
        if run.checksum.zip(origin.checksum).is_some_and(|(stored, given)| stored != given) {
            return SequenceAdmission::Refused(OtherContent { last });
        }
        let skipped = origin.first_sequence - run.first_sequence;
        SequenceAdmission::Duplicate(run.first_offset.plus(skipped))
    }

    /// Records that an admitted batch is stored starting at offset `first`. Recovery also calls
    /// this for every batch, in log order.
    pub fn mark_stored(&mut self, origin: &BatchOrigin, count: u32, first: Offset) {
        let state = self.touch(origin.producer);
        state.epoch = state.epoch.max(origin.epoch);
        let before = state.run_bytes();
        state.push_run(SequenceRun {
            first_sequence: origin.first_sequence,
            first_offset: first,
            count: count.into(),
            checksum: origin.checksum,
        });
        let added = state.run_bytes() - before;
        self.run_bytes += added;
    }

    /// Forgets the sequence numbers of all batches that were accepted but not stored, so that
    /// producers can resend them after a failed write.
    pub fn roll_back(&mut self) {
        self.producers.values_mut().for_each(|state| state.written = state.last);
    }

    /// Returns the state to save in a checkpoint, least recently used producer first: the id,
    /// epoch, last sequence number and sequence ranges of each.
    pub fn export(
        &self,
    ) -> impl Iterator<Item = (ProducerId, u32, u64, impl Iterator<Item = SequenceRun>)> {
        let mut all: Vec<_> = self.producers.iter().collect();
        all.sort_unstable_by_key(|(_, state)| state.used);
        all.into_iter()
            .map(|(id, state)| (*id, state.epoch, state.last, state.runs.iter().copied()))
    }

    /// Restores one producer from a checkpoint. Call it in the order that [`export`](Self::export)
    /// produced.
    pub fn import(&mut self, id: ProducerId, epoch: u32, last: u64, runs: Vec<SequenceRun>) {
        let state = self.touch(id);
        state.epoch = state.epoch.max(epoch);
        let before = state.run_bytes();
        runs.into_iter().for_each(|run| state.push_run(run));
        state.last = state.last.max(last);
        state.written = state.last;
        let added = state.run_bytes() - before;
        self.run_bytes += added;
    }

    /// Returns the last sequence number stored for `producer`, and its offset.
    pub fn last(&self, producer: ProducerId) -> Option<(u64, Offset)> {
        let state = self.producers.get(&producer)?;
        let run = state.runs.back()?;
        Some((state.last, run.first_offset.plus(run.count.saturating_sub(1))))
    }

    /// Returns the current epoch of `producer`, if it is tracked.
    pub fn epoch(&self, producer: ProducerId) -> Option<u32> {
        self.producers.get(&producer).map(|state| state.epoch)
    }

    /// Returns the number of tracked producers.
    pub fn len(&self) -> usize {
        self.producers.len()
    }

    pub fn is_empty(&self) -> bool {
        self.producers.is_empty()
    }

    /// Returns the estimated memory of the tracked producers, in constant time.
    pub fn memory_bytes(&self) -> usize {
        self.len() * PRODUCER_BYTES + self.run_bytes
    }

    /// Returns whether the producer table is so full that it may have evicted an edge broker's
    /// producer epoch that had stored messages.
    pub fn evicts_edge_epochs(&self) -> bool {
        let epochs = self.producers.keys().filter(|id| self.is_used_edge_epoch(**id));
        self.len() >= PRODUCERS_MAX && epochs.count() >= EDGE_EPOCHS_MAX
    }

    fn is_used_edge_epoch(&self, id: ProducerId) -> bool {
        id.is_edge_epoch() && self.producers.get(&id).is_some_and(|state| state.written > 0)
    }

    /// Returns the producer's state, creating it if needed, and marks it as most recently used.
    fn touch(&mut self, id: ProducerId) -> &mut ProducerState {
        self.uses += 1;
        while self.producers.len() >= PRODUCERS_MAX && !self.producers.contains_key(&id) {
            self.evict_oldest();
        }
        let state = self.producers.get_or_insert_with(id, ProducerState::default);
        state.used = self.uses;
        state
    }

    /// Performs one step of LRU eviction: evicts the next candidate producer unless it has been
    /// active since, or rebuilds the candidate list if it is empty. Call it repeatedly until a
    /// producer is evicted.
    fn evict_oldest(&mut self) {
        let Some((used, id)) = self.eviction_order.pop() else {
            let mut order: Vec<_> =
                self.producers.iter().map(|(id, state)| (state.used, *id)).collect();
            order.sort_unstable_by(|one, other| other.cmp(one));
            let epochs = order.extract_if(.., |(_, id)| self.is_used_edge_epoch(*id));
            epochs.take(EDGE_EPOCHS_MAX).for_each(drop);
            self.eviction_order = order;
            return;
        };
        if self.producers.get(&id).is_some_and(|state| state.used == used) {
            self.run_bytes -= self.producers.remove(&id).map_or(0, |state| state.run_bytes());
        }
    }
}

#[cfg(test)]
mod tests;
