//! Authenticates and authorizes the caller of an SQS request, and looks up queues on its behalf.
//!
//! Invariant: a queue is looked up only after the caller is authorized for it, so that no error
//! reveals another tenant's queue.

use super::address::{ACCOUNT, CredentialScope, UrlCredentials, is_identifier, topic_of_url};
use super::codec::Codec;
use super::error::{ErrorCode, SqsError};
use super::params::Params;
use super::queue::Queue;
use crate::backend::{Backend, credentials_of, with_token};
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::http::uri::Authority;
use danube_broker_access::guard::CallContext;
use danube_broker_access::guard::{AuthRequest, Caller, admit, find_header, run_audited};
use danube_broker_access::peer::Peer;
use danube_catalog::Catalog;
use danube_catalog::access::{Access, of_method};
use danube_catalog::change::Change;
use danube_core::{Fault, FaultKind, TopicName};
use danube_wire::proto::control::ListTopicsRequest;
use std::sync::Arc;

/// The access rule for finding a queue and reading its attributes.
pub(super) const LOOKUP: &Access = &of_method("Queues", "count");
/// Maximum length of a host name with a port.
const AUTHORITY_LEN: usize = 260;

pub(super) struct Call<'a> {
    pub backend: &'a Arc<Backend>,
    pub codec: Codec,
    pub credentials: CallContext,
    pub namespace: &'a str,
    /// The AWS region from the request's signature. It is used only to build ARNs.
    pub region: &'a str,
    head: &'a Parts,
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    find_header(headers, name)?.to_str().ok().filter(|value| !value.is_empty())
}

fn scope<'a>(headers: &'a HeaderMap, in_url: &'a UrlCredentials) -> Option<CredentialScope<'a>> {
    header(headers, "authorization").and_then(CredentialScope::parse).or_else(|| in_url.scope())
}

/// Returns the token that a request carries as its AWS session token, or else as its access key id.
pub(super) fn aws_token<'a>(headers: &'a HeaderMap, in_url: &'a UrlCredentials) -> Option<&'a str> {
    header(headers, "x-amz-security-token")
        .or(in_url.session_token.as_deref())
        .or_else(|| scope(headers, in_url).map(|scope| scope.access_key))
        .or(in_url.access_key.as_deref())
}

impl<'a> Call<'a> {
    pub(super) fn new(
        backend: &'a Arc<Backend>,
        codec: Codec,
        head: &'a Parts,
        in_url: &'a UrlCredentials,
    ) -> Result<Call<'a>, SqsError> {
        let credentials = match aws_token(&head.headers, in_url) {
            Some(token) => with_token(credentials_of(head), token)?,
            None => credentials_of(head),
        };
        let scope = scope(&head.headers, in_url);
        let region = scope.map(|scope| scope.region).filter(|region| is_identifier(region));
        let namespace = backend.options.sqs_namespace.as_str();
        let region = region.unwrap_or("us-east-1");
        Ok(Call { backend, codec, credentials, namespace, region, head })
    }

    pub(super) fn header(&self, name: &str) -> Option<&'a str> {
        header(&self.head.headers, name)
    }

    /// Builds a queue's URL from the scheme and host through which the client has reached the
    /// broker.
    pub(super) fn url(&self, topic: &TopicName) -> String {
        let is_plaintext = self.head.extensions.get().is_some_and(Peer::is_unexpected_plaintext);
        let is_tls = (self.backend.access.security().tokens.is_some() && !is_plaintext)
            || self.header("x-forwarded-proto").is_some_and(|scheme| scheme.starts_with("https"));
        let host = self.head.uri.authority().map(Authority::as_str).or(self.header("host"));
        let host = host.filter(|host| host.len() <= AUTHORITY_LEN).unwrap_or("localhost");
        format!("{}://{host}/{ACCOUNT}/{}", if is_tls { "https" } else { "http" }, topic.topic())
    }

    /// Checks that the caller may make an RPC on `topic`, by that RPC's access rule, without making
    /// the call. A denial is written to the audit log.
    pub(super) async fn authorize(
        &self,
        rule: &'static Access,
        topic: &TopicName,
    ) -> Result<(), SqsError> {
        let access = &self.backend.access;
        let request = AuthRequest::of(access, &self.credentials, topic);
        admit(access, rule, request).await?;
        Ok(())
    }

    /// Checks that the caller may make all `changes` to `topic`, and that the catalog `view`
    /// accepts them in this order. Call it before an SQS action's first change, so that a refusal
    /// leaves nothing behind. A refusal is audited under the RPC that `rule` describes.
    pub(super) async fn check_changes(
        &self,
        rule: &'static Access,
        topic: &TopicName,
        view: &Catalog,
        changes: Vec<Change>,
    ) -> Result<(), Fault> {
        let access = &self.backend.access;
        let request = AuthRequest::of(access, &self.credentials, topic);
        let admitted = admit(access, rule, request).await?;
        let caller = Caller::of(&self.credentials, admitted.claims.clone());
        match access.check_changes(view, changes, &caller) {
            Ok(()) => Ok(()),
            refused => run_audited(access, admitted, std::future::ready(refused)).await,
        }
    }

    /// Authenticates the caller with the access rule for listing topics, and returns its identity
    /// for permission checks on individual topics.
    pub(super) async fn identify(&self) -> Result<Caller, SqsError> {
        const LIST: &Access = &of_method("Control", "list_topics");
        let about = ListTopicsRequest::default();
        let access = &self.backend.access;
        let request = AuthRequest::of(access, &self.credentials, &about);
        let admitted = admit(access, LIST, request).await?;
        Ok(Caller::of(&self.credentials, admitted.claims))
    }

    /// Authorizes the caller, and returns the queue that the parameter `QueueUrl` names. The
    /// queue's settings may lag a change made through another broker.
    pub(super) async fn queue(
        &self,
        rule: &'static Access,
        params: &mut Params,
    ) -> Result<Queue, SqsError> {
        let topic = topic_of_url(self.namespace, &params.required("QueueUrl")?)?;
        self.authorize(rule, &topic).await?;
        match Queue::find(self.backend.catalog.view(), &topic) {
            Some(queue) => Ok(queue),
            None => self.find_latest(rule, &topic).await?.ok_or_else(|| no_queue(&topic)),
        }
    }

    /// Authorizes the caller, and returns the queue that the parameter `QueueUrl` names. Unlike
    /// [`queue`](Self::queue), first waits for the catalog changes that completed before this
    /// request.
    pub(super) async fn latest_queue(
        &self,
        rule: &'static Access,
        params: &mut Params,
    ) -> Result<Queue, SqsError> {
        let topic = topic_of_url(self.namespace, &params.required("QueueUrl")?)?;
        self.find_latest(rule, &topic).await?.ok_or_else(|| no_queue(&topic))
    }

    pub(super) async fn find_latest(
        &self,
        rule: &'static Access,
        topic: &TopicName,
    ) -> Result<Option<Queue>, SqsError> {
        self.authorize(rule, topic).await?;
        self.backend.catalog.catch_up().await;
        Ok(Queue::find(self.backend.catalog.view(), topic))
    }
}

/// Converts a broker error to an SQS error. `NotFound` becomes `QueueDoesNotExist`, because the
/// queue may have been deleted since it was looked up.
pub(super) fn queue_error(topic: &TopicName, fault: Fault) -> SqsError {
    if fault.kind == FaultKind::NotFound { no_queue(topic) } else { fault.into() }
}

pub(super) fn no_queue(topic: &TopicName) -> SqsError {
    ErrorCode::QueueDoesNotExist
        .because(format!("queue `{}` does not exist; create it with CreateQueue", topic.topic()))
}
