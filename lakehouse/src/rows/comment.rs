//! Reads and writes the `doc` string of an Iceberg column. It records the name of the message
//! field, if that differs from the column's name, and whether the column holds JSON text.
//!
//! Iceberg stores no `doc` for the items of a list or the values of a map, so the nearest named
//! column records it for them.

use super::shape::Field;
use iceberg::spec::NestedField;

const PLAIN: &str = "Danube";
const JSON: &str = "Danube JSON";
const FIELD: &str = " field: ";

/// Returns the `doc` for a new column with this name.
pub(super) fn new(field: &Field, column: &str) -> Option<String> {
    let is_json = field.shape.holds_json();
    if field.name == column {
        return is_json.then(|| JSON.to_owned());
    }
    Some([if is_json { JSON } else { PLAIN }, FIELD, &field.name].concat())
}

/// Returns the name of the message field that a column holds, if it differs from the column's name.
pub(super) fn field(column: &NestedField) -> Option<&str> {
    let (kind, name) = column.doc.as_deref()?.split_once(FIELD)?;
    [PLAIN, JSON].contains(&kind).then_some(name)
}

pub(super) fn is_json(column: &NestedField) -> bool {
    column.doc.as_deref().is_some_and(|doc| doc.starts_with(JSON))
}
