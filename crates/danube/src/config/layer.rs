//! One layer of the configuration: every key, each of them optional.
//!
//! The same type reads the YAML file, a `DANUBE_*` variable and a flag, so a key exists in all of
//! them or in none. It checks no value; that is done once, on the merged result.

use super::hidden::Hidden;
use crate::yaml;
use danube_broker::{BrokerOptions, ConfigFiles};
use danube_core::secret::redact_url;
use figment::value::{Dict, Map};
use figment::{Metadata, Profile, Provider};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The keys of the configuration file.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "a mapping of keys to values")]
pub struct Layer {
    /// `standalone` or `cluster`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    /// Where other brokers connect, `address:port`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raft_addr: Option<String>,
    /// The brokers that form a cluster together, by their addresses for each other.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seed_nodes: Option<Vec<String>>,
    /// Whether this one waits until it is added to a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub join: Option<bool>,
    /// Where everything is kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_dir: Option<PathBuf>,
    /// Where the log is kept, if not in the data directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wal_dir: Option<PathBuf>,
    /// Where clients and `danube ctl` connect, `address:port`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker_addr: Option<String>,
    /// Where `danube ctl` connects instead, `address:port`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admin_addr: Option<String>,
    /// A second address for administration, `address:port` or `off`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub extra_admin_addr: Option<String>,
    /// Where the console, `/healthz`, `/readyz` and `/metrics` are, `address:port`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http_addr: Option<String>,
    /// What clients are told to connect to, `host:port`, if not the broker address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advertised_addr: Option<String>,
    /// Where clients connect instead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connect_url: Option<String>,
    /// Whether a producer on an unknown topic creates it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auto_create_topics: Option<bool>,
    /// What topics are for of which nobody says it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_intent: Option<String>,
    /// Namespaces that exist from the first start on, besides `default` and `system`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bootstrap_namespaces: Option<Vec<String>>,
    /// `on`, `read-only`, `off`, or `auto`: `on` where only this machine reaches the HTTP address,
    /// else `read-only`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub console: Option<String>,
    /// `text` or `json`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_format: Option<String>,
    /// What is logged: a level, or directives such as `info,danube_broker=debug`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_level: Option<String>,
    /// What all brokers of a cluster share.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_secret: Option<Hidden>,
    /// Where traces go, `http://host:4317`; none are made without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub otlp_endpoint: Option<String>,
    /// Who is let in.
    pub auth: AuthLayer,
    /// How messages are handed to consumers.
    pub dispatch: DispatchLayer,
    /// How the log is kept.
    pub storage: StorageLayer,
    /// What clients may use; 0 is no limit.
    pub policies: PoliciesLayer,
    /// What `/metrics` shows.
    pub metrics: MetricsLayer,
}

impl Layer {
    /// Files that say the same but for secrets.
    pub fn files(&self) -> ConfigFiles {
        const HEAD: &str = "# For danube start --config-file. Secrets are left out, and so is all that the catalog has.\n";
        let mut shown = Layer { cluster_secret: None, ..self.clone() };
        shown.auth.jwt.secret_key = None;
        shown.otlp_endpoint = shown.otlp_endpoint.as_deref().map(redact_url);
        // It went through serde on its way here.
        let document = serde_json::to_value(shown).unwrap_or_default();
        ConfigFiles {
            yaml: format!("{HEAD}{}", yaml::write(&document)),
            json: format!("{document:#}\n"),
        }
    }
}

macro_rules! section {
    ($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Default, Serialize, Deserialize)]
        #[serde(deny_unknown_fields, default, expecting = "a mapping of keys to values")]
        pub struct $name {
            $($(#[$field_doc])*
            #[serde(skip_serializing_if = "Option::is_none")]
            pub $field: Option<$type>,)+
        }
    };
}

/// Section `auth`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default, expecting = "a mapping of keys to values")]
pub struct AuthLayer {
    /// `none`, `tls` or `auto-tls`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    /// Whom no binding has to allow anything.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub super_admins: Option<Vec<String>>,
    /// Whether it is known that anybody may do anything.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub insecure: Option<bool>,
    /// Connections of one principal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_connections: Option<u32>,
    /// Messages that one principal publishes, per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_publish_rate: Option<u32>,
    /// Whether `/metrics` is for everybody.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open_metrics: Option<bool>,
    /// More names for the certificate that the broker makes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub names: Option<Vec<String>>,
    /// What the broker shows.
    pub tls: TlsLayer,
    /// What tokens are signed with.
    pub jwt: JwtLayer,
}

section! {
    /// Section `auth.tls`.
    TlsLayer {
        /// The certificate of the broker, and of whoever stands between it and its authority.
        cert_file: PathBuf,
        /// The key of that certificate.
        key_file: PathBuf,
        /// The certificate of the authority.
        ca_file: PathBuf,
    }
}
section! {
    /// Section `auth.jwt`.
    JwtLayer {
        /// The secret itself.
        secret_key: Hidden,
        /// The file that has it.
        secret_file: PathBuf,
    }
}
section! {
    /// Section `dispatch`.
    DispatchLayer {
        /// Messages a consumer may hold without an ack, 1 to 10,000.
        max_unacked_messages: u32,
    }
}
section! {
    /// Section `storage`.
    StorageLayer {
        /// Longest time that writes wait for others to share a sync with, in milliseconds.
        flush_interval_ms: u64,
        /// Largest group written at once, in bytes.
        flush_max_batch_bytes: u64,
        /// Longest time that what was acknowledged without a sync stays so, in milliseconds.
        sync_interval_ms: u64,
        /// Size of one journal file, in bytes.
        journal_file_bytes: u64,
        /// Bytes of older messages that stay here where shared storage has them; 0 is all.
        local_bytes_max: u64,
        /// Bytes of the others that are kept here once they were read.
        history_cache_bytes: u64,
        /// Memory for recent messages of all topics, in bytes.
        cache_bytes: u64,
    }
}
section! {
    /// Section `policies`.
    PoliciesLayer {
        /// Largest message, in bytes.
        max_message_size: u64,
        /// Producers of one topic.
        max_producers_per_topic: u32,
        /// Subscriptions of one topic.
        max_subscriptions_per_topic: u32,
        /// Consumers of one topic.
        max_consumers_per_topic: u32,
        /// Consumers of one subscription.
        max_consumers_per_subscription: u32,
        /// Messages that one topic partition takes, per second.
        max_publish_rate: u32,
        /// Messages that one subscription hands out, per second.
        max_subscription_dispatch_rate: u32,
    }
}

section! {
    /// Section `metrics`.
    MetricsLayer {
        /// Topics with series of their own.
        topics_max: u32,
        /// Subscriptions with series of their own.
        subscriptions_max: u32,
    }
}

/// A layer and the name of where it came from, as errors print it.
#[derive(Debug)]
pub struct Source {
    name: String,
    layer: Layer,
}

impl Source {
    /// A source called `name`, such as ``config file `danube.yml` ``.
    pub fn new(name: impl Into<String>, layer: Layer) -> Source {
        Source { name: name.into(), layer }
    }

    /// A source that sets one key.
    pub fn single(name: impl Into<String>, set: impl FnOnce(&mut Layer)) -> Source {
        let mut layer = Layer::default();
        set(&mut layer);
        Source::new(name, layer)
    }

    /// What holds where nobody says anything.
    pub fn defaults(options: &BrokerOptions) -> Source {
        let policies = &options.policies;
        let storage = &options.storage;
        let layer = Layer {
            mode: None,
            raft_addr: None,
            seed_nodes: None,
            join: None,
            data_dir: Some(options.data_dir.clone()),
            wal_dir: options.wal_dir.clone(),
            broker_addr: Some(options.broker_addr.to_string()),
            admin_addr: options.admin_addr.map(|address| address.to_string()),
            extra_admin_addr: options.extra_admin_addr.map(|address| address.to_string()),
            http_addr: Some(options.http_addr.to_string()),
            advertised_addr: options.advertised_addr.clone(),
            connect_url: options.connect_url.clone(),
            auto_create_topics: Some(options.auto_create_topics),
            default_intent: options.default_intent.map(|intent| intent.to_string()),
            bootstrap_namespaces: Some(options.bootstrap_namespaces.clone()),
            console: Some("auto".into()),
            log_format: Some("text".into()),
            log_level: None,
            cluster_secret: None,
            otlp_endpoint: None,
            auth: AuthLayer { mode: Some("none".into()), ..AuthLayer::default() },
            dispatch: DispatchLayer {
                max_unacked_messages: Some(options.dispatch.max_unacked_messages),
            },
            storage: StorageLayer {
                flush_interval_ms: Some(storage.flush_interval_ms),
                flush_max_batch_bytes: Some(storage.flush_max_batch_bytes),
                sync_interval_ms: Some(storage.sync_interval_ms),
                journal_file_bytes: Some(storage.journal_file_bytes),
                local_bytes_max: Some(storage.local_bytes_max),
                history_cache_bytes: Some(storage.history_cache_bytes),
                cache_bytes: Some(storage.cache_bytes),
            },
            policies: PoliciesLayer {
                max_message_size: Some(policies.max_message_size),
                max_producers_per_topic: Some(policies.max_producers_per_topic),
                max_subscriptions_per_topic: Some(policies.max_subscriptions_per_topic),
                max_consumers_per_topic: Some(policies.max_consumers_per_topic),
                max_consumers_per_subscription: Some(policies.max_consumers_per_subscription),
                max_publish_rate: Some(policies.max_publish_rate),
                max_subscription_dispatch_rate: Some(policies.max_subscription_dispatch_rate),
            },
            metrics: MetricsLayer {
                topics_max: Some(options.metrics.topics_max),
                subscriptions_max: Some(options.metrics.subscriptions_max),
            },
        };
        Source::new("default", layer)
    }
}

impl Provider for Source {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.name.clone())
    }

    fn data(&self) -> Result<Map<Profile, Dict>, figment::Error> {
        figment::providers::Serialized::defaults(&self.layer).data()
    }
}
