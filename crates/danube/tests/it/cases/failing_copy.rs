//! When writing a dead letter fails, the broker keeps the message, reports the failure and retries.
//! After the fault is fixed, it writes the dead letter exactly once.

use crate::harness::Node;
use crate::tools::{next_offset, publish, topics_json, topics_ok};
use crate::wire::{Control, Wire, nack, offset_of, receive, within};
use std::time::Duration;
use tokio::task::block_in_place;

const TOPIC: &str = "/default/jobs";
const TARGET: &str = "/default/failed";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_dead_letter_write_keeps_the_message_and_is_retried() {
    let node = block_in_place(Node::start);
    block_in_place(|| {
        topics_ok(&node, &["create", TOPIC, "--intent", "task_queue"]);
        topics_ok(&node, &["create", TARGET, "--dispatch-strategy", "reliable"]);
        let policy = ["--max-redelivery-count", "0", "--dead-letter-topic", TARGET];
        topics_ok(&node, &[&["set-failure-policy", TOPIC, "-s", "s"][..], &policy].concat());
        // Make the writes fail by replacing the dead-letter topic with a partitioned topic.
        topics_ok(&node, &["delete", TARGET]);
        topics_ok(&node, &["create", TARGET, "--intent", "event_stream", "--partitions", "2"]);
    });
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let consumer = wire.subscribe(TOPIC, "s", "c").await.expect("attached");
    let mut stream = wire.receive(consumer).await.expect("open");
    publish(&mut wire, TOPIC, ["x", "y"]).await;
    let x = receive(&mut stream).await;
    nack(&mut wire, &x, "s").await;
    let y = receive(&mut stream).await;
    assert_eq!(offset_of(&y), 1, "later messages are still delivered");
    wire.ack(&y, "s").await.expect("acknowledged");

    let mut control = Control::connect(&node.addresses().admin).await;
    // A slow test may see only a later try than the second.
    let failing = |why: &str| {
        let rest =
            why.split_once("dead-letter copy of offset 0 failed at try ").unwrap_or_default().1;
        let number: String = rest.chars().take_while(char::is_ascii_digit).collect();
        number.parse::<u32>().is_ok_and(|number| number >= 2)
    };
    within("a second attempt to write the dead letter", async {
        while !failing(&control.describe(TOPIC).await.subscriptions[0].why) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    let subscription = &control.describe(TOPIC).await.subscriptions[0];
    assert_eq!(
        (subscription.cursor, subscription.backlog),
        (0, 1),
        "the cursor must not pass the message"
    );

    // Deleting the partitioned topic lets the next attempt succeed.
    block_in_place(|| topics_ok(&node, &["delete", TARGET]));
    within("the copy after the repair", async {
        while control.backlog(TOPIC, "s").await > 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    block_in_place(|| {
        assert_eq!(next_offset(&node, TARGET), 1, "one copy");
        let copy = &topics_json(&node, &["peek", TARGET])[0];
        assert_eq!((&copy["payload"], &copy["routing_key"]), (&"x".into(), &"k0".into()));
        let attributes = &copy["attributes"];
        for (name, value) in [
            ("x-original-topic", TOPIC),
            ("x-original-subscription", "s"),
            ("x-original-topic-offset", "0"),
            ("x-poison-policy", "dead_letter"),
            ("x-delivery-attempt", "1"),
            ("x-failure-reason", "broken"),
        ] {
            assert_eq!(attributes[name], value, "{name}");
        }
    });
}
