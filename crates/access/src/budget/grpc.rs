//! Applies the callers' budgets to all gRPC calls of a listener.

use super::message_stream::MessageStream;
use super::request::{BodyError, BodyReader, GRPC_PREFIX_LEN, UNCHECKED_WAIT, stalled_message};
use super::{CALL_LEN, CallBudget};
use crate::guard::{AccessControl, CallContext, CallHead, bearer_token};
use crate::peer::{Peer, STREAM_WINDOW, WatchedBody};
use crate::shares::{Holder, Resource};
use crate::slots::Priority;
use axum::Router;
use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use bytes::Bytes;
use danube_core::Fault;
use danube_wire::limit::{REQUEST_LEN_MAX, check_request_entries};
use danube_wire::peer::{CLIENT_ADDRESS, FORWARDED};
use danube_wire::status::to_status;
use http_body::Frame;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// How a call's messages flow, and who may make it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CallKind {
    Unary,
    /// A unary admin call, for which an administrator may use the capacity reserved for operators.
    Administration,
    /// One request, and a stream of deliveries that flow control bounds.
    Deliveries,
    /// Streams in both directions. The service authenticates the call before it reads.
    NativeStream,
    /// A health check or a watch of the health, which needs no token.
    Health,
    /// gRPC reflection, which streams in both directions and needs no token.
    Reflection,
    /// A call between brokers. Its handler authenticates the caller before reading the request
    /// body.
    Peer,
}

impl CallKind {
    fn of(path: &str) -> CallKind {
        let begins = |prefix: &str| path.starts_with(prefix);
        if begins("/danube.stream.v1.Stream/") {
            CallKind::NativeStream
        } else if path == "/danube.ConsumerService/ReceiveMessages" {
            CallKind::Deliveries
        } else if begins("/danube.peer.") {
            CallKind::Peer
        } else if begins("/danube_admin.") || begins("/danube.control.") {
            CallKind::Administration
        } else if begins("/grpc.health.") {
            CallKind::Health
        } else if begins("/grpc.reflection.") {
            CallKind::Reflection
        } else {
            CallKind::Unary
        }
    }
}

/// Makes the calls of `router` count against their callers' shares of connections and memory.
pub fn limit_grpc(router: Router, access: Arc<AccessControl>) -> Router {
    router.layer(from_fn_with_state(access, handle))
}

async fn handle(
    State(access): State<Arc<AccessControl>>,
    request: Request,
    next: Next,
) -> Response {
    serve(&access, request, next).await.unwrap_or_else(|fault| to_status(&fault).into_http())
}

async fn serve(access: &AccessControl, request: Request, next: Next) -> Result<Response, Fault> {
    let kind = CallKind::of(request.uri().path());
    if kind == CallKind::Peer {
        return Ok(next.run(request).await);
    }
    let (mut head, body) = request.into_parts();
    // A standalone broker gets no forwarded calls, so drop the header that marks a call as
    // forwarded. With authentication, a call with that header is refused later.
    if access.security().tokens.is_none() && !access.is_in_cluster() {
        head.headers.remove(FORWARDED);
    }
    let budget = budget_of(access, &head, kind)?;
    match kind {
        CallKind::NativeStream => {
            let mut buffers = budget.open_stream(access)?;
            let body = watch_unread(access, &budget, body);
            let body = Body::new(MessageStream::new(body, budget.clone(), &mut buffers));
            let response = next.run(Request::from_parts(head, body)).await;
            Ok(budget.count_native_stream(response, buffers))
        }
        CallKind::Reflection => {
            // A client that reads no responses makes the broker buffer a whole window of requests.
            let is_unauthenticated = matches!(budget.holder(), Holder::Unauthenticated(_));
            let len = if is_unauthenticated { STREAM_WINDOW as usize } else { CALL_LEN };
            let memory = budget.take(&budget.identity.requests, len)?;
            let body = Body::new(watch_unread(access, &budget, body));
            let response = next.run(Request::from_parts(head, body)).await;
            Ok(response.map(|body| Body::new(Holding { body, _memory: memory })))
        }
        _ => serve_one_request(access, &budget, kind, head, body, next).await,
    }
}

fn watch_unread(access: &AccessControl, budget: &CallBudget, body: Body) -> WatchedBody {
    let account = access.shares().pool(Resource::UnreadBytes).account(budget.holder());
    budget.peer.unread().watch(body, &account)
}

/// Returns the call's budget. On a broker without authentication, also marks the connection as
/// established, so that it counts against its caller's share and is not evicted.
fn budget_of(access: &AccessControl, head: &Parts, kind: CallKind) -> Result<CallBudget, Fault> {
    let peer = head.extensions.get::<Peer>();
    let peer = peer.ok_or_else(|| Fault::internal("the request has no connection"))?;
    let mut budget = CallBudget::new(access, peer, bearer_token(&head.headers));
    if access.security().tokens.is_none() {
        if head.headers.contains_key(FORWARDED) {
            peer.establish_as_broker();
            let client = head.headers.get(CLIENT_ADDRESS);
            let client = client.and_then(|address| address.to_str().ok()?.parse().ok());
            budget = budget.charged_to(access, Holder::admitted(None, client));
        } else if kind == CallKind::Administration {
            peer.establish_without_token(Priority::Administrator)?;
        } else if !matches!(kind, CallKind::Health | CallKind::Reflection) {
            peer.establish_without_token(Priority::Tenant)?;
        }
    }
    if kind == CallKind::Administration {
        budget = budget.for_administration(access);
    }
    Ok(budget)
}

async fn serve_one_request(
    access: &AccessControl,
    budget: &CallBudget,
    kind: CallKind,
    head: Parts,
    body: Body,
    next: Next,
) -> Result<Response, Fault> {
    let is_public = kind == CallKind::Health;
    let len_max = if is_public { crate::health::REQUEST_LEN_MAX } else { REQUEST_LEN_MAX };
    let authorize = || async {
        if is_public {
            return Ok(());
        }
        let context = CallContext::new(head.headers.clone(), Some(budget.peer.clone()));
        access.admit_head(&context, CallHead { call: head.uri.path(), topic: None }).await
    };
    let reader = BodyReader::of_grpc(budget, body, len_max);
    let mut body = match reader.read(access, UNCHECKED_WAIT, authorize).await {
        Ok(body) => body,
        // Pass on only the start of an oversized message. The service refuses it by its length
        // prefix, with an error that names the service's own limit.
        Err(BodyError::TooLarge(prefix)) => {
            return Ok(next.run(Request::from_parts(head, prefix.into())).await);
        }
        Err(BodyError::Stalled) => return Err(Fault::retry(stalled_message())),
        Err(BodyError::Refused(fault)) => return Err(fault),
    };
    check_request_entries(body.bytes.get(GRPC_PREFIX_LEN..).unwrap_or_default())?;
    // Move the bytes out but keep `body` alive, so that their memory stays charged while the
    // handler holds the decoded request.
    let bytes = std::mem::take(&mut body.bytes);
    let request = Request::from_parts(head, bytes.into());
    if kind == CallKind::Deliveries {
        let buffers = budget.open_stream(access)?;
        return Ok(budget.count_deliveries(next.run(request).await, buffers));
    }
    let response = next.run(request).await;
    match kind {
        CallKind::Health => {
            Ok(response.map(|inner| Body::new(Holding { body: inner, _memory: body })))
        }
        _ => {
            drop(body);
            budget.count_first_chunk(response)
        }
    }
}

/// A response body that keeps its call's memory counted until it ends.
struct Holding<T> {
    body: Body,
    _memory: T,
}

impl<T: Unpin> HttpBody for Holding<T> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
