//! Makes clients of the REST catalog.

use crate::config::Config;
use crate::error::{Error, Result};
use crate::storage::Store;
use async_trait::async_trait;
use iceberg::{Catalog, CatalogBuilder};
use iceberg_catalog_rest::RestCatalogBuilder;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A factory for Iceberg catalog clients. A client never renews its OAuth token, so the exporter
/// creates a new client to get a new token.
#[async_trait]
pub trait Connect: Send + Sync {
    async fn connect(&self) -> Result<Arc<dyn Catalog>>;
}

pub struct Rest {
    properties: HashMap<String, String>,
    store: Arc<Store>,
}

impl Rest {
    pub fn new(config: &Config) -> Rest {
        let mut properties = HashMap::from_iter(config.catalog.clone());
        if !config.storage.has_credentials() {
            let header = properties.entry("header.X-Iceberg-Access-Delegation".into());
            header.or_insert("vended-credentials".into());
        }
        Rest { properties, store: Arc::new(Store::new(config.storage.clone())) }
    }
}

#[async_trait]
impl Connect for Rest {
    async fn connect(&self) -> Result<Arc<dyn Catalog>> {
        let client = reqwest_catalog::Client::builder().timeout(REQUEST_TIMEOUT).build();
        let builder = RestCatalogBuilder::default()
            .with_client(client.map_err(|error| Error::Refused(format!("catalog: {error}")))?)
            .with_storage_factory(self.store.clone());
        Ok(Arc::new(builder.load("danube", self.properties.clone()).await?))
    }
}
