//! A message that waits in the client's prefetch buffer behind a slow application does not fail.

use super::*;
use crate::clients::*;
use crate::wire::Admin;
use danube_client::SubType;
use std::time::Duration;

#[tokio::test]
async fn waiting_in_the_client_buffer_does_not_count_as_an_attempt() {
    let broker = task_queue("--ack-timeout-ms 1500 --max-redelivery-count 2").await;
    let mut admin = Admin::connect(&broker).await;
    let producer = reliable_producer(&broker.client().await, TOPIC, "p").await;
    let spec = ConsumerSpec::new(TOPIC, SUB, SubType::Exclusive, "c");
    let mut inbox = spec.open(&broker.client().await).await;
    let payloads = numbered("m", 20);
    send_all(&producer, &payloads).await;
    let mut seen = Vec::new();
    for _ in &payloads {
        let message = inbox.next().await;
        // Simulate work. The 20 messages together take more than three times the ack timeout.
        tokio::time::sleep(Duration::from_millis(250)).await;
        inbox.ack(&message).await;
        seen.push(text(&message));
    }
    assert_eq!(seen, payloads, "each once");
    admin.until(TOPIC, "the backlog is empty", |d| d.subscriptions[0].backlog == 0).await;
    inbox.assert_no_message().await;
    let dead = broker.ctl(&format!("topics peek {DEAD_LETTERS} --output json")).await;
    assert_eq!(dead, "[]\n");
}
