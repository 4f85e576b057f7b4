//! [`Schema`], the common interface to all schema types: fingerprinting, payload validation, JSON
//! conversion and comparison.

use crate::avro::{AvroJson, AvroSchema};
use crate::error::{PayloadFault, SchemaError};
use crate::fingerprint::Fingerprint;
use crate::json::{JsonSchema, SchemaDocuments};
use crate::limits::{DEFINITION_LEN_MAX, DefinitionOrigin, PayloadLimits};
use crate::primitive;
use crate::protobuf::ProtobufSchema;
use crate::references::References;
use crate::verdict::{Direction, Findings};
use danube_core::schema::CompatibilityLevels;
use danube_core::schema::SchemaType;
use std::fmt;

/// A parsed schema definition that is valid and within the size limits.
pub struct Schema {
    kind: SchemaType,
    fingerprint: Fingerprint,
    body: SchemaBody,
}

enum SchemaBody {
    Avro(Box<AvroSchema>),
    Json(Box<JsonSchema>),
    Protobuf(Box<ProtobufSchema>),
    String,
    Number,
    Bytes,
}

impl Schema {
    /// Parses and validates a new definition. The definition is ignored for the string, number and
    /// bytes types.
    ///
    /// # Errors
    /// Returns a [`SchemaError`] if the definition is invalid, too large or has an unknown
    /// reference.
    pub fn parse(
        kind: SchemaType,
        definition: &[u8],
        references: &dyn References,
    ) -> Result<Schema, SchemaError> {
        Schema::parse_from(DefinitionOrigin::New, kind, definition, references)
    }

    /// Parses a definition that a registry has accepted. Limits that were added after the first
    /// release do not apply, so every stored definition stays readable.
    ///
    /// # Errors
    /// As [`Schema::parse`].
    pub fn parse_stored(
        kind: SchemaType,
        definition: &[u8],
        references: &dyn References,
    ) -> Result<Schema, SchemaError> {
        Schema::parse_from(DefinitionOrigin::Stored, kind, definition, references)
    }

    fn parse_from(
        origin: DefinitionOrigin,
        kind: SchemaType,
        definition: &[u8],
        references: &dyn References,
    ) -> Result<Schema, SchemaError> {
        if definition.len() > DEFINITION_LEN_MAX {
            return Err(SchemaError::TooLarge {
                kind,
                what: "its length in bytes",
                got: definition.len(),
                max: DEFINITION_LEN_MAX,
            });
        }
        let plain = |body, word: &str| (body, Fingerprint::of(word.as_bytes()));
        let (body, fingerprint) = match kind {
            SchemaType::Avro => {
                let avro = AvroSchema::parse(definition, references, origin)?;
                let fingerprint = Fingerprint::of(avro.canonical().as_bytes());
                (SchemaBody::Avro(Box::new(avro)), fingerprint)
            }
            SchemaType::JsonSchema => {
                let json = JsonSchema::parse(definition, references, origin)?;
                let fingerprint = Fingerprint::of(json.canonical().as_bytes());
                (SchemaBody::Json(Box::new(json)), fingerprint)
            }
            SchemaType::Protobuf => {
                let protobuf = ProtobufSchema::parse(definition, references, origin)?;
                let fingerprint = Fingerprint::of(protobuf.canonical());
                (SchemaBody::Protobuf(Box::new(protobuf)), fingerprint)
            }
            SchemaType::String => plain(SchemaBody::String, "string"),
            SchemaType::Number => plain(SchemaBody::Number, "number"),
            SchemaType::Bytes => plain(SchemaBody::Bytes, "bytes"),
        };
        Ok(Schema { kind, fingerprint, body })
    }

    pub fn kind(&self) -> SchemaType {
        self.kind
    }

    /// Returns the hash of the schema's canonical form.
    pub fn fingerprint(&self) -> &Fingerprint {
        &self.fingerprint
    }

    /// Returns the full name of the Protobuf message that payloads are decoded as; `None` for other
    /// schema types.
    pub fn root_message(&self) -> Option<&str> {
        match &self.body {
            SchemaBody::Protobuf(protobuf) => Some(protobuf.root()),
            _ => None,
        }
    }

    /// Returns the descriptor of the root message, if this is a Protobuf schema.
    pub fn protobuf_descriptor(&self) -> Option<&prost_reflect::MessageDescriptor> {
        match &self.body {
            SchemaBody::Protobuf(protobuf) => Some(protobuf.descriptor()),
            _ => None,
        }
    }

    /// Returns the table of types, if this is an Avro schema.
    pub fn avro_types(&self) -> Option<&AvroSchema> {
        match &self.body {
            SchemaBody::Avro(avro) => Some(avro),
            _ => None,
        }
    }

    /// Collects the definition and what it references, if this is a JSON Schema. It fails only with
    /// other `references` than the schema was parsed with.
    pub fn json_documents(
        &self,
        references: &dyn References,
    ) -> Option<Result<SchemaDocuments, SchemaError>> {
        match &self.body {
            SchemaBody::Json(json) => Some(json.documents(references)),
            _ => None,
        }
    }

    /// Returns whether this is an Avro schema with a logical type that has a readable JSON form,
    /// such as a date or decimal.
    pub fn has_logical_types(&self) -> bool {
        matches!(&self.body, SchemaBody::Avro(avro) if avro.has_logical_types())
    }

    /// Validates `payload` against the schema.
    ///
    /// # Errors
    /// Returns up to `limits.faults_max` mismatches. Exceeding one of the `limits` is also an
    /// error.
    pub fn validate(
        &self,
        payload: &[u8],
        limits: &PayloadLimits,
    ) -> Result<(), Vec<PayloadFault>> {
        match &self.body {
            SchemaBody::Avro(avro) => avro.validate(payload, limits).map_err(|fault| vec![fault]),
            SchemaBody::Json(json) => json.validate(payload, limits),
            SchemaBody::Protobuf(protobuf) => {
                protobuf.validate(payload, limits).map_err(|fault| vec![fault])
            }
            SchemaBody::String => primitive::string(payload).map_err(|fault| vec![fault]),
            SchemaBody::Number => primitive::number(payload).map_err(|fault| vec![fault]),
            SchemaBody::Bytes => Ok(()),
        }
    }

    /// Encodes a JSON value as a payload: binary for Avro and Protobuf, JSON text for JSON Schema,
    /// and UTF-8 for a string schema.
    ///
    /// # Errors
    /// Fails if the value does not match the schema, and always for number and bytes schemas, which
    /// have no JSON form.
    pub fn encode(
        &self,
        value: &serde_json::Value,
        limits: &PayloadLimits,
    ) -> Result<Vec<u8>, PayloadFault> {
        self.encode_as(value, AvroJson::Natural, limits)
    }

    /// Encodes a JSON value like [`Schema::encode`], for a client that marks its bytes. A string in
    /// an Avro union then selects `bytes` or a `fixed` only if no other branch accepts it.
    ///
    /// # Errors
    /// Fails if the value does not match the schema.
    pub fn encode_typed(
        &self,
        value: &serde_json::Value,
        limits: &PayloadLimits,
    ) -> Result<Vec<u8>, PayloadFault> {
        match &self.body {
            SchemaBody::Avro(avro) => avro.encode_typed(value, limits),
            _ => self.encode(value, limits),
        }
    }

    /// Encodes a JSON value like [`Schema::encode`], reading Avro values in the given JSON `form`.
    ///
    /// # Errors
    /// Fails if the value does not match the schema.
    pub fn encode_as(
        &self,
        value: &serde_json::Value,
        form: AvroJson,
        limits: &PayloadLimits,
    ) -> Result<Vec<u8>, PayloadFault> {
        match (&self.body, value) {
            (SchemaBody::Avro(avro), _) => avro.encode(value, form, limits),
            (SchemaBody::Protobuf(protobuf), _) => protobuf.encode(value),
            (SchemaBody::Json(_), _) => {
                let text = value.to_string().into_bytes();
                self.validate(&text, limits).map_err(first)?;
                Ok(text)
            }
            (SchemaBody::String, serde_json::Value::String(text)) => Ok(text.clone().into_bytes()),
            _ => Err(PayloadFault::new(
                "",
                format!(
                    "a {} payload cannot be encoded from JSON; provide the raw bytes",
                    self.kind
                ),
            )),
        }
    }

    /// Returns the first value of a valid Avro datum that is outside the range of its logical type,
    /// such as a time of 34 hours. Some readers cannot decode such a payload.
    pub fn first_out_of_range(
        &self,
        payload: &[u8],
        limits: &PayloadLimits,
    ) -> Option<PayloadFault> {
        self.avro_types()?.first_out_of_range(payload, limits)
    }

    /// Decodes a payload to JSON; the inverse of [`Schema::encode`]. An Avro payload must be a bare
    /// datum written with exactly this schema.
    ///
    /// # Errors
    /// Fails if the payload does not match the schema, and always for number and bytes schemas.
    pub fn decode(
        &self,
        payload: &[u8],
        limits: &PayloadLimits,
    ) -> Result<serde_json::Value, PayloadFault> {
        self.decode_as(payload, AvroJson::Natural, limits)
    }

    /// Decodes a payload like [`Schema::decode`], writing Avro values in the given JSON `form`.
    ///
    /// # Errors
    /// Fails if the payload does not match the schema.
    pub fn decode_as(
        &self,
        payload: &[u8],
        form: AvroJson,
        limits: &PayloadLimits,
    ) -> Result<serde_json::Value, PayloadFault> {
        match &self.body {
            SchemaBody::Avro(avro) => avro.decode(None, payload, form, limits),
            SchemaBody::Protobuf(protobuf) => protobuf.decode(payload, limits),
            SchemaBody::Json(_) => {
                self.validate(payload, limits).map_err(first)?;
                serde_json::from_slice(payload)
                    .map_err(|error| PayloadFault::new("", format!("is not JSON: {error}")))
            }
            SchemaBody::String => match std::str::from_utf8(payload) {
                Ok(text) => Ok(text.into()),
                Err(_) => Err(PayloadFault::new("", "is not UTF-8")),
            },
            SchemaBody::Number | SchemaBody::Bytes => {
                Err(PayloadFault::new("", format!("a {} payload has no JSON form", self.kind)))
            }
        }
    }

    /// Decodes a payload to typed JSON, which marks bytes, timestamps, integers beyond 2^53 and
    /// non-finite floats. An Avro container file gives its only record, or else an array.
    ///
    /// # Errors
    /// Those of [`Schema::decode`].
    pub fn decode_typed(
        &self,
        payload: &[u8],
        limits: &PayloadLimits,
    ) -> Result<serde_json::Value, PayloadFault> {
        match &self.body {
            SchemaBody::Avro(avro) => avro.decode_typed(None, payload, limits),
            SchemaBody::Protobuf(protobuf) => protobuf.decode_typed(payload, limits),
            _ => self.decode(payload, limits).map(crate::typed::escape),
        }
    }

    /// Decodes a payload that was written with `writer`, with this schema as the reader's.
    ///
    /// Avro data is resolved as its specification says. Any other payload is decoded as if it had
    /// been written with this schema, so a JSON document is validated and gets no defaults.
    ///
    /// # Errors
    /// Fails if the schemas have different types, or if this schema cannot read the payload.
    pub fn decode_from(
        &self,
        writer: &Schema,
        payload: &[u8],
        form: AvroJson,
        limits: &PayloadLimits,
    ) -> Result<serde_json::Value, PayloadFault> {
        match self.avro_writer(writer)? {
            Some(writer) => writer.decode(self.avro_types(), payload, form, limits),
            None => self.decode_as(payload, form, limits),
        }
    }

    /// Decodes a payload like [`Schema::decode_from`], to the JSON of [`Schema::decode_typed`].
    ///
    /// # Errors
    /// Those of [`Schema::decode_from`].
    pub fn decode_typed_from(
        &self,
        writer: &Schema,
        payload: &[u8],
        limits: &PayloadLimits,
    ) -> Result<serde_json::Value, PayloadFault> {
        match self.avro_writer(writer)? {
            Some(writer) => writer.decode_typed(self.avro_types(), payload, limits),
            None => self.decode_typed(payload, limits),
        }
    }

    /// Returns the types of `writer` if its payloads need Avro's resolution to this schema.
    fn avro_writer<'a>(&self, writer: &'a Schema) -> Result<Option<&'a AvroSchema>, PayloadFault> {
        if writer.kind != self.kind {
            let why =
                format!("was written as {}, which cannot be read as {}", writer.kind, self.kind);
            return Err(PayloadFault::new("", why));
        }
        // A container file has its own writer's schema, so equal versions are resolved too.
        Ok(writer.avro_types())
    }

    /// Records the incompatibilities between this version and `new`, in the direction that
    /// `findings` specifies.
    pub(crate) fn compare(
        &self,
        new: &Schema,
        levels: CompatibilityLevels,
        findings: &mut Findings<'_>,
    ) {
        match (&self.body, &new.body) {
            (SchemaBody::Avro(old), SchemaBody::Avro(new)) => match findings.direction() {
                Direction::NewReadsOld => new.check_can_read(old, findings),
                Direction::OldReadsNew => old.check_can_read(new, findings),
            },
            (SchemaBody::Json(old), SchemaBody::Json(new)) => match findings.direction() {
                Direction::NewReadsOld => new.check_can_read(old, levels.json, findings),
                Direction::OldReadsNew => old.check_can_read(new, levels.json, findings),
            },
            (SchemaBody::Protobuf(old), SchemaBody::Protobuf(new)) => {
                old.compare(new, levels.protobuf, findings);
            }
            _ if self.kind == new.kind => {}
            _ => findings.report_old_new(
                "",
                "schema_type",
                self.kind.as_str(),
                new.kind.as_str(),
                "the schema type of a subject cannot change; register it under another subject",
            ),
        }
    }
}

fn first(faults: Vec<PayloadFault>) -> PayloadFault {
    faults.into_iter().next().unwrap_or_else(|| PayloadFault::new("", "is not valid"))
}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Schema")
            .field("kind", &self.kind)
            .field("fingerprint", &self.fingerprint)
            .finish_non_exhaustive()
    }
}
