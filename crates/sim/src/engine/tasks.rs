//! What a broker does for a task queue: tasks with attributes, workers, pulls and cancellation.

use super::driver::Driver;
use super::environment::{Receipt, Record};
use super::invariants::Observation;
use danube_core::delivery::records::EndReason;
use danube_core::delivery::{
    ConsumerKind, EngineConfig, EngineEvent, EventOutcome, Extension, PullDemand, Settlement,
};
use danube_core::task::{QueuePolicy, TaskOptions, attribute};
use danube_core::{
    Backoff, ConsumerId, FailurePolicy, Offset, PoisonPolicy, SubscriptionType, WallMs,
};

/// The ack timeout in [`task_config`].
pub const LEASE_MS: u64 = 30_000;
/// The redelivery delay in [`task_config`].
pub const RETRY_MS: u64 = 1_000;
/// Number of log reads after which a consumer's unanswered pull request counts as an invariant
/// violation.
const PULL_READS_MAX: u32 = 1_000;

/// Returns the configuration of a task queue. `settings` lists its policy as `name=value` pairs.
pub fn task_config(kind: SubscriptionType, settings: &str) -> EngineConfig {
    let mut queue = QueuePolicy::default();
    pairs(settings).for_each(|(name, value)| queue.set(name, value).expect("a setting"));
    let policy = FailurePolicy {
        max_redelivery_count: 3,
        ack_timeout_ms: LEASE_MS,
        base_redelivery_delay_ms: RETRY_MS,
        backoff_strategy: Backoff::Fixed,
        poison_policy: PoisonPolicy::Drop,
        ..FailurePolicy::default()
    };
    EngineConfig {
        queue: queue.into(),
        // Keep the body cache small, so that most messages must be read from the log again.
        body_bytes_max: 2_000,
        ..EngineConfig::new(kind, policy, 1_000)
    }
}

/// Returns the parameters of a request to pull `messages` messages, without a limit on bytes.
pub fn pull_demand(messages: u32, lease_ms: u64) -> PullDemand {
    PullDemand { messages, bytes: u32::MAX, lease_ms, ..PullDemand::default() }
}

impl Driver {
    /// Publishes `times` identical tasks. `attributes` lists `name=value` pairs without the
    /// attribute prefix; `in=N` delays delivery by N milliseconds, and `expires=N` discards a task
    /// that has not started by then.
    pub fn publish(&mut self, key: &str, attributes: &str, times: usize) {
        let mut task = TaskOptions { published: WallMs(self.env.wall), ..TaskOptions::default() };
        for (name, value) in pairs(attributes) {
            let at = || (self.env.wall + value.parse::<u64>().expect("milliseconds")).to_string();
            let applied = match name {
                "in" => task.apply_attribute(attribute::DELIVER_AT, &at()),
                "expires" => task.apply_attribute(attribute::EXPIRES_AT, &at()),
                _ => task.apply_attribute(&format!("{}{name}", attribute::PREFIX), value),
            };
            applied.expect("an attribute");
        }
        if task.reorders && !std::mem::replace(&mut self.reorders, true) {
            self.send([EngineEvent::Reorders]);
        }
        if task.expires_at.is_some() && !std::mem::replace(&mut self.uses_expiry, true) {
            self.send([EngineEvent::UsesExpiry]);
        }
        self.append(std::iter::repeat_n(Some(Record { key: key.into(), task }), times));
    }

    /// Connects a worker, which replaces any earlier stream with its ID.
    pub fn join(&mut self, worker: u64, concurrency: u32) {
        let consumer = ConsumerId(worker);
        self.send([EngineEvent::Opened {
            consumer,
            capacity: 1_024,
            kind: ConsumerKind::Worker { concurrency, isolates_suspects: false },
        }]);
    }

    /// Like [`join`](Self::join), for a worker that runs a task alone if it is suspected of
    /// crashing workers.
    pub(super) fn join_isolating(&mut self, worker: u64, concurrency: u32) {
        let consumer = ConsumerId(worker);
        self.send([EngineEvent::Opened {
            consumer,
            capacity: 1_024,
            kind: ConsumerKind::Worker { concurrency, isolates_suspects: true },
        }]);
    }

    pub fn extend(&mut self, receipt: Receipt, by_ms: u64) -> EventOutcome {
        let attempt = Some(receipt.attempt);
        self.send([Settlement::Extend(Extension::By(by_ms)).event(receipt.offset, attempt)])
    }

    /// Cancels the task tree with this root.
    pub fn cancel(&mut self, root: &str) {
        self.env.cancelled.insert(root.into());
        self.send([EngineEvent::Cancelled { root: root.into(), offset: None }]);
    }

    /// Retries a dead task as an operator does. A dead letter is published again, and the broker
    /// reads that copy without its expiry time.
    pub(super) fn retry(&mut self, offset: Offset) {
        let end_reason = self.env.progress.tasks().end_reasons.get(&offset);
        if end_reason != Some(&EndReason::DeadLettered) {
            self.send([EngineEvent::Unblocked { offset }]);
            return;
        }
        let mut copy = self.env.log[offset.0 as usize].clone().expect("a task");
        copy.task.expires_at = None;
        copy.task.published = WallMs(self.env.wall);
        self.append([Some(copy)]);
        self.send([EngineEvent::Replayed { offset }]);
    }

    /// Confirms the pending writes to the dead-letter topic.
    pub(super) fn confirm_dead_letters(&mut self) {
        while let Some(&offset) = self.env.dead_letters.first() {
            self.send([EngineEvent::DeadLettered { offset }]);
        }
    }

    pub(super) fn pull(&mut self, messages: u32, lease_ms: u64, isolates_suspects: bool) {
        self.pull_with(PullDemand { isolates_suspects, ..pull_demand(messages, lease_ms) });
    }

    /// Serves a consumer's pull request as the broker does: retries it after each log read, until
    /// there are messages.
    pub fn pull_with(&mut self, demand: PullDemand) {
        for _ in 0..PULL_READS_MAX {
            let before = self.env.received.len();
            self.step(vec![EngineEvent::Pulled(demand)]);
            let has_leased = self.env.received.len() > before;
            let is_reading = self.engine.is_reading();
            self.send([]);
            if has_leased || self.is_disk_slow {
                return;
            }
            if !is_reading {
                return self.check(Observation::PulledNothing { is_reading });
            }
        }
        self.check(Observation::PulledNothing { is_reading: true });
    }

    /// Restarts from a replica that lacks the leases of the old owner's last pull.
    pub(super) fn fail_over(&mut self, outage_ms: u64) {
        let replicated = self.env.journal.len();
        let mut ledger = self.ledger.clone();
        self.pull(2, LEASE_MS, true);
        // Remember the leases that are lost in the failover, so that later requests can name them.
        // The engine must keep rejecting them as stale.
        ledger.leases = std::mem::take(&mut self.ledger.leases);
        self.ledger = ledger;
        self.restart_losing(self.env.journal.len() - replicated, outage_ms);
    }
}

fn pairs(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split_whitespace().map(|pair| pair.split_once('=').expect("name=value"))
}
