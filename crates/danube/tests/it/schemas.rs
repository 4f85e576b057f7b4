//! Tests schemas through the CLI: registration, compatibility, enforcement, encoding and decoding.

mod payloads;
mod versions;
mod warnings;

use crate::harness::{Node, Run, danube};
use serde_json::{Value, json};
use std::path::Path;

/// Runs `danube ctl` against the node without checking the exit code.
fn ctl(node: &Node, line: &[&str]) -> Run {
    let endpoint = node.addresses().admin.clone();
    danube(&[&["ctl", "--endpoint", endpoint.as_str()], line].concat())
}

fn stdout_of(run: Run) -> String {
    assert_eq!(run.code, 0, "{run:?}");
    run.stdout
}

fn json_of(run: Run) -> Value {
    serde_json::from_str(&stdout_of(run)).expect("JSON")
}

fn write(dir: &Path, name: &str, text: &str) -> String {
    let path = dir.join(name);
    std::fs::write(&path, text).expect("can be written");
    path.to_str().expect("text").to_owned()
}

const ORDER: &str = r#"{"type":"record","name":"Order","fields":[
    {"name":"id","type":"long"},{"name":"note","type":["null","string"],"default":null}]}"#;

#[test]
fn a_schema_is_registered_checked_deleted_and_recorded_in_the_history() {
    let node = Node::start();
    let dir = tempfile::tempdir().expect("a directory");
    let first = write(dir.path(), "order.avsc", ORDER);
    let breaking = write(dir.path(), "bad.avsc", &ORDER.replace("long", "string"));
    let register = |file: &str| {
        ctl(
            &node,
            &[
                "schemas",
                "register",
                "orders",
                "--schema-type",
                "avro",
                "--file",
                file,
                "--tags",
                "shop",
            ],
        )
    };
    let text = stdout_of(register(&first));
    assert!(text.contains("Version: 1") && text.contains("Fingerprint: sha256:"), "{text}");
    let again = register(&first);
    assert!(again.stderr.contains("equivalent to version 1"), "{again:?}");

    let refused = register(&breaking);
    assert_eq!(refused.code, 1, "{refused:?}");
    assert!(refused.stderr.contains("Order.id"), "{refused:?}");
    let check = |file: &str, more: &[&str]| {
        let line = ["schemas", "check", "orders", "--schema-type", "avro", "--file", file];
        ctl(&node, &[&line, more].concat())
    };
    let result = check(&breaking, &[]);
    assert_eq!(result.code, 1, "{result:?}");
    for part in [
        "INCOMPATIBLE: orders (version 1), mode backward",
        "Order.id",
        "- long",
        "+ string",
        "cannot read what was written",
    ] {
        assert!(result.stdout.contains(part), "{part}: {}", result.stdout);
    }
    let result = check(&breaking, &["--output", "json"]);
    assert_eq!(result.code, 1);
    let result: Value = serde_json::from_str(&result.stdout).expect("JSON");
    assert_eq!(
        (&result["compatible"], &result["breaks"][0]["version"]),
        (&json!(false), &json!(1))
    );
    assert_eq!(check(&breaking, &["--mode", "none"]).code, 0);
    assert_eq!(check(&first, &[]).code, 0);

    stdout_of(ctl(&node, &["schemas", "set-compatibility", "orders", "--mode", "full"]));
    let compatibility =
        json_of(ctl(&node, &["schemas", "get-compatibility", "orders", "--output", "json"]));
    assert_eq!(
        (&compatibility["compatibility_mode"], &compatibility["json_level"]),
        (&json!("full"), &json!("lenient"))
    );
    let got = json_of(ctl(&node, &["schemas", "get", "--subject", "orders", "--output", "json"]));
    assert_eq!(got["definition"], ORDER);
    let by_id = ctl(&node, &["schemas", "get", "--id", &got["schema_id"].to_string()]);
    assert!(stdout_of(by_id).contains("\"name\":\"Order\""));
    assert!(stdout_of(ctl(&node, &["schemas", "versions", "orders"])).contains("danube-ctl"));
    let listed = stdout_of(ctl(&node, &["schemas", "list-subjects"]));
    assert!(
        listed.contains("orders") && listed.contains("full") && listed.contains("shop"),
        "{listed}"
    );

    let delete = ["schemas", "delete", "orders", "--version", "1"];
    assert_eq!(ctl(&node, &delete).code, 2, "not without --confirm");
    stdout_of(ctl(&node, &[&delete[..], &["--confirm"]].concat()));
    assert_eq!(ctl(&node, &["schemas", "versions", "orders"]).code, 1);
    let history = json_of(ctl(&node, &["schemas", "history", "orders", "--output", "json"]));
    let events: Vec<&str> = history
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|line| line["event"].as_str())
        .collect();
    assert_eq!(events, ["registered", "compatibility_set", "deleted"]);
}

#[test]
fn schema_enforcement_is_reported_and_survives_a_restart() {
    let mut node = Node::start();
    let dir = tempfile::tempdir().expect("a directory");
    let file = write(dir.path(), "order.avsc", ORDER);
    let topic = "/default/orders";
    stdout_of(ctl(
        &node,
        &["schemas", "register", "orders", "--schema-type", "avro", "--file", &file],
    ));
    let absent = ctl(&node, &["topics", "create", topic, "--schema-subject", "none"]);
    assert_eq!(absent.code, 1);
    assert!(absent.stderr.contains("not found"), "{absent:?}");
    stdout_of(ctl(&node, &["topics", "create", topic, "--dispatch-strategy", "reliable"]));
    assert_eq!(ctl(&node, &["topics", "get-schema-config", topic]).code, 1);
    assert_eq!(ctl(&node, &["topics", "set-validation-policy", topic, "--policy", "warn"]).code, 1);
    stdout_of(ctl(
        &node,
        &[
            "topics",
            "configure-schema",
            topic,
            "--subject",
            "orders",
            "--validation-policy",
            "enforce",
            "--enable-payload-validation",
        ],
    ));
    node.terminate();
    node.restart();
    let config = json_of(ctl(&node, &["topics", "get-schema-config", topic, "--output", "json"]));
    assert_eq!(config["validation_policy"], "enforce");
    assert_eq!(config["enable_payload_validation"], true);
    let described = stdout_of(ctl(&node, &["topics", "describe", topic]));
    for line in [
        "Schema: orders",
        "Schema Type: avro",
        "Compatibility: backward",
        "Validation: enforce, payload validation on",
    ] {
        assert!(described.contains(line), "{line}: {described}");
    }
    let bare = danube(&["produce", "-s", &node.addresses().broker, "-t", topic, "-m", "x"]);
    assert_eq!(bare.code, 1, "{bare:?}");
    assert!(bare.stderr.contains("no schema_id") && bare.stderr.contains("orders"), "{bare:?}");
    stdout_of(ctl(&node, &["topics", "set-validation-policy", topic, "--policy", "none"]));
    stdout_of(danube(&["produce", "-s", &node.addresses().broker, "-t", topic, "-m", "x"]));
    let history = stdout_of(ctl(&node, &["schemas", "history", "--topic", topic]));
    assert_eq!(history.matches("configured").count(), 2, "{history}");
}

#[test]
fn json_lines_are_encoded_on_produce_and_decoded_on_consume() {
    let node = Node::start();
    let dir = tempfile::tempdir().expect("a directory");
    let avsc = write(dir.path(), "order.avsc", ORDER);
    let proto = write(
        dir.path(),
        "order.proto",
        "syntax = \"proto3\"; message Order { int64 id = 1; string note = 2; }",
    );
    let lines = write(dir.path(), "orders.jsonl", "{\"id\":1}\n\n{\"id\":2,\"note\":\"größe\"}\n");
    let wrong = write(dir.path(), "wrong.jsonl", "{\"id\":1}\n{\"id\":\"two\",\"note\":[]}\n");
    let broker = node.addresses().broker.clone();
    for (kind, definition, second) in [
        ("avro", &avsc, json!({"id": 2, "note": "größe"})),
        ("protobuf", &proto, json!({"id": "2", "note": "größe"})),
    ] {
        let topic = format!("/default/{kind}");
        let produce = |file: &str| {
            danube(&[
                "produce",
                "-s",
                &broker,
                "-t",
                &topic,
                "--reliable",
                "-i",
                "0",
                "--schema-subject",
                kind,
                "--schema-file",
                definition,
                "--schema-type",
                kind,
                "-f",
                file,
            ])
        };
        let refused = produce(&wrong);
        assert_eq!(refused.code, 2, "{refused:?}");
        assert!(refused.stderr.contains("line 2"), "{refused:?}");
        let consume = |more: &[&str]| {
            let line = [
                "consume",
                "-s",
                &broker,
                "-t",
                &topic,
                "--count",
                "2",
                "--timeout",
                "20",
                "--output",
                "json",
            ];
            danube(&[&line, more].concat())
        };
        stdout_of(ctl(&node, &["topics", "create", &topic, "--dispatch-strategy", "reliable"]));
        let endpoint = node.addresses().admin.clone();
        let consumer = std::thread::spawn({
            let broker = broker.clone();
            let topic = topic.clone();
            move || {
                danube(&[
                    "consume",
                    "-s",
                    &broker,
                    "-t",
                    &topic,
                    "-m",
                    "live",
                    "--count",
                    "2",
                    "--timeout",
                    "60",
                    "--output",
                    "json",
                ])
            }
        });
        while !danube(&["ctl", "--endpoint", &endpoint, "topics", "subscriptions", &topic])
            .stdout
            .contains("live")
        {}
        stdout_of(produce(&lines));
        let received = stdout_of(consumer.join().expect("does not panic"));
        let received: Vec<Value> =
            received.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
        assert_eq!(received[1]["payload"], second, "{received:?}");
        assert_eq!(
            (&received[1]["encoding"], &received[1]["schema_version"]),
            (&json!(kind), &json!(1))
        );
        let peeked = json_of(ctl(&node, &["topics", "peek", &topic, "--output", "json"]));
        assert_eq!((&peeked[1]["payload"], &peeked[1]["encoding"]), (&second, &json!(kind)));
        // With --no-decode, the payload is the encoded bytes and not JSON.
        stdout_of(ctl(&node, &["topics", "seek", &topic, "-s", "live", "--to", "earliest"]));
        let raw = stdout_of(consume(&["-m", "live", "--no-decode"]));
        assert!(!raw.contains("\"encoding\":\"avro\"") && !raw.contains("\"note\""), "{raw}");
        assert_eq!(
            danube(&[
                "produce",
                "-s",
                &broker,
                "-t",
                &topic,
                "-m",
                "{\"id\":3}",
                "--schema-subject",
                kind,
                "--schema-min-version",
                "2"
            ])
            .code,
            1
        );
        stdout_of(danube(&[
            "produce",
            "-s",
            &broker,
            "-t",
            &topic,
            "-m",
            "{\"id\":3}",
            "--schema-subject",
            kind,
            "--schema-version",
            "1",
        ]));
    }
}
