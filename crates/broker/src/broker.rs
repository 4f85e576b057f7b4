//! A broker from start to stop.
//!
//! Order of start: listeners are bound (so that a busy port is told before anything is touched),
//! the catalog opens, is held against the log and grants this start its incarnation, the log is
//! recovered, then everything serves. Order of stop: topics end their streams and take nothing new,
//! connections drain, the log is synced, the catalog closes.
//!
//! Law: whatever was acknowledged before a stop is there after it, and a stop ends within
//! five seconds.

use crate::admin::Admin;
use crate::clock::Clock;
use crate::cluster::{self, Joining};
use crate::connections::{self, Connections, Door, Seats};
use crate::context::Context;
use crate::data_dir;
use crate::doors;
use crate::health;
use crate::http::{self, BrowserGuard};
use crate::inside::{self, Called, Inside};
use crate::node::Addresses;
use crate::options::BrokerOptions;
use crate::peer::{self, Peer};
use crate::rpc::Rpc;
use crate::schema::{NativeSchemas, Registry};
use crate::services::Services;
use crate::stream;
use crate::tasks;
use danube_catalog::change::{
    AcceptLog, Change, CreateNamespace, OpenLog, Outcome, StartIncarnation, TASKS_LEVEL,
    UNACKED_MESSAGES_MAX, UseTasks,
};
use danube_core::{Fault, FaultKind, Incarnation, NamespaceName};
use danube_keys::TlsServer;
use danube_meta::{Meta, MetaError, MetaOptions};
use danube_store::disk::OsDisk;
use danube_store::started::{self, Apart, Started};
use danube_store::{CloseError, OpenError, RecoveryProgress, Store, StoreOptions};
use danube_tier::AwayDisk;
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
use danube_wire::proto::stream::schemas_server::SchemasServer;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;
use tower::util::MapRequestLayer;

/// Pause between the end of all streams and the end of the connections. An official consumer opens
/// its stream again at once; met by the end of the connection, it would get CANCELLED from its own
/// library and give up for good, while it outlasts the "unavailable" that it gets in this time.
const REOPEN_PAUSE: Duration = Duration::from_millis(250);
/// How long connections may take to drain when the broker stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a stop may take in all.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between pings to a silent peer, and how long it may take to answer: together the time
/// after which a frozen peer counts as gone.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes that a peer may send ahead on one stream and on one connection: enough for the batches of
/// a native client to flow without a pause for window updates.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
/// Largest HTTP/2 frame taken: batches come in few pieces.
const FRAME_LEN_MAX: u32 = 256 << 10;
/// Streams on one connection. An official client holds one per consumer, all on one connection.
const STREAMS_PER_CONNECTION_MAX: u32 = 100_000;

/// Why a broker could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port is taken or not allowed.
    #[error(
        "cannot listen on {address} (the {what} address): {error}; stop what uses it, or choose another with --{what}-addr (port 0 takes a free one)"
    )]
    Listen {
        /// Which of the addresses: `broker`, `admin`, `http` or `raft`.
        what: &'static str,
        /// The address.
        address: SocketAddr,
        /// What the system said.
        error: std::io::Error,
    },
    /// The data directory cannot be made or written.
    #[error("cannot use the data directory {}: {error}; choose one that this user can write with --data-dir", path.display())]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// What the system said.
        error: std::io::Error,
    },
    /// The log's directory cannot be made.
    #[error("cannot use the log directory {}: {error}; choose one that this user can write with --wal-dir (under systemd, add it to ReadWritePaths)", path.display())]
    LogDir {
        /// The directory.
        path: PathBuf,
        /// The cause.
        error: std::io::Error,
    },
    /// The catalog cannot be opened.
    #[error("cannot open the catalog: {0}")]
    Catalog(#[from] MetaError),
    /// The catalog refused what every start needs of it.
    #[error("the catalog refused to start this broker: {0}")]
    Refused(#[from] Fault),
    /// The log cannot be opened.
    #[error("cannot open the log: {0}")]
    Log(#[from] OpenError),
    /// Log and catalog do not belong together.
    #[error(transparent)]
    Apart(#[from] Apart),
    /// A setting is out of range.
    #[error("{0}")]
    Options(String),
}

/// Why a broker did not come to its proper end. What was acknowledged is safe all the same, as far
/// as its topic's durability promises.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    /// Something took too long.
    #[error("the broker did not drain within {} s", STOP_TIMEOUT.as_secs())]
    Timeout,
    /// The last sync of the log failed.
    #[error("the log did not close cleanly: {0}")]
    Log(CloseError),
    /// A defect of ours.
    #[error("closing the log failed: {0}")]
    Panic(String),
}

/// A running broker.
pub struct Broker {
    context: Arc<Context>,
    servers: JoinSet<()>,
    stop: CancellationToken,
}

impl Broker {
    /// Starts a broker; it serves when this returns. `progress` hears of long work in words.
    ///
    /// # Errors
    /// See [`StartError`]; nothing is left running.
    pub async fn start(
        options: BrokerOptions,
        progress: impl FnMut(String) + Send,
    ) -> Result<Broker, StartError> {
        Broker::start_with_pages(options, |_| axum::Router::new(), progress).await
    }

    /// As [`start`](Broker::start); `pages`, made once it is known where the broker listens, are
    /// served at the HTTP address beside its own.
    ///
    /// # Errors
    /// As [`start`](Broker::start).
    pub async fn start_with_pages(
        options: BrokerOptions,
        pages: impl FnOnce(Inside) -> axum::Router + Send,
        mut progress: impl FnMut(String) + Send,
    ) -> Result<Broker, StartError> {
        check(&options)?;
        connections::check().map_err(StartError::Options)?;
        let listeners = Listeners::bind(&options).await?;
        make_dir(&options.data_dir)?;
        let (mut listeners, mut raft, mut brokers) = (listeners, None, None);
        let meta = match (&options.cluster, listeners.raft.take()) {
            (Some(cluster), Some(listener)) => {
                raft = Some((cluster, cluster::raft_address(&options, &listener)?));
                let doors = [&listeners.broker, &listeners.http];
                let links = cluster::Links::new(&options, cluster).map_err(StartError::Options)?;
                let brokers = brokers.insert(cluster::Brokers::new(links));
                Joining { options: &options, cluster, brokers, listener, doors }
                    .open(&mut progress)
                    .await?
            }
            _ => Meta::open(MetaOptions::new(options.data_dir.join("raft"))).await?,
        };
        let url = broker_url(&options, listeners.addresses.broker);
        if let Some((cluster, raft)) = raft {
            cluster::register(&meta, &options, cluster, (listeners.addresses, &url, raft)).await?;
        }
        let log_dir = options.log_dir();
        let found = Started::read(&OsDisk, &log_dir)?;
        let view = meta.view();
        started::check(&log_dir, found, view.incarnation(), view.log_opened_by(meta.node()))?;
        if let Some(Started { incarnation: last_start, accepted: true }) = found {
            tracing::warn!(log = %log_dir.display(), "the log is taken as it is, as somebody has accepted what is lost");
            let accept = AcceptLog { last_start, is_empty: last_start.0 == 0 };
            meta.propose(accept, Clock::wall()).await?;
        }
        data_dir::create_private(&log_dir)
            .map_err(|error| StartError::LogDir { path: log_dir.clone(), error })?;
        let incarnation = start_incarnation(&meta).await?;
        for namespace in &options.bootstrap_namespaces {
            create_namespace(&meta, namespace).await?;
        }
        let disk = Arc::new(AwayDisk::new(Arc::new(OsDisk), tokio::runtime::Handle::current()));
        let store = open_store(&options, &log_dir, incarnation, &disk, &mut progress)?;
        // First the log, then the catalog: a start that dies between the two is none of theirs.
        Started { incarnation, accepted: false }.write(&OsDisk, &log_dir)?;
        meta.propose(OpenLog { incarnation }, Clock::wall()).await?;
        if options.cluster.is_none() && meta.view().level() < TASKS_LEVEL {
            meta.propose(UseTasks {}, Clock::wall()).await?;
        }
        let context = Context::start(options, meta, store, Some(disk), incarnation, brokers);
        let addresses = listeners.addresses;
        context.set_addresses(addresses, url);
        crate::restore::settle(&context, progress).await;
        cluster::start(&context.topics);
        let mut broker =
            Broker { context, servers: JoinSet::new(), stop: CancellationToken::new() };
        let (channel, called) = inside::pair();
        let stopping = broker.context.stopping.clone();
        broker.serve(listeners, called, pages(Inside { addresses, stopping, channel }));
        Ok(broker)
    }

    fn serve(&mut self, listeners: Listeners, called: Called, pages: axum::Router) {
        let context = Arc::clone(&self.context);
        let Connections([for_clients, for_admins, for_http]) = &context.connections;
        let context = Arc::clone(&self.context);
        self.servers.spawn(async move { context.topics.load_waiting().await });
        let registry = SchemaRegistryServer::new(Registry::new(Arc::clone(&self.context.schemas)));
        let rpc = Rpc::new(Arc::clone(&self.context));
        let producers = ProducerServiceServer::new(rpc.clone());
        let clients = Services::default()
            .add_service(producers.max_decoding_message_size(REQUEST_LEN_MAX))
            .add_service(ConsumerServiceServer::new(rpc.clone()))
            .add_service(DiscoveryServer::new(rpc.clone()))
            .add_service(HealthCheckServer::new(rpc.clone()))
            .add_service(StorageServiceServer::new(rpc))
            .add_service(stream::server(Arc::clone(&self.context)))
            .add_service(SchemasServer::new(NativeSchemas::new(Arc::clone(&self.context.schemas))))
            .add_service(tasks::server(&self.context))
            .add_service(registry.clone());
        let clients = match &self.context.brokers {
            Some(_) => {
                let peers = cluster::peers::serve(&self.context.topics)
                    .merge(cluster::tunnel::serve(&self.context));
                clients.merge_unlisted(peers)
            }
            None => clients,
        };
        let at = listeners.addresses;
        let all = self.administration(clients.clone());
        let stop = self.stop.clone().cancelled_owned();
        let inside = Server::builder().add_routes(all.clone().into_internal_routes());
        self.servers.spawn(async move {
            if let Err(error) = inside.serve_with_incoming_shutdown(called, stop).await {
                tracing::error!(%error, "the console is not served any more");
            }
        });
        if let Some((listener, address)) = listeners.extra_admin {
            self.serve_grpc(all.clone(), listener, for_clients, address);
        }
        match listeners.admin {
            None => self.serve_grpc(all, listeners.broker, for_clients, at.broker),
            Some(listener) => {
                self.serve_grpc(clients, listeners.broker, for_clients, at.broker);
                let admins = self.administration(
                    Services::default()
                        .add_service(registry)
                        .add_service(tasks::server(&self.context)),
                );
                self.serve_grpc(admins, listener, for_admins, at.admin);
            }
        }
        let router = http::router(Arc::clone(&self.context)).merge(pages);
        let router = BrowserGuard::of_broker(at.http, &self.context.options).protect(router);
        self.serve_at(
            doors::tell_callers(router, at),
            doors::may_be_read(self.context.options.security.open_metrics),
            // A browser that is asked for a certificate asks its user.
            TlsServer::config,
            listeners.http,
            for_http,
        );
    }

    /// What administrators ask, beside `others`.
    fn administration(&self, others: Services) -> Services {
        let admin = Admin::new(Arc::clone(&self.context));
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
        seats: &Arc<Seats>,
        here: SocketAddr,
    ) {
        let router =
            doors::tell_strangers(services.into_routes(&self.context), here, self.addresses());
        let router = BrowserGuard::of_broker(here, &self.context.options).protect_grpc(router);
        let tls = if self.context.brokers.is_some() {
            TlsServer::mutual_config
        } else {
            TlsServer::config
        };
        self.serve_at(router, |_, path| health::PATHS.contains(&path), tls, listener, seats);
    }

    /// `may_be_read` says what is served without TLS where TLS is spoken.
    fn serve_at(
        &mut self,
        router: axum::Router,
        may_be_read: impl Fn(&Peer, &str) -> bool + Clone + Send + Sync + 'static,
        tls: fn(&TlsServer) -> Arc<tokio_rustls::rustls::ServerConfig>,
        listener: TcpListener,
        seats: &Arc<Seats>,
    ) {
        let security = &self.context.options.security;
        let tls = security.tls.as_ref().map(tls);
        let router = match &tls {
            Some(_) => doors::tell_the_exposed(router, security.authority.as_deref(), may_be_read),
            None => router,
        };
        let door = Door::new(listener, seats, tls);
        let stop = self.stop.clone().cancelled_owned();
        self.servers.spawn(async move {
            let mut server = server().layer(MapRequestLayer::new(peer::hear));
            let router = server.add_routes(Routes::from(router));
            if let Err(error) = router.serve_with_incoming_shutdown(door.stream(), stop).await {
                tracing::error!(%error, "an address is not served any more");
            }
        });
    }

    /// What its parts share, for tests and benches that ask without a network.
    pub(crate) fn context(&self) -> Arc<Context> {
        Arc::clone(&self.context)
    }

    /// Where this broker listens.
    pub fn addresses(&self) -> Addresses {
        self.context.addresses()
    }

    /// Gives its topics to the other brokers of its cluster, as far as that goes within 30 seconds, and takes no new ones until
    /// its next start. One that is alone returns at once.
    pub async fn hand_over(&self) {
        cluster::drain::before_stop(&self.context).await;
    }

    /// Stops within five seconds; what was acknowledged is kept.
    ///
    /// # Errors
    /// [`StopError`] when something did not come to its proper end.
    pub async fn stop(self) -> Result<(), StopError> {
        let stopped = tokio::time::timeout(STOP_TIMEOUT, self.wind_down()).await;
        stopped.unwrap_or(Err(StopError::Timeout))
    }

    async fn wind_down(mut self) -> Result<(), StopError> {
        self.context.stopping.cancel();
        // Streams end first, so that the connections have nothing left to wait for.
        if tokio::time::timeout(DRAIN_TIMEOUT, self.context.topics.stop_all()).await.is_err() {
            tracing::warn!("the log has not answered the last writes of some topics");
        }
        tokio::time::sleep(REOPEN_PAUSE).await;
        self.stop.cancel();
        let drained = async { while self.servers.join_next().await.is_some() {} };
        if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::warn!("some connections did not drain; they are cut");
            self.servers.shutdown().await;
        }
        self.context.finish_shipping().await;
        let context = Arc::clone(&self.context);
        let closed = tokio::task::spawn_blocking(move || context.store.close()).await;
        self.context.meta.close().await;
        closed.map_err(|error| StopError::Panic(error.to_string()))?.map_err(StopError::Log)
    }
}

/// A server with what all addresses have in common. What the library allows of headers (16 KiB), of
/// streams that are reset as soon as they are opened (20), and of time for the headers of HTTP/1 (30 s)
/// is as we want it; tests hold it to that.
pub(crate) fn server() -> Server {
    Server::builder()
        // For browsers and probes, which are told where to go if they come to gRPC by mistake.
        .accept_http1(true)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(FRAME_LEN_MAX)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX)
}

struct Listeners {
    broker: TcpListener,
    admin: Option<TcpListener>,
    extra_admin: Option<(TcpListener, SocketAddr)>,
    http: TcpListener,
    /// For other brokers.
    raft: Option<TcpListener>,
    addresses: Addresses,
}

impl Listeners {
    async fn bind(options: &BrokerOptions) -> Result<Listeners, StartError> {
        let (broker, broker_addr) = bind("broker", options.broker_addr).await?;
        let (admin, admin_addr) = match options.admin_addr {
            Some(address) => {
                let (listener, bound) = bind("admin", address).await?;
                (Some(listener), bound)
            }
            None => (None, broker_addr),
        };
        let (http, http_addr) = bind("http", options.http_addr).await?;
        let raft = match &options.cluster {
            Some(cluster) => Some(bind("raft", cluster.raft_addr).await?.0),
            None => None,
        };
        // Bound last, so that it never takes the port of a listener that is required.
        let extra_admin = match options.extra_admin_addr.filter(|_| admin.is_none()) {
            Some(address) => bind_extra_admin(address).await,
            None => None,
        };
        let addresses = Addresses { broker: broker_addr, admin: admin_addr, http: http_addr };
        Ok(Listeners { broker, admin, extra_admin, http, raft, addresses })
    }
}

/// Binds the extra administration address. Failing is no error: another broker may have it.
async fn bind_extra_admin(address: SocketAddr) -> Option<(TcpListener, SocketAddr)> {
    match bind("extra-admin", address).await {
        Ok((listener, address)) => {
            tracing::info!(%address, "administration is also served at the extra address");
            Some((listener, address))
        }
        Err(error) => {
            tracing::info!("{error}; administration is served at the broker address only");
            None
        }
    }
}

async fn bind(
    what: &'static str,
    address: SocketAddr,
) -> Result<(TcpListener, SocketAddr), StartError> {
    let refused = |error| StartError::Listen { what, address, error };
    let listener = TcpListener::bind(address).await.map_err(refused)?;
    let bound = listener.local_addr().map_err(refused)?;
    Ok((listener, bound))
}

fn check(options: &BrokerOptions) -> Result<(), StartError> {
    let window = options.dispatch.max_unacked_messages;
    if !(1..=UNACKED_MESSAGES_MAX).contains(&window) {
        return Err(StartError::Options(format!(
            "dispatch.max_unacked_messages is {window}; it can be 1 to {UNACKED_MESSAGES_MAX}"
        )));
    }
    if options.policies.max_message_size == 0 {
        return Err(StartError::Options(
            "policies.max_message_size is 0, so no message could be published; give bytes".into(),
        ));
    }
    Ok(())
}

fn make_dir(path: &Path) -> Result<(), StartError> {
    data_dir::prepare(path).map_err(|error| StartError::DataDir { path: path.to_owned(), error })
}

/// The address that clients are told.
fn broker_url(options: &BrokerOptions, bound: SocketAddr) -> String {
    let scheme = if options.security.tls.is_some() { "https" } else { "http" };
    match &options.advertised_addr {
        Some(advertised) => {
            let bare = advertised.rsplit("://").next().unwrap_or_default();
            format!("{scheme}://{}", bare.trim_end_matches('/'))
        }
        None => {
            if bound.ip().is_unspecified() {
                tracing::warn!(%bound, "clients are told the address they must reach this broker at; set --advertised-addr, since {bound} means any address");
            }
            format!("{scheme}://{bound}")
        }
    }
}

async fn start_incarnation(meta: &Meta) -> Result<Incarnation, StartError> {
    let change = Change::StartIncarnation(StartIncarnation {});
    match meta.propose(change, Clock::wall()).await? {
        Outcome::IncarnationStarted { incarnation } => Ok(incarnation),
        other => Err(StartError::Refused(Fault::internal(format!(
            "asked for an incarnation, got {other:?}"
        )))),
    }
}

async fn create_namespace(meta: &Meta, name: &str) -> Result<(), StartError> {
    let name = NamespaceName::parse(name)?;
    let change = Change::CreateNamespace(CreateNamespace { name });
    match meta.propose(change, Clock::wall()).await {
        Err(fault) if fault.kind != FaultKind::AlreadyExists => Err(fault.into()),
        _ => Ok(()),
    }
}

fn open_store(
    options: &BrokerOptions,
    dir: &Path,
    incarnation: Incarnation,
    disk: &Arc<AwayDisk>,
    progress: &mut (impl FnMut(String) + Send),
) -> Result<Store, StartError> {
    let mut store = StoreOptions::new(dir, incarnation);
    store.file_bytes_max = options.storage.journal_file_bytes;
    store.flush_interval_ms = options.storage.flush_interval_ms;
    store.sync_interval_ms = options.storage.sync_interval_ms;
    store.flush_max_batch_bytes = bytes(options.storage.flush_max_batch_bytes);
    store.cache_bytes_max = bytes(options.storage.cache_bytes);
    store.clock = Arc::new(Clock::start());
    let mut tell = |at: RecoveryProgress| {
        progress(format!(
            "recovering the log: file {} of {}, {} of {} MiB",
            at.files,
            at.files_total,
            at.bytes >> 20,
            at.bytes_total >> 20
        ));
    };
    Ok(Store::open_on(Arc::clone(disk) as _, store, &mut tell)?)
}

fn bytes(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}
