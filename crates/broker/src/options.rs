//! What a broker is started with.
//!
//! Every field has a default that serves a laptop well; the binary layers file, environment and
//! flags over them. Law: nothing here is read while the broker runs, so no two topics can see
//! different settings.

use danube_broker_access::{BrowserGuard, SecurityOptions};
use danube_broker_api::ConfigFiles;
use danube_broker_cluster::ClusterOptions;
use danube_broker_node::StorageOptions;
use danube_broker_telemetry::logs::Logs;
use danube_broker_telemetry::metrics::MetricsOptions;
use danube_catalog::settings::{BrokerDefaults, Limit};
use danube_core::Intent;
use danube_wire::limit::MESSAGE_LEN_MAX;
use opentelemetry::global::BoxedTracer;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// All settings of one broker.
#[derive(Debug, Clone)]
pub struct BrokerOptions {
    /// Where everything lives: the catalog in `raft/`, the journal in `wal/`.
    pub data_dir: PathBuf,
    /// Where the journal lives instead of `<data_dir>/wal`.
    pub wal_dir: Option<PathBuf>,
    /// Where clients and administrators connect (gRPC). Port 0 takes a free one.
    pub broker_addr: SocketAddr,
    /// Where administrators connect instead. Port 0 takes a free one.
    pub admin_addr: Option<SocketAddr>,
    /// A second address that serves everything `broker_addr` does, for administration tools that expect
    /// port 50051. It is skipped if it is taken, or if `admin_addr` is given.
    pub extra_admin_addr: Option<SocketAddr>,
    /// Where people and Prometheus connect (HTTP). Port 0 takes a free one.
    pub http_addr: SocketAddr,
    /// `host:port` under which clients reach `broker_addr` from where they are; the bound address
    /// when not given.
    pub advertised_addr: Option<String>,
    /// Where clients connect instead, `host:port`: a proxy, or a port that is published. Other brokers do not go there.
    pub connect_url: Option<String>,
    /// How it is one of a cluster; `None` for a broker that is alone.
    pub cluster: Option<ClusterOptions>,
    /// Whether the first producer of an unknown topic creates it; templates do so in any case.
    pub auto_create_topics: bool,
    /// What topics are for of which nobody says it; `None` leaves them without an intent.
    pub default_intent: Option<Intent>,
    /// Namespaces made at start besides `default` and `system`.
    pub bootstrap_namespaces: Vec<String>,
    /// How subscriptions deliver.
    pub dispatch: DispatchOptions,
    /// How the journal writes.
    pub storage: StorageOptions,
    /// Limits.
    pub policies: Policies,
    /// Who is let in.
    pub security: SecurityOptions,
    /// What `/metrics` shows.
    pub metrics: MetricsOptions,
    /// Where spans are made of messages that belong to a recorded trace; `None` makes none.
    pub tracer: Option<Arc<BoxedTracer>>,
    /// The last lines of the log, which administrators may ask for.
    pub logs: Logs,
    /// What it was started with, which they may ask for too.
    pub config_files: Option<ConfigFiles>,
}

/// Window of a subscription unless somebody says otherwise, while no native consumer has opened it.
const WINDOW: u32 = 64;
/// The same once one has: a native client says itself how much it takes, so the window need not.
const NATIVE_WINDOW: u32 = 2_048;

/// How subscriptions deliver.
#[derive(Debug, Clone)]
pub struct DispatchOptions {
    /// Deliveries of one subscription that may be unacknowledged at a time, 1 to 10,000.
    pub max_unacked_messages: u32,
}

/// Limits per topic; 0 means unlimited.
#[derive(Debug, Clone)]
pub struct Policies {
    /// Largest message, in bytes. What official clients can receive (4 MiB less 64 KiB) caps it.
    pub max_message_size: u64,
    /// Producers of one topic.
    pub max_producers_per_topic: u32,
    /// Subscriptions of one topic.
    pub max_subscriptions_per_topic: u32,
    /// Consumers of one topic, over all its subscriptions.
    pub max_consumers_per_topic: u32,
    /// Consumers of one subscription.
    pub max_consumers_per_subscription: u32,
    /// Messages that one topic partition takes, per second.
    pub max_publish_rate: u32,
    /// Messages that one subscription hands out, per second.
    pub max_subscription_dispatch_rate: u32,
}

impl BrokerOptions {
    /// Where clients connect, with scheme, if that is not where the broker is.
    pub(crate) fn proxy(&self) -> Option<String> {
        let scheme = if self.security.tls.is_some() { "https" } else { "http" };
        self.connect_url.as_ref().map(|at| format!("{scheme}://{at}"))
    }

    /// Returns the guard against foreign web pages for a listener at `address`.
    pub(crate) fn browser_guard(&self, address: SocketAddr) -> BrowserGuard {
        BrowserGuard::new(address).allowing(&self.public_urls())
    }

    /// Returns the addresses under which clients know this broker, besides the bound ones.
    pub(crate) fn public_urls(&self) -> Vec<String> {
        self.advertised_addr.iter().chain(&self.connect_url).cloned().collect()
    }

    /// Returns the directory of the log.
    pub fn log_dir(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.data_dir.join("wal"))
    }

    /// What topics inherit where nobody sets anything.
    pub(crate) fn defaults(&self) -> BrokerDefaults {
        let policies = &self.policies;
        let limits = [
            (Limit::MaxProducersPerTopic, policies.max_producers_per_topic),
            (Limit::MaxSubscriptionsPerTopic, policies.max_subscriptions_per_topic),
            (Limit::MaxConsumersPerTopic, policies.max_consumers_per_topic),
            (Limit::MaxConsumersPerSubscription, policies.max_consumers_per_subscription),
            (Limit::MaxPublishRate, policies.max_publish_rate),
            (Limit::MaxSubscriptionDispatchRate, policies.max_subscription_dispatch_rate),
            (Limit::MaxMessageSize, u32::try_from(policies.max_message_size).unwrap_or(u32::MAX)),
        ];
        BrokerDefaults {
            limits: limits.into_iter().collect(),
            max_unacked_messages: self.dispatch.max_unacked_messages,
            max_unacked_messages_native: self.dispatch.native_window(),
            message_len_max: MESSAGE_LEN_MAX,
        }
    }
}

impl BrokerOptions {
    /// A broker for nobody but this machine: its files in `data_dir`, at free ports of the loopback interface.
    pub fn local(data_dir: &Path) -> BrokerOptions {
        let free = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        BrokerOptions {
            data_dir: data_dir.to_owned(),
            broker_addr: free,
            extra_admin_addr: None,
            http_addr: free,
            ..BrokerOptions::default()
        }
    }
}

impl Default for BrokerOptions {
    fn default() -> BrokerOptions {
        let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        BrokerOptions {
            data_dir: PathBuf::from("./danube-data"),
            wal_dir: None,
            broker_addr: local(6650),
            admin_addr: None,
            extra_admin_addr: Some(local(50051)),
            http_addr: local(8080),
            advertised_addr: None,
            connect_url: None,
            cluster: None,
            auto_create_topics: true,
            default_intent: None,
            bootstrap_namespaces: Vec::new(),
            dispatch: DispatchOptions::default(),
            storage: StorageOptions::default(),
            policies: Policies::default(),
            security: SecurityOptions::default(),
            metrics: MetricsOptions::default(),
            tracer: None,
            logs: Logs::default(),
            config_files: None,
        }
    }
}

impl DispatchOptions {
    /// The window of a subscription that has none of its own and a native consumer.
    pub(crate) fn native_window(&self) -> u32 {
        match self.max_unacked_messages {
            WINDOW => NATIVE_WINDOW,
            configured => configured,
        }
    }
}

impl Default for DispatchOptions {
    fn default() -> DispatchOptions {
        DispatchOptions { max_unacked_messages: WINDOW }
    }
}

impl Default for Policies {
    fn default() -> Policies {
        Policies {
            max_message_size: 10 << 20,
            max_producers_per_topic: 0,
            max_subscriptions_per_topic: 0,
            max_consumers_per_topic: 0,
            max_consumers_per_subscription: 0,
            max_publish_rate: 0,
            max_subscription_dispatch_rate: 0,
        }
    }
}

impl BrokerOptions {
    /// Returns the host name of `advertised_addr`.
    pub(crate) fn advertised_host(&self) -> Option<&str> {
        let (host, _) = self.advertised_addr.as_deref()?.rsplit_once(':')?;
        host.rsplit("://").next()
    }
}
