//! Tests of the crate's public API: typical schema changes, stored schema pairs, property tests
//! against independent implementations, and hostile input.

mod cases;
mod codec;
mod corpus;
mod editions;
mod expensive;
mod fingerprints;
mod generated;
mod hostile;
mod logical;
mod pairs;
mod payloads;
mod properties;
mod readers;
mod writers;

use danube_schema::{
    Compatibility, CompatibilityLevels, JsonLevel, NoReferences, ProtobufLevel, Schema, SchemaType,
    Verdict, check,
};
use serde_json::Value;
use test_limit as _;

/// Parses a definition, and panics if it is invalid.
pub(crate) fn parse(kind: SchemaType, definition: &str) -> Schema {
    Schema::parse(kind, definition.as_bytes(), &NoReferences)
        .unwrap_or_else(|error| panic!("{definition}\n{error}"))
}

/// Returns the error message for an invalid definition, and panics if it is valid.
pub(crate) fn parse_error(kind: SchemaType, definition: &str) -> String {
    match Schema::parse(kind, definition.as_bytes(), &NoReferences) {
        Ok(_) => panic!("accepted: {definition}"),
        Err(error) => error.to_string(),
    }
}

pub(crate) fn avro(value: &Value) -> Schema {
    parse(SchemaType::Avro, &value.to_string())
}

pub(crate) fn json(value: &Value) -> Schema {
    parse(SchemaType::JsonSchema, &value.to_string())
}

pub(crate) fn proto(text: &str) -> Schema {
    parse(SchemaType::Protobuf, text)
}

pub(crate) const STRICT: CompatibilityLevels =
    CompatibilityLevels { json: JsonLevel::Strict, protobuf: ProtobufLevel::Wire };
pub(crate) const LENIENT: CompatibilityLevels =
    CompatibilityLevels { json: JsonLevel::Lenient, protobuf: ProtobufLevel::Wire };
pub(crate) const JSON_NAMES: CompatibilityLevels =
    CompatibilityLevels { json: JsonLevel::Lenient, protobuf: ProtobufLevel::Json };

pub(crate) fn check_pair(
    mode: Compatibility,
    levels: CompatibilityLevels,
    old: &Schema,
    new: &Schema,
) -> Verdict {
    check(mode, levels, &[(1, old)], new)
}

/// Formats the incompatibilities and warnings of a verdict, one per line.
pub(crate) fn describe(verdict: &Verdict) -> String {
    let breaks = verdict.breaks.iter().map(ToString::to_string);
    let warnings = verdict.warnings.iter().map(|warning| format!("warning: {warning}"));
    breaks.chain(warnings).collect::<Vec<_>>().join("\n")
}
