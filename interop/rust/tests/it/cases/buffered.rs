//! A message that waits in the client's prefetch buffer behind a slow application does not fail.
//!
//! This test shows that the ack timeout of such a message has not started. The engine's test
//! `messages_do_not_time_out_in_the_prefetch_buffer` lets the time pass, on a simulated clock.

use super::*;
use crate::clients::*;
use crate::wire::Admin;
use danube_client::SubType;

/// Returns the offsets of the messages whose ack timeout is running.
async fn running_offsets(broker: &Broker) -> Vec<usize> {
    let tasks = broker.ctl(&format!("tasks list -t {TOPIC} --state running --output jsonl")).await;
    let offset_of = |task: &str| {
        let (_, rest) = task.split_once(&format!(r#""id":"{TOPIC}@"#)).expect("a task has an id");
        rest.split('"').next().and_then(|offset| offset.parse().ok()).expect("an offset")
    };
    tasks.lines().map(offset_of).collect()
}

#[tokio::test]
async fn waiting_in_the_client_buffer_does_not_count_as_an_attempt() {
    let broker = task_queue("--ack-timeout-ms 600000 --max-redelivery-count 2").await;
    let mut admin = Admin::connect(&broker).await;
    let producer = reliable_producer(&broker.client().await, TOPIC, "p").await;
    let spec = ConsumerSpec::new(TOPIC, SUB, SubType::Exclusive, "c");
    let mut inbox = spec.open(&broker.client().await).await;
    let payloads = numbered("m", 20);
    send_all(&producer, &payloads).await;
    let mut buffered = Vec::new();
    for _ in &payloads {
        buffered.push(inbox.next().await);
    }
    assert_eq!(texts(&buffered), payloads, "each once");
    for (offset, message) in buffered.iter().enumerate() {
        let running = within("a running ack timeout", async {
            loop {
                let running = running_offsets(&broker).await;
                if running.iter().any(|other| *other >= offset) {
                    return running;
                }
            }
        });
        assert_eq!(running.await, [offset], "only the oldest message can time out");
        inbox.ack(message).await;
    }
    admin.until(TOPIC, "the backlog is empty", |d| d.subscriptions[0].backlog == 0).await;
    inbox.assert_no_message().await;
    let dead = broker.ctl(&format!("topics peek {DEAD_LETTERS} --output json")).await;
    assert_eq!(dead, "[]\n");
}
