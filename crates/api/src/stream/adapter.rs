//! `Stream/Publish` and `Stream/Consume`, implemented as adapters over native streams.
//!
//! An adapter only translates messages; the native stream handles authorization, quotas, sequence
//! numbers and delivery. Clients of these RPCs do not look topics up, so the adapter opens a native
//! stream at the owning broker when a topic is remote.

pub(super) mod consume;
pub(super) mod publish;

use super::frame_memory;
use super::reader::{self, Incoming};
use super::refusal::Refused;
use crate::stream::deps::StreamDeps;
use danube_broker_access::guard::{CallContext, StreamAuthorization};
use danube_broker_access::shares::{Account, Resource};
use danube_broker_access::workers::{Client, Protocol};
use danube_broker_cluster::gateway::relay::native_stream::ClientCall;
use danube_wire::proto::stream::Refusal;
use danube_wire::status::to_status;
use danube_wire::stream::{BrokerFrame, ClientFrame};
use futures::StreamExt;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::codegen::BoxStream;
use tonic::codegen::http::request::Parts;

/// Capacity of each adapter channel. It is one message, so that backpressure reaches the other
/// side.
const CHANNEL_LEN: usize = 1;

/// Sends responses to the client.
type Responses<T> = mpsc::Sender<Result<T, Status>>;

/// An adapter's end of a native stream. Dropping `frames` ends it once its frames are answered;
/// dropping `replies` ends it at once.
struct NativeStream {
    frames: mpsc::Sender<ClientFrame>,
    replies: BoxStream<BrokerFrame>,
}

/// An authenticated call of `Publish` or `Consume`.
struct Call {
    deps: Arc<StreamDeps>,
    client: ClientCall,
    /// The account that is charged for a decoded request while it waits for its native stream.
    requests: Account,
}

impl Call {
    /// Starts a local native stream for a call. It ends with a status when the broker stops or the
    /// client's permissions change.
    fn start(
        deps: &Arc<StreamDeps>,
        auth: StreamAuthorization,
        request: &Parts,
    ) -> Result<(Call, NativeStream), Status> {
        let (frames, incoming) = mpsc::channel(CHANNEL_LEN);
        let incoming = Incoming::Adapter(incoming);
        let peer = request.extensions.get();
        let requests = deps.access.shares().pool(Resource::RequestBytes).account(&auth.holder());
        let worker = Client::of(Protocol::Native, auth.holder(), &request.headers, peer);
        let replies = reader::serve(Arc::clone(deps), auth, peer, worker, incoming);
        let replies = Box::pin(replies.map_err(|fault| to_status(&fault))?);
        let client = ClientCall(CallContext::new(request.headers.clone(), peer.cloned()));
        Ok((Call { deps: Arc::clone(deps), client, requests }, NativeStream { frames, replies }))
    }

    /// Opens a native stream at the broker at `url`. It ends with `UNAVAILABLE` if it breaks or
    /// this broker stops.
    async fn open_remote(&self, url: &str) -> Result<NativeStream, Refused> {
        let (frames, outgoing) = mpsc::channel(CHANNEL_LEN);
        let opened =
            self.client.open_stream(&self.deps.gateway, url, ReceiverStream::new(outgoing));
        let replies = opened.await.map_err(|why| {
            let reason =
                format!("cannot forward to the topic's broker at `{url}`: {why}; try again");
            Refused::new(Refusal::Retry, reason)
        })?;
        let state = (replies, url.to_owned(), self.deps.stopping.clone());
        let replies = futures::stream::unfold(state, |(mut replies, url, stopping)| async move {
            let reply = match stopping.run_until_cancelled(replies.next()).await {
                Some(reply) => reply?.map_err(|status| {
                    let why = status.message();
                    Status::unavailable(format!("forwarding to the broker at `{url}` ended: {why}"))
                }),
                None => Err(Status::unavailable(reader::STOPPING)),
            };
            Some((reply, (replies, url, stopping)))
        });
        Ok(NativeStream { frames, replies: Box::pin(replies) })
    }
}

/// Runs an adapter until it returns or its client goes away, and returns its responses.
fn spawn<T, F>(adapter: impl FnOnce(Responses<T>) -> F) -> BoxStream<T>
where
    T: Send + 'static,
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    let (responses, receiver) = mpsc::channel(CHANNEL_LEN);
    let running = adapter(responses.clone());
    tokio::spawn(async move {
        let ended = tokio::select! {
            ended = running => ended,
            () = responses.closed() => Ok(()),
        };
        if let Err(status) = ended {
            send(&responses, Err(status)).await;
        }
    });
    Box::pin(ReceiverStream::new(receiver))
}

/// Passes a frame to a stream. For a large frame, waits until the stream has handled it, because
/// its memory is counted only until the adapter reads its next request.
async fn send_frame(frames: &mpsc::Sender<ClientFrame>, frame: ClientFrame) {
    let is_large = frame_memory::is_large(&frame);
    send(frames, frame).await;
    if is_large {
        // Send an empty frame as a barrier. The stream takes it from the channel only after it has
        // handled the large one.
        send(frames, ClientFrame::default()).await;
        drop(frames.reserve().await);
    }
}

/// Sends a message and ignores a closed channel. An adapter detects that through the stream's
/// replies or in [`spawn`].
async fn send<T>(channel: &mpsc::Sender<T>, message: T) {
    let _ = channel.send(message).await;
}
