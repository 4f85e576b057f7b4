//! A stream of Danube's native protocol to one broker of the cluster, on a connection of its own.
//! A stream never reconnects.

use super::body::in_small_frames;
use super::pacer::{Liveness, Pacer};
use crate::options::{CONNECT_TIMEOUT, EdgeOptions};
use danube_broker_telemetry::Clock;
use danube_core::Fault;
use danube_core::edge::EDGE_HEADER;
use danube_core::secret::redact_urls;
use danube_wire::brokers;
use danube_wire::connect::Channel;
use danube_wire::limit::REQUEST_LEN_MAX;
use danube_wire::peer::SESSION_BROKER;
use danube_wire::proto::stream as proto;
use danube_wire::stream::{self, BrokerFrame, ClientFrame};
use futures::StreamExt;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Request, Status, Streaming};
use tower::util::MapRequest;

/// A producer id that is reserved for pings, and never opened. Every outgoing frame includes a
/// request to close this producer. The broker confirms that at once, which shows that it has read
/// the frame.
const PING: u32 = 0;
/// Capacity of the queue of outgoing frames. The flow-control window keeps the number of batches
/// well below it.
const FRAMES_MAX: usize = 1 << 17;
/// The estimated size of a frame on the wire, excluding its messages.
const FRAME_OVERHEAD_BYTES: usize = 128;
/// The header that tells a proxy which broker a call is for.
const BROKER_HEADER: &str = "x-danube-broker-url";

/// Wraps `message` in a gRPC request, with the header that makes the cluster authorize it as coming
/// from an edge broker.
pub(crate) fn edge_request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(EDGE_HEADER, MetadataValue::from_static("1"));
    request
}

/// A broker's answer to one producer.
pub(crate) enum Answer {
    Opened(proto::ProducerOpened),
    Located(proto::Located),
    Ack(proto::PublishAck),
    Refused(proto::PublishRefusal),
}

impl Answer {
    pub(crate) fn unexpected() -> Fault {
        Fault::internal("the cluster answered a request that was not sent")
    }
}

#[derive(Default)]
struct State {
    pacer: Pacer,
    producers: HashMap<u32, mpsc::Sender<Answer>>,
    last_producer: u32,
}

pub(crate) struct BrokerStream {
    pub(crate) channel: Channel,
    pub(super) broker_url: String,
    /// The response headers, which list the cluster's brokers.
    pub(super) headers: MetadataMap,
    /// A fair lock at which the topics that want to send a batch queue up.
    pub(super) send_lock: Arc<tokio::sync::Mutex<()>>,
    frames: mpsc::Sender<ClientFrame>,
    state: Mutex<State>,
    confirmed: Notify,
    clock: Clock,
    end: CancellationToken,
    why_ended: OnceLock<String>,
}

impl BrokerStream {
    /// Opens a stream to the broker `broker_url` by connecting to `url`, which may be a proxy.
    /// Cancelling `stopped` ends the stream.
    pub(super) async fn connect(
        options: &EdgeOptions,
        url: &str,
        broker_url: &str,
        stopped: &CancellationToken,
    ) -> Result<Arc<BrokerStream>, Fault> {
        let token = options.read_token()?;
        let connector = options.connector()?;
        let end = stopped.child_token();
        let (frames, outgoing) = mpsc::channel(FRAMES_MAX);
        let outgoing = ReceiverStream::new(outgoing).take_until(end.clone().cancelled_owned());
        let mut request = edge_request(outgoing);
        if let (true, Ok(target)) = (url != broker_url, broker_url.parse()) {
            request.metadata_mut().insert(BROKER_HEADER, target);
        }
        let open = async {
            let channel = connector.connect(url).await.map_err(|error| error.to_string())?;
            let mut service = MapRequest::new(channel.clone(), in_small_frames);
            match stream::open(&mut service, request, REQUEST_LEN_MAX).await {
                Ok(response) => Ok((channel, response)),
                Err(status) => Err(format!("no session with `{url}`: {}", status.message())),
            }
        };
        let opened = timeout(CONNECT_TIMEOUT, open).await;
        let opened =
            opened.unwrap_or_else(|_| Err(format!("no broker answers at `{url}` in time")));
        let (channel, response) = opened.map_err(|why| Fault::retry(redact_urls(&why)))?;
        let header = |name: &str| response.metadata().get(name)?.to_str().ok();
        let broker_url = header(SESSION_BROKER).ok_or_else(|| {
            Fault::precondition("the server at the cluster's URL does not support edges")
        })?;
        let stream = Arc::new(BrokerStream {
            channel,
            broker_url: broker_url.to_owned(),
            headers: response.metadata().clone(),
            send_lock: Arc::default(),
            frames,
            state: Mutex::default(),
            confirmed: Notify::new(),
            clock: Clock::start(),
            end,
            why_ended: OnceLock::new(),
        });
        let options = options.clone();
        let has_new_token = move || options.read_token().is_ok_and(|current| current != token);
        tokio::spawn(Arc::clone(&stream).read(response.into_inner(), has_new_token));
        Ok(stream)
    }

    /// Returns response headers with the current list of the cluster's brokers.
    pub(super) async fn list_brokers(&self) -> Result<MetadataMap, Status> {
        let (headers, ..) = edge_request(()).into_parts();
        let listed = timeout(CONNECT_TIMEOUT, brokers::request_list(self.channel.clone(), headers));
        let response = listed.await.map_err(|_| Status::deadline_exceeded("no response"))??;
        Ok(response.into_parts().0)
    }

    pub(super) fn is_open(&self) -> bool {
        !self.end.is_cancelled()
    }

    /// Waits until the stream has ended, and returns why.
    pub(crate) async fn ended(&self) -> Fault {
        self.end.cancelled().await;
        let why = self.why_ended.get().map_or("the edge is stopping", String::as_str);
        Fault::retry(format!("lost the session with `{}`: {why}", self.broker_url))
    }

    pub(super) fn close(&self, why: &str) {
        self.why_ended.get_or_init(|| why.to_owned());
        self.end.cancel();
    }

    /// Waits until the flow-control window is no longer full, and returns its size in bytes.
    pub(super) async fn wait_for_window(&self) -> u64 {
        loop {
            let confirmed = self.confirmed.notified();
            if let Some(window) = self.state.lock().pacer.available_window() {
                return window;
            }
            confirmed.await;
        }
    }

    pub(super) fn send(&self, mut frame: ClientFrame) {
        frame.rest.close_producers.push(proto::CloseProducer { producer: PING });
        let bytes: usize = frame.batches.iter().map(|batch| batch.messages.bytes().len()).sum();
        let mut state = self.state.lock();
        state.pacer.on_sent(self.clock.now(), (bytes + FRAME_OVERHEAD_BYTES) as u64);
        if self.frames.try_send(frame).is_err() {
            self.close("the connection takes no more data");
        }
    }

    /// Registers a producer on this stream and returns its id. The broker's responses to that
    /// producer are sent to `answers`.
    pub(super) fn add_producer(&self, answers: mpsc::Sender<Answer>) -> u32 {
        let mut state = self.state.lock();
        let id = state.last_producer.saturating_add(1);
        if id == u32::MAX {
            self.close("its producer ids are used up");
        }
        state.last_producer = id;
        state.producers.insert(id, answers);
        id
    }

    pub(super) fn close_producer(&self, producer: u32) {
        self.state.lock().producers.remove(&producer);
        let mut frame = ClientFrame::default();
        frame.rest.close_producers.push(proto::CloseProducer { producer });
        self.send(frame);
    }

    async fn read(
        self: Arc<BrokerStream>,
        mut frames: Streaming<BrokerFrame>,
        has_new_token: impl Fn() -> bool,
    ) {
        let mut seconds = interval(Duration::from_secs(1));
        seconds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = self.end.cancelled() => return,
                frame = frames.message() => match frame {
                    Ok(Some(frame)) => self.dispatch(frame.rest),
                    Ok(None) => self.close("the broker has ended it"),
                    Err(status) => self.close(status.message()),
                },
                _ = seconds.tick() => if has_new_token() {
                    self.close("edge.token_file has changed")
                } else {
                    self.check_liveness()
                },
            }
        }
    }

    fn check_liveness(&self) {
        let liveness = self.state.lock().pacer.on_second();
        match liveness {
            Liveness::Alive => {}
            Liveness::Ping => self.send(ClientFrame::default()),
            Liveness::Dead => self.close("the broker does not answer pings"),
        }
    }

    fn dispatch(&self, frame: proto::BrokerFrame) {
        let mut state = self.state.lock();
        for _ in frame.producers_closed.iter().filter(|closed| closed.producer == PING) {
            state.pacer.on_confirmed(self.clock.now());
            self.confirmed.notify_waiters();
        }
        let opened =
            frame.producers_opened.into_iter().map(|item| (item.producer, Answer::Opened(item)));
        let located = frame.located.into_iter().map(|item| (item.producer, Answer::Located(item)));
        let acks = frame.acks.into_iter().map(|item| (item.producer, Answer::Ack(item)));
        let refusals =
            frame.refusals.into_iter().map(|item| (item.producer, Answer::Refused(item)));
        for (producer, answer) in opened.chain(located).chain(acks).chain(refusals) {
            if state.producers.get(&producer).is_some_and(|to| to.try_send(answer).is_err()) {
                return self.close(&Answer::unexpected().message);
            }
        }
    }
}
