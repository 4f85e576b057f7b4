//! Schema flags, and conversion of payloads from and to JSON through the SDK.
//!
//! A payload that fails to decode is shown raw, never dropped.

use bytes::Bytes;
use clap::builder::TypedValueParser;
use danube_commands::channel::{self, Target, call};
use danube_commands::eprint_line;
use danube_commands::failure::Failure;
use danube_commands::wire;
use danube_core::{SubjectName, TopicName};
use danube_ops::flags;
use danube_schema::{AvroJson, SchemaType};
use danube_sdk::{Client, Schema};
use danube_wire::proto::danube_schema as proto;
use proto::schema_registry_client::SchemaRegistryClient;
use serde_json::Value;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

/// Maximum number of schemas a consumer caches; messages can refer to any number of them.
const CACHED_SCHEMAS_MAX: usize = 1_000;

/// Flags that select the schema of published messages.
#[derive(Debug, clap::Args)]
pub struct SchemaArguments {
    /// Schema subject of the messages; JSON input is encoded with an Avro or Protobuf schema, and
    /// validated against any other
    #[arg(long, value_name = "SUBJECT")]
    schema_subject: Option<String>,
    /// Use this schema version [default: the latest]
    #[arg(long, value_name = "N", requires = "schema_subject")]
    schema_version: Option<u32>,
    /// Use the latest schema version, which must be at least N
    #[arg(long, value_name = "N", requires = "schema_subject", conflicts_with = "schema_version")]
    schema_min_version: Option<u32>,
    /// Register this schema definition and use it; the subject defaults to the topic name with `-`
    /// for each `/`
    #[arg(
        long,
        value_name = "FILE",
        requires = "schema_type",
        conflicts_with_all = ["schema_version", "schema_min_version"]
    )]
    schema_file: Option<PathBuf>,
    /// Type of --schema-file: avro, json_schema, protobuf, string, number or bytes
    #[arg(long, value_name = "TYPE", requires = "schema_file")]
    schema_type: Option<String>,
    /// Do not check payloads against a JSON, string or number schema before sending them
    #[arg(long)]
    no_validate: bool,
    #[command(flatten)]
    avro: AvroArguments,
}

/// How Avro values are written as JSON.
#[derive(Debug, clap::Args)]
pub struct AvroArguments {
    /// The JSON form of Avro values: logical types as text (`natural`), as their underlying types
    /// (`underlying`), or the JSON encoding of the specification (`spec`)
    #[arg(
        long,
        value_name = "FORM",
        default_value = "natural",
        value_parser = flags::one_of(["natural", "underlying", "spec"])
            .try_map(|word| word.parse::<AvroJson>())
    )]
    avro_json: AvroJson,
}

impl SchemaArguments {
    /// Fetches or registers the schema selected by the flags. Returns `None` if they select none.
    pub async fn resolve(
        &self,
        broker: &Target,
        topic: &TopicName,
    ) -> Result<Option<Codec>, Failure> {
        let subject = match (&self.schema_subject, &self.schema_file) {
            (Some(subject), _) => subject.clone(),
            (None, Some(_)) => topic.as_str().trim_start_matches('/').replace('/', "-"),
            (None, None) => return Ok(None),
        };
        let subject = SubjectName::parse(&subject)?.to_string();
        let mut version = self.schema_version;
        if let (Some(path), Some(kind)) = (&self.schema_file, &self.schema_type) {
            version = Some(register(broker, &subject, path, kind).await?);
        }
        let context = format!("schema of subject `{subject}` cannot be used");
        let client = client(broker)?;
        let found = client.schema_of_subject(&subject, version).await;
        let found = found.map_err(|error| wire::failure(&context, &error))?;
        if let Some(min) = self.schema_min_version.filter(|min| *min > found.version()) {
            return Err(Failure::refused(format!(
                "{context}: version {min} or later is required, the latest is {}",
                found.version()
            )));
        }
        Ok(Some(Codec { schema: found, form: self.avro.avro_json, validates: !self.no_validate }))
    }
}

fn client(broker: &Target) -> Result<Client, Failure> {
    let client = broker.client().build();
    client.map_err(|error| wire::failure("cannot fetch schemas", &error))
}

async fn register(
    broker: &Target,
    subject: &str,
    path: &PathBuf,
    kind: &str,
) -> Result<u32, Failure> {
    let schema_type: SchemaType = kind.parse()?;
    let definition = std::fs::read(path).map_err(|error| {
        Failure::usage(format!("file `{}` cannot be read: {error}", path.display()))
    })?;
    let mut registry = SchemaRegistryClient::new(broker.connect().await?);
    let request = proto::RegisterSchemaRequest {
        subject: subject.to_owned(),
        schema_type: schema_type.to_string(),
        schema_definition: danube_schema::utf16_to_utf8(definition).into(),
        created_by: "danube-produce".to_owned(),
        ..Default::default()
    };
    let response = call(registry.register_schema(request)).await.map_err(|status| {
        channel::failure(&format!("file `{}` cannot be registered", path.display()), &status)
    })?;
    if response.is_new_version {
        eprint_line!("registered version {} of schema subject `{subject}`", response.version);
    }
    Ok(response.version)
}

/// Encodes, decodes and validates payloads with one registered schema version.
#[derive(Debug, Clone)]
pub struct Codec {
    schema: Arc<Schema>,
    form: AvroJson,
    /// Whether payloads that need no encoding are checked.
    validates: bool,
}

impl Codec {
    pub fn schema(&self) -> &Schema {
        &self.schema
    }

    fn kind(&self) -> Option<SchemaType> {
        self.schema.kind().parse().ok()
    }

    /// Returns whether the schema has a binary encoding (Avro or Protobuf).
    fn encodes(&self) -> bool {
        matches!(self.kind(), Some(SchemaType::Avro | SchemaType::Protobuf))
    }

    /// Returns whether payloads are encoded or checked before they are sent.
    pub fn reads_payloads(&self) -> bool {
        self.validates || self.encodes()
    }

    /// Returns whether the input is JSON.
    pub fn takes_json(&self) -> bool {
        self.encodes() || self.kind() == Some(SchemaType::JsonSchema)
    }

    /// Validates `payload` against the schema and returns it unchanged. The error locates the
    /// mismatch.
    pub fn check(&self, payload: &[u8]) -> Result<Bytes, String> {
        self.schema.validate(payload).map_err(mismatch_message)?;
        Ok(Bytes::copy_from_slice(payload))
    }

    /// Encodes JSON text as a payload. Fails if it is not JSON or does not match the schema.
    pub fn encode(&self, text: &str) -> Result<Bytes, String> {
        if !self.encodes() {
            return self.check(text.as_bytes());
        }
        let value: Value =
            serde_json::from_str(text).map_err(|error| format!("is not JSON: {error}"))?;
        self.schema.encode_as(&value, self.form).map_err(mismatch_message)
    }

    fn decode(&self, payload: &[u8]) -> Option<Decoded> {
        Some(Decoded { kind: self.kind()?, value: self.schema.decode_as(payload, self.form).ok()? })
    }
}

fn mismatch_message(error: danube_sdk::Error) -> String {
    match error {
        danube_sdk::Error::Payload { of, why, .. } => format!("does not fit {of}: {why}"),
        other => other.to_string(),
    }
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
    /// Codecs by schema id and version. `None` if the fetch failed or payloads need no decoding.
    codecs: HashMap<(u64, Option<u32>), Option<Codec>>,
}

impl Decoder {
    /// Creates a decoder that uses the schema registry of `broker`.
    pub fn new(broker: &Target, avro: &AvroArguments) -> Result<Decoder, Failure> {
        Ok(Decoder { client: client(broker)?, form: avro.avro_json, codecs: HashMap::new() })
    }

    /// Decodes an Avro or Protobuf payload. Returns `None` for other payloads or if decoding fails.
    pub async fn decode(
        &mut self,
        schema: Option<(u64, Option<u32>)>,
        payload: &[u8],
    ) -> Option<Decoded> {
        let key @ (schema_id, version) = schema?;
        if !self.codecs.contains_key(&key) {
            let codec = self.fetch(schema_id, version).await;
            if self.codecs.len() >= CACHED_SCHEMAS_MAX {
                self.codecs.clear();
            }
            self.codecs.insert(key, codec);
        }
        self.codecs.get(&key)?.as_ref()?.decode(payload)
    }

    async fn fetch(&mut self, schema_id: u64, version: Option<u32>) -> Option<Codec> {
        match self.client.schema(schema_id, version).await {
            Ok(schema) => {
                Some(Codec { schema, form: self.form, validates: false }).filter(Codec::encodes)
            }
            Err(error) => {
                eprint_line!(
                    "warning: messages of schema id {schema_id} are shown undecoded: {error}"
                );
                None
            }
        }
    }
}
