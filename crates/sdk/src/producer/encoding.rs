//! Encodes and checks a producer's payloads. If the latest schema version refuses one, the error
//! names an older version that accepts it.

use super::Producer;
use crate::error::Error;
use crate::schema::{self, Schema};
use bytes::Bytes;
use danube_wire::proto::stream::SchemaReference;
use danube_wire::proto::stream::schema_reference::Version;
use parking_lot::Mutex;
use serde::Serialize;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug)]
pub(super) struct EncodingState {
    /// The lowest version that the application accepts, or `None` if it has pinned one.
    lowest_version: Option<u32>,
    /// Kept so that further refusals need no request.
    older: Mutex<OlderSchemas>,
    has_warned_of_range: AtomicBool,
}

#[derive(Debug, Default, Clone)]
struct OlderSchemas {
    /// The schema id and version that `schemas` are older than.
    of: Option<(u64, u32)>,
    schemas: Vec<Arc<Schema>>,
}

impl EncodingState {
    pub(super) fn new(choice: Option<&SchemaReference>) -> EncodingState {
        let lowest_version = match choice.and_then(|choice| choice.version) {
            Some(Version::Pinned(_)) => None,
            Some(Version::AtLeast(version)) => Some(version),
            Some(Version::Latest(_)) | None => Some(1),
        };
        EncodingState {
            lowest_version,
            older: Mutex::default(),
            has_warned_of_range: AtomicBool::new(false),
        }
    }
}

impl Producer {
    /// Encodes a value with `schema`, or as JSON if there is none.
    pub(crate) async fn encode<T: Serialize>(
        &self,
        schema: Option<&Schema>,
        value: &T,
    ) -> Result<Bytes, Error> {
        let written = schema::write(&self.topic, schema, value);
        let Some(schema) = schema else { return written };
        match written {
            Ok(payload) => {
                self.warn_of_range(schema, &payload);
                Ok(payload)
            }
            Err(error) => {
                let fits = |older: &Schema| older.encode(value).is_ok();
                Err(Box::pin(self.with_older_version(error, schema, fits)).await)
            }
        }
    }

    /// Validates a payload that the application has encoded.
    pub(super) async fn check(&self, schema: &Schema, payload: &[u8]) -> Result<(), Error> {
        let Err(error) = schema.validate_for_publish(&self.topic, payload) else { return Ok(()) };
        let fits = |older: &Schema| older.validate(payload).is_ok();
        Err(Box::pin(self.with_older_version(error, schema, fits)).await)
    }

    /// Logs the first value of this producer that is outside the range of its logical type.
    fn warn_of_range(&self, schema: &Schema, payload: &[u8]) {
        let has_warned = &self.encoding.has_warned_of_range;
        if !has_warned.load(Ordering::Relaxed)
            && let Some(warning) = schema.range_warning(payload)
        {
            has_warned.store(true, Ordering::Relaxed);
            tracing::warn!(topic = self.topic, warning, "publishing a value that is out of range");
        }
    }

    /// Adds to the refusal of `latest` the newest older version that `fits` the data.
    async fn with_older_version(
        &self,
        mut error: Error,
        latest: &Schema,
        fits: impl Fn(&Schema) -> bool,
    ) -> Error {
        let Some(lowest) = self.encoding.lowest_version else { return error };
        let older = self.older_schemas(latest, lowest).await;
        if let Some(version) = older.iter().find(|old| fits(old)).map(|old| old.version())
            && let Error::Payload { why, .. } | Error::Refused { reason: why, .. } = &mut error
        {
            *why = format!(
                "{why}; it fits version {version}, which `SchemaChoice::version({:?}, {version})` \
                 selects",
                latest.subject()
            );
        }
        error
    }

    async fn older_schemas(&self, latest: &Schema, lowest: u32) -> Vec<Arc<Schema>> {
        let of = Some((latest.id(), latest.version()));
        let cached = self.encoding.older.lock().clone();
        if cached.of == of {
            return cached.schemas;
        }
        let schemas = self.cluster.older_schemas(latest, lowest).await;
        *self.encoding.older.lock() = OlderSchemas { of, schemas: schemas.clone() };
        schemas
    }
}
