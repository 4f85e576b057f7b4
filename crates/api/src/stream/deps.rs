//! The parts of the broker that native streams use.

use danube_broker_access::AccessControl;
use danube_broker_cluster::gateway::Gateway;
use danube_broker_node::Availability;
use danube_broker_node::CatalogClient;
use danube_broker_registry::Schemas;
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::traces::Traces;
use danube_broker_topics::Topics;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The handles and settings that the handlers of native streams share.
pub struct StreamDeps {
    pub catalog: CatalogClient,
    pub topics: Arc<Topics>,
    pub access: Arc<AccessControl>,
    pub schemas: Arc<Schemas>,
    pub availability: Arc<Availability>,
    pub gateway: Arc<Gateway>,
    pub traces: Traces,
    pub clock: Clock,
    pub stopping: CancellationToken,
    /// The URL under which clients reach this broker.
    pub broker_url: String,
    /// The URL of a proxy that clients connect to instead of this broker.
    pub proxy_url: Option<String>,
}
