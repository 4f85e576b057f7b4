//! Workers that freeze, lie and die, a slow disk, and an owner that fails between any two steps. A history that breaks a law
//! shrinks to the few acts that it takes.

use super::model::{Entry, Model, State};
use super::{Driver, LEASE_MS, RETRY_MS};
use danube_core::delivery::records::EndReason;
use danube_core::delivery::{
    DeliveryEngine, EngineEvent, EventOutcome, ParkOptions, Progress, ProgressStep, WaitReason,
};
use danube_core::task::{Priority, QueuePolicy};
use danube_core::{ConsumerId, Offset, SubscriptionType};
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use std::collections::BTreeSet;

#[derive(Debug, Clone)]
enum Act {
    Publish(&'static str, String, usize),
    Join(u64, u32),
    /// With a goodbye, or without.
    Leave(u64, bool),
    /// Of the delivery so many back, whether or not it is still held; perhaps by a worker that never had it.
    Say(usize, Word, bool),
    Park(usize),
    Resume(usize),
    Cancel(&'static str),
    /// Whoever says nothing meanwhile is frozen.
    Wait(u64),
    Restart(u64),
    SlowDisk(bool),
}

#[derive(Debug, Clone, Copy)]
enum Word {
    Ack,
    Nack,
    Extend,
    Release,
    Park(Option<u64>),
}

/// A fault that is planted in the driver, to show that the model sees it.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    ForgetsLeases,
    HearsAnybody,
    ForgetsTombstones,
    ForgetsAcks,
    CountsReleases,
    ForgetsLimits,
    ForgetsPriorities,
}

fn acts() -> impl Strategy<Value = Vec<Act>> {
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
    let words = vec![
        Word::Ack,
        Word::Ack,
        Word::Nack,
        Word::Extend,
        Word::Release,
        Word::Park(None),
        Word::Park(Some(5_000)),
    ];
    let act = prop_oneof![
        8 => (select(vec!["a", "b", "c"]), subsequence(attributes, 0..3), 1..4_usize)
            .prop_map(|(key, attributes, times)| Act::Publish(key, attributes.join(" "), times)),
        5 => (1..4_u64, 1..4_u32).prop_map(|(worker, concurrency)| Act::Join(worker, concurrency)),
        2 => (1..4_u64, any::<bool>()).prop_map(|(worker, clean)| Act::Leave(worker, clean)),
        16 => (0..6_usize, select(words), prop::bool::weighted(0.1)).prop_map(|(back, word, lies)| Act::Say(back, word, lies)),
        1 => (0..12_usize).prop_map(Act::Park),
        3 => (0..12_usize).prop_map(Act::Resume),
        1 => select(vec!["r", "s"]).prop_map(Act::Cancel),
        5 => select(vec![1, 600, 6_000, 14_999, 15_000, 31_000]).prop_map(Act::Wait),
        2 => select(vec![0, 60_000]).prop_map(Act::Restart),
        2 => prop::bool::weighted(0.3).prop_map(Act::SlowDisk),
    ];
    prop::collection::vec(act, 0..120)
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
    acts: &[Act],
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
    acts.iter().try_for_each(|act| history.act(act))?;
    history.heal()
}

impl History {
    fn act(&mut self, act: &Act) -> Verdict {
        let now = self.driver.wall;
        match *act {
            Act::Publish(key, ref attributes, times) => self.publish(key, attributes, times),
            Act::Join(worker, concurrency) => {
                let takes_over = self.model.workers.contains_key(&worker);
                for entry in self.held_by(worker) {
                    if takes_over {
                        entry.orphan(now, false);
                    }
                    if let State::Running { is_away, until, promised, .. } = &mut entry.state {
                        (*is_away, *until) = (false, *promised.max(until));
                    }
                }
                self.model.workers.insert(worker, concurrency as usize);
                self.driver.join(worker, concurrency);
            }
            Act::Leave(worker, clean) if self.model.workers.remove(&worker).is_some() => {
                for entry in self.held_by(worker) {
                    if clean {
                        entry.give_back(State::Waiting { from: 0 })
                    } else {
                        entry.orphan(now, false)
                    }
                }
                self.driver.tell([EngineEvent::Closed { consumer: ConsumerId(worker), clean }]);
            }
            Act::Leave(..) => {}
            Act::Say(back, word, lies) => self.say(back, word, lies)?,
            Act::Park(at) => {
                if let Some(entry) = self
                    .model
                    .list
                    .get_mut(at)
                    .filter(|it| !matches!(it.state, State::Ended | State::Cancelled))
                {
                    entry.give_back(State::Parked { until: u64::MAX });
                }
                self.driver.tell([EngineEvent::Parked {
                    offset: Offset(at as u64),
                    attempt: None,
                    park: Box::default(),
                }]);
            }
            Act::Resume(at) => {
                if let Some(entry) = self
                    .model
                    .list
                    .get_mut(at)
                    .filter(|it| matches!(it.state, State::Parked { .. }))
                {
                    entry.state = State::Waiting { from: 0 };
                }
                self.driver
                    .tell([EngineEvent::Resumed { offset: Offset(at as u64), answer: [].into() }]);
            }
            Act::Cancel(root) => self.cancel(root)?,
            Act::Wait(ms) => {
                while self.driver.tick(now + ms) {
                    self.judge()?;
                }
            }
            Act::Restart(outage_ms) => self.restart(outage_ms),
            Act::SlowDisk(is_slow) => {
                self.driver.is_slow = is_slow;
                self.driver.tell([]);
            }
        }
        self.judge()
    }

    fn held_by(&mut self, worker: u64) -> impl Iterator<Item = &mut Entry> {
        self.model
            .list
            .iter_mut()
            .filter(move |it| it.holder().is_some_and(|by| by.consumer.0 == worker))
    }

    fn publish(&mut self, key: &str, attributes: &str, times: usize) {
        self.driver.publish(key, attributes, times);
        for (key, task) in self.driver.log[self.model.list.len()..].iter().cloned() {
            let is_cancelled =
                task.root.as_ref().is_some_and(|it| self.driver.cancelled.contains(it));
            let state = if is_cancelled { State::Cancelled } else { State::Waiting { from: 0 } };
            // What gathers while nobody listens is read before anything goes.
            let is_read = self.model.workers.is_empty() && task.deliver_at.is_none();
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

    fn say(&mut self, back: usize, word: Word, lies: bool) -> Verdict {
        let Some(&(offset, mut by)) = self.model.given.iter().nth_back(back) else { return Ok(()) };
        by.consumer.0 += 10 * u64::from(lies);
        let attempt = Some(by).filter(|_| self.fault != Some(Fault::HearsAnybody));
        let nack = EngineEvent::Nacked { offset, attempt, delay_ms: None, reason: None };
        let (now, before) = (self.driver.wall, self.driver.journal.clone());
        let answer = self.driver.tell([match word {
            Word::Ack => EngineEvent::Acked { offset, attempt },
            Word::Nack => nack,
            Word::Extend => EngineEvent::Extended { offset, attempt, by_ms: LEASE_MS },
            Word::Release if self.fault == Some(Fault::CountsReleases) => nack,
            Word::Release => EngineEvent::Extended { offset, attempt, by_ms: 0 },
            Word::Park(timeout_ms) => EngineEvent::Parked {
                offset,
                attempt,
                park: Box::new(ParkOptions { timeout_ms, ..ParkOptions::default() }),
            },
        }]);
        let entry = &mut self.model.list[offset.0 as usize];
        if entry.holder() != Some(by) {
            let is_unheard = answer == EventOutcome::Stale && before == self.driver.journal;
            return is_unheard.then_some(()).ok_or("G2: a stale holder changes nothing");
        }
        match (word, &mut entry.state) {
            (Word::Extend, State::Running { until, promised, .. }) => {
                (*until, *promised) = (now + LEASE_MS, now + LEASE_MS)
            }
            (Word::Ack | Word::Extend, state) => *state = State::Ended,
            (Word::Nack, _) => entry.fail(now + RETRY_MS),
            (Word::Release, _) => entry.give_back(State::Waiting { from: 0 }),
            (Word::Park(ms), _) => {
                entry.give_back(State::Parked { until: ms.map_or(u64::MAX, |ms| now + ms) })
            }
        }
        (answer != EventOutcome::Stale).then_some(()).ok_or("a live worker keeps its task")
    }

    fn cancel(&mut self, root: &str) -> Verdict {
        self.driver.cancel(root);
        for (entry, offset) in self
            .model
            .list
            .iter_mut()
            .zip(0..)
            .filter(|(it, _)| it.task.root.as_deref() == Some(root))
        {
            if entry.holder().is_some_and(|by| !self.driver.revoked.contains(&(Offset(offset), by)))
            {
                return Err("who runs a cancelled task is told");
            }
            entry.state = State::Cancelled;
        }
        Ok(())
    }

    fn restart(&mut self, outage_ms: u64) {
        if let Some(fault) = self.fault {
            plant(&mut self.driver, fault);
        }
        self.driver.restart(outage_ms);
        self.model.workers.clear();
        for entry in &mut self.model.list {
            entry.orphan(self.driver.wall, true);
            entry.is_read &= entry.task.deliver_at.is_none() && !entry.has_failed;
        }
    }

    fn judge(&mut self) -> Verdict {
        let History { driver, model, .. } = self;
        model.pass_time(driver.wall);
        for (offset, _) in
            driver.journal.tasks().end_reasons.iter().filter(|(_, it)| **it == EndReason::Duplicate)
        {
            let entry = &mut model.list[offset.0 as usize];
            if entry.task.dedup_key.is_none() || entry.attempts > 0 {
                return Err("only a duplicate that has not begun is dropped");
            }
            entry.state = State::Ended;
        }
        driver.delivered.drain(..).try_for_each(|held| model.deliver(driver.wall, held))?;
        let is_over = |it: &Entry| matches!(it.state, State::Ended | State::Cancelled);
        if model
            .list
            .iter()
            .zip(0..)
            .any(|(it, offset)| driver.journal.is_finished(Offset(offset)) && !is_over(it))
        {
            return Err("nothing unfinished is forgotten");
        }
        if driver.engine.wait_reason(driver.now()) == WaitReason::Stalled {
            return Err("what waits has a reason");
        }
        if driver.is_slow { Ok(()) } else { model.rest(driver.wall, driver.now().0) }
    }

    /// All faults end, everybody is answered, and one good worker does the rest.
    fn heal(&mut self) -> Verdict {
        let resumes = (0..self.model.list.len()).map(Act::Resume);
        let calm = (1..4).map(|worker| Act::Leave(worker, true)).chain(resumes);
        calm.chain([Act::SlowDisk(false), Act::Wait(60_000), Act::Join(1, 1)])
            .try_for_each(|act| self.act(&act))?;
        while self.held_by(1).next().is_some() {
            self.act(&Act::Say(0, Word::Ack, false))?;
        }
        let is_drained = self.driver.engine.wait_reason(self.driver.now()) == WaitReason::Drained
            && self.driver.bodies.is_empty();
        is_drained.then_some(()).ok_or("in the end all is finished")
    }
}

/// What the next owner finds is wrong.
fn plant(driver: &mut Driver, fault: Fault) {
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
        Fault::HearsAnybody | Fault::CountsReleases => {}
    }
    driver.journal = Progress::default();
    steps.iter().for_each(|step| driver.journal.apply(step));
    driver.engine = DeliveryEngine::new(driver.config.clone(), driver.journal.clone(), Offset(0));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, max_shrink_iters: 20_000, ..ProptestConfig::default() })]

    #[test]
    fn g1_to_g7_hold_in_shared(limit in prop::option::of(1..3_usize), acts in acts()) {
        prop_assert_eq!(play(SubscriptionType::Shared, limit, &acts, None), Ok(()));
    }

    #[test]
    fn g1_to_g6_hold_where_order_is_kept(
        kind in select(vec![SubscriptionType::KeyShared, SubscriptionType::Failover]),
        acts in acts(),
    ) {
        prop_assert_eq!(play(kind, None, &acts, None), Ok(()));
    }
}

#[test]
fn each_of_them_finds_a_planted_fault() {
    use Fault::*;
    let faults = [
        ForgetsLeases,
        HearsAnybody,
        ForgetsTombstones,
        ForgetsAcks,
        CountsReleases,
        ForgetsLimits,
        ForgetsPriorities,
    ];
    for (fault, number) in faults.into_iter().zip(1..) {
        let (mut runner, mut found) = (TestRunner::deterministic(), BTreeSet::new());
        let is_found = (0..1_000).any(|_| {
            let acts = acts().new_tree(&mut runner).expect("acts").current();
            found.extend(play(SubscriptionType::Shared, Some(2), &acts, Some(fault)).err());
            found.iter().any(|law| law.starts_with(&format!("G{number}")))
        });
        assert!(is_found, "{fault:?} breaks {found:?}, and should G{number}");
    }
}
