//! Model-based tests with workers that freeze, crash or use another worker's lease, a slow disk,
//! pulls, and restarts and failovers between any two steps. A failing history shrinks to a minimal
//! one.
//!
//! G1 to G8 label the guarantees for which a bug is injected, in the order of the `Fault` variants.

use super::model::{Entry, Model, State};
use super::{Driver, LEASE_MS, RETRY_MS};
use danube_core::delivery::records::{EndReason, Lease, TaskStep};
use danube_core::delivery::{
    EngineEvent, EventOutcome, ParkOptions, Progress, ProgressStep, WaitReason,
};
use danube_core::task::{Priority, QueuePolicy};
use danube_core::{ConsumerId, Offset, SubscriptionType};
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use std::collections::BTreeSet;

/// A pulled lease that outlasts an outage and the grace period of workers.
const LONG_LEASE_MS: u64 = 100_000;

#[derive(Debug, Clone)]
enum Action {
    Publish(&'static str, String, usize),
    Join(u64, u32),
    /// Disconnects a worker, cleanly if the flag is set.
    Leave(u64, bool),
    /// Sends a request for the n-th most recent delivery, even if it is stale. If the flag is set,
    /// the request comes from a worker that never received the delivery.
    Request(usize, WorkerRequest, bool),
    Park(usize),
    Resume(usize),
    Cancel(&'static str),
    /// Advances the clock by this many milliseconds, during which no worker renews a lease.
    Wait(u64),
    Restart(u64),
    /// Pulls up to this many messages, with this lease.
    Pull(u32, u64),
    /// Detaches the consumer that the pulls are.
    StopPulling,
    /// Restarts from a replica that lacks the leases of the old owner's last pull.
    Failover(u64),
    SlowDisk(bool),
}

#[derive(Debug, Clone, Copy)]
enum WorkerRequest {
    Ack,
    Nack,
    Extend,
    Release,
    Park(Option<u64>),
}

/// A bug injected into the driver to show that the model detects it.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    ForgetsLeases,
    AcceptsStaleRequests,
    ForgetsTombstones,
    ForgetsAcks,
    CountsReleases,
    ForgetsLimits,
    ForgetsPriorities,
    ForgetsDeadlines,
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let attributes = vec![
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
    let requests = vec![
        WorkerRequest::Ack,
        WorkerRequest::Ack,
        WorkerRequest::Nack,
        WorkerRequest::Extend,
        WorkerRequest::Release,
        WorkerRequest::Park(None),
        WorkerRequest::Park(Some(5_000)),
    ];
    let action = prop_oneof![
        8 => (select(vec!["a", "b", "c"]), subsequence(attributes, 0..3), 1..4_usize)
            .prop_map(|(key, attributes, times)| Action::Publish(key, attributes.join(" "), times)),
        5 => (1..4_u64, 1..4_u32).prop_map(|(worker, concurrency)| Action::Join(worker, concurrency)),
        2 => (1..4_u64, any::<bool>()).prop_map(|(worker, clean)| Action::Leave(worker, clean)),
        16 => (0..6_usize, select(requests), prop::bool::weighted(0.1)).prop_map(|(back, request, wrong_worker)| Action::Request(back, request, wrong_worker)),
        1 => (0..12_usize).prop_map(Action::Park),
        3 => (0..12_usize).prop_map(Action::Resume),
        1 => select(vec!["r", "s"]).prop_map(Action::Cancel),
        5 => select(vec![1, 600, 6_000, 14_999, 15_000, 31_000]).prop_map(Action::Wait),
        2 => select(vec![0, 60_000]).prop_map(Action::Restart),
        2 => prop::bool::weighted(0.3).prop_map(Action::SlowDisk),
    ];
    let pull = prop_oneof![
        6 => (1..5_u32, select(vec![600, LEASE_MS, LONG_LEASE_MS])).prop_map(|(max, lease_ms)| Action::Pull(max, lease_ms)),
        1 => Just(Action::StopPulling),
        1 => select(vec![0, 5_000, 60_000]).prop_map(Action::Failover),
    ];
    prop::collection::vec(prop_oneof![5 => action, 1 => pull], 0..140)
}

struct History {
    driver: Driver,
    model: Model,
    fault: Option<Fault>,
}

type Verdict = Result<(), &'static str>;

fn play(
    kind: SubscriptionType,
    limit: Option<usize>,
    actions: &[Action],
    fault: Option<Fault>,
) -> Verdict {
    let is_shared = kind == SubscriptionType::Shared;
    let settings = limit.map(|max| format!("concurrency_per_key={max}")).unwrap_or_default();
    let per_key = if kind == SubscriptionType::KeyShared {
        1
    } else {
        limit.filter(|_| is_shared).unwrap_or(usize::MAX)
    };
    let mut history = History {
        driver: Driver::new(kind, &settings),
        model: Model { per_key, is_shared, ..Model::default() },
        fault,
    };
    actions.iter().try_for_each(|action| history.apply(action))?;
    history.recover()
}

impl History {
    fn apply(&mut self, action: &Action) -> Verdict {
        let now = self.driver.wall;
        match *action {
            Action::Publish(key, ref attributes, times) => self.publish(key, attributes, times),
            Action::Join(worker, concurrency) => {
                let takes_over = self.model.workers.contains_key(&worker);
                for entry in self.held_by(worker) {
                    if takes_over {
                        entry.disconnect(now, false);
                    }
                    if let State::Running { is_disconnected, until, promised, .. } =
                        &mut entry.state
                    {
                        *is_disconnected = false;
                        *until = *promised.max(until);
                    }
                }
                self.model.workers.insert(worker, concurrency as usize);
                self.driver.join(worker, concurrency);
            }
            Action::Leave(worker, clean) if self.model.workers.remove(&worker).is_some() => {
                for entry in self.held_by(worker) {
                    if clean {
                        entry.release(State::Waiting { from: 0 })
                    } else {
                        entry.disconnect(now, false)
                    }
                }
                self.driver.send([EngineEvent::Closed { consumer: ConsumerId(worker), clean }]);
            }
            Action::Leave(..) => {}
            Action::Request(back, request, wrong_worker) => {
                self.send_request(back, request, wrong_worker)?
            }
            Action::Park(at) => {
                if let Some(entry) = self
                    .model
                    .list
                    .get_mut(at)
                    .filter(|entry| !matches!(entry.state, State::Ended | State::Cancelled))
                {
                    entry.release(State::Parked { until: u64::MAX });
                }
                self.driver.send([EngineEvent::Parked {
                    offset: Offset(at as u64),
                    attempt: None,
                    park: Box::default(),
                }]);
            }
            Action::Resume(at) => {
                if let Some(entry) = self
                    .model
                    .list
                    .get_mut(at)
                    .filter(|entry| matches!(entry.state, State::Parked { .. }))
                {
                    entry.state = State::Waiting { from: 0 };
                }
                self.driver
                    .send([EngineEvent::Resumed { offset: Offset(at as u64), answer: [].into() }]);
            }
            Action::Cancel(root) => self.cancel(root)?,
            Action::Wait(ms) => {
                while self.driver.tick(now + ms) {
                    self.check_invariants()?;
                }
            }
            Action::Restart(outage_ms) => self.restart(outage_ms),
            Action::Pull(max, lease_ms) => self.pull(max, lease_ms)?,
            Action::StopPulling => {
                self.model.has_pulls = false;
                self.driver.send([EngineEvent::Detached { consumer: ConsumerId::PULL }]);
            }
            Action::Failover(outage_ms) => {
                let replicated = self.driver.journal.clone();
                self.driver.pull(2, LEASE_MS);
                // Later requests use these receipts too, which must stay stale.
                self.model.deliveries.extend(self.driver.delivered.drain(..));
                self.driver.recover_from(replicated);
                self.restart(outage_ms);
            }
            Action::SlowDisk(is_slow) => {
                self.driver.is_slow = is_slow;
                self.driver.send([]);
            }
        }
        self.check_invariants()
    }

    fn pull(&mut self, max: u32, lease_ms: u64) -> Verdict {
        self.model.has_pulls = true;
        self.model.pull_capacity = max;
        self.model.pull_lease_ms = lease_ms;
        let has_leased = self.driver.pull(max, lease_ms);
        self.check_invariants()?;
        self.model.pull_capacity = 0;
        let is_served = has_leased
            || self.driver.is_slow
            || self.model.ready(self.driver.wall).next().is_none();
        is_served.then_some(()).ok_or("a pull gets a message while one is ready")
    }

    fn held_by(&mut self, worker: u64) -> impl Iterator<Item = &mut Entry> {
        self.model
            .list
            .iter_mut()
            .filter(move |entry| entry.holder().is_some_and(|by| by.consumer.0 == worker))
    }

    fn publish(&mut self, key: &str, attributes: &str, times: usize) {
        self.driver.publish(key, attributes, times);
        for (key, task) in self.driver.log[self.model.list.len()..].iter().cloned() {
            let is_cancelled =
                task.root.as_ref().is_some_and(|root| self.driver.cancelled.contains(root));
            let state = if is_cancelled { State::Cancelled } else { State::Waiting { from: 0 } };
            // Messages published while no worker is connected are read before any delivery.
            let is_read = !self.model.has_consumers() && task.deliver_at.is_none();
            self.model.list.push(Entry {
                key,
                task,
                state,
                attempts: 0,
                is_read,
                has_failed: false,
            });
        }
    }

    fn send_request(&mut self, back: usize, request: WorkerRequest, wrong_worker: bool) -> Verdict {
        let Some(&(offset, mut by)) = self.model.deliveries.iter().nth_back(back) else {
            return Ok(());
        };
        by.consumer.0 ^= 16 * u64::from(wrong_worker);
        let attempt = Some(by).filter(|_| self.fault != Some(Fault::AcceptsStaleRequests));
        let nack = EngineEvent::Nacked { offset, attempt, delay_ms: None, reason: None };
        let now = self.driver.wall;
        let before = self.driver.journal.clone();
        let answer = self.driver.send([match request {
            WorkerRequest::Ack => EngineEvent::Acked { offset, attempt },
            WorkerRequest::Nack => nack,
            WorkerRequest::Extend => EngineEvent::Extended { offset, attempt, by_ms: LEASE_MS },
            WorkerRequest::Release if self.fault == Some(Fault::CountsReleases) => nack,
            WorkerRequest::Release => EngineEvent::Extended { offset, attempt, by_ms: 0 },
            WorkerRequest::Park(timeout_ms) => EngineEvent::Parked {
                offset,
                attempt,
                park: Box::new(ParkOptions { timeout_ms, ..ParkOptions::default() }),
            },
        }]);
        let entry = &mut self.model.list[offset.0 as usize];
        if entry.holder() != Some(by) {
            let is_ignored = answer == EventOutcome::Stale && before == self.driver.journal;
            return is_ignored.then_some(()).ok_or("G2: a stale holder changes nothing");
        }
        match (request, &mut entry.state) {
            (WorkerRequest::Extend, State::Running { until, promised, .. }) => {
                (*until, *promised) = (now + LEASE_MS, now + LEASE_MS)
            }
            (WorkerRequest::Ack | WorkerRequest::Extend, state) => *state = State::Ended,
            (WorkerRequest::Nack, _) => entry.fail(now + RETRY_MS),
            (WorkerRequest::Release, _) => entry.release(State::Waiting { from: 0 }),
            (WorkerRequest::Park(ms), _) => {
                entry.release(State::Parked { until: ms.map_or(u64::MAX, |ms| now + ms) })
            }
        }
        (answer != EventOutcome::Stale)
            .then_some(())
            .ok_or("the lease holder's request is accepted")
    }

    fn cancel(&mut self, root: &str) -> Verdict {
        self.driver.cancel(root);
        for (entry, offset) in self
            .model
            .list
            .iter_mut()
            .zip(0..)
            .filter(|(entry, _)| entry.task.root.as_deref() == Some(root))
        {
            if entry.holder().is_some_and(|by| !self.driver.revoked.contains(&(Offset(offset), by)))
            {
                return Err("the worker of a cancelled task is notified");
            }
            entry.state = State::Cancelled;
        }
        Ok(())
    }

    fn restart(&mut self, outage_ms: u64) {
        if let Some(fault) = self.fault {
            inject(&mut self.driver, fault);
        }
        self.driver.restart(outage_ms);
        self.driver.wait(0);
        self.model.workers.clear();
        self.model.has_pulls = false;
        for entry in &mut self.model.list {
            entry.disconnect(self.driver.wall, true);
            entry.is_read &= entry.task.deliver_at.is_none() && !entry.has_failed;
        }
    }

    fn check_invariants(&mut self) -> Verdict {
        let History { driver, model, .. } = self;
        model.pass_time(driver.wall);
        for (offset, _) in driver
            .journal
            .tasks()
            .end_reasons
            .iter()
            .filter(|(_, reason)| **reason == EndReason::Duplicate)
        {
            let entry = &mut model.list[offset.0 as usize];
            if entry.task.dedup_key.is_none() || entry.attempts > 0 {
                return Err("only a duplicate that has not begun is dropped");
            }
            entry.state = State::Ended;
        }
        driver.delivered.drain(..).try_for_each(|held| model.deliver(driver.wall, held))?;
        for (entry, offset) in model.list.iter().zip(0..) {
            let is_pulled = entry.holder().is_some_and(|by| by.consumer == ConsumerId::PULL);
            let lease = driver.engine.lease(Offset(offset));
            if is_pulled != lease.is_some_and(|lease| lease.consumer == ConsumerId::PULL) {
                return Err("G8: a pulled lease ends at its deadline, neither earlier nor later");
            }
        }
        let is_over = |entry: &Entry| matches!(entry.state, State::Ended | State::Cancelled);
        if model
            .list
            .iter()
            .zip(0..)
            .any(|(entry, offset)| driver.journal.is_finished(Offset(offset)) && !is_over(entry))
        {
            return Err("no message is lost");
        }
        if driver.engine.wait_reason(driver.now()) == WaitReason::Stalled {
            return Err("the engine does not stall");
        }
        if driver.is_slow {
            Ok(())
        } else {
            model.check_no_idle_worker(driver.wall, driver.now().0)
        }
    }

    /// Stops all faults, resumes every parked task, and drains the queue with one worker.
    fn recover(&mut self) -> Verdict {
        let resumes = (0..self.model.list.len()).map(Action::Resume);
        let recovery = (1..4).map(|worker| Action::Leave(worker, true)).chain(resumes);
        recovery
            .chain([
                Action::SlowDisk(false),
                Action::StopPulling,
                Action::Wait(2 * LONG_LEASE_MS),
                Action::Join(1, 1),
            ])
            .try_for_each(|action| self.apply(&action))?;
        while self.held_by(1).next().is_some() {
            self.apply(&Action::Request(0, WorkerRequest::Ack, false))?;
        }
        let is_drained = self.driver.engine.wait_reason(self.driver.now()) == WaitReason::Drained
            && self.driver.bodies.is_empty();
        is_drained.then_some(()).ok_or("every task is eventually finished")
    }
}

/// Corrupts the state that the engine recovers after a restart, as `fault` specifies.
fn inject(driver: &mut Driver, fault: Fault) {
    let mut steps = driver.journal.snapshot_steps();
    match fault {
        Fault::ForgetsLeases => steps.retain(|step| !matches!(step, ProgressStep::Task(_))),
        Fault::ForgetsAcks => steps.retain(|step| {
            !matches!(step, ProgressStep::Finished { .. } | ProgressStep::Moved { .. })
        }),
        Fault::ForgetsTombstones => driver.cancelled.clear(),
        Fault::ForgetsLimits => driver.config.queue = QueuePolicy::default().into(),
        Fault::ForgetsPriorities => {
            driver.log.iter_mut().for_each(|(_, task)| task.priority = Priority::Normal)
        }
        Fault::ForgetsDeadlines => {
            for (offset, lease) in driver.journal.tasks().leases.clone() {
                steps.push(TaskStep::Leased(offset, Lease { until: lease.since, ..lease }).into());
            }
        }
        Fault::AcceptsStaleRequests | Fault::CountsReleases => {}
    }
    let mut journal = Progress::default();
    steps.iter().for_each(|step| journal.apply(step));
    driver.recover_from(journal);
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, max_shrink_iters: 20_000, ..ProptestConfig::default() })]

    #[test]
    fn task_guarantees_hold_in_shared_subscriptions(limit in prop::option::of(1..3_usize), actions in actions()) {
        prop_assert_eq!(play(SubscriptionType::Shared, limit, &actions, None), Ok(()));
    }

    #[test]
    fn task_guarantees_hold_in_ordered_subscriptions(
        kind in select(vec![SubscriptionType::KeyShared, SubscriptionType::Failover]),
        actions in actions(),
    ) {
        prop_assert_eq!(play(kind, None, &actions, None), Ok(()));
    }
}

#[test]
fn each_guarantee_detects_its_injected_bug() {
    use Fault::*;
    let faults = [
        ForgetsLeases,
        AcceptsStaleRequests,
        ForgetsTombstones,
        ForgetsAcks,
        CountsReleases,
        ForgetsLimits,
        ForgetsPriorities,
        ForgetsDeadlines,
    ];
    for (fault, number) in faults.into_iter().zip(1..) {
        let mut runner = TestRunner::deterministic();
        let mut found = BTreeSet::new();
        let is_found = (0..1_000).any(|_| {
            let actions = actions().new_tree(&mut runner).expect("acts").current();
            found.extend(play(SubscriptionType::Shared, Some(2), &actions, Some(fault)).err());
            found.iter().any(|violation| violation.starts_with(&format!("G{number}")))
        });
        assert!(is_found, "{fault:?} violates {found:?}, expected G{number}");
    }
}
