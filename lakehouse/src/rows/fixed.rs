//! Defines and checks the fixed columns that every exported table has: message metadata, the raw
//! payload and the decoding error.

use super::scalars::TIMESTAMPS;
use iceberg::spec::{NestedField, PrimitiveType, Schema, Type};

/// The column by whose day a table is partitioned.
pub const PUBLISH_TIME: &str = "publish_time";
/// The name of the partition field, which no column may have.
pub const PARTITION_FIELD: &str = "publish_time_day";

/// The columns that every exported table has, each as its name, its type and whether it is
/// required.
pub(super) const FIXED: [(&str, PrimitiveType, bool); 10] = [
    ("topic", PrimitiveType::String, true),
    ("offset", PrimitiveType::Long, true),
    (PUBLISH_TIME, PrimitiveType::Timestamptz, false),
    ("producer_name", PrimitiveType::String, true),
    ("routing_key", PrimitiveType::String, false),
    ("schema_id", PrimitiveType::Long, false),
    ("schema_version", PrimitiveType::Long, false),
    ("attributes_json", PrimitiveType::String, false),
    ("payload", PrimitiveType::Binary, false),
    ("error", PrimitiveType::String, false),
];

/// Why a table cannot take the rows. It names each column at fault.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("; "))]
pub struct Conflict(pub(super) Vec<String>);

/// Returns the schema of a new table.
pub fn fixed_schema() -> Schema {
    let fields = FIXED.into_iter().zip(1..).map(|((name, of, is_required), id)| {
        NestedField::new(id, name, Type::Primitive(of), is_required).into()
    });
    Schema::builder().with_fields(fields).build().expect("the fixed columns are distinct")
}

/// Checks that a table has the fixed columns, and requires no value that a row may lack.
pub fn check(table: &Schema) -> Result<(), Conflict> {
    let mut conflicts = Vec::new();
    for (name, of, _) in &FIXED {
        match table.as_struct().field_by_name(name).map(|column| &column.field_type) {
            None => conflicts.push(format!("column `{name}` ({of}) is missing")),
            Some(found) if found.as_primitive_type() != Some(of) => {
                conflicts.push(format!("column `{name}` is {found}, but must be {of}"));
            }
            Some(_) => {}
        }
    }
    for column in table.as_struct().fields().iter().filter(|column| column.required) {
        if !FIXED.iter().any(|(name, _, is_required)| *is_required && *name == column.name) {
            conflicts.push(format!("column `{}` is required, but must be optional", column.name));
        }
    }
    if conflicts.is_empty() { Ok(()) } else { Err(Conflict(conflicts)) }
}

/// Converts a publish time from milliseconds to microseconds. Returns `None` for a time after the
/// year 9999, which is possible because producers set the time.
pub(super) fn micros(publish_time_ms: u64) -> Option<i64> {
    i64::try_from(publish_time_ms).ok()?.checked_mul(1000).filter(|at| TIMESTAMPS.contains(at))
}
