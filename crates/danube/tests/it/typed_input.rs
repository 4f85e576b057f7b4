//! Tests that commands and files accept values as people type them, and warn about likely mistakes.

use crate::harness::{ENV, Node, Run, command, danube, danube_ok};
use crate::workers::{ScriptedWorker, start};
use danube_sdk::{NewMessage, Outcome, Park, Schedule};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};
use std::time::Duration;

fn spawn(node: &Node, line: &str) -> Child {
    let mut command = command();
    command.args(line.split_whitespace()).args(["--endpoint", &node.addresses().broker]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().expect("the binary was built for this test")
}

fn write(child: &mut Child, input: &str) {
    child.stdin.as_mut().expect("piped").write_all(input.as_bytes()).expect("the command reads");
}

#[track_caller]
fn finish(mut child: Child, input: &str) -> Run {
    write(&mut child, input);
    let run = Run::from(child.wait_with_output().expect("the command ends"));
    assert_eq!(run.code, 0, "{run:?}");
    run
}

#[track_caller]
fn ok(node: &Node, line: &str) -> Run {
    finish(spawn(node, line), "")
}

#[track_caller]
fn usage_error(node: &Node, line: &str) -> String {
    let run = Run::from(spawn(node, line).wait_with_output().expect("the command ends"));
    assert_eq!(run.code, 2, "{run:?}");
    run.stderr
}

fn node_with_queue() -> Node {
    let node = Node::start();
    ok(&node, "ctl topics create jobs --intent TaskQueue");
    node
}

/// Returns one field of each of the first `count` messages of the queue.
fn stored(node: &Node, count: usize, field: &str) -> Vec<Value> {
    let run = ok(node, &format!("consume -t jobs --from -1h -l {count} --timeout 1min -o JSONL"));
    let field = |line| serde_json::from_str::<Value>(line).expect("JSON")[field].take();
    run.stdout.lines().map(field).collect()
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no `{part}` in {text}");
    }
}

#[test]
fn flags_and_manifests_store_the_same_values() {
    let node = node_with_queue();
    ok(&node, "ctl topics configure jobs --retention-time 1.5h --retention-bytes 512Mi");
    ok(&node, "ctl topics configure jobs --limit max_message_size=1mb --queue rate_per_key=10/min");
    ok(&node, "ctl topics create-subscription jobs -s w --type KEY-SHARED --start 2020-01-01");
    ok(&node, "ctl topics set-failure-policy jobs -s w --ack-timeout-ms PT2M --poison-policy DROP");
    ok(&node, "ctl tasks schedule jobs sweep --every 2w -a x-danube-priority=BULK");

    let other = Node::start();
    let manifest = "\u{FEFF}topics:
      - name: jobs
        intent: TASK-QUEUE
        retention: {time: 1h30m, bytes: 0.5 GiB}
        policies: {max_message_size: 1M}
        queue: {rate_per_key: 10 per minute}
        schedules: {sweep: {every: 14 days, attributes: {x-danube-priority: Bulk}}}
        subscriptions:
          - {name: w, type: KeyShared, failure_policy: {ack_timeout_ms: 2 min, poison_policy: \
          Drop}}";
    finish(spawn(&other, "ctl apply -f -"), manifest);
    // A dry run fails if it would change anything.
    finish(spawn(&other, "ctl apply -f - --dry-run"), manifest);

    for node in [node, other] {
        assert_contains(
            &ok(&node, "ctl export").stdout,
            &[
                "5400000ms",
                "536870912",
                "1000000",
                "10/1m",
                "14d",
                "bulk",
                "key_shared",
                "120000",
                "drop",
            ],
        );
    }
}

#[test]
fn the_configuration_file_takes_units_and_any_case_in_utf16() {
    let text = "\u{FEFF}log_format: JSON\r\nauto_create_topics: No\r\nstorage:\r\n  \
                cache_bytes: 256MiB\r\n  sync_interval_ms: 1.5s\r\n  local_bytes_max: \"4096\"\r\n";
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file can be made");
    file.write_all(&text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())
        .expect("written");
    let node = Node::start_with(&["--config-file", file.path().to_str().expect("text")]);
    assert_contains(
        &ok(&node, "ctl cluster export-config --format YAML").stdout,
        &[
            " cache_bytes: 268435456",
            "sync_interval_ms: 1500",
            "local_bytes_max: 4096",
            "auto_create_topics: false",
        ],
    );
}

#[test]
fn creating_a_topic_says_whether_it_keeps_messages() {
    let node = Node::start();
    assert_contains(&ok(&node, "ctl topics create y").stderr, &["reliable event_stream"]);
    assert_contains(
        &ok(&node, "ctl topics create x --intent realtime").stderr,
        &["keeps no messages", "--intent task_queue"],
    );
    assert!(!ok(&node, "ctl topics publish x -m lost -o json").stdout.contains("\"task\""));
    let node = Node::start_under(&[ENV, "DANUBE_DEFAULT_INTENT=task_queue"], &[]);
    assert_contains(
        &ok(&node, "ctl topics create x").stderr,
        &["reliable task_queue", "a power loss"],
    );
}

#[test]
fn attributes_repeat_and_likely_mistakes_get_a_warning() {
    let node = node_with_queue();
    ok(&node, "produce -t jobs -m x -a a=1 -a b=2");
    ok(&node, "ctl topics publish jobs -m x -a a=1 -a b=2");
    let ambiguous = ok(&node, "ctl topics publish jobs -m x -a a=1,b=2");
    assert_contains(&ambiguous.stderr, &["repeat -a", "/default/jobs@2"]);
    let two = json!({"a": "1", "b": "2"});
    assert_eq!(stored(&node, 3, "attributes"), [two.clone(), two, json!({"a": "1,b=2"})]);

    for command in ["produce -t jobs", "ctl topics publish jobs", "ctl tasks submit jobs"] {
        assert_contains(&ok(&node, &format!("{command} -m -1 -a a=1,b=2")).stderr, &["repeat -a"]);
        let local_time = format!("{command} -m x -a x-danube-deliver-at-ms=2026-11-30T12:00");
        assert_contains(&usage_error(&node, &local_time), &["without its zone"]);
        let mistakes = "-a x-danube-priorty=urgent -a x-danube-deliver-at-ms=1796040000";
        let run = ok(&node, &format!("{command} -m x -a x-danube-rate=10/min {mistakes}"));
        assert_contains(&run.stderr, &["`x-danube-priority`?", "1796040000000?"]);
    }
}

#[test]
fn a_byte_order_mark_and_blank_lines_among_json_are_not_published() {
    let node = node_with_queue();
    finish(spawn(&node, "produce -t jobs"), "\u{FEFF}[1]\r\n  \t\r\n\r\n[2]\r\n");
    assert_eq!(stored(&node, 2, "payload"), ["[1]", "[2]"]);
}

#[test]
fn a_second_client_does_not_end_the_first() {
    let node = node_with_queue();
    let consume = "consume -t jobs --sub-type SHARED";
    let mut consumer = spawn(&node, &format!("{consume} -l 3 --timeout 1m"));
    let lines = BufReader::new(consumer.stderr.as_mut().expect("piped")).lines();
    assert!(lines.map_while(Result::ok).any(|line| line.starts_with("subscribed")));
    ok(&node, &format!("{consume} --timeout 0.05"));

    let mut producer = spawn(&node, "produce -t jobs");
    write(&mut producer, "one\n");
    assert_eq!(stored(&node, 1, "payload"), ["one"]);
    ok(&node, "produce -t jobs -m two");
    finish(producer, "three\n");
    assert_contains(&finish(consumer, "").stdout, &["one", "two", "three"]);
}

#[test]
fn a_finished_producer_does_not_count_towards_the_limit() {
    let node = node_with_queue();
    ok(&node, "ctl topics configure jobs --limit max_producers_per_topic=1");
    ok(&node, "produce -t jobs -m one");
    assert_contains(&ok(&node, "produce -t jobs -m two").stdout, &["offset=1"]);
}

#[test]
fn a_time_without_a_zone_is_a_usage_error() {
    let run = danube(&["ctl", "topics", "peek", "jobs", "--from", "2026-11-30 12:00", "-h"]);
    assert_eq!(run.code, 2);
    assert_contains(&run.stderr, &["without its zone"]);
}

#[test]
fn help_is_short_and_keeps_connection_flags_apart() {
    let help = danube_ok(&["ctl", "topics", "create", "--help"]);
    let (own, shared) = help.split_once("Connection:").expect("a heading");
    assert!(own.contains("--if-not-exists") && shared.contains("--endpoint"), "{help}");
    assert!(help.lines().count() <= 50, "{help}");
}

#[test]
fn a_delay_of_forever_is_refused() {
    let error = usage_error(&node_with_queue(), "ctl topics publish jobs -m x --delay forever");
    assert_contains(&error, &["not a duration"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sdk_and_the_command_route_a_fairness_key_to_the_same_partition() {
    let (node, client) = start().await;
    ok(&node, "ctl topics create jobs --intent task_queue --partitions 4");
    for key in ["a", "b", "c"] {
        let id =
            client.submit("jobs", NewMessage::new("x").fairness_key(key)).await.expect("stored");
        let run = ok(&node, &format!("ctl tasks submit jobs -m x -a x-danube-fairness-key={key}"));
        assert_contains(&run.stdout, &[id.topic()]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sdk_takes_short_names_and_typed_attributes() {
    let (_node, client) = start().await;
    let minute = Duration::from_secs(60);
    let job = || NewMessage::new("x").fairness_key("a").attribute("x-danube-rate", "10/min");
    for topic in ["jobs", "default/jobs"] {
        assert_eq!(client.submit(topic, job()).await.expect("stored").topic(), "/default/jobs");
    }
    client.cancel_task_tree("jobs", "jobs@0", None).await.expect("cancelled");
    let mut worker = ScriptedWorker::start(&client, "jobs").await;
    let task = worker.end(Outcome::Park(Park::new("may I?"))).await;
    assert_eq!((task.offset(), task.attribute("x-danube-rate")), (1, Some("10/1m")));
    let parked = async {
        while client.task("jobs@1").await.expect("known").state != "parked" {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    crate::wire::within("the task is parked", parked).await;
    client.resume("jobs@1", "yes").await.expect("resumed");
    worker.end(Outcome::Reply("done".into())).await;
    let result = client.result("jobs@1", minute).await.expect("succeeds").expect("a result");
    assert_eq!(result.payload(), "done");

    let request = client.request("jobs", "replies", NewMessage::new("ping"), minute);
    let (reply, _) = tokio::join!(request, worker.end(Outcome::Reply("pong".into())));
    assert_eq!(reply.expect("a reply").topic(), "/default/replies");
    client.schedule("jobs", "tick", Schedule::every(minute), job()).await.expect("set");
    client.unschedule("jobs", "tick").await.expect("removed");
}

#[test]
fn pasted_yaml_is_refused_with_the_cause() {
    let node = Node::start();
    for (manifest, cause) in [
        ("```yaml\ntopics: []\n```\n", "code fence on line 1"),
        ("topics:\n  - name:\u{a0}jobs\n    intent: task_queue\n", "no-break space on line 2"),
    ] {
        let mut apply = spawn(&node, "ctl apply -f -");
        write(&mut apply, manifest);
        let run = Run::from(apply.wait_with_output().expect("the command ends"));
        assert_contains(&run.stderr, &[cause]);
    }
}
