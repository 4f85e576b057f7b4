//! Tests the Rust SDK against a real broker: acknowledged messages are stored exactly once across
//! broker kills, prefetched messages do not count as delivery attempts, and schemas round-trip.

use crate::harness::{Node, danube_ok};
use crate::observe::discovery_calls;
use danube_sdk::{Client, Consumer, Error, NewMessage, Position, SchemaChoice};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::future::Future;
use std::time::Duration;
use tokio::task::block_in_place;

/// Timeout that only a hung test reaches.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn within<T>(what: &str, future: impl Future<Output = T>) -> T {
    let result = tokio::time::timeout(TIMEOUT, future).await;
    result.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

fn connect(node: &Node) -> Client {
    let url = node.addresses().broker.clone();
    let client =
        Client::builder(url).retry_pauses(Duration::from_millis(5), Duration::from_millis(100));
    client.build().expect("a URL")
}

async fn read(consumer: &Consumer, count: usize) -> Vec<(u64, u32, String)> {
    let mut messages = Vec::new();
    while messages.len() < count {
        let message = within("a message", consumer.next()).await.expect("received");
        let text = String::from_utf8(message.payload().to_vec()).expect("text");
        messages.push((message.offset(), message.attempt(), text));
        drop(consumer.ack(&message));
    }
    messages
}

fn create(node: &Node, topic: &str, intent: &str) {
    let admin = node.addresses().admin.clone();
    block_in_place(|| {
        danube_ok(&["ctl", "--endpoint", &admin, "topics", "create", topic, "--intent", intent]);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn opening_a_producer_needs_no_lookup() {
    let node = Node::start();
    create(&node, "/default/existing", "event_stream");
    let client = connect(&node);
    let before = discovery_calls(&node);
    let mut producers = Vec::new();
    for topic in ["/default/first", "/default/existing", "/default/new"] {
        let producer = client.producer(topic).name("p").open().await.expect("opened");
        assert_eq!(producer.send("m", None).await.expect("stored").topic(), topic);
        assert_eq!(discovery_calls(&node), before, "{topic}");
        producers.push(producer);
    }
    client.producer("/default/parts").partitions(3).open().await.expect("created");
    client.submit("/default/jobs", NewMessage::new("m")).await.expect("stored");
    let partitioned = client.producer("/default/parts").open().await.expect("opened");
    assert_eq!(partitioned.partition_count(), 3);
    // An open producer would poll for added partitions.
    drop(partitioned);
    assert_eq!(discovery_calls(&node), before);
    drop(producers);
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_messages_are_stored_once_across_kills_under_load() {
    const MESSAGES: usize = 3_000;
    let mut node = Node::start();
    create(&node, "/default/t", "task_queue");
    let client = connect(&node);
    let producer = client.producer("/default/t").name("p").batch_messages(50).open().await;
    let producer = producer.expect("opened");
    let publishing = tokio::spawn(async move {
        let mut receipts = Vec::new();
        for n in 0..MESSAGES {
            let message = NewMessage::new(format!("{n}"));
            receipts.push(producer.enqueue(message).await.expect("enqueued"));
            if n % 100 == 0 {
                tokio::task::yield_now().await;
            }
        }
        let mut offsets = Vec::new();
        for receipt in join_all(receipts).await {
            offsets.push(receipt.expect("stored").offset());
        }
        offsets
    });
    for _ in 0..3 {
        let first = client.consumer("/default/t", "watch").start(Position::Earliest);
        let first = within("the consumer", first.subscribe()).await.expect("subscribed");
        within("a message", first.next()).await.expect("received");
        block_in_place(|| {
            node.kill();
            node.restart();
        });
        drop(first);
    }
    let offsets = within("all receipts", publishing).await.expect("no panic");
    let gaps: Vec<_> = offsets.windows(2).filter(|pair| pair[0] + 1 != pair[1]).collect();
    assert!(gaps.is_empty() && offsets[0] == 0, "offsets must be consecutive from 0: {gaps:?}");

    let reader = client.consumer("/default/t", "read").exclusive().start(Position::Earliest);
    let reader = within("the reader", reader.subscribe()).await.expect("subscribed");
    let mut read = Vec::new();
    while read.len() as u64 <= offsets[MESSAGES - 1] {
        let message = within("a message", reader.next()).await.expect("received");
        assert_eq!(message.offset(), read.len() as u64, "in order, without gaps");
        read.push(String::from_utf8(message.payload().to_vec()).expect("text"));
        drop(reader.ack(&message));
    }
    for (n, offset) in offsets.iter().enumerate() {
        assert_eq!(read[*offset as usize], n.to_string(), "the receipt has the message's offset");
    }
    within("the close", reader.close()).await;
}

/// Consumes many queues through one pattern subscription while queues are being created and the
/// broker is killed repeatedly. Every message must arrive, and none again after a confirmed ack.
#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_consumer_receives_every_message_across_kills() {
    const MESSAGES: usize = 3_000;
    const QUEUES: usize = 30;
    let mut node = Node::start();
    let client = connect(&node);
    let publishing = tokio::spawn({
        let client = client.clone();
        async move {
            let mut producers = Vec::new();
            let mut receipts = Vec::new();
            for n in 0..MESSAGES {
                // Create another queue every 50 messages, up to `QUEUES`.
                if n % 50 == 0 && producers.len() < QUEUES {
                    let topic = format!("/default/fleet/{}", producers.len());
                    let producer = client.producer(&topic).name("p").reliable().open().await;
                    producers.push(producer.expect("opened"));
                }
                let message = NewMessage::new(format!("{n}"));
                let producer = &producers[n % producers.len()];
                receipts.push(producer.enqueue(message).await.expect("enqueued"));
                if n % 20 == 0 {
                    tokio::task::yield_now().await;
                }
            }
            let stored = join_all(receipts).await;
            assert!(stored.iter().all(Result::is_ok), "all are stored in the end");
        }
    });
    let workers = client.consumer("/default/fleet/*", "workers").start(Position::Earliest);
    let workers = within("the consumer", workers.subscribe()).await.expect("subscribed");
    let mut received = BTreeSet::new();
    let mut done = BTreeSet::new();
    let mut kills = 0;
    while received.len() < MESSAGES {
        let batch = within("messages", workers.next_batch(100, TIMEOUT)).await.expect("received");
        assert!(!batch.is_empty(), "{} of {MESSAGES} received", received.len());
        let mut acks = Vec::new();
        for message in &batch {
            let text = String::from_utf8(message.payload().to_vec()).expect("text");
            assert!(
                !done.contains(&text),
                "{text} of {} redelivered after its ack",
                message.topic()
            );
            received.insert(text.clone());
            acks.push((text, workers.ack(message)));
        }
        if received.len() > (kills + 1) * MESSAGES / 4 {
            kills += 1;
            block_in_place(|| {
                node.kill();
                node.restart();
            });
        }
        for (text, ack) in acks {
            // If the ack response was lost, the message may or may not be redelivered.
            if within("the response", ack).await.is_ok() {
                done.insert(text);
            }
        }
    }
    assert_eq!(kills, 3);
    within("all receipts", publishing).await.expect("no panic");
    within("the close", workers.close()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn prefetched_messages_are_returned_on_close_without_counting_an_attempt() {
    let node = Node::start();
    create(&node, "/default/t", "task_queue");
    let client = connect(&node);
    let producer = client.producer("/default/t").open().await.expect("opened");
    let consumer = client.consumer("/default/t", "s").start(Position::Earliest);
    let first = within("the first", consumer.subscribe()).await.expect("subscribed");
    for n in 0..10 {
        producer.send(format!("{n}"), None).await.expect("stored");
    }
    let one = within("a message", first.next()).await.expect("received");
    within("the ack", first.ack(&one)).await.expect("settled");
    within("the close", first.close()).await;

    let second = client.consumer("/default/t", "s").subscribe();
    let second = within("the second", second).await.expect("subscribed");
    let rest: Vec<_> = read(&second, 9).await;
    let expected: Vec<_> = (1..10).map(|n| (n, 1, n.to_string())).collect();
    assert_eq!(rest, expected, "in order, and each as attempt 1");
    within("the close", second.close()).await;
    within("the close", producer.close()).await.expect("nothing failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nacked_message_is_redelivered_and_a_late_ack_reports_a_lost_lease() {
    let node = Node::start();
    create(&node, "/default/t", "task_queue");
    let client = connect(&node);
    let producer = client.producer("/default/t").open().await.expect("opened");
    let consumer = client.consumer("/default/t", "s").start(Position::Earliest);
    let consumer = within("the consumer", consumer.subscribe()).await.expect("subscribed");
    producer.send("job", None).await.expect("stored");
    let first = within("a message", consumer.next()).await.expect("received");
    let extended = within("the response", consumer.extend(&first, Duration::from_secs(90))).await;
    assert!(extended.expect("granted").is_some_and(|granted| granted > Duration::from_secs(5)));
    within("the response", consumer.nack(&first, Duration::ZERO, "not now"))
        .await
        .expect("settled");
    let lost = within("the response", consumer.ack(&first)).await.expect_err("it is nacked");
    assert!(matches!(lost, Error::LeaseLost { .. }), "{lost}");
    let second = within("a message", consumer.next()).await.expect("received");
    assert_eq!((second.offset(), second.attempt()), (first.offset(), 2));
    within("the response", consumer.ack(&second)).await.expect("settled");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_with_the_same_name_fences_the_older_one() {
    let node = Node::start();
    create(&node, "/default/t", "event_stream");
    let client = connect(&node);
    let older = client.producer("/default/t").name("p").open().await.expect("opened");
    older.send("1", None).await.expect("stored");
    let other = connect(&node);
    let newer = other.producer("/default/t").name("p").open().await.expect("opened");
    newer.send("2", None).await.expect("stored");
    let fenced = within("the response", older.send("3", None)).await.expect_err("fenced");
    assert!(matches!(fenced, Error::Fenced { .. }), "{fenced}");
    let id = newer.send("4", None).await.expect("stored");
    assert_eq!(id.offset(), 2, "the fenced producer's message was not stored");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_realtime_topic_works_over_the_native_protocol() {
    let node = Node::start();
    create(&node, "/default/t", "realtime");
    let client = connect(&node);
    let producer = client.producer("/default/t").open().await.expect("opened");
    let consumer = client.consumer("/default/t", "s").subscribe();
    let consumer = within("the consumer", consumer).await.expect("subscribed");
    producer.send("beat", None).await.expect("published");
    let message = within("a message", consumer.next()).await.expect("received");
    assert_eq!(&message.payload()[..], b"beat");
    within("the ack", consumer.ack(&message)).await.expect("the ack is a no-op");
}

#[tokio::test(flavor = "multi_thread")]
async fn produce_and_consume_interoperate_across_both_protocols() {
    let node = Node::start();
    create(&node, "/default/t", "task_queue");
    let broker = node.addresses().broker.as_str();
    block_in_place(|| {
        for (from, to) in [("native", "compatible"), ("compatible", "native")] {
            let subscribe = ["consume", "-s", broker, "-t", "/default/t", "-m", to];
            let subscribe = [&subscribe[..], &["--wire", to, "--count", "2", "--timeout", "20"]];
            let mut consumer = crate::harness::command();
            let consumer = consumer.args(subscribe.concat()).stdout(std::process::Stdio::piped());
            let consumer = consumer.stderr(std::process::Stdio::piped()).spawn();
            let mut consumer = consumer.expect("the binary was built for this test");
            let mut line = String::new();
            let stderr = consumer.stderr.as_mut().expect("piped");
            std::io::BufRead::read_line(&mut std::io::BufReader::new(stderr), &mut line)
                .expect("a pipe can be read");
            assert!(line.starts_with("subscribed"), "{line}");
            let produce = ["produce", "-s", broker, "-t", "/default/t", "-m", "hello"];
            let rest = ["-a", "n:1", "--key", "k", "--count", "2", "-i", "0", "--wire", from];
            let sent = danube_ok(&[&produce[..], &rest].concat());
            assert_eq!(sent.lines().count(), 2);
            assert!(sent.starts_with("sent topic=/default/t request="), "{sent}");
            let out = consumer.wait_with_output().expect("a child process of this test");
            let out = String::from_utf8(out.stdout).expect("text");
            assert_eq!(out.lines().count(), 2, "{out}");
            assert!(out.contains("key=k attributes=n:1 payload=hello"), "{out}");
        }
    });
}

/// Registers a schema definition and returns its schema id and version.
async fn register(node: &Node, subject: &str, kind: &str, definition: &str) -> (u64, u32) {
    use danube_wire::proto::danube_schema::RegisterSchemaRequest;
    use danube_wire::proto::danube_schema::schema_registry_client::SchemaRegistryClient;

    let mut registry =
        SchemaRegistryClient::new(crate::wire::connect(&node.addresses().broker).await);
    let request = RegisterSchemaRequest {
        subject: subject.into(),
        schema_type: kind.into(),
        schema_definition: definition.to_owned().into(),
        ..RegisterSchemaRequest::default()
    };
    let registered = registry.register_schema(request).await.expect("registered").into_inner();
    (registered.schema_id, registered.version)
}

#[tokio::test(flavor = "multi_thread")]
async fn typed_values_use_the_writer_schema_and_its_pinned_references() {
    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Order {
        id: i64,
        ship_to: Address,
    }
    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Address {
        street: String,
    }
    let node = Node::start();
    let address = |fields: &str| {
        format!(r#"{{"type": "record", "name": "shop.Address", "fields": [{fields}]}}"#)
    };
    let street = r#"{"name": "street", "type": "string"}"#;
    register(&node, "shop.Address", "avro", &address(street)).await;
    let order = r#"{"type": "record", "name": "shop.Order", "fields": [
        {"name": "id", "type": "long"}, {"name": "ship_to", "type": "shop.Address"}]}"#;
    let id = register(&node, "orders", "avro", order).await;
    // A newer version of the referenced schema does not affect the registered one.
    let floor = r#"{"name": "floor", "type": "int", "default": 0}"#;
    let latest =
        register(&node, "shop.Address", "avro", &address(&[floor, street].join(","))).await;
    assert_eq!(latest.1, 2);

    let client = connect(&node);
    let producer = client.producer("/default/t").reliable();
    let producer = producer.schema(SchemaChoice::latest("orders")).open().await.expect("opened");
    let orders = producer.typed::<Order>();
    let order = Order { id: 7, ship_to: Address { street: "Main".into() } };
    orders.send(&order).await.expect("stored");
    let consumer = client.consumer("/default/t", "s").start(Position::Earliest).subscribe();
    let consumer = within("the consumer", consumer).await.expect("subscribed").typed::<Order>();
    let message = within("a message", consumer.next()).await.expect("received");
    assert_eq!(message.message().payload(), &b"\x0e\x08Main"[..], "an Avro datum without a header");
    assert_eq!(message.value().expect("an order"), &order);
    let schema = message.schema().expect("the message has a schema");
    assert_eq!((schema.id(), schema.version(), schema.kind()), (id.0, id.1, "avro"));

    let producer = client.producer("/default/t").name("other");
    let producer = producer.schema(SchemaChoice::latest("orders")).open().await.expect("opened");
    let refused = producer.typed::<u32>().send(&7).await.expect_err("not an order").to_string();
    assert!(refused.contains("version 1 of schema `orders`"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_identifies_its_schema_and_is_decoded_with_it() {
    let node = Node::start();
    let list = r#"{"type": "array", "items": {"type": "integer"}}"#;
    let registered = register(&node, "orders", "json_schema", list).await;
    let client = connect(&node);
    let producer = client.producer("/default/t").reliable();
    let producer = producer.schema(SchemaChoice::latest("orders")).open().await.expect("opened");
    let lists = producer.typed::<Vec<u32>>();
    let consumer = client.consumer("/default/t", "s").start(Position::Earliest).subscribe();
    let consumer = within("the consumer", consumer).await.expect("subscribed");
    let consumer = consumer.typed::<Vec<u32>>();
    lists.send(&vec![1, 2]).await.expect("stored");
    let message = within("a message", consumer.next()).await.expect("received");
    assert_eq!(message.value().expect("a list"), &[1, 2]);
    let schema = message.schema().expect("the message has a schema");
    assert_eq!((schema.id(), schema.version()), registered);
    assert_eq!((schema.subject(), schema.kind()), ("orders", "json_schema"));
}
