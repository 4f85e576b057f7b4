//! Tests of a pattern's topics on other brokers, when the pattern's session ends during a lookup.

use crate::server::{MockBroker, MockSession, wait_for};
use danube_wire::proto::stream::Refusal;

fn place(topic: &str, known_to: &MockBroker, owner: &MockBroker) {
    let mut moved_topics = known_to.topology.moved_topics.lock().expect("no panic");
    moved_topics.insert(topic.to_owned(), owner.url.clone());
}

/// A session in which a consumer has joined one pattern.
struct PatternSession {
    session: MockSession,
    consumer: u32,
}

impl PatternSession {
    async fn accept(broker: &mut MockBroker) -> PatternSession {
        let mut session = broker.session().await;
        let request = session.next_subscribe().await;
        let consumer = request.open.consumer;
        session.joined(consumer, 0, &request.topics[0]).await;
        PatternSession { session, consumer }
    }

    /// Reports a match that the client must look up and join by name.
    async fn report(&self, topic: &str) {
        self.session.detach_consumer_from(topic, self.consumer, 0, Refusal::Moved, "moved").await;
    }
}

async fn next_join(session: &mut MockSession) -> Vec<String> {
    session.next(|received| &mut received.rest.joins).await.topics
}

/// A second join would replace the first, and the consumer would take itself for fenced.
#[tokio::test]
async fn a_lookup_from_an_earlier_session_does_not_join_its_topic_again() {
    let mut home = MockBroker::start().await;
    let mut owner = MockBroker::start().await;
    for topic in ["/default/first", "/default/second"] {
        place(topic, &home, &owner);
    }
    let subscribing = tokio::spawn(home.client().consumer("/default/*", "s").subscribe());
    let earlier = PatternSession::accept(&mut home).await;
    let _consumer = wait_for("the consumer", subscribing).await.unwrap().expect("subscribed");
    let arriving = home.hold_next_lookup();
    earlier.report("/default/first").await;
    let held = arriving.await;
    drop(earlier);

    let later = PatternSession::accept(&mut home).await;
    later.report("/default/first").await;
    let mut at_owner = owner.session().await;
    assert_eq!(at_owner.join().await.topics, ["/default/first"]);
    drop(held);
    later.report("/default/second").await;
    assert_eq!(next_join(&mut at_owner).await, ["/default/second"]);
}

#[tokio::test]
async fn the_end_of_one_patterns_session_keeps_the_topics_of_another_pattern() {
    let mut home = MockBroker::start().await;
    let mut other = MockBroker::start().await;
    for topic in ["/default/b/*", "/default/b/jobs"] {
        place(topic, &home, &other);
    }
    let builder = home.client().consumer("/default/a/*", "s").and("/default/b/*");
    let subscribing = tokio::spawn(builder.subscribe());
    let ending = PatternSession::accept(&mut home).await;
    let mut lasting = PatternSession::accept(&mut other).await;
    let _consumer = wait_for("the consumer", subscribing).await.unwrap().expect("subscribed");
    let arriving = home.hold_next_lookup();
    lasting.report("/default/b/jobs").await;
    let held = arriving.await;
    drop(ending);

    let _rejoined = PatternSession::accept(&mut home).await;
    drop(held);
    assert_eq!(next_join(&mut lasting.session).await, ["/default/b/jobs"]);
}
