//! Tests `danube produce` from standard input, and `danube consume` with `--from` and `--nack`.

use crate::harness::{Node, Run, command, danube_ok};
use crate::tools::{next_offset, topics_json, topics_ok};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

fn client(node: &Node, arguments: &[&str]) -> Command {
    let mut client = command();
    client.args(arguments).args(["--service-addr", &node.addresses().broker]);
    client.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    client
}

fn start(node: &Node, arguments: &[&str]) -> Child {
    client(node, arguments).spawn().expect("the binary was built for this test")
}

fn wait_for_exit(child: Child) -> Run {
    child.wait_with_output().expect("a child process of this test").into()
}

#[test]
fn each_line_of_standard_input_is_a_message() {
    let node = Node::start();
    topics_ok(&node, &["create", "/default/lines", "--intent", "event_stream"]);
    let mut producer = start(&node, &["produce", "--topic", "/default/lines", "--key", "k"]);
    let mut input = producer.stdin.take().expect("piped");
    let mut output = BufReader::new(producer.stdout.take().expect("piped"));
    // Each line is published immediately, without waiting for the end of the input.
    for (text, expected) in [("one\n", "offset=0"), ("\ntwo\r\n", "offset=1")] {
        input.write_all(text.as_bytes()).expect("written");
        let mut line = String::new();
        output.read_line(&mut line).expect("a pipe can be read");
        assert!(line.trim_end().ends_with(expected), "{line}");
    }
    input.write_all(b"three").expect("written");
    drop(input);
    let finished = wait_for_exit(producer);
    assert!(finished.stderr.contains("sent 3 messages"), "{finished:?}");
    let kept = topics_json(&node, &["peek", "/default/lines"]);
    let kept: Vec<_> = kept.as_array().expect("a list").iter().map(|one| &one["payload"]).collect();
    assert_eq!(kept, ["one", "two", "three"]);
}

/// Checks that the input is streamed, rather than read into memory as a whole.
#[test]
fn a_large_input_is_published_in_order_with_bounded_memory() {
    const LINES: u64 = 50_000;
    let node = Node::start();
    topics_ok(&node, &["create", "/default/log", "--intent", "event_stream"]);
    let mut producer = client(&node, &["produce", "--topic", "/default/log"])
        .stdout(Stdio::null())
        .spawn()
        .expect("the binary was built for this test");
    let mut input = std::io::BufWriter::new(producer.stdin.take().expect("piped"));
    for number in 0..LINES {
        writeln!(input, "{number:0>2000}").expect("written");
    }
    input.flush().expect("flushed");
    // Sample peak memory now: nearly all input has been read, and the process is still running.
    let status = std::fs::read_to_string(format!("/proc/{}/status", producer.id()));
    drop(input);
    let finished = wait_for_exit(producer);
    assert!(
        finished.stderr.contains(&format!("sent {LINES} messages of 2000 bytes each")),
        "{finished:?}"
    );
    assert_eq!(next_offset(&node, "/default/log"), LINES);
    let last = topics_json(&node, &["peek", "/default/log", "--start-offset", "49999"]);
    assert_eq!(last[0]["payload"], format!("{:0>2000}", LINES - 1));
    if let Ok(status) = status {
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("on Linux");
        let kib: u64 = peak.trim().trim_end_matches(" kB").parse().expect("a number");
        assert!(kib < 80_000, "{kib} KiB for a file of 100 MB");
    }
}

#[test]
fn an_invalid_line_stops_publishing_and_is_reported_by_number() {
    let node = Node::start();
    let register = ["schemas", "register", "ids", "--schema-type", "avro", "--schema", "\"long\""];
    danube_ok(&[&["ctl", "--endpoint", &node.addresses().admin], &register[..]].concat());
    topics_ok(&node, &["create", "/default/ids", "--intent", "event_stream"]);
    let mut producer =
        start(&node, &["produce", "--topic", "/default/ids", "--schema-subject", "ids"]);
    let mut input = producer.stdin.take().expect("piped");
    input.write_all(b"1\n2\nthree\n4\n").expect("written");
    drop(input);
    let finished = wait_for_exit(producer);
    assert!(finished.stderr.contains("line 3 is not JSON"), "{finished:?}");
    assert_eq!((finished.code, finished.stdout.matches("offset=").count()), (4, 2), "{finished:?}");
    assert_eq!(next_offset(&node, "/default/ids"), 2);
}

#[test]
fn consuming_from_a_position_creates_no_subscription() {
    let node = Node::start();
    let topic = "/default/parts";
    topics_ok(&node, &["create", topic, "--intent", "event_stream", "--partitions", "2"]);
    let produce =
        ["produce", "--topic", topic, "--interval", "0", "--count", "4", "--message", "old"];
    assert_eq!(wait_for_exit(start(&node, &produce)).code, 0);
    let before = topics_json(&node, &["describe", topic]);

    let read = ["consume", "--topic", topic, "--from", "earliest", "--output", "jsonl"];
    let all = wait_for_exit(start(&node, &[&read[..], &["--count", "4"]].concat()));
    assert_eq!((all.code, all.stdout.matches("\"old\"").count()), (0, 4), "{all:?}");
    let one = wait_for_exit(start(
        &node,
        &["consume", "--topic", "/default/parts-part-1", "--from", "offset:1", "--count", "1"],
    ));
    assert!(one.stdout.starts_with("offset=1 "), "{one:?}");

    // The reader also receives later messages, and killing it leaves no subscription behind.
    let mut reader = start(&node, &read);
    let mut lines = BufReader::new(reader.stdout.take().expect("piped")).lines();
    assert_eq!(lines.by_ref().take(4).filter_map(Result::ok).count(), 4);
    let produce = ["produce", "--topic", topic, "--message", "new"];
    assert_eq!(wait_for_exit(start(&node, &produce)).code, 0);
    let new = lines.next().expect("another").expect("text");
    assert!(new.contains("\"new\""), "{new}");
    reader.kill().expect("a child process of this test");
    reader.wait().expect("a child process of this test");
    let after = topics_json(&node, &["describe", topic]);
    assert_eq!(after["subscriptions"], before["subscriptions"]);
    assert_eq!(after["subscriptions"].as_array().map(Vec::len), Some(0));
}

#[test]
fn from_sets_the_start_position_of_a_new_subscription_only() {
    let node = Node::start();
    let topic = "/default/orders";
    topics_ok(&node, &["create", topic, "--intent", "event_stream"]);
    let produce =
        ["produce", "--topic", topic, "--interval", "0", "--count", "3", "--message", "m"];
    assert_eq!(wait_for_exit(start(&node, &produce)).code, 0);
    let consume =
        ["consume", "--topic", topic, "--subscription", "s", "--from", "offset:1", "--count"];
    let first = wait_for_exit(start(&node, &[&consume[..], &["1"]].concat()));
    assert!(first.stdout.starts_with("offset=1 "), "{first:?}");
    // The subscription now exists, so --from is ignored.
    let second = wait_for_exit(start(&node, &[&consume[..], &["1"]].concat()));
    assert!(second.stdout.starts_with("offset=2 "), "{second:?}");
}

#[test]
fn messages_can_be_nacked_over_both_protocols() {
    let node = Node::start();
    for wire in ["native", "compatible"] {
        let topic = format!("/default/{wire}");
        topics_ok(&node, &["create", &topic, "--intent", "task_queue"]);
        topics_ok(&node, &["create-subscription", &topic, "-s", "s"]);
        topics_ok(
            &node,
            &[
                "set-failure-policy",
                &topic,
                "-s",
                "s",
                "--max-redelivery-count",
                "1",
                "--base-redelivery-delay-ms",
                "1",
            ],
        );
        assert_eq!(
            wait_for_exit(start(&node, &["produce", "--topic", &topic, "--message", "m"])).code,
            0
        );
        let consume = ["consume", "--topic", &topic, "--subscription", "s", "--wire", wire];
        let nack = ["--count", "2", "--nack", "out of paper"];
        let twice = wait_for_exit(start(&node, &[&consume[..], &nack].concat()));
        assert_eq!((twice.code, twice.stdout.matches("payload=m").count()), (0, 2), "{twice:?}");
        let dlq = format!("{topic}-dlq");
        while next_offset(&node, &dlq) == 0 {}
        let dead_letters = topics_json(&node, &["peek", &dlq]);
        assert_eq!(dead_letters[0]["attributes"]["x-failure-reason"], "out of paper");
    }
}

#[test]
fn produce_warns_of_a_topic_that_loses_messages_and_refuses_it_if_reliable() {
    let node = Node::start();
    let publish = |topic: &str, flags: &[&str]| {
        let arguments = [&["produce", "--topic", topic, "--message", "m"], flags].concat();
        wait_for_exit(start(&node, &arguments))
    };
    let lost = publish("/default/new", &[]);
    assert_eq!(lost.code, 0, "{lost:?}");
    let warning = "warning: topic `/default/new` has no subscription";
    assert!(lost.stderr.starts_with(warning), "{lost:?}");
    for wire in ["native", "compatible"] {
        let refused = publish("/default/new", &["--reliable", "--wire", wire]);
        assert!(refused.code == 1 && refused.stderr.contains("stores nothing"), "{refused:?}");
    }
    let kept = publish("/default/kept", &["--reliable"]);
    assert!(kept.code == 0 && !kept.stderr.contains("warning"), "{kept:?}");
}
