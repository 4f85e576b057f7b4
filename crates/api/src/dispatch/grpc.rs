//! Macros that define the methods of tonic's service traits on top of the
//! [`Dispatcher`](super::Dispatcher). Each is used where the service's type has the alias `This`.

use bytes::Bytes;
use danube_core::Fault;
use danube_wire::unary::Message;
use tonic::Response;

/// Decodes another broker's response, and drops its headers.
pub fn decode_message<T: Message + Default>(response: Response<Bytes>) -> Result<T, Fault> {
    decode_response(response).map(Response::into_inner)
}

/// Decodes another broker's response, and keeps its headers.
pub(crate) fn decode_response<T: Message + Default>(
    response: Response<Bytes>,
) -> Result<Response<T>, Fault> {
    let (metadata, bytes, extensions) = response.into_parts();
    let message = T::decode(bytes).map_err(|error| Fault::internal(error.to_string()))?;
    Ok(Response::from_parts(metadata, message, extensions))
}

/// Defines a trait method in the form that `async_trait` expands to, because that attribute cannot
/// see into macros. The body runs in an async block, and gives a `Result<Response, Status>`.
///
/// The body is a separate function without lifetime bounds, because the compiler repeats its costly
/// `Send` check for each distinct set of bounds.
#[macro_export]
macro_rules! grpc_method {
    (
        $method:ident, $request:ty => $reply:ty,
        |$this:ident, $context:ident, $message:ident| $body:expr
    ) => {
        fn $method<'a, 'b>(
            &'a self,
            request: tonic::Request<$request>,
        ) -> danube_broker_cluster::gateway::ResponseFuture<'b, $reply>
        where
            'a: 'b,
            Self: 'b,
        {
            fn handle(
                $this: &This,
                request: tonic::Request<$request>,
            ) -> danube_broker_cluster::gateway::ResponseFuture<'_, $reply> {
                let ($context, $message) = danube_broker_access::guard::CallContext::split(request);
                Box::pin(async move { $body })
            }
            handle(self, request)
        }
    };
}

/// Defines a method whose handler takes the service's dependencies, or their field `$part`, and the
/// request. The call is routed to the broker that owns its topic, and is authorized there.
#[macro_export]
macro_rules! unary {
    ($service:literal, $method:ident, $part:ident: $call:path, $request:ty => $reply:ty) => {
        $crate::unary!(@define $service, $method, $request => $reply,
            |this| |_, request| $call(&this.deps.$part, request));
    };
    ($service:literal, $method:ident, $call:path, $request:ty => $reply:ty) => {
        $crate::unary!(@define $service, $method, $request => $reply,
            |this| |_, request| $call(&this.deps, request));
    };
    (
        @define $service:literal, $method:ident, $request:ty => $reply:ty,
        |$this:ident| $handler:expr
    ) => {
        $crate::grpc_method!($method, $request => $reply, |$this, context, request| {
            use $crate::dispatch::{Method, decode_message};
            const METHOD: Method = Method::of($service, stringify!($method));
            let reply =
                $this.dispatcher.routed(&METHOD, &context, request, decode_message, $handler);
            Ok(tonic::Response::new(reply.await?))
        });
    };
}

/// Like [`unary`], but the handler also takes the caller, to audit or to filter the response.
#[macro_export]
macro_rules! unary_with_caller {
    ($service:literal, $method:ident, $part:ident: $call:path, $request:ty => $reply:ty) => {
        $crate::unary!(@define $service, $method, $request => $reply,
            |this| |caller, request| $call(&this.deps.$part, caller, request));
    };
    ($service:literal, $method:ident, $call:path, $request:ty => $reply:ty) => {
        $crate::unary!(@define $service, $method, $request => $reply,
            |this| |caller, request| $call(&this.deps, caller, request));
    };
}

/// Like [`unary_with_caller`], for an RPC that is [gathered](super::Dispatcher::gathered) from all
/// brokers. A request that `$is_local` accepts is handled by this broker alone.
#[macro_export]
macro_rules! scatter_gather {
    (
        $service:literal, $method:ident, $call:path, $request:ty => $reply:ty,
        $widen:expr, $merge:expr $(, unless $is_local:path)?
    ) => {
        $crate::grpc_method!($method, $request => $reply, |this, context, request| {
            use $crate::dispatch::Method;
            const METHOD: Method = Method::of($service, stringify!($method));
            let handler = |caller, request| $call(&this.deps, caller, request);
            let reply = if false $(|| $is_local(&request))? {
                this.dispatcher.local(&METHOD, &context, request, handler).await
            } else {
                this.dispatcher.gathered(&METHOD, &context, request, $widen, $merge, handler).await
            };
            reply.map(tonic::Response::new).map_err(|fault| danube_wire::status::to_status(&fault))
        });
    };
}

/// Defines an inherent method that other protocols call without gRPC. It is routed, authorized and
/// counted as the RPC of the same name, which [`adapter`] then defines.
#[macro_export]
macro_rules! typed {
    (
        $service:literal, $method:ident, $request:ty => $reply:ty,
        |$deps:ident, $caller:pat_param, $message:ident| $call:expr
    ) => {
        #[doc = concat!("Handles `", stringify!($method), "` of the service `", $service, "`.")]
        pub fn $method<'a>(
            &'a self,
            context: &'a danube_broker_access::guard::CallContext,
            request: $request,
        ) -> $crate::CallFuture<'a, $reply> {
            use $crate::dispatch::{Method, decode_message};
            const METHOD: Method = Method::of($service, stringify!($method));
            let $deps = &self.deps;
            let handler = move |$caller, $message| $call;
            Box::pin(self.dispatcher.routed(&METHOD, context, request, decode_message, handler))
        }
    };
}

/// Defines a trait method that calls the inherent method of the same name.
#[macro_export]
macro_rules! adapter {
    ($method:ident, $request:ty => $reply:ty) => {
        $crate::grpc_method!($method, $request => $reply, |this, context, request| {
            Ok(tonic::Response::new(this.$method(&context, request).await?))
        });
    };
}
