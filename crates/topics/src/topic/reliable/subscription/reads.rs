//! Reads a subscription's messages from the log and passes them to its engine.

use super::{ReliableSubscription, Turn};
use crate::Few;
use crate::topic::FeatureMark;
use crate::topic::reliable::Completion;
use danube_core::delivery::{EngineEvent, FetchedMessage, SHORT_MEMORY_BYTES};
use danube_core::{Offset, SubscriptionType, Tick};
use danube_store::{ReadBatch, ReadError, ReadLimit};
use danube_wire::record::Record;
use std::ops::Range;
use std::sync::Arc;

/// Maximum size of one log read, in bytes.
const FETCH_BYTES_MAX: usize = 1 << 20;
/// How many cached messages a subscription reads in one turn. A further read completes like one
/// from disk, so that a search for a few keys in a long backlog stops no other topic, and the
/// consumers that join meanwhile share the next search.
const CACHED_PER_TURN: usize = 4_096;

/// Counts the messages that a subscription has read from the log's cache in the current turn.
#[derive(Default)]
pub(super) struct CachedReads {
    turn: Tick,
    len: usize,
}

impl CachedReads {
    /// Returns whether `len` more messages may be handled in the turn that began at `now`.
    fn admit(&mut self, now: Tick, len: usize) -> bool {
        let earlier = if self.turn == now { self.len } else { 0 };
        let is_admitted = earlier + len <= CACHED_PER_TURN;
        *self = CachedReads { turn: now, len: if is_admitted { earlier + len } else { 0 } };
        is_admitted
    }
}

impl ReliableSubscription {
    pub(super) fn fetch(&mut self, turn: &Turn<'_>, from: Offset, max: u32) {
        if self.expiry.as_mut().is_some_and(|expiry| expiry.holds_fetch(turn.now, from, max)) {
            return;
        }
        if let Some(offer) = &mut self.offer {
            offer.held_fetch = Some((from, max));
            self.awaits_replication = true;
            return;
        }
        self.cached = turn.log.read_deliverable_cached(from, self.read_limit(max));
        if let Some(batch) = &self.cached
            && self.cached_reads.admit(turn.now, batch.records.len())
        {
            return;
        }
        let completions = turn.completions.clone();
        let subscription = self.id;
        let done = move |result| completions.send(Completion::Fetched { subscription, result });
        if let Some(batch) = self.cached.take() {
            tokio::spawn(async move {
                tokio::task::yield_now().await;
                done(Ok(batch));
            });
            return;
        }
        self.awaits_replication =
            turn.log.read_deliverable(from, self.read_limit(max), Box::new(done));
    }

    fn read_limit(&self, records: u32) -> ReadLimit {
        if self.engine.is_memory_short() {
            ReadLimit { bytes_max: SHORT_MEMORY_BYTES as usize, ..limit(records) }
        } else {
            limit(records)
        }
    }

    pub(super) fn refetch(&self, turn: &Turn<'_>, from: Offset, max: u32) {
        let completions = turn.completions.clone();
        let subscription = self.id;
        turn.log.read(from, self.read_limit(max), move |result| {
            completions.send(Completion::Refetched { subscription, from, result });
        });
    }

    pub(in crate::topic::reliable) fn fetched(
        &mut self,
        turn: &mut Turn<'_>,
        result: Result<ReadBatch, ReadError>,
    ) {
        self.awaits_replication = false;
        // A read can cross a gap in the log's offsets before the actor has learned of that gap from
        // the next published message.
        if result.as_ref().is_ok_and(|batch| batch.next > self.engine.tail()) {
            self.report_gaps(turn, self.engine.tail());
            self.adopt_ahead(turn);
        }
        let event = match self.load_batch(turn, result) {
            Some((items, next)) => EngineEvent::Fetched { items, next },
            None => EngineEvent::FetchFailed,
        };
        self.step(turn, event);
    }

    /// Passes a pending cached read to the engine. Returns whether there was one.
    pub(in crate::topic::reliable) fn take_cached(&mut self, turn: &mut Turn<'_>) -> bool {
        self.cached.take().map(|batch| self.fetched(turn, Ok(batch))).is_some()
    }

    pub(in crate::topic::reliable) fn refetched(
        &mut self,
        turn: &mut Turn<'_>,
        from: Offset,
        result: Result<ReadBatch, ReadError>,
    ) {
        let event = match self.load_batch(turn, result) {
            Some((items, next)) => EngineEvent::Refetched { from, items, next },
            None => EngineEvent::RefetchFailed { from },
        };
        self.step(turn, event);
    }

    /// Parses a batch from the log and stores its bodies. Returns the engine's items and the next
    /// offset, or `None` if the read or the parsing failed, or the batch does not fit in memory.
    fn load_batch(
        &mut self,
        turn: &mut Turn<'_>,
        result: Result<ReadBatch, ReadError>,
    ) -> Option<(Vec<FetchedMessage>, Offset)> {
        let mut batch = match result {
            Ok(batch) => batch,
            Err(error) => {
                tracing::warn!(
                    topic = %turn.topic.name,
                    subscription = %self.name,
                    %error,
                    "cannot read the log"
                );
                return None;
            }
        };
        if !self.charge_read(turn, &mut batch) {
            return None;
        }
        // Consecutive messages with the same key share one allocation.
        let by_key = self.kind == SubscriptionType::KeyShared;
        let is_fair = self.engine.is_fair();
        let mut key = Arc::<str>::default();
        let mut reorders = false;
        let mut has_trees = false;
        let mut view = None;
        let may_have_moved = self.may_have_moved_keys(turn);
        let mut items = Vec::with_capacity(batch.records.len());
        let mut bodies = Few::with_capacity(batch.records.len());
        for (offset, bytes) in batch.records {
            match Record::parse(bytes) {
                Ok(record) => {
                    let len = u32::try_from(record.bytes().len()).unwrap_or(u32::MAX);
                    if by_key || is_fair {
                        let record_key = if by_key {
                            record.key_at(offset)
                        } else {
                            record.fairness_key().into()
                        };
                        if *record_key != *key {
                            key = record_key.into();
                        }
                    }
                    let mut task = self.task(offset, &record, turn, &mut view);
                    if may_have_moved && self.awaits_partition(turn, offset, &record) {
                        task.get_or_insert_default().awaits_partition = true;
                    }
                    reorders |= task.as_ref().is_some_and(|task| task.reorders);
                    has_trees |= task.as_ref().is_some_and(|task| task.lineage().next().is_some());
                    if let Some(task) = task.as_mut().filter(|task| task.expires_at.is_some()) {
                        turn.signals.mark(FeatureMark::Expiry);
                        if self.engine.has_seen_jump() {
                            task.stored = *turn.log.stored_between(offset).end();
                        }
                    }
                    items.push(FetchedMessage { offset, key: Arc::clone(&key), len, task });
                    bodies.push((offset, record));
                }
                // The checksum was valid, so the record has an unknown format version.
                Err(error) => {
                    tracing::error!(
                        topic = %turn.topic.name,
                        %offset,
                        %error,
                        "cannot read a record of the log; delivery stops before it"
                    );
                    return None;
                }
            }
        }
        if has_trees {
            turn.signals.mark(FeatureMark::Trees);
        }
        if reorders && !self.reorders {
            // The message bypassed this topic's admission checks: it was replayed, or the topic is
            // a branch.
            turn.signals.mark(FeatureMark::Reorders);
            self.apply_queue_policy(turn);
        }
        self.bodies.extend(bodies);
        Some((items, batch.next))
    }

    /// Reports to the engine the offset ranges at or after `from` that contain no messages.
    pub(in crate::topic::reliable) fn report_gaps(&mut self, turn: &mut Turn<'_>, from: Offset) {
        let gaps = turn.log.gaps_after(from);
        if !gaps.is_empty() {
            self.report_losses(turn, from);
        }
        for Range { start: first, end } in gaps {
            self.step(turn, EngineEvent::Gap { first, end });
        }
    }
}

pub(super) fn limit(records: u32) -> ReadLimit {
    ReadLimit { records_max: records as usize, bytes_max: FETCH_BYTES_MAX }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_search_yields_and_an_ordinary_read_does_not() {
        let mut reads = CachedReads::default();
        assert!((0..100).all(|turn| reads.admit(Tick(turn), 1_024)));
        let admitted = [(); 10].map(|()| reads.admit(Tick(100), 1_024));
        assert_eq!(admitted, [true, true, true, true, false, true, true, true, true, false]);
    }
}
