//! Macros that define gRPC methods with routing, authorization and metrics. Every [`Fault`] becomes
//! a gRPC status here.

use danube_broker_access::AccessControl;
use danube_broker_cluster::gateway::Gateway;
use danube_broker_telemetry::metrics::Metrics;
use danube_core::Fault;
use danube_wire::status::{code_name, to_status};
use std::sync::Arc;
use tonic::{Response, Status};

/// The steps that every RPC passes through: routing to the topic's owner, access control and
/// metrics.
#[derive(Clone)]
pub struct Dispatcher {
    pub gateway: Arc<Gateway>,
    pub access: Arc<AccessControl>,
    pub metrics: Arc<Metrics>,
}

/// Counts an RPC in the metrics and converts its error, if any, into a gRPC status.
pub(crate) fn record_response<T>(
    metrics: &Metrics,
    service: &'static str,
    method: &'static str,
    result: Result<T, Fault>,
) -> Result<Response<T>, Status> {
    match result {
        Ok(reply) => {
            metrics.call(service, method, "ok");
            Ok(Response::new(reply))
        }
        Err(fault) => {
            tracing::debug!(service, method, %fault, kind = ?fault.kind, "RPC failed");
            let status = to_status(&fault);
            metrics.call(service, method, code_name(status.code()));
            Err(status)
        }
    }
}

/// Defines a unary method of a tonic service from its name, handler and message types. The call is
/// routed to the broker that owns its topic and is authorized there. A method without an entry in
/// the access table does not compile.
macro_rules! unary {
    // The handler takes only the field `$part` of the service's dependencies.
    ($service:literal, $method:ident, $part:ident: $call:path, $request:ty => $reply:ty) => {
        crate::dispatch::method!($method, $request => $reply, |this, request| {
            crate::dispatch::routed!(this, $service, $method, request, |admitted, request| {
                let _ = &admitted;
                $call(&this.deps.$part, request.into_inner())
            })
        });
    };
    ($service:literal, $method:ident, $call:path, $request:ty => $reply:ty) => {
        crate::dispatch::method!($method, $request => $reply, |this, request| {
            crate::dispatch::routed!(this, $service, $method, request, |admitted, request| {
                let _ = &admitted;
                $call(&this.deps, request.into_inner())
            })
        });
    };
}
pub(crate) use unary;

/// Like [`unary`], but also passes the caller's identity to the handler, for auditing or for
/// filtering the response.
macro_rules! unary_with_caller {
    // The handler takes only the field `$part` of the service's dependencies.
    ($service:literal, $method:ident, $part:ident: $call:path, $request:ty => $reply:ty) => {
        crate::dispatch::method!($method, $request => $reply, |this, request| {
            crate::dispatch::routed!(this, $service, $method, request, |admitted, request| {
                let caller = danube_broker_access::guard::Caller::of(&request, admitted.claims.clone());
                $call(&this.deps.$part, caller, request.into_inner())
            })
        });
    };
    ($service:literal, $method:ident, $call:path, $request:ty => $reply:ty) => {
        crate::dispatch::method!($method, $request => $reply, |this, request| {
            crate::dispatch::routed!(this, $service, $method, request, |admitted, request| {
                let caller = danube_broker_access::guard::Caller::of(&request, admitted.claims.clone());
                $call(&this.deps, caller, request.into_inner())
            })
        });
    };
}
pub(crate) use unary_with_caller;

/// Like [`unary_with_caller`], for an RPC that covers all topics. `$widen` adjusts the request,
/// each broker responds for the topics that it owns, and `$merge` combines the responses. A
/// request that `$is_local` accepts is handled by this broker alone.
macro_rules! scatter_gather {
    ($service:literal, $method:ident, $call:path, $request:ty => $reply:ty, $widen:expr, $merge:expr $(, unless $is_local:path)?) => {
        crate::dispatch::method!($method, $request => $reply, |this, request| Box::pin(async move {
            const ACCESS: danube_catalog::access::Access =
                danube_catalog::access::of_method($service, stringify!($method));
            let handle_locally = |request: tonic::Request<$request>| -> danube_broker_cluster::gateway::ResponseFuture<'_, $reply> {
                crate::dispatch::admitted!(this, $service, $method, request, |admitted| {
                    let caller = danube_broker_access::guard::Caller::of(&request, admitted.claims.clone());
                    $call(&this.deps, caller, request.into_inner())
                })
            };
            $(if $is_local(request.get_ref()) {
                return handle_locally(request).await;
            })?
            let fan_out = (&ACCESS, $widen, $merge);
            danube_broker_cluster::gateway::gather(&this.dispatcher.gateway, fan_out, request, handle_locally).await
        }));
    };
}
pub(crate) use scatter_gather;

/// Defines a method of the service that is aliased as `This` at the call site, in the form that
/// `async_trait` expands to, because that attribute cannot see into macros.
///
/// The body is a separate function without lifetime bounds, because the compiler repeats its costly
/// `Send` check for each distinct set of bounds.
macro_rules! method {
    ($method:ident, $request:ty => $reply:ty, |$this:ident, $given:ident| $body:expr) => {
        fn $method<'a, 'b>(
            &'a self,
            given: tonic::Request<$request>,
        ) -> danube_broker_cluster::gateway::ResponseFuture<'b, $reply>
        where
            'a: 'b,
            Self: 'b,
        {
            fn handle(
                $this: &This,
                $given: tonic::Request<$request>,
            ) -> danube_broker_cluster::gateway::ResponseFuture<'_, $reply> {
                $body
            }
            handle(self, given)
        }
    };
}
pub(crate) use method;

/// Handles an RPC locally, or forwards it to the broker that owns its topic.
macro_rules! routed {
    ($this:ident, $service:literal, $method:ident, $given:ident, |$admitted:ident, $request:ident| $call:expr) => {{
        const ACCESS: danube_catalog::access::Access =
            danube_catalog::access::of_method($service, stringify!($method));
        danube_broker_cluster::gateway::serve(
            &$this.dispatcher.gateway,
            &ACCESS,
            $given,
            move |$request| {
                crate::dispatch::admitted!($this, $service, $method, $request, |$admitted| $call)
            },
        )
    }};
}
pub(crate) use routed;

/// Authorizes an RPC, runs its handler on this broker and counts the result.
macro_rules! admitted {
    ($this:ident, $service:literal, $method:ident, $request:ident, |$admitted:ident| $call:expr) => {
        Box::pin(async move {
            const ACCESS: danube_catalog::access::Access =
                danube_catalog::access::of_method($service, stringify!($method));
            let auth_request =
                danube_broker_access::guard::AuthRequest::of(&$this.dispatcher.access, &$request);
            let result = match danube_broker_access::guard::admit(
                &$this.dispatcher.access,
                &ACCESS,
                auth_request,
            )
            .await
            {
                Ok($admitted) => {
                    let call = $call;
                    danube_broker_access::guard::run_audited(
                        &$this.dispatcher.access,
                        $admitted,
                        call,
                    )
                    .await
                }
                Err(fault) => Err(fault),
            };
            crate::dispatch::record_response(
                &$this.dispatcher.metrics,
                $service,
                stringify!($method),
                result,
            )
        })
    };
}
pub(crate) use admitted;
