//! Tests that every listener rejects cross-origin browser requests.

use crate::harness::{Node, address, command, danube_ok};
use danube_wire::proto::danube_admin::NamespaceRequest;
use prost::Message;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Stdio};

const FOREIGN: &str = "Origin: https://page.example\r\n";

/// Sends one HTTP/1.1 request, such as `GET /metrics`, and returns the status of the response.
fn status(at: &str, target: &str, host: &str, headers: &str, body: &[u8]) -> u16 {
    let mut stream = TcpStream::connect(at).expect("it listens");
    let head = format!(
        "{target} HTTP/1.1\r\nHost: {host}\r\n{headers}Content-Length: {}\r\nConnection: close\r\n\
         \r\n",
        body.len()
    );
    stream.write_all(&[head.as_bytes(), body].concat()).expect("written");
    let mut start = [0; "HTTP/1.1 200".len()];
    stream.read_exact(&mut start).expect("a response");
    String::from_utf8_lossy(&start[9..]).parse().expect("a status")
}

/// A child process that is killed at the end of the test.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_http_listener_refuses_foreign_names_and_origins() {
    let node = Node::start_with(&["--advertised-addr", "queue.example:6650"]);
    let at = address(&node.addresses().http);
    for target in ["GET /metrics", "GET /healthz", "GET /readyz", "GET /operations"] {
        for host in [at, "localhost:8080", "queue.example:8080"] {
            assert_eq!(status(at, target, host, "", b""), 200, "{target} at {host}");
        }
        assert_eq!(status(at, target, at, &format!("Origin: http://{at}\r\n"), b""), 200);
        assert_eq!(status(at, target, "page.example", "", b""), 403, "{target}");
        assert_eq!(status(at, target, at, FOREIGN, b""), 403, "{target}");
    }
}

#[test]
fn a_page_cannot_post_a_call_to_a_grpc_port() {
    let node = Node::start_with(&["--mode", "cluster", "--raft-addr", "127.0.0.1:0"]);
    let ctl = |words: &[&str]| {
        danube_ok(&[&["ctl", "--endpoint", &node.addresses().admin], words].concat())
    };
    let message = NamespaceRequest { name: "planted".to_owned() }.encode_to_vec();
    let frame = [&[0, 0, 0, 0, message.len() as u8][..], &message].concat();
    let headers = format!("{FOREIGN}Content-Type: text/plain\r\n");
    let at = address(&node.addresses().broker);
    let create = "POST /danube_admin.NamespaceAdmin/CreateNamespace";
    assert_eq!(status(at, create, at, &headers, &frame), 403);
    assert!(!ctl(&["namespaces", "list"]).contains("planted"));

    let cluster: serde_json::Value =
        serde_json::from_str(&ctl(&["cluster", "status", "--output", "json"])).expect("JSON");
    let raft = cluster["consensus"]["raft_addr"].as_str().expect("an address");
    assert_eq!(status(raft, "POST /danube.peer.v1.Peer/Ask", raft, &headers, &[0; 5]), 403);
}

#[test]
fn the_mcp_listener_refuses_foreign_names_and_origins() {
    let node = Node::start();
    let mut mcp = command();
    mcp.args(["mcp", "--http", "127.0.0.1:0", "--endpoint", &node.addresses().admin]);
    let mut mcp = Process(mcp.stdout(Stdio::piped()).spawn().expect("it starts"));
    let mut ready = String::new();
    let mut stdout = BufReader::new(mcp.0.stdout.take().expect("piped"));
    stdout.read_line(&mut ready).expect("a ready line");
    let at = ready.split('/').nth(2).expect("an address");
    let initialize = serde_json::json!({
        "jsonrpc": "2.0", "id": 1, "method": "initialize",
        "params": {
            "protocolVersion": "2025-06-18", "capabilities": {},
            "clientInfo": {"name": "test", "version": "1"},
        },
    });
    let post = |host: &str, origin: &str| {
        let headers = format!(
            "{origin}Content-Type: application/json\r\nAccept: application/json, \
             text/event-stream\r\n"
        );
        status(at, "POST /mcp", host, &headers, initialize.to_string().as_bytes())
    };
    assert_eq!([post(at, ""), post(at, &format!("Origin: http://{at}\r\n"))], [200; 2]);
    assert_eq!(
        [post(at, FOREIGN), post(at, "Origin: null\r\n"), post("page.example", "")],
        [403; 3]
    );
}
