//! The broker services that the MQTT listener uses, and the extra checks of an edge broker.

use danube_broker_access::AccessControl;
use danube_broker_access::connections::ConnectionSlots;
use danube_broker_api::queues::QueueService;
use danube_broker_node::CatalogClient;
use danube_broker_telemetry::metrics::Metrics;
use danube_broker_topics::Topics;
use danube_core::{Fault, TopicName};
use std::sync::Arc;

/// The services of one broker. A publish is authorized, and forwarded to its topic's owner.
pub struct Backend {
    pub queues: QueueService,
    /// Used to create the mapped topics and their namespaces, and to set their sync mode to
    /// `fsync_batch`.
    pub catalog: CatalogClient,
    /// Used to store dead letters directly, so that a device needs no permission on the dead-letter
    /// topic.
    pub topics: Arc<Topics>,
    pub access: Arc<AccessControl>,
    pub metrics: Arc<Metrics>,
    /// The broker's limit on client connections, which MQTT connections count against.
    pub client_slots: Arc<ConnectionSlots>,
    /// The checks of an edge broker. If `None`, the broker is not an edge, and the schema subjects
    /// of mappings refer to its own registry.
    pub admission: Option<Arc<dyn EdgeAdmission>>,
}

/// The checks with which an edge broker admits messages. The methods must not block.
pub trait EdgeAdmission: Send + Sync {
    /// Checks that `topic` has capacity for more messages. Called before each batch is stored in a
    /// topic or a dead-letter topic.
    ///
    /// # Errors
    /// Fails if the backlog is full. The batch's devices are then disconnected without an ack.
    fn check_capacity(&self, topic: &TopicName) -> Result<(), Fault>;

    /// Validates a payload against the cached schema of `subject`. Succeeds if no schema is cached.
    ///
    /// # Errors
    /// Fails if the payload does not match, and says why.
    fn check_payload(&self, subject: &str, payload: &[u8]) -> Result<(), Fault>;
}
