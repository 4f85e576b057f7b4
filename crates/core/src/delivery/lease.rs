//! Leases that outlast their stream and their broker.
//!
//! They are those of workers, and of whoever has reported progress or asked for much more time. Where the holder's stream
//! breaks, or the engine starts anew, such a message stays in flight; it goes to another only if its holder stays away.
//!
//! Law: a lease is recorded exactly while its message is out with that holder.

use super::event::{Answer, AttemptId, Report};
use super::on_extend::saturated;
use super::records::{Lease, TaskStep};
use super::slot::{AWAY, SlotId, State, StreamNo};
use super::stream::Stream;
use super::{Effect, Subscription};
use crate::ids::{ConsumerId, Offset, Tick, WallMs};
use crate::policy::SubscriptionType;

/// How long the holder of a lease may stay away, in milliseconds.
pub const AWAY_MS_MAX: u64 = 15_000;
/// Shortest extension that is worth a record, in milliseconds.
const RECORDED_MS_MIN: u64 = 10_000;

impl Subscription {
    /// The recorded lease of a message.
    pub fn lease(&self, offset: Offset) -> Option<&Lease> {
        self.progress.tasks().leases.get(&offset)
    }

    /// The first step: what was out is out again.
    pub(super) fn restore_leases(&mut self, now: Tick) {
        // Spread, so that an engine that starts a moment later does not come to the same numbers.
        self.lease_epoch = (self.clock.1.0 as u32).wrapping_mul(0x9e37_79b1);
        for (offset, lease) in self.progress.tasks().leases.clone() {
            self.roots.extend(lease.root.map(|root| (offset, root)));
            let key = self.gate.key_id(&lease.key);
            let id = self.slots.insert(offset, key, lease.attempt, 0);
            self.gate.enter(&mut self.slots, id, None);
            self.put(id, State::InFlight { stream: AWAY, until: now.after_ms(AWAY_MS_MAX) });
            let held_ms =
                self.wall(now).0.saturating_sub(lease.since.0).saturating_add(AWAY_MS_MAX);
            let slot = self.slots.get_mut(id);
            (slot.has_body, slot.held_ms) = (false, saturated(held_ms));
        }
    }

    pub(super) fn on_works(&mut self, consumer: ConsumerId, concurrency: u32) {
        let Some(number) = self.streams.number(consumer) else { return };
        if let Some(stream) = self.streams.get_mut(number) {
            stream.concurrency = Some(concurrency.max(1));
            self.gate.room_changed(number, stream.has_room());
        }
    }

    /// Records the delivery of a message to a worker.
    pub(super) fn grant(
        &mut self,
        now: Tick,
        id: SlotId,
        consumer: ConsumerId,
        out: &mut Vec<Effect>,
    ) {
        let slot = self.slots.get(id);
        let lease = Lease {
            consumer,
            attempt: slot.attempts.saturating_add(1),
            epoch: self.lease_epoch,
            since: self.wall(now),
            until: WallMs(0),
            key: self.gate.key(slot.key),
            root: self.roots.get(&slot.offset).cloned(),
        };
        self.record(TaskStep::Leased(slot.offset, lease).into(), out);
    }

    /// Workers whose queues have something while another worker is free, each with the first ticket there. A worker of many
    /// topics has room as far as each of them can know, even when one long task of another keeps it busy.
    pub fn stranded(&self) -> Vec<(ConsumerId, u64)> {
        let workers = || self.streams.iter().filter(|stream| stream.concurrency.is_some());
        let may_move = !self.progress.tasks().leases.is_empty()
            && self.slots.counts().queued > 0
            && self.config.kind == SubscriptionType::Shared
            && workers().any(|it| it.has_room() && it.queued().next().is_none());
        if !may_move {
            return Vec::new();
        }
        workers()
            .filter(|it| !it.is_busy)
            .filter_map(|it| Some((it.consumer, it.queued().next()?.1)))
            .collect()
    }

    pub(super) fn on_busy(&mut self, consumer: ConsumerId, out: &mut Vec<Effect>) {
        let Some(number) = self.streams.number(consumer) else { return };
        let Some(stream) = self.streams.get_mut(number) else { return };
        let queued: Vec<_> = stream.queued().collect();
        stream.is_busy = !queued.is_empty();
        self.gate.room_changed(number, stream.has_room());
        for (id, ticket) in queued.into_iter().rev() {
            if self.is_queued(id, number, ticket) {
                self.give_back(id, out);
            }
        }
    }

    /// The holder's stream has broken.
    pub(super) fn keep_for_holder(&mut self, now: Tick, id: SlotId) {
        let last = now.after_ms(AWAY_MS_MAX);
        self.hold(id, AWAY, |until| until.min(last));
    }

    /// A consumer has opened a stream: its leases count for that.
    pub(super) fn inherit(&mut self, now: Tick, consumer: ConsumerId, number: StreamNo) {
        let own =
            self.progress.tasks().leases.iter().filter(|(_, lease)| lease.consumer == consumer);
        let own: Vec<_> = own.map(|(offset, lease)| (*offset, lease.until)).collect();
        for (offset, promised) in own {
            let (Some(id), Some(stream)) = (self.slots.find(offset), self.streams.get_mut(number))
            else {
                continue;
            };
            stream.inherited.insert(offset);
            let left_ms =
                promised.0.saturating_sub(self.wall(now).0).min(self.config.queue.lease_ms_max);
            self.hold(id, number, |until| until.max(now.after_ms(left_ms)));
        }
    }

    pub(super) fn on_reclaimed(&mut self, consumer: ConsumerId, out: &mut Vec<Effect>) {
        let stream = self.streams.number(consumer).and_then(|number| self.streams.get_mut(number));
        for offset in stream.map(|stream| std::mem::take(&mut stream.inherited)).unwrap_or_default()
        {
            if let Some(id) = self.slots.find(offset)
                && self.lease(offset).is_some_and(|lease| lease.consumer == consumer)
            {
                self.give_back(id, out);
            }
        }
    }

    pub(super) fn on_reported(
        &mut self,
        now: Tick,
        offset: Offset,
        attempt: Option<AttemptId>,
        report: Report,
        out: &mut Vec<Effect>,
    ) -> Answer {
        let Report { by_ms, checkpoint, status, speakers } = report;
        let Some(id) = self.slots.find(offset) else { return Answer::Stale };
        let Some(holder) = self.holder(id) else { return Answer::Stale };
        // A holder without a stream may be just about to open one on that connection.
        let is_another = |stream: &Stream| {
            stream.concurrency.is_some()
                || !(speakers.is_empty() || speakers.contains(&holder.consumer))
        };
        if attempt.is_none() && self.streams.of(holder.consumer).is_some_and(is_another) {
            return Answer::Stale;
        }
        let left_ms =
            self.slots.get(id).state().timer().map_or(0, |until| until.0.saturating_sub(now.0));
        let by_ms =
            if by_ms > 0 { by_ms } else { left_ms.max(self.config.policy.ack_timeout_ms).max(1) };
        let answer = self.on_extended(now, offset, attempt, by_ms, out);
        let Answer::Extended { for_ms } = answer else { return answer };
        let has_news = checkpoint.is_some() || status.is_some();
        if has_news || for_ms >= RECORDED_MS_MIN || self.lease(offset).is_some() {
            let (slot, until) = (self.slots.get(id), self.wall(now.after_ms(for_ms)));
            let since = WallMs(until.0.saturating_sub(slot.held_ms.into()));
            let AttemptId { number: attempt, consumer, epoch } = holder;
            let lease = Lease {
                consumer,
                attempt,
                epoch,
                since,
                until,
                key: self.gate.key(slot.key),
                root: self.roots.get(&slot.offset).cloned(),
            };
            self.record(TaskStep::Leased(offset, lease).into(), out);
        }
        if has_news {
            let reported = self.wall(now);
            self.save(offset, out, |saved| {
                saved.reported = reported;
                saved.checkpoint = checkpoint.unwrap_or_else(|| saved.checkpoint.clone());
                saved.status = status.unwrap_or_else(|| saved.status.clone());
            });
        }
        answer
    }
}
