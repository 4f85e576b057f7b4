//! Applies the callers' budgets to the console, the probes and the metrics.

use super::CallBudget;
use super::request::{BODY_TIMEOUT, BodyError, BodyReader};
use crate::guard::{AccessControl, CallContext, CallHead, bearer_token};
use crate::peer::Peer;
use axum::Router;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use danube_core::{Fault, FaultKind, cookie};
use std::sync::Arc;

/// Maximum size of a form that is posted to the console, in bytes.
const FORM_LEN_MAX: usize = 2 << 20;
/// The name of the cookie in which the console keeps its user's token.
const TOKEN_COOKIE: &str = "danube-token";

/// Makes the requests of `router` count against their callers' shares of memory.
pub fn limit_pages(router: Router, access: Arc<AccessControl>) -> Router {
    router.layer(from_fn_with_state(access, handle))
}

async fn handle(
    State(access): State<Arc<AccessControl>>,
    request: Request,
    next: Next,
) -> Response {
    let (head, body) = request.into_parts();
    let Some(peer) = head.extensions.get::<Peer>() else {
        return refusal(Fault::internal("the request has no connection"));
    };
    let token = bearer_token(&head.headers).or_else(|| cookie_token(&head.headers));
    let budget = CallBudget::new(&access, peer, token).for_administration(&access);
    let authorize = || async {
        // Authorize the request without naming its connection, so that a browser's connections do
        // not count against the user's connection quota.
        let mut context = CallContext::default();
        let value = token.and_then(|token| HeaderValue::try_from(format!("Bearer {token}")).ok());
        context.headers.extend(value.map(|value| (header::AUTHORIZATION, value)));
        access.admit_head(&context, CallHead { call: "console", topic: None }).await
    };
    // Allow the full timeout for reading a small body before the request is authorized. The sign-in
    // form needs this: it has no token in its headers, and may be slow to arrive.
    let reading =
        BodyReader::new(&budget, body, FORM_LEN_MAX).read(&access, BODY_TIMEOUT, authorize);
    let response = match reading.await {
        Ok(body) => next.run(Request::from_parts(head, body.bytes.clone().into())).await,
        Err(BodyError::TooLarge(_)) => {
            let message = format!("the request body is larger than {} MiB\n", FORM_LEN_MAX >> 20);
            (StatusCode::PAYLOAD_TOO_LARGE, message).into_response()
        }
        Err(error) => refusal(error.into()),
    };
    budget.count_response(response, refusal)
}

fn cookie_token(headers: &HeaderMap) -> Option<&str> {
    cookie::find(headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes), TOKEN_COOKIE)
}

fn refusal(fault: Fault) -> Response {
    let status = match fault.kind {
        FaultKind::Invalid => StatusCode::BAD_REQUEST,
        FaultKind::Unauthenticated => StatusCode::UNAUTHORIZED,
        FaultKind::Denied => StatusCode::FORBIDDEN,
        FaultKind::Exhausted => StatusCode::TOO_MANY_REQUESTS,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    };
    (status, format!("{}\n", fault.message)).into_response()
}
