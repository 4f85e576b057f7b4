//! Every key of the configuration: its name, what kind of value it has, and what it is for.
//!
//! The variables and the reference page are made from this list; a test holds it against
//! [`Layer`](super::layer::Layer). Law: a key that is not here does not exist.

/// What begins the name of each variable.
pub const PREFIX: &str = "DANUBE_";

/// How the text of a variable becomes a value.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    Text,
    /// Text that no error shows.
    Secret,
    Number,
    Truth,
    List,
}

/// One key.
#[derive(Debug)]
pub struct Key {
    /// With a dot between section and field.
    pub name: &'static str,
    pub kind: Kind,
    /// Its flag, where that has another name.
    #[cfg_attr(not(test), expect(dead_code, reason = "the page is made by its test"))]
    pub flag: Option<&'static str>,
    /// A sentence for the reference.
    #[cfg_attr(not(test), expect(dead_code, reason = "the page is made by its test"))]
    pub help: &'static str,
}

const fn key(name: &'static str, kind: Kind, help: &'static str) -> Key {
    Key { name, kind, flag: None, help }
}

const fn auth(name: &'static str, flag: &'static str, kind: Kind, help: &'static str) -> Key {
    Key { name, kind, flag: Some(flag), help }
}

/// All of them, in the order of the file.
pub const KEYS: &[Key] = &[
    key(
        "mode",
        Kind::Text,
        "How this broker runs: `standalone`, or `cluster`, as one of several; the three keys below mean `cluster`.",
    ),
    key(
        "raft_addr",
        Kind::Text,
        "Where other brokers of the cluster connect, `address:port`; port 7650 of the broker address if it is not said. They find this broker on the host of `advertised_addr`.",
    ),
    key(
        "seed_nodes",
        Kind::List,
        "The brokers that form the cluster together, this one too, each as `host:port` of its `raft_addr`; the same list for all of them. Without it a new broker begins a cluster of its own.",
    ),
    key(
        "join",
        Kind::Truth,
        "Whether a new broker waits until `danube ctl cluster add-node` adds it to a cluster.",
    ),
    key("data_dir", Kind::Text, "Where everything is kept."),
    key("wal_dir", Kind::Text, "Where the log is kept, if not in `wal` of the data directory."),
    key(
        "broker_addr",
        Kind::Text,
        "Where clients and `danube ctl` connect, `address:port`; port 0 picks a free one.",
    ),
    key(
        "admin_addr",
        Kind::Text,
        "Where `danube ctl` connects instead, if administration is to have a port of its own.",
    ),
    key(
        "extra_admin_addr",
        Kind::Text,
        "A second address that serves what `broker_addr` does, for administration tools that expect port 50051; `off` for none. The host `0.0.0.0` stands for the host of `broker_addr`. It is skipped if it is taken, or if `admin_addr` is set.",
    ),
    key("http_addr", Kind::Text, "Where `/healthz`, `/readyz`, `/metrics` and the console are."),
    key(
        "advertised_addr",
        Kind::Text,
        "What clients are told to connect to, `host:port`, if not the broker address.",
    ),
    key(
        "connect_url",
        Kind::Text,
        "Where clients connect instead, `host:port`: a proxy, or a port that is published. They name the broker in the header `x-danube-broker-url` then; other brokers go on to use `advertised_addr`.",
    ),
    key(
        "auto_create_topics",
        Kind::Truth,
        "Whether the first producer of an unknown topic creates it; templates do so in any case.",
    ),
    key(
        "default_intent",
        Kind::Text,
        "What topics are for of which neither their maker nor a template says it: `task_queue`, `event_stream`, `audit_log` or `realtime`. Without it they have no intent, and what nobody listens to is lost.",
    ),
    key(
        "bootstrap_namespaces",
        Kind::List,
        "Namespaces that exist from the first start on, besides `default` and `system`.",
    ),
    key(
        "console",
        Kind::Text,
        "How much the console may do: `on`, `read-only`, `off`; `auto` is `on` where only this machine reaches it, else `read-only`.",
    ),
    key("log_format", Kind::Text, "How log lines on stderr look: `text` or `json`."),
    key(
        "log_level",
        Kind::Text,
        "What is logged: a level (`error`, `warn`, `info`, `debug`, `trace`), or directives such as `info,danube_broker=debug`. `RUST_LOG` counts where this is not set.",
    ),
    key(
        "otlp_endpoint",
        Kind::Text,
        "Where traces go (OTLP over gRPC), such as `http://localhost:4317`; no traces are made without it. `OTEL_EXPORTER_OTLP_ENDPOINT` counts where this is not set.",
    ),
    auth(
        "auth.mode",
        "auth-mode",
        Kind::Text,
        "Who is let in ([security](../security.md)): `none`: whoever reaches the broker, and may do anything; `auto-tls`: who has a token, over TLS, with all that this takes made at the first start; `tls`: the same with a certificate and a secret that are given.",
    ),
    auth(
        "auth.super_admins",
        "super-admins",
        Kind::List,
        "Users who may do anything without a role; in `auto-tls` also `bootstrap-admin`.",
    ),
    auth(
        "auth.insecure",
        "insecure",
        Kind::Truth,
        "Says that you know that anybody may do anything, so that no start warns of it.",
    ),
    key(
        "auth.max_connections",
        Kind::Number,
        "Connections that one principal may have to a broker; 0 is no limit, here and below.",
    ),
    key(
        "auth.max_publish_rate",
        Kind::Number,
        "Messages that one principal may publish at a broker, per second, over all topics and connections.",
    ),
    key(
        "auth.names",
        Kind::List,
        "In `auto-tls`, more host names for the certificate, such as one that stands for all brokers.",
    ),
    key(
        "auth.open_metrics",
        Kind::Truth,
        "Whether `/metrics` is answered without a token and without TLS, where these are asked for.",
    ),
    auth(
        "auth.tls.cert_file",
        "tls-cert",
        Kind::Text,
        "The broker's certificate (PEM), in mode `tls`.",
    ),
    auth("auth.tls.key_file", "tls-key", Kind::Text, "The key of that certificate (PEM)."),
    auth(
        "auth.tls.ca_file",
        "ca-cert",
        Kind::Text,
        "The certificate of the authority that it comes from (PEM); the broker holds the two against each other, and names the file to clients that need it.",
    ),
    auth(
        "auth.jwt.secret_key",
        "jwt-secret",
        Kind::Secret,
        "What tokens are signed with in mode `tls`, at least 32 bytes. A flag can be read by every user of the machine; use a file.",
    ),
    auth("auth.jwt.secret_file", "jwt-secret-file", Kind::Text, "The file that has it instead."),
    key(
        "cluster_secret",
        Kind::Secret,
        "What all brokers of a cluster share in mode `auto-tls`, at least 32 characters: their authority and the secret of tokens follow from it. A broker alone makes one.",
    ),
    key(
        "dispatch.max_unacked_messages",
        Kind::Number,
        "Deliveries of one subscription that may be unacknowledged at a time, 1 to 10,000. With the default, a subscription of a native client has 2,048.",
    ),
    key(
        "storage.flush_interval_ms",
        Kind::Number,
        "Longest time that writes which are not alone wait for more to come with them, in milliseconds, at most 10,000.",
    ),
    key("storage.flush_max_batch_bytes", Kind::Number, "Most bytes written at once."),
    key(
        "storage.sync_interval_ms",
        Kind::Number,
        "Longest time that what was acknowledged without a sync stays without one, in milliseconds; 0 leaves it to the operating system.",
    ),
    key(
        "storage.journal_file_bytes",
        Kind::Number,
        "Size at which a journal file is closed and the next one begun, in bytes.",
    ),
    key(
        "storage.local_bytes_max",
        Kind::Number,
        "Bytes of older messages that stay on this disk where shared storage has them too; the others are read from there. 0: all stay.",
    ),
    key(
        "storage.history_cache_bytes",
        Kind::Number,
        "Bytes of those others that are kept on this disk once somebody has read them. 0: none.",
    ),
    key(
        "storage.cache_bytes",
        Kind::Number,
        "Memory for recent messages of all topics together, in bytes.",
    ),
    key(
        "policies.max_message_size",
        Kind::Number,
        "Largest message, in bytes; what official clients can receive (4 MiB less 64 KiB) caps it.",
    ),
    key(
        "policies.max_producers_per_topic",
        Kind::Number,
        "Producers of one topic partition; 0 is no limit, here and below.",
    ),
    key(
        "policies.max_subscriptions_per_topic",
        Kind::Number,
        "Subscriptions of one topic partition.",
    ),
    key(
        "policies.max_consumers_per_topic",
        Kind::Number,
        "Consumers of one topic partition, over all its subscriptions.",
    ),
    key("policies.max_consumers_per_subscription", Kind::Number, "Consumers of one subscription."),
    key(
        "policies.max_publish_rate",
        Kind::Number,
        "Messages that one topic partition takes, per second.",
    ),
    key(
        "policies.max_subscription_dispatch_rate",
        Kind::Number,
        "Messages that one subscription hands out, per second.",
    ),
    key(
        "metrics.topics_max",
        Kind::Number,
        "Topics with series of their own in `/metrics`, at most 10,000; the others are summed.",
    ),
    key(
        "metrics.subscriptions_max",
        Kind::Number,
        "Subscriptions with series of their own in `/metrics`, at most 10,000; the others are summed.",
    ),
];

/// The variable that sets `key`.
pub fn variable_of(key: &str) -> String {
    format!("{PREFIX}{}", key.replace('.', "__").to_uppercase())
}
