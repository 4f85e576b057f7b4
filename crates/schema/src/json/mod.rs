//! JSON Schema support: parsing definitions, compatibility as set inclusion, and payload
//! validation.
//!
//! ```text
//! text ─▶ documents ─▶ compile ─▶ constraint nodes ─▶ solve ─▶ explain
//!             └─▶ jsonschema::Validator: validates payloads, confirms witnesses
//! ```
//!
//! `solve` searches for a witness, a value that is valid for the writer schema but not the reader
//! schema. `explain` reports which keywords it violates.
//!
//! Invariant: compatibility is reported only when proved, and incompatibility only with a confirmed
//! witness. Anything else is rejected as undecided, with a reason.

mod canonical;
mod compile;
mod cost;
mod cycles;
mod documents;
mod eval;
mod explain;
mod node;
mod overlap;
mod pattern;
mod ratio;
mod regular;
mod solve;
pub(crate) mod text;
mod validator;

pub use documents::{SchemaDocuments, SchemaLocation};

use crate::error::{PayloadFault, SchemaError};
use crate::limits::{DefinitionOrigin, PayloadLimits};
use crate::references::References;
use crate::verdict::Findings;
use danube_core::schema::JsonLevel;
use danube_core::schema::SchemaType;
use documents::Draft;
use node::Node;
use serde_json::Value;
use std::collections::BTreeMap;

/// A parsed and compiled JSON Schema.
pub(crate) struct JsonSchema {
    definition: Value,
    draft: Draft,
    canonical: String,
    root: Node,
    /// The compiled targets of recursive `$ref`s, by their content hash.
    targets: BTreeMap<u128, Node>,
    /// Upper bound on the validation steps per JSON value; `None` if the schema is recursive or has
    /// a backtracking pattern.
    weight: Option<u64>,
    validator: jsonschema::Validator,
}

impl JsonSchema {
    pub(crate) fn parse(
        definition: &[u8],
        references: &dyn References,
        origin: DefinitionOrigin,
    ) -> Result<JsonSchema, SchemaError> {
        let value = text::parse(SchemaType::JsonSchema, definition)?;
        let documents = documents::SchemaDocuments::gather(&value, references, origin)?;
        let canonical = canonical::canonical(&value, &documents);
        let salt = crate::fingerprint::hash128(canonical.as_bytes());
        let mut patterns = pattern::PatternCache::new(origin);
        let compiled = compile::compile(&documents, salt, origin, &mut patterns)?;
        let validator = validator::build(&value, &documents, patterns)?;
        let weight = cost::weight(&compiled.root);
        Ok(JsonSchema {
            definition: value,
            draft: documents.draft(),
            canonical,
            root: compiled.root,
            targets: compiled.targets,
            weight,
            validator,
        })
    }

    /// Returns the canonical form: sorted keys and no documentation, followed by the referenced
    /// documents.
    pub(crate) fn canonical(&self) -> &str {
        &self.canonical
    }

    pub(crate) fn documents(
        &self,
        references: &dyn References,
    ) -> Result<SchemaDocuments, SchemaError> {
        SchemaDocuments::gather(&self.definition, references, DefinitionOrigin::Stored)
    }

    /// Checks that everything valid under `writer` is valid under `self`.
    pub(crate) fn check_can_read(
        &self,
        writer: &JsonSchema,
        level: JsonLevel,
        findings: &mut Findings<'_>,
    ) {
        if self.draft == Draft::Draft4 && writer.draft != Draft::Draft4 {
            findings.warn(
                "#/$schema",
                "draft_04_integer",
                "a draft-04 reader refuses `1.0` where it expects an integer, and later drafts \
                 allow it; write integers without a decimal point",
            );
        }
        explain::check_can_read(self, writer, level, findings);
    }

    pub(crate) fn validate(
        &self,
        payload: &[u8],
        limits: &PayloadLimits,
    ) -> Result<(), Vec<PayloadFault>> {
        let single_fault = |why: String| Err(vec![PayloadFault::new("", why)]);
        if text::is_nested_deeper(payload, limits.depth_max as usize) {
            return single_fault(format!("is nested deeper than {}", limits.depth_max));
        }
        let value: Value = match serde_json::from_slice(payload) {
            Ok(value) => value,
            Err(error) => return single_fault(format!("is not JSON: {error}")),
        };
        let bound = self.weight.and_then(|weight| weight.checked_mul(payload.len() as u64));
        if bound.is_none_or(|bound| bound > limits.work_max)
            && !cost::is_within_budget(self, &value, limits.work_max)
        {
            return single_fault("takes more work to check than the limit allows".into());
        }
        if self.validator.is_valid(&value) {
            return Ok(());
        }
        let faults: Vec<PayloadFault> = self
            .validator
            .iter_errors(&value)
            .take(limits.faults_max.max(1))
            .map(|error| {
                let why: String = error.to_string().chars().take(300).collect();
                PayloadFault::new(
                    error.instance_path().as_str(),
                    format!("{why} (rule {})", error.schema_path().as_str()),
                )
            })
            .collect();
        if faults.is_empty() { single_fault("is not valid".into()) } else { Err(faults) }
    }

    fn accepts(&self, value: &Value) -> bool {
        cost::is_within_budget(self, value, PayloadLimits::default().work_max)
            && self.validator.is_valid(value)
    }
}
