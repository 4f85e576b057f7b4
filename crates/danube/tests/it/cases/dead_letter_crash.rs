//! Kills the broker while it dead-letters messages. Wherever SIGKILL lands between writing the dead
//! letter and advancing the cursor, each message is dead-lettered exactly once.

use crate::harness::Node;
use crate::random::Random;
use crate::tools::{topics_json, topics_ok};
use crate::wire::{Control, Wire, message, receive};
use danube_wire::proto::danube::{NackRequest, StreamMessage};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::block_in_place;

const TOPIC: &str = "/default/jobs";
const DEAD_LETTERS: &str = "/default/jobs-dlq";
/// Number of times that the broker is killed and restarted on the same data directory.
const ROUNDS: u32 = 25;
/// Number of messages that are dead-lettered in each round.
const FAILURES: u64 = 12;
/// Maximum delay from the first nack to the kill. It is longer than dead-lettering takes.
const KILL_DELAY_MAX_US: u64 = 3_000;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_message_is_dead_lettered_exactly_once_across_kills() {
    let (mut random, seed) = Random::seeded();
    println!("kill delays from DANUBE_TEST_SEED={seed}");
    let mut node = block_in_place(Node::start);
    let broker = node.addresses().broker.clone();
    let admin = node.addresses().admin.clone();
    block_in_place(|| {
        topics_ok(&node, &["create", TOPIC, "--intent", "event_stream"]);
        let no_redelivery = ["-s", "s", "--max-redelivery-count", "0"];
        topics_ok(&node, &[&["set-failure-policy", TOPIC][..], &no_redelivery].concat());
    });
    let mut wire = Wire::connect(&broker).await;
    wire.subscribe(TOPIC, "s", "c").await.expect("attached");
    for round in 0..ROUNDS {
        let mut wire = Wire::connect(&broker).await;
        let producer = wire.create_producer(TOPIC, "p").await.expect("a producer");
        for number in 0..FAILURES {
            let payload = format!("{round}-{number}").into_bytes();
            wire.send(message(TOPIC, producer, "p", payload)).await.expect("published");
        }
        let consumer = wire.subscribe(TOPIC, "s", "c").await.expect("attached");
        let mut stream = wire.receive(consumer).await.expect("open");
        let mut failing = tokio::task::JoinSet::new();
        for _ in 0..FAILURES {
            let request = nack_request(&receive(&mut stream).await);
            let mut consumers = wire.consumers.clone();
            // The nack may fail, depending on when the broker is killed.
            failing.spawn(async move { consumers.nack(request).await.is_ok() });
        }
        tokio::time::sleep(Duration::from_micros(random.below(KILL_DELAY_MAX_US))).await;
        block_in_place(|| node.kill());
        let confirmed = failing.join_all().await.into_iter().filter(|ok| *ok).count();
        block_in_place(|| node.restart());
        println!("round {round}: {confirmed} of {FAILURES} nacks were confirmed");

        // Nack the messages that were not dead-lettered before the kill.
        let mut wire = Wire::connect(&broker).await;
        let mut control = Control::connect(&admin).await;
        let consumer = wire.subscribe(TOPIC, "s", "c").await.expect("attached");
        let mut stream = wire.receive(consumer).await.expect("open");
        while control.backlog(TOPIC, "s").await > 0 {
            let timeout = Duration::from_millis(20);
            if let Ok(received) = tokio::time::timeout(timeout, stream.message()).await {
                let message = received.expect("the stream is open").expect("a message");
                wire.consumers.nack(nack_request(&message)).await.expect("nacked");
            }
        }
        // A message of the next round would use up its only attempt on a stream that is closing.
        drop(stream);
        control.disconnected(TOPIC, "s", "c").await;
    }
    let mut copies = BTreeMap::new();
    let peeked = block_in_place(|| topics_json(&node, &["peek", DEAD_LETTERS, "-n", "1000"]));
    for dead_letter in peeked.as_array().expect("a list") {
        let origin = &dead_letter["attributes"]["x-original-topic-offset"];
        let origin: u64 = origin.as_str().and_then(|o| o.parse().ok()).expect("an offset");
        *copies.entry(origin).or_insert(0) += 1;
    }
    let expected = (0..u64::from(ROUNDS) * FAILURES).map(|offset| (offset, 1));
    assert_eq!(copies, expected.collect::<BTreeMap<_, _>>());
}

fn nack_request(message: &StreamMessage) -> NackRequest {
    NackRequest {
        request_id: message.request_id,
        msg_id: message.msg_id.clone(),
        subscription_name: "s".into(),
        delay_ms: None,
        reason: Some("broken".into()),
    }
}
