//! Startup endpoint: answers health checks and reports progress while a broker waits to join its
//! cluster, or for the replicas of its log.
//!
//! Clients get an error instead of hanging on an open port. These connections are closed once the
//! broker starts serving.

use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use danube_broker_access::BrowserGuard;
use danube_broker_access::budget::PeerBudget;
use danube_broker_access::connections::{ConnectionSlots, LimitedListener};
use danube_broker_access::health::Readiness;
use danube_broker_access::server;
use danube_keys::TlsServer;
use danube_meta::StartupWait;
use danube_wire::peer::{FORWARDED, not_here};
use danube_wire::proto::danube_admin as proto;
use danube_wire::unary;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;

/// The method that `danube ctl` calls to learn the id and Raft address of a broker before adding it
/// to the cluster.
const CLUSTER_STATUS_PATH: &str = "/danube_admin.ClusterAdmin/ClusterStatus";

/// Serves the startup endpoint on `listeners` until the future is dropped.
///
/// # Errors
/// If a listener cannot be shared.
pub async fn serve(
    listeners: &[&TcpListener],
    tls: Option<&TlsServer>,
    public_urls: &[String],
    raft_addr: &str,
    status_rx: watch::Receiver<Option<StartupWait>>,
) -> std::io::Result<Infallible> {
    let shutdown = CancellationToken::new();
    let _shutdown_on_drop = shutdown.clone().drop_guard();
    for &listener in listeners {
        let copy = rustix::io::dup(listener)?;
        let copy = TcpListener::from_std(copy.into())?;
        let ready_rx = status_rx.clone();
        let fallback_rx = status_rx.clone();
        let raft = raft_addr.to_owned();
        let is_ready = Arc::new(|| false);
        let services = Arc::new([]);
        let health = Readiness { is_ready, services, stopping: shutdown.clone() }.into_server();
        let router = Routes::new(health)
            .into_axum_router()
            .route("/healthz", get(|| async { "ok\n" }))
            .route("/readyz", get(move || async move { refuse_http(&ready_rx) }))
            .fallback(move |request: Request| {
                handle_request(fallback_rx.clone(), raft.clone(), request)
            });
        let guard = BrowserGuard::new(listener.local_addr()?).allowing(public_urls);
        let router = guard.protect_grpc(router);
        let tls = tls.map(TlsServer::config);
        let slots = ConnectionSlots::of_brokers(false, PeerBudget::default().pool().clone());
        let listener = LimitedListener::new(copy, &slots, tls);
        let serving = server::serve(router, listener, shutdown.clone());
        tokio::spawn(async move {
            if let Err(error) = serving.await {
                tracing::warn!(%error, "cannot serve the startup status of this broker");
            }
        });
    }
    std::future::pending().await
}

fn startup_message(status_rx: &watch::Receiver<Option<StartupWait>>) -> String {
    let waiting = status_rx.borrow();
    let reason = waiting.as_ref().map_or("the catalog is being opened", |waiting| &waiting.reason);
    format!("this broker is starting: {reason}")
}

fn refuse_http(status_rx: &watch::Receiver<Option<StartupWait>>) -> Response {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", startup_message(status_rx))).into_response()
}

async fn handle_request(
    status_rx: watch::Receiver<Option<StartupWait>>,
    raft_addr: String,
    request: Request,
) -> Response {
    let kind = request.headers().get(header::CONTENT_TYPE);
    if !kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
        return refuse_http(&status_rx);
    }
    let node = status_rx.borrow().as_ref().map(|waiting| waiting.node.0);
    if let Some(self_node_id) = node.filter(|_| request.uri().path() == CLUSTER_STATUS_PATH) {
        let status = proto::ClusterStatusResponse { self_node_id, raft_addr, ..Default::default() };
        let handler = unary::handler(move |_: tonic::Request<proto::Empty>| async move {
            Ok(tonic::Response::new(status))
        });
        return unary::serve(Some(handler), request.map(Body::new), None).await.into_response();
    }
    let mut status = Status::unavailable(startup_message(&status_rx));
    if request.headers().contains_key(FORWARDED) {
        // The call has not run, so the broker that forwarded it can hold it and send it again.
        not_here(status.metadata_mut());
    }
    status.into_http::<Body>().into_response()
}
