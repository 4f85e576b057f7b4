//! Tests of pattern consumers whose lookups lead to several brokers.

use crate::server::{MockBroker, MockStream, wait_for};
use danube_wire::proto::stream::Refusal;

fn place(topic: &str, known_to: &MockBroker, owner: &MockBroker) {
    let mut moved_topics = known_to.topology.moved_topics.lock().expect("no panic");
    moved_topics.insert(topic.to_owned(), owner.url.clone());
}

/// A stream in which a consumer has joined one pattern.
struct PatternStream {
    stream: MockStream,
    consumer: u32,
}

impl PatternStream {
    async fn accept(broker: &mut MockBroker) -> PatternStream {
        let mut stream = broker.stream().await;
        let request = stream.next_subscribe().await;
        let consumer = request.open.consumer;
        stream.joined(consumer, 0, &request.topics[0]).await;
        PatternStream { stream, consumer }
    }

    /// Reports a match that the client must look up and join by name.
    async fn report(&self, topic: &str) {
        self.stream.detach_consumer_from(topic, self.consumer, 0, Refusal::Moved, "moved").await;
    }
}

async fn next_join(stream: &mut MockStream) -> Vec<String> {
    stream.next(|received| &mut received.rest.joins).await.topics
}

/// A second join would replace the first, and the consumer would take itself for fenced.
#[tokio::test]
async fn a_lookup_from_an_earlier_stream_does_not_join_its_topic_again() {
    let mut home = MockBroker::start().await;
    let mut owner = MockBroker::start().await;
    for topic in ["/default/first", "/default/second"] {
        place(topic, &home, &owner);
    }
    let subscribing = tokio::spawn(home.client().consumer("/default/*", "s").subscribe());
    let earlier = PatternStream::accept(&mut home).await;
    let _consumer = wait_for("the consumer", subscribing).await.unwrap().expect("subscribed");
    let arriving = home.hold_next_lookup();
    earlier.report("/default/first").await;
    let held = arriving.await;
    drop(earlier);

    let later = PatternStream::accept(&mut home).await;
    later.report("/default/first").await;
    let mut at_owner = owner.stream().await;
    assert_eq!(at_owner.join().await.topics, ["/default/first"]);
    drop(held);
    later.report("/default/second").await;
    assert_eq!(next_join(&mut at_owner).await, ["/default/second"]);
}

/// On two brokers, patterns that overlap would each join the same topic.
#[tokio::test]
async fn all_patterns_of_a_consumer_are_joined_through_one_broker() {
    let mut home = MockBroker::start().await;
    let mut other = MockBroker::start().await;
    let patterns = ["/default/*", "/default/**"];
    place(patterns[1], &home, &other);
    let builder = home.client().consumer(patterns[0], "s").and(patterns[1]);
    let _subscribing = tokio::spawn(builder.subscribe());
    // The second stream follows the end of the first.
    for _ in 0..2 {
        let mut stream = tokio::select! {
            stream = home.stream() => stream,
            stream = other.stream() => stream,
        };
        let mut joined = stream.next_subscribe().await.topics;
        if joined.len() < patterns.len() {
            joined.extend(next_join(&mut stream).await);
        }
        joined.sort();
        assert_eq!(joined, patterns);
    }
}
