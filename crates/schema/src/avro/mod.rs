//! Avro 1.12 support: parsing definitions, schema resolution between versions, and payload
//! validation. `encode` and `decode` convert between JSON and Avro binary for clients and tools.
//!
//! Invariant: validation reads a payload once, front to back, and never allocates based on a length
//! or count that the payload declares.

mod container;
mod datum;
mod decode;
mod default;
mod encode;
mod logical;
mod parse;
mod resolve;
mod transcode;

pub use logical::{AvroJson, LogicalType};

use crate::error::{PayloadFault, SchemaError};
use crate::limits::{DefinitionOrigin, PayloadLimits};
use crate::references::References;
use crate::verdict::Findings;

/// Index into the types of an [`AvroSchema`].
pub type TypeId = usize;

/// A parsed Avro schema. All types are in one table and refer to each other by index, which allows
/// recursion.
pub struct AvroSchema {
    types: Vec<AvroType>,
    root: TypeId,
    canonical: String,
}

/// An Avro type together with its logical type annotation.
#[derive(Debug, Clone)]
pub struct AvroType {
    pub kind: AvroKind,
    /// Declared decimal precision and scale, compared during schema resolution.
    decimal: Option<Decimal>,
    /// The logical type, if its values have a readable JSON form such as a date string.
    pub logical: Option<LogicalType>,
}

#[derive(Debug, Clone)]
pub enum AvroKind {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    String,
    Array(TypeId),
    Map(TypeId),
    Union(Vec<TypeId>),
    Record { name: AvroName, fields: Vec<AvroField> },
    Enum { name: AvroName, symbols: Vec<String>, default: Option<String> },
    Fixed { name: AvroName, size: usize },
}

/// The name and aliases of a named Avro type, all qualified with their namespace.
#[derive(Debug, Clone)]
pub struct AvroName {
    full: String,
    aliases: Vec<String>,
}

impl AvroName {
    fn simple(&self) -> &str {
        simple(&self.full)
    }
}

fn simple(full: &str) -> &str {
    full.rsplit('.').next().unwrap_or(full)
}

#[derive(Debug, Clone)]
pub struct AvroField {
    pub name: String,
    aliases: Vec<String>,
    pub of: TypeId,
    pub(crate) default: Option<serde_json::Value>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Decimal {
    pub precision: u64,
    pub scale: u64,
}

impl AvroSchema {
    pub(crate) fn parse(
        definition: &[u8],
        references: &dyn References,
        origin: DefinitionOrigin,
    ) -> Result<AvroSchema, SchemaError> {
        parse::parse(definition, references, origin)
    }

    /// Returns the canonical form: full names, sorted keys and no documentation.
    pub(crate) fn canonical(&self) -> &str {
        &self.canonical
    }

    /// Checks that `self`, as the reader schema, can read everything that `writer` can write.
    pub(crate) fn check_can_read(&self, writer: &AvroSchema, findings: &mut Findings<'_>) {
        resolve::resolve(self, writer, findings);
    }

    /// Validates a payload that is either a bare datum or an object container file.
    pub(crate) fn validate(
        &self,
        payload: &[u8],
        limits: &PayloadLimits,
    ) -> Result<(), PayloadFault> {
        if payload.starts_with(container::MAGIC) {
            // A bare datum can also start with the container magic, so accept either
            // interpretation.
            return container::validate(self, payload, limits)
                .or_else(|fault| datum::validate(self, payload, limits).map_err(|_| fault));
        }
        datum::validate(self, payload, limits)
    }

    /// Encodes a JSON value as one Avro binary datum.
    pub(crate) fn encode(
        &self,
        value: &serde_json::Value,
        form: AvroJson,
        limits: &PayloadLimits,
    ) -> Result<Vec<u8>, PayloadFault> {
        encode::encode(self, value, form, limits)
    }

    /// Encodes a JSON value whose bytes are marked, so that a string in a union is text.
    pub(crate) fn encode_typed(
        &self,
        value: &serde_json::Value,
        limits: &PayloadLimits,
    ) -> Result<Vec<u8>, PayloadFault> {
        encode::encode_typed(self, value, limits)
    }

    /// Decodes one Avro binary datum to a JSON value, resolved to `reader` if that is given.
    pub(crate) fn decode(
        &self,
        reader: Option<&AvroSchema>,
        payload: &[u8],
        form: AvroJson,
        limits: &PayloadLimits,
    ) -> Result<serde_json::Value, PayloadFault> {
        decode::decode(self, reader, payload, form, limits)
    }

    pub(crate) fn decode_typed(
        &self,
        reader: Option<&AvroSchema>,
        payload: &[u8],
        limits: &PayloadLimits,
    ) -> Result<serde_json::Value, PayloadFault> {
        decode::decode_typed(self, reader, payload, limits)
    }

    pub(crate) fn first_out_of_range(
        &self,
        payload: &[u8],
        limits: &PayloadLimits,
    ) -> Option<PayloadFault> {
        self.has_logical_types().then(|| datum::first_out_of_range(self, payload, limits))?
    }

    pub(crate) fn has_logical_types(&self) -> bool {
        self.types.iter().any(|of| of.logical.is_some())
    }

    pub fn root(&self) -> TypeId {
        self.root
    }

    pub fn type_of(&self, id: TypeId) -> &AvroType {
        &self.types[id]
    }

    /// Returns a readable description of a type for error messages.
    fn label(&self, id: TypeId) -> String {
        let of = self.type_of(id);
        match &of.kind {
            AvroKind::Null => "null".into(),
            AvroKind::Boolean => "boolean".into(),
            AvroKind::Int => "int".into(),
            AvroKind::Long => "long".into(),
            AvroKind::Float => "float".into(),
            AvroKind::Double => "double".into(),
            AvroKind::Bytes => match of.decimal {
                Some(decimal) => format!("bytes decimal({}, {})", decimal.precision, decimal.scale),
                None => "bytes".into(),
            },
            AvroKind::String => "string".into(),
            AvroKind::Array(items) => format!("array<{}>", self.short_label(*items)),
            AvroKind::Map(values) => format!("map<{}>", self.short_label(*values)),
            AvroKind::Union(branches) => {
                let mut labels: Vec<String> =
                    branches.iter().take(8).map(|branch| self.short_label(*branch)).collect();
                if branches.len() > 8 {
                    labels.push("…".into());
                }
                format!("[{}]", labels.join(", "))
            }
            AvroKind::Record { name, .. } => format!("record {}", name.full),
            AvroKind::Enum { name, .. } => format!("enum {}", name.full),
            AvroKind::Fixed { name, size } => match of.decimal {
                Some(decimal) => format!(
                    "fixed {}({size}) decimal({}, {})",
                    name.full, decimal.precision, decimal.scale
                ),
                None => format!("fixed {}({size})", name.full),
            },
        }
    }

    /// Returns a type's description without the element types of arrays, maps and unions.
    fn short_label(&self, id: TypeId) -> String {
        match &self.type_of(id).kind {
            AvroKind::Array(_) => "array".into(),
            AvroKind::Map(_) => "map".into(),
            AvroKind::Union(_) => "union".into(),
            _ => self.label(id),
        }
    }
}
