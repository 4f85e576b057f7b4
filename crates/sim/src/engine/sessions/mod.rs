//! Random runs of named tasks that are signalled, continue and end, on the real engine and the
//! rules of `danube_core::session`.
//!
//! Requests and handovers advance one stage at a time. Any other operation, also a crash, can come
//! between two stages.

mod bug;
mod handovers;
mod model;
mod senders;
mod steps;
mod workers;

pub use bug::SessionBug;

use super::Report;
use super::driver::{Driver, Mode};
use super::tasks::task_config;
use crate::Failure;
use crate::rng::Rng;
use danube_core::delivery::task_log::{FirstLog, LogHead, LogTable, Predecessor};
use danube_core::delivery::{AttemptId, EngineEvent, EventOutcome};
use danube_core::session::NameEntry;
use danube_core::{Offset, SubscriptionType};
use model::Model;
use senders::Request;
use std::collections::BTreeMap;
use steps::{Entry, StepsTopic};

const NAME_COUNT: usize = 2;
const SENDER_COUNT: usize = 3 * NAME_COUNT;
/// A crash loses one in this many of the journal frames that the topic's actor writes.
const LOST_FRAME_ODDS: u64 = 25;

#[derive(Clone, Copy)]
struct Task {
    name: usize,
    /// The first task in the chain of continuations that this task belongs to.
    first: Offset,
    holder: Option<AttemptId>,
    /// Once the task has finished, the reference to its step log that the history topic keeps.
    last_head: Option<LogHead>,
}

struct History {
    driver: Driver,
    rng: Rng,
    bug: Option<SessionBug>,
    /// Whether retries may take a name from a later task, as they do in every other history.
    takes_names: bool,
    model: Model,
    steps: StepsTopic,
    /// All published tasks, indexed by offset. The engine gets a task only when the simulated topic
    /// actor sees it.
    tasks: Vec<Task>,
    names: [Option<NameEntry>; NAME_COUNT],
    first_logs: BTreeMap<Offset, FirstLog>,
    /// The request in progress of each sender, indexed by sender.
    requests: [Option<Request>; SENDER_COUNT],
    /// The ids of each finished task's signals that were neither consumed nor passed on, until they
    /// are reported.
    job_results: BTreeMap<Offset, Vec<u64>>,
    last_id: u64,
}

/// Runs `operations` random operations on sessions, generated from `seed`.
///
/// # Errors
/// Returns a [`Failure`] for the first invariant violation.
pub fn run_sessions(
    seed: u64,
    operations: u32,
    bug: Option<SessionBug>,
) -> Result<Report, Failure> {
    let mut history = History {
        driver: Driver::new(Mode::Logs, task_config(SubscriptionType::Shared, ""), seed, None),
        rng: Rng::new(seed),
        bug,
        takes_names: seed.is_multiple_of(2),
        model: Model::default(),
        steps: StepsTopic::default(),
        tasks: Vec::new(),
        names: Default::default(),
        first_logs: BTreeMap::new(),
        requests: Default::default(),
        job_results: BTreeMap::new(),
        last_id: 0,
    };
    for _ in 0..operations {
        history.operate();
        if let Some(failure) = history.driver.failure.take() {
            return Err(failure);
        }
    }
    Ok(history.driver.env.report)
}

impl History {
    fn operate(&mut self) {
        match self.rng.below(100) {
            0..42 => self.advance_request(),
            42..72 => self.work(),
            72..80 => self.pull(),
            80..92 => self.advance_handover(),
            92..95 => self.see_new_tasks(),
            95..97 => self.end_without_ack(),
            _ => self.crash(0),
        }
        self.check_names();
        self.check_signals();
        self.fire_deferrals();
    }

    fn has(&self, bug: SessionBug) -> bool {
        self.bug == Some(bug)
    }

    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn task(&self, offset: Offset) -> Task {
        self.tasks[offset.0 as usize]
    }

    fn logs(&self) -> &LogTable {
        &self.driver.env.progress.tasks().logs
    }

    fn head(&self, task: Offset) -> Option<LogHead> {
        self.logs().get(task).map_or(self.task(task).last_head, |log| log.heads().steps)
    }

    fn open_tasks(&self) -> Vec<Offset> {
        let all = (0..self.tasks.len() as u64).map(Offset);
        all.filter(|task| !self.driver.env.progress.is_finished(*task)).collect()
    }

    /// Stores a task in one journal frame with its name and its initial step log.
    fn publish(
        &mut self,
        name: usize,
        request: Option<u64>,
        log: Vec<Entry>,
        predecessor: Option<Predecessor>,
    ) -> &mut Task {
        let task = Offset(self.tasks.len() as u64);
        self.names[name] = Some(NameEntry { task, request, ended_at: None });
        if !log.is_empty() {
            self.first_logs.insert(task, self.steps.write_first(log, predecessor));
        }
        self.tasks.push(Task { name, first: task, holder: None, last_head: None });
        &mut self.tasks[task.0 as usize]
    }

    fn adoptions(&self) -> Vec<EngineEvent> {
        let all = self.first_logs.clone().into_iter();
        all.map(|(offset, log)| EngineEvent::FirstLog { offset, log: Box::new(log) }).collect()
    }

    /// Gives the engine the initial step logs of the newly published tasks, and then those tasks.
    fn see_new_tasks(&mut self) {
        // A log read can find a new task before the topic's actor does, so the engine may get the
        // task's initial step log twice.
        for _ in 0..=self.rng.below(2) {
            self.driver.send(self.adoptions());
        }
        self.first_logs.clear();
        self.driver.publish("", "", self.tasks.len() - self.driver.env.log.len());
    }

    /// Sends `events` to the engine and journals them in one frame. Returns whether the last event
    /// was applied and no simulated crash has lost it.
    fn commit(&mut self, events: Vec<EngineEvent>) -> bool {
        let durable = self.driver.env.journal.len();
        let outcome = self.driver.send(events);
        if self.rng.one_in(LOST_FRAME_ODDS) {
            self.crash(self.driver.env.journal.len() - durable);
            return false;
        }
        outcome == EventOutcome::Applied
    }

    /// Simulates a crash that loses the last `lost` journal records. Clients then resend their
    /// pending requests.
    fn crash(&mut self, lost: usize) {
        self.requests.iter_mut().flatten().for_each(Request::repeat);
        self.job_results.clear();
        if self.has(SessionBug::FirstLogIsVolatile) {
            self.first_logs.clear();
        }
        self.driver.restart_losing(lost, 0);
        self.see_new_tasks();
    }
}
