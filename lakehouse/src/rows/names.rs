//! Decides which column holds which field.
//!
//! A column is named after its field, with `_` for each dot. The prefix `value_` is added until the
//! name is unique, ignoring case as most query engines do. A renamed column records its field's
//! name in its `doc`, so that it is not given to a later field that has the column's name.

use super::comment;
use super::fixed::{FIXED, PARTITION_FIELD};
use super::shape::Field;
use iceberg::spec::NestedFieldRef;
use std::collections::{HashMap, HashSet};

const PREFIX: &str = "value_";
/// The columns that engines add to every Iceberg table.
const METADATA: [&str; 7] = [
    "_file",
    "_pos",
    "_deleted",
    "_spec_id",
    "_partition",
    "_row_id",
    "_last_updated_sequence_number",
];

pub(super) enum Place {
    /// The field already has a column, at this index.
    Column(usize),
    /// The field has no column yet, and needs a new one with this name.
    New(String),
}

/// Assigns each of `fields` its own column: one of the existing `columns`, or the name for a new
/// one.
pub(super) fn assign(columns: &[NestedFieldRef], fields: &[Field], is_top: bool) -> Vec<Place> {
    let reserved =
        FIXED.map(|(name, ..)| name).into_iter().chain(METADATA).chain([PARTITION_FIELD]);
    let mut taken: HashSet<String> = reserved.filter(|_| is_top).map(str::to_owned).collect();
    let mut by_doc = HashMap::new();
    let mut by_name = HashMap::new();
    for (at, column) in columns.iter().enumerate().filter(|(_, of)| !taken.contains(&of.name)) {
        match comment::field(column) {
            Some(field) => by_doc.insert(field, at),
            None => by_name.insert(column.name.as_str(), at),
        };
    }
    taken.extend(columns.iter().map(|column| column.name.to_lowercase()));
    taken.insert(String::new());

    let mut claim = |name: &str| match by_name.remove(name) {
        Some(at) => Some(Place::Column(at)),
        None => (!name.contains('.') && taken.insert(name.to_lowercase()))
            .then(|| Place::New(name.to_owned())),
    };
    // First assign the fields that already have a column or need no renaming, so that a renamed
    // field cannot take their names.
    let unchanged: Vec<_> = fields
        .iter()
        .map(|field| by_doc.remove(&*field.name).map(Place::Column).or_else(|| claim(&field.name)))
        .collect();
    let mut rename = |field: &Field| {
        let mut name = field.name.replace('.', "_");
        while !taken.insert(name.to_lowercase()) {
            name.insert_str(0, PREFIX);
        }
        Place::New(name)
    };
    fields
        .iter()
        .zip(unchanged)
        .map(|(field, place)| place.unwrap_or_else(|| rename(field)))
        .collect()
}

/// Returns a column's full name.
pub(super) fn path(parent: Option<&str>, name: &str) -> String {
    parent.map_or_else(|| name.to_owned(), |parent| format!("{parent}.{name}"))
}
