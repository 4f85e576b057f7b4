//! Errors of starting and stopping a broker.

use danube_broker_cluster::{drain, register};
use danube_broker_telemetry::Clock;
use danube_broker_access::connections::{self, Connections, Door, Seats};
use danube_broker_node::data_dir;
use danube_broker_access::doors;
use danube_broker_access::health;
use crate::inside::{self, Called, Inside};
use danube_broker_node::Addresses;
use crate::options::BrokerOptions;
use danube_broker_access::peer::{self, Peer};
use danube_catalog::change::{
    AcceptLog, Change, CreateNamespace, OpenLog, Outcome, StartIncarnation, TASKS_LEVEL,
    UNACKED_MESSAGES_MAX, UseTasks,
};
use danube_core::{Fault, FaultKind, Incarnation, NamespaceName};
use danube_keys::TlsServer;
use danube_meta::{Meta, MetaError, MetaOptions};
use danube_store::disk::OsDisk;
use danube_store::started::{self, Apart, Started};
use danube_store::{CloseError, OpenError, RecoveryProgress, Store, StoreOptions};
use danube_tier::AwayDisk;
use danube_wire::limit::REQUEST_LEN_MAX;
use danube_wire::proto::control::control_server::ControlServer;
use danube_wire::proto::danube::consumer_service_server::ConsumerServiceServer;
use danube_wire::proto::danube::discovery_server::DiscoveryServer;
use danube_wire::proto::danube::health_check_server::HealthCheckServer;
use danube_wire::proto::danube::producer_service_server::ProducerServiceServer;
use danube_wire::proto::danube::storage_service_server::StorageServiceServer;
use danube_wire::proto::danube_admin::broker_admin_server::BrokerAdminServer;
use danube_wire::proto::danube_admin::cluster_admin_server::ClusterAdminServer;
use danube_wire::proto::danube_admin::namespace_admin_server::NamespaceAdminServer;
use danube_wire::proto::danube_admin::security_admin_server::SecurityAdminServer;
use danube_wire::proto::danube_admin::topic_admin_server::TopicAdminServer;
use danube_wire::proto::danube_schema::schema_registry_server::SchemaRegistryServer;
use danube_wire::proto::stream::schemas_server::SchemasServer;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;
use tower::util::MapRequestLayer;

/// How long a stop may take in all.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a broker could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port is taken or not allowed.
    #[error(
        "cannot listen on {address} (the {what} address): {error}; stop what uses it, or choose another with --{what}-addr (port 0 takes a free one)"
    )]
    Listen {
        /// Which of the addresses: `broker`, `admin`, `http` or `raft`.
        what: &'static str,
        /// The address.
        address: SocketAddr,
        /// What the system said.
        error: std::io::Error,
    },
    /// The data directory cannot be made or written.
    #[error("cannot use the data directory {}: {error}; choose one that this user can write with --data-dir", path.display())]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// What the system said.
        error: std::io::Error,
    },
    /// The log's directory cannot be made.
    #[error("cannot use the log directory {}: {error}; choose one that this user can write with --wal-dir (under systemd, add it to ReadWritePaths)", path.display())]
    LogDir {
        /// The directory.
        path: PathBuf,
        /// The cause.
        error: std::io::Error,
    },
    /// The catalog cannot be opened.
    #[error("cannot open the catalog: {0}")]
    Catalog(#[from] MetaError),
    /// The catalog refused what every start needs of it.
    #[error("the catalog refused to start this broker: {0}")]
    Refused(#[from] Fault),
    /// The log cannot be opened.
    #[error("cannot open the log: {0}")]
    Log(#[from] OpenError),
    /// Log and catalog do not belong together.
    #[error(transparent)]
    Apart(#[from] Apart),
    /// A setting is out of range.
    #[error("{0}")]
    Options(String),
}

/// Why a broker did not come to its proper end. What was acknowledged is safe all the same, as far
/// as its topic's durability promises.
#[derive(Debug, thiserror::Error)]
pub enum StopError {
    /// Something took too long.
    #[error("the broker did not drain within {} s", STOP_TIMEOUT.as_secs())]
    Timeout,
    /// The last sync of the log failed.
    #[error("the log did not close cleanly: {0}")]
    Log(CloseError),
    /// A defect of ours.
    #[error("closing the log failed: {0}")]
    Panic(String),
}
