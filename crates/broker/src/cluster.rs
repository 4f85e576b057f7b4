//! Joins the cluster when the broker starts.

use crate::error::StartError;
use crate::options::BrokerOptions;
use danube_broker_access::budget::PeerBudget;
use danube_broker_cluster::replication::ReplicationRuntime;
use danube_broker_cluster::startup_endpoint;
use danube_broker_cluster::{ClusterJoin, ClusterOptions, JoinError, PeerConnections, PeerGuard};
use danube_broker_node::storage::{RemoteStorage, release_reserves};
use danube_broker_node::{Addresses, CatalogClient, data_dir};
use danube_catalog::BrokerAddresses;
use danube_meta::{Meta, StartupWait};
use danube_replica::Replicas;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};

/// How long a broker's first start waits for the other founders, and for its log to be replicated.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(10);
const FORMATION_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A broker's connections to the other members of its cluster.
pub(crate) struct Membership {
    pub(crate) links: Arc<PeerConnections>,
    pub(crate) guard: PeerGuard,
    /// The address at which other brokers reach this broker's Raft port.
    pub(crate) raft_address: String,
    pub(crate) replicas: Replicas,
    _replication: ReplicationRuntime,
}

/// Opens the catalog as a cluster member. Until it is open, requests to the `public` listeners get
/// a response that says what the broker is waiting for.
pub(crate) async fn join(
    options: &BrokerOptions,
    cluster: &ClusterOptions,
    listener: TcpListener,
    public: &[&TcpListener],
    progress: &mut (impl FnMut(String) + Send),
) -> Result<(Meta, Membership), StartError> {
    let dir = options.data_dir.join("replicas");
    release_reserves(&dir, &options.log_dir());
    let raft_address = raft_address(options, &listener)?;
    let host = options.peer_host(cluster);
    let links =
        Arc::new(PeerConnections::new(&options.security, host).map_err(StartError::Options)?);
    let guard = PeerGuard::new(Arc::clone(links.auth()), PeerBudget::new(&options.security.limits));
    let replication = ReplicationRuntime::new().map_err(|error| {
        StartError::Options(format!("cannot start the replication threads: {error}"))
    })?;
    let join_request = ClusterJoin {
        replication: &replication,
        cluster,
        security: &options.security,
        catalog_dir: options.data_dir.join("raft"),
        raft_address: raft_address.clone(),
        public_urls: options.public_urls(),
        links: Arc::clone(&links),
        guard: guard.clone(),
        listener,
        client_listeners: public,
    };
    let meta = join_request.open(progress).await.map_err(|error| match error {
        JoinError::Catalog(error) => StartError::Catalog(error),
        JoinError::Raise(fault) => StartError::Refused(fault),
        JoinError::Listener(error) => StartError::Options(error.to_string()),
    })?;
    data_dir::create_private(&dir)
        .map_err(|error| StartError::DataDir { path: dir.clone(), error })?;
    let replicas = replication.start(&meta, &links, dir, options.storage.journal_file_bytes);
    Ok((meta, Membership { links, guard, raft_address, replicas, _replication: replication }))
}

/// Once `is_waiting` is notified, tells the clients of `listeners` that this broker waits for its
/// replicas, until the future is dropped. Returns only if that fails.
pub(crate) async fn report_wait_for_replicas(
    options: &BrokerOptions,
    meta: &Meta,
    membership: Option<&Membership>,
    listeners: &[&TcpListener],
    is_waiting: &Notify,
) -> StartError {
    let Some(membership) = membership else { return std::future::pending().await };
    is_waiting.notified().await;
    let reason = "waiting for a majority of its log's replicas; start their brokers".to_owned();
    let (_, status) = watch::channel(Some(StartupWait { node: meta.node(), reason }));
    let tls = options.security.tls.as_ref();
    let urls = options.public_urls();
    let Err(error) =
        startup_endpoint::serve(listeners, tls, &urls, &membership.raft_address, status).await;
    StartError::Options(error.to_string())
}

/// Waits briefly, at a broker's first start, until the other voters have registered and its log is
/// replicated. A queue that is created as soon as the broker is ready would otherwise get one copy.
pub(crate) async fn wait_until_formed(catalog: &CatalogClient, storage: &RemoteStorage) {
    let formed = async {
        let members = catalog.meta().members().await.unwrap_or_default();
        let voters = || members.iter().filter(|member| member.is_voter);
        catalog.until(|view| voters().all(|voter| view.broker(voter.node).is_some())).await;
        while let Some(health) = storage.replicas().and_then(Replicas::health) {
            let view = catalog.view();
            let live = view.brokers().filter(|(node, _)| !view.is_declared_dead(*node)).count();
            if storage.problem().is_none() && health.in_sync() >= health.wanted.min(live) {
                return;
            }
            tokio::time::sleep(FORMATION_POLL_INTERVAL).await;
        }
    };
    let _ = tokio::time::timeout(FORMATION_TIMEOUT, formed).await;
}

/// Returns the addresses under which the other brokers and their clients reach this broker.
pub(crate) fn advertised_addresses(
    options: &BrokerOptions,
    addresses: Addresses,
    broker: &str,
    raft: String,
) -> BrokerAddresses {
    let (scheme, host) = broker.split_once("://").unwrap_or(("http", broker));
    let host = host.rsplit_once(':').map_or(host, |(host, _)| host);
    let url = |port| format!("{scheme}://{host}:{port}");
    let admin = match options.admin_addr {
        Some(_) => url(addresses.admin.port()),
        None => broker.to_owned(),
    };
    BrokerAddresses {
        broker: broker.to_owned(),
        admin,
        http: url(addresses.http.port()),
        raft,
        proxy: options.proxy(),
    }
}

/// Returns the Raft address for other brokers: the advertised host with the port of `listener`, or
/// else the bound address.
fn raft_address(options: &BrokerOptions, listener: &TcpListener) -> Result<String, StartError> {
    let bound = listener.local_addr();
    let bound = bound.map_err(|error| StartError::Options(error.to_string()))?;
    match options.advertised_host() {
        Some(host) => Ok(format!("{host}:{}", bound.port())),
        None if bound.ip().is_unspecified() => Err(StartError::Options(format!(
            "other brokers cannot connect to the wildcard address {bound}; set this broker's \
             address with --advertised-addr HOST:PORT"
        ))),
        None => Ok(bound.to_string()),
    }
}
