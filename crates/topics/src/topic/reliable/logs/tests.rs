//! Tests of the logs of tasks through a queue's actor, on a disk that fails on demand.

mod answers;
mod withdrawals;

use crate::spawn_board::SpawnNews;
use crate::step_retry::DeadLog;
use crate::task_logs::{Follow, LogQuery, TaskLogs};
use crate::topic::reliable::history::UNWRITTEN_BYTES_MAX;
use crate::topic::sessions::Signal;
use crate::topic::{
    ClientDisposition, ClientSettlement, PullOrigin, PulledMessage, SettlementOutcome, TopicHandle,
    emit, park, record,
};
use crate::topics::tests::{hold_unloaded, on_store, standalone_catalog};
use crate::{Few, IfMissing, Topics};
use danube_broker_access::shares::{Holder, ReadBudget};
use danube_broker_node::CatalogClient;
use danube_catalog::Companion;
use danube_core::delivery::records::TaskStep;
use danube_core::delivery::task_log::{LogKind, PendingSpawn, SpawnId};
use danube_core::delivery::{Extension, ProgressRecord, PullDemand, TaskHeartbeat, TaskPhase};
use danube_core::task::attribute;
use danube_core::{
    Delivery, Fault, FaultKind, Incarnation, Intent, Offset, ProducerId, SubscriptionName,
    TopicName, WalSyncMode,
};
use danube_store::disk::{Disk, DiskFile, OsDisk};
use danube_store::{Store, StoreOptions};
use danube_wire::proto::danube::StreamMessage;
use danube_wire::proto::queue::Park;
use danube_wire::proto::stream::{Message, Output, Spawn, Step, StepWait};
use danube_wire::proto::task::{StepEntry, TaskEvent};
use danube_wire::record::header::{ORIGINAL_STEPS, REPLAYED_SUBSCRIPTION};
use danube_wire::task_log::StoredStep;
use futures::future::join_all;
use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Reached only if something hangs.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The name of the step at which the disk fails.
const MARKER: &str = "the marked step";

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Failure {
    #[default]
    None,
    /// Of the writes that contain [`MARKER`].
    OfMarker,
    /// Of all writes after the next one that does, as if the process had died there.
    AfterMarker,
    All,
}

#[derive(Clone, Default)]
struct FailingDisk(Arc<Mutex<Failure>>);

struct FailingFile {
    file: Arc<dyn DiskFile>,
    disk: FailingDisk,
}

impl Disk for FailingDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(FailingFile { file: OsDisk.create(path)?, disk: self.clone() }))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(FailingFile { file: OsDisk.open(path)?, disk: self.clone() }))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        OsDisk.remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        OsDisk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsDisk.rename(from, to)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        OsDisk.sync_dir(dir)
    }

    fn make_dir(&self, dir: &Path) -> io::Result<()> {
        OsDisk.make_dir(dir)
    }

    /// Takes no lock, because a closed store may live on in a finished task.
    fn lock(&self, _: &Path) -> io::Result<Box<dyn Send + Sync>> {
        Ok(Box::new(()))
    }
}

impl DiskFile for FailingFile {
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(at, buffer)
    }

    fn write_at(&self, at: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        let has_marker = || {
            let mut windows = slices.iter().flat_map(|slice| slice.windows(MARKER.len()));
            windows.any(|window| window == MARKER.as_bytes())
        };
        let mut failure = self.disk.0.lock();
        match *failure {
            Failure::OfMarker if has_marker() => return Err(io::Error::other("a bad sector")),
            Failure::AfterMarker if has_marker() => *failure = Failure::All,
            Failure::All => return Err(io::Error::other("a dead disk")),
            _ => {}
        }
        drop(failure);
        self.file.write_at(at, slices)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        self.file.preallocate(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}

/// A standalone broker with one queue.
struct Broker {
    topics: Arc<Topics>,
    queue: TopicHandle,
    disk: FailingDisk,
    starts: u32,
    dir: tempfile::TempDir,
}

fn queue_name() -> TopicName {
    TopicName::parse("/default/jobs").unwrap()
}

fn workers() -> SubscriptionName {
    SubscriptionName::parse("workers").unwrap()
}

fn start(dir: &Path, catalog: CatalogClient, disk: &FailingDisk, starts: u32) -> Arc<Topics> {
    let incarnation = Incarnation(starts);
    let options =
        StoreOptions { file_bytes_max: 8 << 20, ..StoreOptions::new(dir.join("wal"), incarnation) };
    let store = Store::open_on(Arc::new(disk.clone()), options, &mut |_| {}).unwrap();
    on_store(catalog, store, incarnation)
}

impl Broker {
    async fn with_tasks(count: usize) -> Broker {
        let dir = tempfile::tempdir().unwrap();
        let disk = FailingDisk::default();
        let topics = start(dir.path(), standalone_catalog(dir.path()).await, &disk, 1);
        let intent = Some(Intent::TaskQueue);
        let queue = topics.create(&queue_name(), Delivery::Reliable, intent).await.unwrap();
        let task = danube_wire::record::encode(ProducerId(1), &StreamMessage::default());
        queue.publish_anonymously(&Holder::Operator, &vec![task; count]).await.unwrap();
        Broker { topics, queue, disk, starts: 1, dir }
    }

    async fn restart(&mut self) {
        self.topics.stop_all().await;
        // It cannot close cleanly on a dead disk.
        let _ = self.topics.deps.store.close();
        self.disk = FailingDisk::default();
        self.starts += 1;
        let catalog = self.topics.deps.catalog.clone();
        self.topics = start(self.dir.path(), catalog, &self.disk, self.starts);
        self.queue = self.topics.get(&queue_name()).await.unwrap();
    }

    async fn pull(&self) -> PulledMessage {
        let name = queue_name();
        let subscription = workers();
        self.topics.prepare_pull(&name, &subscription, IfMissing::CreateAtEarliest).await.unwrap();
        let origin =
            PullOrigin { holder: Holder::Operator, token: None, worker: None, puller: None };
        let demand =
            PullDemand { messages: 1, bytes: 1, lease_ms: 600_000, ..PullDemand::default() };
        let pulled = self.topics.pull(&origin, &name, &subscription, demand, true);
        timeout(TIMEOUT, pulled).await.unwrap().unwrap().remove(0)
    }

    async fn try_settle(
        &self,
        settlements: Vec<ClientSettlement>,
    ) -> Result<Few<SettlementOutcome>, Fault> {
        self.queue.settle(workers(), settlements).await
    }

    /// Returns `ok`, `stale` or the type of the refusal for each disposition.
    async fn settle(&self, task: &PulledMessage, all: Vec<ClientDisposition>) -> Vec<String> {
        let outcomes = self.try_settle(all.into_iter().map(|one| of(task, one)).collect()).await;
        outcomes.unwrap().into_iter().map(describe).collect()
    }

    fn budget(&self) -> ReadBudget {
        self.topics.deps.access.shares().read_budget(Holder::Operator)
    }

    async fn follow(&self, task: u64, follow: Option<Follow>) -> TaskLogs {
        let query = LogQuery { task: Offset(task), subscription: None, follow };
        self.topics.task_logs(&self.queue, query, &self.budget()).await.unwrap()
    }

    async fn logs(&self, task: u64) -> TaskLogs {
        self.follow(task, None).await
    }

    /// Returns the names in one page of a task's step log.
    async fn names(&self, task: u64, after: u32) -> Vec<String> {
        let Some(head) = self.logs(task).await.heads.steps else { return Vec::new() };
        let queue = self.queue.identity().id;
        let page = self.topics.read_steps(queue, head, after, &self.budget()).await.unwrap();
        assert!(!page.has_gap);
        assert!(
            (after + 1..).zip(&page.entries).all(|(at, paged)| paged.entry.entry.position == at)
        );
        page.entries.into_iter().map(|paged| paged.entry.entry.name).collect()
    }

    async fn signal(&self, task: u64, name: &str) -> Result<(), FaultKind> {
        let signal = StepEntry { name: name.into(), ..StepEntry::default() };
        let signal = Signal::new(signal, false).map_err(|fault| fault.kind)?;
        let is_accepted = self.queue.try_signal(Offset(task), None, signal).await;
        is_accepted.map_err(|fault| fault.kind)?.then_some(()).ok_or(FaultKind::Precondition)
    }

    /// Returns the journaled pending spawns of the subscription that has delivered `task`.
    fn spawns(&self, task: &PulledMessage) -> Vec<(SpawnId, PendingSpawn)> {
        let queue = self.queue.identity();
        let log = self.topics.deps.store.topic(queue.id, queue.epoch);
        let progress = log.subscription(task.receipt.subscription, Offset(0));
        progress.tasks().logs.spawns().map(|(id, spawn)| (id, *spawn)).collect()
    }

    async fn is_parked(&self, task: u64) -> bool {
        matches!(self.logs(task).await.phase, TaskPhase::Parked(_))
    }
}

fn of(task: &PulledMessage, disposition: ClientDisposition) -> ClientSettlement {
    let attempt = Some(task.receipt.attempt_id());
    ClientSettlement { attempt, ..ClientSettlement::of(task.receipt.offset, disposition) }
}

fn describe(outcome: SettlementOutcome) -> String {
    match outcome.refusal {
        Some(refusal) => refusal.r#type,
        None if outcome.stale.is_empty() => "ok".into(),
        None => "stale".into(),
    }
}

fn sized_step(index: u32, name: &str, len: usize) -> ClientDisposition {
    record(Step { index, name: name.into(), value: vec![7; len], ..Step::default() }, "")
}

fn step(index: u32, name: &str) -> ClientDisposition {
    sized_step(index, name, 1)
}

fn spawn(children: usize) -> ClientDisposition {
    let messages = vec![Message::default(); children];
    let spawn = Some(Spawn { topic: "/default/jobs".into(), messages, ..Spawn::default() });
    record(Step { name: "ask".into(), spawn, ..Step::default() }, "")
}

fn chunk(index: u32) -> ClientDisposition {
    emit(Output { index, chunks: vec![index.to_string()], ..Output::default() })
}

fn wait(seen: u32, outcomes: u32) -> ClientDisposition {
    park(Park { wait: Some(StepWait { seen, outcomes }), ..Park::default() }, "")
}

fn complete() -> ClientDisposition {
    ClientDisposition::complete(Box::default())
}

#[tokio::test]
async fn entries_are_atomic_with_their_ack_and_outlast_their_task() {
    let mut broker = Broker::with_tasks(2).await;
    let first = broker.pull().await;
    let second = broker.pull().await;
    assert_eq!(first.record.attribute(attribute::STEPS), None);

    // A refusal takes its task out of a range, and leaves the other one in it.
    let both = ClientSettlement { end: Offset(2), ..of(&first, ClientDisposition::ACK) };
    let request = vec![of(&first, step(0, "a")), of(&first, step(2, "c")), both];
    let outcomes = broker.try_settle(request).await.unwrap();
    assert_eq!(Vec::from_iter(outcomes.into_iter().map(describe)), ["IndexGap"; 3]);
    assert!(broker.logs(0).await.heads.is_empty());
    assert_eq!(broker.settle(&second, vec![step(0, "late"), complete()]).await, ["stale"; 2]);
    let too_large = vec![sized_step(0, "a", (1 << 20) + 1), complete()];
    assert_eq!(broker.settle(&first, too_large).await, ["StepTooLarge"; 2]);

    let wake = Arc::new(Notify::new());
    broker.follow(0, Some(Follow { wake: Arc::downgrade(&wake), output_len: 0 })).await;
    assert_eq!(broker.settle(&first, vec![chunk(0), step(0, "a")]).await, ["ok"; 2]);
    timeout(TIMEOUT, wake.notified()).await.unwrap();
    let last = vec![chunk(0), chunk(1), step(0, "repeat"), step(1, "b"), complete()];
    assert_eq!(broker.settle(&first, last).await, ["ok"; 5]);

    broker.restart().await;
    assert_eq!(broker.names(0, 0).await, ["a", "b"]);
    let logs = broker.logs(0).await;
    assert_eq!(logs.last_event.unwrap().state, "done");
    let queue = broker.queue.identity().id;
    let head = logs.heads.output.unwrap();
    let output = broker.topics.read_output(queue, head, 0, None, &broker.budget()).await.unwrap();
    let chunks = output.entries.into_iter().flat_map(|paged| paged.entry.chunks);
    assert_eq!(Vec::from_iter(chunks), ["0", "1"]);
    assert_eq!(broker.signal(0, "go").await, Err(FaultKind::Precondition));
    assert_eq!(broker.signal(2, "go").await, Err(FaultKind::NotFound));
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn saved_state_is_bounded_and_room_comes_back() {
    const REPORTS_MAX: usize = (512 << 20) / ((64 << 10) + 64);
    let broker = Broker::with_tasks(2).await;
    let running = broker.pull().await;
    let finished = broker.pull().await;
    assert_eq!(broker.settle(&finished, vec![ClientDisposition::ACK]).await, ["ok"]);
    let status = Arc::<str>::from("s".repeat(64 << 10));
    let save = |task| {
        let status = Some(Arc::clone(&status));
        let report = TaskHeartbeat { by_ms: 0, checkpoint: None, status };
        of(task, Extension::Heartbeat(Box::new(report)).into())
    };
    // Stale reports need room like any others, and store nothing.
    let fill = |count| Vec::from_iter((0..count).map(|_| save(&finished)));
    broker.try_settle(vec![save(&running)]).await.unwrap();
    let refusal = broker.try_settle(fill(REPORTS_MAX)).await.map(drop).unwrap_err();
    assert!(refusal.message.contains("512 MiB"), "{refusal}");

    let mut replacing = fill(REPORTS_MAX - 1);
    replacing.push(save(&running));
    broker.try_settle(replacing).await.unwrap();
    assert_eq!(broker.settle(&running, vec![ClientDisposition::ACK]).await, ["ok"]);
    broker.try_settle(fill(REPORTS_MAX)).await.unwrap();
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_failed_append_or_a_crash_before_the_commit_changes_nothing() {
    let mut broker = Broker::with_tasks(1).await;
    let task = broker.pull().await;
    assert_eq!(broker.settle(&task, vec![step(0, "a")]).await, ["ok"]);

    *broker.disk.0.lock() = Failure::OfMarker;
    assert_eq!(broker.settle(&task, vec![step(1, MARKER), complete()]).await, ["Busy"; 2]);
    assert_eq!(broker.signal(0, MARKER).await, Err(FaultKind::Retry));
    *broker.disk.0.lock() = Failure::None;
    assert_eq!(broker.settle(&task, vec![step(1, "b")]).await, ["ok"]);

    *broker.disk.0.lock() = Failure::AfterMarker;
    let request = vec![of(&task, step(2, MARKER)), of(&task, complete())];
    assert!(broker.try_settle(request).await.is_err());
    broker.restart().await;
    let queue = broker.queue.identity().id;
    let steps = broker.topics.companion_log(queue, Companion::Steps).await.unwrap().unwrap();
    assert_eq!(steps.count(), 3, "the record was written, and no head leads to it");
    assert_eq!(broker.names(0, 0).await, ["a", "b"]);
    assert_eq!(broker.settle(&task, vec![step(2, "c"), complete()]).await, ["ok"; 2]);
    assert_eq!(broker.names(0, 0).await, ["a", "b", "c"]);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn an_early_signal_is_kept_and_a_wait_counts_only_unseen_outcomes() {
    let mut broker = Broker::with_tasks(1).await;
    broker.signal(0, "early").await.unwrap();
    broker.restart().await;
    assert_eq!(broker.names(0, 0).await, ["early"]);
    let task = broker.pull().await;
    assert_eq!(task.record.attribute(attribute::STEPS), Some("1"));
    broker.settle(&task, vec![wait(0, 0)]).await;
    let task = broker.pull().await;

    assert_eq!(broker.settle(&task, vec![spawn(3)]).await, ["ok"]);
    let subscription = task.receipt.subscription;
    let add_outcome = async |broker: &Broker| {
        let known = broker.logs(0).await.log.unwrap().version();
        for is_new in [true, false] {
            let outcomes = vec![StepEntry::default()];
            let added = broker.queue.append_outcomes(subscription, Offset(0), known, outcomes);
            assert_eq!(added.await, Ok(is_new));
        }
    };
    add_outcome(&broker).await;
    add_outcome(&broker).await;
    // The worker has seen the first outcome, and the second came just before its park.
    broker.settle(&task, vec![wait(3, 2)]).await;
    broker.restart().await;
    assert!(broker.is_parked(0).await);
    add_outcome(&broker).await;
    let task = broker.pull().await;
    assert_eq!(task.record.attribute(attribute::STEPS), Some("5"));

    broker.settle(&task, vec![wait(5, 0)]).await;
    assert!(broker.is_parked(0).await);
    broker.signal(0, "late").await.unwrap();
    assert_eq!(broker.pull().await.receipt.attempt, 1);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn pipelined_entries_keep_their_order_and_pages_begin_anywhere() {
    let broker = Broker::with_tasks(2).await;
    let tasks = [broker.pull().await, broker.pull().await];
    let mut responses = Vec::new();
    for index in 0..70 {
        for task in &tasks {
            let (reply, response) = tokio::sync::oneshot::channel();
            let done = Box::new(move |outcomes| drop(reply.send(outcomes)));
            let request = vec![of(task, step(index, &index.to_string()))];
            broker.queue.settle_then(workers(), request, done).await.unwrap();
            responses.push(response);
        }
    }
    for response in timeout(TIMEOUT, join_all(responses)).await.unwrap() {
        assert_eq!(describe(response.unwrap().unwrap().remove(0)), "ok");
    }
    for after in 0..=70 {
        let expected = Vec::from_iter((after..70).map(|index| index.to_string()));
        assert_eq!(broker.names(1, after).await, expected);
    }

    let large = |index| sized_step(index, "large", 1 << 20);
    broker.settle(&tasks[0], vec![large(70), large(71), large(72)]).await;
    assert_eq!(broker.names(0, 69).await, ["69", "large", "large"]);
    assert_eq!(broker.names(0, 72).await, ["large"]);

    // The records of the two tasks alternate, so this deletes the first ten of each.
    let queue = broker.queue.identity().id;
    let steps = broker.topics.get(&Companion::Steps.topic(queue)).await.unwrap();
    steps.purge(Offset(20)).await.unwrap();
    let head = broker.logs(1).await.heads.steps.unwrap();
    let page = broker.topics.read_steps(queue, head, 0, &broker.budget()).await.unwrap();
    assert!(page.has_gap);
    assert!(page.entries.iter().map(|paged| paged.position).eq(11..=70));
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn spawns_are_posted_in_order_and_end_even_if_an_ack_overtakes_their_confirmation() {
    let broker = Broker::with_tasks(2).await;
    let first = broker.pull().await;
    let second = broker.pull().await;
    broker.try_settle(vec![of(&second, spawn(1)), of(&first, spawn(1))]).await.unwrap();
    let news = timeout(TIMEOUT, broker.topics.spawn_board().take_news()).await.unwrap();
    let id_of = |news| match news {
        SpawnNews::Spawn { id, .. } => id,
        SpawnNews::Rewritten { .. } | SpawnNews::Cancelled => panic!("no log was rewritten"),
    };
    let posted = Vec::from_iter(news.into_values().flatten().map(id_of));
    assert!(posted.len() == 2 && posted.is_sorted(), "{posted:?}");

    // The step makes the ack wait, and share a batch with the confirmation.
    let (stepped, acked, confirmed) = tokio::join!(
        broker.settle(&second, vec![step(1, "a")]),
        broker.settle(&first, vec![complete()]),
        broker.queue.confirm_spawn(first.receipt.subscription, posted[0], StepEntry::default()),
    );
    assert_eq!([stepped, acked], [["ok"]; 2]);
    assert_eq!(confirmed, Ok(()));
    assert_eq!(Vec::from_iter(broker.spawns(&first).into_iter().map(|(id, _)| id)), posted[1..]);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_spawn_that_is_cut_from_its_log_stays_pending_and_is_confirmed_in_no_other() {
    let broker = Broker::with_tasks(1).await;
    let task = broker.pull().await;
    let subscription = task.receipt.subscription;
    broker.settle(&task, vec![spawn(1)]).await;
    let [(id, pending)] = broker.spawns(&task)[..] else { panic!("one spawn is pending") };
    let cut = || broker.queue.replace_steps(subscription, Offset(0), Some(pending.head()), vec![]);
    assert_eq!(cut().await, Ok(false), "its worker relies on the entry");

    broker.settle(&task, vec![wait(1, 0)]).await;
    assert_eq!(cut().await, Ok(true));
    assert_eq!(broker.spawns(&task), [(id, PendingSpawn { is_detached: true, ..pending })]);
    broker.queue.confirm_spawn(subscription, id, StepEntry::default()).await.unwrap();
    assert_eq!(broker.spawns(&task), []);
    assert!(broker.logs(0).await.heads.is_empty());
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_spawn_that_only_its_log_has_after_a_crash_becomes_pending_again() {
    let mut broker = Broker::with_tasks(1).await;
    let task = broker.pull().await;
    broker.settle(&task, vec![spawn(1), step(1, "a")]).await;
    let [(id, pending)] = broker.spawns(&task)[..] else { panic!("one spawn is pending") };
    broker.topics.restore_spawns(&broker.queue).await.unwrap();
    assert_eq!(broker.spawns(&task), [(id, pending)], "a sound log is not copied");

    let step = TaskStep::Spawning(id, None).into();
    let loss = vec![ProgressRecord { subscription: task.receipt.subscription, step }];
    let queue = broker.queue.identity();
    let log = broker.topics.deps.store.topic(queue.id, queue.epoch);
    let (reply, response) = tokio::sync::oneshot::channel();
    log.record(loss, WalSyncMode::FsyncBatch, |result| drop(reply.send(result)));
    timeout(TIMEOUT, response).await.unwrap().unwrap().unwrap();
    drop(log);
    broker.restart().await;
    assert_eq!(broker.spawns(&task), []);

    broker.topics.restore_spawns(&broker.queue).await.unwrap();
    let [(restored, spawn)] = broker.spawns(&task)[..] else { panic!("one spawn is pending") };
    assert_eq!((restored, spawn), (id, PendingSpawn { record: spawn.record, ..pending }));
    assert_eq!(broker.names(0, 0).await, ["ask", "a"]);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_queue_that_is_being_deleted_takes_no_ack_with_a_spawn() {
    let broker = Broker::with_tasks(1).await;
    let task = broker.pull().await;
    let only = Some(task.receipt.subscription);
    broker.queue.refuse_spawns(only, 600_000).await.unwrap();
    assert_eq!(broker.settle(&task, vec![spawn(1), complete()]).await, ["Busy"; 2]);
    broker.queue.refuse_spawns(only, 0).await.unwrap();
    assert_eq!(broker.settle(&task, vec![spawn(1), complete()]).await, ["ok"; 2]);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn the_spawn_of_a_finished_task_keeps_its_queue_until_it_is_published() {
    let broker = Broker::with_tasks(1).await;
    let task = broker.pull().await;
    broker.settle(&task, vec![spawn(1), complete()]).await;
    let [(id, _)] = broker.spawns(&task)[..] else { panic!("one spawn is pending") };
    let name = queue_name();
    let may_expire = || broker.topics.is_finished(&broker.topics.deps.catalog.view(), &name);
    assert!(!may_expire());
    let confirm = broker.queue.confirm_spawn(task.receipt.subscription, id, StepEntry::default());
    confirm.await.unwrap();
    assert!(may_expire());
    assert_eq!(broker.topics.drain_spawns(&name, None).await, None);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_plain_ack_of_a_task_with_logs_waits_for_the_history_topic() {
    let broker = Broker::with_tasks(1).await;
    let task = broker.pull().await;
    assert_eq!(broker.settle(&task, vec![step(0, "a")]).await, ["ok"]);
    let view = broker.topics.deps.catalog.view();
    let history = view.companion(broker.queue.identity().id, Companion::History).unwrap().id;
    let release = timeout(TIMEOUT, hold_unloaded(&broker.topics, history)).await.unwrap();

    let (reply, response) = tokio::sync::oneshot::channel();
    let done = Box::new(move |outcomes| drop(reply.send(outcomes)));
    let ack = vec![of(&task, ClientDisposition::ACK)];
    broker.queue.settle_then(workers(), ack.clone(), done).await.unwrap();
    assert_eq!(broker.queue.barrier().await, Ok(()), "the queue still journals its progress");

    release();
    let outcomes = match timeout(TIMEOUT, response).await.unwrap().unwrap() {
        Ok(outcomes) => outcomes,
        // On a slow machine the wait has timed out.
        Err(_) => broker.try_settle(ack).await.unwrap(),
    };
    assert_eq!(Vec::from_iter(outcomes.into_iter().map(describe)), ["ok"]);
    assert_eq!(broker.logs(0).await.last_event.unwrap().state, "done");
    assert_eq!(broker.names(0, 0).await, ["a"]);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn one_purge_of_more_tasks_than_the_unwritten_history_holds_keeps_all_their_logs() {
    let count = (UNWRITTEN_BYTES_MAX / size_of::<TaskEvent>() + 100) as u64;
    let mut broker = Broker::with_tasks(count as usize).await;
    broker.pull().await;
    for tasks in Vec::from_iter(0..count).chunks(1_000) {
        let signals = join_all(tasks.iter().map(|task| broker.signal(*task, "go"))).await;
        assert!(signals.iter().all(Result::is_ok), "{signals:?}");
    }
    broker.queue.purge(Offset(count)).await.unwrap();
    broker.restart().await;
    let history = broker.topics.companion_log(broker.queue.identity().id, Companion::History);
    assert_eq!(history.await.unwrap().unwrap().count(), count);
    for task in [0, count / 2, count - 1] {
        assert_eq!(broker.names(task, 0).await, ["go"]);
    }
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_cancelled_task_with_logs_stops_no_ack_while_the_history_topic_is_unavailable() {
    let broker = Broker::with_tasks(2).await;
    // Only a queue that has had a tree applies such a cancellation.
    let attributes = [(attribute::ROOT.to_owned(), "tree".to_owned())].into();
    let member = StreamMessage { attributes, ..StreamMessage::default() };
    let member = danube_wire::record::encode(ProducerId(1), &member);
    broker.queue.publish_anonymously(&Holder::Operator, &[member]).await.unwrap();
    let cancelled = broker.pull().await;
    let other = broker.pull().await;
    assert_eq!(broker.settle(&cancelled, vec![step(0, "a")]).await, ["ok"]);
    let view = broker.topics.deps.catalog.view();
    let history = view.companion(broker.queue.identity().id, Companion::History).unwrap().id;
    let release = timeout(TIMEOUT, hold_unloaded(&broker.topics, history)).await.unwrap();

    broker.queue.cancel_descendants(&["/default/jobs@0".into()]).await;
    assert_eq!(broker.settle(&other, vec![ClientDisposition::ACK]).await, ["ok"]);

    release();
    let logs = timeout(TIMEOUT, broker.logs(0)).await.unwrap();
    assert_eq!(logs.last_event.unwrap().state, "cancelled");
    assert_eq!(broker.names(0, 0).await, ["a"]);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn no_new_head_leads_to_a_record_below_the_fence() {
    let broker = Broker::with_tasks(1).await;
    let task = broker.pull().await;
    broker.queue.fence_logs(LogKind::Steps, Offset(2)).await.unwrap();
    assert_eq!(broker.settle(&task, vec![step(0, "a"), complete()]).await, ["Busy"; 2]);
    let log = vec![StoredStep::of(StepEntry::default())];
    let replaced = broker.queue.replace_steps(task.receipt.subscription, Offset(0), None, log);
    assert_eq!(replaced.await.map_err(|fault| fault.kind), Err(FaultKind::Retry));
    assert_eq!(broker.settle(&task, vec![step(0, "b")]).await, ["ok"]);
    assert_eq!(broker.names(0, 0).await, ["b"]);
    broker.topics.stop_all().await;
}

#[tokio::test]
async fn a_retry_inherits_once_even_if_a_crash_follows_its_publish() {
    let mut broker = Broker::with_tasks(1).await;
    let failed = broker.pull().await;
    broker.settle(&failed, vec![step(0, "a"), complete()]).await;
    let head = broker.logs(0).await.heads.steps.unwrap();
    let attributes = [
        (
            ORIGINAL_STEPS.to_owned(),
            DeadLog { head, copy: None }.location(broker.queue.identity().id),
        ),
        (REPLAYED_SUBSCRIPTION.to_owned(), workers().to_string()),
    ];
    let retry = StreamMessage { attributes: attributes.into(), ..StreamMessage::default() };
    let retry = danube_wire::record::encode_trusted(ProducerId(1), &retry);
    broker.queue.publish_anonymously(&Holder::Operator, &[retry]).await.unwrap();
    broker.restart().await;

    let task = broker.pull().await;
    assert_eq!(task.record.attribute(attribute::STEPS), Some("1"));
    broker.topics.inherit_steps(&broker.queue, Offset(1), &broker.budget()).await.unwrap();
    assert_eq!(broker.settle(&task, vec![step(1, "b")]).await, ["ok"]);
    broker.restart().await;
    broker.topics.inherit_steps(&broker.queue, Offset(1), &broker.budget()).await.unwrap();
    assert_eq!(broker.names(1, 0).await, ["a", "b"]);
    broker.topics.stop_all().await;
}
