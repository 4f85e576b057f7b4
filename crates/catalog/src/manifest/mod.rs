//! Manifests: declarative descriptions of a cluster's desired state.
//!
//! [`read`] parses YAML, [`Manifest::parse`] validates it, and [`plan`] computes the steps to
//! apply. [`drift`] reports later deviations, and [`export`] writes the catalog as a manifest.
//!
//! Dry runs and real runs use the same plan. It is tried on a copy of the catalog, so errors are
//! reported before anything is written.

mod declare;
mod drift;
mod export;
mod incomplete;
mod json_schema;
mod node;
mod plan;
mod read;
mod revert;
#[cfg(test)]
mod tests;

pub use crate::object_fields::{fields, revision};
pub use danube_core::quantity::{duration_ms, lifetime_s, size};
pub use declare::{DeclaredObject, MANIFEST_LEN_MAX, Manifest, PROBLEMS_MAX, SchemaSource};
pub use drift::{Drift, DriftKind, drift, reverted_schemas};
pub use export::export;
pub use json_schema::json_schema;
pub use node::{Node, NodeValue, SourceLocation};
pub use plan::{Action, FieldChange, Plan, PlanItem, PlanOptions, SchemaFacts, candidates, plan};
pub use read::{read, read_settings};

/// A validation error in a manifest, with its location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// File and line; `None` if the problem concerns the whole manifest.
    pub at: Option<SourceLocation>,
    /// The affected entry, such as ``topic `/agents/events` ``; may be empty.
    pub entry: String,
    /// Error message with cause and remedy, in lower case without a final period.
    pub why: String,
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some(at) = &self.at {
            write!(f, "{at}: ")?;
        }
        if !self.entry.is_empty() {
            write!(f, "{}: ", self.entry)?;
        }
        f.write_str(&self.why)
    }
}
