//! Results are stored together with their acks, and found again among many.

use super::*;
use danube_broker_access::shares::Holder;
use danube_broker_topics::history_search::{Detail, HistorySearch};
use danube_broker_topics::topic::{ClientDisposition, ClientSettlement, TaskSelector};
use danube_core::delivery::records::EndReason;
use danube_core::delivery::{AttemptId, TaskPhase};
use danube_core::ownership::DrainReason;
use danube_core::task::TaskState;
use danube_core::{ConsumerId, Epoch, Fault, Offset, SubscriptionId, TopicId};
use danube_wire::proto::stream::{TaskError, TaskResult};

const JOBS: &str = "/default/jobs";
const DEAD_LETTERS: &str = "/default/jobs-dlq";
const TRACEBACK: &str = "line 7 of the handler";

/// Returns a task's result. Some are so large that a block of the history takes several reads.
fn result_of(offset: u64) -> Vec<u8> {
    offset.to_le_bytes().repeat(if offset.is_multiple_of(20) { 50_000 } else { 1 })
}

impl Fixture {
    async fn with_worker() -> (Fixture, ConsumerStream) {
        let fixture = Fixture::open().await;
        fixture.create(JOBS, Some(Intent::TaskQueue)).await;
        let policy = FailurePolicy {
            ack_timeout_ms: 3_600_000,
            poison_policy: PoisonPolicy::DeadLetter,
            dead_letter_topic: Some(topic(DEAD_LETTERS)),
            ..FailurePolicy::default()
        };
        let subscription = SubscriptionName::parse("s").unwrap();
        fixture
            .propose(SetFailurePolicy { topic: topic(JOBS), subscription, policy, by_hand: true })
            .await;
        let stream = fixture.consume(JOBS, "c").await;
        (fixture, stream)
    }

    fn queue(&self) -> TopicId {
        self.parts.topics.id_of(&topic(JOBS)).unwrap()
    }

    async fn start_task(&self, stream: &mut ConsumerStream) -> u64 {
        self.publish(JOBS, "task").await.unwrap();
        next(stream).await.offset().0
    }

    async fn complete(&self, offset: u64) -> Result<(), Fault> {
        let result = TaskResult { payload: result_of(offset), ..TaskResult::default() };
        self.settle(offset, ClientDisposition::complete(Box::new(result))).await
    }

    /// Fails a task permanently, with [`TRACEBACK`].
    async fn reject(&self, offset: u64) -> Result<(), Fault> {
        let error = Box::new(TaskError {
            traceback: TRACEBACK.into(),
            is_permanent: true,
            ..TaskError::default()
        });
        self.settle(offset, ClientDisposition::nack(0, None, Some(error))).await
    }

    async fn settle(&self, offset: u64, disposition: ClientDisposition) -> Result<(), Fault> {
        let settlement = ClientSettlement {
            attempt: Some(AttemptId {
                number: 1,
                consumer: ConsumerId::derive(self.queue(), "s", "c"),
                epoch: 0,
            }),
            ..ClientSettlement::of(Offset(offset), disposition)
        };
        let queue = self.parts.topics.get(&topic(JOBS)).await?;
        queue.settle(SubscriptionName::parse("s")?, vec![settlement]).await.map(drop)
    }

    async fn has_result(&self, offset: u64) -> bool {
        let task = (Offset(offset), SubscriptionId(1));
        let mut search = HistorySearch::new([task], Detail::Full);
        let budget = self.parts.access.shares().read_budget(Holder::Operator);
        self.parts.topics.search_history(self.queue(), &mut search, &budget).await.unwrap();
        let result = search.take(task).unwrap().events.pop().and_then(|event| event.result);
        result.is_some_and(|result| result.payload == result_of(offset))
    }

    fn stored_cursor(&self) -> u64 {
        self.parts
            .store
            .topic(self.queue(), Epoch(1))
            .subscription(SubscriptionId(1), Offset(0))
            .cursor()
            .0
    }
}

#[tokio::test]
async fn a_result_and_its_ack_are_stored_together_after_a_failed_write() {
    let (fixture, mut stream) = Fixture::with_worker().await;
    let offset = fixture.start_task(&mut stream).await;
    fixture.disk.fails_writes.store(true, Ordering::SeqCst);
    fixture.complete(offset).await.expect_err("the disk is full");
    assert_eq!((fixture.stored_cursor(), fixture.has_result(offset).await), (0, false));

    fixture.disk.fails_writes.store(false, Ordering::SeqCst);
    // The task is reported as done only once the broker has written both again.
    let queue = fixture.parts.topics.get(&topic(JOBS)).await.unwrap();
    queue.inspect_tasks(TaskSelector::At(vec![Offset(offset)])).await.unwrap();
    assert_eq!((fixture.stored_cursor(), fixture.has_result(offset).await), (1, true));
}

#[tokio::test]
async fn every_result_is_found_in_a_history_of_several_blocks() {
    let (fixture, mut stream) = Fixture::with_worker().await;
    let straggler = fixture.start_task(&mut stream).await;
    for _ in 1..300 {
        let offset = fixture.start_task(&mut stream).await;
        fixture.complete(offset).await.unwrap();
        if offset == 200 {
            assert!(!fixture.has_result(straggler).await);
            fixture.complete(straggler).await.unwrap();
        }
    }
    for offset in 0..300 {
        assert!(fixture.has_result(offset).await, "task {offset}");
    }
}

#[tokio::test]
async fn a_queue_without_results_has_no_history() {
    let (fixture, mut stream) = Fixture::with_worker().await;
    let offset = fixture.start_task(&mut stream).await;
    fixture.nack(JOBS, offset, "not yet").await;
    fixture.ack(JOBS, offset).await.unwrap();
    let history = danube_catalog::history_topic(fixture.queue());
    assert_eq!((fixture.stored_cursor(), fixture.parts.catalog.view().topic(&history)), (1, None));
}

#[tokio::test]
async fn a_dead_letter_waits_for_its_error_and_is_stored_with_its_end_reason() {
    let (fixture, mut stream) = Fixture::with_worker().await;
    let mut dead_letters = fixture.consume(DEAD_LETTERS, "d").await;
    let offset = fixture.start_task(&mut stream).await;
    *fixture.disk.rejected_text.lock() = Some(TRACEBACK);
    fixture.reject(offset).await.expect_err("the error cannot be written");
    for _ in 0..3 {
        fixture.disk.rejected.notified().await;
    }
    assert_eq!(fixture.stored_cursor(), 0, "another owner would run the task again");

    // The event that follows the dead letter is lost, as in a crash.
    *fixture.disk.rejected_text.lock() = Some("dead_lettered");
    next(&mut dead_letters).await;
    let task = (Offset(offset), SubscriptionId(1));
    let stored =
        fixture.parts.store.topic(fixture.queue(), Epoch(1)).subscription(task.1, Offset(0));
    assert_eq!(stored.tasks().end_reasons.get(&task.0), Some(&EndReason::DeadLettered));
    let mut search = HistorySearch::new([task], Detail::Full);
    let budget = fixture.parts.access.shares().read_budget(Holder::Operator);
    fixture.parts.topics.search_history(fixture.queue(), &mut search, &budget).await.unwrap();
    let attempt = search.take(task).unwrap().events.pop().unwrap().attempt.unwrap();
    assert_eq!(attempt.error.unwrap().traceback, TRACEBACK);
}

#[tokio::test]
async fn a_task_whose_dead_letter_was_interrupted_has_failed_without_a_worker() {
    let (fixture, mut stream) = Fixture::with_worker().await;
    let offset = fixture.start_task(&mut stream).await;
    *fixture.disk.rejected_text.lock() = Some(header::POISON_POLICY);
    fixture.reject(offset).await.unwrap();
    drop(stream);
    fixture.parts.topics.drain(fixture.queue(), DrainReason::Unload).await;
    let queue = fixture.parts.topics.get(&topic(JOBS)).await.unwrap();
    let failed = TaskSelector::Latest { states: vec![TaskState::Blocked], len_max: 1 };
    assert_eq!(
        queue.inspect_tasks(failed).await.unwrap().tasks[0].status.phase,
        TaskPhase::Exhausted
    );
}
