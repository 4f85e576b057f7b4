//! The services and settings that a broker must supply to run replicas of brokers' logs.

use danube_catalog::Catalog;
use danube_catalog::change::UpdateReplication;
use danube_core::{Fault, NodeId, WallMs};
use danube_store::disk::Disk;
use danube_wire::peer::{ReplicaRequest, ReplicaResponse};
use futures::future::BoxFuture;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Instant;

/// The broker's services to replication: the catalog, RPCs to other brokers, the wall clock and
/// random numbers.
pub trait Cluster: Send + Sync + 'static {
    /// Returns this broker's copy of the catalog, which has caught up with the leader at least once
    /// since the process started.
    fn view(&self) -> Arc<Catalog>;
    /// Returns a channel that is notified whenever [`view`](Self::view) changes.
    fn watch(&self) -> watch::Receiver<u64>;
    /// Commits a change to the cluster's metadata catalog. On success, [`view`](Self::view) already
    /// includes the change.
    fn commit(&self, change: UpdateReplication) -> BoxFuture<'_, Result<(), Fault>>;
    /// Delivers a request to the broker that it names. The call has no deadline, but must fail
    /// if its connection stops working.
    fn call(&self, request: ReplicaRequest) -> BoxFuture<'_, Result<ReplicaResponse, Fault>>;
    fn now(&self) -> WallMs;
    fn random(&self) -> u64;
}

/// Settings of the replicas on one broker.
pub struct ReplicaOptions {
    pub node: NodeId,
    pub cluster: Arc<dyn Cluster>,
    pub disk: Arc<dyn Disk>,
    /// The directory that has a subdirectory for each replica.
    pub dir: PathBuf,
    /// File size, in bytes, at which a replica starts a new Raft log file.
    pub file_bytes: u64,
    /// The time, during startup, at which this broker began to wait for the other brokers.
    pub started: Instant,
}
