//! What a broker does around its engine: publishing, streams, log reads and timers. The workload or
//! a test chooses what happens next; this module only carries it out.

use super::driver::{Driver, Mode};
use super::environment::{Read, Receipt, Record, Stream};
use super::invariants::Observation;
use danube_core::delivery::{ConsumerKind, EngineEvent, EventOutcome, Settlement};
use danube_core::{ConsumerId, Offset};
use std::collections::VecDeque;

/// Delay before the engine retries a failed log read.
const READ_RETRY_MS: u64 = 1_000;

/// How a log read ends.
#[derive(Debug, Clone, Copy)]
pub(super) enum ReadResult {
    Failed,
    /// The read stops `fewer` offsets short, and may return its messages in reverse order.
    Read {
        fewer: u64,
        is_reversed: bool,
    },
}

impl ReadResult {
    pub const WHOLE: ReadResult = ReadResult::Read { fewer: 0, is_reversed: false };
}

impl Driver {
    /// Passes `events` to the engine in one step, and returns the outcome of the last one.
    pub fn send(&mut self, events: impl IntoIterator<Item = EngineEvent>) -> EventOutcome {
        let events: Vec<EngineEvent> = events.into_iter().collect();
        for event in &events {
            match *event {
                EngineEvent::Opened { consumer, capacity, .. } => {
                    let stream = Stream { capacity: capacity as usize, queue: VecDeque::new() };
                    self.env.streams.insert(consumer, stream);
                }
                EngineEvent::Closed { consumer, .. } | EngineEvent::Detached { consumer } => {
                    self.env.streams.remove(&consumer);
                }
                EngineEvent::Drained { consumer, count } => self.env.transmit(consumer, count),
                EngineEvent::DeadLettered { offset }
                | EngineEvent::DeadLetterFailed { offset, .. } => {
                    self.env.dead_letters.remove(&offset);
                }
                EngineEvent::Withdrawn => {
                    // A real broker empties its send queues here. Keep the deliveries that have not
                    // started, to check that the engine cancels each of them.
                    for entry in self.env.streams.values_mut().flat_map(|open| &mut open.queue) {
                        entry.receipt.take_if(|_| !self.ledger.is_queued(entry.ticket));
                    }
                }
                EngineEvent::Seek { .. } => {
                    self.env.epoch += 1;
                    self.env.dead_letters.clear();
                }
                _ => {}
            }
        }
        let outcome = self.step(events);
        self.settle();
        outcome
    }

    /// Drains the send queues and completes the pending log reads, except in `Mode::Streams`, where
    /// the simulated workload decides when that happens.
    fn settle(&mut self) {
        if self.mode == Mode::Streams {
            return;
        }
        while self.failure.is_none() {
            let mut streams = self.env.streams.iter();
            if let Some((&consumer, stream)) = streams.find(|(_, open)| !open.queue.is_empty()) {
                let count = stream.queue.len() as u32;
                self.env.transmit(consumer, count);
                self.step(vec![EngineEvent::Drained { consumer, count }]);
            } else if self.is_disk_slow {
                return;
            } else if !self.env.refetches.is_empty() {
                self.complete_refetch(0, ReadResult::WHOLE);
            } else if self.env.fetch.is_some() {
                self.complete_fetch(ReadResult::WHOLE);
            } else if self.engine.is_reading()
                && let Some(offset) = self.env.dead_letters.pop_first()
            {
                // Complete a dead-letter write, because log reads wait for those while the cache of
                // message bodies is full.
                self.step(vec![EngineEvent::DeadLettered { offset }]);
            } else {
                break;
            }
        }
        self.ledger.assume_read(&self.env);
        self.check(Observation::Settled);
    }

    /// Appends `records` to the log. `None` leaves a gap.
    pub fn append(&mut self, records: impl IntoIterator<Item = Option<Record>>) {
        self.env.log.extend(records);
        self.send([EngineEvent::Tail { next: self.env.tail() }]);
    }

    pub fn ack(&mut self, receipt: Receipt) -> EventOutcome {
        self.send([Settlement::ACK.event(receipt.offset, Some(receipt.attempt))])
    }

    /// Skips the first blocked message as an operator does, or else the one at `offset`.
    pub(super) fn skip(&mut self, offset: Offset) {
        let offset = self.env.first_blocked().unwrap_or(offset);
        self.send([EngineEvent::Skipped { offset }]);
    }

    /// Has the first blocked message dead-lettered as an operator does.
    pub(super) fn request_dead_letter(&mut self) {
        if let Some(offset) = self.env.first_blocked() {
            self.send([EngineEvent::DeadLetterRequested { offset }]);
        }
    }

    pub fn set_paused(&mut self, is_paused: bool) {
        self.send([EngineEvent::Withdrawn, EngineEvent::PauseChanged { is_paused }]);
    }

    pub(super) fn open(&mut self, consumer: ConsumerId, capacity: u32, prefetches: bool) {
        let kind = if prefetches { ConsumerKind::ReadsAhead } else { ConsumerKind::Unbuffered };
        self.send([EngineEvent::Opened { consumer, capacity, kind }]);
    }

    pub(super) fn complete_fetch(&mut self, result: ReadResult) {
        let Some(read) = self.env.fetch.take() else { return };
        let event = self.read(read, result).unwrap_or(EngineEvent::FetchFailed);
        self.step(vec![event]);
    }

    /// Completes one of the pending log reads that reload evicted message bodies, if there are any.
    pub(super) fn complete_refetch(&mut self, index: usize, result: ReadResult) {
        let Some(index) = index.checked_rem(self.env.refetches.len()) else { return };
        let read = self.env.refetches.remove(index);
        let from = read.from;
        let event = match self.read(read, result) {
            Some(EngineEvent::Fetched { items, next }) => {
                EngineEvent::Refetched { from, items, next }
            }
            _ => EngineEvent::RefetchFailed { from },
        };
        self.step(vec![event]);
    }

    /// Returns the event `Fetched` for `read`, or `None` if it fails.
    fn read(&mut self, read: Read, result: ReadResult) -> Option<EngineEvent> {
        let ReadResult::Read { fewer, is_reversed } = result else {
            self.env.unreadable_until = self.env.wall + READ_RETRY_MS;
            return None;
        };
        let end = read.from.plus(read.max.into()).min(self.env.tail());
        let next = Offset(end.0.saturating_sub(fewer)).max(read.from);
        if next == read.from {
            // The engine treats a read that makes no progress as failed.
            self.env.unreadable_until = self.env.wall + READ_RETRY_MS;
        }
        let mut items = self.env.read(read.from, next);
        self.env.messages_read += items.len();
        if is_reversed {
            items.reverse();
        }
        Some(EngineEvent::Fetched { items, next })
    }

    /// Advances the clock by `ms`, and fires each timer on time.
    pub fn wait(&mut self, ms: u64) {
        let end = self.env.wall + ms;
        let mut fired_at = None;
        while let Some(at) = self.engine.next_deadline().map(|at| self.env.started + at.0)
            && at <= end
            // Stop if a fired timer is still due. That is an engine bug, and must not hang this
            // loop.
            && fired_at < Some(at.max(self.env.wall))
        {
            self.env.wall = self.env.wall.max(at);
            fired_at = Some(self.env.wall);
            self.send([EngineEvent::Deadline]);
        }
        self.env.wall = end;
        self.settle();
    }

    /// Advances the clock by `ms`, and only then sends a timer event, whether or not one is due.
    pub fn wait_late(&mut self, ms: u64) {
        self.env.wall += ms;
        self.send([EngineEvent::Deadline]);
    }
}
