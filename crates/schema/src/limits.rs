//! Limits that keep a hostile definition or payload from stalling a broker.
//!
//! Definition limits are fixed, so that all brokers accept the same schemas. Payload limits are set
//! by the caller.

use crate::error::SchemaError;
use danube_core::schema::SchemaType;

/// Maximum length of a schema definition, in bytes.
pub const DEFINITION_LEN_MAX: usize = 512 * 1024;

/// Maximum bracket nesting depth of a schema definition.
pub const DEFINITION_NESTING_MAX: usize = 100;

/// Maximum number of definitions that one definition may reference, directly or transitively.
pub const REFERENCES_MAX: usize = 64;

/// Maximum total size in bytes of the definitions that one definition references.
pub const REFERENCES_LEN_MAX: usize = 2 * 1024 * 1024;

/// Maximum number of incompatibilities, and of warnings, in a compatibility verdict. A verdict with
/// more is marked as truncated.
pub const FAULTS_MAX: usize = 100;

/// Maximum solver steps for comparing two schemas; beyond it the result is undecided.
pub(crate) const COMPARE_WORK_MAX: u64 = 400_000;

/// Maximum solver steps for checking a schema against all existing versions; remaining comparisons
/// are undecided.
pub(crate) const CHECK_WORK_MAX: u64 = 5 * COMPARE_WORK_MAX;

/// Maximum number of types, keywords or fields in one definition, including its references.
pub(crate) const NODES_MAX: usize = 60_000;

/// Maximum total bytes of the full names and paths in an Avro or Protobuf definition. A long
/// namespace is repeated in every name below it.
pub(crate) const NAMES_LEN_MAX: usize = 16 << 20;

/// Whether a schema definition is new or already registered, which decides the limits that apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DefinitionOrigin {
    /// The definition is being registered or checked, or is embedded in a payload. Every limit
    /// applies.
    New,
    /// The registry has already accepted the definition, possibly before some limit existed.
    Stored,
}

impl DefinitionOrigin {
    /// Fails if `got` exceeds `max` for a new definition. Stored definitions are exempt.
    pub(crate) fn limit(
        self,
        kind: SchemaType,
        what: &'static str,
        got: usize,
        max: usize,
    ) -> Result<(), SchemaError> {
        if self == DefinitionOrigin::New && got > max {
            return Err(SchemaError::TooLarge { kind, what, got, max });
        }
        Ok(())
    }
}

const _: () = assert!(DEFINITION_NESTING_MAX < 128, "serde_json stops at 128 by itself");

/// Resource limits for validating, encoding or decoding one payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PayloadLimits {
    /// Maximum validation steps. A step is one schema constraint applied to one value.
    pub work_max: u64,
    /// Maximum nesting depth of values in the payload.
    pub depth_max: u32,
    /// Maximum size in bytes of an Avro container's data after decompression, and of an encoded
    /// Avro datum.
    pub unpacked_len_max: usize,
    /// Maximum number of mismatches reported for an invalid payload.
    pub faults_max: usize,
}

impl Default for PayloadLimits {
    fn default() -> PayloadLimits {
        PayloadLimits {
            work_max: 20_000_000,
            depth_max: 100,
            unpacked_len_max: 64 * 1024 * 1024,
            faults_max: 10,
        }
    }
}
