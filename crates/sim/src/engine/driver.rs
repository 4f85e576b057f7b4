//! Steps the engine, performs its effects, and checks the invariants at each effect and each step.

use super::environment::{Environment, replay};
use super::invariants::{self, Invariant, Observation, State};
use super::ledger::Ledger;
use super::mutant::Mutant;
use crate::Failure;
use crate::rng::Rng;
use danube_core::delivery::{DeliveryEngine, EngineConfig, EngineEvent, EventOutcome, Progress};
use danube_core::{Offset, WallMs};
use std::collections::VecDeque;

/// Number of recent steps kept for a failure report.
const TRACE_LEN_MAX: usize = 30;
const FIRST_WALL_MS: u64 = 1_000_000;

/// What a driver is used for, which decides what it checks and what it does by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// A random run with plain consumers. The workload decides when send queues are emptied and
    /// reads complete.
    Streams,
    /// A random run of a task queue, with streaming workers and pull requests. Sends and reads
    /// complete at once.
    Tasks,
    /// A random run that has its own reference model in place of `Ledger`, such as that of step
    /// logs. Sends and reads complete at once.
    Logs,
    /// A scripted test, which may be too large for the reference model (`Ledger`). Sends and reads
    /// complete at once, only the invariants that need no model are checked, and a violation
    /// panics.
    Script,
}

impl Mode {
    fn has_ledger(self) -> bool {
        matches!(self, Mode::Streams | Mode::Tasks)
    }
}

/// The engine under test in its simulated environment.
pub struct Driver {
    pub engine: DeliveryEngine,
    pub env: Environment,
    pub(super) mode: Mode,
    pub(super) ledger: Ledger,
    /// Whether the topic uses scheduling features, which the engine must be told after a restart.
    pub(super) reorders: bool,
    /// Whether the topic has had a task with an expiry time, which the engine must be told after a
    /// restart.
    pub(super) uses_expiry: bool,
    /// While set, log reads stay pending.
    pub(super) is_disk_slow: bool,
    /// The first violation. Later ones are its consequences.
    pub(super) failure: Option<Failure>,
    invariants: Vec<Invariant>,
    seed: u64,
    mutant: Option<Mutant>,
    rng: Rng,
    trace: VecDeque<TracedStep>,
}

struct TracedStep {
    wall: u64,
    /// The number of engine restarts before this simulation step.
    restarts: u64,
    events: Vec<EngineEvent>,
}

impl Driver {
    /// Creates a driver for a scripted test. It empties send queues and completes log reads at
    /// once, and panics if the engine stalls or emits an effect that a broker cannot perform.
    pub fn scripted(config: EngineConfig) -> Driver {
        Driver::new(Mode::Script, config, 0, None)
    }

    pub(super) fn new(
        mode: Mode,
        mut config: EngineConfig,
        seed: u64,
        mutant: Option<Mutant>,
    ) -> Driver {
        if matches!(mode, Mode::Tasks | Mode::Logs) && seed % 2 == 1 {
            config.many_waits = 1;
        }
        let ledger = Ledger::new(config.clone(), mode == Mode::Tasks);
        if matches!(mutant, Some(Mutant::DelaysFillTheWindow | Mutant::StuckKeysFillTheWindow)) {
            config.delayed_max = 0;
        }
        let with_ledger = if mode.has_ledger() { invariants::WITH_LEDGER } else { &[] };
        let mut invariants = [invariants::WITHOUT_LEDGER, with_ledger].concat();
        invariants.retain(|(name, _)| mutant.is_none_or(|mutant| mutant.invariant() == *name));
        let mut driver = Driver {
            reorders: config.queue.reorders(),
            engine: DeliveryEngine::new(config, Progress::default(), Offset(0)),
            env: Environment { wall: FIRST_WALL_MS, started: FIRST_WALL_MS, ..Default::default() },
            mode,
            ledger,
            is_disk_slow: false,
            uses_expiry: false,
            failure: None,
            invariants,
            seed,
            mutant,
            rng: Rng::new(!seed),
            trace: VecDeque::new(),
        };
        driver.send(driver.reorders.then_some(EngineEvent::Reorders));
        driver
    }

    /// Passes `events` to the engine in one step, and returns the outcome of the last one.
    pub(super) fn step(&mut self, events: Vec<EngineEvent>) -> EventOutcome {
        let has_ledger = self.mode.has_ledger();
        self.env.report.steps += 1;
        if has_ledger {
            self.ledger.begin_step(&self.env, &events);
        }
        if self.mode != Mode::Script {
            if self.trace.len() == TRACE_LEN_MAX {
                self.trace.pop_front();
            }
            let restarts = self.env.report.restarts;
            let events = events.clone();
            self.trace.push_back(TracedStep { wall: self.env.wall, restarts, events });
        }
        let is_timer = events.contains(&EngineEvent::Deadline);
        let mut outcome = EventOutcome::Applied;
        let mut effects = Vec::new();
        let inputs = events.into_iter().filter_map(|event| match self.mutant {
            Some(mutant) => mutant.event(event, &mut self.rng),
            None => Some(event),
        });
        self.engine.set_clock(self.env.now(), WallMs(self.env.wall));
        self.engine.step_all(self.env.now(), inputs, |last| outcome = last, &mut effects);
        if let Some(mutant) = self.mutant {
            mutant.effects(&mut effects, &mut self.rng);
        }
        for effect in &effects {
            self.check(Observation::Effect(effect));
            if has_ledger {
                self.ledger.apply_effect(&self.env, effect);
            }
            self.env.perform(effect);
        }
        if has_ledger {
            self.ledger.end_step(&self.env, outcome);
            self.ledger.note_left(|offset| self.engine.is_tracked(offset));
        }
        self.check(Observation::Stepped { is_timer, outcome, effects: &effects });
        outcome
    }

    /// Simulates a broker crash and, `outage_ms` later, recovery from a checkpoint of the journal.
    pub fn restart(&mut self, outage_ms: u64) {
        self.restart_losing(0, outage_ms);
    }

    /// Like [`restart`](Self::restart), but the last `lost` journal records do not survive.
    pub(super) fn restart_losing(&mut self, lost: usize, outage_ms: u64) {
        self.check(Observation::Crashing);
        let env = &mut self.env;
        env.crash(outage_ms);
        env.journal.truncate(env.journal.len().saturating_sub(lost));
        env.progress = replay(&env.journal);
        let mut config = self.engine.config().clone();
        if let Some(offset) = env.offered.take().filter(|_| self.mode.has_ledger())
            && let Some(lease) = env.progress.tasks().leases.get(&offset)
        {
            self.ledger.assume_delivered(offset, lease);
        }
        self.ledger.restart(env, config.lookahead_max);
        if let Some(mutant) = self.mutant {
            mutant.restart(env, &mut config);
        }
        let checkpoint = replay(&env.progress.snapshot_steps());
        self.engine = DeliveryEngine::new(config, checkpoint, env.tail());
        // As a broker does, tell the engine the ancestors of the delayed tasks, because it may skip
        // reading those tasks.
        for offset in env.progress.tasks().due_times.keys() {
            if let Some(record) = &env.log[offset.0 as usize] {
                self.engine.track_lineage(*offset, &record.task);
            }
        }
        let reorders = self.reorders.then_some(EngineEvent::Reorders);
        let uses_expiry = self.uses_expiry.then_some(EngineEvent::UsesExpiry);
        self.send(reorders.into_iter().chain(uses_expiry));
        self.wait(0);
    }

    pub(super) fn check(&mut self, observation: Observation<'_>) {
        if self.failure.is_some() {
            return;
        }
        let state = State { engine: &self.engine, env: &self.env, ledger: &self.ledger };
        for (invariant, check) in &self.invariants {
            if let Err(detail) = check(&state, observation) {
                return self.fail(invariant, detail);
            }
        }
    }

    pub(super) fn fail(&mut self, invariant: &'static str, detail: String) {
        assert!(self.mode != Mode::Script, "`{invariant}` is violated: {detail}");
        let trace = self.trace.iter().map(TracedStep::describe).collect();
        let step = self.env.report.steps;
        self.failure = Some(Failure { seed: self.seed, step, invariant, detail, trace });
    }
}

impl TracedStep {
    fn describe(&self) -> String {
        let events = self.events.iter().map(|event| match event {
            EngineEvent::Fetched { items, next } => format!("Fetched {} up to {next}", items.len()),
            EngineEvent::Refetched { from, items, next } => {
                format!("Refetched {} of {from}..{next}", items.len())
            }
            event => format!("{event:?}"),
        });
        let events = events.collect::<Vec<_>>().join(", ");
        format!("{} ms, {} restarts: {events}", self.wall - FIRST_WALL_MS, self.restarts)
    }
}
