//! The services of the local broker that the forwarder uses.

use danube_broker_node::CatalogClient;
use danube_broker_telemetry::metrics::Metrics;
use danube_broker_topics::Topics;
use danube_store::Store;
use std::path::PathBuf;
use std::sync::Arc;

/// Handles to the services of the local, standalone broker. Calls through these handles bypass
/// authorization checks.
pub struct Backend {
    pub catalog: CatalogClient,
    pub topics: Arc<Topics>,
    pub store: Arc<Store>,
    pub metrics: Arc<Metrics>,
    /// The broker's data directory. The schema cache is in its subdirectory `edge`.
    pub data_dir: PathBuf,
}
