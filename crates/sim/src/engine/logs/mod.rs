//! Random runs of tasks that record steps, emit output, spawn children and wait, and are cancelled
//! and retried. They are checked against a model of their own.
//!
//! Any operation, also a crash, can come between the write of a record and its commit.

mod appends;
mod bug;
mod children;
mod model;
mod rewrites;

pub use bug::LogBug;

use super::Report;
use super::driver::{Driver, Mode};
use super::environment::Receipt;
use super::tasks::{LEASE_MS, RETRY_MS, task_config};
use crate::Failure;
use crate::rng::Rng;
use appends::{Staged, StoredRecord};
use bug::{LEASES, RETRIES, WAKE_UPS};
use danube_core::delivery::task_log::{SpawnId, StepWait};
use danube_core::delivery::{
    AttemptId, EngineEvent, EventOutcome, Extension, ParkOptions, Settlement,
};
use danube_core::{Offset, SubscriptionType};
use model::{Pending, Task, Wait};
use rewrites::StagedRewrite;
use std::collections::{BTreeMap, BTreeSet};

/// The number of unfinished tasks at a time. It is small, so that operations often race on the same
/// task.
const OPEN_TASKS: usize = 3;

struct Violation {
    invariant: &'static str,
    detail: String,
}

type Verdict = Result<(), Violation>;

fn check(holds: bool, invariant: &'static str, detail: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err(Violation { invariant, detail: detail() }) }
}

struct History {
    driver: Driver,
    rng: Rng,
    bug: Option<LogBug>,
    /// The model of each task, indexed by offset.
    tasks: Vec<Task>,
    /// The records of the steps topic and the output topic, indexed by `LogKind`.
    topics: [Vec<StoredRecord>; 2],
    staged: Vec<Staged>,
    staged_rewrite: Option<StagedRewrite>,
    pending: BTreeMap<SpawnId, Pending>,
    /// The tasks whose cancellation is still to be passed on to their children.
    cancelling: BTreeSet<Offset>,
    /// The number of step log entries and output records that this run has created.
    entries: u64,
}

/// Runs `operations` random operations on the logs of tasks, generated from `seed`.
///
/// # Errors
/// Returns a [`Failure`] for the first invariant violation.
pub fn run_logs(seed: u64, operations: u32, bug: Option<LogBug>) -> Result<Report, Failure> {
    let config = task_config(SubscriptionType::Shared, "");
    let mut history = History {
        driver: Driver::new(Mode::Logs, config, seed, None),
        rng: Rng::new(seed),
        bug,
        tasks: Vec::new(),
        topics: Default::default(),
        staged: Vec::new(),
        staged_rewrite: None,
        pending: BTreeMap::new(),
        cancelling: BTreeSet::new(),
        entries: 0,
    };
    for _ in 0..operations {
        let verdict = history.operate();
        if let (Err(violation), None) = (verdict, &history.driver.failure) {
            history.driver.fail(violation.invariant, violation.detail);
        }
        if let Some(failure) = history.driver.failure.take() {
            return Err(failure);
        }
    }
    Ok(history.driver.env.report)
}

impl History {
    fn task(&self, offset: Offset) -> &Task {
        &self.tasks[offset.0 as usize]
    }

    fn open_tasks(&self) -> Vec<Offset> {
        let all = (0..self.tasks.len() as u64).map(Offset);
        all.filter(|offset| !self.task(*offset).is_finished).collect()
    }

    fn operate(&mut self) -> Verdict {
        let open = self.open_tasks();
        if open.len() < OPEN_TASKS {
            let retry_of = if self.rng.one_in(2) { self.take_retried() } else { None };
            self.tasks.push(Task { retry_of, ..Task::default() });
            self.driver.publish("", "", 1);
            return Ok(());
        }
        let any = Offset(self.rng.below(self.tasks.len() as u64));
        let offset = if self.rng.one_in(20) { any } else { *self.rng.pick(&open) };
        match self.rng.below(112) {
            0..14 => self.stage_request(offset)?,
            14..30 => self.stage_from_outside(offset)?,
            30..58 => self.commit(true)?,
            58..74 => self.act_as_holder(offset)?,
            74..90 => self.pull_all()?,
            90..95 => {
                self.driver.wait(self.rng.below(2 * RETRY_MS));
                self.renew()?;
            }
            95..97 => self.let_leases_expire()?,
            97..100 => self.crash()?,
            100..108 => match self.staged_rewrite.take() {
                Some(staged) => self.commit_rewrite(staged)?,
                None => self.stage_rewrite(offset),
            },
            108 => self.cancel(offset),
            _ => self.supervise()?,
        }
        self.check_children()?;
        open.into_iter().chain([any]).try_for_each(|offset| self.check_logs(offset))
    }

    fn act_as_holder(&mut self, offset: Offset) -> Verdict {
        let now = self.driver.env.wall;
        let task = &mut self.tasks[offset.0 as usize];
        let Some(holder) = task.holder else { return Ok(()) };
        let attempt = Some(holder);
        let mut events = Vec::new();
        match self.rng.below(16) {
            0..4 => {
                task.seen = task.logs[0].len();
                return Ok(());
            }
            4..10 => {
                if self.rng.one_in(2) {
                    task.seen = task.logs[0].len();
                }
                let outcomes = self.rng.below(4) as u32;
                let timeout_ms = self.rng.one_in(2).then(|| 1 + self.rng.below(5 * RETRY_MS));
                let until = timeout_ms.map(|ms| now + ms);
                task.wait = Some(Wait { seen: task.seen, outcomes, until });
                let has_bug = self.bug == Some(LogBug::WaitSeesEverything);
                let seen = if has_bug { task.logs[0].len() } else { task.seen };
                let outcomes_seen = task.outcomes_in_first(seen);
                let wait = Some(StepWait { seen: seen as u32, outcomes, outcomes_seen });
                let park = Box::new(ParkOptions { timeout_ms, wait, ..ParkOptions::default() });
                events.push(Settlement::Park(park).event(offset, attempt));
            }
            10..14 => {
                task.fail(now + RETRY_MS);
                events.push(Settlement::nack(None, None).event(offset, attempt));
            }
            14 => events.push(Settlement::Extend(Extension::By(0)).event(offset, attempt)),
            _ => {
                task.is_finished = true;
                if self.bug == Some(LogBug::AckDropsSpawns) {
                    events.extend(task.unconfirmed().map(|(_, id)| EngineEvent::SpawnEnded(id)));
                }
                events.push(Settlement::ACK.event(offset, attempt));
            }
        }
        task.holder = None;
        let outcome = self.driver.send(events);
        check_outcome(outcome, EventOutcome::Applied, offset, holder)?;
        self.check_retries(offset)
    }

    fn check_retries(&self, offset: Offset) -> Verdict {
        let task = self.task(offset);
        let is_finished = self.driver.env.progress.is_finished(offset);
        check(is_finished == task.is_finished, RETRIES, || {
            format!("finished is {is_finished} for {offset}: {task:?}")
        })
    }

    /// Pulls all ready tasks, and checks that they are the ones that the reference model expects.
    fn pull_all(&mut self) -> Verdict {
        let now = self.driver.env.wall;
        loop {
            self.driver.pull(1, LEASE_MS, false);
            let Some(Receipt { offset, attempt }) = self.driver.env.received.pop_front() else {
                break;
            };
            let task = &mut self.tasks[offset.0 as usize];
            let describe = || format!("{offset} was delivered as {attempt:?}: {task:?}");
            check(!task.is_waiting(now), WAKE_UPS, describe)?;
            check(task.holder.is_none() && !task.deliveries.contains(&attempt), LEASES, describe)?;
            check(!task.is_finished && attempt.number == task.failures + 1, RETRIES, describe)?;
            task.deliver(attempt);
        }
        for offset in self.open_tasks() {
            self.check_retries(offset)?;
            let task = self.task(offset);
            let is_idle = task.holder.is_none() && !task.is_waiting(now) && task.ready_by <= now;
            check(!is_idle, WAKE_UPS, || format!("{offset} is not delivered at {now}: {task:?}"))?;
        }
        Ok(())
    }

    fn renew(&mut self) -> Verdict {
        for offset in self.open_tasks() {
            if let Some(attempt) = self.task(offset).holder {
                let outcome = self.driver.extend(Receipt { offset, attempt }, LEASE_MS);
                let expected = EventOutcome::Extended { for_ms: LEASE_MS };
                check_outcome(outcome, expected, offset, attempt)?;
            }
        }
        Ok(())
    }

    fn let_leases_expire(&mut self) -> Verdict {
        self.driver.wait(3 * LEASE_MS);
        for task in self.tasks.iter_mut().filter(|task| task.holder.is_some()) {
            task.fail(0);
        }
        // Pull now, because a restarted engine applies its poison policy only when a consumer asks
        // for tasks.
        self.pull_all()
    }

    /// Simulates a crash, which loses the uncommitted appends, and perhaps a commit that was not
    /// durable. Their records stay in the topics.
    fn crash(&mut self) -> Verdict {
        let durable = self.driver.env.journal.len();
        if self.rng.one_in(2) {
            self.commit(self.bug == Some(LogBug::ConfirmedTooEarly))?;
        }
        self.staged.clear();
        self.staged_rewrite = None;
        let lost = self.driver.env.journal.len() - durable;
        self.driver.restart_losing(lost, self.rng.below(2 * RETRY_MS));
        // After a restart, a failed task's retry delay may start over when the engine next reads
        // the task for a consumer.
        for task in self.tasks.iter_mut().filter(|task| task.failures > 0) {
            task.ready_by = task.ready_by.max(self.driver.env.wall + RETRY_MS);
        }
        self.renew()
    }
}

fn check_outcome(
    outcome: EventOutcome,
    expected: EventOutcome,
    offset: Offset,
    holder: AttemptId,
) -> Verdict {
    check(outcome == expected, LEASES, || {
        format!("a request of {holder:?}, which holds {offset}, was {outcome:?}")
    })
}
