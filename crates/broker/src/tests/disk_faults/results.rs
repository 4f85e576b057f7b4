//! Results are stored together with their acks, and found again among many.

use super::*;
use danube_broker_topics::history_search::{Detail, HistorySearch};
use danube_broker_topics::topic::{ClientDisposition, ClientSettlement, TaskSelector};
use danube_core::delivery::AttemptId;
use danube_core::{ConsumerId, Epoch, Fault, Offset, SubscriptionId, TopicId};
use danube_wire::proto::stream::TaskResult;

const JOBS: &str = "/default/jobs";

/// Returns a task's result. Some are so large that a block of the history takes several reads.
fn result_of(offset: u64) -> Vec<u8> {
    offset.to_le_bytes().repeat(if offset.is_multiple_of(20) { 50_000 } else { 1 })
}

impl Fixture {
    async fn with_worker() -> (Fixture, ConsumerStream) {
        let fixture = Fixture::open().await;
        fixture.create(JOBS, Some(Intent::TaskQueue)).await;
        let policy = FailurePolicy { ack_timeout_ms: 3_600_000, ..FailurePolicy::default() };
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
        let settlement = ClientSettlement {
            attempt: Some(AttemptId {
                number: 1,
                consumer: ConsumerId::derive(self.queue(), "s", "c"),
                epoch: 0,
            }),
            ..ClientSettlement::of(Offset(offset), ClientDisposition::Complete(Box::new(result)))
        };
        let queue = self.parts.topics.get(&topic(JOBS)).await?;
        queue.settle(SubscriptionName::parse("s")?, vec![settlement]).await.map(drop)
    }

    async fn has_result(&self, offset: u64) -> bool {
        let task = (Offset(offset), SubscriptionId(1));
        let mut search = HistorySearch::new([task], Detail::Full);
        self.parts.topics.search_history(self.queue(), &mut search).await.unwrap();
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
