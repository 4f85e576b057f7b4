//! The brokers repeat a forwarded call, unless it is a publish that could be stored twice.

use super::Cluster;
use super::confirmations::consume_all;
use super::faults::{Fault, Faults};
use super::operator_errors::JOBS;
use super::replication::files_below;
use crate::harness::{Node, address};
use crate::queues::{Queues, batch};
use crate::wire::{Wire, message};
use danube_wire::peer::{FORWARDED, was_not_here};
use danube_wire::proto::danube::ReceiveRequest;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

/// A broker holds a call at least this long for an owner that restarts.
const RESTART_WINDOW: Duration = Duration::from_secs(10);

/// Publishes through the HTTP API, and returns whether that was acknowledged. On a slow machine a
/// restart outlasts the hold, so a publish that `is_held` is sent again after a full one.
fn publish_over_http(node: &Node, payload: &str, headers: &str, is_held: bool) -> JoinHandle<bool> {
    let host = address(&node.addresses().http).to_owned();
    let request = format!(
        "POST /v1/topics{JOBS}:publish HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\
         {headers}Content-Length: {}\r\n\r\n{payload}",
        payload.len()
    );
    tokio::spawn(async move {
        loop {
            let sent = Instant::now();
            let mut stream = TcpStream::connect(&host).await.expect("the broker listens");
            stream.write_all(request.as_bytes()).await.expect("written");
            let mut response = String::new();
            stream.read_to_string(&mut response).await.expect("text");
            if response.starts_with("HTTP/1.1 200") {
                return true;
            }
            assert!(response.starts_with("HTTP/1.1 503"), "{response}");
            println!("refused after {:?}: {response}", sent.elapsed());
            if !is_held || sent.elapsed() < RESTART_WINDOW {
                return false;
            }
        }
    })
}

/// Restarts broker 0 between the write of `payload` and its acknowledgement.
async fn interrupt(
    cluster: &mut Cluster,
    faults: &Faults,
    payload: &str,
    publish: impl FnOnce(&Node) -> JoinHandle<bool>,
) -> bool {
    // The first write after a start creates a journal file, which must not stall.
    let queues = Queues::connect(&cluster.nodes[1]).await;
    queues.store(batch(JOBS, &["warm"])).await;
    faults.set(cluster, 0, Fault::LogStalls);
    let published = publish(&cluster.nodes[1]);
    cluster.until("the message is in the journal", |cluster| {
        let files = files_below(&cluster.nodes[0].data_dir().join("wal"));
        let journal = files.iter().filter(|path| path.extension().is_some_and(|end| end == "log"));
        journal
            .flat_map(std::fs::read)
            .any(|bytes| String::from_utf8_lossy(&bytes).contains(payload))
    });
    cluster.nodes[0].kill();
    faults.clear();
    cluster.nodes[0].restart();
    published.await.expect("the publish ends")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_publish_is_stored_once_if_its_owner_dies_before_it_responds() {
    let (mut cluster, faults) = Faults::start(false);
    cluster.create_on_first_broker(&[format!("{JOBS} --intent task_queue --persistence wal")]);
    let mut wire = Wire::connect(&cluster.nodes[1].addresses().broker).await;
    let producer = wire.create_producer(JOBS, "p").await.expect("created");

    let plain = |node: &Node| publish_over_http(node, "unnumbered", "", false);
    interrupt(&mut cluster, &faults, "unnumbered", plain).await;
    let tunnelled = message(JOBS, producer, "p", b"tunnelled".to_vec());
    let compatible = |_: &Node| tokio::spawn(async move { wire.send(tunnelled).await.is_ok() });
    interrupt(&mut cluster, &faults, "tunnelled", compatible).await;
    let headers = "Danube-Producer: h\r\nDanube-Sequence: 1\r\n";
    let sequenced = |node: &Node| publish_over_http(node, "sequenced", headers, true);
    assert!(interrupt(&mut cluster, &faults, "sequenced", sequenced).await, "it is repeated");

    // A publish that cannot have reached the owner waits for it.
    cluster.nodes[0].kill();
    let held = publish_over_http(&cluster.nodes[1], "held", "", true);
    cluster.nodes[0].restart();
    assert!(held.await.expect("the publish ends"));

    let mut consumed = consume_all(&cluster.nodes[1], JOBS).await;
    consumed.retain(|payload| payload != "warm");
    assert_eq!(consumed, ["unnumbered", "tunnelled", "sequenced", "held"]);
}

/// A successor is in this position until its catalog has applied its own claim.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_relay_is_told_to_retry_by_a_broker_that_does_not_own_the_topic_yet() {
    let (mut cluster, _faults) = Faults::start(false);
    cluster.create_on_first_broker(&[format!("{JOBS} --intent event_stream")]);
    let mut wire = Wire::connect(&cluster.nodes[1].addresses().broker).await;
    let consumer_id = wire.subscribe(JOBS, "s", "c").await.expect("subscribed");

    let mut request = tonic::Request::new(ReceiveRequest { request_id: 1, consumer_id });
    request.metadata_mut().insert(FORWARDED, "1".parse().expect("a header value"));
    let refused = wire.consumers.receive_messages(request).await.expect_err("it is not the owner");
    assert!(was_not_here(refused.metadata()), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn producers_at_different_brokers_can_create_the_same_topic_at_once() {
    let cluster = Cluster::start();
    let clients = [0, 1, 2].map(|at| cluster.client(at));
    for number in 0..8 {
        let topic = format!("/default/first-use-{number}");
        let opening = clients.iter().map(|client| client.producer(&topic).open());
        for producer in futures::future::join_all(opening).await {
            producer.expect("opens").send("job", None).await.expect("published");
        }
    }
}
