//! The HTTP API below `/v1/`. The table in [`routes`] drives both dispatch and the OpenAPI
//! document.

mod call;
mod consumers;
mod events;
mod json;
mod leases;
mod openapi;
mod publish;
mod response;
mod routes;
mod schemas;
mod setup;
mod tasks;
#[cfg(test)]
mod tests;
mod url;

use crate::backend::{Backend, credentials_of};
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use call::Call;
pub(crate) use call::Watchers;
use danube_core::Fault;
use danube_wire::peer::{BROKERS, LISTED_BROKERS_MAX};
pub(crate) use response::error_response;
use routes::{Content, ROUTES};
use std::sync::Arc;
use url::{Query, Target};

pub(crate) const PREFIX: &str = "/v1/";

pub(crate) async fn handle(
    backend: &Arc<Backend>,
    watchers: &Watchers,
    request: Request,
) -> Response {
    dispatch(backend, watchers, request).await.unwrap_or_else(error_response)
}

async fn dispatch(
    backend: &Arc<Backend>,
    watchers: &Watchers,
    request: Request,
) -> Result<Response, Fault> {
    let (request, body) = request.into_parts();
    let credentials = credentials_of(&request);
    // Read the body before routing: an error response that leaves it unread would close the
    // connection.
    let body = backend.read_body(&credentials, body).await?;
    let path = url::decode_path(request.uri.path())?;
    let (target, name) = Target::parse(&path);
    let route = ROUTES.iter().find(|route| route.target == target).ok_or_else(|| {
        Fault::not_found(format!(
            "`{path}` is not a route; routes look like `/v1/topics/default/jobs:publish`, and \
             `/v1/openapi.json` lists them"
        ))
    })?;
    let method = route.method();
    if request.method != method {
        let mut response = error_response(Fault::invalid(format!(
            "`{path}` takes {method}, not {}",
            request.method
        )));
        *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(method));
        return Ok(response);
    }
    if matches!(route.request, Content::None) && !body.bytes.is_empty() {
        return Err(Fault::invalid(format!("`{path}` takes no body; use query parameters")));
    }
    let allowed: Vec<_> = route.query.iter().map(|parameter| parameter.name).collect();
    let query = Query::parse(request.uri.query().unwrap_or_default(), &allowed)?;
    let mut response = (route.handler)(Call {
        backend: Arc::clone(backend),
        watchers: watchers.clone(),
        credentials,
        name: name.to_owned(),
        query,
        headers: request.headers,
        body,
    })
    .await?;
    if route.lists_brokers()
        && let Some(urls) = broker_urls(backend)
    {
        response.headers_mut().insert(BROKERS, urls);
    }
    Ok(response)
}

/// Lists the HTTP addresses of a cluster's brokers, except those that clients reach through a
/// proxy.
fn broker_urls(backend: &Backend) -> Option<HeaderValue> {
    let view = backend.catalog.view();
    let direct = view.brokers().filter(|(_, broker)| broker.at.proxy.is_none());
    let urls: Vec<_> =
        direct.take(LISTED_BROKERS_MAX).map(|(_, broker)| broker.at.http.as_str()).collect();
    HeaderValue::try_from(urls.join(",")).ok().filter(|urls| !urls.is_empty())
}
