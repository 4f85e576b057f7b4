//! Order, blame, kept types and patterns, as a client of the native protocol sees them.

use super::{Fixture, NativeStream, TOPIC, consumer_of, proto, range};
use danube_catalog::change::SetFailurePolicy;
use danube_core::{
    Delivery, FailurePolicy, Intent, PoisonPolicy, SubscriptionName, SubscriptionType, TopicName,
};

impl Fixture {
    async fn set_policy(&self, topic: &str, retries: u32, poison_policy: PoisonPolicy) {
        let policy = FailurePolicy {
            max_redelivery_count: retries,
            ack_timeout_ms: 600_000,
            base_redelivery_delay_ms: 600_000,
            max_redelivery_delay_ms: 600_000,
            poison_policy,
            ..FailurePolicy::default()
        };
        let topic = TopicName::parse(topic).expect("well formed");
        let subscription = SubscriptionName::parse("s").expect("well formed");
        let change = SetFailurePolicy { topic, subscription, policy, by_hand: true };
        self.parts.catalog.commit(change).await.expect("set");
    }

    async fn publish_to(&self, topic: &str, texts: &[&str]) {
        let mut publisher = self.stream().await;
        let first = publisher.open(topic).await.last_sequence + 1;
        publisher.publish_texts(first, texts).await;
    }

    /// Waits until the topic has no consumer, and returns its number of blocked messages.
    async fn blocked_once_unattended(&self, topic: &str) -> u64 {
        let name = TopicName::parse(topic).expect("well formed");
        super::with_timeout("the consumer to be lost", async {
            loop {
                let described = self.parts.topics.describe(&name).await.expect("described");
                if described.subscriptions[0].why_code == "no_consumer" {
                    return described.subscriptions[0].blocked;
                }
            }
        })
        .await
    }
}

impl NativeStream {
    async fn nack(&mut self, offset: u64) {
        let nacks = vec![proto::Nack { range: Some(range(offset, 1, 1)), ..Default::default() }];
        self.settle(proto::Settle { queue: 1, id: 1, nacks, ..Default::default() }).await;
    }
}

#[tokio::test]
async fn a_block_is_confirmed_after_its_recall_and_stops_the_send_queue() {
    let fixture = Fixture::open().await;
    fixture.set_policy(TOPIC, 0, PoisonPolicy::Block).await;
    fixture.publish_to(TOPIC, &["a", "b", "c", "d"]).await;
    let mut consumer = fixture.stream().await;
    let open = proto::OpenConsumer { reports_starts: true, ..consumer_of("c") };
    consumer.consume_as(open, &[TOPIC], 2).await;
    assert_eq!(consumer.take(2).await.len(), 2);

    consumer.nack(0).await;
    assert_eq!(consumer.received.recalls, [proto::Recall { queue: 1 }]);
    consumer.credit(10).await;
    let extensions = vec![proto::Extension { range: Some(range(1, 1, 1)), by_ms: 0 }];
    consumer.settle(proto::Settle { queue: 1, id: 2, extensions, ..Default::default() }).await;
    assert_eq!(consumer.received.deliveries, []);
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_default_concurrency_does_not_weaken_the_order_of_an_exclusive_subscription() {
    let fixture = Fixture::open().await;
    fixture.publish_to(TOPIC, &["a", "b"]).await;
    let mut worker = fixture.stream().await;
    let open = proto::OpenConsumer {
        r#type: Some(proto::SubscriptionType::Exclusive.into()),
        concurrency: 2,
        has_default_concurrency: true,
        ..consumer_of("c")
    };
    worker.consume_as(open, &[TOPIC], 2).await;
    assert_eq!(worker.take(1).await, [(0, 1, "a".to_owned())]);
    let name = TopicName::parse(TOPIC).expect("well formed");
    let described = fixture.parts.topics.describe(&name).await.expect("described");
    assert_eq!(described.subscriptions[0].in_flight, 1);
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_consumer_without_a_type_learns_the_stored_one() {
    let fixture = Fixture::open().await;
    let key_shared = Some(i32::from(proto::SubscriptionType::KeyShared));
    for r#type in [key_shared, None] {
        let mut consumer = fixture.stream().await;
        consumer.consume_as(proto::OpenConsumer { r#type, ..consumer_of("c") }, &[TOPIC], 0).await;
        assert_eq!(consumer.joined().await.r#type, key_shared);
        consumer.close().await;
    }
    let view = fixture.parts.catalog.view();
    let topic = view.topic(&TopicName::parse(TOPIC).expect("well formed")).expect("exists");
    let stored = topic.subscriptions.values().next().expect("created");
    assert_eq!(stored.kind, SubscriptionType::KeyShared);
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_pattern_reads_a_topic_that_appeared_while_its_consumer_was_away() {
    const LATER: &str = "/default/later";
    let fixture = Fixture::open().await;
    let open = || proto::OpenConsumer { start: None, ..consumer_of("c") };
    let mut first = fixture.stream().await;
    first.consume_as(open(), &["/default/*"], 10).await;
    first.joined().await;
    first.close().await;

    fixture.create(LATER, Some(Intent::EventStream), Delivery::Reliable).await;
    fixture.publish_to(LATER, &["missed"]).await;
    let mut second = fixture.stream().await;
    second.consume_as(open(), &["/default/*"], 10).await;
    assert_eq!(second.take(1).await, [(0, 1, "missed".to_owned())]);
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_pattern_reads_its_first_topic_that_appeared_while_its_consumer_was_away() {
    const PATTERN: &str = "/default/*/orders";
    const FIRST: &str = "/default/ann/orders";
    let fixture = Fixture::open().await;
    let open = || proto::OpenConsumer { start: None, ..consumer_of("c") };
    let mut views = Vec::new();
    for _ in 0..2 {
        let mut early = fixture.stream().await;
        early.consume_as(open(), &[PATTERN], 10).await;
        assert_eq!(early.joined().await.warning, None);
        early.close().await;
        views.push(fixture.parts.catalog.view());
    }
    assert!(views[1].is_unchanged_since(&views[0]), "a repeated subscribe writes nothing");

    fixture.create(FIRST, Some(Intent::EventStream), Delivery::Reliable).await;
    fixture.publish_to(FIRST, &["missed"]).await;
    let mut back = fixture.stream().await;
    back.consume_as(open(), &[PATTERN], 10).await;
    assert_eq!(back.take(1).await, [(0, 1, "missed".to_owned())]);
    fixture.broker.stop().await.expect("stops");
}

#[tokio::test]
async fn a_lost_consumer_of_two_topics_is_blamed_only_for_its_first_last_retry() {
    const OTHER: &str = "/default/other";
    let fixture = Fixture::open().await;
    fixture.create(OTHER, Some(Intent::EventStream), Delivery::Reliable).await;
    for topic in [TOPIC, OTHER] {
        fixture.set_policy(topic, 1, PoisonPolicy::Block).await;
        fixture.publish_to(topic, &["a"]).await;
    }
    for attempt in [1, 2] {
        let mut consumer = fixture.stream().await;
        consumer.consume("c", &[TOPIC], 10).await;
        assert_eq!(consumer.take(1).await[0].1, attempt);
        consumer.consume_more(&[OTHER]).await;
        assert_eq!(consumer.take(1).await[0].1, attempt);
        drop(consumer);
        assert_eq!(fixture.blocked_once_unattended(TOPIC).await, u64::from(attempt == 2));
        assert_eq!(fixture.blocked_once_unattended(OTHER).await, 0);
    }
    fixture.broker.stop().await.expect("stops");
}
