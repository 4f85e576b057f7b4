//! The broker services that the MQTT listener uses, and the extra checks of an edge broker.

use danube_broker_access::AccessControl;
use danube_broker_access::connections::ConnectionSlots;
use danube_broker_api::queues::QueueService;
use danube_broker_node::CatalogClient;
use danube_broker_telemetry::metrics::Metrics;
use danube_broker_topics::Topics;
use danube_core::{Fault, TopicName};
use std::sync::Arc;

/// The broker services through which the MQTT listener stores messages. They authorize each
/// publish, and forward it to the broker that owns the topic.
pub struct Backend {
    pub queues: QueueService,
    /// The client of the catalog (the cluster's metadata). It creates the topics that MQTT messages
    /// are mapped to and their namespaces, and sets the topics' sync mode to `fsync_batch`.
    pub catalog: CatalogClient,
    /// Direct access to the broker's topics. Dead letters are stored through it, so that a device
    /// needs no permission on the dead-letter topic.
    pub topics: Arc<Topics>,
    pub access: Arc<AccessControl>,
    pub metrics: Arc<Metrics>,
    /// The broker's limit on client connections, which MQTT connections count against.
    pub client_slots: Arc<ConnectionSlots>,
    /// The admission checks of an edge broker, which stores messages locally and forwards them to a
    /// cluster. `None` on other brokers, where the schema subjects of topic mappings refer to the
    /// broker's own schema registry.
    pub admission: Option<Arc<dyn EdgeAdmission>>,
}

/// The capacity and schema checks that an edge broker applies to MQTT messages before it stores
/// them for forwarding to a cluster. The methods must not block.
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
