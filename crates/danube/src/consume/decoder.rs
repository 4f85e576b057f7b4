//! Decodes received Avro and Protobuf payloads to JSON.
//!
//! A payload that fails to decode is shown raw, never dropped.

use super::print::PrintableMessage;
use crate::schema::client;
use danube_commands::channel::Target;
use danube_commands::eprint_line;
use danube_commands::failure::Failure;
use danube_commands::wire;
use danube_schema::{AvroJson, SchemaType};
use danube_sdk::{Client, ReaderVersion, Schema};
use serde_json::Value;
use std::collections::HashMap;
use std::num::NonZeroU32;
use std::sync::Arc;

/// Maximum number of schemas a consumer caches; messages can refer to any number of them.
const CACHED_SCHEMAS_MAX: usize = 1_000;

/// Parses the value of `--reader-version`.
pub fn parse_reader_version(text: &str) -> Result<ReaderVersion, String> {
    let text = text.trim();
    if text.eq_ignore_ascii_case("latest") {
        return Ok(ReaderVersion::Latest);
    }
    let number = text.parse::<NonZeroU32>();
    number
        .map(|number| ReaderVersion::Number(number.get()))
        .map_err(|_| "give a version number from 1, or `latest`".to_owned())
}

/// A payload decoded to JSON with its schema.
#[derive(Debug, Clone, PartialEq)]
pub struct Decoded {
    pub kind: SchemaType,
    pub value: Value,
}

/// Decodes received payloads, caching each schema version that it fetches.
#[derive(Debug)]
pub struct Decoder {
    client: Client,
    form: AvroJson,
    reader_version: Option<ReaderVersion>,
    /// The writers' schemas by id and version. `None` if the fetch failed.
    writers: HashMap<(u64, Option<u32>), Option<Arc<Schema>>>,
    /// The schemas of `reader_version` by id.
    readers: HashMap<u64, Arc<Schema>>,
}

impl Decoder {
    /// Creates a decoder that uses the schema registry of `broker`.
    pub fn new(
        broker: &Target,
        form: AvroJson,
        reader_version: Option<ReaderVersion>,
    ) -> Result<Decoder, Failure> {
        Ok(Decoder {
            client: client(broker)?,
            form,
            reader_version,
            writers: HashMap::new(),
            readers: HashMap::new(),
        })
    }

    /// Decodes an Avro or Protobuf payload. Returns `None` for other payloads or if decoding fails.
    /// Fails if the reader version cannot be fetched.
    pub async fn decode(&mut self, message: &PrintableMessage) -> Result<Option<Decoded>, Failure> {
        let Some((id, version)) = message.schema else { return Ok(None) };
        let Some(writer) = self.writer(id, version).await else { return Ok(None) };
        let payload = &message.payload;
        let binary_kind = writer.kind().parse().ok();
        let binary_kind =
            binary_kind.filter(|kind| matches!(kind, SchemaType::Avro | SchemaType::Protobuf));
        let Some(reader) = self.reader(id).await? else {
            return Ok(binary_kind.and_then(|kind| {
                Some(Decoded { kind, value: writer.decode_as(payload, self.form).ok()? })
            }));
        };
        let value = if binary_kind.is_none() && reader.kind() == writer.kind() {
            reader.validate(payload).map(|()| None)
        } else {
            reader.decode_from(&writer, payload, self.form).map(Some)
        };
        let value = value.unwrap_or_else(|error| {
            let version = writer.version();
            let mut warning = format!("a message of version {version} is shown undecoded: {error}");
            if self.reader_version == Some(ReaderVersion::Latest) && version > reader.version() {
                warning = format!(
                    "{warning}; `latest` was fixed at version {} when this command started to \
                     read, and a restart takes the newer version",
                    reader.version()
                );
            }
            eprint_line!("warning: {warning}");
            None
        });
        Ok(binary_kind.zip(value).map(|(kind, value)| Decoded { kind, value }))
    }

    async fn writer(&mut self, id: u64, version: Option<u32>) -> Option<Arc<Schema>> {
        if let Some(cached) = self.writers.get(&(id, version)) {
            return cached.clone();
        }
        let fetched = self.client.schema(id, version).await.inspect_err(|error| {
            eprint_line!("warning: messages of schema id {id} are shown undecoded: {error}");
        });
        let schema = fetched.ok();
        if self.writers.len() >= CACHED_SCHEMAS_MAX {
            self.writers.clear();
        }
        self.writers.insert((id, version), schema.clone());
        schema
    }

    async fn reader(&mut self, id: u64) -> Result<Option<Arc<Schema>>, Failure> {
        let version = match self.reader_version {
            None => return Ok(None),
            Some(ReaderVersion::Number(number)) => Some(number),
            Some(ReaderVersion::Latest) => None,
        };
        if let Some(cached) = self.readers.get(&id) {
            return Ok(Some(Arc::clone(cached)));
        }
        let fetched = self.client.schema(id, version).await;
        let schema =
            fetched.map_err(|error| wire::failure("--reader-version cannot be used", &error))?;
        if self.readers.len() >= CACHED_SCHEMAS_MAX {
            self.readers.clear();
        }
        self.readers.insert(id, Arc::clone(&schema));
        Ok(Some(schema))
    }
}
