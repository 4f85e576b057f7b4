//! Schema flags, and the encoding of payloads from JSON through the SDK.

use bytes::Bytes;
use clap::builder::TypedValueParser;
use danube_catalog::schema_warnings::stopped_producers;
use danube_commands::channel::{self, Target, call};
use danube_commands::eprint_line;
use danube_commands::failure::Failure;
use danube_commands::wire;
use danube_core::{SubjectName, TopicName};
use danube_ops::{flags, topic_subject};
use danube_schema::{AvroJson, SchemaType};
use danube_sdk::{Client, Schema};
use danube_wire::proto::control::CheckSchemaRequest;
use danube_wire::proto::control::control_client::ControlClient;
use danube_wire::proto::danube_schema as proto;
use proto::schema_registry_client::SchemaRegistryClient;
use serde_json::Value;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Flags that select the schema of published messages.
#[derive(Debug, clap::Args)]
pub struct SchemaArguments {
    /// Schema subject of the messages; JSON input is encoded with an Avro or Protobuf schema, and
    /// validated against any other
    #[arg(long, value_name = "SUBJECT")]
    schema_subject: Option<String>,
    /// Use this version of --schema-subject, or of the topic's subject [default: the latest]
    #[arg(long, value_name = "N")]
    schema_version: Option<u32>,
    /// Use the latest schema version, which must be at least N
    #[arg(long, value_name = "N", conflicts_with = "schema_version")]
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
    pub avro_json: AvroJson,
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
            (None, None) if self.schema_version.or(self.schema_min_version).is_some() => {
                topic_subject(broker.connect().await?, topic).await?
            }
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
        Ok(Some(Codec {
            schema: found,
            client,
            lowest_version: version.is_none().then(|| self.schema_min_version.unwrap_or(1)),
            form: self.avro.avro_json,
            validates: !self.no_validate,
            has_warned_of_range: Arc::default(),
        }))
    }
}

pub fn client(broker: &Target) -> Result<Client, Failure> {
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
    let definition = danube_schema::utf16_to_utf8(definition);
    let connection = broker.connect().await?;
    let mut registry = SchemaRegistryClient::new(connection.clone());
    let request = proto::RegisterSchemaRequest {
        subject: subject.to_owned(),
        schema_type: schema_type.to_string(),
        schema_definition: definition.clone().into(),
        created_by: "danube-produce".to_owned(),
        ..Default::default()
    };
    let response = call(registry.register_schema(request)).await.map_err(|status| {
        channel::failure(&format!("file `{}` cannot be registered", path.display()), &status)
    })?;
    if response.is_new_version {
        eprint_line!("registered version {} of schema subject `{subject}`", response.version);
    }
    if response.is_new_version && response.version > 1 {
        let check = CheckSchemaRequest {
            subject: subject.to_owned(),
            schema_type: schema_type.to_string(),
            schema_definition: definition,
            ..Default::default()
        };
        warn_of_stopped_producers(ControlClient::new(connection), check).await;
    }
    Ok(response.version)
}

/// Warns if a newly registered definition stops other producers. A broker with a separate admin
/// port cannot say so on its client port.
async fn warn_of_stopped_producers(mut control: ControlClient, request: CheckSchemaRequest) {
    let warning = match call(control.check_schema(request)).await {
        Ok(checked) => checked
            .stopped_producers
            .map(|stopped| stopped_producers(stopped.version, &stopped.why, &stopped.topics)),
        Err(_) => Some(
            "the new version may stop producers without a pinned version; `danube ctl schemas \
             register` checks for that"
                .to_owned(),
        ),
    };
    if let Some(warning) = warning {
        eprint_line!("warning: {}", danube_core::text::message(&warning));
    }
}

/// Encodes and validates payloads with one registered schema version.
#[derive(Debug, Clone)]
pub struct Codec {
    schema: Arc<Schema>,
    client: Client,
    /// The lowest version that the flags accept, or `None` if they select exactly one.
    lowest_version: Option<u32>,
    form: AvroJson,
    /// Whether payloads that need no encoding are checked.
    validates: bool,
    has_warned_of_range: Arc<AtomicBool>,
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

    /// Returns the payload for `input`, which begins on `line`: JSON is encoded with an Avro or
    /// Protobuf schema, and anything else is only validated. The error locates the mismatch.
    pub fn encode(&self, input: &[u8], line: u64) -> Result<Bytes, String> {
        let payload = self.payload(input).map_err(|why| format!("line {line} {why}"))?;
        if !self.has_warned_of_range.load(Ordering::Relaxed)
            && let Some(warning) = self.schema.range_warning(&payload)
        {
            self.has_warned_of_range.store(true, Ordering::Relaxed);
            eprint_line!("warning: line {line}: {warning} (later lines are not checked for this)");
        }
        Ok(payload)
    }

    fn payload(&self, input: &[u8]) -> Result<Bytes, String> {
        if !self.encodes() {
            self.schema.validate(input).map_err(mismatch_message)?;
            return Ok(Bytes::copy_from_slice(input));
        }
        let value: Value =
            serde_json::from_slice(input).map_err(|error| format!("is not JSON: {error}"))?;
        self.schema.encode_as(&value, self.form).map_err(mismatch_message)
    }

    /// Returns the newest version below the latest that accepts `input`, unless the flags select a
    /// version.
    pub async fn older_version_for(&self, input: &[u8]) -> Option<u32> {
        let older = self.client.older_schemas(&self.schema, self.lowest_version?).await;
        let mut codecs = older.into_iter().map(|schema| Codec { schema, ..self.clone() });
        codecs.find(|codec| codec.payload(input).is_ok()).map(|codec| codec.schema.version())
    }
}

fn mismatch_message(error: danube_sdk::Error) -> String {
    match error {
        danube_sdk::Error::Payload { of, why, .. } => format!("does not fit {of}: {why}"),
        other => other.to_string(),
    }
}
