//! How letters get from one broker to another: by gRPC, at a port of their own.
//!
//! All of this runs on the thread of the consensus, so that no message traffic delays it.
//!
//! Law: where tokens are asked for, nobody without the cluster's secret has a word in its catalog.

use super::Links;
use crate::broker::{StartError, server};
use crate::connections::{Door, Seats};
use crate::http::BrowserGuard;
use axum::extract::Request;
use axum::response::IntoResponse;
use axum::routing::post;
use danube_core::Fault;
use danube_keys::TlsServer;
use danube_meta::{Peers, Pending, Post, Unsent};
use danube_wire::connect::{Cause, ConnectError};
use danube_wire::peer::{ASK, LETTER_LEN_MAX, Letter};
use danube_wire::status::to_status;
use danube_wire::unary::{self, Client, Message};
use std::sync::Arc;
use tokio::net::TcpListener;
use tonic::body::Body;
use tonic::service::Routes;
use tonic::{Code, Status};

/// The way to other brokers.
pub(super) struct Letters(pub(super) Arc<Links>);

/// Lets brokers pass, and has others written down once there is an audit log.
pub(super) type Gate = Arc<dyn Fn(&str, &Request) -> Result<(), Fault> + Send + Sync>;

impl Peers for Letters {
    fn send(&self, address: &str, letter: Vec<u8>) -> Pending<Result<Vec<u8>, Unsent>> {
        let (links, address) = (Arc::clone(&self.0), address.to_owned());
        Box::pin(async move {
            let channel = links.to(&address).await.map_err(|error| match error {
                ConnectError::Untrusted { why, .. } => stranger(&address, &why),
                error => unsent(&address, error.to_string()),
            })?;
            let mut client = Client::new(channel).max_decoding_message_size(LETTER_LEN_MAX);
            let request = tonic::Request::new(Letter { body: letter.into() });
            let answer = client.call::<Letter, Letter>(ASK, request).await;
            let answer = answer.map_err(|status| match Cause::of(&status) {
                _ if status.code() == Code::Unauthenticated => stranger(&address, status.message()),
                Cause::Untrusted(why) => stranger(&address, &why),
                Cause::Broken(why) => unsent(&address, why),
            })?;
            Ok(answer.into_inner().body.into())
        })
    }
}

fn unsent(address: &str, why: String) -> Unsent {
    let is_refused = why.contains("refused");
    Unsent { is_refused, why: format!("the broker at {address} does not answer: {why}") }
}

fn stranger(address: &str, why: &str) -> Unsent {
    // What follows the reason is advice for clients.
    let why = why.split_once(';').map_or(why, |(why, _)| why);
    let why = format!(
        "this broker and the one at {address} do not trust each other ({why}); start all with the same --auth-mode, and the same \
         DANUBE_CLUSTER_SECRET or authority and secret of tokens"
    );
    Unsent { is_refused: false, why }
}

/// Takes in what others ask.
pub(super) fn serve(
    listener: TcpListener,
    tls: Option<TlsServer>,
    gate: Gate,
) -> Result<Box<dyn FnOnce(Post) -> Pending<()> + Send>, StartError> {
    let listener = listener.into_std();
    let listener = listener.map_err(|error| StartError::Options(error.to_string()))?;
    Ok(Box::new(move |desk| Box::pin(run(listener, tls, gate, desk))))
}

/// Answers what other brokers ask by `path`. Where tokens are asked for, nobody else is answered.
pub(super) fn route<R, T, F>(
    path: &'static str,
    gate: Gate,
    answer: impl Fn(R) -> F + Clone + Send + Sync + 'static,
) -> axum::Router
where
    R: Message + Default + 'static,
    T: Message + 'static,
    F: Future<Output = Result<T, Status>> + Send + 'static,
{
    let answer = move |request: Request| {
        let (admitted, answer) = (gate(path, &request), answer.clone());
        async move {
            if let Err(fault) = admitted {
                return to_status(&fault).into_http::<Body>().into_response();
            }
            let handler = unary::handler(move |asked: tonic::Request<R>| async move {
                answer(asked.into_inner()).await.map(tonic::Response::new)
            });
            let request = request.map(Body::new);
            unary::serve(Some(handler), request, Some(LETTER_LEN_MAX)).await.into_response()
        }
    };
    axum::Router::new().route(path, post(answer))
}

async fn run(listener: std::net::TcpListener, tls: Option<TlsServer>, gate: Gate, desk: Post) {
    // From here on it belongs to the runtime of this thread.
    let bound = listener.local_addr().and_then(|at| Ok((TcpListener::from_std(listener)?, at)));
    let (listener, address) = match bound {
        Ok(bound) => bound,
        Err(error) => return tracing::error!(%error, "other brokers cannot connect"),
    };
    let router = route(ASK, gate, move |letter: Letter| {
        let desk = desk.clone();
        async move { Ok(Letter { body: desk.answer(&letter.body).await.into() }) }
    });
    let router = BrowserGuard::new(address).protect_grpc(router);
    let door = Door::new(
        listener,
        &Seats::of_brokers(tls.is_some()),
        tls.as_ref().map(TlsServer::mutual_config),
    );
    let serving = server().add_routes(Routes::from(router)).serve_with_incoming(door.stream());
    if let Err(error) = serving.await {
        tracing::error!(%error, "other brokers are not served any more");
    }
}
