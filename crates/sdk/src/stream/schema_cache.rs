//! Fetches schemas from the registry and caches them. A schema version is immutable, so a cached
//! entry never becomes stale.

use crate::error::Error;
use crate::schema::Schema;
use crate::stream::cluster::ClusterConnections;
use danube_core::FaultKind;
use danube_wire::proto::stream::GetSchemaRequest;
use danube_wire::proto::stream::get_schema_request::Which;
use danube_wire::proto::stream::schemas_client::SchemasClient;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Maximum number of cached schema versions. The cache is cleared when it is full.
const CACHED_SCHEMAS_MAX: usize = 4_096;

/// Maximum number of older versions that are tried on data that the latest version refuses.
const OLDER_VERSIONS_MAX: usize = 10;

/// Schemas fetched from the registry, keyed by id and version.
#[derive(Debug, Default)]
pub(crate) struct SchemaCache(Mutex<HashMap<(u64, u32), Arc<Schema>>>);

impl ClusterConnections {
    /// Returns a version of schema `id` from the cache, or fetches it.
    pub(crate) async fn schema(&self, id: u64, version: u32) -> Result<Arc<Schema>, Error> {
        if let Some(schema) = self.schemas.0.lock().get(&(id, version)) {
            return Ok(Arc::clone(schema));
        }
        self.fetch_schema(Which::SchemaId(id), Some(version)).await
    }

    /// Fetches the latest version of schema `id`.
    pub(crate) async fn latest_schema(&self, id: u64) -> Result<Arc<Schema>, Error> {
        self.fetch_schema(Which::SchemaId(id), None).await
    }

    /// Fetches a version of `subject`, or the latest if `version` is `None`.
    pub(crate) async fn schema_of_subject(
        &self,
        subject: &str,
        version: Option<u32>,
    ) -> Result<Arc<Schema>, Error> {
        self.fetch_schema(Which::Subject(subject.to_owned()), version).await
    }

    /// Returns the versions just below `latest`, newest first and not below `lowest`. Deleted
    /// versions are left out, and any other failure ends the list.
    pub(crate) async fn older_schemas(&self, latest: &Schema, lowest: u32) -> Vec<Arc<Schema>> {
        let mut older = Vec::new();
        for version in (lowest.max(1)..latest.version()).rev().take(OLDER_VERSIONS_MAX) {
            match self.schema(latest.id(), version).await {
                Ok(schema) => older.push(schema),
                Err(Error::Refused { kind: FaultKind::NotFound, .. }) => {}
                Err(_) => break,
            }
        }
        older
    }

    async fn fetch_schema(&self, which: Which, version: Option<u32>) -> Result<Arc<Schema>, Error> {
        let which_text = match &which {
            Which::SchemaId(id) => format!("schema `{id}`"),
            Which::Subject(subject) => format!("schema subject `{subject}`"),
        };
        let request = &GetSchemaRequest { which: Some(which), version };
        let call =
            |channel| async move { SchemasClient::new(channel).get_schema(request.clone()).await };
        let (url, response) = Box::pin(self.call_any_broker(call)).await?;
        let found = response.map_err(|status| {
            let version =
                version.map_or("the latest version".to_owned(), |n| format!("version {n}"));
            Error::from_status(&url, &format!("{version} of {which_text}"), &status)
        })?;
        let schema = Arc::new(Schema::from_response(found));
        let mut cache = self.schemas.0.lock();
        if cache.len() >= CACHED_SCHEMAS_MAX {
            cache.clear();
        }
        cache.insert((schema.id(), schema.version()), Arc::clone(&schema));
        Ok(schema)
    }
}
