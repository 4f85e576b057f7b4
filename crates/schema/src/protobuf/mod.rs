//! Protobuf support: parsing `.proto` definitions, compatibility between versions, and payload
//! validation.
//!
//! A payload is decoded as the *root* message: the one named by a `// danube:root=NAME` comment, or
//! else the first in the file. Fields are identified by number and messages by full name, never by
//! position.

mod codec;
mod compare;
mod editions;
mod fields;
mod parse;
mod payload;
mod tokens;

use crate::error::{PayloadFault, SchemaError};
use crate::limits::{DefinitionOrigin, PayloadLimits};
use crate::references::References;
use crate::verdict::Findings;
use danube_core::schema::ProtobufLevel;
use prost_types::field_descriptor_proto::Type;
use std::collections::{BTreeMap, BTreeSet};

/// A parsed Protobuf definition, including its imports.
pub(crate) struct ProtobufSchema {
    messages: BTreeMap<String, ProtobufMessage>,
    enums: BTreeMap<String, ProtobufEnum>,
    root: String,
    canonical: Vec<u8>,
    /// Descriptor of the root message, used to convert to and from JSON.
    descriptor: prost_reflect::MessageDescriptor,
}

#[derive(Default)]
struct ProtobufMessage {
    fields: BTreeMap<i32, ProtobufField>,
    /// Field numbers of the message's required fields.
    required: BTreeSet<i32>,
    reserved: Reserved,
    is_map_entry: bool,
    /// Whether the message comes from an import. Imported messages are compared only where a field
    /// refers to them.
    imported: bool,
}

struct ProtobufField {
    name: String,
    json_name: String,
    kind: Type,
    /// Full name of the field's message or enum type; empty for scalars.
    type_name: String,
    repeated: bool,
    required: bool,
    /// Name of the oneof that contains the field, excluding the synthetic oneofs of proto3
    /// `optional`.
    oneof: Option<String>,
}

#[derive(Default)]
struct ProtobufEnum {
    values: BTreeMap<i32, BTreeSet<String>>,
    reserved: Reserved,
    imported: bool,
}

/// The `reserved` number ranges (inclusive) and names of a Protobuf message or enum.
#[derive(Default)]
struct Reserved {
    ranges: Vec<(i64, i64)>,
    names: BTreeSet<String>,
}

impl Reserved {
    fn has_number(&self, number: i32) -> bool {
        self.ranges.iter().any(|(low, high)| (*low..=*high).contains(&i64::from(number)))
    }
}

impl ProtobufSchema {
    pub(crate) fn parse(
        definition: &[u8],
        references: &dyn References,
        origin: DefinitionOrigin,
    ) -> Result<ProtobufSchema, SchemaError> {
        parse::parse(definition, references, origin)
    }

    /// Returns the canonical form: the root message name and the sorted descriptors, without
    /// comments.
    pub(crate) fn canonical(&self) -> &[u8] {
        &self.canonical
    }

    /// Returns the full name of the message that payloads are decoded as.
    pub(crate) fn root(&self) -> &str {
        &self.root
    }

    pub(crate) fn descriptor(&self) -> &prost_reflect::MessageDescriptor {
        &self.descriptor
    }

    pub(crate) fn compare(
        &self,
        new: &ProtobufSchema,
        level: ProtobufLevel,
        findings: &mut Findings<'_>,
    ) {
        compare::compare(self, new, level, findings);
    }

    /// Encodes a JSON value as the schema's root message.
    pub(crate) fn encode(&self, value: &serde_json::Value) -> Result<Vec<u8>, PayloadFault> {
        codec::encode(self, value)
    }

    pub(crate) fn decode_typed(
        &self,
        payload: &[u8],
        limits: &PayloadLimits,
    ) -> Result<serde_json::Value, PayloadFault> {
        let message = codec::read(self, payload, limits)?;
        fields::Converter { values_left: limits.work_max }.message(&message)
    }

    /// Decodes a payload as the schema's root message and returns it as JSON.
    pub(crate) fn decode(
        &self,
        payload: &[u8],
        limits: &PayloadLimits,
    ) -> Result<serde_json::Value, PayloadFault> {
        codec::decode(self, payload, limits)
    }

    pub(crate) fn validate(
        &self,
        payload: &[u8],
        limits: &PayloadLimits,
    ) -> Result<(), PayloadFault> {
        payload::validate(self, payload, limits)
    }
}

/// Returns the `.proto` keyword for a field type.
fn type_keyword(kind: Type) -> &'static str {
    match kind {
        Type::Double => "double",
        Type::Float => "float",
        Type::Int64 => "int64",
        Type::Uint64 => "uint64",
        Type::Int32 => "int32",
        Type::Fixed64 => "fixed64",
        Type::Fixed32 => "fixed32",
        Type::Bool => "bool",
        Type::String => "string",
        Type::Group => "group",
        Type::Message => "message",
        Type::Bytes => "bytes",
        Type::Uint32 => "uint32",
        Type::Enum => "enum",
        Type::Sfixed32 => "sfixed32",
        Type::Sfixed64 => "sfixed64",
        Type::Sint32 => "sint32",
        Type::Sint64 => "sint64",
    }
}
