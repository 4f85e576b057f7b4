//! Schemas on the command line: which one a producer follows, and payloads from JSON and back.
//!
//! Definitions come from the registry by the client library, which encodes and decodes by them. What
//! compatibility means is left to the broker. Law: a payload that its schema does not decode is shown as it is, never dropped.

use crate::channel::{self, Target, call};
use crate::failure::Failure;
use crate::wire;
use bytes::Bytes;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use danube_core::{SubjectName, TopicName};
use danube_schema::{AvroJson, SchemaType};
use danube_sdk::{Client, Schema};
use danube_wire::proto::danube_schema as proto;
use proto::schema_registry_client::SchemaRegistryClient;
use serde_json::Value;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;

/// Schemas that a consumer keeps; the wire lets producers name any number.
const KEPT_MAX: usize = 1_000;

/// Which schema messages follow.
#[derive(Debug, clap::Args)]
pub struct SchemaArguments {
    /// The schema subject that messages follow; JSON is encoded by an Avro or Protobuf schema, and
    /// checked by any other
    #[arg(long, value_name = "SUBJECT")]
    schema_subject: Option<String>,
    /// Follow this version [default: the latest]
    #[arg(long, value_name = "N", requires = "schema_subject")]
    schema_version: Option<u32>,
    /// Follow the latest version, which must be at least this one
    #[arg(long, value_name = "N", requires = "schema_subject", conflicts_with = "schema_version")]
    schema_min_version: Option<u32>,
    /// Register this definition first, and follow it; the subject, where none is given, is the topic's
    /// name with `-` for each `/`
    #[arg(
        long,
        value_name = "FILE",
        requires = "schema_type",
        conflicts_with_all = ["schema_version", "schema_min_version"]
    )]
    schema_file: Option<PathBuf>,
    /// The type of that definition: avro, json_schema, protobuf, string, number or bytes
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
        value_parser = PossibleValuesParser::new(["natural", "underlying", "spec"])
            .try_map(|word| word.parse::<AvroJson>())
    )]
    avro_json: AvroJson,
}

impl SchemaArguments {
    /// The version that was asked for; `None` when none was.
    ///
    /// # Errors
    /// It is not registered, cannot be, or is too old.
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
        let mut wanted = self.schema_version;
        if let (Some(path), Some(kind)) = (&self.schema_file, &self.schema_type) {
            wanted = Some(register(broker, &subject, path, kind).await?);
        }
        let doing = format!("schema of subject `{subject}` cannot be used");
        let client = client(broker)?;
        let found = client.schema_of_subject(&subject, wanted).await;
        let found = found.map_err(|error| wire::failure(&doing, &error))?;
        if let Some(min) = self.schema_min_version.filter(|min| *min > found.version()) {
            return Err(Failure::refused(format!(
                "{doing}: version {min} or later is wanted, the latest is {}",
                found.version()
            )));
        }
        Ok(Some(Codec { schema: found, form: self.avro.avro_json, validates: !self.no_validate }))
    }
}

fn client(broker: &Target) -> Result<Client, Failure> {
    let client = broker.client().build();
    client.map_err(|error| wire::failure("no schema can be fetched", &error))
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
    let answer = call(registry.register_schema(request)).await.map_err(|status| {
        channel::failure(&format!("file `{}` cannot be registered", path.display()), &status)
    })?;
    if answer.is_new_version {
        tell!("registered version {} of schema subject `{subject}`", answer.version);
    }
    Ok(answer.version)
}

/// A registered version, ready to encode and decode.
#[derive(Debug, Clone)]
pub struct Codec {
    schema: Arc<Schema>,
    form: AvroJson,
    /// Whether payloads that need no encoding are checked.
    validates: bool,
}

impl Codec {
    /// The version.
    pub fn schema(&self) -> &Schema {
        &self.schema
    }

    fn kind(&self) -> Option<SchemaType> {
        self.schema.kind().parse().ok()
    }

    /// Whether payloads look different on the wire than as JSON.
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

    /// Returns `payload` as it is, if it fits.
    ///
    /// # Errors
    /// What does not fit, and where.
    pub fn check(&self, payload: &[u8]) -> Result<Bytes, String> {
        self.schema.validate(payload).map_err(misfit)?;
        Ok(Bytes::copy_from_slice(payload))
    }

    /// A JSON text as a payload.
    ///
    /// # Errors
    /// It is not JSON, or does not fit, and where.
    pub fn encode(&self, text: &str) -> Result<Bytes, String> {
        if !self.encodes() {
            return self.check(text.as_bytes());
        }
        let value: Value =
            serde_json::from_str(text).map_err(|error| format!("is not JSON: {error}"))?;
        self.schema.encode_as(&value, self.form).map_err(misfit)
    }

    fn decode(&self, payload: &[u8]) -> Option<Decoded> {
        Some(Decoded { kind: self.kind()?, value: self.schema.decode_as(payload, self.form).ok()? })
    }
}

fn misfit(error: danube_sdk::Error) -> String {
    match error {
        danube_sdk::Error::Payload { of, why, .. } => format!("does not fit {of}: {why}"),
        other => other.to_string(),
    }
}

/// A payload as its schema reads it.
#[derive(Debug, Clone, PartialEq)]
pub struct Decoded {
    /// The language of the schema.
    pub kind: SchemaType,
    /// What it says.
    pub value: Value,
}

/// Decodes what a consumer receives. Each version is fetched once.
#[derive(Debug)]
pub struct Decoder {
    client: Client,
    form: AvroJson,
    /// `None` where a version is not to be had, or payloads need no decoding.
    known: HashMap<(u64, Option<u32>), Option<Codec>>,
}

impl Decoder {
    /// By the registry of `broker`.
    ///
    /// # Errors
    /// The address is none.
    pub fn new(broker: &Target, avro: &AvroArguments) -> Result<Decoder, Failure> {
        Ok(Decoder { client: client(broker)?, form: avro.avro_json, known: HashMap::new() })
    }

    /// The payload as its schema reads it; `None` when it has none that encodes, or does not fit.
    pub async fn decode(
        &mut self,
        schema: Option<(u64, Option<u32>)>,
        payload: &[u8],
    ) -> Option<Decoded> {
        let key = schema?;
        if !self.known.contains_key(&key) {
            let codec = self.fetch(key).await;
            if self.known.len() >= KEPT_MAX {
                self.known.clear();
            }
            self.known.insert(key, codec);
        }
        self.known.get(&key)?.as_ref()?.decode(payload)
    }

    async fn fetch(&mut self, (schema_id, version): (u64, Option<u32>)) -> Option<Codec> {
        match self.client.schema(schema_id, version).await {
            Ok(schema) => {
                Some(Codec { schema, form: self.form, validates: false }).filter(Codec::encodes)
            }
            Err(error) => {
                tell!("warning: messages of schema id {schema_id} are shown as they are: {error}");
                None
            }
        }
    }
}
