//! Tests producers and consumers of different schema versions in the CLI, the SDK and the HTTP API,
//! and the warnings about input that is stored as it is given.

use super::{ctl, json_of, stdout_of};
use crate::harness::{Node, Run, address, command, danube};
use crate::puller::Puller;
use danube_sdk::{Client, Outcome, Position, ReaderVersion, SchemaChoice, Task, TaskResult};
use danube_wire::proto::queue::Nack;
use danube_wire::proto::queue::settlement::Action;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::Duration;

const FIRST: &str = r#"{"type":"record","name":"Order","fields":[
    {"name":"id","type":"int"},{"name":"name","type":"string"}]}"#;
const SECOND: &str = r#"{"type":"record","name":"Order","fields":[
    {"name":"id","type":"long"},{"name":"customer","type":"string","aliases":["name"]},
    {"name":"currency","type":"string","default":"EUR"}]}"#;
const THIRD: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}]}"#;
const OLD: &str = r#"{"id":1,"name":"Ann"}"#;
const NEW: &str = r#"{"id":2,"customer":"Bob"}"#;

#[derive(Debug, PartialEq, serde::Deserialize)]
struct Order {
    id: u64,
    customer: String,
    currency: String,
}

fn old_as_second() -> Value {
    json!({"id": 1, "customer": "Ann", "currency": "EUR"})
}

fn register(node: &Node, kind: &str, definition: &str) {
    let line = ["schemas", "register", "order", "--schema-type", kind, "--schema", definition];
    stdout_of(ctl(node, &line));
}

/// Starts a broker whose topic `orders` enforces the subject `order`, which has these versions.
fn start(kind: &str, versions: &[&str]) -> Node {
    let node = Node::start();
    for definition in versions {
        register(&node, kind, definition);
    }
    for line in [
        "topics create orders --intent task_queue",
        "topics configure-schema orders --subject order --validation-policy enforce",
    ] {
        stdout_of(run(&node, line));
    }
    node
}

fn run(node: &Node, line: &str) -> Run {
    ctl(node, &line.split_whitespace().collect::<Vec<_>>())
}

fn produce_lines(node: &Node, flags: &str, input: &str) -> Run {
    let mut child = command()
        .args(["produce", "-s", &node.addresses().broker])
        .args(flags.split_whitespace())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary was built for this test");
    child.stdin.take().expect("is piped").write_all(input.as_bytes()).expect("is open");
    child.wait_with_output().expect("ends").into()
}

fn payloads(run: &Run) -> Vec<Value> {
    assert_eq!(run.code, 0, "{run:?}");
    let documents = serde_json::Deserializer::from_str(&run.stdout).into_iter::<Value>();
    documents.map(|document| document.expect("JSON")["payload"].take()).collect()
}

fn post(node: &Node, path: &str, body: &Value) -> Value {
    let host = address(&node.addresses().http);
    let body = body.to_string();
    let mut stream = TcpStream::connect(host).expect("the broker listens");
    let head = format!("POST {path} HTTP/1.0\r\nhost: {host}\r\ncontent-type: application/json");
    write!(stream, "{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).expect("is open");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    serde_json::from_str(response.split_once("\r\n\r\n").expect("a body").1).expect("JSON")
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "`{part}` is not in: {text}");
}

#[test]
fn consume_reads_messages_as_the_reader_version() {
    let node = start("avro", &[FIRST, SECOND]);
    let produce = "produce -t orders --schema-subject order";
    stdout_of(run(&node, &format!("{produce} --schema-version 1 -m {OLD}")));
    stdout_of(run(&node, &format!("{produce} -m {NEW}")));
    let new = json!({"id": 2, "customer": "Bob", "currency": "EUR"});
    let consume = |flags: &str| {
        run(&node, &format!("consume -t orders --from earliest --count 2 -o json {flags}"))
    };
    assert_eq!(payloads(&consume(""))[0], json!({"id": 1, "name": "Ann"}));
    for flags in ["--reader-version 2", "--reader-version latest"] {
        assert_eq!(payloads(&consume(flags)), [old_as_second(), new.clone()]);
    }

    let older = consume("--reader-version 1");
    assert_eq!(payloads(&older)[0], json!({"id": 1, "name": "Ann"}));
    assert_contains(&older.stderr, "warning: a message of version 2 is shown undecoded");
    assert!(!older.stderr.contains("restart"), "{older:?}");

    let missing = consume("-m billing --reader-version 9");
    assert!(missing.code == 1 && missing.stdout.is_empty(), "{missing:?}");
    assert_contains(&missing.stderr, "--reader-version cannot be used");
    assert_eq!(payloads(&consume("-m billing --reader-version 2")), [old_as_second(), new]);
    for flags in ["--reader-version 0", "--reader-version new", "--reader-version 1 --no-decode"] {
        assert_eq!(consume(flags).code, 2, "{flags}");
    }
}

#[test]
fn consume_validates_json_against_the_reader_version_and_shows_it_unchanged() {
    let node = start("json_schema", &[r#"{"required":["id"]}"#, r#"{"default":{"id":0}}"#]);
    stdout_of(run(&node, "topics publish orders -m {}"));
    for (version, warns) in [(2, false), (1, true)] {
        let line = "consume -t orders --from earliest --count 1 -o json --reader-version";
        let consumed = run(&node, &format!("{line} {version}"));
        assert_eq!(payloads(&consumed), ["{}"]);
        assert_eq!(consumed.stderr.contains("warning"), warns, "{consumed:?}");
    }
}

#[test]
fn a_version_without_a_subject_is_one_of_the_topics_subject() {
    let node = start("avro", &[FIRST, SECOND]);
    stdout_of(run(&node, "topics create plain --intent task_queue"));
    let commands = ["produce -t", "topics publish", "tasks submit"];
    for policy in ["enforce", "warn"] {
        stdout_of(run(&node, &format!("topics set-validation-policy orders --policy {policy}")));
        for command in commands {
            stdout_of(run(&node, &format!("{command} orders --schema-version 1 -m {OLD}")));
        }
        stdout_of(run(&node, &format!("produce -t orders --schema-min-version 1 -m {NEW}")));
    }
    let stored = json_of(run(&node, "topics peek orders -o json"));
    let stored = stored.as_array().expect("a list");
    let versions: Vec<&Value> = stored.iter().map(|message| &message["schema_version"]).collect();
    assert_eq!(versions, [1, 1, 1, 2, 1, 1, 1, 2]);
    for message in stored {
        assert_eq!(message["encoding"], "avro");
        assert_eq!(message["attributes"].get("content-type"), None);
    }

    for command in commands {
        let refused = run(&node, &format!("{command} plain --schema-version 1 -m {OLD}"));
        assert_eq!(refused.code, 2, "{refused:?}");
        assert_contains(&refused.stderr, "name the subject with --schema-subject");
    }
    assert_eq!(json_of(run(&node, "topics peek plain -o json")), json!([]));
}

/// Publishes `message` to `orders` with version 1 of its subject, and makes it dead letter 0.
async fn dead_letter(node: &Node, message: &str) {
    for line in [
        "topics create-subscription orders -s workers",
        "topics set-failure-policy orders -s workers --max-redelivery-count 0",
        &format!("topics publish orders --schema-version 1 -m {message}"),
    ] {
        stdout_of(run(node, line));
    }
    let puller = Puller::connect(node).await;
    let leased = puller.take("/default/orders", 1).await;
    puller.settle(&leased, Action::Nack(Nack::default())).await.expect("is settled");
    while json_of(run(node, "topics peek orders-dlq -o json")) == json!([]) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn replay(node: &Node, payload: &str) -> Run {
    ctl(node, &["topics", "replay-dlq", "orders", "--offset", "0", "--again", "--payload", payload])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_payload_is_encoded_with_the_version_of_its_dead_letter() {
    let proto = r#"syntax = "proto3"; message Order { int32 id = 1; string name = 2; }"#;
    let edited = json!({"id": 3, "name": "Cy"});
    for (kind, versions, encoded) in [
        ("avro", &[FIRST, SECOND][..], "\u{6}\u{4}Cy"),
        ("protobuf", &[proto], "\u{8}\u{3}\u{12}\u{2}Cy"),
    ] {
        let node = start(kind, versions);
        dead_letter(&node, OLD).await;
        for policy in ["none", "enforce --enable-payload-validation"] {
            let line = format!("topics set-validation-policy orders --policy {policy}");
            stdout_of(run(&node, &line));
            stdout_of(replay(&node, &edited.to_string()));
            stdout_of(replay(&node, encoded));
            for (payload, why) in [(NEW, "does not fit version 1"), ("{id", "it is not JSON")] {
                let refused = replay(&node, payload);
                assert_eq!(refused.code, 1, "{refused:?}");
                assert_contains(&refused.stderr, why);
            }
        }
        let stored = run(&node, "topics peek orders --from offset:1 -o json");
        let mut stored = json_of(stored);
        let stored = stored.as_array_mut().expect("a list").iter_mut();
        let stored: Vec<Value> = stored.map(|message| message["payload"].take()).collect();
        assert_eq!(stored, vec![edited.clone(); 4], "{kind}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_payload_is_checked_as_a_published_one_is() {
    let node = start("json_schema", &[r#"{"required":["id"]}"#]);
    dead_letter(&node, OLD).await;
    stdout_of(replay(&node, NEW));
    assert_contains(&replay(&node, "{}").stderr, "does not fit version 1");
    stdout_of(run(&node, "topics set-validation-policy orders --policy warn"));
    stdout_of(replay(&node, "{}"));

    let node = start("avro", &[r#"{"type":"int","logicalType":"time-millis"}"#]);
    dead_letter(&node, "1000").await;
    assert_contains(&replay(&node, "123000000").stderr, "outside the 24 hours after midnight");
}

#[test]
fn consume_says_that_its_latest_version_is_outdated() {
    let node = start("avro", &[FIRST]);
    stdout_of(run(&node, &format!("topics publish orders -m {OLD}")));
    let mut consumer = command()
        .args(["consume", "-s", &node.addresses().broker])
        .args("-t orders --from earliest --count 2 -o json --reader-version latest".split(' '))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary was built for this test");
    let mut output = BufReader::new(consumer.stdout.take().expect("is piped"));
    output.read_line(&mut String::new()).expect("the first message");
    register(&node, "avro", SECOND);
    stdout_of(run(&node, &format!("topics publish orders -m {NEW}")));
    let consumed: Run = consumer.wait_with_output().expect("ends").into();
    assert_contains(&consumed.stderr, "`latest` was fixed at version 1 when");
    assert_contains(&consumed.stderr, "a restart takes the newer version");
}

#[test]
fn a_refusal_on_the_command_line_names_the_older_version_that_fits() {
    let node = start("avro", &[FIRST, SECOND, THIRD]);
    stdout_of(run(&node, "schemas delete order --version 2 --confirm"));
    let flags = "-t orders --schema-subject order";
    for refused in [
        run(&node, &format!("produce {flags} -m {OLD}")),
        produce_lines(&node, flags, OLD),
        run(&node, &format!("topics publish orders -m {OLD}")),
        run(&node, &format!("tasks submit orders --task-name a -m {OLD}")),
    ] {
        assert_eq!(refused.code, 2, "{refused:?}");
        assert_contains(&refused.stderr, "it fits version 1");
        assert_contains(&refused.stderr, "--schema-version 1");
    }
    for line in [
        format!("produce {flags} -m {NEW}"),
        format!("produce {flags} --schema-version 3 -m {OLD}"),
        format!("produce {flags} --schema-min-version 2 -m {OLD}"),
        format!("topics publish orders --schema-subject order --schema-version 3 -m {OLD}"),
    ] {
        let refused = run(&node, &line);
        assert!(refused.code == 2 && !refused.stderr.contains("it fits"), "{line}: {refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sdk_reads_as_the_reader_version_and_names_the_options() {
    let node = start("avro", &[FIRST, SECOND]);
    let client = Client::builder(node.addresses().broker.clone()).build().expect("a client");
    let open = async |choice| {
        client.producer("orders").schema(choice).open().await.expect("opens").typed::<Value>()
    };
    let old: Value = serde_json::from_str(OLD).expect("JSON");
    let latest = open(SchemaChoice::latest("order")).await;
    let pinned = open(SchemaChoice::version("order", 1)).await;
    let hint = r#"it fits version 1, which `SchemaChoice::version("order", 1)` selects"#;
    assert_contains(&latest.send(&old).await.expect_err("is refused").to_string(), hint);
    let encoded = latest.untyped().send(b"\x02\x06Ann", None).await;
    assert_contains(&encoded.expect_err("is refused").to_string(), hint);
    let at_least = open(SchemaChoice::at_least("order", 2)).await;
    assert!(!at_least.send(&old).await.expect_err("is refused").to_string().contains("it fits"));
    let id = pinned.send(&old).await.expect("is stored");

    let consumer = |name| client.consumer("orders", name).start(Position::Earliest);
    let plain = consumer("plain").subscribe().await.expect("subscribes").typed::<Order>();
    let error = plain.next().await.expect("arrives").into_value().expect_err("does not fit");
    assert_contains(&error.to_string(), "set `ConsumerBuilder::reader_version`");

    let expected = Order { id: 1, customer: "Ann".to_owned(), currency: "EUR".to_owned() };
    let newest = consumer("newest").reader_version(ReaderVersion::Latest).subscribe().await;
    let newest = newest.expect("subscribes").typed::<Order>();
    assert_eq!(newest.next().await.expect("arrives").value().expect("fits"), &expected);
    register(&node, "avro", THIRD);
    pinned.send(&old).await.expect("is stored");
    assert_eq!(newest.next().await.expect("arrives").value().expect("stays 2"), &expected);
    let third = open(SchemaChoice::latest("order")).await;
    third.send(&json!({"id": 3})).await.expect("is stored");
    let error = newest.next().await.expect("arrives").into_value().expect_err("has no customer");
    assert_contains(&error.to_string(), "`ReaderVersion::Latest` was fixed at version 2 when");
    assert_contains(&error.to_string(), "a restart takes the newer version");

    let missing = consumer("missing").reader_version(9).subscribe().await;
    let missing = missing.expect("subscribes").typed::<Order>();
    let error = missing.next().await.expect("arrives").into_value().expect_err("no such version");
    assert_contains(&error.to_string(), "version 9");

    let builder = client.worker("orders", "workers");
    let builder = builder.consumer(|consumer| consumer.start(Position::Earliest).reader_version(2));
    let worker = builder.start(|task: Task| async move {
        task.set_result(TaskResult::json(&task.value::<Value>().await?)?);
        Ok(Outcome::Done)
    });
    let _worker = worker.await.expect("starts");
    let result = client.result(&id, Duration::from_secs(600)).await.expect("succeeds");
    assert_eq!(result.expect("is set").parse_json::<Value>().expect("JSON"), old_as_second());
}

#[test]
fn the_http_api_decodes_with_a_reader_version() {
    let node = start("avro", &[FIRST, SECOND]);
    let id = json_of(run(&node, "schemas get --subject order -o json"))["schema_id"].take();
    let request = |reader: Value| {
        let inputs = json!([{"text": "\u{2}\u{6}Ann"}, {"text": "\u{2}"}]);
        json!({"schema_id": id, "schema_version": 1, "reader_version": reader, "payloads": inputs})
    };
    for reader in [json!(2), json!("latest")] {
        let mut only_first = request(reader);
        only_first["payloads"].as_array_mut().expect("a list").pop();
        let results = json!([{"text": old_as_second().to_string()}]);
        let expected = json!({"type": "avro", "reader_version": 2, "results": results});
        assert_eq!(post(&node, "/v1/decode", &only_first), expected);
    }
    let mut torn = request(json!(2));
    torn["payloads"].as_array_mut().expect("a list").reverse();
    let refusal = post(&node, "/v1/decode", &torn)["results"][0]["error"].to_string();
    assert_contains(&refusal, "version 1 cannot be read as version 2");
    assert_eq!(post(&node, "/v1/decode", &request(Value::Null)).get("reader_version"), None);
    for (path, reader, expected) in [
        ("/v1/decode", json!(9), "no version `9`"),
        ("/v1/decode", json!(0), "or `latest`"),
        ("/v1/decode", json!("newest"), "or `latest`"),
        ("/v1/encode", json!(2), "only for `/v1/decode`"),
    ] {
        assert_contains(&post(&node, path, &request(reader)).to_string(), expected);
    }
}

#[test]
fn a_value_outside_its_logical_range_is_stored_with_a_warning() {
    let node = start("avro", &[r#"{"type":"int","logicalType":"time-millis"}"#]);
    let warning = "`123000000` is outside the 24 hours after midnight";
    let flags = "-t orders --schema-subject order";
    for (value, warns) in [("123000000", true), ("1000", false)] {
        for sent in [
            run(&node, &format!("produce {flags} -m {value}")),
            produce_lines(&node, flags, &format!("{value}\n{value}\n")),
            run(&node, &format!("topics publish orders -m {value}")),
            run(&node, &format!("tasks submit orders -m {value}")),
            run(&node, &format!("tasks submit orders --task-name n{value} -m {value}")),
            run(&node, &format!("tasks signal orders@name:s{value} go --start {value}")),
        ] {
            assert_eq!(sent.code, 0, "{sent:?}");
            assert_eq!(sent.stderr.matches(warning).count(), usize::from(warns), "{sent:?}");
        }
    }
    let stored = run(&node, "consume -t orders --from earliest --count 7 -o json");
    assert_eq!(payloads(&stored), vec![json!(123_000_000); 7]);

    let id = json_of(run(&node, "schemas get --subject order -o json"))["schema_id"].take();
    let encode = |text: &str| {
        let request = json!({"schema_id": id, "payloads": [{"text": text}]});
        post(&node, "/v1/encode", &request)
    };
    assert_eq!(encode("1"), json!({"type": "avro", "results": [{"text": "\u{2}"}]}));
    let outside = encode("123000000");
    // The TypeScript package of 0.3.0 publishes every field of a result.
    assert_eq!(outside["results"], json!([{"base64": "gNOmdQ=="}]));
    assert_contains(outside["warning"].as_str().expect("is present"), warning);
}

#[test]
fn input_with_cr_line_ends_stays_one_message_and_gets_a_warning() {
    let node = start("json_schema", &["{}"]);
    let string = "schemas register text --schema-type string --schema text";
    for line in [string, "topics create lines --intent task_queue"] {
        stdout_of(run(&node, line));
    }
    for (flags, input, count, warns) in [
        ("-t lines", "one\rtwo\rthree\r", 1, true),
        ("-t lines", "a\nb\rc\nd\re\n", 3, true),
        ("-t lines --schema-subject text", "one\rtwo", 1, true),
        ("-t orders --schema-subject order --no-validate", "1\r2\r", 1, true),
        ("-t orders --schema-subject order", "1\r2\r", 2, false),
        ("-t lines", "one\r\ntwo\r\n", 2, false),
    ] {
        let sent = produce_lines(&node, flags, input);
        assert_eq!((sent.code, sent.stdout.lines().count()), (0, count), "{input:?}: {sent:?}");
        assert_eq!(sent.stderr.matches("carriage return").count(), usize::from(warns), "{sent:?}");
    }
    let first = run(&node, "consume -t lines --from earliest --count 1 -o json");
    assert_eq!(payloads(&first), ["one\rtwo\rthree\r"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_roles_producer_and_consumer_leave_no_denial_in_the_audit_log() {
    let node = Node::start_with(&["--auth-mode", "auto-tls"]);
    let file = |name: &str| node.data_dir().join("tls").join(name).display().to_string();
    let ca = file("ca.pem");
    let run_with = |token: &str, line: &str| {
        let mut words = vec!["ctl", "--endpoint", &node.addresses().broker];
        words.extend(["--ca", &ca, "--token", token.trim()]);
        words.extend(line.split_whitespace());
        danube(&words)
    };
    let admin = std::fs::read_to_string(file("bootstrap_admin.token")).expect("is generated");
    let as_admin = |line: &str| stdout_of(run_with(&admin, line));
    for definition in [FIRST, SECOND] {
        let definition: String = definition.split_whitespace().collect();
        as_admin(&format!("schemas register order --schema-type avro --schema {definition}"));
    }
    as_admin("topics create orders --intent task_queue");
    as_admin("topics configure-schema orders --subject order --validation-policy enforce");
    let token_of = |role: &str| {
        as_admin(&format!(
            "security bindings create {role} --principal-type service_account --principal-name \
             {role} --roles {role} --scope namespace --resource default"
        ));
        as_admin(&format!("security tokens issue --subject {role}"))
    };
    let producer = token_of("producer");
    let consumer = token_of("consumer");

    for command in
        ["produce -t orders --schema-subject order", "topics publish orders", "tasks submit orders"]
    {
        stdout_of(run_with(&producer, &format!("{command} -m {NEW}")));
        let refused = run_with(&producer, &format!("{command} -m {OLD}"));
        assert_contains(&refused.stderr, "it fits version 1");
    }
    let line = "consume -t orders -m workers --from earliest -l 3 -o json --reader-version latest";
    assert_eq!(payloads(&run_with(&consumer, line))[2]["currency"], "EUR");

    let client = |token: &str| {
        let builder = Client::builder(node.addresses().broker.clone()).token(token.trim());
        builder.ca(std::fs::read(&ca).expect("is generated")).build().expect("a client")
    };
    let pinned = client(&producer).producer("orders").schema(SchemaChoice::version("order", 1));
    let pinned = pinned.open().await.expect("opens").typed::<Value>();
    pinned.send(&serde_json::from_str(OLD).expect("JSON")).await.expect("is stored");
    let reader = client(&consumer).consumer("orders", "workers").reader_version(2);
    let reader = reader.subscribe().await.expect("subscribes").typed::<Value>();
    assert_eq!(reader.next().await.expect("arrives").value().expect("fits"), &old_as_second());
    stdout_of(run_with(&producer, &format!("produce -t orders --schema-version 1 -m {OLD}")));

    // The log is written in order, so any earlier denial is there once this one is.
    assert_eq!(run_with(&consumer, "namespaces create other").code, 1);
    let denials = loop {
        let log = as_admin("security audit tail -n 500");
        let denials: Vec<String> =
            log.lines().filter(|line| line.contains("denied")).map(str::to_owned).collect();
        if denials.iter().any(|line| line.contains("CreateNamespace")) {
            break denials;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert_eq!(denials.len(), 1, "{denials:?}");

    for flag in ["", "--dry-run", "--confirm"] {
        let denied = run_with(&producer, &format!("schemas delete order --version 1 {flag}"));
        assert_eq!(denied.code, 1, "{denied:?}");
        assert_contains(&denied.stderr, "lacks ManageSchema");
    }
}
