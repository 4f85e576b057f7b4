//! `danube bench echo --stream`: the baseline for the native protocol.
//!
//! The client repeats one encoded batch and the server only acknowledges it, with the same HTTP/2
//! settings as the broker and the SDK.

use super::echo::{ServerProcess, setting};
use super::load::{Load, RunLength, RunLimit};
use super::process::UsageMeter;
use super::report::{Latencies, Progress, Report};
use crate::message::unix_ms;
use bytes::BytesMut;
use danube_commands::channel::{self, Target};
use danube_commands::failure::Failure;
use danube_core::WallMs;
use danube_wire::connect::Channel;
use danube_wire::limit::REQUEST_LEN_MAX;
use danube_wire::proto::stream::{self as proto, PublishAck};
use danube_wire::stream::{
    self as wire, Batch, BrokerFrame, ClientFrame, ClientFrames, EncodedMessages, Message,
    NativeStreamServer, StreamHandler,
};
use futures::stream;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::codegen::http::request::Parts;
use tonic::{Request, Status};

/// HTTP/2 stream window in bytes, matching the broker's.
pub(super) const STREAM_WINDOW_LEN: u32 = 4 << 20;
/// HTTP/2 connection window in bytes, matching the broker's.
pub(super) const CONNECTION_WINDOW_LEN: u32 = 16 << 20;
/// Maximum HTTP/2 frame size in bytes, matching the broker's.
pub(super) const FRAME_LEN_MAX: u32 = 256 << 10;
/// Messages per batch without `--batch`.
const BATCH_DEFAULT: u32 = 100;
/// Timeout for a batch's acknowledgement.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts the echo server, measures streaming batches to it, and stops it.
pub(super) async fn measure(extent: RunLength, load: &Load) -> Result<Report, Failure> {
    let server = ServerProcess::start()?;
    let mut channels = Vec::new();
    for _ in 0..load.connections {
        channels.push(Target::plain(&server.url).connect().await?);
    }
    let progress = Progress::new("warming up");
    drive(&channels, load, RunLimit::of_count(load.warm_up), &progress).await?;
    progress.finish();

    let progress = Progress::new("echoing");
    let meter = UsageMeter::start(server.process())?;
    let started = Instant::now();
    let latencies = drive(&channels, load, RunLimit::starting_now(extent), &progress).await?;
    let elapsed = started.elapsed();
    let usage = meter.and_then(UsageMeter::end);
    progress.finish();
    let batch = load.batch.unwrap_or(BATCH_DEFAULT);
    Ok(Report {
        setting: format!("batches of {batch}, {}", setting(load)),
        size: load.size,
        messages: latencies.count(),
        latencies,
        latency_of: "batch to ack",
        elapsed,
        usage,
        ..Report::new("echo --stream")
    })
}

async fn drive(
    channels: &[Channel],
    load: &Load,
    limit: RunLimit,
    progress: &Progress,
) -> Result<Latencies, Failure> {
    let limit = Arc::new(limit);
    let mut tasks = JoinSet::new();
    for (index, channel) in (0..).zip(channels) {
        let channel = channel.clone();
        let load = load.clone();
        tasks.spawn(run(channel, load, index, Arc::clone(&limit), progress.clone()));
    }
    let mut latencies = Latencies::new();
    while let Some(ended) = tasks.join_next().await {
        let failed = |status| channel::failure("the echo server failed", &status);
        latencies.add(&ended.expect("the connection task does not panic").map_err(failed)?);
    }
    Ok(latencies)
}

async fn run(
    mut channel: Channel,
    load: Load,
    index: u32,
    limit: Arc<RunLimit>,
    progress: Progress,
) -> Result<Latencies, Status> {
    let count = load.batch.unwrap_or(BATCH_DEFAULT);
    let batches_max = (load.in_flight_of(index) / count as usize).max(1);
    let (outgoing, requests) = mpsc::channel(batches_max);
    let frames = Request::new(Frames(requests));
    let mut responses = channel::call(wire::open(&mut channel, frames, REQUEST_LEN_MAX)).await?;
    let messages = encoded(&load, count);
    let mut pending = VecDeque::new();
    let mut latencies = Latencies::new();
    let mut more = true;
    let mut first_sequence = 1;
    while more || !pending.is_empty() {
        while more && pending.len() < batches_max {
            more = (0..count).all(|_| limit.take().is_some());
            if more {
                let messages = messages.clone();
                pending.push_back(Instant::now());
                let batch = Batch { producer: 1, first_sequence, messages };
                first_sequence += u64::from(count);
                let sent = outgoing.send(batch).await;
                sent.map_err(|_| Status::unavailable("the stream ended"))?;
            }
        }
        if pending.is_empty() {
            break;
        }
        let response = tokio::time::timeout(STALL_TIMEOUT, responses.message()).await;
        let response =
            response.map_err(|_| Status::deadline_exceeded("timed out waiting for an ack"))??;
        let acks = response.ok_or_else(|| Status::unavailable("the stream ended"))?.rest.acks;
        for at in pending.drain(..acks.len()) {
            let at: Instant = at;
            latencies.record_many(at.elapsed(), count.into());
            progress.add(count.into());
        }
    }
    Ok(latencies)
}

fn encoded(load: &Load, count: u32) -> EncodedMessages {
    let payload = load.payload();
    let mut out = BytesMut::new();
    let publish_time = WallMs(unix_ms());
    let message = Message { payload: &payload, publish_time, ..Message::default() };
    (0..count).for_each(|_| EncodedMessages::put(&mut out, &message));
    EncodedMessages::new(out.freeze(), count)
}

/// Stream that wraps each queued batch in its own client frame.
struct Frames(mpsc::Receiver<Batch>);

impl stream::Stream for Frames {
    type Item = ClientFrame;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<ClientFrame>> {
        let frame = |batch| ClientFrame { batches: vec![batch], ..ClientFrame::default() };
        self.0.poll_recv(context).map(|batch| batch.map(frame))
    }
}

/// Returns the echo server's streaming service.
pub(super) fn service() -> NativeStreamServer<Echo> {
    NativeStreamServer::new(Echo, REQUEST_LEN_MAX)
}

/// Stream handler that acknowledges each batch and discards it.
#[derive(Clone)]
pub(super) struct Echo;

impl StreamHandler for Echo {
    type Frames = stream::BoxStream<'static, Result<BrokerFrame, Status>>;

    fn session(&self, _: &Parts, incoming: ClientFrames) -> Result<Self::Frames, Status> {
        Ok(Box::pin(stream::try_unfold(incoming, async |mut incoming| {
            let Some(frame) = incoming.next().await? else { return Ok(None) };
            let acks = frame.batches.into_iter().map(|batch| PublishAck {
                producer: batch.producer,
                first_sequence: batch.first_sequence,
                first_offset: batch.first_sequence,
                count: batch.messages.count(),
            });
            let rest = proto::BrokerFrame { acks: acks.collect(), ..Default::default() };
            Ok(Some((BrokerFrame { rest, ..BrokerFrame::default() }, incoming)))
        })))
    }
}
