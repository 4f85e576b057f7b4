//! Connects `danube-replica` to the catalog and to the other brokers.
//!
//! Replication has its own threads and connections, so that neither client traffic nor the
//! catalog's fsyncs delay it. Those threads also serve the Raft port, because a starting broker
//! must read its replicated log before it serves its client port.

use crate::client::PeerConnections;
use danube_broker_node::CatalogClient;
use danube_broker_telemetry::Clock;
use danube_catalog::Catalog;
use danube_catalog::change::UpdateReplication;
use danube_core::{Fault, NodeId, WallMs};
use danube_meta::Meta;
use danube_replica::{Cluster, ReplicaOptions, Replicas, Traffic};
use danube_store::disk::OsDisk;
use danube_wire::peer::peer_client::PeerClient;
use danube_wire::peer::replica_response::Reply;
use danube_wire::peer::{PEER_MESSAGE_LEN_MAX, ReplicaRequest, ReplicaResponse};
use futures::future::BoxFuture;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::watch;
use tokio::time::Instant;

/// Maximum number of threads that run the replicas and the Raft port.
const THREADS_MAX: usize = 4;
/// A replica's Raft log files are this many times smaller than journal files.
const FILES_PER_JOURNAL_FILE: u64 = 4;

/// How long after a forced recovery an unreachable broker counts as one of the lost ones.
const RECOVERY_WINDOW: Duration = Duration::from_secs(30);

/// Owns the replication threads. Dropping it ends everything that runs on them.
pub struct ReplicationRuntime {
    runtime: Option<Runtime>,
    pub(crate) handle: Handle,
    pub(crate) handler: ReplicaHandler,
    started: Instant,
}

/// Passes requests to the replicas once they run, if they come from the named cluster.
#[derive(Clone, Default)]
pub(crate) struct ReplicaHandler(Arc<OnceLock<(String, Replicas)>>);

impl ReplicaHandler {
    pub(crate) async fn handle(&self, request: ReplicaRequest) -> ReplicaResponse {
        let why = match self.0.get() {
            Some((cluster, replicas)) if *cluster == request.cluster => {
                return replicas.handle(request).await;
            }
            Some(_) => "it belongs to another cluster",
            None => "it is starting",
        };
        ReplicaResponse { reply: Some(Reply::Error(why.to_owned())) }
    }
}

impl ReplicationRuntime {
    /// # Errors
    /// Fails if the threads cannot be started.
    pub fn new() -> io::Result<ReplicationRuntime> {
        let threads = std::thread::available_parallelism()
            .map_or(1, |cpus| (cpus.get() / 2).clamp(1, THREADS_MAX));
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("danube-replica")
            .enable_all()
            .build()?;
        let handle = runtime.handle().clone();
        let handler = ReplicaHandler::default();
        Ok(ReplicationRuntime { runtime: Some(runtime), handle, handler, started: Instant::now() })
    }

    /// Starts the replicas that the catalog places on this broker, with their files in `dir`.
    pub fn start(
        &self,
        meta: &Meta,
        links: &PeerConnections,
        dir: PathBuf,
        journal_file_bytes: u64,
    ) -> Replicas {
        let name = meta.cluster_name().unwrap_or_default();
        let cluster = BrokerCluster {
            meta: meta.clone(),
            name: name.clone(),
            runtime: self.handle.clone(),
            control_links: Arc::new(links.separate_pool()),
            log_links: Arc::new(links.bulk_pool()),
            blob_links: Arc::new(links.bulk_pool()),
        };
        let options = ReplicaOptions {
            node: meta.node(),
            cluster: Arc::new(cluster),
            disk: Arc::new(OsDisk),
            dir,
            file_bytes: journal_file_bytes / FILES_PER_JOURNAL_FILE,
            started: self.started,
        };
        self.handler
            .0
            .get_or_init(|| (name, Replicas::start(options, self.handle.clone())))
            .1
            .clone()
    }
}

impl Drop for ReplicationRuntime {
    fn drop(&mut self) {
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

struct BrokerCluster {
    meta: Meta,
    name: String,
    runtime: Handle,
    control_links: Arc<PeerConnections>,
    log_links: Arc<PeerConnections>,
    blob_links: Arc<PeerConnections>,
}

impl BrokerCluster {
    async fn send(&self, request: ReplicaRequest) -> Option<ReplicaResponse> {
        let address = self.meta.raft_address(NodeId(request.to))?;
        let request = ReplicaRequest { cluster: self.name.clone(), ..request };
        let traffic = Traffic::of(&request);
        if traffic == Traffic::Log
            && let Some(streams) = self.log_links.replica_streams(&address)
        {
            return streams.call(request).await;
        }
        let links = Arc::clone(match traffic {
            Traffic::Control => &self.control_links,
            Traffic::Log => &self.log_links,
            Traffic::Blobs => &self.blob_links,
        });
        let channel = match links.cached(&address) {
            Some(channel) => channel,
            // A channel runs on the runtime that creates it.
            None => self
                .runtime
                .spawn(async move { links.channel_to(&address).await })
                .await
                .ok()?
                .ok()?,
        };
        let mut client = PeerClient::new(channel).max_decoding_message_size(PEER_MESSAGE_LEN_MAX);
        Some(client.replicate(request).await.ok()?.into_inner())
    }
}

impl Cluster for BrokerCluster {
    fn view(&self) -> Arc<Catalog> {
        self.meta.view()
    }

    fn watch(&self) -> watch::Receiver<u64> {
        self.meta.watch()
    }

    fn commit(&self, change: UpdateReplication) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move { self.meta.propose(change, Clock::wall()).await.map(drop) })
    }

    /// The error has no detail, because producers see it. The catalog's transport uses the same
    /// port and logs the cause.
    fn call(&self, request: ReplicaRequest) -> BoxFuture<'_, Result<ReplicaResponse, Fault>> {
        Box::pin(async move {
            self.send(request).await.ok_or_else(|| Fault::retry("it is unreachable"))
        })
    }

    fn now(&self) -> WallMs {
        Clock::wall()
    }

    fn random(&self) -> u64 {
        crate::ids::random()
    }
}

/// Records this broker's zone in the catalog.
pub async fn record_zone(catalog: CatalogClient, zone: Option<String>) {
    while catalog.view().zone(catalog.node()) != zone.as_deref() {
        commit_or_wait(&catalog, UpdateReplication::Zone { zone: zone.clone() }).await;
    }
}

/// After a forced recovery, declares the disks of the brokers that it left without a vote lost, so
/// that the survivors' replica groups stop waiting for them.
pub async fn give_up_lost_brokers(catalog: CatalogClient) {
    let members = catalog.meta().members().await.unwrap_or_default();
    let give_up = async |broker: NodeId| {
        catalog.until(|view| view.is_declared_dead(broker)).await;
        let is_due = |view: &Catalog| {
            view.replicates() && view.is_declared_dead(broker) && !view.is_lost(broker)
        };
        while is_due(&catalog.view()) {
            commit_or_wait(&catalog, UpdateReplication::Lost { broker }).await;
        }
    };
    let lost: Vec<_> = members
        .iter()
        .filter(|member| !member.is_voter)
        .map(|member| give_up(member.node))
        .collect();
    // The recovery file may stay in place, and must not affect a broker that fails much later.
    let _ = tokio::time::timeout(RECOVERY_WINDOW, futures::future::join_all(lost)).await;
}

async fn commit_or_wait(catalog: &CatalogClient, change: UpdateReplication) {
    if catalog.commit(change).await.is_err() {
        tokio::time::sleep(crate::background::RETRY_DELAY).await;
    }
}
