//! Serves the broker's gRPC and HTTP services on its listeners.

use crate::in_process::InProcessIncoming;
use crate::listeners::Listeners;
use crate::options::BrokerOptions;
use crate::parts::Parts;
use danube_broker_access::budget::{limit_grpc, limit_pages};
use danube_broker_access::connections::{ConnectionSlots, Connections, LimitedListener};
use danube_broker_access::health;
use danube_broker_access::misdirected;
use danube_broker_access::peer::Peer;
use danube_broker_access::{server, unread_timeout, watchdog};
use danube_broker_api::{Services, http, tasks};
use danube_broker_node::Addresses;
use danube_keys::TlsServer;
use danube_web::WebServer;
use danube_wire::limit::REQUEST_LEN_MAX;
use danube_wire::proto::control::control_server::ControlServer;
use danube_wire::proto::danube::consumer_service_server::ConsumerServiceServer;
use danube_wire::proto::danube::discovery_server::DiscoveryServer;
use danube_wire::proto::danube::health_check_server::HealthCheckServer;
use danube_wire::proto::danube::producer_service_server::ProducerServiceServer;
use danube_wire::proto::danube::storage_service_server::StorageServiceServer;
use danube_wire::proto::danube_admin::broker_admin_server::BrokerAdminServer;
use danube_wire::proto::danube_admin::cluster_admin_server::ClusterAdminServer;
use danube_wire::proto::danube_admin::namespace_admin_server::NamespaceAdminServer;
use danube_wire::proto::danube_admin::security_admin_server::SecurityAdminServer;
use danube_wire::proto::danube_admin::topic_admin_server::TopicAdminServer;
use danube_wire::proto::danube_schema::schema_registry_server::SchemaRegistryServer;
use danube_wire::proto::queue::queues_server::QueuesServer;
use danube_wire::proto::stream::schemas_server::SchemasServer;
use danube_wire::proto::task::task_admin_server::TaskAdminServer;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;

/// Spawns one server task for each listener.
pub(crate) struct Servers<'a> {
    pub(crate) options: &'a BrokerOptions,
    pub(crate) parts: &'a Parts,
    pub(crate) addresses: Addresses,
    pub(crate) tasks: &'a mut JoinSet<()>,
    /// Cancelled to shut the servers down gracefully: each exits once its connections have drained.
    pub(crate) stop: &'a CancellationToken,
}

impl Servers<'_> {
    pub(crate) fn serve(
        &mut self,
        listeners: Listeners,
        in_process: InProcessIncoming,
        pages: axum::Router,
    ) {
        let parts = self.parts;
        let Connections { clients: for_clients, admins: for_admins, http: for_http } =
            &*parts.connections;
        let watching = watchdog::run(parts.access.clone(), parts.connections.clone());
        let watching = self.stop.clone().run_until_cancelled_owned(watching);
        self.tasks.spawn(async move { _ = watching.await });
        let task_server = || tasks::server(parts.dispatcher.clone(), &parts.task_deps);
        let is_guarded_by_port =
            listeners.admin.is_some() && self.options.security.tokens.is_none();
        let task_admin = parts.task_admin(is_guarded_by_port);
        let registry = SchemaRegistryServer::new(parts.registry());
        let rpc = parts.rpc();
        let producers = ProducerServiceServer::new(rpc.clone());
        let clients = Services::default()
            .add_service(producers.max_decoding_message_size(REQUEST_LEN_MAX))
            .add_service(ConsumerServiceServer::new(rpc.clone()))
            .add_service(DiscoveryServer::new(rpc.clone()))
            .add_service(HealthCheckServer::new(rpc.clone()))
            .add_service(StorageServiceServer::new(rpc))
            .add_service(parts.stream_server())
            .add_service(
                QueuesServer::new(parts.queues.clone()).max_decoding_message_size(REQUEST_LEN_MAX),
            )
            .add_service(SchemasServer::new(parts.native_schemas()))
            .add_service(task_server())
            .add_service(TaskAdminServer::new(task_admin.clone()))
            .add_service(registry.clone());
        let clients = match parts.peer_routes() {
            Some(peers) => clients.merge_unlisted(peers),
            None => clients,
        };
        let addresses = listeners.addresses;
        let all = self.administration(clients.clone());
        let stop = self.stop.clone().cancelled_owned();
        let in_process_server = Server::builder().add_routes(all.clone().into_internal_routes());
        self.tasks.spawn(async move {
            if let Err(error) =
                in_process_server.serve_with_incoming_shutdown(in_process, stop).await
            {
                tracing::error!(%error, "the console server has stopped");
            }
        });
        if let Some((listener, address)) = listeners.extra_admin {
            self.serve_grpc(all.clone(), listener, for_clients, address);
        }
        match listeners.admin {
            None => self.serve_grpc(all, listeners.broker, for_clients, addresses.broker),
            Some(listener) => {
                self.serve_grpc(clients, listeners.broker, for_clients, addresses.broker);
                let admins = self.administration(
                    Services::default()
                        .add_service(registry)
                        .add_service(task_server())
                        .add_service(TaskAdminServer::new(parts.task_admin(false))),
                );
                self.serve_grpc(admins, listener, for_admins, addresses.admin);
            }
        }
        let router = http::router(parts.status.clone(), parts.access.clone()).merge(pages);
        let router = limit_pages(router, parts.access.clone());
        let backend = parts.web_backend(self.options.web.clone(), task_admin);
        let guard = self.options.browser_guard(addresses.http);
        let web = WebServer::new(backend, addresses.http, guard.clone());
        let router = misdirected::reject_grpc(guard.protect(router), addresses);
        self.serve_at(
            // Outermost, because a published payload may have gRPC's content type.
            web.in_front_of(router),
            misdirected::plaintext_exemptions(self.options.security.open_metrics),
            // Do not request a client certificate: a browser would prompt its user for one.
            TlsServer::config,
            listeners.http,
            for_http,
        );
    }

    /// Adds the administration services to `others`.
    fn administration(&self, others: Services) -> Services {
        let admin = self.parts.admin();
        // Two services take manifests, which may exceed the 4 MiB that gRPC allows by default.
        others
            .add_service(BrokerAdminServer::new(admin.clone()))
            .add_service(
                ClusterAdminServer::new(admin.clone()).max_decoding_message_size(REQUEST_LEN_MAX),
            )
            .add_service(NamespaceAdminServer::new(admin.clone()))
            .add_service(TopicAdminServer::new(admin.clone()))
            .add_service(SecurityAdminServer::new(admin.clone()))
            .add_service(ControlServer::new(admin).max_decoding_message_size(REQUEST_LEN_MAX))
    }

    fn serve_grpc(
        &mut self,
        services: Services,
        listener: TcpListener,
        slots: &Arc<ConnectionSlots>,
        local_addr: SocketAddr,
    ) {
        let router = misdirected::with_wrong_port_fallback(
            services.into_routes(&self.parts.status),
            local_addr,
            self.addresses,
        );
        let router = limit_grpc(router, self.parts.access.clone());
        let router = self.options.browser_guard(local_addr).protect_grpc(router);
        let tls = if self.parts.catalog.in_cluster() {
            TlsServer::mutual_config
        } else {
            TlsServer::config
        };
        self.serve_at(router, |_, path| health::PATHS.contains(&path), tls, listener, slots);
    }

    /// Spawns a server for `router` on `listener`. If TLS is enabled, `plaintext_allowed` selects
    /// the requests that are also served without it.
    fn serve_at(
        &mut self,
        router: axum::Router,
        plaintext_allowed: impl Fn(&Peer, &str) -> bool + Clone + Send + Sync + 'static,
        tls: fn(&TlsServer) -> Arc<tokio_rustls::rustls::ServerConfig>,
        listener: TcpListener,
        slots: &Arc<ConnectionSlots>,
    ) {
        let security = &self.options.security;
        let tls = security.tls.as_ref().map(tls);
        let router = match &tls {
            Some(_) => misdirected::reject_plaintext(
                router,
                security.authority.as_deref(),
                plaintext_allowed,
            ),
            None => router,
        };
        let router = match self.options.dispatch.unread_timeout_ms {
            0 => router,
            ms => unread_timeout::close_unread_after(router, Duration::from_millis(ms.into())),
        };
        let limited = LimitedListener::new(listener, slots, tls);
        let serving = server::serve(router, limited, self.stop.clone());
        self.tasks.spawn(async move {
            if let Err(error) = serving.await {
                tracing::error!(%error, "a listener has stopped");
            }
        });
    }
}
