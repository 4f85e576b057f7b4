//! Decides whether a producer that is written for one schema can encode its values with another.
//!
//! This differs from compatibility, which is about reading. A reader skips a field that it lacks
//! and follows aliases, but an encoder refuses a value that has an unknown field.

mod avro;
mod protobuf;

use crate::compatibility::check;
use crate::error::truncate;
use crate::schema::Schema;
use danube_core::schema::{Compatibility, CompatibilityLevels};

/// Maximum steps in one comparison, counting pairs of types, fields and symbols.
const STEPS_MAX: usize = 1_000_000;
/// Maximum nesting that a comparison follows.
const DEPTH_MAX: usize = 100;

/// Returns one reason why `new` refuses a value that `old` accepts. Returns `None` if there is no
/// such value, or none is found within the limits.
pub fn refusal_of_values(old: &Schema, new: &Schema) -> Option<String> {
    if old.kind() != new.kind() {
        return Some(format!("the schema type changes from {} to {}", old.kind(), new.kind()));
    }
    let why = if let (Some(old), Some(new)) = (old.avro_types(), new.avro_types()) {
        avro::refusal(old, new)
    } else if let (Some(old), Some(new)) = (old.protobuf_descriptor(), new.protobuf_descriptor()) {
        protobuf::refusal(old, new)
    } else {
        refusal_of_documents(old, new)
    };
    why.map(truncate)
}

/// Compares two schemas whose values are stored as they are, so that writing is like reading.
fn refusal_of_documents(old: &Schema, new: &Schema) -> Option<String> {
    let verdict = check(Compatibility::Backward, CompatibilityLevels::default(), &[(0, old)], new);
    let found = verdict.breaks.into_iter().find(|found| found.rule != "undecided")?;
    Some(match found.witness {
        Some(witness) => format!("`{}` refuses {witness}", found.path),
        None => format!("`{}` accepts fewer values", found.path),
    })
}
