//! `topics seek` moves a subscription's cursor, also while messages are in flight.

use super::*;
use crate::wire::{Control, offset_of};
use tokio::task::block_in_place;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seek_cancels_in_flight_deliveries() {
    let node = block_in_place(Node::start);
    let topic = "/default/jobs";
    let dead = "/default/jobs-dlq";
    block_in_place(|| topics_ok(&node, &["create", topic, "--intent", "event_stream"]));
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let consumer = wire.subscribe(topic, "s", "c").await.expect("attached");
    block_in_place(|| {
        topics_ok(&node, &["set-failure-policy", topic, "-s", "s", "--ack-timeout-ms", "600000"]);
        let ten = ["set-dispatch-config", topic, "-s", "s", "--max-unacked-messages", "10"];
        topics_ok(&node, &ten);
    });
    publish(&mut wire, topic, (0..100).map(|n| n.to_string())).await;
    let mut stream = wire.receive(consumer).await.expect("open");
    for offset in 0..10 {
        assert_eq!(offset_of(&receive(&mut stream).await), offset);
    }

    block_in_place(|| {
        let seek = |to: &str, more: &[&str]| {
            topics(&node, &[&["seek", topic, "-s", "s", "--to", to], more].concat())
        };
        let dry = seek("offset:80", &["--dry-run", "--output", "json"]);
        let dry: Value = serde_json::from_str(&dry.stdout).expect("JSON");
        assert_eq!(dry["partitions"][0]["old_offset"], 0);
        assert_eq!(dry["partitions"][0]["new_offset"], 80);
        let described = topics_json(&node, &["describe", topic]);
        assert_eq!(described["subscriptions"][0]["cursor"], 0, "a dry run moves nothing");

        refused(&seek("offset:101", &[]), 1, "does not exist yet");
        refused(&seek("offset:x", &[]), 2, "earliest, latest, offset:N");
        refused(&topics(&node, &["seek", topic, "-s", "t", "--to", "latest"]), 1, "`t`");
        refused(&topics(&node, &["seek", "/default/no", "-s", "s", "--to", "latest"]), 1, "/no");

        let moved = seek("offset:80", &[]);
        assert_eq!((moved.code, moved.stderr.as_str()), (0, ""));
        let row = moved.stdout.lines().nth(1).map(|row| row.split_whitespace().collect::<Vec<_>>());
        assert_eq!(row, Some(vec!["s", topic, "0", "80"]));
    });

    // The seek freed the window, so the next ten messages are delivered.
    for offset in 80..90 {
        let message = receive(&mut stream).await;
        assert_eq!(offset_of(&message), offset, "no message from before the seek is delivered");
    }

    // The same seek with a short ack timeout, which may expire any number of times before the seek.
    block_in_place(|| {
        let policy = ["--ack-timeout-ms", "1000", "--max-redelivery-count", "100"];
        topics_ok(&node, &[&["set-failure-policy", topic, "-s", "s"][..], &policy].concat());
        topics_ok(&node, &["seek", topic, "-s", "s", "--to", "offset:0"]);
    });
    while offset_of(&receive(&mut stream).await) != 9 {}
    block_in_place(|| topics_ok(&node, &["seek", topic, "-s", "s", "--to", "offset:80"]));
    let mut held = Vec::new();
    while held.len() < 10 {
        let message = receive(&mut stream).await;
        if offset_of(&message) >= 80 {
            held.push(message);
        } else {
            assert!(held.is_empty(), "offset {} follows the seek", offset_of(&message));
        }
    }
    // Wait for the ack timeout to redeliver 80 to 89. By then the timers of 0 to 9 would also have
    // expired, had the seek not cancelled them. Later messages are delivered in the meantime.
    loop {
        let message = receive(&mut stream).await;
        match offset_of(&message) {
            80..90 => break,
            offset => assert!(offset >= 90, "{offset}"),
        }
        wire.ack(&message, "s").await.expect("acknowledged");
    }
    for message in &held {
        wire.ack(message, "s").await.expect("acknowledged");
    }
    let mut control = Control::connect(&node.addresses().admin).await;
    while control.backlog(topic, "s").await > 0 {
        let message = receive(&mut stream).await;
        assert!(offset_of(&message) >= 80, "{}", offset_of(&message));
        wire.ack(&message, "s").await.expect("acknowledged");
    }
    block_in_place(|| assert_eq!(next_offset(&node, dead), 0, "no dead letters"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seek_applies_a_position_to_all_partitions() {
    let node = block_in_place(Node::start);
    let base = "/default/parts";
    let create = ["create", base, "--intent", "event_stream", "--partitions", "2"];
    block_in_place(|| topics_ok(&node, &create));
    let mut wire = Wire::connect(&node.addresses().broker).await;
    for (partition, count) in [("0", 20), ("1", 5)] {
        let name = format!("{base}-part-{partition}");
        wire.subscribe(&name, "s", "c").await.expect("attached");
        publish(&mut wire, &name, (0..count.min(3)).map(|n| n.to_string())).await;
    }
    let early = block_in_place(time_boundary);
    publish(&mut wire, &format!("{base}-part-0"), (3..10).map(|n| n.to_string())).await;
    publish(&mut wire, &format!("{base}-part-1"), (3..5).map(|n| n.to_string())).await;
    let late = block_in_place(time_boundary);
    publish(&mut wire, &format!("{base}-part-0"), (10..20).map(|n| n.to_string())).await;
    block_in_place(|| {
        let seek = |arguments: &[&str]| {
            let json =
                topics_json(&node, &[&["seek", base, "-s", "s", "--to"], arguments].concat());
            let offsets = json["partitions"].as_array().expect("a list").clone();
            offsets
                .iter()
                .map(|partition| {
                    let offset = |name: &str| partition[name].as_u64().expect("a number");
                    (offset("old_offset"), offset("new_offset"))
                })
                .collect::<Vec<_>>()
        };
        assert_eq!(seek(&["latest"]), [(0, 20), (0, 5)]);
        assert_eq!(seek(&[&early]), [(20, 3), (5, 3)]);
        assert_eq!(seek(&[&late]), [(3, 10), (3, 5)]);
        let ambiguous = topics(&node, &["seek", base, "-s", "s", "--to", "offset:4"]);
        refused(&ambiguous, 1, "each with its own offsets");
        assert_eq!(seek(&["earliest"]), [(10, 0), (5, 0)], "the rejected seek moved no cursor");
    });
    // A seek survives a crash, as an ack does.
    let mut node = node;
    block_in_place(|| {
        for partition in [format!("{base}-part-0"), format!("{base}-part-1")] {
            topics_ok(&node, &["seek", &partition, "-s", "s", "--to", "offset:4"]);
        }
        node.kill();
        node.restart();
        let described = topics_json(&node, &["describe", base]);
        let cursors: Vec<&Value> = described["subscriptions"]
            .as_array()
            .expect("a list")
            .iter()
            .map(|subscription| &subscription["cursor"])
            .collect();
        assert_eq!(cursors, [4, 4]);
    });
}
