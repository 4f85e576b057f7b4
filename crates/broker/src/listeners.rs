//! Binds the ports of a broker.

use crate::error::StartError;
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

pub(crate) struct Listeners {
    pub(crate) broker: TcpListener,
    pub(crate) admin: Option<TcpListener>,
    pub(crate) extra_admin: Option<(TcpListener, SocketAddr)>,
    pub(crate) http: TcpListener,
    /// For other brokers.
    pub(crate) raft: Option<TcpListener>,
    pub(crate) addresses: Addresses,
}

impl Listeners {
    pub(crate) async fn bind(options: &BrokerOptions) -> Result<Listeners, StartError> {
        let (broker, broker_addr) = bind("broker", options.broker_addr).await?;
        let (admin, admin_addr) = match options.admin_addr {
            Some(address) => {
                let (listener, bound) = bind("admin", address).await?;
                (Some(listener), bound)
            }
            None => (None, broker_addr),
        };
        let (http, http_addr) = bind("http", options.http_addr).await?;
        let raft = match &options.cluster {
            Some(cluster) => Some(bind("raft", cluster.raft_addr).await?.0),
            None => None,
        };
        // Bound last, so that it never takes the port of a listener that is required.
        let extra_admin = match options.extra_admin_addr.filter(|_| admin.is_none()) {
            Some(address) => bind_extra_admin(address).await,
            None => None,
        };
        let addresses = Addresses { broker: broker_addr, admin: admin_addr, http: http_addr };
        Ok(Listeners { broker, admin, extra_admin, http, raft, addresses })
    }
}

/// Binds the extra administration address. Failing is no error: another broker may have it.
async fn bind_extra_admin(address: SocketAddr) -> Option<(TcpListener, SocketAddr)> {
    match bind("extra-admin", address).await {
        Ok((listener, address)) => {
            tracing::info!(%address, "administration is also served at the extra address");
            Some((listener, address))
        }
        Err(error) => {
            tracing::info!("{error}; administration is served at the broker address only");
            None
        }
    }
}

async fn bind(
    what: &'static str,
    address: SocketAddr,
) -> Result<(TcpListener, SocketAddr), StartError> {
    let refused = |error| StartError::Listen { what, address, error };
    let listener = TcpListener::bind(address).await.map_err(refused)?;
    let bound = listener.local_addr().map_err(refused)?;
    Ok((listener, bound))
}
