//! Explains why a subscription is not delivering, and reports its statistics.
//!
//! Invariant: a subscription with a backlog has a reason to wait after every step. The property
//! tests check that [`WaitReason::Stalled`] never occurs.

use super::DeliveryEngine;
use super::deferred::DEFERRED_MAX;
use super::dispatcher::Dispatcher;
use super::fair::KeyLimit;
use super::slot::{PULLED, Slot, SlotState};
use super::state_limit::LIMITED_MESSAGES_MAX;
use crate::ids::{ConsumerId, Offset, Tick};
use crate::policy::SubscriptionType;
use std::fmt;
use std::sync::Arc;

/// The main reason why a subscription is not delivering messages right now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitReason {
    /// The subscription has no backlog.
    Drained,
    /// An operator has paused delivery.
    Paused,
    /// No consumer has an open stream.
    NoConsumer,
    /// Messages are waiting for dispatch, but the consumers' send queues are full.
    ConsumersFull,
    /// Messages are ready, but the limit of unacknowledged messages is reached.
    WindowFull {
        /// The value of `max_unacked_messages`.
        max: u32,
    },
    /// Messages are waiting for dispatch, but so many others wait for redelivery that they use up
    /// the limit on unacknowledged messages.
    DelayedFull {
        /// How many messages may wait for redelivery before they count against the limit on
        /// unacknowledged messages.
        max: u32,
    },
    /// Messages are ready, but the subscription's dispatch rate limit is reached.
    RateLimited {
        /// Milliseconds until the next message may be dispatched.
        in_ms: u64,
    },
    /// Messages are ready, but all their fairness keys have reached a concurrency or rate limit.
    KeyLimited {
        /// The fairness key of the oldest message that is waiting for dispatch.
        key: Arc<str>,
        limit: KeyLimit,
    },
    /// All remaining messages have a delivery time in the future.
    NotDue {
        /// The offset of the scheduled message with the earliest delivery time.
        offset: Offset,
        /// Milliseconds until the message is due.
        in_ms: u64,
    },
    /// So many messages wait for their delivery time that the subscription has stopped reading the
    /// log.
    DeferredFull,
    /// The namespace exceeds its share of `limits.state_bytes`, so no new message is read until
    /// earlier ones are finished.
    StateLimited,
    /// All remaining tasks are parked (suspended) and wait to be resumed.
    Parked {
        /// The offset of one of the parked tasks.
        offset: Offset,
    },
    /// The task is parked until a time, a signal or the outcomes of its children.
    WaitingInStep {
        offset: Offset,
        /// The worker's description of what the task waits for.
        reason: Arc<str>,
    },
    /// A poison message blocks its key in a `KeyShared` subscription.
    KeyBlocked {
        key: Arc<str>,
        offset: Offset,
        /// How long the poison message has been holding up its key, in milliseconds.
        for_ms: u64,
        /// Number of delivery attempts made.
        attempts: u32,
        /// The reason why the last delivery failed.
        reason: String,
    },
    /// A poison message blocks all later messages.
    Blocked {
        offset: Offset,
        /// How long the poison message has been holding up the subscription, in milliseconds.
        for_ms: u64,
        /// Number of delivery attempts made.
        attempts: u32,
        /// The reason why the last delivery failed.
        reason: String,
    },
    /// Writing a poison message to the dead-letter topic has failed and is being retried.
    DeadLetterFailing {
        offset: Offset,
        /// Number of failed dead-letter writes.
        tries: u32,
        /// Milliseconds until the next dead-letter write, or `None` while one is in progress.
        in_ms: Option<u64>,
        /// The error of the last dead-letter write.
        error: String,
    },
    /// A poison message is being written to the dead-letter topic.
    DeadLettering { offset: Offset },
    /// The oldest pending message has failed and waits for its redelivery delay to end.
    AwaitingRetry {
        offset: Offset,
        /// Milliseconds until the redelivery.
        in_ms: u64,
    },
    /// The oldest pending message waits for earlier messages of its key in another partition.
    AwaitingPartition { offset: Offset },
    /// The oldest pending message is in a consumer's send queue, but the consumer is not reading
    /// from its connection.
    AwaitingDrain { offset: Offset, consumer: ConsumerId },
    /// The oldest pending message has been delivered and waits for an ack.
    AwaitingAck {
        offset: Offset,
        consumer: ConsumerId,
        /// Milliseconds until the ack timeout.
        in_ms: u64,
    },
    /// In a `KeyShared` subscription, no connected consumer accepts the key of the oldest pending
    /// message.
    NoConsumerForKey { key: Arc<str>, offset: Offset },
    /// Reading the log has failed and will be retried.
    ReadFailing {
        /// Milliseconds until the read is retried.
        in_ms: u64,
    },
    /// The subscription waits for a log read to complete, or is skipping expired tasks.
    Fetching,
    /// A log read or timer is overdue, which indicates a bug in the broker.
    Overdue {
        operation: OverdueOperation,
        /// How long the operation has been overdue, in milliseconds.
        for_ms: u64,
    },
    /// Nothing explains the lack of progress, which indicates a bug in the broker. See
    /// [`DeliveryEngine::stall`].
    Stalled,
}

impl WaitReason {
    /// Returns a stable, machine-readable code for the reason. Unlike the `Display` text, it does
    /// not change between releases.
    pub fn code(&self) -> &'static str {
        match self {
            WaitReason::Drained => "drained",
            WaitReason::Paused => "paused",
            WaitReason::NoConsumer => "no_consumer",
            WaitReason::ConsumersFull => "consumers_full",
            WaitReason::WindowFull { .. } => "window_full",
            WaitReason::DelayedFull { .. } => "delayed_full",
            WaitReason::RateLimited { .. } => "rate_limited",
            WaitReason::KeyLimited { .. } => "key_limited",
            WaitReason::NotDue { .. } => "not_due",
            WaitReason::DeferredFull => "deferred_full",
            WaitReason::StateLimited => "state_limited",
            WaitReason::Parked { .. } | WaitReason::WaitingInStep { .. } => "parked",
            WaitReason::KeyBlocked { .. } => "key_blocked",
            WaitReason::Blocked { .. } => "blocked",
            WaitReason::DeadLetterFailing { .. } => "dead_letter_failing",
            WaitReason::DeadLettering { .. } => "dead_lettering",
            WaitReason::AwaitingRetry { .. } => "awaiting_retry",
            WaitReason::AwaitingPartition { .. } => "awaiting_partition",
            WaitReason::AwaitingDrain { .. } => "awaiting_drain",
            WaitReason::AwaitingAck { .. } => "awaiting_ack",
            WaitReason::NoConsumerForKey { .. } => "no_consumer_for_key",
            WaitReason::ReadFailing { .. } => "read_failing",
            WaitReason::Fetching => "fetching",
            WaitReason::Overdue { .. } | WaitReason::Stalled => "stalled",
        }
    }
}

/// An operation that the delivery engine is waiting for and that can become overdue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OverdueOperation {
    /// A read of the log has not completed.
    Read {
        /// The first offset of the read.
        from: Offset,
    },
    /// A timer has expired, but the broker has not sent the engine the `Deadline` event for it.
    Deadline,
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WaitReason::Drained => f.write_str("drained: every message is finished"),
            WaitReason::Paused => {
                f.write_str("paused: nothing is delivered until `danube ctl topics resume`")
            }
            WaitReason::NoConsumer => f.write_str("no consumer has an open stream"),
            WaitReason::ConsumersFull => {
                f.write_str("consumers have no capacity: each holds as many messages as it accepts")
            }
            WaitReason::WindowFull { max } => {
                write!(f, "window full: {max} messages are unacknowledged")
            }
            WaitReason::DelayedFull { max } => write!(
                f,
                "more than {max} messages have failed and wait for redelivery: delivery \
                 resumes when some of them are due or acknowledged"
            ),
            WaitReason::RateLimited { in_ms } => {
                write!(
                    f,
                    "max_subscription_dispatch_rate is reached: the next message is \
                     delivered in {}",
                    DisplaySeconds(*in_ms)
                )
            }
            WaitReason::KeyLimited { key, limit } => {
                write!(f, "a task with key `{}` waits for {limit}", key.escape_debug())
            }
            WaitReason::NotDue { offset, in_ms } => {
                write!(f, "nothing is due: offset {offset} is next, in {}", DisplaySeconds(*in_ms))
            }
            WaitReason::DeferredFull => write!(
                f,
                "{DEFERRED_MAX} messages wait for their delivery time: later messages are \
                 read as these become due"
            ),
            WaitReason::StateLimited => write!(
                f,
                "the namespace exceeds its share of `limits.state_bytes`: new messages are \
                 delivered only while fewer than {LIMITED_MESSAGES_MAX} others are unfinished, \
                 and far past the share not at all; finish or cancel tasks, delete subscriptions \
                 or topics, or raise the limit"
            ),
            WaitReason::Parked { offset } => {
                write!(f, "offset {offset} is parked until it is resumed")
            }
            WaitReason::WaitingInStep { offset, reason } => {
                write!(f, "offset {offset} is parked: ")?;
                let mut shown = reason.chars().map(|c| if c.is_control() { ' ' } else { c });
                shown.try_for_each(|c| write!(f, "{c}"))
            }
            WaitReason::KeyBlocked { key, offset, for_ms, attempts, reason } => write!(
                f,
                "key `{}` is blocked by offset {offset} for {} at attempt {attempts}{}",
                key.escape_debug(),
                DisplaySeconds(*for_ms),
                ReasonSuffix(reason)
            ),
            WaitReason::Blocked { offset, for_ms, attempts, reason } => write!(
                f,
                "blocked by offset {offset} for {} at attempt {attempts}{}",
                DisplaySeconds(*for_ms),
                ReasonSuffix(reason)
            ),
            WaitReason::DeadLetterFailing { offset, tries, in_ms, error } => {
                write!(f, "dead-letter copy of offset {offset} failed at try {tries}")?;
                if let Some(in_ms) = in_ms {
                    write!(f, ", next try in {}", DisplaySeconds(*in_ms))?;
                }
                write!(f, "{}", ReasonSuffix(error))
            }
            WaitReason::DeadLettering { offset } => {
                write!(f, "dead-letter copy of offset {offset} is being written")
            }
            WaitReason::AwaitingRetry { offset, in_ms } => {
                write!(f, "offset {offset} will be redelivered in {}", DisplaySeconds(*in_ms))
            }
            WaitReason::AwaitingPartition { offset } => write!(
                f,
                "offset {offset} waits until its key's earlier messages are finished in the \
                 partition that the key had before partitions were added"
            ),
            WaitReason::AwaitingDrain { offset, consumer } => write!(
                f,
                "offset {offset} is queued for consumer `{consumer}`, whose connection is \
                 not reading"
            ),
            WaitReason::AwaitingAck { offset, consumer: ConsumerId::PULL, in_ms } => write!(
                f,
                "offset {offset} was pulled; its lease expires in {}",
                DisplaySeconds(*in_ms)
            ),
            WaitReason::AwaitingAck { offset, consumer, in_ms } => write!(
                f,
                "offset {offset} is in flight to consumer `{consumer}`; its ack timeout \
                 expires in {}",
                DisplaySeconds(*in_ms)
            ),
            WaitReason::NoConsumerForKey { key, offset } => write!(
                f,
                "offset {offset} has key `{}`, which waits for a consumer whose key filters match",
                key.escape_debug()
            ),
            WaitReason::ReadFailing { in_ms } => {
                write!(f, "the log cannot be read, next try in {}", DisplaySeconds(*in_ms))
            }
            WaitReason::Fetching => f.write_str("reading the log"),
            WaitReason::Overdue { operation, for_ms } => {
                f.write_str("stalled: ")?;
                match operation {
                    OverdueOperation::Read { from } => {
                        write!(f, "the read of the log from offset {from}")?
                    }
                    OverdueOperation::Deadline => f.write_str("a timer")?,
                }
                let span = DisplaySeconds(*for_ms);
                write!(f, " is overdue for {span}, which is a defect of the broker")
            }
            WaitReason::Stalled => f.write_str(
                "stalled: nothing is blocking delivery, which is a defect of the broker",
            ),
        }
    }
}

impl fmt::Display for KeyLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            KeyLimit::Concurrency { max } => {
                write!(f, "the key's concurrency limit of {max}")
            }
            KeyLimit::Rate { in_ms } => {
                write!(f, "the key's rate limit, which allows it in {}", DisplaySeconds(*in_ms))
            }
        }
    }
}

/// Displays milliseconds as seconds with one decimal.
struct DisplaySeconds(u64);

impl fmt::Display for DisplaySeconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{} s", self.0 / 1_000, self.0 % 1_000 / 100)
    }
}

/// Displays a reason as `: reason`, or as nothing if it is empty.
struct ReasonSuffix<'a>(&'a str);

impl fmt::Display for ReasonSuffix<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { Ok(()) } else { write!(f, ": {}", self.0) }
    }
}

/// A snapshot of a subscription's message and consumer counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DeliveryStats {
    /// Number of messages that are not yet acknowledged or otherwise settled.
    pub backlog: u64,
    /// Number of messages that have been read from the log and wait for dispatch, including those
    /// behind an earlier message with the same key.
    pub ready: u64,
    /// Number of messages in the consumers' send queues.
    pub queued: u64,
    /// Number of messages that are delivered and not acknowledged.
    pub in_flight: u64,
    /// Number of failed messages that wait for redelivery.
    pub waiting_redelivery: u64,
    /// Number of poison messages that block delivery, including those not read since a restart.
    pub blocked: u64,
    /// Number of messages being copied to the dead-letter topic.
    pub dead_lettering: u64,
    /// Number of consumers with an open stream.
    pub consumers: u64,
    /// Number of consumers that have just subscribed and have not opened a stream yet.
    pub expected: u64,
    /// Number of attached consumers, with or without a stream.
    pub attached: u64,
}

impl DeliveryEngine {
    /// Returns the subscription's statistics, in time linear in the number of consumers.
    pub fn stats(&self, now: Tick) -> DeliveryStats {
        let counts = self.slots.counts();
        let consumers = self.streams.len();
        DeliveryStats {
            backlog: self.progress.backlog(self.tail),
            ready: counts.ready.into(),
            queued: counts.queued.into(),
            in_flight: counts.in_flight.into(),
            waiting_redelivery: (counts.delayed - self.order.waits.delayed_len()).into(),
            blocked: count(self.progress.failure_totals().blocked),
            dead_lettering: counts.dead_lettering.into(),
            consumers: count(consumers),
            expected: count(self.members.live(now).saturating_sub(consumers)),
            attached: count(self.members.len()),
        }
    }

    /// Returns the number of messages that are queued for `consumer` or delivered to it and not
    /// acknowledged.
    pub fn held_by(&self, consumer: ConsumerId) -> u64 {
        self.streams.of(consumer).map_or(0, |stream| stream.held())
    }

    /// Returns the main reason why the subscription is not delivering messages right now.
    pub fn wait_reason(&self, now: Tick) -> WaitReason {
        if self.config.is_paused {
            return WaitReason::Paused;
        }
        if self.progress.backlog(self.tail) == 0 {
            return WaitReason::Drained;
        }
        if !self.members.any_open() {
            return WaitReason::NoConsumer;
        }
        if self.is_discarding() {
            return WaitReason::Fetching;
        }
        if let Some(until) = self.paused_until {
            return WaitReason::RateLimited { in_ms: millis_between(now, until) };
        }
        let counts = self.slots.counts();
        let has_sendable = self.has_sendable();
        let max = self.config.window_max.max(1);
        if has_sendable && self.has_window() && !self.bodies.is_reading() {
            return if self.can_dispatch() {
                WaitReason::Stalled
            } else {
                self.bodies.retry().map_or(WaitReason::ConsumersFull, |retry| {
                    WaitReason::ReadFailing { in_ms: millis_between(now, retry) }
                })
            };
        }
        if has_sendable && !self.has_window() {
            if counts.out() < max && !self.config.is_serial() {
                return WaitReason::DelayedFull { max: self.config.delayed_max };
            }
            // If only poison or delayed messages fill the window, report the more specific reason
            // below.
            if counts.queued + counts.in_flight > 0 {
                return WaitReason::WindowFull { max };
            }
        }
        if self.config.is_ordered {
            return self.ordered_wait_reason(now);
        }
        self.first_message_wait_reason(now, has_sendable)
    }

    /// Returns what an ordered subscription waits for, which is the message in flight or the one at
    /// its cursor.
    fn ordered_wait_reason(&self, now: Tick) -> WaitReason {
        let offset = self.progress.cursor();
        let first = self.slots.find(offset).map(|id| self.slots.get(id));
        let out = self.slots.iter().map(|(_, slot)| slot).find(|slot| slot.state().is_out());
        if let Some(slot) = first.filter(|slot| !slot.is_ready()).or(out) {
            return self.slot_wait_reason(now, slot);
        }
        if first.is_none() && self.progress.tasks().parked(offset).is_some() {
            return self.park_reason(offset);
        }
        if let Some(reason) = self.read_wait_reason(now) {
            return reason;
        }
        match (first, self.deferred.due_at(offset)) {
            (Some(slot), _) => self.slot_wait_reason(now, slot),
            (None, Some(at)) => {
                WaitReason::NotDue { offset, in_ms: at.0.saturating_sub(self.clock.wall_at(now).0) }
            }
            (None, None) if self.is_held_by_state_limit() => WaitReason::StateLimited,
            (None, None) => WaitReason::Stalled,
        }
    }

    fn read_wait_reason(&self, now: Tick) -> Option<WaitReason> {
        match [self.reader.retry(), self.bodies.retry()].into_iter().flatten().min() {
            Some(retry) => Some(WaitReason::ReadFailing { in_ms: millis_between(now, retry) }),
            None if self.is_reading() => Some(WaitReason::Fetching),
            None => None,
        }
    }

    fn first_message_wait_reason(&self, now: Tick, has_sendable: bool) -> WaitReason {
        let counts = self.slots.counts();
        let first = |predicate: &dyn Fn(&Slot) -> bool| {
            self.slots.iter().map(|(_, slot)| slot).find(|slot| predicate(slot))
        };
        let is_blocked = |slot: &Slot| matches!(slot.state(), SlotState::Blocked { .. });
        let is_failing = |slot: &Slot| {
            matches!(slot.state(), SlotState::DeadLettering { .. })
                && self.failed_copies.contains_key(&slot.offset)
        };
        let blocked = if counts.blocked > 0 { first(&is_blocked) } else { None };
        let failing = if self.failed_copies.is_empty() { None } else { first(&is_failing) };
        if !has_sendable && blocked.or(failing).is_none() && self.is_held_by_state_limit() {
            return WaitReason::StateLimited;
        }
        if let Dispatcher::Fair(dispatcher) = &self.dispatcher
            && !has_sendable
            && blocked.or(failing).is_none()
            && let Some(ready) = first(&Slot::is_ready)
            && let Some(limit) = dispatcher.limit(ready.key)
        {
            return WaitReason::KeyLimited { key: dispatcher.key(ready.key), limit };
        }
        let awaits_delivery = self.awaits_delivery();
        let holding = || {
            // A ready message that waits for its key or for its body is not the cause.
            let is_idle = |id, slot: &Slot| {
                has_sendable
                    || awaits_delivery
                    || slot.is_body_requested
                    || self.dispatcher.is_behind(&self.slots, id)
            };
            let mut held = self.slots.iter();
            held.find(|(id, slot)| !slot.is_ready() || !is_idle(*id, slot)).map(|(_, slot)| slot)
        };
        let unmatched = self.first_unmatched();
        let is_older = |slot: &&Slot| unmatched.is_none_or(|(offset, _)| slot.offset < offset);
        if let Some(slot) = blocked.or(failing).or_else(|| holding().filter(is_older)) {
            return self.slot_wait_reason(now, slot);
        }
        if let Some((offset, key)) = unmatched {
            return WaitReason::NoConsumerForKey { key: Arc::clone(key), offset };
        }
        let reason = self.read_wait_reason(now).or_else(|| self.deferred_wait_reason(now));
        reason.unwrap_or(WaitReason::Stalled)
    }

    /// Returns what the scheduled or parked messages are waiting for, or `None` if there are none.
    pub(super) fn deferred_wait_reason(&self, now: Tick) -> Option<WaitReason> {
        let tasks = self.progress.tasks();
        Some(match self.deferred.first() {
            Some(_) if self.deferred.len() >= DEFERRED_MAX => WaitReason::DeferredFull,
            Some((_, offset)) if tasks.parked(offset).is_some() => self.park_reason(offset),
            Some((at, offset)) => {
                WaitReason::NotDue { offset, in_ms: at.0.saturating_sub(self.clock.wall_at(now).0) }
            }
            None => self.park_reason(tasks.saved.parks().next()?.0),
        })
    }

    pub(super) fn park_reason(&self, offset: Offset) -> WaitReason {
        match self.progress.tasks().parked(offset).filter(|_| self.is_waiting(offset)) {
            Some(parked) => {
                WaitReason::WaitingInStep { offset, reason: Arc::clone(&parked.reason) }
            }
            None => WaitReason::Parked { offset },
        }
    }

    fn slot_wait_reason(&self, now: Tick, slot: &Slot) -> WaitReason {
        let offset = slot.offset;
        let consumer = |stream| match stream {
            PULLED => ConsumerId::PULL,
            _ => self.streams.get(stream).map_or(ConsumerId(0), |s| s.consumer),
        };
        match slot.state() {
            SlotState::Ready if self.config.kind == SubscriptionType::KeyShared => {
                WaitReason::NoConsumerForKey { key: self.dispatcher.key(slot.key), offset }
            }
            SlotState::Ready => WaitReason::Stalled,
            SlotState::Queued { stream, .. } => {
                WaitReason::AwaitingDrain { offset, consumer: consumer(stream) }
            }
            SlotState::InFlight { stream, until } => {
                let in_ms = millis_between(now, until);
                WaitReason::AwaitingAck { offset, consumer: consumer(stream), in_ms }
            }
            SlotState::Delayed { until } => {
                let retry = WaitReason::AwaitingRetry { offset, in_ms: millis_between(now, until) };
                self.turn_wait_reason(now, offset).unwrap_or(retry)
            }
            SlotState::Blocked { since } => {
                let for_ms = millis_between(since, now);
                let attempts = slot.attempts;
                let reason = self.progress.attempts(offset).map(|a| a.reason.clone());
                let reason = reason.unwrap_or_default();
                if self.config.kind == SubscriptionType::KeyShared {
                    let key = self.dispatcher.key(slot.key);
                    WaitReason::KeyBlocked { key, offset, for_ms, attempts, reason }
                } else {
                    WaitReason::Blocked { offset, for_ms, attempts, reason }
                }
            }
            SlotState::DeadLettering { retry } => match self.failed_copies.get(&offset) {
                None => WaitReason::DeadLettering { offset },
                Some(failed) => WaitReason::DeadLetterFailing {
                    offset,
                    tries: failed.tries,
                    in_ms: retry.map(|retry| millis_between(now, retry)),
                    error: failed.error.clone(),
                },
            },
        }
    }
}

fn count(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

/// Returns the milliseconds from `from` to `to`, or 0 if `to` is earlier.
fn millis_between(from: Tick, to: Tick) -> u64 {
    to.0.saturating_sub(from.0)
}
