//! Carries requests to another broker's replicas on streams that stay open between them.
//!
//! A gRPC call for each append would cost both brokers more than the append itself. A stream has
//! one request in flight, so none waits behind another, and dropping a call cancels its request.

use danube_wire::connect::Channel;
use danube_wire::peer::peer_client::PeerClient;
use danube_wire::peer::{PEER_MESSAGE_LEN_MAX, ReplicaRequest, ReplicaResponse};
use futures::FutureExt;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::Streaming;

/// The number of idle streams that are kept open to one broker.
const IDLE_STREAMS_KEPT: usize = 4;

/// The reusable streams for replica requests on one gRPC channel.
pub(crate) struct ReplicaStreams {
    channel: Channel,
    idle: Mutex<Vec<ReplicaStream>>,
}

struct ReplicaStream {
    requests: mpsc::Sender<ReplicaRequest>,
    responses: Streaming<ReplicaResponse>,
}

impl ReplicaStreams {
    pub(super) fn new(channel: Channel) -> ReplicaStreams {
        ReplicaStreams { channel, idle: Mutex::default() }
    }

    /// Returns the response to `request`, or `None` if the broker is unreachable.
    pub(crate) async fn call(&self, request: ReplicaRequest) -> Option<ReplicaResponse> {
        let mut stream = match self.take_idle() {
            Some(stream) => {
                stream.requests.try_send(request).ok()?;
                stream
            }
            None => Box::pin(self.open(request)).await?,
        };
        let response = stream.responses.message().await.ok()??;
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_STREAMS_KEPT {
            idle.push(stream);
        }
        Some(response)
    }

    /// Returns an idle stream, and drops those that have ended with their connection.
    fn take_idle(&self) -> Option<ReplicaStream> {
        let mut idle = self.idle.lock();
        while let Some(mut stream) = idle.pop() {
            if stream.responses.message().now_or_never().is_none() {
                return Some(stream);
            }
        }
        None
    }

    async fn open(&self, first: ReplicaRequest) -> Option<ReplicaStream> {
        let (requests, mut queued) = mpsc::channel(1);
        requests.try_send(first).ok()?;
        let queued = futures::stream::poll_fn(move |cx| queued.poll_recv(cx));
        let mut client =
            PeerClient::new(self.channel.clone()).max_decoding_message_size(PEER_MESSAGE_LEN_MAX);
        let responses = client.replicate_stream(queued).await.ok()?.into_inner();
        Some(ReplicaStream { requests, responses })
    }
}
