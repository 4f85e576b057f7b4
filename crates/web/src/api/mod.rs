//! The HTTP API below `/v1/`. The table in [`routes`] drives both dispatch and the OpenAPI
//! document.

mod brokers;
mod call;
mod consumers;
mod depth;
mod event_stream;
mod events;
mod json;
mod leases;
mod openapi;
mod output;
mod publish;
mod publish_entries;
mod response;
mod routes;
mod schemas;
mod sessions;
mod settle;
mod setup;
mod steps;
mod task_admin;
mod tasks;
#[cfg(test)]
mod tests;
mod url;
mod workflows;

use crate::backend::{Backend, credentials_of};
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use call::Call;
use danube_broker_access::guard::CallHead;
use danube_core::Fault;
use danube_wire::peer::BROKERS;
pub(crate) use response::error_response;
use routes::{Content, ROUTES};
use std::sync::Arc;
pub(crate) use url::is_api_path;
use url::{Query, Target};

pub(crate) async fn handle(backend: &Arc<Backend>, request: Request) -> Response {
    dispatch(backend, request).await.unwrap_or_else(error_response)
}

async fn dispatch(backend: &Arc<Backend>, request: Request) -> Result<Response, Fault> {
    let (request, body) = request.into_parts();
    let credentials = credentials_of(&request);
    let path = url::decode_path(request.uri.path());
    let (target, name) = Target::parse(path.as_deref().unwrap_or_default(), request.uri.path());
    let route = ROUTES.iter().find(|route| route.target == target);
    let head = CallHead {
        call: route.and_then(|route| route.rpc).map_or("HTTP", |rpc| rpc.call),
        topic: matches!(target, Target::Topic(_)).then_some(name),
    };
    // Read the body before reporting an error in the URL: a response that leaves it unread would
    // close the connection.
    let body = backend.read_body_of(head, &credentials, body).await?;
    let path = path.as_deref().map_err(Fault::clone)?;
    let route = route.ok_or_else(|| {
        if url::task_name(name).is_some() {
            // Report the unknown route as invalid, because a client would take a 404 to mean "no
            // task has this name".
            return Fault::invalid(format!(
                "`{path}` is not a route; write a colon in a task's name as `%3A`, or if a proxy \
                 decodes it, address the task as `QUEUE@named?task_name=NAME`"
            ));
        }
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
    let named_queue = url::queue_of_named(target, name);
    let mut allowed: Vec<_> = route.query.iter().map(|parameter| parameter.name).collect();
    allowed.extend(named_queue.map(|_| url::TASK_NAME));
    let query = Query::parse(request.uri.query().unwrap_or_default(), &allowed)?;
    let name = match named_queue {
        Some(queue) => url::named_task(queue, &query)?,
        None => name.to_owned(),
    };
    let mut response = (route.handler)(Call {
        backend: Arc::clone(backend),
        credentials,
        name,
        query,
        headers: request.headers,
        body,
    })
    .await?;
    if route.lists_brokers()
        && let Some(urls) = brokers::header(backend)
    {
        response.headers_mut().insert(BROKERS, urls);
    }
    Ok(response)
}
