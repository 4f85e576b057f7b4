//! Tests that an edge of an earlier release keeps its schema cache, and forwards its backlog
//! exactly once to the cluster of that release.

use crate::archive::{Archive, TIMEOUT, payloads, succeeds, until};
use crate::harness::{Node, address};
use std::io::{Read, Write};
use std::net::TcpStream;

/// Publishes with MQTT 3.1.1 and QoS 1, and waits for the acknowledgement.
fn publish(edge: &Node, payload: &str) {
    let url = edge.addresses().mqtt.as_ref().expect("the ready line has the listener");
    let mut device = TcpStream::connect(address(url)).expect("connects");
    device.set_read_timeout(Some(TIMEOUT)).expect("a valid timeout");
    device.write_all(b"\x10\x0d\0\x04MQTT\x04\x02\0\0\0\x01d").expect("CONNECT");
    let len = u8::try_from(5 + payload.len()).expect("a short payload");
    let packet = [&[0x32, len], &b"\0\x01t\0\x07"[..], payload.as_bytes()].concat();
    device.write_all(&packet).expect("PUBLISH");
    let mut acks = [0; 8];
    device.read_exact(&mut acks).expect("CONNACK and PUBACK");
    assert_eq!(&acks, b"\x20\x02\0\0\x40\x02\0\x07");
}

#[test]
fn the_data_of_829d86ec_opens() {
    opens("829d86ec");
}

#[test]
fn the_data_of_e7afb8c6_opens() {
    opens("e7afb8c6");
}

#[test]
fn the_data_of_e5eacec0_opens() {
    opens("e5eacec0");
}

#[test]
fn the_data_of_aa9f8e8f_opens() {
    opens("aa9f8e8f");
}

fn opens(commit: &str) {
    let archive = Archive::unpack(commit, "edge");
    let mut cluster = archive.start("data", &[]);
    archive.assert_unchanged(&cluster, &[]);
    cluster.kill();

    let url = cluster.addresses().broker.clone();
    let flags =
        format!("--mode edge --edge-name plant --cloud-endpoint {url} --mqtt-addr 127.0.0.1:0");
    let edge = archive.start_with_config("edge", "edge.yml", &flags.split(' ').collect::<Vec<_>>());
    until(&edge, "edge status", |status| status["backlog"] == 4);
    publish(&edge, r#"{"m":7}"#);
    assert_eq!(payloads(&edge, "/plant/readings-dlq"), [r#"{"m":7}"#], "the schema is cached");
    publish(&edge, r#"{"n":7}"#);

    cluster.restart();
    until(&edge, "edge status", |status| status["backlog"] == 0);
    let readings: Vec<String> = (0..8).map(|n| format!(r#"{{"n":{n}}}"#)).collect();
    assert_eq!(payloads(&cluster, "/plant/readings"), readings);
    let export = &succeeds(&cluster, "lakehouse status")["exports"][0];
    assert_eq!((&export["cursor"], &export["lag"]), (&2.into(), &6.into()), "{export}");
}
