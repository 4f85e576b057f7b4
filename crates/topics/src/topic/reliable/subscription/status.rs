//! Reports a subscription's state: its gauges, its description and stalled delivery.

use super::reads::limit;
use super::{ReliableSubscription, Turn};
use crate::topic::describe::SubscriptionDescription;
use crate::topic::reliable::Completion;
use danube_core::delivery::{DeliveryStats, FAILING_LEN_MAX, OverdueHandler, WaitReason};
use danube_core::{Offset, Tick, WallMs};
use danube_store::{ReadBatch, ReadError};
use danube_wire::record::Record;

impl ReliableSubscription {
    /// Checks whether delivery has stalled although it could proceed, and if so logs an error and
    /// counts it.
    pub(in crate::topic::reliable) fn check_stall(&mut self, turn: &Turn<'_>) {
        self.note_stranded(turn.now);
        let Some(alarm) = self.stall_detector.observe(turn.now, self.engine.stall(turn.now)) else {
            return;
        };
        if self.awaits_replication {
            return;
        }
        let stats = self.engine.stats(turn.now);
        self.metrics.stalled();
        tracing::error!(
            topic = %turn.topic.name,
            subscription = %self.name,
            ?stats,
            for_ms = alarm.for_ms,
            "{alarm}"
        );
    }

    /// Updates the subscription's gauges and returns its statistics.
    pub(in crate::topic::reliable) fn measure(&mut self, turn: &Turn<'_>) -> DeliveryStats {
        let mut stats = self.engine.stats(turn.now);
        // A fully busy worker sends no pull requests, so the engine may no longer count it as a
        // consumer.
        let is_detached = self.pulls.as_ref().is_none_or(|pulls| pulls.detach_at.is_none());
        stats.consumers += u64::from(self.prune_lease_workers() && is_detached);
        self.metrics.measure(&stats);
        let first = self.engine.progress().cursor();
        if stats.backlog == 0 {
            self.oldest = None;
            self.metrics.oldest_unacked(WallMs(0));
        } else if self.oldest != Some(first) {
            self.oldest = Some(first);
            match self.bodies.get(first) {
                Some(body) => self.metrics.oldest_unacked(body.publish_time()),
                None => self.read_first(turn, first),
            }
        }
        stats
    }

    /// Starts reading the oldest unfinished message from the log, to obtain its publish time for
    /// the age metric.
    fn read_first(&self, turn: &Turn<'_>, from: Offset) {
        let completions = turn.completions.clone();
        let subscription = self.id;
        turn.log.read(from, limit(1), move |result| {
            completions.send(Completion::FirstRead { subscription, from, result });
        });
    }

    /// Updates the oldest-message metric from a log read. Errors are ignored here; fetching the
    /// message reports them.
    pub(in crate::topic::reliable) fn first_read(
        &mut self,
        from: Offset,
        result: Result<ReadBatch, ReadError>,
    ) {
        let first = result.ok().and_then(|batch| batch.records.into_iter().next());
        let record = first.and_then(|(_, bytes)| Record::parse(bytes).ok());
        if self.oldest == Some(from) {
            self.metrics.oldest_unacked(record.map_or(WallMs(0), |record| record.publish_time()));
        }
    }

    pub(in crate::topic::reliable) fn describe(&self, now: Tick) -> SubscriptionDescription {
        let stats = self.engine.stats(now);
        let (why, why_code) = match self.engine.wait_reason(now) {
            WaitReason::Fetching | WaitReason::Overdue { .. } if self.awaits_replication => {
                let why = "the next message is waiting for a majority of its replicas";
                (why.to_owned(), WaitReason::Fetching.code())
            }
            why @ WaitReason::ReadFailing { .. } => {
                let refusal = self.memory.refusal.as_ref();
                (refusal.map_or_else(|| why.to_string(), |fault| fault.message.clone()), why.code())
            }
            why @ (WaitReason::Paused
            | WaitReason::Blocked { .. }
            | WaitReason::KeyBlocked { .. }) => (why.to_string(), why.code()),
            why => match self.engine.progress().tasks().overdue_handler() {
                Some(overdue) => {
                    (format!("{overdue}: {}", OverdueHandler::REMEDY), OverdueHandler::CODE)
                }
                None => (self.explain_wait(&why), why.code()),
            },
        };
        SubscriptionDescription {
            name: self.name.clone(),
            kind: self.kind,
            is_ordered: self.engine.config().is_ordered,
            cursor: self.engine.progress().cursor(),
            backlog: stats.backlog,
            in_flight: stats.queued + stats.in_flight,
            waiting_redelivery: stats.waiting_redelivery,
            blocked: stats.blocked,
            consumers: Vec::new(),
            window_max: self.window_max,
            unmatched: self.metrics.unmatched_total(),
            dropped: self.metrics.dropped_total(),
            why,
            why_code,
            holdup: self.engine.holdup(),
            failing: self.engine.failing(now, FAILING_LEN_MAX),
        }
    }
}
