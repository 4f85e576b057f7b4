//! The native protocol, `danube.stream.v1`: one stream carries all producers and consumers of a
//! client.
//!
//! A stream has two halves: a task that reads the client's frames, and a response body that writes
//! the broker's. They share only the outbox.
//!
//! Invariant: a stream's memory is bounded by its flow-control windows, and the failure of one
//! topic does not affect the stream's other topics.

mod consumers;
mod deps;
mod frame_memory;
mod left_out;
mod locate;
mod outbox;
mod patterns;
mod producers;
mod reader;
mod refusal;
mod settle;

use crate::discovery::describe_cluster;
use crate::dispatch::Dispatcher;
use danube_broker_access::guard;
use danube_broker_access::workers::{Client, Protocol};
use danube_core::Fault;
use danube_wire::limit::REQUEST_LEN_MAX;
use danube_wire::peer::SESSION_BROKER;
use danube_wire::status::to_status;
use danube_wire::stream::{
    BrokerFrame, ClientFrame, ClientFrames, NativeStreamServer, StreamHandler,
};
pub use deps::StreamDeps;
use outbox::StreamError;
use reader::Incoming;
use std::future::poll_fn;
use std::sync::Arc;
use tokio::sync::mpsc;
use tonic::Status;
use tonic::codegen::http::request::Parts;
use tonic::metadata::MetadataMap;

/// Implements `danube.stream.v1.Stream`.
#[derive(Clone)]
pub struct StreamService {
    dispatcher: Dispatcher,
    deps: Arc<StreamDeps>,
}

/// Creates the gRPC server for `danube.stream.v1.Stream`.
pub fn server(dispatcher: Dispatcher, deps: Arc<StreamDeps>) -> Server {
    NativeStreamServer::new(StreamService { dispatcher, deps }, REQUEST_LEN_MAX)
}

/// Starts a stream inside this broker for an admitted caller. Dropping its replies ends it.
pub(crate) fn open_local(
    deps: &Arc<StreamDeps>,
    caller: guard::Caller,
    client: Option<Client>,
) -> Result<(mpsc::Sender<ClientFrame>, LocalReplies), Fault> {
    let (frames, incoming) = mpsc::channel(1);
    let peer = caller.peer.clone();
    let auth = caller.into_stream_authorization();
    let incoming = Incoming::Local(incoming);
    let replies = reader::serve(Arc::clone(deps), auth, peer.as_ref(), client, incoming)?;
    Ok((frames, LocalReplies(replies)))
}

/// The response frames of an in-process stream, whose client is this broker itself.
pub(crate) struct LocalReplies(outbox::Frames);

impl LocalReplies {
    /// Returns the next frame, or `None` once the stream has ended. Cancel safe.
    pub(crate) async fn next_frame(&mut self) -> Result<Option<BrokerFrame>, Fault> {
        let next = poll_fn(|cx| self.0.poll_frame(cx)).await;
        LocalReplies::convert(next)
    }

    /// Like [`next_frame`](Self::next_frame), but leaves deliveries in their queues.
    pub(crate) async fn next_responses(&mut self) -> Result<Option<BrokerFrame>, Fault> {
        let next = poll_fn(|cx| self.0.poll_responses(cx)).await;
        LocalReplies::convert(next)
    }

    fn convert(
        next: Option<Result<BrokerFrame, StreamError>>,
    ) -> Result<Option<BrokerFrame>, Fault> {
        next.transpose().map_err(|error| match error {
            StreamError::Broker(fault) => fault,
            // This stream's client is the broker itself, so a client error is an internal one.
            StreamError::Client(status) => Fault::internal(status.message()),
        })
    }
}

/// The gRPC server for `danube.stream.v1.Stream`.
pub type Server = NativeStreamServer<StreamService>;

impl StreamHandler for StreamService {
    type Frames = outbox::Frames;

    fn session(&self, request: &Parts, incoming: ClientFrames) -> Result<outbox::Frames, Status> {
        // This only authenticates. Access to each topic is authorized when it is used.
        let auth = guard::admit_stream(&self.deps.access, request);
        self.dispatcher.count("Stream", "session", auth.as_ref().err());
        let auth = auth.map_err(|fault| to_status(&fault))?;
        let incoming = Incoming::Client(incoming);
        let peer = request.extensions.get();
        let client = Client::of(Protocol::Native, auth.holder(), &request.headers, peer);
        reader::serve(Arc::clone(&self.deps), auth, peer, client, incoming)
            .map_err(|fault| to_status(&fault))
    }

    fn stream_metadata(&self) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        describe_cluster(&self.deps.catalog, &mut metadata);
        if let Ok(url) = self.deps.broker_url.parse() {
            metadata.insert(SESSION_BROKER, url);
        }
        metadata
    }
}
