//! Performs the effects that a subscription's engine returns.

use super::oversized::COMPATIBLE_LEN_MAX;
use super::{EFFECTS, ReliableSubscription, Turn};
use crate::step_retry::inherited_log;
use crate::topic::reliable::Completion;
use crate::topic::reliable::dead_letter::PendingDeadLetter;
use crate::topic::settlement::JournalWaiter;
use crate::topic::stream::{ConsumerQueue, PendingGrant};
use danube_broker_telemetry::Clock;
use danube_core::delivery::records::{EndReason, TaskStep};
use danube_core::delivery::task_log::{ParentEnd, TaskLog};
use danube_core::delivery::{DeliveryNotice, EngineEffect, ProgressRecord, ProgressStep};
use danube_core::{ConsumerId, Fault, Offset, PoisonPolicy, WallMs};
use danube_wire::record::Record;
use danube_wire::stream::Delivered;

/// The capacity to which the buffer of the delivery engine's effects shrinks after one event has
/// ended very many tasks.
const RETAINED_EFFECTS: usize = 65_536;

impl ReliableSubscription {
    pub(super) fn perform_all(&mut self, turn: &mut Turn<'_>, mut effects: Vec<EngineEffect>) {
        if !effects.is_empty() {
            let mut wall = None;
            // Free message bodies after all other effects. A purge or a seek emits `Release` before
            // the effect that reports the task's end, which still needs the body.
            let is_release = |effect: &EngineEffect| matches!(effect, EngineEffect::Release { .. });
            for effect in effects.extract_if(.., |effect| !is_release(effect)) {
                self.perform(turn, effect, &mut wall);
            }
            for effect in effects.drain(..) {
                self.perform(turn, effect, &mut wall);
            }
            effects.shrink_to(RETAINED_EFFECTS);
        }
        EFFECTS.set(effects);
        if !self.filled.is_empty() {
            self.push_filled(turn);
        }
        self.prune_last_retries();
    }

    /// Pushes each consumer's staged deliveries to its stream as one batch.
    fn push_filled(&mut self, turn: &mut Turn<'_>) {
        for consumer in std::mem::take(&mut self.filled) {
            turn.waiting.extend(self.push_staged(consumer).map(JournalWaiter::Granted));
        }
    }

    /// Pushes a consumer's staged deliveries to its stream. Leased deliveries are not sent until
    /// the returned `PendingGrant` is released.
    fn push_staged(&mut self, consumer: ConsumerId) -> Option<PendingGrant> {
        let queue = self.streams.get_mut(&consumer)?;
        let granted = queue.hold_back(|offset| match self.engine.lease(offset) {
            Some(lease) => Some(lease.epoch),
            None => self.order.awaits_acks.then(|| self.engine.epoch()),
        });
        let (count, bytes) = queue.push_staged(self.engine.is_send_queue_full_of_bytes(consumer));
        self.metrics.delivered(count, bytes);
        granted
    }

    /// Performs one engine effect. `wall` caches the wall-clock time, which is read on first use.
    fn perform(&mut self, turn: &mut Turn<'_>, effect: EngineEffect, wall: &mut Option<WallMs>) {
        match effect {
            EngineEffect::Fetch { from, max } => self.fetch(turn, from, max),
            EngineEffect::Refetch { from, max } => self.refetch(turn, from, max),
            EngineEffect::Deliver { consumer, offset, attempt, ticket } => {
                self.deliver(turn, consumer, offset, attempt, ticket);
                if attempt == 1 {
                    let now = *wall.get_or_insert_with(Clock::wall);
                    self.metrics.delivery_latency(self.publish_time(offset), now, 1);
                }
            }
            EngineEffect::LeaseIsDurable { consumer, .. } => {
                self.filled.retain(|filled| *filled != consumer);
                if let Some(granted) = self.push_staged(consumer) {
                    granted.release();
                }
            }
            EngineEffect::CancelQueued { consumer, ticket } => {
                // The delivery to cancel may still be staged.
                self.push_filled(turn);
                if let Some(queue) = self.streams.get(&consumer) {
                    queue.cancel_delivery(ticket);
                }
            }
            EngineEffect::Revoke { offset, attempt } => {
                self.traced.end(offset, "revoked");
                if let Some(queue) = self.streams.get(&attempt.consumer) {
                    queue.revoke(offset, attempt);
                }
            }
            EngineEffect::RecallBuffers => self.streams.values().for_each(ConsumerQueue::recall),
            EngineEffect::Release { offset } => self.release(turn, offset),
            EngineEffect::Evict { offset } => self.evict(turn, offset),
            EngineEffect::Record(step) => self.record(turn, step),
            EngineEffect::DeadLetter { offset, attempt, reason } => {
                self.dead_letter(turn, offset, attempt, reason);
            }
            EngineEffect::History(entry) => {
                self.add_to_history(turn, *entry, None, *wall.get_or_insert_with(Clock::wall))
            }
            EngineEffect::Note(note) => self.note(turn, note),
        }
    }

    fn deliver(
        &mut self,
        turn: &Turn<'_>,
        consumer: ConsumerId,
        offset: Offset,
        attempt: u32,
        ticket: u64,
    ) {
        let queue = self.streams.get_mut(&consumer);
        let is_pull = consumer == ConsumerId::PULL;
        let Some(body) = self.bodies.get(offset).filter(|_| is_pull || queue.is_some()) else {
            tracing::error!(
                topic = %turn.topic.name,
                subscription = %self.name,
                %offset,
                %consumer,
                "a delivery has no message or no stream, which is a defect of the broker; please \
                 report it. Unload the topic to have the message delivered"
            );
            return;
        };
        self.traced.begin(&turn.topic.name, &self.name, offset, attempt, body);
        let saved = self.engine.progress().tasks().saved.get(&offset);
        let saved = saved.as_ref();
        if let Some(timer) = &mut self.timer
            && attempt == 1
            && saved.is_none()
        {
            timer.on_first_delivery(turn.log, offset, body);
        }
        let continued = body.is_retry().then(|| {
            let continued = body.continued_in(&self.name, saved);
            // If a retry has yet to inherit the failed task's step log, report a step count of 1.
            // That makes the worker read the step log, and the read triggers the copy.
            let awaits_steps = inherited_log(body, turn.topic.original_id, &self.name).is_some()
                && self.engine.task_log(offset).is_none_or(TaskLog::may_inherit);
            if awaits_steps { continued.with_steps(1) } else { continued }
        });
        let body = continued.as_ref().unwrap_or(body);
        let mut record = match saved {
            None => body.clone(),
            Some(saved) => body.with_saved(saved),
        };
        if let Some(steps) = self.engine.task_log(offset).and_then(|log| log.steps) {
            record = record.with_steps(steps.len);
        }
        let Some(queue) = queue else { return self.stage_pulled(turn, offset, record) };
        if queue.is_compatible && record.body().len() > COMPATIBLE_LEN_MAX {
            return self.withhold_oversized(turn, consumer, offset, attempt, ticket);
        }
        let mut terms = self.engine.attempt_terms(offset, attempt);
        terms.awaits_start = queue.reports_starts && self.engine.awaits_start(offset, attempt);
        terms.runs_alone |= terms.awaits_start && self.engine.is_alone_in_hand(consumer, offset);
        terms.is_awaited = queue.is_worker && self.engine.is_awaited(offset);
        if queue.stage(ticket, Delivered { offset, attempt, terms, record }) {
            self.filled.push(consumer);
        }
        if terms.is_last_attempt && attempt > 1 {
            self.register_last_retry(turn, consumer, offset, ticket);
        }
    }

    fn publish_time(&self, offset: Offset) -> WallMs {
        self.bodies.get(offset).map_or(WallMs(0), Record::publish_time)
    }

    fn record(&mut self, turn: &mut Turn<'_>, step: ProgressStep) {
        if let Some(timer) = &mut self.timer {
            timer.on_step(&step, self.engine.wall_time(turn.now));
        }
        if let ProgressStep::Task(task_step) = &step
            && let TaskStep::Saved(offset, _) | TaskStep::Logged(offset, _) = **task_step
        {
            self.read_if_unknown(turn, offset);
        }
        turn.steps.push(ProgressRecord { subscription: self.id, step });
    }

    fn dead_letter(
        &self,
        turn: &mut Turn<'_>,
        offset: Offset,
        attempt: u32,
        reason: Option<String>,
    ) {
        let Some(body) = self.bodies.get(offset) else {
            let result = Err(Fault::internal("the message to copy is not in memory"));
            let subscription = self.id;
            return turn.completions.send(Completion::DeadLettered {
                subscription,
                offset,
                result,
            });
        };
        let policy = &self.engine.config().policy;
        let target = if policy.poison_policy == PoisonPolicy::DeadLetter {
            policy.dead_letter_topic.clone()
        } else {
            turn.catalog.view().blocked_dead_letter_topic(&turn.topic.name, &self.name)
        };
        turn.dead_letters.push(PendingDeadLetter {
            subscription: self.id,
            name: self.name.clone(),
            offset,
            cursor: self.cursor(),
            seek_generation: self.seek_generation,
            attempt,
            reason,
            target,
            body: body.clone(),
            saved: self.engine.progress().tasks().saved.get(&offset),
            log: self.engine.task_log(offset).map(Box::new),
            steps_copy: None,
            deferred: self
                .engine
                .deferrals()
                .count_at(offset, ParentEnd::Unacked(EndReason::DeadLettered)),
        });
    }

    fn note(&mut self, turn: &Turn<'_>, note: DeliveryNotice) {
        let topic = &turn.topic.name;
        let subscription = &self.name;
        match note {
            DeliveryNotice::Unmatched(_) => {
                tracing::debug!(
                    %topic, %subscription, "skipped a message that matches no consumer's key filter"
                );
            }
            DeliveryNotice::Attempt(offset, notice) => {
                if let Some(timer) = &mut self.timer {
                    timer.on_attempt(offset, notice, self.engine.wall_time(turn.now));
                }
            }
            DeliveryNotice::Nack(offset) => self.traced.end(offset, "nack"),
            DeliveryNotice::AckTimeout(offset) => self.traced.end(offset, "ack_timeout"),
            DeliveryNotice::ConsumerGone(offset) => self.traced.end(offset, "consumer_gone"),
            DeliveryNotice::Gap { first, end } => {
                tracing::warn!(%topic, %subscription, %first, %end, "unacknowledged messages are \
                    missing from the log because of retention or a power loss; delivery continues \
                    after them");
            }
            _ => {}
        }
        self.metrics.note(note);
    }
}
