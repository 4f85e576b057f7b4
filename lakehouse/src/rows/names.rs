//! Decides which column holds which field.
//!
//! A column has its field's name, with `_` for each dot, and with the prefix `value_` while that
//! name is taken. Most engines ignore case, so a name is taken in every case. The `doc` of a column
//! with a changed name records its field, so that a later field of that name does not get the
//! column.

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
    /// The position of the field's column.
    Column(usize),
    /// The name for the column that the field still needs.
    New(String),
}

/// Returns a different place for each of `fields`.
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
    // The fields that can keep their names choose first.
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
