//! The steps that every unary call passes through, whichever protocol carried it: routing to the
//! topic's owner, authorization, the audit log and metrics.
//!
//! Dispatch works on trait objects, so that its code is compiled once instead of once per RPC.

mod grpc;

pub use grpc::decode_message;
pub(crate) use grpc::decode_response;

use bytes::Bytes;
use danube_broker_access::AccessControl;
use danube_broker_access::guard::{
    self, AuthRequest, AuthorizableRequest, CallContext, Caller, UnresponsiveBrokers,
};
use danube_broker_cluster::gateway::{self, CallError, Gateway, LocalCall, RoutedRequest};
use danube_broker_telemetry::metrics::Metrics;
use danube_catalog::access::{self, Access};
use danube_core::Fault;
use danube_wire::status::{code_name, code_of};
use danube_wire::unary::{Message, decode};
use futures::future::BoxFuture;
use std::sync::Arc;
use tonic::Response;

/// The result of a call to one of the broker's services.
pub type CallFuture<'a, T> = BoxFuture<'a, Result<T, CallError>>;

/// Decodes the response of the broker to which a call was forwarded.
pub type DecodeReply<T> = fn(Response<Bytes>) -> Result<T, Fault>;

/// An RPC, with its row of the access table.
pub struct Method {
    service: &'static str,
    name: &'static str,
    access: Access,
}

impl Method {
    /// Looks up an RPC's access rules. In a constant, an RPC without rules is a compile error.
    pub const fn of(service: &'static str, name: &'static str) -> Method {
        Method { service, name, access: access::of_method(service, name) }
    }

    pub(crate) fn path(&self) -> &'static str {
        self.access.call
    }
}

/// Routes, authorizes and counts calls.
#[derive(Clone)]
pub struct Dispatcher {
    pub gateway: Arc<Gateway>,
    pub access: Arc<AccessControl>,
    pub metrics: Arc<Metrics>,
}

impl Dispatcher {
    /// Handles a call on the broker that owns its topic, where `handler` runs once it is
    /// authorized.
    pub async fn routed<R, T, F>(
        &self,
        method: &'static Method,
        context: &CallContext,
        request: R,
        decode_reply: DecodeReply<T>,
        handler: impl Fn(Caller, R) -> F + Send,
    ) -> Result<T, CallError>
    where
        R: RoutedRequest + Clone + Send,
        T: Send,
        F: Future<Output = Result<T, Fault>> + Send,
    {
        let mut call = TypedCall { request: Some(request), handler, reply: None };
        match self.route(method, context, &mut call).await? {
            Some(response) => Ok(decode_reply(response)?),
            None => Ok(call.into_reply()),
        }
    }

    /// Authorizes a call, and runs `handler` on this broker.
    pub async fn local<R, T, F>(
        &self,
        method: &'static Method,
        context: &CallContext,
        request: R,
        handler: impl Fn(Caller, R) -> F + Send,
    ) -> Result<T, Fault>
    where
        R: RoutedRequest + Clone + Send,
        T: Send,
        F: Future<Output = Result<T, Fault>> + Send,
    {
        let mut call = TypedCall { request: Some(request), handler, reply: None };
        let mut local = Local { dispatcher: self, method, context, call: &mut call, is_last: true };
        local.run().await?;
        Ok(call.into_reply())
    }

    /// Handles a call that covers all topics. `widen` adjusts the request, each broker responds for
    /// the topics that it owns, and `merge` combines the responses, the local one first. The local
    /// handler also reports on the topics of the brokers that do not respond.
    pub async fn gathered<R, T, F>(
        &self,
        method: &'static Method,
        context: &CallContext,
        request: R,
        widen: fn(&mut R),
        merge: fn(&R, Vec<T>) -> T,
        handler: impl Fn(Caller, R) -> F + Send,
    ) -> Result<T, Fault>
    where
        R: RoutedRequest + Clone + Send,
        T: Message + Default,
        F: Future<Output = Result<T, Fault>> + Send,
    {
        let mut widened = request.clone();
        widen(&mut widened);
        let queries = gateway::gather(&self.gateway, method.access.call, context, &widened);
        let Some(queries) = queries else {
            return self.local(method, context, request, handler).await;
        };
        let mut replies = Vec::new();
        let mut unresponsive = Vec::new();
        for (broker, response) in queries.await {
            match response.and_then(|bytes| decode(bytes).ok()) {
                Some(reply) => replies.push(reply),
                None => unresponsive.push(broker),
            }
        }
        let unresponsive_brokers = Some(UnresponsiveBrokers(unresponsive.into()));
        let context = CallContext { unresponsive_brokers, ..context.clone() };
        replies.insert(0, self.local(method, &context, widened, handler).await?);
        Ok(merge(&request, replies))
    }

    /// Returns the error for a request that could not be parsed: `fault`, unless the caller may not
    /// call `method` on the resource of `request`.
    pub(crate) async fn refuse(
        &self,
        method: &'static Method,
        context: &CallContext,
        request: &(dyn AuthorizableRequest + Sync),
        fault: &Fault,
    ) -> Fault {
        let request = AuthRequest::of(&self.access, context, request);
        let admitted = guard::admit(&self.access, &method.access, request).await;
        let fault = admitted.err().unwrap_or_else(|| fault.clone());
        self.count(method.service, method.name, Some(&fault));
        fault
    }

    /// Counts a call in the metrics, with its error if it has failed.
    pub(crate) fn count(&self, service: &'static str, method: &'static str, error: Option<&Fault>) {
        let Some(fault) = error else { return self.metrics.call(service, method, "ok") };
        tracing::debug!(service, method, %fault, kind = ?fault.kind, "RPC failed");
        self.metrics.call(service, method, code_name(code_of(fault.kind)));
    }

    /// Runs `call` locally or forwards it to the topic's owner. Returns the response of a forwarded
    /// call, and `None` for a local one.
    fn route<'a>(
        &'a self,
        method: &'static Method,
        context: &'a CallContext,
        call: &'a mut dyn ErasedCall,
    ) -> CallFuture<'a, Option<Response<Bytes>>> {
        let is_routed = gateway::is_routed(&self.gateway, &method.access);
        let mut local = Local { dispatcher: self, method, context, call, is_last: !is_routed };
        Box::pin(async move {
            if is_routed {
                return gateway::route(&self.gateway, &method.access, context, &mut local).await;
            }
            local.admit_and_run().await?;
            Ok(None)
        })
    }
}

/// A type-erased [`TypedCall`], which lets all RPCs share the same dispatch code.
trait ErasedCall: Send {
    fn request(&self) -> &dyn RoutedRequest;

    /// Runs the RPC's handler and stores its reply. If this is the last attempt (`is_last`), the
    /// handler gets the request itself instead of a clone.
    fn handle(&mut self, caller: Caller, is_last: bool) -> BoxFuture<'_, Result<(), Fault>>;
}

/// A request, its handler, and the reply once the handler has succeeded.
struct TypedCall<R, H, T> {
    request: Option<R>,
    handler: H,
    reply: Option<T>,
}

impl<R, H, T> TypedCall<R, H, T> {
    fn into_reply(self) -> T {
        self.reply.expect("the handler has succeeded")
    }
}

impl<R, H, T, F> ErasedCall for TypedCall<R, H, T>
where
    R: RoutedRequest + Clone + Send,
    H: Fn(Caller, R) -> F + Send,
    F: Future<Output = Result<T, Fault>> + Send,
    T: Send,
{
    fn request(&self) -> &dyn RoutedRequest {
        self.request.as_ref().expect("nothing follows the last run")
    }

    fn handle(&mut self, caller: Caller, is_last: bool) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            let request = if is_last { self.request.take() } else { self.request.clone() };
            let request = request.expect("nothing follows the last run");
            self.reply = Some((self.handler)(caller, request).await?);
            Ok(())
        })
    }
}

/// An RPC that this broker handles itself instead of forwarding it.
struct Local<'a> {
    dispatcher: &'a Dispatcher,
    method: &'static Method,
    context: &'a CallContext,
    call: &'a mut dyn ErasedCall,
    /// Whether no retry can follow, so that the handler may consume the request.
    is_last: bool,
}

impl Local<'_> {
    async fn admit_and_run(&mut self) -> Result<(), Fault> {
        let Local { dispatcher, method, context, is_last, .. } = *self;
        let access = &dispatcher.access;
        let request = AuthRequest::of(access, context, self.call.request());
        let result = match guard::admit(access, &method.access, request).await {
            Ok(admitted) => {
                let caller = Caller::of(context, admitted.claims.clone());
                guard::run_audited(access, admitted, self.call.handle(caller, is_last)).await
            }
            Err(fault) => Err(fault),
        };
        dispatcher.count(method.service, method.name, result.as_ref().err());
        result
    }
}

impl LocalCall for Local<'_> {
    fn request(&self) -> &dyn RoutedRequest {
        self.call.request()
    }

    fn run(&mut self) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(self.admit_and_run())
    }
}
