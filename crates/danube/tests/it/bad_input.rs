//! Tests that invalid input is rejected with one clear error and that the broker keeps serving.

use crate::harness::{Node, Run, command, danube};
use crate::wire::{Wire, message, offset_of, within};
use danube_wire::proto::danube::{AckRequest, NackRequest};
use std::io::Write;
use std::net::{TcpListener, TcpStream};
use std::process::Stdio;
use tokio::task::block_in_place;
use tonic::{Code, Status};

/// Checks that the broker still works by publishing, receiving and acknowledging one message.
async fn assert_serving(node: &Node) {
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let topic = "/default/still-serving";
    let producer = wire.create_producer(topic, "p").await.expect("created");
    let consumer = wire.subscribe(topic, "s", "c").await.expect("subscribed");
    let mut stream = wire.receive(consumer).await.expect("opened");
    wire.send(message(topic, producer, "p", b"alive".to_vec())).await.expect("sent");
    let delivered = within("a message", stream.message()).await.expect("no error").expect("open");
    assert_eq!(delivered.payload, "alive");
    assert!(delivered.msg_id.is_some() && offset_of(&delivered) < 1_000);
    wire.ack(&delivered, "s").await.expect("acknowledged");
}

/// Asserts that a command exited with `code`, wrote nothing to stdout, did not panic, and printed
/// exactly one `error:` line. Each of `words` must appear on stderr.
#[track_caller]
fn assert_rejected(run: &Run, code: i32, words: &[&str]) {
    assert_eq!(run.code, code, "{run:#?}");
    assert_eq!(run.stdout, "", "stdout is for results");
    let errors = run.stderr.lines().filter(|line| line.starts_with("error:")).count();
    assert_eq!(errors, 1, "one error: {}", run.stderr);
    assert!(!run.stderr.contains("panicked"), "{}", run.stderr);
    for word in words {
        assert!(run.stderr.contains(word), "{word:?} is missing from: {}", run.stderr);
    }
}

#[track_caller]
fn assert_status(code: Code, words: &[&str], status: &Status) {
    assert_eq!(status.code(), code, "{status}");
    for word in words {
        assert!(status.message().contains(word), "{word:?} is missing from: {status}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_names_are_invalid_arguments() {
    let node = block_in_place(Node::start);
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let too_long = format!("/default/{}", "x".repeat(256));
    for topic in
        ["", "orders", "/orders", "/a//c", "//b", "/a/", "/a/..", "/a/b c", "/a/b\0", &too_long]
    {
        let status = wire.create_producer(topic, "p").await.expect_err(topic);
        assert_status(Code::InvalidArgument, &["topic"], &status);
        let status = wire.subscribe(topic, "s", "c").await.expect_err(topic);
        assert_status(Code::InvalidArgument, &["topic"], &status);
    }
    let topic = "/default/fine";
    wire.create_producer(topic, "p").await.expect("created");
    for name in ["", "a/b", "a\nb", &"x".repeat(256)] {
        let status = wire.create_producer(topic, name).await.expect_err(name);
        assert_status(Code::InvalidArgument, &["producer"], &status);
        let status = wire.subscribe(topic, name, "c").await.expect_err(name);
        assert_status(Code::InvalidArgument, &["subscription"], &status);
        let status = wire.subscribe(topic, "s", name).await.expect_err(name);
        assert_status(Code::InvalidArgument, &["consumer"], &status);
    }
    assert_serving(&node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_topics_and_namespaces_are_not_found() {
    let node = block_in_place(Node::start);
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let status = wire.subscribe("/default/nowhere", "s", "c").await.expect_err("unknown");
    assert_status(Code::NotFound, &["/default/nowhere"], &status);
    let status = wire.create_producer("/nowhere/topic", "p").await.expect_err("unknown");
    assert_status(Code::NotFound, &["nowhere"], &status);
    assert_serving(&node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversize_message_is_an_invalid_argument() {
    let node = block_in_place(Node::start);
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let topic = "/default/size";
    let producer = wire.create_producer(topic, "p").await.expect("created");
    for len in [4 << 20, 5 << 20, 9 << 20] {
        let oversize = message(topic, producer, "p", vec![0; len]);
        let status = wire.send(oversize).await.expect_err("too large");
        assert_status(Code::InvalidArgument, &[&((4 << 20) - (64 << 10)).to_string()], &status);
    }
    let many = (0..100_000).map(|i| (format!("key-{i}"), "v".repeat(60))).collect();
    let mut by_attributes = message(topic, producer, "p", Vec::new());
    by_attributes.attributes = many;
    assert_status(
        Code::InvalidArgument,
        &[],
        &wire.send(by_attributes).await.expect_err("too large"),
    );
    assert_serving(&node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_without_a_message_id_are_invalid_arguments() {
    let node = block_in_place(Node::start);
    let mut wire = Wire::connect(&node.addresses().broker).await;
    let ack = AckRequest { subscription_name: "s".into(), ..AckRequest::default() };
    let status = within("Ack", wire.consumers.ack(ack)).await.expect_err("no message id");
    assert_status(Code::InvalidArgument, &[], &status);
    let nack = NackRequest { subscription_name: "s".into(), ..NackRequest::default() };
    let status = within("Nack", wire.consumers.nack(nack)).await.expect_err("no message id");
    assert_status(Code::InvalidArgument, &[], &status);
    let without_id = danube_wire::proto::danube::StreamMessage::default();
    assert_status(
        Code::InvalidArgument,
        &[],
        &wire.send(without_id).await.expect_err("no message id"),
    );
    assert_serving(&node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_broker_keeps_serving_after_garbage_bytes() {
    let node = block_in_place(Node::start);
    let at = node.addresses().clone();
    for url in [&at.broker, &at.admin, &at.http] {
        for garbage in
            [&b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"[..], &[0xff; 4096], b"PRI * HTTP/2.0\r\n"]
        {
            let mut socket =
                TcpStream::connect(url.trim_start_matches("http://")).expect("it listens");
            // The broker may close the connection before the write completes.
            let _ = socket.write_all(garbage);
        }
    }
    assert_serving(&node).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_report_invalid_input_with_one_error() {
    let node = block_in_place(Node::start);
    let at = node.addresses().clone();
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    let large = home.path().join("large");
    std::fs::write(&large, vec![b'x'; 5 << 20]).expect("written");
    let large = large.to_str().expect("a UTF-8 path");
    block_in_place(|| {
        let broker = at.broker.as_str();
        let admin = ["--endpoint", at.admin.as_str()];
        let ctl = |arguments: &[&str]| danube(&[&["ctl"], &admin[..], arguments].concat());

        assert_rejected(
            &danube(&["produce", "-s", broker, "-t", "/orders", "-m", "x"]),
            2,
            &["`/orders`", "/namespace/topic"],
        );
        assert_rejected(
            &danube(&["consume", "-s", broker, "-t", "/a//c", "-m", "s"]),
            2,
            &["`/a//c`"],
        );
        assert_rejected(
            &danube(&["consume", "-s", broker, "-t", "/default/nowhere", "-m", "s"]),
            1,
            &["/default/nowhere"],
        );
        assert_rejected(
            &danube(&["produce", "-s", broker, "-t", "/nowhere/t", "-m", "x"]),
            1,
            &["nowhere"],
        );
        assert_rejected(
            &danube(&["produce", "-s", broker, "-t", "/default/t", "--file", large]),
            1,
            &["/default/t"],
        );
        assert_rejected(
            &danube(&["produce", "-s", broker, "--file", "/no/such/file"]),
            2,
            &["/no/such/file"],
        );
        assert_rejected(
            &ctl(&["topics", "create", "/default/t", "--intent", "fast"]),
            2,
            &["'fast'", "task_queue"],
        );
        assert_rejected(
            &ctl(&["topics", "describe", "/default/nowhere"]),
            1,
            &["/default/nowhere"],
        );
        assert_rejected(&ctl(&["topics", "delete", "/default/nowhere"]), 1, &["/default/nowhere"]);

        let wrong_flag = danube(&["start", "--brokr-addr", "127.0.0.1:0"]);
        assert_rejected(&wrong_flag, 2, &["--brokr-addr"]);
        assert_rejected(&danube(&["start", "--broker-addr", "nonsense"]), 2, &["nonsense"]);
        assert_rejected(&danube(&["publish"]), 2, &["publish"]);

        // An address with no listener: a port that was just free, on an unused loopback IP.
        let host = if cfg!(target_os = "linux") { "127.250.0.1" } else { "127.0.0.1" };
        let unreachable_url = TcpListener::bind((host, 0)).expect("a free port").local_addr();
        let unreachable_url = format!("http://{}", unreachable_url.expect("bound"));
        assert_rejected(
            &danube(&["produce", "-s", &unreachable_url, "-m", "x"]),
            3,
            &[&unreachable_url],
        );
        assert_rejected(
            &danube(&["ctl", "--endpoint", &unreachable_url, "topics", "list"]),
            3,
            &[&unreachable_url],
        );
    });
    assert_serving(&node).await;
}

/// Runs `danube start` with flags that must make it exit with an error.
fn start(flags: &[&str]) -> Run {
    let child = command().arg("start").args(flags).stdin(Stdio::null()).output();
    child.expect("the binary was built for this test").into()
}

const ANY_PORTS: [&str; 6] =
    ["--broker-addr", "127.0.0.1:0", "--admin-addr", "127.0.0.1:0", "--http-addr", "127.0.0.1:0"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_process_on_one_data_directory_is_refused() {
    let node = block_in_place(Node::start);
    let data_dir = node.data_dir().to_str().expect("a UTF-8 path").to_owned();
    let second = block_in_place(|| start(&[&ANY_PORTS[..], &["--data-dir", &data_dir]].concat()));
    assert_rejected(&second, 1, &[&data_dir]);
    assert_serving(&node).await;
}

#[test]
fn the_error_for_a_busy_port_names_the_address() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let taken = taken.local_addr().map(|at| (taken, at.to_string())).expect("bound");
    for flag in ["--broker-addr", "--admin-addr", "--http-addr"] {
        let home = tempfile::tempdir().expect("a temporary directory can be made");
        let data_dir = home.path().join("data");
        let mut flags = ANY_PORTS;
        let at = flags.iter().position(|f| *f == flag).expect("the flag is listed");
        flags[at + 1] = &taken.1;
        let run = start(&[&flags[..], &["--data-dir", data_dir.to_str().expect("plain")]].concat());
        assert_rejected(&run, 1, &[&taken.1]);
    }
}

#[test]
fn the_error_for_an_unwritable_data_directory_names_the_path() {
    let home = tempfile::tempdir().expect("a temporary directory can be made");
    // A regular file in place of the directory fails even for root.
    let file = home.path().join("file");
    std::fs::write(&file, "precious").expect("written");
    for data_dir in [file.clone(), file.join("below")] {
        let data_dir = data_dir.to_str().expect("a UTF-8 path");
        let run = start(&[&ANY_PORTS[..], &["--data-dir", data_dir]].concat());
        assert_rejected(&run, 1, &[data_dir]);
    }
    assert_eq!(std::fs::read_to_string(&file).expect("still there"), "precious");
    // Test a read-only directory only if permissions apply to this user, which excludes root.
    let read_only = home.path().join("sealed");
    std::fs::create_dir(&read_only).expect("created");
    let permissions = std::os::unix::fs::PermissionsExt::from_mode(0o555);
    std::fs::set_permissions(&read_only, permissions).expect("set");
    if std::fs::write(read_only.join("probe"), "").is_err() {
        let data_dir = read_only.join("data");
        let data_dir = data_dir.to_str().expect("a UTF-8 path");
        assert_rejected(
            &start(&[&ANY_PORTS[..], &["--data-dir", data_dir]].concat()),
            1,
            &[data_dir],
        );
    }
}
