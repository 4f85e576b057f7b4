//! What a broker asks of another one in its own name, at the port for clients: to take a log, or copies of messages, or to
//! tell of a topic, or of its load.
//!
//! Law: where tokens are asked for, only brokers are answered; and no call outlasts the broker that it went to.

use super::{away, copies, folders, inspect, letters, load, transfer};
use crate::node::Node;
use crate::topics::Topics;
use danube_core::{Fault, NodeId};
use danube_wire::peer::{AWAY, CHECK_FOLDERS, INSPECT, LOAD, Letter, PUBLISH, TAKE};
use danube_wire::status::to_status;
use danube_wire::unary::Message;
use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// How long a call may take.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Answers other brokers.
pub(crate) fn serve(topics: &Arc<Topics>) -> axum::Router {
    fn done((): ()) -> Letter {
        Letter::default()
    }
    route(topics, TAKE, |topics, part| transfer::take(topics, part).boxed())
        .merge(route(topics, PUBLISH, |topics, it| copies::take(topics, it).map_ok(done).boxed()))
        .merge(route(topics, LOAD, |topics, it| load::tell(topics, it).boxed()))
        .merge(route(topics, AWAY, |topics, it| away::tell(topics, it).boxed()))
        .merge(route(topics, CHECK_FOLDERS, |topics, it| folders::respond(topics, it).boxed()))
        .merge(route(topics, INSPECT, |topics, it| inspect::tell(topics, it).boxed()))
}

fn route<R: Message + Default + 'static, T: Message + 'static>(
    topics: &Arc<Topics>,
    path: &'static str,
    answer: fn(&Topics, R) -> BoxFuture<'_, Result<T, Fault>>,
) -> axum::Router {
    let Some(brokers) = &topics.brokers else { return axum::Router::new() };
    let weak = Arc::downgrade(topics);
    letters::route(path, brokers.gate(), move |asked: R| {
        let topics = weak.upgrade();
        async move {
            let topics = topics.ok_or_else(|| Status::unavailable("the broker is stopping"))?;
            answer(&topics, asked).await.map_err(|fault| to_status(&fault))
        }
    })
}

/// Has the broker `to` answer.
///
/// # Errors
/// `Retry`, with what that broker said or why it said nothing.
pub(super) async fn call<R: Message + 'static, T: Message + Default + 'static>(
    node: &Node,
    to: NodeId,
    path: &'static str,
    message: R,
) -> Result<T, Fault> {
    let unknown = || Fault::retry(format!("nobody knows where broker {to} is"));
    let brokers = node.brokers.as_ref().ok_or_else(unknown)?;
    let url = node.meta.view().broker(to).map(|it| it.at.broker.clone()).ok_or_else(unknown)?;
    let answer = async {
        brokers.client(&url).await?.call::<R, T>(path, tonic::Request::new(message)).await
    };
    let away = node.until(|view| view.broker(to).is_none_or(|it| it.away_since.is_some()));
    let why = tokio::select! {
        biased;
        () = away => "is away".to_owned(),
        answer = tokio::time::timeout(TIMEOUT, answer) => match answer {
            Ok(Ok(answer)) => return Ok(answer.into_inner()),
            Ok(Err(status)) => format!("refuses: {}", status.message()),
            Err(_) => format!("does not answer within {} s", TIMEOUT.as_secs()),
        },
    };
    Err(Fault::retry(format!("broker {to} {why}")))
}
