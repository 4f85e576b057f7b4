//! Which subscriptions get the copy of a replayed dead letter.

use crate::harness::Node;
use crate::puller::{Puller, ctl};
use crate::subscription_settings::{described, refused, run};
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
    let mut request = crate::puller::request(ORDERS);
    request.subscription = "mailer".to_owned();
    request.wait_ms = 30_000;
    request.max = 1;
    for offset in [0, 2, 4] {
        let pulled = puller.0.clone().pull(request.clone()).await.unwrap().into_inner().messages;
        assert_eq!(pulled[0].id.as_ref().unwrap().offset, offset);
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
