//! The parts of the broker that the admin services use.

use danube_broker_access::AccessControl;
use danube_broker_access::connections::Connections;
use danube_broker_access::push::PushPolicy;
use danube_broker_api::BrokerStatus;
use danube_broker_cluster::Backups;
use danube_broker_cluster::Inspector;
use danube_broker_cluster::LoadManager;
use danube_broker_cluster::Partitions;
use danube_broker_cluster::StorageChecks;
use danube_broker_cluster::TopicRestorer;
use danube_broker_node::Addresses;
use danube_broker_node::CatalogClient;
use danube_broker_node::storage::RemoteStorage;
use danube_broker_registry::Schemas;
use danube_broker_telemetry::Clock;
use danube_broker_telemetry::logs::Logs;
use danube_broker_topics::Topics;
use danube_core::Intent;
use danube_core::WallMs;
use danube_core::{Offset, SubscriptionId, TopicId};
use danube_store::Store;
use danube_wire::proto::control::{DescribeEdgeResponse, ExporterProcess};
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, Semaphore, watch};

/// The handles and settings that the handlers of the admin services share.
pub struct AdminDeps {
    pub catalog: CatalogClient,
    pub topics: Arc<Topics>,
    pub partitions: Arc<Partitions>,
    pub access: Arc<AccessControl>,
    pub push_policy: Arc<PushPolicy>,
    pub schemas: Arc<Schemas>,
    pub store: Arc<Store>,
    pub log_dir: PathBuf,
    pub storage: Arc<RemoteStorage>,
    pub connections: Arc<Connections>,
    pub inspector: Arc<Inspector>,
    pub load: Arc<LoadManager>,
    pub storage_checks: Arc<StorageChecks>,
    pub backups: Arc<Backups>,
    pub restorer: Arc<TopicRestorer>,
    pub status: Arc<BrokerStatus>,
    pub logs: Logs,
    pub clock: Clock,
    pub addresses: Addresses,
    /// The URL under which clients reach this broker.
    pub broker_url: String,
    pub started_at: WallMs,
    /// The intent of topics that are created without one.
    pub default_intent: Option<Intent>,
    /// The configuration that this broker was started with.
    pub config_files: Option<ConfigFiles>,
    /// Reports on the MQTT listener and the forwarder, which start after the admin services are
    /// built.
    pub describe_edge: OnceLock<Box<dyn Fn() -> DescribeEdgeResponse + Send + Sync>>,
    /// The state of the lakehouse exporter, if this broker runs one.
    pub exporter: Option<watch::Receiver<ExporterProcess>>,
    pub state: AdminState,
}

/// State that admin calls share. Each field is locked by one kind of call only.
pub struct AdminState {
    /// Dead-letter topics of which a batch is being replayed.
    pub(super) replaying: Mutex<HashSet<TopicId>>,
    pub(super) replay_ended: Notify,
    /// Allows one manifest to be applied at a time.
    pub(super) applying: Semaphore,
    /// Cache of the publish times of the oldest unacknowledged messages, for overviews.
    pub(super) ages: Mutex<PublishTimeCache>,
}

impl Default for AdminState {
    fn default() -> AdminState {
        AdminState {
            replaying: Mutex::default(),
            replay_ended: Notify::new(),
            applying: Semaphore::new(1),
            ages: Mutex::default(),
        }
    }
}

/// Maps a subscription to its first unacknowledged offset and that message's publish time.
pub(crate) type PublishTimeCache = HashMap<(TopicId, SubscriptionId), (Offset, u64)>;

/// A broker's configuration, rendered as configuration files with secrets removed.
#[derive(Debug, Clone)]
pub struct ConfigFiles {
    pub yaml: String,
    pub json: String,
}
