//! Connections: more than there are descriptors for, of which those too many are refused and nobody else
//! notices; and who is told to be connected.

use crate::harness::{Node, danube_ok, get};
use crate::wire::{Wire, message, within};
use danube_sdk::Client;
use danube_wire::connect::Connector;
use serde_json::{Value, json};
use std::io::{ErrorKind, Read};
use std::net::TcpStream;
use tokio::task::block_in_place;

/// More than the broker may have files and connections together.
const IDLE: usize = 400;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_too_many_are_refused_and_the_others_go_on() {
    let under = ["sh", "-c", "ulimit -n 256 && exec \"$@\"", "sh"];
    let node = block_in_place(|| Node::start_under(&under, &[]));
    let at = node.addresses().clone();
    let mut wire = Wire::connect(&at.broker).await;
    let id = wire.create_producer("/default/t", "p").await.expect("created");

    let host = at.broker.replace("http://", "");
    let mut idle: Vec<TcpStream> =
        (0..IDLE).map(|_| TcpStream::connect(&host).expect("the broker listens")).collect();
    // It is closed by the broker, as all before it that were too many.
    let last = block_in_place(|| idle[IDLE - 1].read(&mut [0; 64]));
    assert!(matches!(last, Ok(0)) || last.is_err(), "{last:?}");
    let first = &mut idle[0];
    first.set_nonblocking(true).expect("a socket");
    let mut answer = [0; 64];
    // The server has greeted it, or will.
    let is_open = match first.read(&mut answer) {
        Ok(len) => len > 0,
        Err(error) => error.kind() == ErrorKind::WouldBlock,
    };
    assert!(is_open, "there was room for the first");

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
    let told = node.stderr().matches("connection limit reached").count();
    assert_eq!(told, 1, "{}", node.stderr());

    drop(idle);
    within("room for another", async {
        loop {
            // Where it is refused still, connecting fails, or the call.
            let Ok(channel) = Connector::default().connect(&at.broker).await else { continue };
            if Wire::over(channel).create_producer("/default/t", "later").await.is_ok() {
                break;
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_holds_messages_is_told_first() {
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
    within("the answer", worker.ack(&first)).await.expect("acknowledged");
    within("a message", worker.next()).await.expect("received");

    let ask = |topic: &str| -> Value {
        let line = ["ctl", "--endpoint", &at.admin, "-o", "json", "brokers", "connections"];
        let told = block_in_place(|| danube_ok(&[&line[..], &["--topic", topic]].concat()));
        serde_json::from_str(&told).expect("a document")
    };
    let of = |told: &Value, name: &str| -> Vec<Value> {
        let connections = told["connections"].as_array().expect("a list");
        connections.iter().map(|one| one[name].clone()).collect()
    };
    // The figures by which a topic is asked are a little older than the messages.
    let told = within("all that is held", async {
        loop {
            let told = ask("/default/t");
            if of(&told, "in_flight") == [2, 1] {
                break told;
            }
        }
    })
    .await;
    assert_eq!(of(&told, "wire"), ["compatible", "native"]);
    assert_eq!(of(&told, "publishes"), [json!(["/default/t"]), json!([])]);
    let consumes =
        |subscription: &str| json!([{"topic": "/default/t", "subscription": subscription}]);
    assert_eq!(of(&told, "consumes"), [consumes("old"), consumes("new")]);

    drop((worker, client));
    within("the end of a connection", async { while ask("/default/t")["total"] != 1 {} }).await;
    wire.create_producer("/default/other", "p").await.expect("created");
    assert_eq!(
        ask("/default/other")["connections"][0]["consumes_total"],
        0,
        "only what it does there"
    );
}
