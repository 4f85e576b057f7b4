//! Starting, inspecting and stopping an edge. `interop/edge` tests MQTT and forwarding in depth.

use crate::harness::{Node, address, danube, get};
use crate::observe::status_when;
use crate::puller::ctl;
use serde_json::json;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Publishes `hello` with MQTT 3.1.1 and QoS 1, and stays connected.
fn publish(node: &Node) -> TcpStream {
    let url = node.addresses().mqtt.as_ref().expect("the ready line has the listener");
    let mut device = TcpStream::connect(address(url)).expect("connects");
    device.set_read_timeout(Some(TIMEOUT)).expect("a valid timeout");
    device.write_all(b"\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01d").expect("CONNECT");
    device.write_all(b"\x32\x0a\0\x01t\0\x07hello").expect("PUBLISH");
    let mut acks = [0; 8];
    device.read_exact(&mut acks).expect("CONNACK and PUBACK");
    assert_eq!(&acks, b"\x20\x02\0\0\x40\x02\0\x07");
    device
}

#[test]
fn an_edge_starts_and_stops_without_its_cluster_and_forwards_later() {
    let mut cluster = Node::start();
    ctl(&cluster, "namespaces create plant");
    cluster.kill();
    let flags = format!(
        "--mode edge --edge-name plant --cloud-endpoint {} --edge-token hunter2 --mqtt-addr \
         127.0.0.1:0",
        cluster.addresses().broker
    );
    let flags: Vec<&str> = flags.split(' ').collect();
    let mut first = Node::start_with(&flags);
    let _device = publish(&first);
    let status =
        status_when(&first, "edge", |it| it["backlog"] == 1 && it["last_error"].is_string());
    assert_eq!(json!([status["connected"], status["mqtt"]["connections"]]), json!([false, 1]));
    assert!(status["backlog_bytes"].as_u64() > Some(5) && status["oldest_ms"].is_u64());
    for (shown, expected) in [
        (ctl(&first, "edge status"), "Connected: no\nBacklog: 1 ("),
        (ctl(&first, "cluster export-config"), "edge_name: plant"),
        (get(&format!("{}/edge", first.addresses().http)), "Not connected"),
    ] {
        assert!(shown.contains(expected) && !shown.contains("hunter2"), "{shown}");
    }
    assert!(first.terminate().success());
    assert!(!first.stderr().contains("hunter2"));

    let second = Node::start_in(first.data_dir(), &[], &flags);
    cluster.restart();
    status_when(&second, "edge", |it| it["backlog"] == 0 && it["connected"] == true);
    assert_eq!(ctl(&cluster, "topics peek /plant/ingest").matches("hello").count(), 1);
}

#[test]
fn any_broker_can_have_the_listener() {
    let node = Node::start_with(&["--mqtt-addr", "127.0.0.1:0"]);
    publish(&node);
    assert!(ctl(&node, "topics peek /default/ingest").contains("hello"));
    assert!(status_when(&node, "edge", |it| it["mqtt"]["stored"] == 1)["edge_name"].is_null());
}

#[test]
fn a_taken_port_or_a_topic_without_storage_stops_the_start() {
    let mut node = Node::start();
    assert!(ctl(&node, "edge status").contains("MQTT: off"));
    ctl(&node, "topics create /default/ingest --intent realtime");
    assert!(node.terminate().success());
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    let free = ["up", "--broker-addr=127.0.0.1:0", "--http-addr=127.0.0.1:0"];
    for (mqtt, why) in [(&*taken, "--mqtt-addr"), ("127.0.0.1:0", "`/default/ingest`")] {
        let flags = ["--data-dir", node.data_dir().to_str().unwrap(), "--mqtt-addr", mqtt];
        let run = danube(&[&free[..], &flags[..]].concat());
        assert!(run.code == 1 && run.stderr.contains(why) && run.stdout.is_empty(), "{run:?}");
    }
    node.restart();
}
