//! Tests behaviour that scripts written for release 7d52b48 rely on and that the recorded interface
//! does not cover: output values and the effects of flags.

use crate::harness::{Node, address, command, danube, danube_ok, danube_with};
use crate::recorder::mcp::Server;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Stdio;

fn ctl<'a>(node: &'a Node, line: &'a str) -> Vec<&'a str> {
    ["ctl", "--endpoint", &node.addresses().admin].into_iter().chain(line.split(' ')).collect()
}

fn json_of(arguments: &[&str]) -> Value {
    serde_json::from_str(&danube_ok(arguments)).expect("one JSON document")
}

fn mcp(node: &Node, flags: &[&str]) -> Server {
    let mut command = command();
    command.args(["mcp", "--endpoint", &node.addresses().admin]).args(flags);
    Server::start(command)
}

fn call(server: &mut Server, name: &str, arguments: Value) -> Value {
    server.call("tools/call", json!({"name": name, "arguments": arguments}))
}

#[test]
fn messages_have_key_and_producer_under_both_names() {
    let node = Node::start();
    let at = &node.addresses().broker;
    danube_ok(&ctl(&node, "topics create jobs --intent task_queue"));
    danube_ok(&["produce", "-s", at, "-t", "/default/jobs", "-m", "x", "-k", "k1", "-n", "p1"]);
    let peeked = json_of(&ctl(&node, "topics peek jobs -o json"))[0].take();
    let consumed = json_of(&["consume", "-s", at, "-t", "/default/jobs", "-l", "1", "-o", "json"]);
    for message in [peeked, consumed] {
        let names = ["key", "routing_key", "producer", "producer_name"];
        assert_eq!(names.map(|name| message[name].clone()), ["k1", "k1", "p1", "p1"]);
    }
}

#[test]
fn bench_topics_publishes_every_round_to_every_topic() {
    let node = Node::start();
    for wire in ["native", "compatible"] {
        let at = &node.addresses().broker;
        let flags = ["--topics=3", "--rounds=4", "--warm-up=0", "--output=json", "--wire", wire];
        let report = json_of(&[&["bench", "topics", "-s", at], &flags[..]].concat());
        assert_eq!((&report["name"], &report["messages"]), (&json!("topics"), &json!(12)));
        assert!(report["setup_seconds"].is_number(), "{report}");
    }
}

#[test]
fn a_script_can_delete_a_dead_letter_topic_already_deleted_with_its_topic() {
    let node = Node::start();
    danube_ok(&ctl(&node, "topics create jobs --intent task_queue"));
    danube_ok(&ctl(&node, "topics delete jobs"));
    assert!(!danube_ok(&ctl(&node, "topics list")).contains("jobs"));
    danube_ok(&ctl(&node, "topics delete jobs-dlq"));
    for line in ["topics delete jobs-dlq", "topics delete typo-dlq"] {
        assert_eq!(danube(&ctl(&node, line)).code, 1, "{line}");
    }
}

#[test]
fn earlier_tool_and_argument_names_can_be_called() {
    let node = Node::start();
    let mut server = mcp(&node, &["--allow-destructive"]);
    let manifest =
        "topics: [{name: /default/jobs, intent: task_queue, subscriptions: [{name: w}]}]";
    for (tool, arguments, field) in [
        ("apply_manifest", json!({"manifest": manifest}), "summary"),
        ("why_not_delivering", json!({"topic": "/default/jobs", "subscription": "w"}), "result"),
        ("get_overview", json!({}), "rows"),
        ("replay_dlq", json!({"topic": "/default/jobs-dlq", "limit": 1, "confirm": true}), "topic"),
    ] {
        let result = call(&mut server, tool, arguments);
        assert!(!result["structuredContent"][field].is_null(), "{tool}: {result}");
    }
    let refused = call(&mut mcp(&node, &["--read-only"]), "apply_manifest", json!({}));
    assert_eq!(refused, Value::Null, "a tool's old name needs the same permission");
}

#[test]
fn the_size_limit_on_tool_results_can_be_disabled() {
    let node = Node::start();
    danube_ok(&ctl(&node, "topics create big --intent event_stream"));
    let at = &node.addresses().broker;
    let payload = "x".repeat(100_000);
    danube_ok(&["produce", "-s", at, "-t", "/default/big", "-m", &payload, "-c", "3", "-i", "0"]);
    let peek = |flags| call(&mut mcp(&node, flags), "peek_messages", json!({"topic": "big"}));
    assert_eq!(peek(&[])["isError"], true);
    assert_eq!(peek(&["--max-answer-bytes=0"])["structuredContent"]["result"][2]["size"], 100_000);
}

#[test]
fn mcp_token_guards_http_unless_it_is_a_broker_token() {
    let node = Node::start();
    let status = |token: &str, bearer: &str| {
        let mut child = command()
            .args(["mcp", "--endpoint", &node.addresses().admin, "--http=127.0.0.1:0"])
            .args(["--token", token])
            .stdout(Stdio::piped())
            .spawn()
            .expect("the binary was built");
        let mut line = String::new();
        BufReader::new(child.stdout.as_mut().expect("piped")).read_line(&mut line).expect("text");
        let at = address(line.trim_end().trim_end_matches("/mcp"));
        let request = format!("GET /mcp HTTP/1.0\r\nHost: {at}\r\nAuthorization: {bearer}\r\n\r\n");
        let mut response = String::new();
        let exchanged = TcpStream::connect(at).and_then(|mut stream| {
            stream.write_all(request.as_bytes())?;
            stream.read_to_string(&mut response)
        });
        child.kill().and_then(|()| child.wait()).expect("the child process exists");
        exchanged.expect("it serves HTTP");
        response.split(' ').nth(1).expect("a status line").to_owned()
    };
    assert_eq!(status("s3cret", "Bearer other"), "401");
    assert_ne!(status("s3cret", "Bearer s3cret"), "401");
    let secret = "--secret-key=0123456789abcdef0123456789abcdef";
    let token = danube_ok(&["ctl", "security", "tokens", "create", "--subject=ada", secret]);
    assert_ne!(status(token.trim(), "Bearer other"), "401");
}

#[test]
fn a_configuration_may_use_anchors_tags_and_other_number_bases() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("danube.yml").display().to_string();
    let text = "policies:\n  max_producers_per_topic: &most 0x20\n  max_consumers_per_topic: \
        *most\n  max_publish_rate: !!int 0o17\nbootstrap_namespaces: [!!str agents]\n\
        log_level: danube_broker\n";
    std::fs::write(&path, text).expect("the directory is writable");
    let node = Node::start_with(&["--config-file", &path]);
    let config = json_of(&ctl(&node, "cluster export-config --format json"));
    let names = ["max_producers_per_topic", "max_consumers_per_topic", "max_publish_rate"];
    assert_eq!(names.map(|name| config["policies"][name].clone()), [32, 32, 15]);
    assert_eq!(config["bootstrap_namespaces"], json!(["agents"]));

    std::fs::write(&path, "contexts:\n  a: &local {endpoint: 'h:1'}\n  b: *local\n")
        .expect("again");
    let listed = danube_with(&["ctl", "context", "list"], &[("DANUBE_CONTEXT_FILE", &path)]);
    assert!(listed.stdout.contains("b  h:1"), "{listed:?}");
}
