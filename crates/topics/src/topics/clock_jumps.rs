//! Tests of what a queue keeps while the broker's time is wrong, and afterwards.
//!
//! The log and every decision on expiry follow the test's clock. Events and output get the real
//! time, so each test runs its task when the two agree.

use super::Topics;
use super::tests::{on_store, standalone_catalog};
use crate::history_search::{Detail, HistorySearch};
use crate::step_hold::MARKS_PER_PERIOD;
use crate::sweep_agenda::Sweep;
use crate::task_logs::LogQuery;
use crate::topic::sessions::{Start, Starter};
use crate::topic::{
    ClientDisposition, ClientSettlement, PullOrigin, PulledMessage, TopicHandle, emit, record,
};
use crate::wall_time::test_clock::TestClock;
use crate::{IfMissing, reconcile, wall_time};
use danube_broker_access::shares::{Holder, ReadBudget};
use danube_broker_telemetry::Clock;
use danube_catalog::change::{ConfigureTopic, SetTemplate};
use danube_catalog::{
    Companion, DEAD_LETTERS_KEPT_MS, KEPT_BY_DEFAULT_MS, Template, TopicOverrides,
};
use danube_core::clock::HOLD_MS;
use danube_core::delivery::{ProgressRecord, ProgressStep, PullDemand};
use danube_core::ownership::DrainReason;
use danube_core::task::attribute::EXPIRES_AT;
use danube_core::task::{QueuePolicy, TaskName};
use danube_core::{
    Delivery, Incarnation, Intent, Offset, ProducerId, SubscriptionId, SubscriptionName, Tick,
    TopicId, TopicName, TopicPattern, WallMs,
};
use danube_store::{Store, StoreOptions, TopicLog};
use danube_wire::peer::Copies;
use danube_wire::proto::danube::StreamMessage;
use danube_wire::proto::stream::{Output, Step, TaskResult};
use danube_wire::proto::task::TaskEvent;
use danube_wire::record::header::TASK_NAME;
use std::sync::Arc;

const HOUR: u64 = 3_600_000;
/// Longer than anything is kept.
const JUMP: i64 = 100 * 24 * 3_600_000;
/// How close to the end of a retention period the tests look.
const MARGIN_MS: u64 = 2 * HOLD_MS;

/// A standalone broker with one queue, whose template lets it expire after an idle hour.
struct Broker {
    topics: Arc<Topics>,
    queue: TopicId,
    clock: Arc<TestClock>,
    sweep_tick: u64,
    /// How long the sweep may take to notice the end of a retention period.
    sweep_lag_ms: u64,
    _dir: tempfile::TempDir,
}

fn queue_name() -> TopicName {
    TopicName::parse("/default/jobs").unwrap()
}

fn workers() -> SubscriptionName {
    SubscriptionName::parse("workers").unwrap()
}

impl Broker {
    async fn start(clock: Arc<TestClock>) -> Broker {
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            background: false,
            clock: Arc::<TestClock>::clone(&clock),
            ..StoreOptions::new(dir.path().join("wal"), Incarnation(1))
        };
        let store = Store::open(options, &mut |_| {}).unwrap();
        let topics = on_store(standalone_catalog(dir.path()).await, store, Incarnation(1));
        reconcile::start(&topics, None);
        let template = Template {
            intent: Some(Intent::TaskQueue),
            delivery: Delivery::Reliable,
            schema: None,
            overrides: TopicOverrides::default(),
            expires_after_idle_ms: Some(HOUR),
        };
        let pattern = TopicPattern::parse("/default/**").unwrap();
        topics.deps.catalog.commit_and_wait(SetTemplate { pattern, template }).await.unwrap();
        topics.get_or_create_from_template(&queue_name()).await.unwrap();
        topics.prepare_pull(&queue_name(), &workers(), IfMissing::CreateAtEarliest).await.unwrap();
        let queue = topics.id_of(&queue_name()).unwrap();
        Broker { topics, queue, clock, sweep_tick: 0, sweep_lag_ms: 0, _dir: dir }
    }

    /// Starts a broker whose subscription drops messages after an hour.
    async fn with_expire_after() -> Broker {
        let broker = Broker::start(TestClock::install(Clock::wall())).await;
        let queue = [("expire_after".to_owned(), "workers=1h".to_owned())].into();
        let set = TopicOverrides { queue, ..TopicOverrides::default() };
        let configure = ConfigureTopic { topic: queue_name(), set, clear: Vec::new() };
        broker.topics.deps.catalog.commit_and_wait(configure).await.unwrap();
        broker
    }

    async fn handle(&self) -> TopicHandle {
        self.topics.get(&queue_name()).await.unwrap()
    }

    async fn log(&self, kind: Companion) -> TopicLog {
        self.topics.companion_log(self.queue, kind).await.unwrap().unwrap()
    }

    fn budget(&self) -> ReadBudget {
        self.topics.deps.access.shares().read_budget(Holder::Operator)
    }

    async fn publish(&self) {
        let task = danube_wire::record::encode(ProducerId(1), &StreamMessage::default());
        self.handle().await.publish_anonymously(&Holder::Operator, &[task]).await.unwrap();
    }

    /// Publishes a task that expires an hour after its producer's time.
    async fn publish_expiring(&self, published: WallMs) {
        let mut message = StreamMessage { publish_time: published.0, ..StreamMessage::default() };
        message.attributes.insert(EXPIRES_AT.to_owned(), (published.0 + HOUR).to_string());
        let task = danube_wire::record::encode(ProducerId(1), &message);
        self.handle().await.publish_anonymously(&Holder::Operator, &[task]).await.unwrap();
    }

    async fn pull(&self) -> PulledMessage {
        let origin =
            PullOrigin { holder: Holder::Operator, token: None, worker: None, puller: None };
        let demand =
            PullDemand { messages: 1, bytes: 1, lease_ms: 600_000, ..PullDemand::default() };
        self.topics.pull(&origin, &queue_name(), &workers(), demand, true).await.unwrap().remove(0)
    }

    /// Runs the next task, which records a step, some output and a result. Returns its offset.
    async fn work(&self) -> u64 {
        let receipt = self.pull().await.receipt;
        let result = TaskResult { payload: b"done".to_vec(), ..TaskResult::default() };
        let dispositions = [
            record(Step { name: "step".into(), ..Step::default() }, ""),
            emit(Output { chunks: vec!["chunk".into()], ..Output::default() }),
            ClientDisposition::complete(Box::new(result)),
        ];
        let settlements = dispositions.map(|disposition| ClientSettlement {
            attempt: Some(receipt.attempt_id()),
            ..ClientSettlement::of(receipt.offset, disposition)
        });
        let outcomes = self.handle().await.settle(workers(), settlements.into()).await.unwrap();
        assert!(outcomes.iter().all(|one| one.refusal.is_none() && one.stale.is_empty()));
        receipt.offset.0
    }

    async fn run_task(&self) {
        self.publish().await;
        self.work().await;
    }

    /// Publishes a task, and runs the oldest one that has not expired. The queue is loaded again in
    /// between, so that it searches for expired messages at once.
    async fn publish_and_work(&self) -> u64 {
        self.publish().await;
        self.topics.drain(self.queue, DrainReason::Unload).await;
        self.work().await
    }

    /// Appends an event of an unrelated task to an internal topic, with the test's time.
    async fn append_event(&self, kind: Companion) {
        let at = wall_time::now().0;
        let event = TaskEvent { offset: 99, at, queue_end: 100, ..TaskEvent::default() };
        let records = vec![danube_wire::task_event::encode(&event)];
        let topic = self.topics.companion_handle(self.queue, kind).await.unwrap();
        topic.append_copies(Copies { records, ..Copies::default() }).await.unwrap();
    }

    /// Gives the queue its turn in each sweep, which comes once in 60 ticks.
    async fn sweep(&mut self) {
        for _ in 0..60 {
            self.sweep_tick += 1;
            for sweep in Sweep::ALL {
                self.topics.sweep(sweep, self.sweep_tick).await;
            }
        }
    }

    async fn has_result(&self) -> bool {
        let task = (Offset(0), SubscriptionId(1));
        let mut search = HistorySearch::new([task], Detail::Full);
        let budget = self.budget();
        self.topics.search_history_and_retries(self.queue, &mut search, &budget).await.unwrap();
        search.take(task).unwrap().events.iter().any(|event| event.result.is_some())
    }
}

/// When a task runs, relative to a jump of the clock.
#[derive(Debug, Clone, Copy)]
struct Case {
    jump_ms: i64,
    runs_while_wrong: bool,
}

const CASES: [Case; 4] = [
    Case { jump_ms: JUMP, runs_while_wrong: false },
    Case { jump_ms: -JUMP, runs_while_wrong: false },
    Case { jump_ms: JUMP, runs_while_wrong: true },
    Case { jump_ms: -JUMP, runs_while_wrong: true },
];

impl Case {
    /// Starts a broker at the moment at which the task is to run.
    async fn start(self) -> Broker {
        if !self.runs_while_wrong {
            return Broker::start(TestClock::install(Clock::wall())).await;
        }
        let true_time = (Clock::wall().0 - HOLD_MS).saturating_add_signed(-self.jump_ms);
        let clock = TestClock::install(WallMs(true_time));
        clock.go_wrong(self.jump_ms);
        Broker::start(clock).await
    }

    /// Asserts that `is_kept` holds during the jump and until `kept_ms` have really passed. It may
    /// hold for longer only if the task has run while the time was ahead.
    async fn assert_kept_for(
        self,
        mut broker: Broker,
        kept_ms: u64,
        is_kept: impl AsyncFn(&Broker) -> bool,
    ) {
        let clock = Arc::clone(&broker.clock);
        let sweep_lag_ms = broker.sweep_lag_ms;
        let mut is_kept = async || {
            broker.sweep().await;
            is_kept(&broker).await
        };
        assert!(is_kept().await, "at first, {self:?}");
        if self.runs_while_wrong {
            clock.pass(HOLD_MS);
        } else {
            clock.go_wrong(self.jump_ms);
        }
        assert!(is_kept().await, "while the time is wrong, {self:?}");
        clock.correct(self.jump_ms);
        assert!(is_kept().await, "after the correction, {self:?}");
        clock.pass(kept_ms - HOLD_MS - MARGIN_MS);
        assert!(is_kept().await, "shortly before the end, {self:?}");
        clock.pass(2 * MARGIN_MS + sweep_lag_ms);
        if self.runs_while_wrong && self.jump_ms > 0 {
            clock.pass(self.jump_ms.unsigned_abs());
        }
        assert!(!is_kept().await, "after the end, {self:?}");
        broker.topics.stop_all().await;
    }
}

#[tokio::test]
async fn a_result_is_kept_for_its_time() {
    for case in CASES {
        let broker = case.start().await;
        broker.run_task().await;
        case.assert_kept_for(broker, KEPT_BY_DEFAULT_MS, Broker::has_result).await;
    }
}

#[tokio::test]
async fn an_archived_outcome_is_kept_for_its_time() {
    for case in CASES {
        let broker = case.start().await;
        broker.run_task().await;
        broker.topics.keep_outcomes(&queue_name(), &[0]).await.unwrap();
        case.assert_kept_for(broker, DEAD_LETTERS_KEPT_MS, Broker::has_result).await;
    }
}

#[tokio::test]
async fn output_is_kept_for_its_time() {
    for case in CASES {
        let broker = case.start().await;
        broker.run_task().await;
        let query = LogQuery { task: Offset(0), subscription: None, follow: None };
        let logs = broker.topics.task_logs(&broker.handle().await, query, &broker.budget()).await;
        let head = logs.unwrap().heads.output.unwrap();
        let has_output = async |broker: &Broker| {
            let budget = broker.budget();
            let page = broker.topics.read_output(broker.queue, head, 0, None, &budget).await;
            !page.unwrap().entries.is_empty()
        };
        case.assert_kept_for(broker, QueuePolicy::default().keep_output_ms, has_output).await;
    }
}

/// Returns whether the sweep has released nothing of an internal topic for deletion.
async fn is_unreleased(broker: &Broker, kind: Companion) -> bool {
    broker.log(kind).await.subscription(SubscriptionId::PURGED, Offset(0)).cursor() == Offset(0)
}

#[tokio::test]
async fn steps_are_kept_for_their_time() {
    for case in CASES {
        let broker = case.start().await;
        broker.run_task().await;
        let has_steps = async |broker: &Broker| is_unreleased(broker, Companion::Steps).await;
        case.assert_kept_for(broker, KEPT_BY_DEFAULT_MS, has_steps).await;
    }
}

#[tokio::test]
async fn the_archived_steps_of_dead_tasks_are_kept_for_their_time() {
    for case in CASES {
        let mut broker = case.start().await;
        broker.sweep_lag_ms = KEPT_BY_DEFAULT_MS / MARKS_PER_PERIOD;
        broker.run_task().await;
        broker.append_event(Companion::DeadSteps).await;
        let has_steps = async |broker: &Broker| is_unreleased(broker, Companion::DeadSteps).await;
        case.assert_kept_for(broker, DEAD_LETTERS_KEPT_MS, has_steps).await;
    }
}

#[tokio::test]
async fn the_archives_outlast_a_pending_dead_letter_and_its_replay() {
    let mut broker = Broker::start(TestClock::install(Clock::wall())).await;
    broker.run_task().await;
    broker.topics.keep_outcomes(&queue_name(), &[0]).await.unwrap();
    broker.append_event(Companion::DeadSteps).await;
    let name = queue_name().dead_letter().unwrap();
    let records = vec![danube_wire::task_event::encode(&TaskEvent::default())];
    let handle = broker.topics.get(&name).await.unwrap();
    handle.append_copies(Copies { records, ..Copies::default() }).await.unwrap();
    let view = broker.topics.deps.catalog.view();
    let dead_letters = broker.topics.log_of(&name, view.topic(&name).unwrap()).unwrap();
    let kept_after = async |broker: &mut Broker, ms: u64| {
        broker.clock.pass(ms);
        broker.sweep().await;
        [is_unreleased(broker, Companion::DeadSteps).await, broker.has_result().await]
    };
    assert_eq!(kept_after(&mut broker, 0).await, [true; 2]);
    assert_eq!(kept_after(&mut broker, 20 * DEAD_LETTERS_KEPT_MS).await, [true; 2]);
    let finished = ProgressStep::Finished { first: Offset(0), end: Offset(1) };
    let replayed = [finished, super::replay_horizon_step(&dead_letters, Offset(0))]
        .map(|step| ProgressRecord { subscription: SubscriptionId::REPLAY, step });
    super::step_sweep::record(&dead_letters, replayed.into()).await.unwrap();
    assert_eq!(kept_after(&mut broker, DEAD_LETTERS_KEPT_MS / 2).await, [true; 2]);
    assert_eq!(kept_after(&mut broker, DEAD_LETTERS_KEPT_MS).await, [false; 2]);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_pending_dead_letter_holds_nothing_that_was_archived_long_before_it() {
    let mut broker = Broker::start(TestClock::install(Clock::wall())).await;
    broker.run_task().await;
    broker.topics.keep_outcomes(&queue_name(), &[0]).await.unwrap();
    broker.append_event(Companion::DeadSteps).await;
    broker.sweep().await;
    assert!(broker.has_result().await);
    broker.clock.pass(2 * DEAD_LETTERS_KEPT_MS);
    let records = vec![danube_wire::task_event::encode(&TaskEvent::default())];
    let handle = broker.topics.get(&queue_name().dead_letter().unwrap()).await.unwrap();
    handle.append_copies(Copies { records, ..Copies::default() }).await.unwrap();
    broker.sweep().await;
    assert!(!is_unreleased(&broker, Companion::DeadSteps).await && !broker.has_result().await);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn an_idle_queue_that_was_swept_while_the_time_was_ahead_is_swept_again_in_time() {
    let mut broker = Broker::start(TestClock::install(Clock::wall())).await;
    broker.append_event(Companion::DeadSteps).await;
    broker.run_task().await;
    broker.sweep().await;
    // Once the queue's own steps are released, only the archive makes the sweep return.
    broker.clock.pass(2 * KEPT_BY_DEFAULT_MS);
    broker.sweep().await;
    broker.topics.drain(broker.queue, DrainReason::Unload).await;
    broker.clock.go_wrong(JUMP);
    for _ in 0..2 {
        broker.sweep().await;
    }
    broker.clock.correct(JUMP);
    broker.clock.pass(DEAD_LETTERS_KEPT_MS);
    broker.sweep().await;
    assert!(!is_unreleased(&broker, Companion::DeadSteps).await);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_task_name_is_kept_for_its_time() {
    let name = TaskName::parse("nightly").unwrap();
    for case in CASES {
        let broker = case.start().await;
        let queue = broker.handle().await;
        let permit = broker.topics.admit_name(&queue, &name).await.unwrap();
        let mut message = StreamMessage::default();
        message.attributes.insert(TASK_NAME.to_owned(), "nightly".to_owned());
        let by = Starter::Client(&Holder::Operator, &permit);
        let start =
            Start { by, message, replaces: None, request: None, retry_of: None, log: Vec::new() };
        assert_eq!(queue.start_task(start).await.unwrap(), Some(Offset(0)));
        drop((permit, queue));
        broker.work().await;
        let has_name = async |broker: &Broker| broker.handle().await.name_entry(&name).is_some();
        case.assert_kept_for(broker, KEPT_BY_DEFAULT_MS, has_name).await;
    }
}

#[tokio::test]
async fn an_idle_queue_is_kept_for_as_long_as_its_results() {
    for case in CASES {
        let broker = case.start().await;
        broker.run_task().await;
        let idle_until = std::cell::Cell::new(Tick(0));
        let exists = async |broker: &Broker| {
            broker.topics.drain(broker.queue, DrainReason::Unload).await;
            idle_until.set(idle_until.get().after_ms(2 * HOUR));
            broker.topics.expire(idle_until.get()).await;
            broker.topics.id_of(&queue_name()).is_ok()
        };
        case.assert_kept_for(broker, KEPT_BY_DEFAULT_MS, exists).await;
    }
}

#[tokio::test]
async fn an_event_from_a_time_that_was_behind_hides_no_earlier_result_after_a_restart() {
    let broker = Broker::start(TestClock::install(Clock::wall())).await;
    broker.run_task().await;
    broker.clock.go_wrong(-JUMP);
    broker.append_event(Companion::History).await;
    broker.clock.correct(-JUMP);
    broker.clock.pass(2 * HOUR);
    broker.clock.restart(0);
    assert!(broker.has_result().await);
    broker.clock.pass(KEPT_BY_DEFAULT_MS);
    assert!(!broker.has_result().await);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn expire_after_does_not_count_a_jump_ahead() {
    let broker = Broker::with_expire_after().await;
    broker.publish().await;
    broker.publish().await;
    broker.clock.go_wrong(JUMP);
    broker.clock.pass(HOUR - MARGIN_MS);
    assert_eq!(broker.publish_and_work().await, 0);
    broker.clock.pass(MARGIN_MS);
    assert_eq!(broker.publish_and_work().await, 2, "the second message is over an hour old");
    broker.clock.correct(JUMP);
    assert_eq!(broker.publish_and_work().await, 3);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn expire_after_does_not_count_the_correction_of_a_jump_back() {
    let broker = Broker::with_expire_after().await;
    broker.clock.go_wrong(-JUMP);
    broker.publish().await;
    broker.publish().await;
    broker.clock.pass(MARGIN_MS);
    broker.clock.correct(-JUMP);
    assert_eq!(broker.publish_and_work().await, 0);
    broker.clock.pass(HOUR + 1);
    assert_eq!(broker.publish_and_work().await, 3, "the earlier messages are over an hour old");
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_task_keeps_its_lifetime_while_the_time_is_ahead_of_its_producers() {
    let broker = Broker::start(TestClock::install(Clock::wall())).await;
    let start = wall_time::now().0;
    broker.publish_expiring(WallMs(start)).await;
    broker.clock.go_wrong(JUMP);
    assert_eq!(broker.publish_and_work().await, 0);
    assert_eq!(broker.work().await, 1);

    broker.clock.pass(2 * HOUR);
    for _ in 0..2 {
        broker.publish_expiring(WallMs(start + HOLD_MS + 2 * HOUR)).await;
    }
    broker.clock.pass(HOUR - 1);
    assert_eq!(broker.publish_and_work().await, 2);
    broker.clock.pass(1);
    assert_eq!(broker.publish_and_work().await, 4);
    broker.topics.stop_all().await;
}

/// Returns a broker with one waiting task that expires after an hour, by its own expiry time or by
/// `expire_after`.
async fn with_expiring_task(has_expiry_time: bool) -> Broker {
    if has_expiry_time {
        let broker = Broker::start(TestClock::install(Clock::wall())).await;
        broker.publish_expiring(wall_time::now()).await;
        return broker;
    }
    let broker = Broker::with_expire_after().await;
    broker.publish().await;
    broker
}

#[tokio::test]
async fn a_task_that_only_a_downtime_has_expired_is_not_delivered() {
    for has_expiry_time in [false, true] {
        let broker = with_expiring_task(has_expiry_time).await;
        broker.clock.restart(2 * HOUR);
        assert_eq!(broker.publish_and_work().await, 1);
        broker.clock.pass(HOUR);
        assert_eq!(broker.publish_and_work().await, 2);
        broker.topics.stop_all().await;
    }
}

#[tokio::test]
async fn a_task_that_only_a_wrong_clock_has_expired_runs_after_the_correction() {
    for has_expiry_time in [false, true] {
        let broker = with_expiring_task(has_expiry_time).await;
        broker.clock.restart(JUMP.cast_unsigned());
        assert_eq!(broker.publish_and_work().await, 1);
        broker.clock.correct(JUMP);
        assert_eq!(broker.work().await, 0);
        broker.topics.stop_all().await;
    }
}

#[tokio::test]
async fn a_downtime_counts_for_results_after_an_hour() {
    let broker = Broker::with_expire_after().await;
    broker.run_task().await;
    broker.clock.restart(2 * KEPT_BY_DEFAULT_MS);
    assert!(broker.has_result().await);
    broker.clock.pass(HOUR);
    assert!(!broker.has_result().await);
    broker.topics.stop_all().await;
}
