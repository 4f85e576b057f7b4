//! An ack that arrives after its message has been redelivered to another consumer.

use super::*;
use crate::clients::*;
use crate::wire::Admin;
use danube_client::SubType;

#[tokio::test]
async fn a_late_ack_settles_the_message_and_a_later_ack_or_nack_is_ignored() {
    let broker = task_queue("--ack-timeout-ms 1000 --base-redelivery-delay-ms 100").await;
    let mut admin = Admin::connect(&broker).await;
    let producer = reliable_producer(&broker.client().await, TOPIC, "p").await;
    let spec = |name: &'static str| ConsumerSpec::new(TOPIC, SUB, SubType::Shared, name);
    let mut a = spec("a").open(&broker.client().await).await;
    admin.connected(TOPIC, SUB, &["a"]).await;
    for second_reply in ["ack", "nack"] {
        send(&producer, second_reply.as_bytes()).await;
        let first = a.next().await;
        // Attach a second consumer before the ack timeout, so that it can get the redelivery.
        let mut b = spec("b").open(&broker.client().await).await;
        admin.connected(TOPIC, SUB, &["a", "b"]).await;
        let second = tokio::select! { m = b.next() => m, m = a.next() => m };
        assert_eq!(second.msg_id, first.msg_id, "the same message, for the second time");
        a.ack(&first).await;
        admin.until(TOPIC, "the message is acked", |d| d.subscriptions[0].backlog == 0).await;
        match second_reply {
            "ack" => b.ack(&second).await,
            _ => b.nack(&second, Some("too late")).await,
        }
        a.assert_no_message().await;
        b.assert_no_message().await;
        b.close().await;
        admin.connected(TOPIC, SUB, &["a"]).await;
    }
    let dead = broker.ctl(&format!("topics peek {DEAD_LETTERS} --output json")).await;
    assert_eq!(dead, "[]\n");
}
