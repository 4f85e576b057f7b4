//! Tests that what a finished task leaves becomes unreadable, and is released to a log that erases.

use super::Topics;
use super::tests::{on_store, standalone_catalog};
use crate::sweep_agenda::Sweep;
use crate::task_logs::{LogQuery, TaskLogs};
use crate::topic::{ClientDisposition, ClientSettlement, PullOrigin, TopicHandle, emit, record};
use crate::wall_time::test_clock::TestClock;
use crate::{IfMissing, reconcile, scan};
use bytes::Bytes;
use danube_broker_access::shares::{Holder, ReadBudget};
use danube_broker_telemetry::Clock;
use danube_catalog::change::ConfigureTopic;
use danube_catalog::{Companion, DEAD_LETTERS_KEPT_MS, TopicOverrides};
use danube_core::delivery::PullDemand;
use danube_core::delivery::task_log::LogRewrite;
use danube_core::ownership::DrainReason;
use danube_core::{
    Delivery, FaultKind, Incarnation, Intent, Offset, Position, ProducerId, SubscriptionName,
    TopicId, TopicName, WallMs,
};
use danube_store::{ReadLimit, Store, StoreOptions, TopicLog, Tuning};
use danube_wire::proto::danube::StreamMessage;
use danube_wire::proto::stream::{Message, Output, Spawn, Step, TaskResult};
use danube_wire::proto::task::StepEntry;
use danube_wire::task_log::{LogRecord, StoredStep, kind};
use danube_wire::unary::Message as _;
use std::collections::BTreeSet;
use std::sync::Arc;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
/// The queue's `keep_finished`. Records get the real time, so a test may take 30 minutes.
const KEPT_MS: u64 = 16 * HOUR;
const ERASE_AFTER_MS: u64 = 16 * MINUTE;
const LOGS: [Companion; 2] = [Companion::Steps, Companion::Output];

struct Broker {
    topics: Arc<Topics>,
    queue: TopicId,
    clock: Arc<TestClock>,
    began: WallMs,
    sweep_tick: u64,
    _dir: tempfile::TempDir,
}

fn queue_name() -> TopicName {
    TopicName::parse("/default/chat").unwrap()
}

fn workers() -> SubscriptionName {
    SubscriptionName::parse("workers").unwrap()
}

/// Returns a step and some output that both contain `text`.
fn entries(text: &str, is_workflow: bool) -> Vec<ClientDisposition> {
    let output = Output { chunks: vec![text.into()], is_workflow, ..Output::default() };
    vec![record(Step { name: text.into(), ..Step::default() }, ""), emit(output)]
}

/// Returns the names of the tests' tasks that occur in `records`.
fn texts_in(records: &[(Offset, Bytes)]) -> Vec<&'static str> {
    let occurs = |text: &&str| {
        records.iter().any(|(_, stored)| String::from_utf8_lossy(stored).contains(text))
    };
    ["ended", "plain", "sleeper"].into_iter().filter(occurs).collect()
}

impl Broker {
    async fn start(keep_output: &str) -> Broker {
        let began = Clock::wall();
        let clock = TestClock::install(began);
        let dir = tempfile::tempdir().unwrap();
        let options = StoreOptions {
            background: false,
            clock: Arc::<TestClock>::clone(&clock),
            ..StoreOptions::new(dir.path().join("wal"), Incarnation(1))
        };
        let store = Store::open(options, &mut |_| {}).unwrap();
        let topics = on_store(standalone_catalog(dir.path()).await, store, Incarnation(1));
        reconcile::start(&topics, None);
        topics.create(&queue_name(), Delivery::Reliable, Some(Intent::TaskQueue)).await.unwrap();
        let settings = [("keep_finished", "16h"), ("keep_output", keep_output)];
        let queue = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let set = TopicOverrides { queue, ..TopicOverrides::default() };
        let configure = ConfigureTopic { topic: queue_name(), set, clear: Vec::new() };
        topics.deps.catalog.commit_and_wait(configure).await.unwrap();
        topics.prepare_pull(&queue_name(), &workers(), IfMissing::CreateAtEarliest).await.unwrap();
        let queue = topics.id_of(&queue_name()).unwrap();
        Broker { topics, queue, clock, began, sweep_tick: 0, _dir: dir }
    }

    fn erase_from_now_on(&self) {
        let tuning = Tuning { erase_after_ms: Some(ERASE_AFTER_MS), ..Tuning::default() };
        self.topics.deps.store.tune(tuning);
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

    /// Publishes a task, and settles its delivery with `dispositions`.
    async fn run(&self, dispositions: Vec<ClientDisposition>) {
        self.publish().await;
        let origin =
            PullOrigin { holder: Holder::Operator, token: None, worker: None, puller: None };
        let demand =
            PullDemand { messages: 1, bytes: 1, lease_ms: 600_000, ..PullDemand::default() };
        let pulled = self.topics.pull(&origin, &queue_name(), &workers(), demand, true).await;
        let receipt = pulled.unwrap()[0].receipt;
        let settlements = dispositions.into_iter().map(|disposition| ClientSettlement {
            attempt: Some(receipt.attempt_id()),
            ..ClientSettlement::of(receipt.offset, disposition)
        });
        let outcomes = self.handle().await.settle(workers(), settlements.collect()).await.unwrap();
        assert!(outcomes.iter().all(|one| one.refusal.is_none() && one.stale.is_empty()));
    }

    async fn run_to_end(&self) {
        let result = TaskResult { payload: b"ended".to_vec(), ..TaskResult::default() };
        let mut dispositions = entries("ended", true);
        dispositions.push(ClientDisposition::complete(Box::new(result)));
        self.run(dispositions).await;
    }

    /// Lets time pass, and gives the queue its turn in each sweep.
    async fn pass(&mut self, ms: u64) {
        self.clock.pass(ms);
        for _ in 0..60 {
            self.sweep_tick += 1;
            for sweep in Sweep::ALL {
                self.topics.sweep(sweep, self.sweep_tick).await;
            }
        }
        self.topics.deps.store.hide_expired();
    }

    /// Reads an internal topic as a client does, one record at a time.
    async fn readable(&self, kind: Companion) -> Vec<&'static str> {
        let topic = self.topics.get(&kind.topic(self.queue)).await.unwrap();
        let limit = ReadLimit { records_max: 1, bytes_max: 1 };
        let mut from = Position::Earliest;
        let mut records = Vec::new();
        loop {
            let batch = topic.read_available(from, limit, None).await.unwrap();
            if batch.records.is_empty() {
                return texts_in(&records);
            }
            records.extend(batch.records);
            from = Position::Offset(batch.next);
        }
    }

    /// Returns what an internal topic has not released to the log.
    async fn stored(&self, kind: Companion) -> Vec<&'static str> {
        let limit = ReadLimit { records_max: 1_000, bytes_max: 1 << 20 };
        texts_in(&scan::read(&self.log(kind).await, Offset(0), limit).await.unwrap().records)
    }

    async fn assert_stored(&self, texts: &[&str]) {
        for kind in LOGS {
            assert_eq!(self.stored(kind).await, texts, "{kind}");
        }
    }

    /// Returns by how much the times in records can be ahead of the test's clock.
    fn real_ms(&self) -> u64 {
        Clock::wall().0.saturating_sub(self.began.0)
    }

    fn reads(&self) -> u64 {
        let stats = self.topics.deps.store.stats();
        stats.reads_cached + stats.reads_disk
    }

    /// Gives `task` a new step log with one record for each entry. They name the task `named`.
    async fn replace_steps(&self, task: u64, named: u64, text: &str) {
        let head = self.task_logs(task).await;
        let mut rewrite = LogRewrite::new(Offset(task), head.heads.steps);
        let steps = self.topics.companion_handle(self.queue, Companion::Steps).await.unwrap();
        for index in 0..head.heads.steps_len() {
            let kind = kind::STEP.into();
            let step =
                StoredStep::of(StepEntry { kind, index, name: text.into(), ..Default::default() });
            let entries = vec![step.encode_to_vec().into()];
            let record = LogRecord::new(Offset(named), Clock::wall(), rewrite.links(), entries);
            let offset = steps.write_copied_record(record).await.unwrap();
            rewrite.add_record(offset, &[(step.role(), step.encoded_len() as u32)]);
        }
        let subscription = head.subscription.unwrap();
        assert!(self.handle().await.commit_steps(subscription, Box::new(rewrite)).await.unwrap());
    }

    async fn step_names(&self, task: u64) -> Vec<String> {
        let head = self.task_logs(task).await.heads.steps.unwrap();
        let page = self.topics.read_steps(self.queue, head, 0, &self.budget()).await.unwrap();
        page.entries.into_iter().map(|paged| paged.entry.entry.name).collect()
    }

    async fn task_logs(&self, task: u64) -> TaskLogs {
        let query = LogQuery { task: Offset(task), subscription: None, follow: None };
        self.topics.task_logs(&self.handle().await, query, &self.budget()).await.unwrap()
    }

    async fn readable_tasks(&self) -> BTreeSet<u64> {
        let limit = ReadLimit { records_max: 1_000, bytes_max: 1 << 20 };
        let batch = self.handle().await.read_available(Position::Earliest, limit, None).await;
        batch.unwrap().records.iter().map(|(offset, _)| offset.0).collect()
    }
}

#[tokio::test]
async fn a_sleeper_keeps_no_other_task_readable() {
    let mut broker = Broker::start("3d").await;
    broker.run(entries("sleeper", true)).await;
    broker.run_to_end().await;
    broker.run(entries("plain", false)).await;
    broker.pass(KEPT_MS - HOUR).await;
    assert_eq!(broker.readable(Companion::History).await, ["ended"]);
    for kind in LOGS {
        assert_eq!(broker.readable(kind).await, ["ended", "plain", "sleeper"], "{kind}");
    }
    broker.pass(2 * HOUR).await;
    assert_eq!(broker.readable(Companion::History).await, [""; 0]);
    for kind in LOGS {
        assert_eq!(broker.readable(kind).await, ["plain", "sleeper"], "{kind}");
        assert_eq!(broker.log(kind).await.end(), Offset(3), "nothing is copied");
    }
    assert!(broker.task_logs(1).await.is_expired);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn only_the_output_of_an_unfinished_workflow_outlasts_keep_output() {
    let mut broker = Broker::start("1h").await;
    broker.run(entries("sleeper", true)).await;
    broker.run_to_end().await;
    broker.run(entries("plain", false)).await;
    broker.pass(2 * HOUR).await;
    assert_eq!(broker.readable(Companion::Output).await, ["sleeper"]);
    assert_eq!(broker.readable(Companion::Steps).await, ["ended", "plain", "sleeper"]);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn the_logs_of_a_purged_task_expire_like_those_of_a_finished_one() {
    let mut broker = Broker::start("3d").await;
    broker.run(entries("sleeper", true)).await;
    broker.handle().await.purge(Offset(1)).await.unwrap();
    broker.pass(0).await;
    broker.pass(KEPT_MS - HOUR).await;
    for kind in LOGS {
        assert_eq!(broker.readable(kind).await, ["sleeper"], "{kind}");
    }
    broker.pass(2 * HOUR).await;
    for kind in LOGS {
        assert_eq!(broker.readable(kind).await, [""; 0], "{kind}");
    }
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn erasing_releases_the_records_behind_a_sleeper_and_then_rests() {
    let mut broker = Broker::start("3d").await;
    broker.run(entries("sleeper", true)).await;
    broker.run_to_end().await;
    broker.run(entries("plain", false)).await;
    broker.topics.drain(broker.queue, DrainReason::Unload).await;
    broker.pass(0).await;
    broker.erase_from_now_on();
    broker.pass(KEPT_MS - MINUTE).await;
    broker.assert_stored(&["ended", "plain", "sleeper"]).await;
    broker.pass(MINUTE + broker.real_ms() + ERASE_AFTER_MS / 4).await;
    broker.assert_stored(&["plain", "sleeper"]).await;
    assert!(!broker.topics.table.contains(broker.queue));

    let reads = broker.reads();
    for _ in 0..4 {
        broker.pass(ERASE_AFTER_MS).await;
    }
    assert_eq!(broker.reads(), reads);
    broker.pass(2 * KEPT_MS).await;
    broker.assert_stored(&["plain", "sleeper"]).await;
    assert_eq!(broker.log(Companion::Steps).await.end(), Offset(3), "nothing is copied");
    assert_eq!(broker.step_names(0).await, ["sleeper"]);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn erasing_releases_an_old_log_one_period_after_its_task_ends() {
    let mut broker = Broker::start("3d").await;
    broker.erase_from_now_on();
    broker.run(entries("ended", true)).await;
    broker.run(entries("sleeper", true)).await;
    broker.replace_steps(0, 0, "ended").await;
    broker.pass(KEPT_MS + HOUR).await;
    broker.pass(5 * HOUR).await;
    broker.handle().await.purge(Offset(1)).await.unwrap();
    for ms in [0, KEPT_MS - 2 * HOUR, 2 * HOUR - 2 * MINUTE] {
        broker.pass(ms).await;
        broker.assert_stored(&["ended", "sleeper"]).await;
    }
    broker.pass(2 * MINUTE + ERASE_AFTER_MS / 4).await;
    broker.assert_stored(&["sleeper"]).await;
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_round_releases_expired_logs_before_their_turn() {
    let mut broker = Broker::start("3d").await;
    broker.erase_from_now_on();
    broker.run(entries("ended", true)).await;
    broker.run(entries("sleeper", true)).await;
    broker.pass(HOUR).await;
    broker.handle().await.purge(Offset(1)).await.unwrap();
    for ms in [0, KEPT_MS - 2 * MINUTE] {
        broker.pass(ms).await;
    }
    broker.assert_stored(&["ended", "sleeper"]).await;
    broker.clock.pass(2 * MINUTE + broker.real_ms() + 1);
    broker.topics.deps.store.hide_expired();
    let turn = async {
        for sweep in Sweep::ALL {
            broker.topics.sweep(sweep, broker.sweep_tick + 1).await;
        }
    };
    assert!(tokio::join!(biased; broker.topics.sweep_now(1), turn).0);
    broker.assert_stored(&["sleeper"]).await;
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn erasing_keeps_a_first_log_that_names_another_task() {
    for ends_early in [false, true] {
        let mut broker = Broker::start("3d").await;
        broker.run_to_end().await;
        let mut dispositions = entries("sleeper", true);
        dispositions.push(record(Step { index: 1, name: "next".into(), ..Step::default() }, ""));
        broker.run(dispositions).await;
        broker.replace_steps(1, 0, "plain").await;
        broker.pass(KEPT_MS / 2).await;
        if ends_early {
            broker.handle().await.purge(Offset(2)).await.unwrap();
        }
        broker.erase_from_now_on();
        broker.pass(KEPT_MS / 2 + HOUR).await;
        let kept: &[&str] = if ends_early { &["plain", "sleeper"] } else { &["plain"] };
        assert_eq!(broker.stored(Companion::Steps).await, kept);
        if !ends_early {
            assert_eq!(broker.step_names(1).await, ["plain", "plain"]);
            broker.handle().await.purge(Offset(2)).await.unwrap();
        }
        broker.pass(KEPT_MS + ERASE_AFTER_MS / 4).await;
        broker.assert_stored(&[]).await;
        broker.topics.stop_all().await;
    }
}

#[tokio::test]
async fn erasing_keeps_the_steps_of_a_finished_task_with_a_pending_spawn() {
    let mut broker = Broker::start("3d").await;
    broker.erase_from_now_on();
    let messages = vec![Message::default()];
    let spawn = Some(Spawn { topic: queue_name().to_string(), messages, ..Spawn::default() });
    let step = record(Step { name: "sleeper".into(), spawn, ..Step::default() }, "");
    broker.run(vec![step, ClientDisposition::ACK]).await;
    broker.run_to_end().await;
    broker.pass(KEPT_MS + HOUR).await;
    assert_eq!(broker.stored(Companion::Steps).await, ["sleeper"]);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn erasing_releases_nothing_early_while_the_time_is_ahead() {
    let mut broker = Broker::start("3d").await;
    broker.erase_from_now_on();
    broker.run(entries("sleeper", true)).await;
    broker.run_to_end().await;
    broker.pass(0).await;
    for _ in 0..3 {
        broker.pass(HOUR).await;
    }
    broker.clock.go_wrong(100 * KEPT_MS.cast_signed());
    for _ in 0..3 {
        broker.pass(HOUR).await;
    }
    for kind in LOGS {
        assert_eq!(broker.readable(kind).await, ["ended", "sleeper"], "{kind}");
    }
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn the_steps_of_a_dead_task_are_hidden_at_once_and_released_soon_if_the_log_erases() {
    let mut broker = Broker::start("1h").await;
    broker.run(entries("ended", true)).await;
    let head = broker.task_logs(0).await.heads.steps.unwrap();
    broker.topics.copy_dead_log(broker.handle().await.identity(), Offset(0), head).await.unwrap();
    broker.erase_from_now_on();
    broker.pass(DEAD_LETTERS_KEPT_MS - HOUR).await;
    assert_eq!(broker.readable(Companion::DeadSteps).await, ["ended"]);
    broker.clock.pass(2 * HOUR);
    assert_eq!(broker.readable(Companion::DeadSteps).await, [""; 0]);
    broker.pass(0).await;
    assert_eq!(broker.stored(Companion::DeadSteps).await, [""; 0]);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_new_task_without_events_is_not_expired_with_the_history_before_it() {
    let mut broker = Broker::start("1h").await;
    broker.run_to_end().await;
    broker.pass(KEPT_MS + HOUR).await;
    assert_eq!(broker.log(Companion::History).await.count(), 0);
    broker.publish().await;
    broker.handle().await.seek(workers(), Offset(2)).await.unwrap();
    assert!(broker.task_logs(0).await.is_expired);
    assert!(!broker.task_logs(1).await.is_expired);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_finished_parent_stays_readable_while_its_children_are_unpublished() {
    let mut broker = Broker::start("1h").await;
    let messages = vec![Message::default()];
    let spawn = Some(Spawn { topic: queue_name().to_string(), messages, ..Spawn::default() });
    let step = record(Step { name: "spawn".into(), spawn, ..Step::default() }, "");
    broker.run_to_end().await;
    broker.run(vec![step, ClientDisposition::ACK]).await;
    broker.run_to_end().await;
    broker.pass(KEPT_MS + HOUR).await;
    assert_eq!(broker.readable_tasks().await, [1].into());
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn the_topics_of_task_logs_take_no_subscription_or_branch() {
    let broker = Broker::start("1h").await;
    let refusal = |kind: Companion| {
        broker.topics.check_consumable(&kind.topic(broker.queue)).err().map(|fault| fault.kind)
    };
    let refused = Some(FaultKind::Precondition);
    assert_eq!(Companion::ALL.map(refusal), [None, refused, refused, refused, None]);
    broker.topics.stop_all().await;
}
