//! Tests of the step logs and the output of tasks, and of the waits for them.

mod deferrals;

use super::script::config;
use crate::delivery::history::HistoryEntry;
use crate::delivery::task_log::{
    CancelledLog, EntryRole, LogDraft, LogKind, LogRefusal, LogRewrite, OUTPUT_LEN_MAX,
    RefusalKind, STEP_LOG_LEN_MAX, SpawnId, StepWait, TASK_LOG_BYTES_MAX, TaskLog,
};
use crate::delivery::{
    AttemptId, DeliveryEngine, EngineEffect, EngineEvent, EventOutcome, Extension, FetchedMessage,
    NoDraft, OutcomeRecords, ParkOptions, Progress, PullDemand, Settlement, TaskPhase,
};
use crate::ids::{ConsumerId, Offset, Tick, WallMs};
use proptest::prelude::*;
use std::collections::VecDeque;

const TASK: Offset = Offset(0);
const SPAWN: SpawnId = SpawnId { producer: 1, first_sequence: 1 };

/// A queue with one task, which is retried once and then blocked.
struct Queue {
    engine: DeliveryEngine,
    /// What the journal's steps add up to.
    journaled: Progress,
    now: Tick,
    next_record: Offset,
    history: Vec<HistoryEntry>,
    /// The number of dead letters that the engine has asked for.
    dead_letters: u32,
}

impl Queue {
    fn new() -> Queue {
        Queue::with_policy("1,1000,0,0,block")
    }

    fn with_policy(policy: &str) -> Queue {
        let mut config = config(&format!("shared {policy}"));
        config.outcome_records = OutcomeRecords::All;
        Queue {
            engine: DeliveryEngine::new(config, Progress::default(), TASK.next()),
            journaled: Progress::default(),
            now: Tick(0),
            next_record: Offset(0),
            history: Vec::new(),
            dead_letters: 0,
        }
    }

    fn send(&mut self, event: EngineEvent) -> EventOutcome {
        let read = |from: Offset| {
            let task = FetchedMessage { offset: TASK, key: "k".into(), len: 1, task: None };
            Vec::from_iter((from == TASK).then_some(task))
        };
        let next = TASK.next();
        let mut events = VecDeque::from([event]);
        let mut first = None;
        while let Some(event) = events.pop_front() {
            let mut effects = Vec::new();
            self.engine.set_clock(self.now, WallMs(self.now.0));
            first.get_or_insert(self.engine.step(self.now, event, &mut effects));
            for effect in effects {
                match effect {
                    EngineEffect::Fetch { from, .. } => {
                        events.push_back(EngineEvent::Fetched { items: read(from), next })
                    }
                    EngineEffect::Refetch { from, .. } => {
                        events.push_back(EngineEvent::Refetched { from, items: read(from), next })
                    }
                    EngineEffect::Record(step) => self.journaled.apply(&step),
                    EngineEffect::History(entry) => self.history.push(*entry),
                    EngineEffect::DeadLetter { .. } => self.dead_letters += 1,
                    _ => {}
                }
            }
        }
        assert_eq!(&self.journaled, self.engine.progress());
        first.expect("there was an event")
    }

    /// Starts a new engine from a snapshot, as after a restart or a move.
    fn restart(&mut self) {
        let mut restored = Progress::at(Offset(77));
        self.journaled.snapshot_steps().iter().for_each(|step| restored.apply(step));
        assert_eq!(restored.tasks().logs, self.journaled.tasks().logs);
        self.journaled = restored.clone();
        self.engine = DeliveryEngine::new(self.engine.config().clone(), restored, TASK.next());
        self.advance(1);
    }

    fn advance(&mut self, ms: u64) {
        self.now = self.now.after_ms(ms);
        self.send(EngineEvent::Deadline);
    }

    fn holder(&self) -> Option<AttemptId> {
        let lease = self.engine.lease(TASK)?;
        Some(AttemptId { number: lease.attempt, consumer: ConsumerId::PULL, epoch: lease.epoch })
    }

    /// Returns the task's lease, which may be new.
    fn pull(&mut self) -> Option<AttemptId> {
        // A pull may only begin to read the task, or its body.
        for _ in 0..3 {
            let demand = PullDemand { messages: 1, bytes: 1, ..PullDemand::default() };
            self.send(EngineEvent::Pulled(demand));
        }
        self.holder()
    }

    fn lease(&mut self) -> AttemptId {
        self.pull().expect("the task is ready")
    }

    fn log(&self) -> TaskLog {
        self.engine.task_log(TASK).unwrap_or_default()
    }

    fn draft(&self, author: Option<AttemptId>) -> LogDraft {
        self.engine.draft_log(TASK, author).expect("the task takes entries")
    }

    fn commit(&mut self, mut draft: LogDraft) -> EventOutcome {
        self.next_record = self.next_record.next();
        LogKind::ALL.into_iter().for_each(|kind| draft.place(kind, self.next_record));
        self.send(EngineEvent::Logged(Box::new(draft)))
    }

    fn record(&mut self, lease: AttemptId, role: EntryRole) {
        let mut draft = self.draft(Some(lease));
        assert_eq!(draft.add_step(self.log().counts.recorded, role, 10), Ok(true));
        assert_eq!(self.commit(draft), EventOutcome::Applied);
    }

    fn signal(&mut self) {
        let mut draft = self.draft(None);
        draft.add_signal("go", "ann", 10).expect("it fits");
        assert_eq!(self.commit(draft), EventOutcome::Applied);
    }

    fn park(&mut self, lease: AttemptId, park: ParkOptions) {
        let event = Settlement::Park(Box::new(park)).event(TASK, Some(lease));
        assert_eq!(self.send(event), EventOutcome::Applied);
    }

    fn nack(&mut self, lease: AttemptId) {
        let attempt = Some(lease);
        self.send(Settlement::nack(None, None).event(TASK, attempt));
    }

    fn phase(&self) -> TaskPhase {
        self.engine.task_status(self.now, TASK).phase
    }

    fn is_parked(&self) -> bool {
        matches!(self.phase(), TaskPhase::Parked(_))
    }
}

fn spawn(children: u32) -> EntryRole {
    EntryRole::Spawn { id: SPAWN, children }
}

fn waiting(wait: StepWait) -> ParkOptions {
    ParkOptions { wait: Some(wait), reason: "sleeping in\n\"a\"".into(), ..ParkOptions::default() }
}

#[test]
fn a_repeat_is_confirmed_and_a_gap_refused_and_output_counts_per_delivery() {
    let mut queue = Queue::new();
    let lease = queue.lease();
    let mut draft = queue.draft(Some(lease));
    let add = |draft: &mut LogDraft, index| {
        let step = draft.add_step(index, EntryRole::Step, 1).map_err(|refusal| refusal.kind);
        [step, draft.add_output(index, 1).map_err(|refusal| refusal.kind)]
    };
    assert_eq!(add(&mut draft, 0), [Ok(true); 2]);
    assert_eq!(add(&mut draft, 0), [Ok(false); 2]);
    assert_eq!(add(&mut draft, 2), [Err(RefusalKind::IndexGap); 2]);
    queue.commit(draft);
    queue.restart();
    assert_eq!(add(&mut queue.draft(Some(lease)), 0), [Ok(false); 2]);

    // The next delivery has the same attempt number.
    queue.send(Settlement::Extend(Extension::By(0)).event(TASK, Some(lease)));
    let next = queue.lease();
    assert_eq!(next.number, lease.number);
    assert_eq!(add(&mut queue.draft(Some(next)), 0), [Ok(false), Ok(true)]);
}

#[test]
fn children_and_their_outcomes_always_fit_and_signals_get_half() {
    let mut queue = Queue::new();
    let lease = queue.lease();
    let mut draft = queue.draft(Some(lease));
    let kind = |result: Result<bool, _>| result.map_err(|refusal: LogRefusal| refusal.kind);
    let full = Err(RefusalKind::StepLogFull);
    assert_eq!(kind(draft.add_step(0, spawn(STEP_LOG_LEN_MAX - 1), 1)), full);
    assert_eq!(kind(draft.add_step(0, EntryRole::Step, TASK_LOG_BYTES_MAX + 1)), full);
    assert_eq!(kind(draft.add_step(0, spawn(STEP_LOG_LEN_MAX - 2), 1)), Ok(true));
    assert_eq!(kind(draft.add_step(1, EntryRole::Step, 1)), full);
    assert!(draft.add_signal("go", "", 1).is_err());
    draft.add_spawned(SPAWN, 0, 1);
    assert!((2..STEP_LOG_LEN_MAX).all(|_| draft.add_outcome(1).is_ok()));
    assert!(draft.add_outcome(1).is_err(), "each child has one outcome");
    queue.commit(draft);
    assert_eq!(queue.log().heads().steps_len(), STEP_LOG_LEN_MAX);

    let fresh = || LogDraft::new(TASK, None, Some(lease));
    let mut draft = fresh();
    assert!((0..STEP_LOG_LEN_MAX / 2).all(|_| draft.add_signal("go", "", 1).is_ok()));
    assert!(draft.add_signal("go", "", 1).is_err());
    assert_eq!(kind(draft.add_step(0, EntryRole::Step, 1)), Ok(true));
    assert!(fresh().add_signal("go", "", TASK_LOG_BYTES_MAX / 2 + 1).is_err());

    let too_large = Err(RefusalKind::OutputTooLarge);
    assert_eq!(kind(draft.add_output(0, TASK_LOG_BYTES_MAX + 1)), too_large);
    assert!((0..OUTPUT_LEN_MAX).all(|index| draft.add_output(index, 1) == Ok(true)));
    assert_eq!(kind(draft.add_output(OUTPUT_LEN_MAX, 1)), too_large);
}

#[test]
fn retries_count_from_the_last_attempt_that_recorded_a_step() {
    let mut queue = Queue::new();
    for number in 1..=4 {
        let lease = queue.lease();
        assert_eq!(lease.number, number);
        queue.record(lease, EntryRole::Step);
        queue.nack(lease);
        queue.restart();
    }
    let fail_for_good = |queue: &mut Queue| {
        let last = queue.lease();
        assert!(queue.engine.attempt_terms(TASK, last.number).is_last_attempt);
        queue.signal();
        queue.nack(last);
        assert_eq!(queue.phase(), TaskPhase::Blocked, "a signal is no step");
    };
    fail_for_good(&mut queue);
    queue.send(EngineEvent::Unblocked { offset: TASK });
    let first = queue.lease();
    queue.nack(first);
    fail_for_good(&mut queue);
}

#[test]
fn a_wait_keeps_the_answer_and_the_attempt_and_a_signal_ends_no_other_park() {
    let mut queue = Queue::new();
    let answer = |queue: &Queue| queue.engine.task_status(queue.now, TASK).saved.answer;
    let resume = |text: &[u8]| EngineEvent::Resumed { offset: TASK, answer: text.into() };
    let lease = queue.lease();
    queue.park(lease, ParkOptions { timeout_ms: Some(50), ..waiting(StepWait::default()) });
    let why = queue.engine.wait_reason(queue.now).to_string();
    assert_eq!(why, r#"offset 0 is parked: sleeping in "a""#);
    queue.advance(49);
    assert_eq!(queue.pull(), None);
    queue.advance(1);
    let lease = queue.lease();
    assert_eq!(answer(&queue), None);

    queue.park(lease, ParkOptions::default());
    queue.signal();
    assert!(queue.is_parked());
    queue.send(resume(b"yes"));
    let lease = queue.lease();
    queue.park(lease, waiting(StepWait { seen: 1, ..StepWait::default() }));
    assert_eq!(queue.send(resume(b"ignored")), EventOutcome::Applied);
    assert_eq!(queue.lease().number, 1);
    assert_eq!(answer(&queue).as_deref(), Some(&b"yes"[..]));
}

#[test]
fn a_log_ends_with_its_task_and_a_pending_spawn_only_by_a_cancellation_or_a_fresh_start() {
    /// Returns whether the spawn is detached after `end`, if it is still pending.
    fn after(end: impl FnOnce(&mut Queue, AttemptId), reports_heads: bool) -> Option<bool> {
        let mut queue = Queue::new();
        let lease = queue.lease();
        queue.record(lease, spawn(2));
        let heads = queue.log().heads();
        end(&mut queue, lease);
        queue.send(EngineEvent::CancellationPassedOn { offset: TASK });
        queue.restart();
        assert_eq!(queue.engine.task_log(TASK), None);
        assert_eq!(queue.history.last().map(|entry| entry.heads), reports_heads.then_some(heads));
        let pending = queue.journaled.tasks().logs.spawn(SPAWN).copied();
        assert_eq!(queue.journaled.tasks().logs.oldest_record(), pending.map(|spawn| spawn.record));
        queue.send(EngineEvent::SpawnEnded(SPAWN));
        assert_eq!(queue.journaled.tasks().logs.bytes(), 0);
        pending.map(|spawn| spawn.is_detached)
    }
    let by = |event| move |queue: &mut Queue, _| _ = queue.send(event);
    let ack = |queue: &mut Queue, lease| {
        queue.send(Settlement::ACK.event(TASK, Some(lease)));
    };
    assert_eq!(after(ack, true), Some(false));
    assert_eq!(after(by(EngineEvent::Purged { to: TASK.next() }), true), Some(false));
    assert_eq!(after(by(EngineEvent::Outlived { to: TASK.next() }), true), Some(false));
    assert_eq!(after(by(EngineEvent::Seek { to: TASK.next() }), true), Some(true));
    assert_eq!(after(by(EngineEvent::Seek { to: TASK }), false), None);
    let cancel = EngineEvent::Cancelled { root: "r".into(), offset: Some(TASK) };
    assert_eq!(after(by(cancel), true), None);
    let ack_and_seek = |queue: &mut Queue, lease| {
        ack(queue, lease);
        queue.send(EngineEvent::Seek { to: TASK });
    };
    assert_eq!(after(ack_and_seek, true), Some(true));
}

#[test]
fn a_failed_task_is_dead_lettered_only_once_its_spawns_are_confirmed() {
    let mut queue = Queue::with_policy("0,1000,0,0,dlq");
    let lease = queue.lease();
    queue.record(lease, spawn(2));
    queue.nack(lease);
    queue.advance(100_000);
    assert_eq!(queue.engine.draft_log(TASK, None), Err(NoDraft::DeadLettering));
    let copy = |queue: &mut Queue, record, entries: &[(EntryRole, u32)]| {
        let mut copy = LogRewrite::new(TASK, queue.log().heads().steps);
        copy.add_record(Offset(record), entries);
        queue.send(EngineEvent::LogRewritten(Box::new(copy)))
    };
    assert_eq!(copy(&mut queue, 50, &[(spawn(2), 10)]), EventOutcome::Applied);
    assert_eq!(queue.dead_letters, 0);

    let pending = *queue.journaled.tasks().logs.spawn(SPAWN).expect("it is pending");
    let mut draft = queue.engine.draft_confirmation(&pending).expect("the task has not ended");
    draft.add_spawned(SPAWN, 0, 1);
    assert_eq!(queue.commit(draft), EventOutcome::Applied);
    assert_eq!(queue.journaled.tasks().logs.spawn(SPAWN), None);
    assert_eq!(queue.dead_letters, 1);
    let confirmed = [(spawn(2), 10), (EntryRole::Spawned { index: 0 }, 1)];
    assert_eq!(copy(&mut queue, 60, &confirmed), EventOutcome::Stale);
}

#[test]
fn a_cancellation_outlasts_restarts_and_seeks_until_it_has_reached_the_children() {
    let mut queue = Queue::new();
    let lease = queue.lease();
    queue.record(lease, EntryRole::Step);
    queue.record(lease, spawn(2));
    let chain = queue.log().steps.expect("it has steps");
    queue.send(EngineEvent::Cancelled { root: "r".into(), offset: Some(TASK) });
    queue.restart();
    queue.send(EngineEvent::Seek { to: TASK.next() });
    let logs = &queue.journaled.tasks().logs;
    let cancelled = CancelledLog { oldest: chain.oldest, head: chain.head() };
    assert_eq!(Vec::from_iter(logs.cancellations()), [(TASK, cancelled)]);
    assert_eq!(logs.oldest_record(), Some(chain.oldest));
    queue.send(EngineEvent::CancellationPassedOn { offset: TASK });
    assert_eq!(queue.journaled.tasks().logs.bytes(), 0);
}

#[test]
fn a_copy_of_a_log_has_its_counts_and_spawns_and_ends_drafts_but_no_wait() {
    let mut queue = Queue::new();
    let lease = queue.lease();
    queue.record(lease, EntryRole::Step);
    queue.record(lease, spawn(2));
    queue.signal();
    queue.park(lease, waiting(StepWait { seen: 3, ..StepWait::default() }));
    let before = queue.log();
    let mut overtaken = queue.draft(None);
    overtaken.add_outcome(1).expect("a child is open");

    let mut copy = LogRewrite::new(TASK, before.heads().steps);
    copy.add_record(Offset(50), &[(EntryRole::Step, 10)]);
    copy.add_record(Offset(51), &[(spawn(2), 10), (EntryRole::Signal, 10)]);
    let event = EngineEvent::LogRewritten(Box::new(copy));
    assert_eq!(queue.send(event.clone()), EventOutcome::Applied);
    assert_eq!(queue.send(event), EventOutcome::Unchanged);
    assert_eq!(queue.commit(overtaken), EventOutcome::Unchanged);
    assert_eq!(queue.log().counts, before.counts);
    assert_ne!(queue.log().version(), before.version());
    let logs = &queue.journaled.tasks().logs;
    assert_eq!(logs.oldest_record(), Some(Offset(50)));
    assert_eq!(logs.spawn(SPAWN).map(|spawn| [spawn.index, spawn.position]), Some([1, 2]));
    assert!(queue.is_parked());
}

/// Something that a worker, a client or the broker does while a task runs.
#[derive(Debug, Clone, Copy)]
enum Action {
    Pull,
    /// The worker reads the log.
    Read,
    Wait {
        outcomes: u32,
    },
    DraftStep,
    DraftSignal,
    DraftOutcome,
    Commit,
    /// The worker gives the task back.
    Release,
    Restart,
}

fn action() -> impl Strategy<Value = Action> {
    use Action::*;
    let plain = vec![Pull, Pull, Read, Read, DraftStep, DraftSignal, DraftOutcome, DraftOutcome];
    prop_oneof![
        6 => prop::sample::select(plain),
        3 => Just(Commit),
        2 => (0_u32..4).prop_map(|outcomes| Wait { outcomes }),
        1 => prop::sample::select(vec![Release, Restart]),
    ]
}

fn count_outcomes(entries: &[EntryRole]) -> u32 {
    entries.iter().filter(|role| **role == EntryRole::Outcome).count() as u32
}

proptest! {
    #[test]
    fn a_task_waits_exactly_until_its_log_has_news_and_a_stale_lease_never_records(
        actions in prop::collection::vec(action(), 0..60),
    ) {
        let mut queue = Queue::new();
        let mut last_lease = queue.lease();
        queue.record(last_lease, spawn(100));
        let mut entries = vec![spawn(100)];
        let mut seen = 0;
        let mut wait: Option<StepWait> = None;
        let mut staged: Option<(LogDraft, EntryRole)> = None;
        for action in actions {
            match (action, queue.holder()) {
                (Action::Pull, _) => {
                    let lease = queue.pull();
                    prop_assert_eq!(lease.is_none(), wait.is_some());
                    last_lease = lease.unwrap_or(last_lease);
                }
                (Action::Read, Some(_)) => seen = entries.len(),
                (Action::Wait { outcomes }, Some(lease)) => {
                    let outcomes_seen = count_outcomes(&entries[..seen]);
                    let new = StepWait { seen: seen as u32, outcomes, outcomes_seen };
                    queue.park(lease, waiting(new));
                    wait = Some(new);
                }
                (Action::DraftStep, Some(lease)) => {
                    let mut draft = queue.draft(Some(lease));
                    draft.add_step(queue.log().counts.recorded, EntryRole::Step, 1).unwrap();
                    staged = Some((draft, EntryRole::Step));
                }
                (Action::DraftStep, None) => {
                    let refused = queue.engine.draft_log(TASK, Some(last_lease));
                    prop_assert_eq!(refused, Err(NoDraft::Stale));
                }
                (Action::DraftSignal, _) => {
                    let mut draft = queue.draft(None);
                    draft.add_signal("go", "", 1).unwrap();
                    staged = Some((draft, EntryRole::Signal));
                }
                (Action::DraftOutcome, _) => {
                    let mut draft = queue.draft(None);
                    draft.add_outcome(1).unwrap();
                    staged = Some((draft, EntryRole::Outcome));
                }
                (Action::Commit, holder) => if let Some((draft, role)) = staged.take() {
                    let is_stale = draft.author().is_some() && draft.author() != holder;
                    let expected =
                        if is_stale { EventOutcome::Stale } else { EventOutcome::Applied };
                    prop_assert_eq!(queue.commit(draft), expected);
                    entries.extend((!is_stale).then_some(role));
                },
                (Action::Release, attempt @ Some(_)) => {
                    queue.send(Settlement::Extend(Extension::By(0)).event(TASK, attempt));
                }
                (Action::Restart, _) => {
                    staged = None;
                    queue.restart();
                }
                (Action::Read | Action::Wait { .. } | Action::Release, None) => {}
            }
            wait.take_if(|wait| {
                let unseen = &entries[wait.seen as usize..];
                unseen.contains(&EntryRole::Signal)
                    || (wait.outcomes > 0 && count_outcomes(unseen) >= wait.outcomes)
            });
            prop_assert_eq!(queue.is_parked(), wait.is_some());
            prop_assert_eq!(queue.log().heads().steps_len() as usize, entries.len());
        }
    }
}
