//! Tells HTTP clients the addresses of a cluster's brokers, and whether this one serves.

use super::call::Call;
use super::response::json_response;
use crate::backend::Backend;
use axum::http::HeaderValue;
use axum::response::Response;
use danube_broker_access::guard::{CallHead, LIST_BROKERS};
use danube_core::Fault;
use danube_wire::peer::LISTED_BROKERS_MAX;
use schemars::JsonSchema;
use serde::Serialize;

#[derive(Serialize, JsonSchema)]
pub(super) struct BrokerList {
    /// The HTTP addresses of up to 8 brokers. Empty for a standalone broker.
    brokers: Vec<String>,
}

/// Handles `/v1/brokers`. It reads only this broker's memory, so that every client can poll it.
pub(super) async fn list(call: Call) -> Result<Response, Fault> {
    let backend = &call.backend;
    let head = CallHead { call: LIST_BROKERS, topic: None };
    backend.access.admit_head(&call.credentials, head).await?;
    if let Some(why) = backend.availability.why_stepped_aside() {
        return Err(Fault::retry(why));
    }
    Ok(json_response(&BrokerList { brokers: urls(backend) }))
}

/// Returns the header value that lists the brokers, or `None` if there are none to list.
pub(super) fn header(backend: &Backend) -> Option<HeaderValue> {
    HeaderValue::try_from(urls(backend).join(",")).ok().filter(|urls| !urls.is_empty())
}

/// Lists the HTTP addresses of a cluster's brokers, except those that clients reach through a
/// proxy.
fn urls(backend: &Backend) -> Vec<String> {
    let view = backend.catalog.view();
    let direct = view.brokers().filter(|(_, broker)| broker.at.proxy.is_none());
    let urls = direct.map(|(_, broker)| &broker.at.http).filter(|url| !url.is_empty());
    urls.take(LISTED_BROKERS_MAX).cloned().collect()
}
