//! The delivery engine of a subscription: dispatch, redelivery and poison message handling for
//! `Exclusive`, `Failover`, `Shared` and `KeyShared`.
//!
//! The engine is a state machine without IO. Its *driver* in the broker feeds it [`EngineEvent`]s,
//! performs the resulting [`EngineEffect`]s, and owns the message bodies, streams and clock. The
//! subscription types differ only in how [`members`] picks a consumer and how the [`dispatcher`]
//! picks a message.
//!
//! Terms:
//! - A message is *finished*, or *settled*, once it is acked, dead-lettered, dropped, skipped,
//!   purged or cancelled. Until then it is *pending*.
//! - The *window* limits unacknowledged messages (`max_unacked_messages`).
//! - The *look-ahead* (read-ahead limit) limits the pending messages that have been read from the
//!   log. The in-memory state of each is its *slot*.
//!
//! Modules:
//! - Message states and timeouts: [`slot`], [`timers`], [`clock`], [`poison`].
//! - Reading the log: [`fetch`], [`bodies`], [`state_limit`], [`unattended`], [`known_waits`],
//!   [`left`].
//! - Keys and their consumers: [`per_key`], [`owners`], [`ring`], [`filter_map`], [`key_index`].
//! - Event handlers: [`settlement`] and the `on_*` modules.
//! - Journaled state: [`progress`], [`records`], [`finished_ranges`], [`notes`], [`ack_records`].
//! - Tasks: [`lease`], [`pull`], [`late_receipt`], [`deferred`], [`dedup`], [`fair`], [`expiry`],
//!   [`lease_epochs`], [`lease_token`], [`lease_offer`], [`lineages`], [`fifo_groups`].
//! - Durable steps and output: [`task_log`].
//! - Order, and who is blamed for a lost consumer: [`order`], [`turn`], [`blame`], [`suspects`].
//! - Diagnostics: [`wait_reason`], [`stall`], [`failing`], [`task_status`], [`true_status`],
//!   [`depth`], [`survey`], [`holdup`].
//!
//! Invariant: every finished message and every counted failure is journaled. A step takes time
//! logarithmic in the number of tracked messages, except for cancellations and changes of policy.
//! A consumer that joins or leaves costs time in proportion to the keys and messages that move.

mod ack_records;
mod attempt_notice;
mod blame;
mod bodies;
mod clock;
mod consumer_kind;
mod dedup;
mod deferred;
mod depth;
mod dispatcher;
mod effect;
mod ended_counts;
mod event;
mod expiry;
mod failing;
mod fair;
mod fetch;
mod fifo_groups;
mod filter_map;
mod finished_ranges;
pub mod glob;
pub mod history;
mod hold;
mod holdup;
mod in_hand;
mod index;
mod interruption;
mod key_index;
mod known_waits;
mod late_receipt;
mod lease;
mod lease_epochs;
mod lease_offer;
mod lease_receipt;
mod lease_token;
mod left;
mod lineages;
mod list;
pub mod members;
pub mod notes;
mod on_ack;
mod on_change;
mod on_clock;
mod on_command;
mod on_deadline;
mod on_deferral;
mod on_discard;
mod on_extend;
mod on_handover;
mod on_log;
mod on_members;
mod on_nack;
mod on_stream;
mod on_task;
mod order;
mod overdue;
mod owners;
mod per_key;
mod poison;
pub mod progress;
mod pull;
pub mod records;
pub mod ring;
mod settlement;
mod slot;
mod stall;
mod state_limit;
mod stream;
mod survey;
mod suspects;
pub mod task_log;
mod task_scan;
mod task_status;
#[cfg(test)]
mod tests;
mod timers;
mod true_status;
mod turn;
mod unattended;
mod wait_reason;
mod worker_retry;

pub use ack_records::AckRecording;
pub use attempt_notice::AttemptNotice;
pub use blame::ISOLATION_MS_MAX;
pub use bodies::SHORT_MEMORY_BYTES;
pub use consumer_kind::ConsumerKind;
pub use depth::{Depth, DepthCount};
pub use effect::{DeliveryNotice, EngineEffect};
pub use event::{AttemptId, EngineEvent, EventOutcome, FetchedMessage};
pub use failing::{FAILING_LEN_MAX, FailingMessage};
pub use fair::KeyLimit;
pub use fetch::LOOKAHEAD_MAX;
pub use holdup::{Holdup, HoldupCause, HoldupScope};
pub use known_waits::MANY_WAITS;
pub use lease::RECONNECT_GRACE_MS_MAX;
pub use lease_offer::{LeaseOffer, TakenOffer, WaitingPull};
pub use lease_receipt::LeaseReceipt;
pub use lease_token::LeaseToken;
pub use members::{ConsumerPick, ConsumerSet, ExclusiveConflict};
pub use on_deadline::PAUSE_MS_MIN;
pub use on_discard::OutcomeRecords;
pub use on_log::NoDraft;
pub use on_nack::REASON_LEN_MAX;
pub use overdue::OverdueHandler;
pub use progress::{Attempts, Progress, ProgressRecord, ProgressStep};
pub use pull::{PULLED_LEASES_MAX, PullDemand, REQUESTED_LEASES_MAX};
pub use settlement::{
    AcceptedDelivery, Extension, ParkOptions, RetryDelay, Settlement, TaskHeartbeat,
};
pub use stall::OVERDUE_MS;
pub use state_limit::StateLimit;
pub use survey::Survey;
pub use suspects::{AttemptTerms, RECENT_DEATH_MS, STANDBY_DEATHS_MAX};
pub use task_scan::{InputFilter, ScannedTasks, TaskFilter, TaskScan};
pub use task_status::{TaskDeliveryStatus, TaskPhase};
pub use timers::DELAYED_MAX;
pub use true_status::{MissingOffsets, RunnerRank};
pub use wait_reason::{DeliveryStats, OverdueOperation, WaitReason};

use crate::clock::{BrokerTime, FollowedJumps};
use crate::ids::{ConsumerId, Offset, Tick, WallMs};
use crate::lazy_box::LazyBox;
use crate::policy::{FailurePolicy, SubscriptionType};
use crate::rate::RateLimit;
use crate::task::{DiscardReason, QueuePolicy};
use blame::Blame;
use bodies::BodyCache;
use clock::{EngineClock, SeenJumps};
use dedup::DedupExpiries;
use deferred::DeferredMessages;
use dispatcher::{DispatchDecision, Dispatcher};
use expiry::Expiries;
use fetch::ReadAhead;
use finished_ranges::FinishedRanges;
use late_receipt::LateReceipts;
use lease_epochs::LeaseEpochs;
use lineages::Lineages;
use order::Order;
use poison::DeadLetterFailure;
use records::TaskStep;
use slot::{SlotId, SlotState, Slots, StreamId};
use std::collections::BTreeMap;
use std::sync::Arc;
use stream::{ConsumerStream, ConsumerStreams, SendEntry};
use timers::SlotTimers;
use unattended::UnattendedReads;

/// Default memory budget for the cached message bodies of one subscription, in bytes.
pub const BODY_BYTES_MAX: u64 = 16 << 20;

/// The settings of a subscription's delivery engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineConfig {
    /// The subscription type, which never changes.
    pub kind: SubscriptionType,
    pub policy: FailurePolicy,
    /// Whether an operator has set `policy`, so that the retry options of workers do not apply.
    pub has_own_policy: bool,
    /// `max_unacked_messages`: the maximum number of messages that are queued for sending, in
    /// flight, blocked or being dead-lettered. 0 is treated as 1.
    pub window_max: u32,
    /// Read-ahead limit: the maximum number of messages that have been read from the log and are
    /// still pending, excluding those waiting for redelivery; 0 is treated as 1.
    pub lookahead_max: u32,
    /// Maximum number of messages that may wait for redelivery without counting against the limit
    /// on unacknowledged messages (`window_max`).
    pub delayed_max: u32,
    /// Memory budget for cached message bodies, in bytes. Bodies not needed soon are evicted to
    /// stay within it.
    pub body_bytes_max: u64,
    /// The topic's settings for task scheduling, deduplication and leases.
    pub queue: Arc<QueuePolicy>,
    pub outcome_records: OutcomeRecords,
    /// Whether an operator has paused delivery. Only dispatch stops: the log is still read, timers
    /// run, and consumers keep and settle what they have received.
    pub is_paused: bool,
    /// How far the reading of new messages is restricted because the namespace has exceeded its
    /// memory limit.
    pub state_limit: StateLimit,
    /// With at least this many delayed or parked tasks, a restarted engine does not read their
    /// messages until their waits end. This needs extra journal records.
    pub many_waits: u32,
    /// Whether this is the subscription of an SQS queue. It uses SQS's redelivery order once a pull
    /// request has [asked for batches](PullDemand::batches_keys), as every SQS receive does.
    pub is_sqs: bool,
    /// Whether only one message is in flight at a time, in offset order, also across retries.
    pub is_ordered: bool,
    /// Whether the subscription keeps the order of an audit log: also with a consumer that cannot
    /// give back its buffer, and behind a message that is parked or not due. A `Shared` one must be
    /// ordered too.
    pub is_audit_log: bool,
}

impl EngineConfig {
    /// Creates a configuration with the default read-ahead and memory limits.
    pub fn new(kind: SubscriptionType, policy: FailurePolicy, window_max: u32) -> EngineConfig {
        let mut config = EngineConfig {
            kind,
            policy,
            has_own_policy: false,
            window_max,
            lookahead_max: 0,
            delayed_max: DELAYED_MAX,
            body_bytes_max: BODY_BYTES_MAX,
            queue: Arc::default(),
            outcome_records: OutcomeRecords::Rare,
            is_paused: false,
            state_limit: StateLimit::None,
            many_waits: MANY_WAITS,
            is_sqs: false,
            is_ordered: false,
            is_audit_log: false,
        };
        config.set_window(window_max);
        config
    }

    /// Returns whether a failed message holds up the later ones of its partition or key.
    pub fn keeps_order(&self) -> bool {
        self.is_ordered || self.kind != SubscriptionType::Shared
    }

    /// Returns whether only one message is unfinished at a time. This is the case in an ordered
    /// subscription, and with one active consumer and a window of 1.
    pub fn is_serial(&self) -> bool {
        let has_one_consumer =
            matches!(self.kind, SubscriptionType::Exclusive | SubscriptionType::Failover);
        self.is_ordered || (has_one_consumer && self.window_max <= 1)
    }

    fn are_many_waits(&self, count: usize) -> bool {
        count >= self.many_waits as usize
    }

    /// Sets the limit on unacknowledged messages, and raises the read-ahead limit if it is too
    /// small for it.
    fn set_window(&mut self, window_max: u32) {
        self.window_max = window_max;
        let lookahead_min = match self.kind {
            SubscriptionType::KeyShared => LOOKAHEAD_MAX,
            // One window in flight and one ready to follow it.
            _ => window_max.saturating_mul(2),
        };
        self.lookahead_max = self.lookahead_max.max(lookahead_min);
    }
}

/// The delivery state machine of one subscription on one topic partition.
#[derive(Debug, Clone)]
pub struct DeliveryEngine {
    config: EngineConfig,
    progress: Progress,
    /// The offset after the last message in the log.
    tail: Offset,
    members: ConsumerSet,
    streams: ConsumerStreams,
    slots: Slots,
    timers: SlotTimers,
    dispatcher: Dispatcher,
    reader: ReadAhead,
    bodies: BodyCache,
    failed_copies: LazyBox<BTreeMap<Offset, DeadLetterFailure>>,
    finished: FinishedRanges,
    /// The number of seeks so far. Acks and nacks of deliveries made before the last seek are
    /// rejected.
    epoch: u32,
    /// Messages below this offset may have been delivered before the broker last restarted, so acks
    /// for them are accepted. Reset to 0 by a seek.
    maybe_delivered_end: Offset,
    /// The last unique number (ticket) given to an entry in a consumer's send queue.
    tickets: u64,
    /// Streams of prefetching clients that were left with no message in flight during the current
    /// engine step. The ack timeout of each one's next buffered message must start.
    idle_streams: LazyBox<Vec<StreamId>>,
    /// Whether the current engine step has requeued a message that has no redeliveries left.
    has_released_exhausted: bool,
    /// The dispatch rate limit, in messages per second.
    rate: RateLimit,
    /// When dispatch may continue, if the rate limit is holding back a message.
    paused_until: Option<Tick>,
    clock: EngineClock,
    /// The offset after the last message in the log when the engine started. Reset to 0 by a seek.
    first_tail: Offset,
    /// Fair scheduling delivers nothing until the log has been read up to this offset, so that it
    /// knows the priorities of the whole backlog.
    catch_up_end: Offset,
    /// Messages below this offset may have been acknowledged before a seek went back over them.
    rewound_end: Offset,
    lease_epochs: LeaseEpochs,
    /// A lease that was journaled in advance, together with its message's publish. It is kept here
    /// until the message is dispatched.
    written_offer: Option<Box<TakenOffer>>,
    /// Whether deliveries to prefetching clients are journaled as leases; see
    /// [`EngineEvent::UsesLeases`].
    uses_leases: bool,
    /// Until this time, a recently lost worker or expired lease makes each task on its last retry
    /// run alone in its worker process. Not persisted.
    death_is_recent_until: Tick,
    /// Whether the start and end of each attempt is reported.
    reports_attempts: bool,
    unattended: UnattendedReads,
    /// What the pull of the current step still asks for.
    pull: PullDemand,
    late_receipts: LateReceipts,
    deferred: LazyBox<DeferredMessages>,
    /// Set once the topic has had a task with an expiry time.
    expiries: Option<Box<Expiries>>,
    lineages: LazyBox<Lineages>,
    dedup_expiries: DedupExpiries,
    seen_jumps: Option<Box<SeenJumps>>,
    order: LazyBox<Order>,
    blame: LazyBox<Blame>,
}

// Every loaded subscription pays for this size. Rarely used state belongs in a `LazyBox`.
const _: () = assert!(size_of::<DeliveryEngine>() <= 1024);

impl DeliveryEngine {
    /// Creates a delivery engine that resumes from the persisted `progress`, in a log whose end
    /// offset is `tail`. It has no consumers and does nothing until it receives its first event.
    pub fn new(config: EngineConfig, progress: Progress, tail: Offset) -> DeliveryEngine {
        DeliveryEngine {
            dispatcher: Dispatcher::new(config.kind),
            reader: ReadAhead::at(progress.cursor()),
            maybe_delivered_end: maybe_delivered_end(&progress, config.lookahead_max).min(tail),
            dedup_expiries: DedupExpiries::of(&progress),
            config,
            progress,
            tail,
            members: ConsumerSet::default(),
            streams: ConsumerStreams::default(),
            slots: Slots::default(),
            timers: SlotTimers::default(),
            bodies: BodyCache::default(),
            failed_copies: LazyBox::default(),
            finished: FinishedRanges::default(),
            epoch: 0,
            tickets: 0,
            idle_streams: LazyBox::default(),
            has_released_exhausted: false,
            rate: RateLimit::new(0),
            paused_until: None,
            clock: EngineClock::default(),
            first_tail: tail,
            catch_up_end: Offset(0),
            rewound_end: Offset(0),
            lease_epochs: LeaseEpochs::default(),
            written_offer: None,
            uses_leases: false,
            death_is_recent_until: Tick(0),
            reports_attempts: false,
            unattended: UnattendedReads::default(),
            pull: PullDemand::default(),
            late_receipts: LateReceipts::default(),
            deferred: LazyBox::default(),
            expiries: None,
            seen_jumps: None,
            lineages: LazyBox::default(),
            order: LazyBox::default(),
            blame: LazyBox::default(),
        }
    }

    /// Sets the engine's wall-clock time, since it has no clock of its own. Call it before the
    /// first event and before each [`EngineEvent::Deadline`].
    pub fn set_clock(&mut self, now: Tick, wall: WallMs) {
        self.clock.set(now, wall);
    }

    /// Like [`set_clock`](Self::set_clock), for a time that may have jumped.
    #[inline]
    pub fn set_time(&mut self, now: Tick, time: &BrokerTime) {
        self.clock.set(now, time.wall);
        if let Some(jumps) = time.jumps
            && jumps != self.jumps()
        {
            self.on_jumps_changed(now, jumps);
        }
    }

    /// Returns whether tasks with an expiry time need their [`stored`] time.
    ///
    /// [`stored`]: crate::task::TaskOptions::stored
    pub fn has_seen_jump(&self) -> bool {
        self.seen_jumps.is_some()
    }

    fn jumps(&self) -> FollowedJumps {
        self.seen_jumps.as_ref().map(|seen| seen.jumps).unwrap_or_default()
    }

    /// Handles one event and appends the resulting effects to `out`. `now` must never decrease.
    pub fn step(
        &mut self,
        now: Tick,
        event: EngineEvent,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        let mut outcome = EventOutcome::Unchanged;
        self.step_all(now, std::iter::once(event), |result| outcome = result, out);
        outcome
    }

    /// Handles a batch of events and passes the outcome of each to `on_outcome`. Unlike repeated
    /// calls of [`step`](Self::step), it dispatches and fetches only once, after the last event.
    pub fn step_all(
        &mut self,
        now: Tick,
        events: impl IntoIterator<Item = EngineEvent>,
        mut on_outcome: impl FnMut(EventOutcome),
        out: &mut Vec<EngineEffect>,
    ) {
        if self.clock.start(now) {
            self.restore_leases(now);
        }
        self.move_parks(out);
        for event in events {
            on_outcome(self.handle_event(now, event, out));
            if std::mem::take(&mut self.has_released_exhausted) {
                self.apply_policy_to_released(now, out);
            }
        }
        while let Some(number) = self.idle_streams.allocated_mut().and_then(Vec::pop) {
            self.start_next_prefetched(now, number, out);
        }
        // Journal the finished offsets before the deliveries that they make possible.
        self.finished.record(out);
        self.pass_known_waits();
        self.end_isolations(now);
        self.dispatch(now, out);
        self.finished.record(out);
        self.make_room(out);
        self.evict_newest(out);
        self.recall(now);
        self.read_bodies(now, out);
        self.fetch(now, out);
        if self.pull.messages > 0 {
            self.set_pull_demand(PullDemand::default());
        }
    }

    fn handle_event(
        &mut self,
        now: Tick,
        event: EngineEvent,
        out: &mut Vec<EngineEffect>,
    ) -> EventOutcome {
        match event {
            EngineEvent::Tail { next } => self.tail = self.tail.max(next),
            EngineEvent::Gap { first, end } => self.on_gap(first, end),
            EngineEvent::Fetched { items, next } => self.on_fetched(now, items, next, out),
            EngineEvent::FetchFailed => self.reader.failed(now),
            EngineEvent::Refetched { from, items, next } => {
                self.on_refetched(now, from, items, next, out);
            }
            EngineEvent::RefetchFailed { from } => self.refetch_failed(now, from),
            EngineEvent::Attached { consumer, key_filters } => {
                self.on_attached(now, consumer, key_filters);
            }
            EngineEvent::Opened { consumer, capacity, kind } => {
                self.on_opened(now, consumer, capacity, kind, out)
            }
            EngineEvent::Pulled(demand) => self.on_pulled(now, demand, out),
            EngineEvent::LeadWasBehind { consumer } => self.on_lead_was_behind(consumer),
            EngineEvent::WorkerBusy { consumer } => self.on_worker_busy(consumer, out),
            EngineEvent::AwaitsCredit { consumer } => self.on_awaits_credit(consumer, out),
            EngineEvent::LeasesReclaimed { consumer } => self.on_reclaimed(consumer, out),
            EngineEvent::Drained { consumer, count } => self.on_drained(now, consumer, count, out),
            EngineEvent::Closed { consumer, clean } => self.on_closed(now, consumer, clean, out),
            EngineEvent::Detached { consumer } => self.on_detached(now, consumer, out),
            EngineEvent::Abandoned { consumer } => self.on_abandoned(consumer),
            EngineEvent::OfferWritten(taken) => self.on_offer_written(taken, out),
            EngineEvent::OfferEnded { offset } => self.on_offer_ended(offset, out),
            EngineEvent::Held { offset, token } => self.on_held(offset, token, out),
            EngineEvent::Authenticated { consumer, token } => {
                self.on_authenticated(consumer, token, out)
            }
            EngineEvent::Settled { offset, attempt, settlement } => {
                return self.on_settled(now, offset, attempt, settlement, out);
            }
            EngineEvent::Resumed { offset, answer } => return self.on_resumed(offset, answer, out),
            EngineEvent::Noted { offset, notes, bytes_elsewhere } => {
                self.on_noted(offset, &notes, bytes_elsewhere, out);
            }
            EngineEvent::Logged(draft) => return self.on_logged(&draft, out),
            EngineEvent::OutputCopied(copy) => return self.on_output_copied(&copy, out),
            EngineEvent::LogRewritten(rewrite) => return self.on_log_rewritten(&rewrite, out),
            EngineEvent::LogInherited { offset, log } => self.on_log_inherited(offset, *log, out),
            EngineEvent::FirstLog { offset, log } => self.on_first_log(offset, *log, out),
            EngineEvent::HandedOver { offset, head } => {
                return self.on_handed_over(offset, head, out);
            }
            EngineEvent::SpawnEnded(id) => self.record(TaskStep::Spawning(id, None).into(), out),
            EngineEvent::SpawnCopied { id, from, to } => {
                return self.on_spawn_copied(id, from, to, out);
            }
            EngineEvent::DeferralCopied { id, from, to } => {
                return self.on_deferral_copied(id, from, to, out);
            }
            EngineEvent::DeferralNumbered { id, spawn } => {
                self.on_deferral_numbered(id, spawn, out)
            }
            EngineEvent::CancellationPassedOn { offset } => {
                self.record(TaskStep::Cancelling(offset, None).into(), out);
            }
            EngineEvent::Unblocked { offset } => return self.on_unblocked(offset, out),
            EngineEvent::Skipped { offset } => return self.on_skipped(offset, out),
            EngineEvent::DeadLetterRequested { offset } => {
                return self.on_dead_letter_requested(now, offset, out);
            }
            EngineEvent::Replayed { offset } => self.on_replayed(offset, out),
            EngineEvent::Cancelled { root, offset } => self.on_cancelled(&root, offset, out),
            EngineEvent::Reorders => self.on_reorders(out),
            EngineEvent::UsesLeases => self.on_uses_leases(now, out),
            EngineEvent::QueueChanged(policy) => self.on_queue_changed(policy),
            EngineEvent::DeadLettered { offset } => self.on_dead_lettered(offset, out),
            EngineEvent::DeadLetterFailed { offset, reason } => {
                self.on_dead_letter_failed(now, offset, reason, out);
            }
            EngineEvent::PolicyChanged(policy) => self.on_policy_changed(now, policy, out),
            EngineEvent::PolicyOwnerChanged { policy, has_own_policy } => {
                self.config.has_own_policy = has_own_policy;
                self.on_policy_changed(now, *policy, out);
            }
            EngineEvent::RetryDeclared { consumer, retry } => {
                self.on_retry_declared(consumer, retry);
            }
            EngineEvent::WindowChanged(window_max) => self.config.set_window(window_max),
            EngineEvent::RateChanged(per_second) => self.rate.set(per_second),
            EngineEvent::PauseChanged { is_paused } => self.config.is_paused = is_paused,
            EngineEvent::OrderChanged { is_ordered } => self.on_order_changed(is_ordered, out),
            EngineEvent::Stopping => self.on_stopping(out),
            EngineEvent::AuditLogChanged { is_audit_log } => {
                self.on_audit_log_changed(is_audit_log, out)
            }
            EngineEvent::PartitionsCaughtUp { offsets } => self.on_partitions_caught_up(&offsets),
            EngineEvent::Withdrawn => self.on_withdrawn(out),
            EngineEvent::UsesExpiry => _ = self.expiries.get_or_insert_default(),
            EngineEvent::MemoryChanged { is_short } => self.on_memory_changed(is_short, out),
            EngineEvent::StateLimitChanged(limit) => self.config.state_limit = limit,
            EngineEvent::BodiesReclaimed => self.on_bodies_reclaimed(out),
            EngineEvent::Seek { to } => self.on_seek(to, out),
            EngineEvent::Purged { to } => self.on_purged(to, out),
            EngineEvent::Outlived { to } => self.discard_below(to, DiscardReason::TooOld, out),
            EngineEvent::OutlivedInDoubt { to } => self.on_outlived_in_doubt(to, out),
            EngineEvent::Slept { ms } => self.on_slept(now, ms),
            EngineEvent::Lost { first, end } => self.on_lost(first, end, out),
            EngineEvent::Forgotten { below } => self.on_forgotten(below, out),
            EngineEvent::Deadline => self.on_deadline(now, out),
            EngineEvent::BrokerPaused => self.on_broker_paused(now),
        }
        EventOutcome::Applied
    }

    /// Returns when the engine's next timer expires. The broker must send [`EngineEvent::Deadline`]
    /// at that time, and query it again after every event.
    pub fn next_deadline(&self) -> Option<Tick> {
        let mut next = Tick::earlier(self.timers.next(), self.paused_until);
        next = Tick::earlier(next, self.reader.retry());
        next = Tick::earlier(next, self.bodies.retry());
        next = Tick::earlier(next, self.deferred.timer);
        if self.blame.is_allocated() {
            next = Tick::earlier(next, self.blame.next_lapse());
        }
        if let Dispatcher::Fair(dispatcher) = &self.dispatcher {
            next = Tick::earlier(next, dispatcher.next_timer());
        }
        if let Some(expiries) = &self.expiries {
            next = Tick::earlier(next, expiries.timer);
        }
        next
    }

    /// Checks whether `consumer` may attach to the subscription.
    ///
    /// # Errors
    /// Returns [`ExclusiveConflict`] if the subscription is `Exclusive` and another consumer is
    /// live.
    pub fn admits(&self, now: Tick, consumer: ConsumerId) -> Result<(), ExclusiveConflict> {
        self.members.admits(self.config.kind, now, consumer)
    }

    /// Returns whether any consumer has an open stream, or has just subscribed and may still open
    /// one.
    pub fn has_live_consumers(&self, now: Tick) -> bool {
        self.members.has_live(now)
    }

    pub fn members(&self) -> &ConsumerSet {
        &self.members
    }

    /// Returns the end of the log, as far as the engine has been told of it.
    pub fn tail(&self) -> Offset {
        self.tail
    }

    /// Returns whether the message at `offset` has been read, and is neither deferred nor finished.
    pub fn is_tracked(&self, offset: Offset) -> bool {
        self.slots.find(offset).is_some()
    }

    pub fn config(&self) -> &EngineConfig {
        &self.config
    }

    /// Returns a counter that each seek increments. Acks and nacks that carry an earlier value are
    /// rejected.
    pub fn epoch(&self) -> u32 {
        self.epoch
    }

    /// Returns the subscription's durable state: its cursor, the acknowledged ranges beyond the
    /// cursor, and failed attempts.
    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Sends messages to consumers until none is eligible, no consumer has capacity, or the rate
    /// limit or the limit on unacknowledged messages is reached.
    fn dispatch(&mut self, now: Tick, out: &mut Vec<EngineEffect>) {
        self.paused_until = None;
        self.discard_expired(now, out);
        self.prune_recalled();
        let is_catching_up = self.is_catching_up();
        if let Dispatcher::Fair(dispatcher) = &mut self.dispatcher {
            dispatcher.wake(now, is_catching_up || self.slots.counts().blocked > 0);
        }
        if self.config.is_paused || self.is_discarding() {
            return;
        }
        while self.has_window() && self.order_allows_dispatch() {
            let wait_ms = self.rate.wait_ms(now);
            if wait_ms > 0 {
                // Set a timer only if the rate limit is the sole obstacle.
                self.paused_until = self.can_dispatch().then(|| now.after_ms(wait_ms));
                return;
            }
            let decision = self.dispatcher.next(&self.slots, &mut self.members, &self.streams);
            if let DispatchDecision::Send(id, _) | DispatchDecision::Read(id) = decision
                && self.order_allows(id)
                && self.delay_if_waiting(id, out)
            {
                continue;
            }
            if let DispatchDecision::Send(id, _) = decision {
                if !self.order_allows(id) {
                    return;
                }
                self.resume_deferrals(id, out);
                if let Some(deferred) = self.deferred.allocated_mut() {
                    deferred.rechecks.count_delivery();
                }
            }
            match decision {
                DispatchDecision::Send(id, ConsumerId::PULL) => self.deliver_pulled(now, id, out),
                DispatchDecision::Send(id, consumer) => self.deliver(now, id, consumer, out),
                DispatchDecision::Unmatched(id) if self.skips_unmatched() => {
                    self.skip_unmatched(self.slots.get(id).offset, out);
                }
                DispatchDecision::Unmatched(_) => {}
                // An earlier message may still be unread, so drop this one from memory. The fetch
                // that reaches it adds it again, in offset order.
                DispatchDecision::Read(id) if self.may_overtake_unread(id) => {
                    self.untrack_ready(id, out)
                }
                DispatchDecision::Read(id) => {
                    self.request_next_bodies(id);
                    self.request_batch_bodies(id, self.pull.messages);
                }
                DispatchDecision::Wait => return,
            }
        }
    }

    fn deliver(
        &mut self,
        now: Tick,
        id: SlotId,
        consumer: ConsumerId,
        out: &mut Vec<EngineEffect>,
    ) {
        let number = self.streams.number(consumer).expect("the dispatcher picks only open streams");
        if !self.admit_to_buffer(now, id, number) {
            return;
        }
        let is_durable = self.written_offer.is_some()
            && self.grant_offered_lease(now, id, consumer, out).is_some();
        let declared = self.streams.get(number).map(ConsumerStream::retry).unwrap_or_default();
        let slot = self.slots.get(id);
        self.record_retry(slot.offset, slot.attempts, declared, out);
        self.tickets += 1;
        self.rate.take(1);
        let ticket = self.tickets;
        self.transition(id, SlotState::Queued { stream: number, ticket });
        if let Some(stream) = self.streams.get_mut(number) {
            let len = self.slots.get(id).len;
            stream.push(SendEntry { id, ticket, len });
            self.bodies.queued_bytes += u64::from(len);
            if !stream.has_capacity() {
                self.dispatcher.capacity_changed(number, false);
            }
            if stream.concurrency.is_some() || (self.uses_leases && stream.prefetched.is_some()) {
                stream.unrenewed_leases.remove(&self.slots.get(id).offset);
                let isolates_suspects = stream.isolates_suspects;
                if !is_durable {
                    self.grant_lease(now, id, out);
                }
                if isolates_suspects {
                    let slot = self.slots.get(id);
                    self.isolate_if_suspect(now, slot.offset, slot.attempts.saturating_add(1), out);
                }
            }
        }
        let slot = self.slots.get(id);
        let offset = slot.offset;
        let attempt = slot.attempts.saturating_add(1);
        out.push(EngineEffect::Deliver { consumer, offset, attempt, ticket });
        if is_durable {
            out.push(EngineEffect::LeaseIsDurable { consumer, offset });
        }
        self.evict_sent(id, out);
    }

    /// Changes a message's state, and updates the dispatcher, timers and stream counters to match.
    fn transition(&mut self, id: SlotId, next: SlotState) {
        let before = self.slots.get(id).state();
        if before == SlotState::Ready && next != SlotState::Ready {
            self.dispatcher.take(&mut self.slots, id);
        }
        self.end_in_flight(before);
        if let Some(blame) = self.blame.allocated_mut()
            && !matches!(next, SlotState::InFlight { .. })
        {
            blame.end_delivery(self.slots.get(id).offset);
        }
        self.timers.stop(&mut self.slots, id);
        self.slots.set(id, next);
        self.timers.start(&mut self.slots, id);
        if let SlotState::InFlight { stream: number, .. } = next
            && let Some(stream) = self.streams.get_mut(number)
        {
            stream.start(&self.slots, number, id);
            if stream.concurrency.is_some() {
                self.dispatcher.capacity_changed(number, stream.has_capacity());
            }
        }
        if let Dispatcher::Fair(dispatcher) = &mut self.dispatcher
            && before.is_out() != next.is_out()
        {
            dispatcher.set_out(self.slots.get(id).key, next.is_out());
        }
        if before != SlotState::Ready && next == SlotState::Ready {
            let was_delayed = matches!(before, SlotState::Delayed { .. });
            let since = match before {
                SlotState::Delayed { until } => self.clock.wall_at(until).min(self.clock.wall()),
                _ => self.clock.wall(),
            };
            self.slots.get_mut(id).set_ready_since(since);
            self.dispatcher.requeue(&mut self.slots, id, was_delayed);
        }
        if !next.is_out() && (next != SlotState::Ready || self.slots.get(id).attempts > 0) {
            self.dispatcher.mark_failed(&self.slots, id);
        }
        if matches!(before, SlotState::Delayed { .. })
            && let Some(order) = self.order.allocated_mut()
        {
            order.waits.end_delay(self.slots.get(id).offset);
        }
        let stops_partition = self.stops_partition(next);
        if stops_partition || self.stops_partition(before) {
            self.dispatcher.set_blocked(self.slots.get(id).offset, stops_partition);
        }
    }

    fn end_in_flight(&mut self, state: SlotState) {
        if let SlotState::InFlight { stream: number, .. } = state
            && let Some(stream) = self.streams.get_mut(number)
        {
            stream.in_flight -= 1;
            if stream.concurrency.is_some() {
                self.dispatcher.capacity_changed(number, stream.has_capacity());
            }
            if stream.in_flight == 0 && stream.prefetched.is_some() {
                self.idle_streams.push(number);
            }
        }
    }

    /// Cancels a message's send queue entry, if it has one.
    fn cancel_queued(&mut self, id: SlotId, out: &mut Vec<EngineEffect>) {
        if let SlotState::Queued { stream, ticket } = self.slots.get(id).state()
            && let Some(stream) = self.streams.get(stream)
        {
            out.push(EngineEffect::CancelQueued { consumer: stream.consumer, ticket });
        }
    }

    /// Removes a message from the engine's memory and drops its cached body. The cursor does not
    /// move, so the message can be read from the log again.
    fn untrack(&mut self, id: SlotId, out: &mut Vec<EngineEffect>) {
        self.cancel_queued(id, out);
        self.note_untracked(id);
        self.dispatcher.remove(&mut self.slots, id);
        self.timers.stop(&mut self.slots, id);
        let slot = self.slots.remove(id);
        self.bodies.requested -= u32::from(slot.is_body_requested);
        self.end_in_flight(slot.state());
        if let Some(blame) = self.blame.allocated_mut() {
            blame.forget(slot.offset);
        }
        if let Some(order) = self.order.allocated_mut() {
            order.waits.forget(slot.offset);
        }
        if !self.failed_copies.is_empty() {
            self.failed_copies.remove(&slot.offset);
        }
        if slot.has_body {
            self.bodies.bytes -= u64::from(slot.len);
            out.push(EngineEffect::Release { offset: slot.offset });
        }
    }

    /// Settles a message for good, whatever its delivery state: removes it from memory and lets the
    /// cursor pass it.
    fn finish(&mut self, id: SlotId, out: &mut Vec<EngineEffect>) {
        let offset = self.slots.get(id).offset;
        self.untrack(id, out);
        self.finish_range(offset, offset.next(), out);
    }

    /// Marks the offsets `first..end` as settled, so that they are never delivered again. Adjacent
    /// ranges from one engine step are merged into one journal record.
    fn finish_range(&mut self, first: Offset, end: Offset, out: &mut Vec<EngineEffect>) {
        // Close any open step logs of these tasks with the outcome `Done`. If a task ended without
        // an ack, its log is already closed.
        if self.progress.tasks().logs.is_allocated() {
            self.end_logs(first, end, task_log::ParentEnd::Done, out);
        }
        self.progress.apply(&ProgressStep::Finished { first, end });
        if let Some(lineages) = self.lineages.allocated_mut() {
            lineages.finish(first, end);
        }
        self.late_receipts.finish(first, end);
        if let Some(deferred) = self.deferred.allocated_mut() {
            deferred.finish(first, end);
        }
        if let Some(expiries) = &mut self.expiries {
            expiries.finish(first, end);
        }
        self.finished.add(first, end, out);
    }

    /// Applies a change to the subscription's durable state and writes it to the journal. To mark
    /// offsets as settled, use `finish_range` instead.
    fn record(&mut self, step: ProgressStep, out: &mut Vec<EngineEffect>) {
        self.progress.apply(&step);
        out.push(EngineEffect::Record(step));
    }
}

/// Returns the offset below which messages may have been delivered before a restart. From the
/// cursor, it allows for `lookahead_max` pending messages plus those that were waiting for
/// redelivery or parked.
fn maybe_delivered_end(progress: &Progress, lookahead_max: u32) -> Offset {
    let delayed = progress.failure_totals().delayed + progress.tasks().saved.len();
    let mut end = progress.cursor().plus(u64::from(lookahead_max) + delayed as u64);
    for (first, finished_end) in progress.finished_above_cursor() {
        if end <= first {
            break;
        }
        end = end.plus(finished_end.0 - first.0);
    }
    end
}
