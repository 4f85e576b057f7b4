//! Multiplexes forwarded publish and ack calls of the compatible API over one stream (a tunnel) to
//! the topic's owner.
//!
//! A separate gRPC call per message would cost both brokers more than handling the message. The
//! owner runs each call through the normal handler, with the client's token. Routing and retries
//! are in [`gateway`](crate::gateway).

use super::dialer::Path;
use super::{Peers, owner_unreachable, owner_unreachable_after};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use danube_broker_topics::in_doubt;
use danube_wire::peer::peer_client::PeerClient;
use danube_wire::peer::{Tunnelled, was_not_here};
use danube_wire::unary::Outgoing;
use futures::StreamExt;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Response, Status};

pub(crate) const SEND: &str = "/danube.ProducerService/SendMessage";
pub(crate) const ACK: &str = "/danube.ConsumerService/Ack";
/// Maximum number of calls queued for sending on one tunnel.
const QUEUED_MAX: usize = 64;

/// Returns whether calls to the gRPC method `path` use the tunnel.
pub(super) fn is_tunnelled(path: &str) -> bool {
    [SEND, ACK].contains(&path)
}

/// A bidirectional stream that carries many forwarded calls to one broker.
pub(super) struct Tunnel {
    path: Option<Arc<Path>>,
    calls: mpsc::Sender<Tunnelled>,
    next_call_id: AtomicU64,
    pending: Mutex<HashMap<u64, PendingCall>>,
    ended: CancellationToken,
}

struct PendingCall {
    response: oneshot::Sender<Tunnelled>,
    /// Whether the other broker may have received the call.
    is_sent: bool,
}

/// Removes a call from the tunnel's pending map when the call completes or is cancelled.
struct PendingCallGuard<'a>(&'a Tunnel, u64);

impl Drop for PendingCallGuard<'_> {
    fn drop(&mut self) {
        self.0.pending.lock().remove(&self.1);
    }
}

impl Tunnel {
    /// Returns the tunnel to the broker at `url`, opening one if necessary.
    pub(super) async fn get_or_open(peers: &Peers, url: &str) -> Result<Arc<Tunnel>, Status> {
        let path = peers.links.as_ref().map(|links| links.routes().path(url));
        let is_usable = |tunnel: &Tunnel| {
            !tunnel.ended.is_cancelled()
                && tunnel.path.as_ref().map(Arc::as_ptr) == path.as_ref().map(Arc::as_ptr)
        };
        if let Some(open) = peers.tunnels.lock().get(url).filter(|tunnel| is_usable(tunnel)) {
            return Ok(Arc::clone(open));
        }
        let client = peers.rpc_client(url).await?;
        let mut tunnels = peers.tunnels.lock();
        // A tunnel on a network path that has been replaced finishes its calls, and ends when that
        // path is closed.
        tunnels.retain(
            |to, tunnel| {
                if to == url { is_usable(tunnel) } else { !tunnel.ended.is_cancelled() }
            },
        );
        Ok(Arc::clone(tunnels.entry(url.to_owned()).or_insert_with(|| {
            let (calls, queued) = mpsc::channel(QUEUED_MAX);
            let (next_call_id, pending, ended) = Default::default();
            let tunnel = Arc::new(Tunnel { path, calls, next_call_id, pending, ended });
            tokio::spawn(Arc::clone(&tunnel).run(client, queued));
            tunnel
        })))
    }

    async fn run(
        self: Arc<Self>,
        mut client: PeerClient,
        mut queued: mpsc::Receiver<Tunnelled>,
    ) -> Result<(), Status> {
        let _cancel_on_exit = self.ended.drop_guard_ref();
        let calls = futures::stream::poll_fn(move |cx| queued.poll_recv(cx));
        let tunnel = Arc::clone(&self);
        let calls = calls.filter(move |call| std::future::ready(tunnel.mark_sent(call.number)));
        let calls = Request::new(calls.take_until(self.ended.clone().cancelled_owned()));
        let opened = client.tunnel(calls).await;
        if opened.as_ref().is_err_and(|status| was_not_here(status.metadata())) {
            // A starting broker refuses the stream without reading any call.
            self.pending.lock().clear();
        }
        let mut responses = opened?.into_inner();
        while let Some(response) = responses.message().await? {
            self.pending.lock().remove(&response.number).map(|call| call.response.send(response));
        }
        // A broker that ends the stream cleanly has answered every call that it has read, so the
        // pending calls have not run.
        if responses.trailers().await?.is_some() {
            self.pending.lock().clear();
        }
        Ok(())
    }

    /// Records that a forwarded RPC is about to be sent. Returns `false` if its caller no longer
    /// waits for the response.
    fn mark_sent(&self, number: u64) -> bool {
        self.pending.lock().get_mut(&number).map(|call| call.is_sent = true).is_some()
    }

    /// Returns the error of a call that got no response, and keeps it from being sent later.
    fn abandon(&self, number: u64) -> Status {
        let why = "the tunnel stream to the broker has closed";
        if self.pending.lock().remove(&number).is_some_and(|call| call.is_sent) {
            owner_unreachable_after(&in_doubt::fault(why))
        } else {
            owner_unreachable(why)
        }
    }

    /// Sends a unary call through the tunnel and waits for its response.
    pub(super) async fn forward(
        &self,
        path: &str,
        request: Request<Box<dyn Outgoing>>,
    ) -> Result<Response<Bytes>, Status> {
        let number = self.next_call_id.fetch_add(1, Relaxed);
        let (tx, mut rx) = oneshot::channel();
        let metadata = pack_metadata(request.metadata());
        let body = request.get_ref().encoded();
        self.pending.lock().insert(number, PendingCall { response: tx, is_sent: false });
        let _pending_guard = PendingCallGuard(self, number);
        let response = self.ended.run_until_cancelled(async {
            self.calls
                .send(Tunnelled { number, text: path.to_owned(), code: 0, metadata, body })
                .await
                .ok()?;
            (&mut rx).await.ok()
        });
        // A response that arrived just before the end of the stream still counts.
        let response = response.await.flatten().or_else(|| rx.try_recv().ok());
        let response = response.ok_or_else(|| self.abandon(number))?;
        match Code::from(response.code) {
            Code::Ok => Ok(Response::new(response.body)),
            code => {
                Err(Status::with_metadata(code, response.text, unpack_metadata(&response.metadata)))
            }
        }
    }
}

pub(crate) fn pack_metadata(metadata: &MetadataMap) -> Vec<Bytes> {
    let parts = metadata
        .as_ref()
        .iter()
        .flat_map(|(name, value)| [name.as_str().as_bytes(), value.as_bytes()]);
    parts.map(Bytes::copy_from_slice).collect()
}

pub(crate) fn unpack_metadata(packed: &[Bytes]) -> MetadataMap {
    let header = |[name, value]: &[Bytes; 2]| {
        Some((
            HeaderName::from_bytes(name).ok()?,
            HeaderValue::from_maybe_shared(value.clone()).ok()?,
        ))
    };
    let mut headers = HeaderMap::new();
    // Headers beyond the map's capacity are dropped; a client cannot have sent that many.
    packed
        .as_chunks()
        .0
        .iter()
        .filter_map(header)
        .for_each(|(name, value)| drop(headers.try_insert(name, value)));
    MetadataMap::from_headers(headers)
}
