//! The gRPC services of one listener, with health checks and server reflection that know their
//! names.

use crate::lazy_service::LazyService;
use crate::status::BrokerStatus;
use danube_broker_access::health::Readiness;
use std::convert::Infallible;
use std::sync::Arc;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic_reflection::pb::{v1, v1alpha};
use tonic_reflection::server::Builder;

/// Largest reflection request, in bytes. A request holds one name.
const REFLECTION_REQUEST_LEN_MAX: usize = 4 << 10;
/// The services that every gRPC listener has.
const STANDARD: [&str; 3] = [
    tonic_health::pb::health_server::SERVICE_NAME,
    v1::server_reflection_server::SERVICE_NAME,
    v1alpha::server_reflection_server::SERVICE_NAME,
];

/// The gRPC routes of one listener, with the service names that health checks and reflection list.
#[derive(Clone, Default)]
pub struct Services {
    routes: Routes,
    names: Vec<&'static str>,
}

impl Services {
    pub fn add_service<S>(mut self, service: S) -> Services
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>,
        S: NamedService + Clone + Send + Sync + 'static,
    {
        self.names.push(S::NAME);
        Services { routes: self.routes.add_service(service), ..self }
    }

    /// Adds routes that health checks and reflection do not list.
    pub fn merge_unlisted(self, router: axum::Router) -> Services {
        Services { routes: Routes::from(self.routes.into_axum_router().merge(router)), ..self }
    }

    /// Returns the routes without health checks and reflection, for calls from inside the process.
    pub fn into_internal_routes(self) -> Routes {
        self.routes
    }

    /// Returns the routes of a listener. Reflection needs no token: it serves the public `.proto`
    /// files only.
    pub fn into_routes(self, status: &Arc<BrokerStatus>) -> Routes {
        let reflection = || {
            let builder = Builder::configure()
                .register_encoded_file_descriptor_set(danube_wire::proto::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(v1::FILE_DESCRIPTOR_SET)
                .register_encoded_file_descriptor_set(v1alpha::FILE_DESCRIPTOR_SET)
                .include_reflection_service(false);
            let names = self.names.iter().chain(&STANDARD);
            names.fold(builder, |builder, name| builder.with_service_name(*name))
        };
        // Decoding the descriptors would be a large part of a broker's start, and few clients ask.
        let v1 = reflection();
        let v1alpha = reflection();
        let v1 = LazyService::new(|| {
            let service = v1.build_v1().expect("the descriptors are compiled in");
            service.max_decoding_message_size(REFLECTION_REQUEST_LEN_MAX)
        });
        let v1alpha = LazyService::new(|| {
            let service = v1alpha.build_v1alpha().expect("the descriptors are compiled in");
            service.max_decoding_message_size(REFLECTION_REQUEST_LEN_MAX)
        });
        let stopping = status.stopping.clone();
        let status = Arc::clone(status);
        let is_ready = Arc::new(move || status.why_not_ready().is_none());
        let health = Readiness { is_ready, services: self.names.into(), stopping };
        self.routes.add_service(health.into_server()).add_service(v1).add_service(v1alpha)
    }
}
