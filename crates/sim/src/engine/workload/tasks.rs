//! Random runs of a task queue. They include workers that freeze, crash or use each other's leases,
//! a slow disk, pull requests, leases journaled with a publish, pauses and manual retries. A
//! restart or failover can come between any two operations.

use super::{Weighted, Workload, choose, is_audit_log, is_ordered};
use crate::engine::driver::Mode;
use crate::engine::{Driver, LEASE_MS, Mutant, Receipt, pull_demand, task_config};
use crate::rng::Rng;
use danube_core::delivery::records::EndReason;
use danube_core::delivery::{EngineEvent, Extension, ParkOptions, Settlement, WaitingPull};
use danube_core::{ConsumerId, Offset, PoisonPolicy, SubscriptionType};

const WORKERS: u64 = 3;
/// A pulled lease that outlasts an outage and the grace period of workers.
const LONG_LEASE_MS: u64 = 100_000;
/// Number of unfinished tasks at which publishing pauses.
const BACKLOG_MAX: usize = 100;
const ATTRIBUTES: [&str; 13] = [
    "expires=600",
    "expires=10000",
    "expires=45000",
    "priority=urgent",
    "priority=bulk",
    "in=500",
    "in=20000",
    "root-msg-id=r",
    "root-msg-id=s",
    "dedup-key=d",
    "dedup-key=d dedup-keep=latest",
    "dedup-key=d dedup-keep=once_more",
    "compute-cost-units=5",
];

const OPERATIONS: &[Weighted<TaskWorkload>] = &[
    (8, TaskWorkload::publish),
    (6, TaskWorkload::publish_with_offer),
    (2, |w| w.driver.join(1 + w.rng.below(WORKERS), 1 + w.rng.below(3) as u32)),
    (3, |w| w.driver.join_isolating(1 + w.rng.below(WORKERS), 1 + w.rng.below(3) as u32)),
    (4, TaskWorkload::change_standby),
    (2, TaskWorkload::leave),
    (16, TaskWorkload::answer),
    (1, TaskWorkload::park),
    (3, TaskWorkload::resume),
    (1, TaskWorkload::cancel),
    (2, |w| w.driver.set_paused(w.rng.one_in(4))),
    (2, TaskWorkload::retry),
    (1, TaskWorkload::skip),
    (1, |w| w.driver.request_dead_letter()),
    (2, |w| w.driver.confirm_dead_letters()),
    (5, |w| w.driver.wait(*w.rng.pick(&[1, 600, 6_000, 14_999, 15_000, 31_000]))),
    (2, |w| w.driver.restart(*w.rng.pick(&[0, 60_000]))),
    (2, TaskWorkload::change_disk_speed),
    (7, TaskWorkload::pull),
    (1, TaskWorkload::stop_pulling),
    (1, |w| w.driver.fail_over(*w.rng.pick(&[0, 5_000, 60_000]))),
];

/// What can happen while a task is being written with its lease.
const DURING_PUBLISH: &[Weighted<TaskWorkload>] = &[
    (2, TaskWorkload::publish),
    (1, |w| w.driver.join(1 + w.rng.below(WORKERS), 1 + w.rng.below(3) as u32)),
    (2, TaskWorkload::leave),
    (2, TaskWorkload::answer),
    (1, |w| w.driver.set_paused(true)),
    (3, |w| w.driver.wait(*w.rng.pick(&[1, 300, 600, 6_000]))),
    (2, |w| w.driver.restart(*w.rng.pick(&[0, 60_000]))),
];

pub(super) struct TaskWorkload {
    driver: Driver,
    rng: Rng,
    /// The number of cancellations so far. A cancelled task tree stays cancelled, so a long run
    /// moves on to new root IDs.
    cancellations: u32,
}

impl TaskWorkload {
    pub fn new(seed: u64, mutant: Option<Mutant>) -> TaskWorkload {
        let mut rng = Rng::new(seed);
        let mut config = match rng.below(8) {
            0..2 => task_config(SubscriptionType::Shared, ""),
            2 => task_config(SubscriptionType::Shared, "concurrency_per_key=1"),
            3 => task_config(SubscriptionType::Shared, "concurrency_per_key=2"),
            4..6 => task_config(SubscriptionType::KeyShared, ""),
            _ => task_config(SubscriptionType::Failover, ""),
        };
        let poison_policies = [PoisonPolicy::Drop, PoisonPolicy::DeadLetter, PoisonPolicy::Block];
        config.policy.poison_policy = *rng.pick(&poison_policies);
        config.policy.max_redelivery_count = *rng.pick(&[1, 3]);
        config.is_ordered = is_ordered(seed);
        config.is_audit_log = is_audit_log(seed, config.kind);
        let driver = Driver::new(Mode::Tasks, config, seed, mutant);
        TaskWorkload { driver, rng, cancellations: 0 }
    }

    /// Returns the suffix of the current root IDs.
    fn generation(&self) -> u32 {
        self.cancellations / 3
    }

    fn publish(&mut self) {
        if self.driver.ledger.unfinished.len() >= BACKLOG_MAX {
            return;
        }
        let mut attributes = String::new();
        for _ in 0..self.rng.below(3) {
            let attribute = self.rng.pick(&ATTRIBUTES);
            attributes += attribute;
            if attribute.starts_with("root") {
                attributes += &self.generation().to_string();
            }
            attributes.push(' ');
        }
        let key = self.rng.pick(&["a", "b", "c"]);
        self.driver.publish(key, &attributes, 1 + self.rng.below(3) as usize);
    }

    /// Publishes a task. If a worker or a new pull request is waiting for one, the publish also
    /// journals the lease that the engine expects to grant.
    fn publish_with_offer(&mut self) {
        if self.driver.is_disk_slow || self.driver.ledger.unfinished.len() >= BACKLOG_MAX {
            return;
        }
        let pull = self.waiting_pull();
        if let Some(pull) = pull {
            self.driver.pull_with(pull.demand);
        }
        if self.rng.one_in(10) {
            // Simulate a publish whose journal write fails.
            return self.driver.end_offer(self.driver.env.tail());
        }
        let Some(taken) = self.driver.publish_with_offer(pull) else { return };
        for _ in 0..self.rng.below(3) {
            choose(&mut self.rng, DURING_PUBLISH)(self);
        }
        if self.driver.env.offered.is_some() && self.rng.one_in(5) {
            self.driver.end_offer(taken.offer.offset);
        }
        let pull = if self.rng.one_in(4) { self.waiting_pull() } else { pull };
        self.driver.complete_offer(taken, pull);
    }

    fn waiting_pull(&mut self) -> Option<WaitingPull> {
        let lease_ms = *self.rng.pick(&[600, LEASE_MS, LONG_LEASE_MS]);
        let demand = pull_demand(1 + self.rng.below(4) as u32, lease_ms);
        self.rng.one_in(2).then_some(WaitingPull { demand, token: None })
    }

    fn cancel(&mut self) {
        let root = format!("{}{}", self.rng.pick(&["r", "s"]), self.generation());
        self.cancellations += 1;
        self.driver.cancel(&root);
    }

    fn leave(&mut self) {
        let consumer = ConsumerId(1 + self.rng.below(WORKERS));
        self.driver.send([EngineEvent::Closed { consumer, clean: self.rng.one_in(2) }]);
    }

    /// Sends a request for a recent delivery, even if it is stale, and at times as another worker.
    fn answer(&mut self) {
        let recent = self.driver.env.received.iter().nth_back(self.rng.below(6) as usize);
        let Some(&Receipt { offset, mut attempt }) = recent else { return };
        if self.rng.one_in(10) {
            attempt.consumer.0 ^= 16;
        }
        if attempt.consumer == ConsumerId::PULL && self.rng.one_in(8) {
            self.driver.send([Settlement::Extend(Extension::Return).event(offset, Some(attempt))]);
            return;
        }
        let attempt = Some(attempt);
        let event = match self.rng.below(7) {
            0..2 => Settlement::ACK.event(offset, attempt),
            2 => Settlement::nack(None, None).event(offset, attempt),
            3 => Settlement::Extend(Extension::By(LEASE_MS)).event(offset, attempt),
            4 => Settlement::Extend(Extension::By(0)).event(offset, attempt),
            _ => {
                let timeout_ms = self.rng.one_in(2).then_some(5_000);
                let park = Box::new(ParkOptions { timeout_ms, ..ParkOptions::default() });
                Settlement::Park(park).event(offset, attempt)
            }
        };
        self.driver.send([event]);
    }

    /// Marks a recent delivery as running or as only waiting (on standby), even if its lease has
    /// ended.
    fn change_standby(&mut self) {
        let recent = self.driver.env.received.iter().nth_back(self.rng.below(6) as usize);
        let Some(&Receipt { offset, attempt }) = recent else { return };
        let is_standby = self.rng.one_in(3);
        self.driver.send([
            Settlement::Extend(Extension::Standby { is_standby }).event(offset, Some(attempt))
        ]);
    }

    /// Returns an offset near the cursor, in whatever state its task is.
    fn near_cursor(&mut self) -> Offset {
        Offset(self.driver.env.progress.cursor().0.saturating_sub(2) + self.rng.below(12))
    }

    fn park(&mut self) {
        let offset = self.near_cursor();
        let ledger = &self.driver.ledger;
        // Skip a task that is about to be dead-lettered: whether it can still be parked depends on
        // a log read.
        if ledger.is_exhausted(offset) && !ledger.is_blocked(offset) {
            return;
        }
        self.driver.send([Settlement::Park(Box::default()).event(offset, None)]);
    }

    fn resume(&mut self) {
        let offset = self.near_cursor();
        self.driver.send([EngineEvent::Resumed { offset, answer: [].into() }]);
    }

    fn skip(&mut self) {
        let offset = self.near_cursor();
        self.driver.skip(offset);
    }

    /// Retries a blocked or dead-lettered task. If there is none, tries an arbitrary task, whose
    /// retry the engine must refuse.
    fn retry(&mut self) {
        if self.driver.ledger.unfinished.len() >= BACKLOG_MAX {
            return;
        }
        let near_cursor = self.near_cursor();
        let env = &self.driver.env;
        let mut ended = env.progress.tasks().end_reasons.iter();
        let dead_letter = ended.rfind(|(_, reason)| **reason == EndReason::DeadLettered);
        let dead = env.first_blocked().or(dead_letter.map(|(offset, _)| *offset));
        let offset = dead.unwrap_or(near_cursor);
        // Skip a task that is about to be dead-lettered: whether it can still be unblocked depends
        // on a log read. The same holds after a restart has undone a requested dead letter.
        let ledger = &self.driver.ledger;
        let is_recorded = env.progress.attempts(offset).is_some_and(|failed| failed.blocked);
        if (ledger.is_blocked(offset) && is_recorded) || !ledger.is_exhausted(offset) {
            self.driver.retry(offset);
        }
    }

    fn change_disk_speed(&mut self) {
        self.driver.is_disk_slow = self.rng.below(10) < 3;
        self.driver.send([]);
    }

    fn pull(&mut self) {
        let lease_ms = *self.rng.pick(&[600, LEASE_MS, LONG_LEASE_MS]);
        self.driver.pull(1 + self.rng.below(4) as u32, lease_ms, !self.rng.one_in(3));
    }

    fn stop_pulling(&mut self) {
        self.driver.send([EngineEvent::Detached { consumer: ConsumerId::PULL }]);
    }
}

impl Workload for TaskWorkload {
    fn driver(&mut self) -> &mut Driver {
        &mut self.driver
    }

    fn operate(&mut self) {
        choose(&mut self.rng, OPERATIONS)(self);
    }

    fn recover(&mut self) {
        for consumer in (1..=WORKERS).map(ConsumerId) {
            self.driver.send([EngineEvent::Closed { consumer, clean: true }]);
        }
        for offset in self.driver.ledger.unfinished.clone() {
            self.driver.send([EngineEvent::Resumed { offset, answer: [].into() }]);
        }
        self.driver.is_disk_slow = false;
        self.stop_pulling();
        let driver = &mut self.driver;
        driver.wait(2 * LONG_LEASE_MS);
        driver.set_paused(false);
        for offset in driver.ledger.unfinished.clone() {
            if driver.ledger.is_blocked(offset) {
                driver.retry(offset);
            }
        }
        driver.env.received.clear();
        driver.join(1, 1);
        for _ in 0..=driver.env.log.len() {
            driver.confirm_dead_letters();
            let Some(receipt) = driver.env.received.pop_front() else { break };
            driver.ack(receipt);
        }
    }
}
