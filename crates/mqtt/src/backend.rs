//! What the listener needs from its broker, and from the edge if the broker is one.

use danube_broker_access::AccessControl;
use danube_broker_access::connections::ConnectionSlots;
use danube_broker_node::CatalogClient;
use danube_broker_telemetry::metrics::Metrics;
use danube_broker_topics::Topics;
use danube_core::{Fault, TopicName};
use danube_wire::proto::queue::queues_server::Queues;
use std::sync::Arc;

/// The services of one broker. A publish is authorized and forwarded like one over gRPC.
pub struct Backend {
    pub queues: Arc<dyn Queues>,
    /// Creates the mapped topics and their namespaces, and keeps them at `fsync_batch`.
    pub catalog: CatalogClient,
    /// Stores dead letters, for which a device needs no right of its own.
    pub topics: Arc<Topics>,
    pub access: Arc<AccessControl>,
    pub metrics: Arc<Metrics>,
    /// The clients' share of the file descriptors, which MQTT connections count against.
    pub client_slots: Arc<ConnectionSlots>,
    /// `None` unless the broker is an edge. A mapping's schema subject is then one of this broker.
    pub gate: Option<Arc<dyn Gate>>,
}

/// An edge's conditions for accepting messages. The methods must not block.
pub trait Gate: Send + Sync {
    /// Called before each batch is stored in a topic or a dead-letter topic.
    ///
    /// # Errors
    /// If the backlog is full. The devices are disconnected without an ack.
    fn check_room(&self, topic: &TopicName) -> Result<(), Fault>;

    /// Validates a payload against the cached schema of `subject`. Succeeds while none is known.
    ///
    /// # Errors
    /// Why the payload does not match.
    fn check_payload(&self, subject: &str, payload: &[u8]) -> Result<(), Fault>;
}
