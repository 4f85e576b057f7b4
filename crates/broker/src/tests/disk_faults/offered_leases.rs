//! A publish journals the lease of a waiting pull, and leaves none behind if it is not delivered.

use super::*;
use danube_broker_access::shares::Holder;
use danube_broker_topics::topic::{PullOrigin, PulledMessage};
use danube_core::delivery::PullDemand;
use danube_core::ownership::DrainReason;
use danube_core::{Epoch, Offset};
use tokio::task::JoinHandle;

const JOBS: &str = "/default/jobs";

impl Fixture {
    /// Returns a broker whose queue has leased offset 0 to a pull.
    async fn with_used_queue() -> Fixture {
        let fixture = Fixture::open().await;
        fixture.create(JOBS, Some(Intent::TaskQueue)).await;
        fixture.subscribe(JOBS, "c").await;
        fixture.publish(JOBS, "first").await.unwrap();
        fixture.start_pull().await.await.unwrap();
        fixture
    }

    /// Starts a pull, and returns once the topic has handled it.
    async fn start_pull(&self) -> JoinHandle<PulledMessage> {
        let topics = Arc::clone(&self.parts.topics);
        topics.get(&topic(JOBS)).await.unwrap();
        let mut pull = Box::pin(tokio::task::unconstrained(async move {
            let origin =
                PullOrigin { holder: Holder::Operator, token: None, worker: None, puller: None };
            let subscription = SubscriptionName::parse("s").unwrap();
            let demand =
                PullDemand { messages: 1, bytes: 1, lease_ms: 600_000, ..PullDemand::default() };
            topics.pull(&origin, &topic(JOBS), &subscription, demand, true).await.unwrap().remove(0)
        }));
        assert!(pull.as_mut().now_or_never().is_none());
        self.finish_turn().await;
        tokio::spawn(pull)
    }

    /// The topic's actor shares this thread, so its turn has ended when its response is read.
    async fn finish_turn(&self) {
        self.parts.topics.get(&topic(JOBS)).await.unwrap().describe().await.unwrap();
    }

    fn journaled_leases(&self) -> Vec<Offset> {
        let id = self.parts.topics.id_of(&topic(JOBS)).unwrap();
        let subscriptions = self.parts.store.topic(id, Epoch(1)).subscriptions();
        subscriptions
            .values()
            .flat_map(|progress| progress.tasks().leases.keys())
            .copied()
            .collect()
    }

    /// Publishes a task, and runs `meanwhile` while its write is stalled.
    async fn publish_slowly(&self, meanwhile: impl Future<Output = ()>) {
        // The disk takes this payload for a dead letter, and stalls only its write.
        let payload = header::POISON_POLICY;
        let write = self.disk.dead_letter_write.get_or_init(Notify::new);
        let stall = self.disk.stall.lock();
        let (published, ()) = tokio::join!(self.publish(JOBS, payload), async {
            write.notified().await;
            meanwhile.await;
            drop(stall);
        });
        published.unwrap();
    }
}

#[tokio::test]
async fn a_failed_publish_leases_nothing_and_the_next_one_shares_a_frame_with_its_lease() {
    let fixture = Fixture::with_used_queue().await;
    let pull = fixture.start_pull().await;
    *fixture.disk.rejected_text.lock() = Some("refused");
    fixture.publish(JOBS, "refused").await.expect_err("the disk is full");
    fixture.finish_turn().await;
    assert_eq!(fixture.journaled_leases(), [Offset(0)]);
    assert!(!pull.is_finished());

    let frames = fixture.parts.store.stats().frames;
    fixture.publish(JOBS, "stored").await.unwrap();
    assert_eq!(fixture.journaled_leases(), [Offset(0), Offset(1)]);
    let pulled = pull.await.unwrap();
    assert_eq!((&pulled.record.payload()[..], pulled.receipt.attempt), (&b"stored"[..], 1));
    assert_eq!(fixture.parts.store.stats().frames, frames + 1);
}

#[tokio::test]
async fn a_pull_that_has_left_gets_no_lease() {
    let fixture = Fixture::with_used_queue().await;
    let pull = fixture.start_pull().await;
    let handle = fixture.parts.topics.get(&topic(JOBS)).await.unwrap();
    pull.abort();
    assert!(pull.await.is_err());
    // Unlike a producer's publish, this one does not wake the actor before its append.
    let record = danube_wire::record::encode(danube_core::ProducerId(1), &Default::default());
    let frames = fixture.parts.store.stats().frames;
    handle.publish_anonymously(&Holder::Operator, &[record]).await.unwrap();
    assert_eq!(fixture.journaled_leases(), [Offset(0)]);
    fixture.parts.topics.drain(handle.identity().id, DrainReason::Unload).await;
    assert_eq!(fixture.parts.store.stats().frames, frames + 1, "there was no lease to end");
}

#[tokio::test]
async fn the_lease_is_ended_if_the_pull_leaves_or_the_topic_stops_during_the_write() {
    for is_stopped in [false, true] {
        let fixture = Fixture::with_used_queue().await;
        let id = fixture.parts.topics.id_of(&topic(JOBS)).unwrap();
        let pull = fixture.start_pull().await;
        let mut unload = Box::pin(fixture.parts.topics.drain(id, DrainReason::Unload));
        let mut has_unloaded = false;
        let meanwhile = async {
            assert!(!pull.is_finished(), "the task is not durable");
            if is_stopped {
                has_unloaded = unload.as_mut().now_or_never().is_some();
                tokio::task::yield_now().await;
            }
            pull.abort();
            assert!(pull.await.is_err());
        };
        fixture.publish_slowly(meanwhile).await;
        assert!(!has_unloaded, "the write is not complete");
        unload.await;
        assert_eq!(fixture.journaled_leases(), [Offset(0)]);
        let pulled = fixture.start_pull().await.await.unwrap();
        assert_eq!((pulled.receipt.offset, pulled.receipt.attempt), (Offset(1), 1));
    }
}
