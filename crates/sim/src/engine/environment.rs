//! What a broker keeps around its engine: the clock, the log, the journal, the send queues, the
//! body cache, and pending reads and dead-letter writes. The engine's effects act on it.

use super::Report;
use danube_core::delivery::{AttemptId, EngineEffect, FetchedMessage, Progress, ProgressStep};
use danube_core::task::TaskOptions;
use danube_core::{ConsumerId, Offset, Tick};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Size of every message body, in bytes.
pub const BODY_LEN: u32 = 100;

/// A message in the log.
#[derive(Debug, Clone)]
pub struct Record {
    pub key: Arc<str>,
    pub task: TaskOptions,
}

/// A delivery as its consumer identifies it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    pub offset: Offset,
    pub attempt: AttemptId,
}

/// The send queue of an open stream.
#[derive(Debug)]
pub(super) struct Stream {
    pub capacity: usize,
    pub queue: VecDeque<QueueEntry>,
}

#[derive(Debug)]
pub(super) struct QueueEntry {
    pub ticket: u64,
    /// The queued delivery, or `None` once it is cancelled.
    pub receipt: Option<Receipt>,
}

/// A pending log read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Read {
    pub from: Offset,
    pub max: u32,
    pub requested_at: u64,
}

/// The simulated surroundings of one engine. All times are wall-clock milliseconds.
#[derive(Debug, Default)]
pub struct Environment {
    pub wall: u64,
    /// The time of the last restart, from which the engine's ticks count.
    pub started: u64,
    /// The message at each offset; `None` for a gap in the log.
    pub log: Vec<Option<Record>>,
    /// The progress that results from replaying the journal.
    pub progress: Progress,
    /// The deliveries that reached a consumer, oldest first.
    pub received: VecDeque<Receipt>,
    pub bodies: BTreeSet<Offset>,
    /// The most message bodies that the delivery engine has cached at once.
    pub bodies_max: usize,
    /// The number of messages that the engine has read from the log.
    pub messages_read: usize,
    /// Messages with a pending write to the dead-letter topic.
    pub dead_letters: BTreeSet<Offset>,
    pub(super) journal: Vec<ProgressStep>,
    /// The task whose lease was journaled in advance with its publish, until the engine grants or
    /// drops that lease.
    pub(super) offered: Option<Offset>,
    /// The roots of the cancelled task trees.
    pub(super) cancelled: BTreeSet<Arc<str>>,
    /// Number of seeks since the last restart.
    pub(super) epoch: u32,
    pub(super) streams: BTreeMap<ConsumerId, Stream>,
    pub(super) fetch: Option<Read>,
    pub(super) refetches: Vec<Read>,
    /// The time before which the engine does not retry a failed log read.
    pub(super) unreadable_until: u64,
    pub(super) report: Report,
}

impl Stream {
    pub fn has_capacity(&self) -> bool {
        self.queue.len() < self.capacity
    }
}

impl Environment {
    pub fn now(&self) -> Tick {
        Tick(self.wall - self.started)
    }

    /// Returns the offset after the last one in the log.
    pub fn tail(&self) -> Offset {
        Offset(self.log.len() as u64)
    }

    /// Returns the number of records in the journal.
    pub fn journal_len(&self) -> usize {
        self.journal.len()
    }

    pub(super) fn is_reading(&self) -> bool {
        self.fetch.is_some() || !self.refetches.is_empty()
    }

    /// Returns the ID that the broker sends with a delivery that the engine makes now.
    pub(super) fn attempt_id(
        &self,
        consumer: ConsumerId,
        offset: Offset,
        number: u32,
    ) -> AttemptId {
        let lease = self.progress.tasks().leases.get(&offset);
        AttemptId { number, consumer, epoch: lease.map_or(self.epoch, |lease| lease.epoch) }
    }

    /// Returns the first message that the journal records as a blocking poison message.
    pub(super) fn first_blocked(&self) -> Option<Offset> {
        self.progress.failures().find(|(_, attempts)| attempts.blocked).map(|(offset, _)| offset)
    }

    pub(super) fn perform(&mut self, effect: &EngineEffect) {
        let requested_at = self.wall;
        match *effect {
            EngineEffect::Fetch { from, max } => {
                self.fetch = Some(Read { from, max, requested_at })
            }
            EngineEffect::Refetch { from, max } => {
                self.report.refetched += u64::from(max);
                self.refetches.push(Read { from, max, requested_at });
            }
            EngineEffect::Deliver { consumer, offset, attempt, ticket } => {
                self.report.deliveries += 1;
                let attempt = self.attempt_id(consumer, offset, attempt);
                let receipt = Receipt { offset, attempt };
                match self.streams.get_mut(&consumer) {
                    Some(open) => {
                        open.queue.push_back(QueueEntry { ticket, receipt: Some(receipt) })
                    }
                    // A consumer that pulls messages has no send queue, so it receives the delivery
                    // at once.
                    None => self.received.push_back(receipt),
                }
            }
            EngineEffect::CancelQueued { ticket, .. } => {
                let mut entries = self.streams.values_mut().flat_map(|stream| &mut stream.queue);
                if let Some(entry) = entries.find(|entry| entry.ticket == ticket) {
                    entry.receipt = None;
                }
            }
            EngineEffect::Release { offset } | EngineEffect::Evict { offset } => {
                self.bodies.remove(&offset);
            }
            EngineEffect::DeadLetter { offset, .. } => {
                self.dead_letters.insert(offset);
            }
            EngineEffect::Record(ref step) => {
                if let ProgressStep::Delivered { offset, .. } = step {
                    self.offered.take_if(|offered| offered == offset);
                }
                self.progress.apply(step);
                self.journal.push(step.clone());
            }
            EngineEffect::LeaseIsDurable { .. } => self.offered = None,
            EngineEffect::Note(_)
            | EngineEffect::History(_)
            | EngineEffect::Revoke { .. }
            | EngineEffect::RecallBuffers => {}
        }
    }

    /// Sends up to `count` queued deliveries to the consumer, and skips the cancelled ones.
    pub(super) fn transmit(&mut self, consumer: ConsumerId, count: u32) {
        if let Some(stream) = self.streams.get_mut(&consumer) {
            let count = stream.queue.len().min(count as usize);
            self.received.extend(stream.queue.drain(..count).filter_map(|entry| entry.receipt));
        }
    }

    /// Reads the messages in `from..end`, and caches their bodies.
    pub(super) fn read(&mut self, from: Offset, end: Offset) -> Vec<FetchedMessage> {
        let mut items = Vec::new();
        for offset in (from.0..end.0).map(Offset) {
            let Some(Record { key, mut task }) = self.log[offset.0 as usize].clone() else {
                continue;
            };
            task.is_cancelled =
                task.root.as_ref().is_some_and(|root| self.cancelled.contains(root));
            let task = (task != TaskOptions::default()).then(|| Box::new(task));
            self.bodies.insert(offset);
            items.push(FetchedMessage { offset, key, len: BODY_LEN, task });
        }
        self.bodies_max = self.bodies_max.max(self.bodies.len());
        items
    }

    /// Loses all that a broker keeps in memory, and lets `outage_ms` pass.
    pub(super) fn crash(&mut self, outage_ms: u64) {
        self.wall += outage_ms + 1;
        self.started = self.wall;
        self.epoch = 0;
        self.streams.clear();
        self.bodies.clear();
        self.fetch = None;
        self.refetches.clear();
        self.dead_letters.clear();
        self.report.restarts += 1;
    }
}

/// Returns the progress that `steps` record.
pub(super) fn replay(steps: &[ProgressStep]) -> Progress {
    let mut progress = Progress::default();
    steps.iter().for_each(|step| progress.apply(step));
    progress
}
