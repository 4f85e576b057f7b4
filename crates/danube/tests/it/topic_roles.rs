//! Tests that a topic's role decides what patterns deliver and where clients may publish.

use crate::harness::danube;
use crate::puller::{Puller, ctl, submit, topic_of};
use crate::results::worker;
use crate::wire::{Wire, message, within};
use crate::workers::{JOBS, start};
use danube_sdk::{NewMessage, Position};
use danube_wire::proto::queue::Nack;
use danube_wire::proto::queue::settlement::Action;
use std::time::Duration;

const FAILED: &str = "/default/failed";
const PATTERN: &str = "/default/**";

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_does_not_deliver_a_dead_letter_topic_with_a_custom_name() {
    let (node, client) = start().await;
    for topic in [FAILED, JOBS] {
        ctl(&node, &format!("topics create {topic} --intent task_queue"));
    }
    let policy = format!("--max-redelivery-count 0 --dead-letter-topic {FAILED}");
    ctl(&node, &format!("topics set-failure-policy {JOBS} -s workers {policy}"));
    submit(&client, JOBS, 1).await;
    let puller = Puller::connect(&node).await;
    let task = puller.take(PATTERN, 1).await;
    assert_eq!(topic_of(&task[0]), JOBS);
    puller.settle(&task, Action::Nack(Nack::default())).await.expect("nacked");

    let by_name = client.consumer(FAILED, "triage").start(Position::Earliest);
    let by_name = within("the consumer", by_name.subscribe()).await.expect("subscribed");
    let dead_letter = within("the dead letter", by_name.next()).await.expect("received");
    assert_eq!(dead_letter.topic(), FAILED);

    let by_pattern = client.consumer(PATTERN, "streaming").start(Position::Earliest);
    let by_pattern = within("the consumer", by_pattern.subscribe()).await.expect("subscribed");
    let received = within("the task", by_pattern.next()).await.expect("received");
    assert_eq!(received.topic(), JOBS);
    assert_eq!(puller.pull(PATTERN, 10, 0).await, []);
    // A consumer that had selected the topic would have created its subscription there.
    let described = ctl(&node, &format!("topics describe {FAILED} --output json"));
    let described: serde_json::Value = serde_json::from_str(&described).expect("JSON");
    assert_eq!(described["subscriptions"].as_array().map(Vec::len), Some(1), "{described}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publish_to_a_history_topic_is_refused() {
    let (node, client) = start().await;
    let _worker = worker(&client).await;
    let id = client.submit(JOBS, NewMessage::new("hello")).await.expect("stored");
    let result = client.result(&id, Duration::from_secs(60)).await.expect("succeeds");
    assert!(result.is_some(), "the broker still writes the history");

    let admin = node.addresses().admin.as_str();
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let mut errors = String::new();
    // A history is named after the ID of its queue, which is one of the broker's first topics.
    for queue in 1..=4 {
        let history = format!("/system/tasks/{queue}");
        let run = danube(&["ctl", "--endpoint", admin, "topics", "publish", &history, "-m", "x"]);
        assert_ne!(run.code, 0, "{run:?}");
        errors += &run.stderr;
        if let Ok(producer) = wire.create_producer(&history, "p").await {
            wire.send(message(&history, producer, "p", b"x".to_vec())).await.expect_err("refused");
        }
    }
    assert!(errors.contains("is the history of a queue"), "{errors}");
}
