//! Limits on routing keys and attributes: new messages that exceed them are rejected on both
//! protocols, and stored ones keep working.

use super::interfaces::{Browser, Direct, Mcp, ctl, object, operation, start_broker};
use crate::wire::{Wire, message, nack, receive, within};
use danube_core::{Epoch, ProducerId, WalSyncMode};
use danube_sdk::{Client, NewMessage};
use danube_store::disk::OsDisk;
use danube_store::started::StartMarker;
use danube_store::{Store, StoreOptions};
use danube_wire::limit::{ATTRIBUTE_VALUE_LEN_MAX, ROUTING_KEY_LEN_MAX};
use danube_wire::proto::danube::StreamMessage;
use serde_json::json;
use std::path::Path;
use tonic::Code;

const JOBS: &str = "/default/jobs";
const DEAD_LETTERS: &str = "/default/jobs-dlq";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_over_the_limit_is_rejected_on_both_protocols() {
    let node = start_broker(&[]);
    let direct = Direct::connect(&node);
    direct.run_ok("topics_create", json!({"topic": JOBS, "intent": "task_queue"})).await;
    let longest = "k".repeat(ROUTING_KEY_LEN_MAX);
    let limit = format!("at most {ROUTING_KEY_LEN_MAX}");
    let too_long = format!("{longest}k");

    let mut wire = Wire::connect(&node.addresses().broker).await;
    let id = wire.create_producer(JOBS, "p").await.expect("a producer");
    let keyed = |key: &str| StreamMessage {
        routing_key: Some(key.into()),
        ..message(JOBS, id, "p", vec![1])
    };
    let status = wire.send(keyed(&too_long)).await.expect_err("too long");
    assert!(
        status.code() == Code::InvalidArgument && status.message().contains(&limit),
        "{status}"
    );
    wire.send(keyed(&longest)).await.expect("within the limit");

    let client = Client::connect(&node.addresses().broker).await.expect("connected");
    let producer = client.producer(JOBS).open().await.expect("opened");
    let error =
        producer.send_message(NewMessage::new("x").key(&too_long)).await.expect_err("too long");
    assert!(error.to_string().contains(&limit), "{error}");
    producer.send_message(NewMessage::new("x").key(&longest)).await.expect("within the limit");

    let run = ctl(&node, &["topics", "publish", JOBS, "-m", "x", "-k", &too_long]);
    assert!(run.code == 1 && run.stderr.contains(&limit), "{run:?}");
    let stored = direct.run_ok("topics_peek", json!({"topic": JOBS})).await.data;
    assert_eq!(stored.as_array().map(Vec::len), Some(2));
}

/// Appends `message` to the log of a stopped broker, as a version without the limits stored it.
fn store_unchecked(log: &Path, producer: ProducerId, message: &StreamMessage) {
    let started = StartMarker::read(&OsDisk, log).expect("readable").expect("it ran before");
    let store = Store::open(StoreOptions::new(log, started.incarnation), &mut |_| {});
    let store = store.expect("the broker has stopped");
    let topic = store.topic(producer.topic().expect("a producer's id has its topic"), Epoch(1));
    let (done, appended) = std::sync::mpsc::sync_channel(1);
    let record = danube_wire::record::encode(producer, message);
    topic.append(vec![record], WalSyncMode::FsyncBatch, move |result| drop(done.send(result)));
    appended.recv().expect("it is answered").expect("the append completes");
    store.close().expect("closed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stored_message_over_the_limits_is_shown_delivered_dead_lettered_and_replayed() {
    let mut node = start_broker(&[]);
    let direct = Direct::connect(&node);
    direct.run_ok("topics_create", json!({"topic": JOBS, "intent": "task_queue"})).await;
    let subscription = json!({"topic": JOBS, "subscription": "w", "type": "exclusive"});
    direct.run_ok("topics_create_subscription", subscription).await;
    let policy = json!({"topic": JOBS, "subscription": "w", "max_redelivery_count": 0});
    direct.run_ok("topics_set_failure_policy", policy).await;
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let id = wire.create_producer(JOBS, "p").await.expect("a producer");
    let key = "k".repeat(70_000);
    let value = "v".repeat(ATTRIBUTE_VALUE_LEN_MAX + 1);
    let mut old =
        StreamMessage { routing_key: Some(key.clone()), ..message(JOBS, id, "p", vec![1]) };
    old.attributes.insert("note".into(), value.clone());
    drop((wire, direct));
    assert!(node.terminate().success());
    store_unchecked(&node.data_dir().join("wal"), ProducerId(id), &old);
    node.restart();

    let direct = Direct::connect(&node);
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let consumer = wire.subscribe(JOBS, "w", "c").await.expect("subscribed");
    let mut stream = wire.receive(consumer).await.expect("a stream");
    nack(&mut wire, &receive(&mut stream).await, "w").await;
    let peek = async || direct.run_ok("topics_peek", json!({"topic": DEAD_LETTERS})).await;
    within("the dead letter", async { while peek().await.data == json!([]) {} }).await;

    let peeked = peek().await;
    assert!(peeked.text.len() < 4_096 && peeked.data[0]["routing_key"] == key.as_str());
    let run = ctl(&node, &["topics", "replay-dlq", DEAD_LETTERS, "--dry-run"]);
    assert!(run.stdout.contains("would replay 1 ") && run.stdout.len() < 4_096, "{}", run.stderr);
    let mut mcp = Mcp::start(&node, "--allow-destructive");
    let dry_run = object(json!({"topic": DEAD_LETTERS, "dry_run": true}));
    assert_eq!(mcp.call(operation("topics_replay_dlq"), &dry_run)["result"]["isError"], false);
    let browser = Browser::open(&node);
    for subpath in ["messages", "messages/0", "dead-letters", "dead-letters/0"] {
        assert_eq!(
            browser.get(&format!("/topics{DEAD_LETTERS}/{subpath}")).status,
            200,
            "{subpath}"
        );
    }

    direct.run_ok("topics_replay_dlq", json!({"topic": DEAD_LETTERS})).await;
    let replayed = receive(&mut stream).await;
    assert!(replayed.routing_key == Some(key) && replayed.attributes["note"] == value);
}
