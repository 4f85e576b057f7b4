//! What a broker is started with.
//!
//! Every field has a default that serves a laptop well; the binary layers file, environment and
//! flags over them. Law: nothing here is read while the broker runs, so no two topics can see
//! different settings.

use crate::logs::Logs;
use danube_catalog::settings::{BrokerDefaults, Limit};
use danube_core::Intent;
use danube_core::name::PrincipalName;
use danube_keys::{TlsServer, TokenKey};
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

/// The configuration of a broker as files that it can be started with, without secrets.
#[derive(Debug, Clone)]
pub struct ConfigFiles {
    /// As YAML.
    pub yaml: String,
    /// As JSON.
    pub json: String,
}

/// Who is let in.
#[derive(Debug, Clone, Default)]
pub struct SecurityOptions {
    /// Reads the tokens that every call must bring. Without it, whoever reaches an address may do
    /// anything there.
    pub tokens: Option<TokenKey>,
    /// Whom no binding has to allow anything.
    pub super_admins: Vec<PrincipalName>,
    /// Speaks TLS at every address. Without it, whoever is on the way reads along.
    pub tls: Option<TlsServer>,
    /// Where the certificate is that clients know this broker by, if it is none that they have anyway.
    pub authority: Option<PathBuf>,
    /// What each of those who have a token may use.
    pub quota: Quota,
    /// Whether `/metrics` is answered without one.
    pub open_metrics: bool,
}

/// How a broker is one of a cluster.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// Where other brokers connect. Port 0 takes a free one.
    pub raft_addr: SocketAddr,
    /// The addresses, as above, of the brokers that form the cluster, with its own.
    pub seeds: Vec<String>,
    /// Whether it waits until it is added to a cluster.
    pub join: bool,
    /// What a recovery file says.
    pub recovery: Recovery,
}

/// What holds for one broker, whatever its cluster has agreed upon.
#[derive(Debug, Clone, Default)]
pub struct Recovery {
    /// The seeds are all that is left of the cluster.
    pub of_seeds: bool,
    /// How the load is managed while this broker leads.
    pub load_manager: Option<danube_catalog::LoadManager>,
}

/// What one principal may use of a broker, over all its connections; 0 means unlimited.
#[derive(Debug, Clone, Copy, Default)]
pub struct Quota {
    /// Connections.
    pub max_connections: u32,
    /// Messages that it publishes, per second.
    pub max_publish_rate: u32,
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

/// How the journal writes.
#[derive(Debug, Clone)]
pub struct StorageOptions {
    /// Longest time that writes which are not alone wait for more to come with them, in
    /// milliseconds. 0: what comes while a group is written is the next one, and none waits.
    pub flush_interval_ms: u64,
    /// Most bytes of one group commit.
    pub flush_max_batch_bytes: u64,
    /// Longest time that what was acknowledged before a sync stays without one, in milliseconds:
    /// what a power loss may take of `async` and `os_cache_flush` topics. 0 leaves it to the
    /// operating system.
    pub sync_interval_ms: u64,
    /// Size at which a journal file is closed and the next one begun, in bytes.
    pub journal_file_bytes: u64,
    /// Bytes of older messages that stay on this disk where a shared store has them too; 0: all.
    pub local_bytes_max: u64,
    /// Bytes of the others that are kept on this disk once somebody has read them.
    pub history_cache_bytes: u64,
    /// Memory for recent messages of all topics together, in bytes.
    pub cache_bytes: u64,
}

/// What `/metrics` shows. The others are summed in one series.
#[derive(Debug, Clone)]
pub struct MetricsOptions {
    /// Topics with series of their own.
    pub topics_max: u32,
    /// Subscriptions with series of their own.
    pub subscriptions_max: u32,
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

    /// Where the journal lives.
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

impl Default for StorageOptions {
    fn default() -> StorageOptions {
        StorageOptions {
            flush_interval_ms: 0,
            flush_max_batch_bytes: 1 << 20,
            sync_interval_ms: 1000,
            journal_file_bytes: 64 << 20,
            local_bytes_max: 0,
            history_cache_bytes: 256 << 20,
            cache_bytes: 32 << 20,
        }
    }
}

impl Default for MetricsOptions {
    fn default() -> MetricsOptions {
        MetricsOptions { topics_max: 100, subscriptions_max: 200 }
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
