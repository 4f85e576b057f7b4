//! The CLI and the SDK encode and validate payloads with the producer's schema, and `peek` and
//! `consume` decode them.

use crate::harness::{Node, Run, danube};
use danube_sdk::{Client, Error, FaultKind, NewMessage, SchemaChoice};
use serde_json::{Value, json};

const PAYMENT: &str = r#"{"type": "record", "name": "Payment", "fields": [
    {"name": "amount", "type": {"type": "bytes", "logicalType": "decimal", "precision": 8, "scale": 2}},
    {"name": "day", "type": ["null", {"type": "int", "logicalType": "date"}]}]}"#;
const ORDER: &str = r#"{"type": "object", "required": ["id"]}"#;
const TOPIC: &str = "/default/t";

fn ctl(node: &Node, line: &[&str]) -> Run {
    danube(&[&["ctl", "--endpoint", node.addresses().admin.as_str()], line].concat())
}

fn produce(node: &Node, more: &[&str]) -> Run {
    let broker = node.addresses().broker.clone();
    let line = ["produce", "-s", &broker, "-t", TOPIC, "-i", "0", "--schema-subject", "s"];
    danube(&[&line, more].concat())
}

#[track_caller]
fn succeeds(run: Run) -> Run {
    assert_eq!(run.code, 0, "{run:?}");
    run
}

#[track_caller]
fn is_refused(run: &Run, reason: &str) {
    assert!(run.code == 2 && run.stderr.contains(reason), "{run:?}");
}

/// Starts a broker whose topic enforces subject `s`, without payload validation.
fn enforcing(kind: &str, definition: &str) -> Node {
    let node = Node::start();
    succeeds(ctl(
        &node,
        &["schemas", "register", "s", "--schema-type", kind, "--schema", definition],
    ));
    succeeds(ctl(&node, &["topics", "create", TOPIC, "--intent", "event_stream"]));
    succeeds(ctl(&node, &["topics", "create-subscription", TOPIC, "--subscription", "reader"]));
    let enforce =
        ["topics", "configure-schema", TOPIC, "--subject", "s", "--validation-policy", "enforce"];
    let configured = succeeds(ctl(&node, &enforce));
    assert!(configured.stderr.contains("without payload validation"), "{configured:?}");
    node
}

fn peeked(node: &Node, more: &[&str]) -> Vec<Value> {
    let run = succeeds(ctl(node, &[&["topics", "peek", TOPIC, "--output", "json"], more].concat()));
    let messages: Vec<Value> = serde_json::from_str(&run.stdout).expect("JSON");
    messages.iter().map(|message| message["payload"].clone()).collect()
}

#[test]
fn logical_types_are_typed_and_shown_in_their_natural_form() {
    let node = enforcing("avro", PAYMENT);
    let natural = json!({"amount": "12.50", "day": "1970-01-03"});
    let spec = json!({"amount": "\u{4}â", "day": {"int": 2}});
    succeeds(produce(&node, &["-m", &natural.to_string()]));
    succeeds(produce(&node, &["-m", &spec.to_string(), "--avro-json", "spec"]));
    succeeds(ctl(&node, &["topics", "publish", TOPIC, "-m", r#"{"amount": 12.5, "day": 2}"#]));
    let too_fine = r#"{"amount": "12.505", "day": null}"#;
    is_refused(&produce(&node, &["-m", too_fine]), "after the point");
    is_refused(&ctl(&node, &["topics", "publish", TOPIC, "-m", too_fine]), "after the point");

    assert_eq!(peeked(&node, &[]), vec![natural.clone(); 3]);
    assert_eq!(peeked(&node, &["--avro-json", "spec"]), vec![spec; 3]);
    let broker = node.addresses().broker.clone();
    let consumed = |more: &[&str]| {
        let line = [
            "consume", "-s", &broker, "-t", TOPIC, "-m", "reader", "--count", "1", "--output",
            "json",
        ];
        let run = succeeds(danube(&[&line, more].concat()));
        serde_json::from_str::<Value>(&run.stdout).expect("JSON")["payload"].clone()
    };
    assert_eq!(consumed(&[]), natural);
    assert_eq!(consumed(&["--avro-json", "underlying"]), json!({"amount": "\u{4}â", "day": 2}));
}

#[test]
fn the_command_line_checks_a_payload_against_the_schema_that_it_names() {
    let node = enforcing("json_schema", ORDER);
    for wire in ["native", "compatible"] {
        is_refused(&produce(&node, &["--wire", wire, "-m", "not even json"]), "is not JSON");
        is_refused(&produce(&node, &["--wire", wire, "-m", "{}"]), "required");
    }
    is_refused(&ctl(&node, &["topics", "publish", TOPIC, "-m", "{}"]), "required");
    assert_eq!(peeked(&node, &[]), Vec::<Value>::new());

    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("orders.jsonl");
    std::fs::write(&file, "\u{FEFF}{\"id\": 1}\r  \r{\"id\": 2}\r").expect("written");
    succeeds(produce(&node, &["-f", file.to_str().expect("text")]));
    succeeds(produce(&node, &["--no-validate", "-m", "on purpose"]));
    assert_eq!(peeked(&node, &[]), [r#"{"id": 1}"#, r#"{"id": 2}"#, "on purpose"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sdk_checks_a_payload_against_the_schema_that_it_names() {
    let node = enforcing("json_schema", ORDER);
    let client = Client::builder(node.addresses().broker.clone()).build().expect("a client");
    let builder = || client.producer(TOPIC).schema(SchemaChoice::latest("s"));
    let producer = builder().open().await.expect("opened");
    let batch = [r#"{"id": 1}"#, "{}", r#"{"id": 2}"#].map(NewMessage::new);
    for error in [
        producer.send("not even json", None).await.err(),
        producer.enqueue(NewMessage::new("{}")).await.err(),
        producer.enqueue_all(batch).await.err(),
    ] {
        assert!(
            matches!(error, Some(Error::Refused { kind: FaultKind::Invalid, .. })),
            "{error:?}"
        );
    }
    producer.close().await.expect("closed");
    let unchecked = builder().validate_payloads(false).open().await.expect("opened");
    unchecked.send("on purpose", None).await.expect("stored");
    assert_eq!(peeked(&node, &[]), [r#"{"id": 1}"#, "on purpose"]);
}

#[test]
fn apply_warns_of_enforce_without_payload_validation() {
    let node = enforcing("json_schema", ORDER);
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("manifest.yaml");
    for (payload_validation, warnings) in [(false, 2), (true, 0)] {
        let schema = json!(
            {"subject": "s", "validation": "enforce", "payload_validation": payload_validation}
        );
        let manifest = json!({
        "topics": [{"name": "/default/new", "intent": "event_stream", "schema": schema}],
        "templates": [
            {"pattern": "/default/jobs/*", "intent": "event_stream", "schema": schema}
        ]});
        std::fs::write(&file, manifest.to_string()).expect("written");
        let run = succeeds(ctl(&node, &["apply", "-f", file.to_str().expect("text")]));
        assert_eq!(run.stdout.matches("without payload validation").count(), warnings, "{run:?}");
    }
}
