//! Defines what a route's handler receives for an HTTP API request, and limits the number of
//! long-running requests.

use super::url::Query;
use crate::backend::Backend;
use crate::body::RequestBody;
use axum::http::HeaderMap;
use danube_broker_access::guard::CallContext;
use danube_core::Fault;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum number of concurrent server-sent event streams and long polls for task results,
/// together, at one broker.
const WATCHERS_MAX: usize = 10_000;

pub(super) struct Call {
    pub backend: Arc<Backend>,
    pub watchers: Watchers,
    pub credentials: CallContext,
    /// The topic name, topic pattern or task id from the request's URL path, not yet validated.
    pub name: String,
    pub query: Query,
    pub headers: HeaderMap,
    pub body: RequestBody,
}

/// Limits the concurrent event streams and waits for task results. Pulls are limited separately, by
/// the queue service.
#[derive(Clone)]
pub(crate) struct Watchers(Arc<Semaphore>);

impl Default for Watchers {
    fn default() -> Watchers {
        Watchers(Arc::new(Semaphore::new(WATCHERS_MAX)))
    }
}

impl Watchers {
    pub(super) fn enter(&self) -> Result<OwnedSemaphorePermit, Fault> {
        Arc::clone(&self.0).try_acquire_owned().map_err(|_| {
            Fault::exhausted(format!(
                "{WATCHERS_MAX} requests are waiting for events or results at this broker; try \
                 again later"
            ))
        })
    }
}
