//! Tests the connection limit, which closes idle connections without affecting those in use,
//! and the listing of `danube ctl brokers connections`.

use crate::harness::{Node, SH, danube_ok, get};
use crate::wire::{Wire, message, within};
use danube_sdk::Client;
use danube_wire::connect::Connector;
use serde_json::{Value, json};
use std::io::{ErrorKind, Read};
use std::net::TcpStream;
use tokio::task::block_in_place;

/// Number of idle connections to open; more than the broker's file descriptor limit.
const IDLE: usize = 400;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn excess_connections_are_rejected_and_existing_ones_keep_working() {
    let wrapper = [SH, "-c", "ulimit -n 256 && exec \"$@\"", "sh"];
    let node = block_in_place(|| Node::start_under(&wrapper, &[]));
    let at = node.addresses().clone();
    let mut wire = Wire::connect(&at.broker).await;
    let id = wire.create_producer("/default/t", "p").await.expect("created");

    let host = at.broker.replace("http://", "");
    let mut idle: Vec<TcpStream> =
        (0..IDLE).map(|_| TcpStream::connect(&host).expect("the broker listens")).collect();
    // The later connections are over the limit, so each replaces the oldest one that is idle.
    let early = block_in_place(|| idle[IDLE / 2].read(&mut [0; 64]));
    assert!(matches!(early, Ok(0)) || early.is_err(), "{early:?}");
    let last = &mut idle[IDLE - 1];
    last.set_nonblocking(true).expect("a socket");
    let mut buffer = [0; 64];
    // An open connection has either received the HTTP/2 preface or is still waiting for it.
    let is_open = match last.read(&mut buffer) {
        Ok(len) => len > 0,
        Err(error) => error.kind() == ErrorKind::WouldBlock,
    };
    assert!(is_open, "the last connection has a slot");

    wire.send(message("/default/t", id, "p", vec![b'x'; 1 << 20])).await.expect("stored");
    let fresh = wire.create_producer("/default/fresh", "p").await.expect("created");
    wire.send(message("/default/fresh", fresh, "p", vec![1])).await.expect("stored");
    block_in_place(|| {
        assert!(get(&format!("{}/readyz", at.http)).starts_with("HTTP/1.1 200"));
        let metrics = get(&format!("{}/metrics", at.http));
        let refused = metrics
            .lines()
            .find_map(|line| {
                line.strip_prefix("danube_connections_refused_total{address=\"broker\"} ")
            })
            .and_then(|count| count.parse::<usize>().ok());
        assert!(refused.is_some_and(|count| count > IDLE / 2 && count < IDLE), "{refused:?}");
    });
    let warnings = node.stderr().matches("connection limit reached").count();
    assert_eq!(warnings, 1, "{}", node.stderr());

    drop(idle);
    within("a free connection slot", async {
        loop {
            // While the limit is still reached, either the connect or the RPC fails.
            let Ok(channel) = Connector::default().connect(&at.broker).await else { continue };
            if Wire::over(channel).create_producer("/default/t", "later").await.is_ok() {
                break;
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_are_listed_with_the_most_in_flight_messages_first() {
    let node = block_in_place(Node::start);
    let at = node.addresses().clone();
    let mut wire = Wire::connect(&at.broker).await;
    let id = wire.create_producer("/default/t", "p").await.expect("created");
    let consumer = wire.subscribe("/default/t", "old", "c").await.expect("subscribed");
    let mut stream = wire.receive(consumer).await.expect("opened");
    let client = Client::builder(&at.broker).build().expect("a URL");
    let worker = within("a consumer", client.consumer("/default/t", "new").subscribe()).await;
    let worker = worker.expect("subscribed");
    for payload in [b"1", b"2"] {
        wire.send(message("/default/t", id, "p", payload.to_vec())).await.expect("stored");
        within("a message", stream.message()).await.expect("received");
    }
    let first = within("a message", worker.next()).await.expect("received");
    within("the ack response", worker.ack(&first)).await.expect("acknowledged");
    within("a message", worker.next()).await.expect("received");

    let list = |topic: &str| -> Value {
        let line = ["ctl", "--endpoint", &at.admin, "-o", "json", "brokers", "connections"];
        let listing = block_in_place(|| danube_ok(&[&line[..], &["--topic", topic]].concat()));
        serde_json::from_str(&listing).expect("a document")
    };
    let column = |listing: &Value, name: &str| -> Vec<Value> {
        let connections = listing["connections"].as_array().expect("a list");
        connections.iter().map(|one| one[name].clone()).collect()
    };
    // The topic statistics behind the listing lag slightly, so poll.
    let listing = within("the in-flight counts", async {
        loop {
            let listing = list("/default/t");
            if column(&listing, "in_flight") == [2, 1] {
                break listing;
            }
        }
    })
    .await;
    assert_eq!(column(&listing, "wire"), ["compatible", "native"]);
    assert_eq!(column(&listing, "publishes"), [json!(["/default/t"]), json!([])]);
    let consumes =
        |subscription: &str| json!([{"topic": "/default/t", "subscription": subscription}]);
    assert_eq!(column(&listing, "consumes"), [consumes("old"), consumes("new")]);

    drop((worker, client));
    within("the connection to close", async { while list("/default/t")["total"] != 1 {} }).await;
    wire.create_producer("/default/other", "p").await.expect("created");
    assert_eq!(
        list("/default/other")["connections"][0]["consumes_total"],
        0,
        "only activity on the requested topic is counted"
    );
}
