//! A lone publish whose write stalls on the only serving thread.

use super::*;
use crate::listeners::Listeners;
use crate::serve::Servers;
use danube_wire::connect::Connector;
use danube_wire::proto::stream::stream_client::StreamClient;
use danube_wire::proto::stream::{Batch, ClientFrame, Message, OpenProducer};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// Generous timeout for slow machines; reached only if a response never arrives.
const TIMEOUT: Duration = Duration::from_secs(60);
const STORED: u32 = 1;
const REALTIME: u32 = 2;

/// Uses a blocking socket, whose timeout works even if the runtime is frozen.
fn assert_healthy(address: SocketAddr) {
    let mut socket = TcpStream::connect(address).expect("connects");
    socket.set_read_timeout(Some(TIMEOUT)).expect("is set");
    let request = format!("GET /healthz HTTP/1.1\r\nHost: {address}\r\n\r\n");
    socket.write_all(request.as_bytes()).expect("is sent");
    let mut status = [0; 12];
    socket.read_exact(&mut status).expect("is answered");
    assert_eq!(&status, b"HTTP/1.1 200");
}

fn publish(producer: u32, first_sequence: u64) -> ClientFrame {
    let messages = vec![Message { payload: "x".into(), publish_time: 1, ..Default::default() }];
    ClientFrame {
        batches: vec![Batch { producer, first_sequence, messages }],
        ..Default::default()
    }
}

#[test]
fn a_stalled_lone_write_blocks_neither_health_checks_nor_its_stream() {
    crate::start_serving_thread().expect("starts").block_on(stall_a_lone_write());
}

#[expect(clippy::await_holding_lock, reason = "holding the lock stalls the disk")]
async fn stall_a_lone_write() {
    let fixture = Fixture::open().await;
    fixture.create("/default/stored", Some(Intent::EventStream)).await;
    fixture.create("/default/realtime", None).await;
    let options = BrokerOptions::local(fixture._dir.path());
    let listeners = Listeners::bind(&options).await.expect("binds");
    let addresses = listeners.addresses;
    let (_channel, in_process) = crate::in_process::pair();
    let mut tasks = tokio::task::JoinSet::new();
    let stop = tokio_util::sync::CancellationToken::new();
    Servers { options: &options, parts: &fixture.parts, addresses, tasks: &mut tasks, stop: &stop }
        .serve(listeners, in_process, axum::Router::new());

    let url = format!("http://{}", addresses.broker);
    let mut client = StreamClient::new(Connector::default().connect(&url).await.expect("connects"));
    let (requests, outgoing) = tokio::sync::mpsc::channel(4);
    let outgoing = tokio_stream::wrappers::ReceiverStream::new(outgoing);
    let mut frames = client.session(outgoing).await.expect("opens").into_inner();
    let mut receive = async || {
        let frame = tokio::time::timeout(TIMEOUT, frames.message()).await;
        frame.expect("arrives").expect("no error").expect("a frame")
    };
    for (producer, topic) in [(STORED, "/default/stored"), (REALTIME, "/default/realtime")] {
        let open = OpenProducer {
            producer,
            topic: topic.into(),
            producer_name: "p".into(),
            ..Default::default()
        };
        requests
            .send(ClientFrame { open_producers: vec![open], ..Default::default() })
            .await
            .expect("is sent");
        assert_eq!(receive().await.producers_opened.len(), 1);
    }

    // A publish goes to the writer's thread if that happens to be awake, so try several.
    for sequence in 1..100 {
        fixture.parts.store.wait_idle();
        let mut writing = fixture.disk.writing_thread.subscribe();
        let stall = fixture.disk.stall.lock();
        requests.send(publish(STORED, sequence)).await.expect("is sent");
        tokio::time::timeout(TIMEOUT, writing.changed()).await.expect("writes").expect("is open");
        let thread = writing.borrow().clone().expect("is set");
        assert_healthy(addresses.http);
        requests.send(publish(REALTIME, sequence)).await.expect("is sent");
        assert_eq!(receive().await.acks[0].producer, REALTIME);
        drop(stall);
        assert_eq!(receive().await.acks[0].producer, STORED);
        if thread.name() == Some("serving") {
            return;
        }
    }
    panic!("no publish was written by the serving thread");
}
