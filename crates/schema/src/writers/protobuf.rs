//! Checks that one Protobuf message can encode every value of another. A value names its fields and
//! enum values, so numbers do not matter.

use super::STEPS_MAX;
use prost_reflect::{Cardinality, FieldDescriptor, Kind, MessageDescriptor};
use std::collections::BTreeSet;

pub(super) fn refusal(old: &MessageDescriptor, new: &MessageDescriptor) -> Option<String> {
    let mut pending = vec![(old.clone(), new.clone())];
    let mut seen = BTreeSet::new();
    let mut steps = 0;
    while let Some((old, new)) = pending.pop() {
        if !seen.insert((old.full_name().to_owned(), new.full_name().to_owned())) {
            continue;
        }
        steps += new.fields().len();
        if let Some(field) = new.fields().find(|field| is_newly_required(field, &old)) {
            return Some(format!("field `{}` must now be given", field.name()));
        }
        for old_field in old.fields() {
            steps += 1 + old_field.kind().as_enum().map_or(0, |found| found.values().len());
            if steps > STEPS_MAX {
                return None;
            }
            let name = old_field.name();
            let Some(new_field) = new.get_field_by_name(name) else {
                return Some(format!("field `{name}` is removed or renamed"));
            };
            if let Some(why) = refusal_of_field(&old_field, &new_field) {
                return Some(format!("field `{name}` {why}"));
            }
            if let (Kind::Message(old), Kind::Message(new)) = (old_field.kind(), new_field.kind()) {
                pending.push((old, new));
            }
        }
    }
    None
}

fn is_newly_required(field: &FieldDescriptor, old: &MessageDescriptor) -> bool {
    let is_required = |field: &FieldDescriptor| field.cardinality() == Cardinality::Required;
    is_required(field) && !old.get_field_by_name(field.name()).is_some_and(|old| is_required(&old))
}

/// Compares two fields, without the fields of their message types.
fn refusal_of_field(old: &FieldDescriptor, new: &FieldDescriptor) -> Option<String> {
    let has_same_shape = old.is_list() == new.is_list() && old.is_map() == new.is_map();
    match (old.kind(), new.kind()) {
        (Kind::Message(_), Kind::Message(_)) if has_same_shape => None,
        (Kind::Enum(old), Kind::Enum(new)) if has_same_shape => {
            let lost = old.values().find(|value| new.get_value_by_name(value.name()).is_none())?;
            Some(format!("can no longer be `{}`", lost.name()))
        }
        (old, new) if has_same_shape && scalar_fits(&old, &new) => None,
        _ => Some("has another type".to_owned()),
    }
}

fn scalar_fits(old: &Kind, new: &Kind) -> bool {
    use Kind::{
        Double, Fixed32, Fixed64, Float, Int32, Int64, Sfixed32, Sfixed64, Sint32, Sint64, Uint32,
        Uint64,
    };
    let is_i32 = matches!(old, Int32 | Sint32 | Sfixed32);
    let is_u32 = matches!(old, Uint32 | Fixed32);
    let is_i64 = matches!(old, Int64 | Sint64 | Sfixed64);
    let is_u64 = matches!(old, Uint64 | Fixed64);
    match new {
        Int32 | Sint32 | Sfixed32 => is_i32,
        Uint32 | Fixed32 => is_u32,
        Int64 | Sint64 | Sfixed64 => is_i32 || is_u32 || is_i64,
        Uint64 | Fixed64 => is_u32 || is_u64,
        Float | Double => is_i32 || is_u32 || is_i64 || is_u64 || matches!(old, Float | Double),
        _ => old == new,
    }
}
