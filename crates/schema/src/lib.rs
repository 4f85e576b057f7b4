//! Schema parsing, fingerprints, compatibility checks and payload validation for Avro, JSON Schema,
//! Protobuf, strings, numbers and bytes, plus JSON Schema inference. Subjects, versions and
//! authorization belong to the schema registry. `docs/schemas.md` describes the rules for users.
//!
//! Invariant: every result depends only on the arguments and takes bounded work, even for hostile
//! input. Nothing is fetched: references resolve through [`References`] or are errors.

mod avro;
mod compatibility;
mod error;
mod fingerprint;
pub mod fuzzing;
mod infer;
mod json;
mod limits;
mod primitive;
mod protobuf;
mod references;
mod schema;
mod typed;
mod utf16;
mod verdict;
mod writers;

pub use avro::{AvroJson, AvroKind, AvroSchema, LogicalType};
pub use compatibility::check;
pub use danube_core::schema::{
    Compatibility, CompatibilityLevels, JsonLevel, ProtobufLevel, SchemaType,
};
pub use error::{PayloadFault, SchemaError};
pub use fingerprint::Fingerprint;
pub use infer::infer;
pub use json::{SchemaDocuments, SchemaLocation};
pub use limits::{
    DEFINITION_LEN_MAX, DEFINITION_NESTING_MAX, FAULTS_MAX, PayloadLimits, REFERENCES_LEN_MAX,
    REFERENCES_MAX,
};
pub use references::{NoReferences, References};
pub use schema::Schema;
pub use utf16::utf16_to_utf8;
pub use verdict::{Break, Direction, Verdict, Warning};
pub use writers::refusal_of_values;

#[cfg(test)]
use test_limit as _;
