//! The broker services that the HTTP and SQS APIs call, and helpers that read a request's
//! credentials and body.

use crate::body::RequestBody;
use crate::digest::RecentDigests;
use crate::options::WebOptions;
use axum::body::Body;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use danube_broker_access::AccessControl;
use danube_broker_access::guard::{CallContext, CallHead, is_authenticated};
use danube_broker_admin::{Admin, TaskAdminService};
use danube_broker_api::queues::{Malformed, Operation, QueueService};
use danube_broker_api::schemas::{NativeSchemas, Registry};
use danube_broker_api::tasks::TaskService;
use danube_broker_node::{Availability, CatalogClient};
use danube_broker_registry::Schemas;
use danube_catalog::Catalog;
use danube_core::{Fault, FaultKind, NodeId, TopicName, WallMs};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The broker services behind the HTTP and SQS APIs. Each call is authorized, audited, and
/// forwarded to the broker that owns the topic.
pub struct Backend {
    pub queues: QueueService,
    pub tasks: TaskService,
    pub task_admin: TaskAdminService,
    pub admin: Admin,
    pub registry: Registry,
    pub native_schemas: NativeSchemas,
    /// The schema service that encodes and decodes payloads, without authorization. Use it only
    /// with a schema that the caller has just fetched through `native_schemas`, which checks the
    /// permission.
    pub schemas: Arc<Schemas>,
    pub catalog: CatalogReader,
    pub access: Arc<AccessControl>,
    pub availability: Arc<Availability>,
    pub node: NodeId,
    /// When this broker began to serve. An SQS move task that it started before then is no longer
    /// running.
    pub started_at: WallMs,
    /// The dead-letter queues for which this broker is starting an SQS move task.
    pub starting_moves: Mutex<BTreeSet<TopicName>>,
    pub recent_digests: RecentDigests,
    pub options: WebOptions,
    /// A token that is cancelled when the broker begins to shut down.
    pub stopping: CancellationToken,
}

impl Backend {
    /// Returns the request if `parsed` is `Ok`. Otherwise returns the parse error, but only to a
    /// caller that is authorized for `operation` on `target`; other callers get an authorization
    /// error. See [`Malformed::target`].
    pub(crate) async fn well_formed<T>(
        &self,
        operation: Operation,
        target: &str,
        credentials: &CallContext,
        parsed: Result<T, Fault>,
    ) -> Result<T, Fault> {
        match parsed {
            Ok(request) => Ok(request),
            Err(fault) => {
                let malformed = Malformed { operation, target: target.to_owned(), fault };
                Err(self.queues.refuse(credentials, malformed).await)
            }
        }
    }

    /// Runs a long-polling call, and fails with the retryable error `Retry` if the broker begins to
    /// shut down first.
    pub(crate) async fn unless_stopping<T>(
        &self,
        call: impl Future<Output = Result<T, Fault>>,
    ) -> Result<T, Fault> {
        let result = self.stopping.run_until_cancelled(call).await;
        result.unwrap_or_else(|| Err(Fault::retry("the broker is stopping; try again")))
    }

    /// Reads the body of an SQS request, whose action and queue are not known yet. See
    /// [`read_body_of`](Self::read_body_of).
    pub(crate) async fn read_body(
        &self,
        credentials: &CallContext,
        body: Body,
    ) -> Result<RequestBody, Fault> {
        self.read_body_of(CallHead { call: "SQS", topic: None }, credentials, body).await
    }

    /// Reads a request body. Keep the result alive for as long as the data parsed from it, because
    /// the result holds the memory reservation.
    ///
    /// An authenticated connection is counted against the client connection limit from now on, so
    /// that long polls cannot use up the few connection slots for health probes and the console.
    ///
    /// # Errors
    /// `Unauthenticated` or `Denied` before a large or late body is read; `Invalid` if the body is
    /// too large, incomplete or stalled; `Exhausted` if the caller has its share of the memory or
    /// of the connections.
    pub(crate) async fn read_body_of(
        &self,
        head: CallHead<'_>,
        credentials: &CallContext,
        body: Body,
    ) -> Result<RequestBody, Fault> {
        let established = self.establish(credentials);
        let body = RequestBody::read(&self.access, credentials, head, body).await?;
        established.map(|()| body)
    }

    fn establish(&self, credentials: &CallContext) -> Result<(), Fault> {
        let Some(peer) = credentials.peer.as_ref().filter(|peer| !peer.is_established()) else {
            return Ok(());
        };
        if self.access.security().tokens.is_none() {
            return peer.establish_as_client();
        }
        // A valid token makes the connection count as a client's. An invalid one is ignored here,
        // because the call's own authorization reports it.
        is_authenticated(&self.access, credentials);
        Ok(())
    }
}

/// Read access to this broker's replica of the catalog (the cluster's metadata), without
/// authorization. Reveal its contents only to a caller that an RPC has authorized.
#[derive(Clone)]
pub struct CatalogReader(CatalogClient);

impl CatalogReader {
    pub fn new(client: CatalogClient) -> CatalogReader {
        CatalogReader(client)
    }

    pub fn view(&self) -> Arc<Catalog> {
        self.0.view()
    }

    /// Returns a channel that reports each new revision number of the catalog.
    pub fn watch(&self) -> watch::Receiver<u64> {
        self.0.watch()
    }

    /// Waits briefly until this broker's catalog replica has the changes that were made through
    /// other brokers.
    pub async fn catch_up(&self) {
        self.0.catch_up().await;
    }

    /// If the topic is missing from this broker's catalog replica, waits briefly for the replica to
    /// catch up, because another broker may have just created the topic.
    pub async fn catch_up_if_missing(&self, name: &TopicName) {
        self.0.catch_up_if_missing(name).await;
    }
}

/// Builds an RPC's call context from the `Authorization` header, the trace context, the client's
/// description and the connection of `request`. Other headers are left out, so that a caller cannot
/// set those that brokers use between themselves.
pub(crate) fn credentials_of(request: &Parts) -> CallContext {
    let mut headers = HeaderMap::new();
    for (name, value) in &request.headers {
        if matches!(
            name.as_str(),
            "authorization"
                | "traceparent"
                | "tracestate"
                | "user-agent"
                | danube_wire::process::HEADER
        ) {
            headers.append(name, value.clone());
        }
    }
    CallContext::new(headers, request.extensions.get().cloned())
}

/// Replaces the `Authorization` header with a bearer token that the request carried elsewhere, such
/// as in a query parameter or an AWS header.
///
/// # Errors
/// `Unauthenticated` if the token has control characters.
pub(crate) fn with_token(mut credentials: CallContext, token: &str) -> Result<CallContext, Fault> {
    let mut value = HeaderValue::try_from(format!("Bearer {token}")).map_err(|_| {
        Fault::new(FaultKind::Unauthenticated, "the token contains control characters")
    })?;
    value.set_sensitive(true);
    credentials.headers.insert(AUTHORIZATION, value);
    Ok(credentials)
}
