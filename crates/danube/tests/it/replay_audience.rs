//! Which subscriptions get the copy of a replayed dead letter.

use crate::export::{export, list};
use crate::harness::Node;
use crate::puller::{ACK, Puller, ctl};
use crate::queues::Queues;
use crate::subscription_settings::refused;
use danube_sdk::{Client, TaskRetry};
use danube_wire::proto::queue::settlement::Action;
use danube_wire::proto::queue::{ExportRequest, Nack, ReadRequest, ReadResponse, Stored};
use danube_wire::proto::stream::{Position, position::At};
use danube_wire::record::header::REPLAYED_ONLY_FOR;

const ORDERS: &str = "/default/orders";

/// Fails the next message of the subscription `workers`, and waits for its dead letter.
async fn fail_next(puller: &Puller) {
    let leased = puller.take(ORDERS, 1).await;
    puller.settle(&leased, Action::Nack(Nack::default())).await.expect("settled");
    let dead_letter = puller.take("/default/orders-dlq", 1).await;
    let attributes = &dead_letter[0].message.as_ref().expect("a message").attributes;
    assert!(!attributes.contains_key(REPLAYED_ONLY_FOR), "{attributes:?}");
}

/// Starts a broker on which the first order will fail in `workers`, but not in `mailer`.
async fn start() -> (Node, Puller) {
    let node = Node::start();
    ctl(&node, "topics create orders --intent event_stream");
    for line in ["orders -s workers", "orders -s mailer", "orders-dlq -s workers"] {
        ctl(&node, &format!("topics create-subscription {line}"));
    }
    ctl(&node, "topics set-failure-policy orders -s workers --max-redelivery-count 0");
    ctl(&node, "topics publish orders -m placed");
    let puller = Puller::connect(&node).await;
    (node, puller)
}

/// Publishes a message, acknowledges all that `subscription` gets up to it, and returns the offsets
/// of those before it.
async fn drain(node: &Node, subscription: &str) -> Vec<u64> {
    let puller = Puller::connect(node).await;
    let topic = Queues::connect(node).await;
    let end = read(&topic).await.next;
    ctl(node, "topics publish orders -m end");
    let mut offsets = Vec::new();
    loop {
        let mut request = crate::puller::request(ORDERS);
        request.subscription = subscription.to_owned();
        request.wait_ms = 30_000;
        request.max = 1;
        let pulled = puller.0.clone().pull(request).await.expect("pulled").into_inner().messages;
        puller.settle(&pulled, ACK).await.expect("settled");
        match pulled[0].id.as_ref().expect("an id").offset {
            offset if offset == end => return offsets,
            offset => offsets.push(offset),
        }
    }
}

async fn read(queues: &Queues) -> ReadResponse {
    let from = Some(Position { at: Some(At::Earliest(true)) });
    let request = ReadRequest { topic: ORDERS.into(), from, max: 100, wait_ms: 0 };
    queues.0.clone().read(request).await.expect("read").into_inner()
}

fn offsets(messages: &[Stored]) -> Vec<u64> {
    messages.iter().map(|stored| stored.offset).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_goes_to_the_failed_subscription_unless_it_asks_for_all() {
    let (node, puller) = start().await;
    for line in [
        "topics replay-dlq orders --yes",
        "topics replay-dlq orders --yes --only-failed-subscription=false",
        "tasks retry orders@2 -s workers",
        "tasks retry orders@3 -s workers --only-failed-subscription=false",
        "topics replay-dlq orders --to orders --yes",
        "topics replay-dlq --only-failed-subscription orders --yes",
    ] {
        fail_next(&puller).await;
        ctl(&node, line);
    }
    let client = Client::connect(&node.addresses().broker).await.expect("connects");
    let retry = TaskRetry::default().subscription("workers");
    fail_next(&puller).await;
    let retried = client.retry("orders@6", retry.clone()).await.expect("retried");
    fail_next(&puller).await;
    client.retry(retried.new_task, retry.all_subscriptions()).await.expect("retried");
    fail_next(&puller).await;
    assert_eq!(drain(&node, "mailer").await, [0, 2, 4, 8]);

    // No subscription would get this copy, so the dead letter stays pending.
    ctl(&node, "topics unsubscribe orders -s workers --yes");
    refused(&node, "topics replay-dlq orders --yes", "no subscription `workers`");
    let to_all = "topics replay-dlq orders --yes --only-failed-subscription=false";
    assert!(ctl(&node, to_all).contains("replayed 1 "));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_is_replayed_once_unless_it_is_asked_for_again() {
    let (node, puller) = start().await;
    fail_next(&puller).await;
    ctl(&node, "topics replay-dlq orders --yes");
    fail_next(&puller).await;
    ctl(&node, "topics discard orders-dlq --offset 1 --yes");
    for offset in [0, 1] {
        let line = format!("topics replay-dlq orders --offset {offset} --yes");
        refused(&node, &line, "already replayed or discarded");
    }
    ctl(&node, "topics replay-dlq orders --offset 1 --again --yes");
    assert_eq!(drain(&node, "workers").await, [2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_is_no_part_of_the_history() {
    let (mut node, puller) = start().await;
    fail_next(&puller).await;
    ctl(&node, "topics replay-dlq orders --yes");
    let queues = Queues::connect(&node).await;
    let page = read(&queues).await;
    assert_eq!((offsets(&page.messages), page.next), (vec![0], 2));

    let request = ExportRequest {
        partition: list(&queues, ORDERS).await.pop(),
        subscription: "lakehouse.default.orders".into(),
        ..Default::default()
    };
    let exported = export(&queues, ExportRequest { max: 10, ..request.clone() }).await.unwrap();
    assert_eq!((offsets(&exported.messages), exported.next), (vec![0], 2));
    let held = export(&queues, ExportRequest { hold: Some(1), ..request }).await.unwrap();
    assert_eq!(held.cursor, 2, "the copy is no lag");

    // An unfinished copy outlasts a seek that does not repeat its original.
    ctl(&node, "topics seek orders -s workers --to offset:1 --yes");
    assert_eq!(drain(&node, "workers").await, [1]);
    ctl(&node, "topics seek orders -s workers --to earliest --yes");
    node.terminate();
    node.restart();
    assert_eq!(drain(&node, "workers").await, [0, 2]);

    ctl(&node, "topics replay-dlq orders --again --yes");
    ctl(&node, "topics seek orders -s workers --to earliest --yes");
    assert_eq!(drain(&node, "workers").await, [0, 2, 3]);

    ctl(&node, "topics unsubscribe orders -s workers --yes");
    ctl(&node, "topics create-subscription orders -s workers --start earliest");
    assert_eq!(drain(&node, "workers").await, [0, 2, 3, 5]);
}
