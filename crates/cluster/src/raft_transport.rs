//! gRPC transport for Raft and catalog RPCs, on a dedicated port.
//!
//! The port is served by the replication threads, which never block. Catalog RPCs are sent and
//! handled on the consensus thread.
//!
//! Invariant: when authentication is enabled, only callers that have the cluster's secret can send
//! these RPCs.

use crate::client::{PeerConnections, relay};
use crate::peer_guard::PeerGuard;
use crate::replication::{ReplicaHandler, ReplicationRuntime};
use danube_broker_access::BrowserGuard;
use danube_broker_access::budget::PeerPort;
use danube_broker_access::connections::{ConnectionSlots, LimitedListener};
use danube_broker_access::server;
use danube_keys::TlsServer;
use danube_meta::{BoxedFuture, PeerRpcHandler, PeerTransport, PeerTransportError};
use danube_wire::connect::peer::is_connection_refused;
use danube_wire::connect::{Cause, ConnectError};
use danube_wire::peer::peer_client::PeerClient;
use danube_wire::peer::peer_server::Peer;
use danube_wire::peer::{
    ConsensusRequest, ConsensusResponse, Empty, PEER_MESSAGE_LEN_MAX, RelayedBytes, ReplicaRequest,
    ReplicaResponse,
};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status, Streaming};

/// Larger requests have connections of their own, so that no heartbeat queues behind them.
const SMALL_REQUEST_BYTES_MAX: usize = 4 << 10;
const DISTRUST_WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Sends Raft and catalog RPCs to other brokers.
pub(crate) struct RaftTransport {
    links: Arc<PeerConnections>,
    bulk_links: Arc<PeerConnections>,
}

impl RaftTransport {
    pub(crate) fn new(links: Arc<PeerConnections>) -> RaftTransport {
        RaftTransport { bulk_links: Arc::new(links.bulk_pool()), links }
    }
}

impl PeerTransport for RaftTransport {
    fn send(
        &self,
        address: &str,
        request: ConsensusRequest,
    ) -> BoxedFuture<Result<ConsensusResponse, PeerTransportError>> {
        let is_small = request.encoded_len() <= SMALL_REQUEST_BYTES_MAX;
        let links = Arc::clone(if is_small { &self.links } else { &self.bulk_links });
        let address = address.to_owned();
        Box::pin(async move {
            let response = connect(&links, &address).await?.consensus(request).await;
            Ok(response.map_err(|status| call_failed(&address, &status))?.into_inner())
        })
    }
}

async fn connect(links: &PeerConnections, address: &str) -> Result<PeerClient, PeerTransportError> {
    let channel = links.channel_to(address).await.map_err(|failed| match failed.error {
        ConnectError::Untrusted { why, .. } => untrusted_peer(address, &why),
        error => unreachable_peer(address, error.to_string(), failed.is_refused),
    })?;
    Ok(PeerClient::new(channel).max_decoding_message_size(PEER_MESSAGE_LEN_MAX))
}

fn call_failed(address: &str, status: &Status) -> PeerTransportError {
    match Cause::of(status) {
        _ if status.code() == Code::Unauthenticated => untrusted_peer(address, status.message()),
        _ if status.code() == Code::Unimplemented => PeerTransportError {
            is_refused: false,
            why: format!(
                "{address} is not a Raft address, or its broker runs a version before 0.4.0; to \
                 upgrade from such a version, stop all brokers first"
            ),
        },
        Cause::Untrusted(why) => untrusted_peer(address, &why),
        Cause::Broken(why) => unreachable_peer(address, why, is_connection_refused(status)),
    }
}

fn unreachable_peer(address: &str, why: String, is_refused: bool) -> PeerTransportError {
    PeerTransportError {
        is_refused,
        why: format!("the broker at {address} does not answer: {why}"),
    }
}

fn untrusted_peer(address: &str, why: &str) -> PeerTransportError {
    // Drop the text after the semicolon, which is advice meant for clients.
    let why = why.split_once(';').map_or(why, |(why, _)| why);
    let why = format!(
        "this broker and the one at {address} do not trust each other ({why}); start all \
         with the same --auth-mode, and the same DANUBE_CLUSTER_SECRET or the same CA and \
         token secret"
    );
    warn_of_distrust(&why);
    PeerTransportError { is_refused: false, why }
}

/// Returns a function that runs the server of the Raft port. Catalog RPCs are handled on the
/// runtime that polls its future.
pub(crate) fn serve(
    listener: TcpListener,
    tls: Option<TlsServer>,
    guard: PeerGuard,
    links: Arc<PeerConnections>,
    replication: &ReplicationRuntime,
) -> std::io::Result<Box<dyn FnOnce(PeerRpcHandler) -> BoxedFuture<()> + Send>> {
    let listener = listener.into_std()?;
    let runtime = replication.handle.clone();
    let replicas = replication.handler.clone();
    Ok(Box::new(move |handler| {
        Box::pin(async move {
            let service = RaftService {
                catalog: Arc::new(handler),
                consensus_thread: Handle::current(),
                replicas,
                links,
                relay_slots: Arc::new(Semaphore::new(relay::CONNECTIONS_MAX)),
            };
            let _ = AbortOnDropHandle::new(runtime.spawn(run(listener, tls, guard, service))).await;
        })
    }))
}

async fn run(
    listener: std::net::TcpListener,
    tls: Option<TlsServer>,
    guard: PeerGuard,
    service: RaftService,
) {
    // Register the listener with this runtime.
    let bound = listener.local_addr().and_then(|at| Ok((TcpListener::from_std(listener)?, at)));
    let (listener, address) = match bound {
        Ok(bound) => bound,
        Err(error) => {
            return tracing::error!(%error, "cannot accept connections from other brokers");
        }
    };
    let catalog = Arc::clone(&service.catalog);
    let links = Arc::clone(&service.links);
    let slots = ConnectionSlots::of_brokers(tls.is_some(), guard.budget().pool().clone());
    let router = guard.protect(PeerPort::Raft, service);
    let router = BrowserGuard::new(address).protect_grpc(router);
    let acceptor =
        LimitedListener::new(listener, &slots, tls.as_ref().map(TlsServer::mutual_config));
    let serving = server::serve(router, acceptor, CancellationToken::new());
    tokio::select! {
        Err(error) = serving => tracing::error!(%error, "the peer RPC server has stopped"),
        never = links.monitor(move || catalog.other_members()) => match never {},
    }
}

/// The peer service on the Raft port. It implements only the RPCs of the Raft groups and relays.
struct RaftService {
    catalog: Arc<PeerRpcHandler>,
    consensus_thread: Handle,
    replicas: ReplicaHandler,
    links: Arc<PeerConnections>,
    relay_slots: Arc<Semaphore>,
}

impl RaftService {
    async fn on_consensus_thread<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<tonic::Response<T>, Status> {
        let response = AbortOnDropHandle::new(self.consensus_thread.spawn(work)).await;
        response.map(tonic::Response::new).map_err(|_| Status::unavailable("the catalog is closed"))
    }
}

#[tonic::async_trait]
impl Peer for RaftService {
    async fn consensus(
        &self,
        request: tonic::Request<ConsensusRequest>,
    ) -> Result<tonic::Response<ConsensusResponse>, Status> {
        let catalog = Arc::clone(&self.catalog);
        self.on_consensus_thread(async move { catalog.handle(request.into_inner()).await }).await
    }

    async fn relay(
        &self,
        request: tonic::Request<Streaming<RelayedBytes>>,
    ) -> Result<tonic::Response<BoxStream<'static, Result<RelayedBytes, Status>>>, Status> {
        let check_target =
            |address: String| async move { self.links.check_relay_target(&address).await };
        let slots = Arc::clone(&self.relay_slots);
        relay::serve(request.into_inner(), slots, check_target).await.map(tonic::Response::new)
    }

    async fn ping(&self, _: tonic::Request<Empty>) -> Result<tonic::Response<Empty>, Status> {
        Ok(tonic::Response::new(Empty {}))
    }

    async fn replicate(
        &self,
        request: tonic::Request<ReplicaRequest>,
    ) -> Result<tonic::Response<ReplicaResponse>, Status> {
        Ok(tonic::Response::new(self.replicas.handle(request.into_inner()).await))
    }

    async fn replicate_stream(
        &self,
        requests: tonic::Request<Streaming<ReplicaRequest>>,
    ) -> Result<tonic::Response<BoxStream<'static, Result<ReplicaResponse, Status>>>, Status> {
        let replicas = self.replicas.clone();
        let responses = requests.into_inner().and_then(move |request| {
            let replicas = replicas.clone();
            async move { Ok(replicas.handle(request).await) }
        });
        Ok(tonic::Response::new(responses.boxed()))
    }
}

/// Logs `why` unless a like warning is recent. Most callers drop the reason of a failed RPC, and a
/// wrong certificate would then look like a cut link.
fn warn_of_distrust(why: &str) {
    static WARNED_AT: Mutex<Option<Instant>> = Mutex::new(None);
    let mut warned_at = WARNED_AT.lock();
    if warned_at.is_none_or(|at| at.elapsed() >= DISTRUST_WARNING_INTERVAL) {
        *warned_at = Some(Instant::now());
        drop(warned_at);
        tracing::warn!("{why}");
    }
}
