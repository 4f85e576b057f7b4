//! The client of the Iceberg REST catalog, for the few calls that an export makes.
//!
//! The `iceberg` library's own client drops the `storage-credentials` of a table, and can send only
//! commits that the library has built, so only its types are used.

mod connection;
mod sigv4;

use crate::config::{CatalogConfig, Config};
use crate::error::{Error, Result};
use crate::storage::{Store, Vended};
use async_trait::async_trait;
use connection::{Connection, Response};
use iceberg::io::FileIOBuilder;
use iceberg::table::Table;
use iceberg::{Runtime, TableCreation, TableIdent, TableRequirement, TableUpdate};
use iceberg_catalog_rest::{
    CommitTableRequest, CreateNamespaceRequest, CreateTableRequest, LoadTableResult,
    NamespaceResponse,
};
use parking_lot::Mutex;
use reqwest_catalog::{Method, StatusCode};
use serde::Serialize;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// One table's entry in an Iceberg catalog.
#[async_trait]
pub trait Catalog: Send + Sync {
    /// Loads the table. Returns `None` if it does not exist.
    async fn load(&self) -> Result<Option<Table>>;

    /// Creates the table and its namespace, unless they exist.
    async fn create(&self, creation: TableCreation) -> Result<()>;

    /// Commits updates to the table. Fails with [`Error::Overtaken`] if the catalog reports that
    /// one of the commit's requirements does not hold.
    async fn commit(
        &self,
        requirements: Vec<TableRequirement>,
        updates: Vec<TableUpdate>,
    ) -> Result<()>;
}

pub struct Rest {
    config: CatalogConfig,
    ident: TableIdent,
    store: Arc<Store>,
    /// The connection. It is dropped after a failure, so that the next request gets a new OAuth
    /// token.
    connection: Mutex<Option<Arc<Connection>>>,
}

impl Rest {
    pub fn new(config: &Config, ident: TableIdent) -> Rest {
        let mut catalog = config.catalog.clone();
        let delegation = "header.X-Iceberg-Access-Delegation";
        if !config.storage.has_credentials()
            && !catalog.properties.keys().any(|key| key.eq_ignore_ascii_case(delegation))
        {
            catalog.properties.insert(delegation.into(), "vended-credentials".into());
        }
        let store = Arc::new(Store::new(config.storage.clone()));
        Rest { config: catalog, ident, store, connection: Mutex::default() }
    }

    /// Reloads the table whenever the storage credentials that the catalog sent with it have used
    /// half of their lifetime. It runs beside the export, which does not reload the table during a
    /// long upload or cleanup.
    pub async fn renew_keys(&self) -> Infallible {
        loop {
            tokio::time::sleep(RENEWAL_CHECK_INTERVAL).await;
            if self.store.needs_new_keys(SystemTime::now()) {
                // Ignore a failure, which the export reports when it next reloads the table.
                let _ = self.load().await;
            }
        }
    }

    fn namespace_path(&self) -> String {
        format!("namespaces/{}", self.ident.namespace().to_url_string())
    }

    fn table_path(&self) -> String {
        format!("{}/tables/{}", self.namespace_path(), self.ident.name())
    }

    async fn connection(&self) -> Result<Arc<Connection>> {
        if let Some(connection) = self.connection.lock().clone() {
            return Ok(connection);
        }
        let connection = Arc::new(Connection::open(&self.config).await?);
        *self.connection.lock() = Some(Arc::clone(&connection));
        Ok(connection)
    }

    async fn call(
        &self,
        connection: &Connection,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<Response> {
        let response = connection.call(method, path, body).await;
        let status = response.as_ref().map(|response| response.status);
        if !status.is_ok_and(|status| status.is_success() || status == StatusCode::CONFLICT) {
            *self.connection.lock() = None;
        }
        response
    }

    async fn post(&self, path: &str, body: &(impl Serialize + Sync)) -> Result<Response> {
        let body = serde_json::to_vec(body)
            .map_err(|error| Error::Refused(format!("cannot encode a request: {error}")))?;
        self.call(&*self.connection().await?, Method::POST, path, Some(body)).await
    }

    async fn load_once(&self) -> Result<Option<Table>> {
        let connection = self.connection().await?;
        let response = self.call(&connection, Method::GET, &self.table_path(), None).await?;
        if response.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let loaded: LoadTableResult = response.json()?;
        let mut properties = connection.properties.clone();
        properties.extend(loaded.config);
        properties.extend(self.config.properties.clone());
        let credentials = loaded.storage_credentials.unwrap_or_default();
        self.store.set_vended(Vended::new(properties, credentials, SystemTime::now()));
        let mut table = Table::builder()
            .identifier(self.ident.clone())
            .file_io(FileIOBuilder::new(self.store.clone()).build())
            .metadata(loaded.metadata)
            .runtime(Runtime::current());
        if let Some(location) = loaded.metadata_location {
            table = table.metadata_location(location);
        }
        Ok(Some(table.build()?))
    }

    /// Creates the table's namespace if it is missing. Returns its location, if it has one.
    async fn ensure_namespace(&self) -> Result<Option<String>> {
        let connection = self.connection().await?;
        let found = self.call(&connection, Method::GET, &self.namespace_path(), None).await?;
        if found.status != StatusCode::NOT_FOUND {
            found.check()?;
            let namespace = found.json::<NamespaceResponse>().ok();
            return Ok(namespace.and_then(|mut namespace| namespace.properties.remove("location")));
        }
        let namespace = self.ident.namespace().clone();
        let request = CreateNamespaceRequest { namespace, properties: Default::default() };
        let created = self.post("namespaces", &request).await?;
        if created.status != StatusCode::CONFLICT {
            created.check()?;
        }
        Ok(None)
    }
}

#[async_trait]
impl Catalog for Rest {
    async fn load(&self) -> Result<Option<Table>> {
        let had_connection = self.connection.lock().is_some();
        match self.load_once().await {
            // The token may have expired.
            Err(_) if had_connection => self.load_once().await,
            loaded => loaded,
        }
    }

    async fn create(&self, creation: TableCreation) -> Result<()> {
        let namespace_location = self.ensure_namespace().await?;
        let path = format!("{}/tables", self.namespace_path());
        let mut request = CreateTableRequest {
            name: creation.name,
            location: None,
            schema: creation.schema,
            partition_spec: creation.partition_spec,
            write_order: creation.sort_order,
            stage_create: Some(false),
            properties: creation.properties,
        };
        let mut response = self.post(&path, &request).await?;
        // AWS Glue does not choose a new table's location, while other catalogs refuse one that a
        // client chooses.
        if response.status == StatusCode::BAD_REQUEST
            && let Some(parent) = namespace_location
        {
            request.location = Some(format!("{}/{}", parent.trim_end_matches('/'), request.name));
            response = self.post(&path, &request).await?;
        }
        if response.status != StatusCode::CONFLICT {
            response.check()?;
            tracing::info!("table created");
        }
        Ok(())
    }

    async fn commit(
        &self,
        requirements: Vec<TableRequirement>,
        updates: Vec<TableUpdate>,
    ) -> Result<()> {
        let identifier = Some(self.ident.clone());
        let request = CommitTableRequest { identifier, requirements, updates };
        let response = self.post(&self.table_path(), &request).await?;
        if response.status == StatusCode::CONFLICT {
            return Err(Error::Overtaken);
        }
        response.check()
    }
}
