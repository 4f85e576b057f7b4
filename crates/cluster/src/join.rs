//! Opens the catalog as a member of a cluster, and registers this broker in it.

use crate::background::{RETRY_DELAY, blocking};
use crate::client::PeerConnections;
use crate::ids::{new_node_id, random};
use crate::options::ClusterOptions;
use crate::peer_guard::PeerGuard;
use crate::replication::ReplicationRuntime;
use crate::{drain, raft_transport, startup_endpoint};
use danube_broker_access::SecurityOptions;
use danube_broker_node::CatalogClient;
use danube_broker_telemetry::Clock;
use danube_catalog::change::{LEVEL, RegisterBroker};
use danube_catalog::{BrokerAddresses, Catalog};
use danube_core::Fault;
use danube_meta::MetaError;
use danube_meta::{MemberFile, Meta, MetaOptions, StartupWait};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// The settings and listeners needed to open the catalog as a cluster member.
pub struct ClusterJoin<'a> {
    pub security: &'a SecurityOptions,
    pub catalog_dir: PathBuf,
    /// The address at which other brokers reach `listener`.
    pub raft_address: String,
    /// The advertised client URLs of this broker, in addition to its bound addresses.
    pub public_urls: Vec<String>,
    pub cluster: &'a ClusterOptions,
    pub links: Arc<PeerConnections>,
    pub guard: PeerGuard,
    pub replication: &'a ReplicationRuntime,
    /// The listener for Raft connections from other brokers.
    pub listener: TcpListener,
    /// The listeners that report startup progress until the catalog is open.
    pub client_listeners: &'a [&'a TcpListener],
}

/// Why a broker could not join its cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(transparent)]
    Catalog(#[from] MetaError),
    /// The catalog's format level could not be raised.
    #[error(transparent)]
    Raise(#[from] Fault),
    #[error(transparent)]
    Listener(#[from] std::io::Error),
}

impl ClusterJoin<'_> {
    /// Opens the catalog and raises it to the minimum format level, waiting for the other brokers
    /// if necessary. Calls `progress` with a description of each thing it waits for.
    pub async fn open(self, progress: &mut (impl FnMut(String) + Send)) -> Result<Meta, JoinError> {
        let ClusterJoin {
            cluster,
            security,
            catalog_dir,
            raft_address,
            public_urls,
            links,
            guard,
            replication,
            listener,
            client_listeners,
        } = self;
        let dir = catalog_dir.clone();
        let replaced =
            tokio::task::spawn_blocking(move || MemberFile::replace_damaged_catalog(&dir));
        replaced.await.map_err(std::io::Error::other)??;
        let (status_tx, mut status_rx) = watch::channel(None::<StartupWait>);
        let raise_status = status_tx.clone();
        let serve = raft_transport::serve(
            listener,
            security.tls.clone(),
            guard,
            Arc::clone(&links),
            replication,
        )?;
        let joining = danube_meta::ClusterOptions {
            new_node: new_node_id(),
            new_cluster: format!("{:016x}{:016x}", random(), random()),
            address: raft_address.clone(),
            seeds: cluster.seeds.clone(),
            force_recovery: cluster.recovery.seeds_are_survivors,
            waits_to_be_added: cluster.join,
            peers: Arc::new(raft_transport::RaftTransport::new(links)),
            serve,
            on_wait: Box::new(move |waiting| drop(status_tx.send_replace(Some(waiting)))),
        };
        let opening = async move {
            let meta = Meta::open_in_cluster(MetaOptions::new(catalog_dir), joining).await?;
            let node = meta.node();
            let on_wait =
                |reason| drop(raise_status.send_replace(Some(StartupWait { node, reason })));
            meta.raise_to_min_level(Clock::wall, on_wait).await?;
            Ok(meta)
        };
        tokio::pin!(opening);
        let endpoint = startup_endpoint::serve(
            client_listeners,
            security.tls.as_ref(),
            &public_urls,
            &raft_address,
            status_rx.clone(),
        );
        tokio::pin!(endpoint);
        loop {
            tokio::select! {
                opened = &mut opening => return opened,
                never = &mut endpoint => match never? {},
                Ok(()) = status_rx.changed() => {
                    let waiting = status_rx.borrow_and_update().clone();
                    waiting.into_iter().for_each(|StartupWait { node, reason }| {
                        progress(format!("broker {node} waits: {reason}"));
                    });
                }
            }
        }
    }
}

/// Registers this broker's addresses and format level in the catalog, and ends a drain caused by
/// its last shutdown.
pub async fn register(
    meta: &Meta,
    cluster: &ClusterOptions,
    at: BrokerAddresses,
) -> Result<(), Fault> {
    let register = RegisterBroker { at, level: LEVEL, drained: cluster.join };
    meta.propose(register, Clock::wall()).await?;
    drain::resume(meta).await
}

/// Keeps a second record of this broker's identity in `catalog_dir` for as long as the cluster has
/// other brokers. Never returns.
pub async fn keep_member_file(catalog: CatalogClient, catalog_dir: PathBuf) {
    let has_peers = |view: &Catalog| view.brokers().nth(1).is_some();
    loop {
        let had_peers = has_peers(&catalog.view());
        let cluster = catalog.meta().cluster_name().filter(|_| had_peers);
        let member = cluster.map(|cluster| MemberFile::new(catalog.node(), cluster));
        let dir = catalog_dir.clone();
        let update = move || match member {
            Some(member) => member.write(&dir),
            None => MemberFile::remove(&dir),
        };
        if let Ok(Err(error)) = blocking(update).await {
            tracing::debug!(%error, "cannot update the second record of this broker's identity");
            tokio::time::sleep(RETRY_DELAY).await;
        } else {
            catalog.until(|view| has_peers(view) != had_peers).await;
        }
    }
}
