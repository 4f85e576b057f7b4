//! Validates the configuration file and fills in its defaults.
//!
//! Invariant: types that hold credentials do not implement `Debug`, and errors quote no line.

mod catalog;
mod file;
#[cfg(test)]
mod tests;

use crate::storage::Settings;
pub use catalog::{CatalogConfig, Signing};
use danube_core::quantity::{Unit, finite_duration_ms};
use danube_core::{NamespaceName, SubscriptionName, TopicName, TopicPattern};
use danube_wire::connect::{Connector, Token};
pub use file::Broker;
use iceberg::{NamespaceIdent, TableIdent};
use std::io::Read;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

const FILE_LEN_MAX: u64 = 1 << 20;
const DEFAULT_FLUSH: Flush = Flush { size: 200 << 20, interval: Duration::from_secs(300) };

pub struct Config {
    pub broker: Broker,
    pub catalog: CatalogConfig,
    pub storage: Settings,
    pub tables: Vec<TableConfig>,
    /// The setting `snapshots.max_age`, if it is given.
    pub snapshot_age_ms: Option<u64>,
    pub metrics_addr: Option<SocketAddr>,
    /// The keys that are accepted but have no effect.
    pub ignored: Vec<&'static str>,
    /// The values that no log line may show.
    pub secrets: Vec<String>,
}

#[derive(Debug, Clone)]
pub struct TableConfig {
    pub ident: TableIdent,
    /// The topics to export to this table, as full names or wildcard patterns.
    pub topics: Vec<String>,
    /// The subscription that keeps the messages which the table lacks.
    pub subscription: String,
    pub flush: Flush,
}

/// Buffered rows are committed at this size in bytes, or at this age.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flush {
    pub size: u64,
    pub interval: Duration,
}

impl Config {
    pub fn read(path: &Path) -> Result<Config, String> {
        let mut bytes = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(FILE_LEN_MAX + 1).read_to_end(&mut bytes))
            .map_err(|error| format!("cannot read the file: {error}"))?;
        if bytes.len() as u64 > FILE_LEN_MAX {
            return Err(format!("the file has more than {FILE_LEN_MAX} bytes"));
        }
        Config::parse(&bytes)
    }

    fn parse(bytes: &[u8]) -> Result<Config, String> {
        // `from_reader` also decodes UTF-16 input that has a byte order mark.
        let file: file::File = serde_saphyr::from_reader(bytes).map_err(|error| {
            error.without_snippet().render_with_formatter(&serde_saphyr::UserMessageFormatter)
        })?;
        check_broker(&file.broker)?;
        if !file.catalog.r#type.eq_ignore_ascii_case("rest") {
            let kind = file.catalog.r#type;
            return Err(format!("catalog.type: `{kind}` is not supported; use `rest`"));
        }
        let storage = file.storage.unwrap_or_default();
        let ignored = [
            ("catalog.name", file.catalog.name),
            ("storage.backend", storage.backend),
            ("storage.root", storage.root),
            ("storage.output_prefix", storage.output_prefix),
            ("polling.interval_seconds", file.polling.and_then(|of| of.interval_seconds)),
        ];
        let properties = file.catalog.properties.unwrap_or_default();
        let options = storage.options.unwrap_or_default();
        let age = file.snapshots.and_then(|snapshots| snapshots.max_age);
        let allows_instance_credentials = storage.instance_credentials == Some(true);
        let catalog = CatalogConfig::new(&properties, allows_instance_credentials)?;
        let mut storage = Settings::new(&options, &properties, allows_instance_credentials)?;
        if catalog.signing.is_some() {
            storage.default_to_signing_properties(&properties)?;
        }
        let default_flush = flush(file.compaction, DEFAULT_FLUSH)?;
        let tables = tables(file.topics, default_flush, file.broker.subscription.as_deref())?;
        Ok(Config {
            broker: file.broker,
            secrets: secrets(properties.iter().chain(&options)),
            storage,
            catalog,
            tables,
            snapshot_age_ms: (age.as_deref().map(finite_duration_ms).transpose())
                .map_err(|fault| format!("snapshots.max_age: {fault}"))?,
            metrics_addr: (file.metrics_addr.map(|address| address.parse()).transpose()).map_err(
                |_| "metrics_addr: use an IP address and a port, such as `127.0.0.1:9041`",
            )?,
            ignored: ignored.iter().filter_map(|(key, value)| value.map(|_| *key)).collect(),
        })
    }
}

/// Validates the broker addresses and the subscription name. Does not open the token file or the CA
/// file, because a broker that supervises this process may not have written them yet.
fn check_broker(broker: &Broker) -> Result<(), String> {
    for address in broker.addresses() {
        let mut connector = Connector::default();
        if address.starts_with("http://") {
            connector.credentials.token = broker.token_file.as_ref().map(|_| Token::fixed(""));
        }
        // Checking an `https` address would load the system's certificates.
        let address = address.strip_prefix("https://").unwrap_or(address);
        connector.check(address).map_err(|error| format!("broker.address: {error}"))?;
    }
    let is_export = |name: &str| SubscriptionName::parse(name).is_ok_and(|name| name.is_export());
    if broker.subscription.as_deref().is_none_or(is_export) {
        Ok(())
    } else {
        Err("broker.subscription: use `lakehouse` or `lakehouse.NAME`".into())
    }
}

fn secrets<'a>(entries: impl Iterator<Item = (&'a String, &'a String)>) -> Vec<String> {
    let words = ["secret", "token", "credential", "password", "authorization", "key"];
    entries
        .filter(|(key, _)| words.iter().any(|word| key.to_lowercase().contains(word)))
        // Keep only the secret part of values such as `ID:SECRET` and `Bearer TOKEN`.
        .map(|(_, value)| value.split_once([':', ' ']).map_or(&**value, |(_, rest)| rest).into())
        .collect()
}

fn flush(given: Option<file::Compaction>, default: Flush) -> Result<Flush, String> {
    let given = given.unwrap_or_default();
    let number = |key, unit: Unit, text: Option<String>| match text.map(|t| unit.parse::<u32>(&t)) {
        None => Ok(None),
        Some(Ok(0)) => Err(format!("compaction.{key}: must be at least 1")),
        Some(Ok(number)) => Ok(Some(u64::from(number))),
        Some(Err(fault)) => Err(format!("compaction.{key}: {fault}")),
    };
    let size = number("target_parquet_size_mb", Unit::Mebibytes, given.target_parquet_size_mb)?;
    let age =
        number("max_flush_interval_seconds", Unit::Seconds, given.max_flush_interval_seconds)?;
    Ok(Flush {
        size: size.map_or(default.size, |size| size << 20),
        interval: age.map_or(default.interval, Duration::from_secs),
    })
}

/// Entries that name the same table are merged, with the lower of their thresholds.
fn tables(
    entries: Vec<file::Topic>,
    default: Flush,
    subscription: Option<&str>,
) -> Result<Vec<TableConfig>, String> {
    if entries.is_empty() {
        return Err("topics: list at least one topic".into());
    }
    let mut tables: Vec<TableConfig> = Vec::new();
    for (index, entry) in entries.into_iter().enumerate() {
        let new =
            table(entry, default, subscription).map_err(|why| format!("topics[{index}].{why}"))?;
        match tables.iter_mut().find(|table| table.ident == new.ident) {
            Some(table) => {
                table.topics.extend(new.topics);
                table.flush.size = table.flush.size.min(new.flush.size);
                table.flush.interval = table.flush.interval.min(new.flush.interval);
            }
            None => tables.push(new),
        }
    }
    Ok(tables)
}

fn table(
    entry: file::Topic,
    default: Flush,
    subscription: Option<&str>,
) -> Result<TableConfig, String> {
    let file::Topic { namespace, topic, table_name, compaction } = entry;
    NamespaceName::parse(&namespace).map_err(|fault| format!("namespace: {fault}"))?;
    let topic = if topic.starts_with('/') { topic } else { format!("/{namespace}/{topic}") };
    let parsed = if topic.contains('*') {
        TopicPattern::parse(&topic).map(drop)
    } else {
        TopicName::parse(&topic).map(drop)
    };
    parsed.map_err(|fault| format!("topic: {fault}"))?;
    // The catalog's client puts the name into URLs without escaping it.
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    if !(1..=255).contains(&table_name.len()) || !table_name.chars().all(is_plain) {
        return Err(format!(
            "table_name: `{table_name}` must be 1 to 255 letters, digits, `_` or `-`"
        ));
    }
    let own = || format!("{}.{namespace}.{table_name}", SubscriptionName::EXPORT);
    let subscription = subscription.map_or_else(own, str::to_owned);
    SubscriptionName::parse(&subscription)
        .map_err(|fault| format!("table_name: {fault}; shorten it, or set broker.subscription"))?;
    Ok(TableConfig {
        subscription,
        ident: TableIdent::new(NamespaceIdent::new(namespace), table_name),
        topics: vec![topic],
        flush: flush(compaction, default)?,
    })
}
