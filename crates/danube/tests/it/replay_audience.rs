//! Which subscriptions get the copy of a replayed dead letter.

use crate::harness::Node;
use crate::puller::{Puller, ctl};
use crate::subscription_settings::{described, refused, run};
use danube_sdk::{Client, TaskRetry};
use danube_wire::proto::queue::Nack;
use danube_wire::proto::queue::settlement::Action;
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

/// Returns the offset of the next message of the subscription `mailer`.
async fn next_for_mailer(puller: &Puller) -> u64 {
    let mut request = crate::puller::request(ORDERS);
    request.subscription = "mailer".to_owned();
    request.wait_ms = 30_000;
    request.max = 1;
    let pulled = puller.0.clone().pull(request).await.expect("pulled").into_inner().messages;
    pulled[0].id.as_ref().expect("an id").offset
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_goes_to_the_failed_subscription_or_names_the_others() {
    let node = Node::start();
    ctl(&node, "topics create orders --intent event_stream");
    for line in [
        "orders -s workers",
        "orders -s mailer",
        "orders -s refunds --filter type=refunded",
        "orders-dlq -s workers",
    ] {
        ctl(&node, &format!("topics create-subscription {line}"));
    }
    ctl(&node, "topics set-failure-policy orders -s workers --max-redelivery-count 0");
    ctl(&node, "topics publish orders -m paid");
    let puller = Puller::connect(&node).await;
    for (line, names_mailer) in [
        ("topics replay-dlq orders --yes --only-failed-subscription", false),
        ("topics replay-dlq orders --yes", true),
        ("tasks retry orders@2 -s workers --only-failed-subscription", false),
        ("tasks retry orders@3 -s workers", true),
    ] {
        fail_next(&puller).await;
        let replay = run(&node, line);
        assert!(replay.code == 0 && !replay.stderr.contains("refunds"), "{line}: {replay:?}");
        assert_eq!(replay.stderr.contains("`mailer`"), names_mailer, "{line}: {replay:?}");
    }
    for offset in [0, 2, 4] {
        assert_eq!(next_for_mailer(&puller).await, offset);
    }

    // No subscription would get this copy, so the dead letter stays pending.
    fail_next(&puller).await;
    ctl(&node, "topics unsubscribe orders -s workers --yes");
    refused(
        &node,
        "topics replay-dlq orders --yes --only-failed-subscription",
        "no subscription `workers`",
    );
    assert_eq!(described(&node, ORDERS, "mailer")["backlog"], 3);
    assert!(ctl(&node, "topics replay-dlq orders --yes").contains("replayed 1 "));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_library_retries_for_the_failed_subscription_or_is_warned() {
    let node = Node::start();
    ctl(&node, "topics create orders --intent event_stream");
    for line in ["orders -s workers", "orders -s mailer", "orders-dlq -s workers"] {
        ctl(&node, &format!("topics create-subscription {line}"));
    }
    ctl(&node, "topics set-failure-policy orders -s workers --max-redelivery-count 0");
    ctl(&node, "topics publish orders -m paid");
    let puller = Puller::connect(&node).await;
    let client = Client::connect(&node.addresses().broker).await.expect("connects");
    let retry = TaskRetry::default().subscription("workers");

    fail_next(&puller).await;
    let only_failed = retry.clone().only_failed_subscription();
    let retried = client.retry("orders@0", only_failed).await.expect("retried");
    assert_eq!(retried.warnings, Vec::<String>::new());

    fail_next(&puller).await;
    let retried = client.retry(retried.new_task, retry).await.expect("retried");
    assert!(matches!(&*retried.warnings, [warning] if warning.contains("`mailer`")), "{retried:?}");

    assert_eq!(next_for_mailer(&puller).await, 0);
    assert_eq!(next_for_mailer(&puller).await, 2);
}
