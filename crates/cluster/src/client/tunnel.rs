//! Multiplexes forwarded publish and ack calls of the compatible API over one stream (a tunnel) to
//! the topic's owner.
//!
//! A separate gRPC call per message would cost both brokers more than handling the message. The
//! owner runs each call through the normal handler, with the client's token. Routing and retries
//! are in [`gateway`](crate::gateway).

use super::{Peers, lost};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use danube_wire::peer::Tunnelled;
use danube_wire::peer::peer_client::PeerClient;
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
/// The first cluster format level at which every broker accepts tunnels.
const LEVEL: u32 = 14;
/// Maximum number of calls queued for sending on one tunnel.
const QUEUED_MAX: usize = 64;

/// Returns whether calls to the gRPC method `path` use the tunnel at this cluster format level.
pub(super) fn takes(path: &str, level: u32) -> bool {
    level >= LEVEL && [SEND, ACK].contains(&path)
}

/// A bidirectional stream that carries many forwarded calls to one broker.
pub(super) struct Tunnel {
    calls: mpsc::Sender<Tunnelled>,
    count: AtomicU64,
    waiting: Mutex<HashMap<u64, oneshot::Sender<Tunnelled>>>,
    ended: CancellationToken,
}

/// Removes a call from the tunnel's pending map when the call completes or is cancelled.
struct Waiting<'a>(&'a Tunnel, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.lock().remove(&self.1);
    }
}

impl Tunnel {
    /// Returns the tunnel to the broker at `url`, opening one if necessary.
    pub(super) async fn to(peers: &Peers, url: &str) -> Result<Arc<Tunnel>, Status> {
        if let Some(open) = peers.tunnels.lock().get(url).filter(|it| !it.ended.is_cancelled()) {
            return Ok(Arc::clone(open));
        }
        let client = peers.rpc_client(url).await?;
        let mut tunnels = peers.tunnels.lock();
        tunnels.retain(|_, it| !it.ended.is_cancelled());
        Ok(Arc::clone(tunnels.entry(url.to_owned()).or_insert_with(|| {
            let ((calls, queued), (count, waiting, ended)) =
                (mpsc::channel(QUEUED_MAX), Default::default());
            let tunnel = Arc::new(Tunnel { calls, count, waiting, ended });
            tokio::spawn(Arc::clone(&tunnel).run(client, queued));
            tunnel
        })))
    }

    async fn run(
        self: Arc<Self>,
        mut client: PeerClient,
        mut queued: mpsc::Receiver<Tunnelled>,
    ) -> Result<(), Status> {
        let _ends = self.ended.drop_guard_ref();
        let calls = futures::stream::poll_fn(move |cx| queued.poll_recv(cx));
        let calls = Request::new(calls.take_until(self.ended.clone().cancelled_owned()));
        let mut answers = client.tunnel(calls).await?.into_inner();
        while let Some(answer) = answers.message().await? {
            self.waiting.lock().remove(&answer.number).map(|caller| caller.send(answer));
        }
        Ok(())
    }

    /// Sends a unary call through the tunnel and waits for its response.
    pub(super) async fn forward(
        &self,
        path: &str,
        request: Request<Box<dyn Outgoing>>,
    ) -> Result<Response<Bytes>, Status> {
        let (number, (tell, told)) = (self.count.fetch_add(1, Relaxed), oneshot::channel());
        let (metadata, body) = (pack(request.metadata()), request.get_ref().encoded());
        self.waiting.lock().insert(number, tell);
        let _waiting = Waiting(self, number);
        let answer = self.ended.run_until_cancelled(async {
            self.calls
                .send(Tunnelled { number, text: path.to_owned(), code: 0, metadata, body })
                .await
                .ok()?;
            told.await.ok()
        });
        let answer = answer.await.flatten().ok_or_else(|| lost("the tunnel stream to the broker has closed"))?;
        match Code::from(answer.code) {
            Code::Ok => Ok(Response::new(answer.body)),
            code => Err(Status::with_metadata(code, answer.text, unpack(&answer.metadata))),
        }
    }
}

pub(crate) fn pack(metadata: &MetadataMap) -> Vec<Bytes> {
    let each = metadata
        .as_ref()
        .iter()
        .flat_map(|(name, value)| [name.as_str().as_bytes(), value.as_bytes()]);
    each.map(Bytes::copy_from_slice).collect()
}

pub(crate) fn unpack(packed: &[Bytes]) -> MetadataMap {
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
