//! The keys of the configuration file, as written.

use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct File {
    pub broker: Broker,
    pub catalog: Catalog,
    pub storage: Option<Storage>,
    pub compaction: Option<Compaction>,
    pub topics: Vec<Topic>,
    pub snapshots: Option<Snapshots>,
    pub metrics_addr: Option<String>,
    pub polling: Option<Polling>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Broker {
    pub address: String,
    pub token_file: Option<PathBuf>,
    pub ca_file: Option<PathBuf>,
    /// One subscription for all tables, instead of one for each.
    pub subscription: Option<String>,
}

impl Broker {
    pub fn addresses(&self) -> impl Iterator<Item = &str> {
        self.address.split(',').map(str::trim)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Catalog {
    pub r#type: String,
    pub name: Option<IgnoredAny>,
    pub properties: Option<BTreeMap<String, String>>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Storage {
    pub backend: Option<IgnoredAny>,
    pub root: Option<IgnoredAny>,
    pub output_prefix: Option<IgnoredAny>,
    pub options: Option<BTreeMap<String, String>>,
    pub instance_credentials: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Compaction {
    pub target_parquet_size_mb: Option<String>,
    pub max_flush_interval_seconds: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topic {
    pub namespace: String,
    pub topic: String,
    pub table_name: String,
    pub compaction: Option<Compaction>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Snapshots {
    pub max_age: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Polling {
    pub interval_seconds: Option<IgnoredAny>,
}
