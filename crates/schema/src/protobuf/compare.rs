//! Checks two Protobuf schema versions for wire compatibility and, at the JSON level, for
//! compatibility of the JSON encoding.
//!
//! A field number must never change its meaning. Only the rules for labels, required fields and
//! oneofs depend on which version is the reader.

use super::parse::is_message;
use super::{ProtobufEnum, ProtobufField, ProtobufMessage, ProtobufSchema, Reserved, type_keyword};
use crate::verdict::{Direction, Findings};
use danube_core::schema::ProtobufLevel;
use prost_types::field_descriptor_proto::Type;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum recursion depth of the comparison; messages can refer to each other in a chain of any
/// length.
const DEPTH_MAX: usize = 32;

pub(super) fn compare(
    old: &ProtobufSchema,
    new: &ProtobufSchema,
    level: ProtobufLevel,
    findings: &mut Findings<'_>,
) {
    if old.root != new.root {
        findings.report_old_new(
            &new.root,
            "root_message_changed",
            &old.root,
            &new.root,
            "payloads are decoded as another message; keep the first message of the file, or name \
             the old one with a comment `// danube:root=NAME`",
        );
        // Whatever else differs would be noise when the old root is gone altogether.
        if !new.messages.contains_key(&old.root) {
            return;
        }
    }
    let mut walk = ProtobufComparer {
        old,
        new,
        level,
        findings,
        seen: BTreeSet::new(),
        depth: 0,
        deferred: Vec::new(),
    };
    walk.message(&old.root, &old.root);
    for (name, message) in &old.messages {
        if message.imported || message.is_map_entry {
            continue;
        }
        if new.messages.contains_key(name) {
            walk.message(name, name);
        } else {
            let why = "the message was removed; this is safe only if nothing refers to it";
            walk.findings.warn(name, "message_removed", why);
        }
    }
    while let Some((old_name, new_name)) = walk.deferred.pop() {
        walk.message(old_name, new_name);
    }
    for (name, of) in &old.enums {
        if !of.imported && new.enums.contains_key(name) {
            walk.enumeration(name, name);
        }
    }
}

struct ProtobufComparer<'a, 'f> {
    old: &'a ProtobufSchema,
    new: &'a ProtobufSchema,
    level: ProtobufLevel,
    findings: &'a mut Findings<'f>,
    seen: BTreeSet<(&'a str, &'a str)>,
    depth: usize,
    /// Pairs of old and new message types that were reached at the recursion limit [`DEPTH_MAX`].
    /// They are compared later, starting again at depth 0.
    deferred: Vec<(&'a str, &'a str)>,
}

impl<'a> ProtobufComparer<'a, '_> {
    fn message(&mut self, old_name: &'a str, new_name: &'a str) {
        if self.depth >= DEPTH_MAX {
            return self.deferred.push((old_name, new_name));
        }
        if !self.seen.insert((old_name, new_name)) {
            return;
        }
        let (Some(old), Some(new)) =
            (self.old.messages.get(old_name), self.new.messages.get(new_name))
        else {
            return;
        };
        for (number, field) in &old.fields {
            let path = format!("{old_name}.{number}");
            match new.fields.get(number) {
                Some(now) => self.field(field, now, &path),
                None => self.removed(field, *number, new, &path),
            }
        }
        for (number, field) in &new.fields {
            if !old.fields.contains_key(number) {
                self.added(field, *number, old, &format!("{new_name}.{number}"));
            }
        }
        self.oneofs(old, new, old_name);
        self.warn_dropped_reservations(&old.reserved, &new.reserved, old_name);
        self.names(old, new, old_name);
    }

    /// Compares the old and new definitions of one field number.
    fn field(&mut self, old: &'a ProtobufField, new: &'a ProtobufField, path: &str) {
        self.depth += 1;
        self.types(old, new, path);
        self.depth -= 1;
        let (reader, writer) = match self.findings.direction() {
            Direction::NewReadsOld => (new, old),
            Direction::OldReadsNew => (old, new),
        };
        if writer.repeated && !reader.repeated {
            self.findings.report_old_new(
                path,
                "repeated_changed",
                label(old),
                label(new),
                "a reader that expects a single value keeps only one element, or none if the \
                 field is packed; add a new field instead",
            );
        } else if reader.repeated && !writer.repeated {
            let why = "one value is read as a list of one; other readers still expect one value";
            self.findings.warn(path, "repeated_changed", why);
        }
        if reader.required && !writer.required {
            self.findings.report_old_new(
                path,
                "required_changed",
                label(old),
                label(new),
                format!(
                    "the reader requires field `{}`, which the writer may leave out",
                    reader.name
                ),
            );
        }
        if self.level == ProtobufLevel::Json && old.json_name != new.json_name {
            self.findings.report_old_new(
                path,
                "json_name_changed",
                &old.json_name,
                &new.json_name,
                "the JSON encoding identifies fields by name; keep the name, or keep the JSON \
                 name with `json_name`",
            );
        }
    }

    fn types(&mut self, old: &'a ProtobufField, new: &'a ProtobufField, path: &str) {
        let maps = (map_entry(self.old, old), map_entry(self.new, new));
        if let (Some(before), Some(after)) = maps {
            for number in [1, 2] {
                if let (Some(before), Some(after)) =
                    (before.fields.get(&number), after.fields.get(&number))
                {
                    self.plain_types(before, after, path);
                }
            }
            return;
        }
        self.plain_types(old, new, path);
    }

    fn plain_types(&mut self, old: &'a ProtobufField, new: &'a ProtobufField, path: &str) {
        if is_message(old.kind) && old.kind == new.kind {
            if old.type_name == new.type_name {
                self.message(&old.type_name, &new.type_name);
            } else {
                self.findings.report_old_new(
                    path,
                    "message_type_changed",
                    &old.type_name,
                    &new.type_name,
                    "the field now has a different message type; add a new field instead",
                );
            }
            return;
        }
        if old.kind == Type::Enum && new.kind == Type::Enum {
            if old.type_name != new.type_name {
                let why = format!(
                    "enum {} becomes {}; values are encoded as numbers, so each number must have \
                     the same meaning in both",
                    old.type_name, new.type_name
                );
                self.findings.warn(path, "enum_type_changed", why);
            }
            self.enumeration(&old.type_name, &new.type_name);
            return;
        }
        if old.kind == new.kind {
            return;
        }
        match classify_type_change(old.kind, new.kind) {
            TypeChange::Warn(_)
                if self.level == ProtobufLevel::Json
                    && json_class(old.kind) != json_class(new.kind) =>
            {
                self.findings.report_old_new(
                    path,
                    "json_type_changed",
                    type_text(old),
                    type_text(new),
                    "the binary encoding is the same, the JSON encoding is not; add a new field \
                     instead",
                );
            }
            TypeChange::Warn(why) => self.findings.warn(path, "type_widened", why),
            TypeChange::Break(why) => self.findings.report_old_new(
                path,
                "type_changed",
                type_text(old),
                type_text(new),
                format!("field `{}` becomes `{}`: {why}", old.name, new.name),
            ),
        }
    }

    fn removed(&mut self, field: &ProtobufField, number: i32, new: &ProtobufMessage, path: &str) {
        if field.required && self.findings.direction() == Direction::OldReadsNew {
            let why = format!("existing readers require field `{}`", field.name);
            self.findings.report_old_new(path, "required_removed", label(field), "", why);
        }
        if !new.reserved.has_number(number) {
            let why = format!(
                "field `{}` was removed without a reservation; add `reserved {number};` to \
                 prevent reuse of its number",
                field.name
            );
            self.findings.warn(path, "deleted_without_reserve", why);
        }
    }

    fn added(&mut self, field: &ProtobufField, number: i32, old: &ProtobufMessage, path: &str) {
        if old.reserved.has_number(number) {
            self.findings.report_old_new(
                path,
                "reserved_number_used",
                format!("reserved {number}"),
                format!("{} {}", type_text(field), field.name),
                "the number is reserved because an earlier field used it; use a new number",
            );
        }
        if old.reserved.names.contains(&field.name) {
            let why = "the name is reserved because an earlier field used it; use a new name";
            self.report_name_reuse(path, "reserved_name_used", &field.name, why);
        }
        if field.required && self.findings.direction() == Direction::NewReadsOld {
            let why = format!(
                "the new schema requires field `{}`, which existing data lacks; make it optional",
                field.name
            );
            self.findings.report_old_new(path, "required_added", "", label(field), why);
        }
    }

    /// Reports that a reserved name is used again: as an incompatibility if JSON compatibility is
    /// required, and as a warning if only binary wire compatibility is.
    fn report_name_reuse(&mut self, path: &str, rule: &str, name: &str, why: &str) {
        match self.level {
            ProtobufLevel::Json => self.findings.report_old_new(path, rule, name, name, why),
            ProtobufLevel::Wire => self.findings.warn(path, rule, format!("`{name}`: {why}")),
        }
    }

    /// Reports fields that share a oneof in the reader schema but can both be set by the writer.
    fn oneofs(&mut self, old: &ProtobufMessage, new: &ProtobufMessage, name: &str) {
        let (reader, writer) = match self.findings.direction() {
            Direction::NewReadsOld => (new, old),
            Direction::OldReadsNew => (old, new),
        };
        let together = |message: &ProtobufMessage, a: i32, b: i32| {
            let of = |number| message.fields.get(&number).and_then(|field| field.oneof.as_ref());
            of(a).is_some() && of(a) == of(b)
        };
        // For each oneof of the reader: its first field, and the first field that is not in the
        // same oneof as that one in the writer.
        let mut partners: BTreeMap<&String, Vec<i32>> = BTreeMap::new();
        for (second, field) in reader.fields.iter().filter(|(at, _)| writer.fields.contains_key(at))
        {
            let Some(oneof) = &field.oneof else { continue };
            let earlier = partners.entry(oneof).or_default();
            // Report one conflicting field rather than every pair.
            let clash = earlier.iter().copied().find(|first| !together(writer, *first, *second));
            if earlier.is_empty() || earlier.len() == 1 && clash.is_some() {
                earlier.push(*second);
            }
            if let Some(first) = clash {
                let text = |message: &ProtobufMessage| {
                    let of = message.fields.get(second).and_then(|field| field.oneof.as_deref());
                    of.map_or("no oneof".to_owned(), |oneof| format!("oneof {oneof}"))
                };
                self.findings.report_old_new(
                    &format!("{name}.{second}"),
                    "oneof_changed",
                    text(old),
                    text(new),
                    format!(
                        "a reader keeps only one of the fields {first} and {second}, but a \
                         writer may set both; move an existing field only into a new oneof of its \
                         own"
                    ),
                );
            }
        }
    }

    fn warn_dropped_reservations(&mut self, old: &Reserved, new: &Reserved, name: &str) {
        // Ranges may be split and joined between versions.
        let mut sorted = new.ranges.clone();
        sorted.sort_unstable();
        let mut joined: Vec<(i64, i64)> = Vec::new();
        for (low, high) in sorted {
            match joined.last_mut() {
                Some((_, end)) if low <= *end + 1 => *end = high.max(*end),
                _ => joined.push((low, high)),
            }
        }
        let is_lifted = |(low, high): &&(i64, i64)| {
            let before = joined.partition_point(|(start, _)| start <= low);
            joined[..before].last().is_none_or(|(_, end)| end < high)
        };
        for (low, high) in old.ranges.iter().filter(is_lifted) {
            let why = format!(
                "the reservation of {low} to {high} was removed; this registry still enforces \
                 it, but other tools will not"
            );
            self.findings.warn(name, "reservation_lifted", why);
        }
    }

    /// Reports JSON field names that moved to a different field number. Applies only if JSON
    /// compatibility is required.
    fn names(&mut self, old: &ProtobufMessage, new: &ProtobufMessage, name: &str) {
        if self.level != ProtobufLevel::Json {
            return;
        }
        let numbers: BTreeMap<&String, &i32> =
            old.fields.iter().rev().map(|(number, field)| (&field.json_name, number)).collect();
        for (number, field) in &new.fields {
            if let Some(&before) = numbers.get(&field.json_name)
                && before != number
            {
                self.findings.report_old_new(
                    &format!("{name}.{number}"),
                    "json_name_moved",
                    format!("{before}"),
                    format!("{number}"),
                    format!("JSON name `{}` belonged to field number {before}", field.json_name),
                );
            }
        }
    }

    fn enumeration(&mut self, old_name: &'a str, new_name: &'a str) {
        if !self.seen.insert((old_name, new_name)) {
            return;
        }
        let (Some(old), Some(new)) = (self.old.enums.get(old_name), self.new.enums.get(new_name))
        else {
            return;
        };
        for (number, names) in &old.values {
            let path = format!("{old_name}.{number}");
            match new.values.get(number) {
                Some(now) if self.level == ProtobufLevel::Json && !names.is_subset(now) => {
                    self.findings.report_old_new(
                        &path,
                        "enum_name_changed",
                        text(names),
                        text(now),
                        "the JSON encoding identifies enum values by name; keep the old name as \
                         an alias",
                    );
                }
                Some(_) => {}
                None if new.reserved.has_number(*number) => {}
                None => {
                    let why = format!(
                        "value {} was removed without a reservation; add `reserved {number};`",
                        text(names)
                    );
                    self.findings.warn(&path, "deleted_without_reserve", why);
                }
            }
        }
        self.enum_additions(old, new, new_name);
        self.warn_dropped_reservations(&old.reserved, &new.reserved, old_name);
    }

    fn enum_additions(&mut self, old: &ProtobufEnum, new: &ProtobufEnum, name: &str) {
        for (number, names) in &new.values {
            let path = format!("{name}.{number}");
            if old.values.contains_key(number) {
                continue;
            }
            if old.reserved.has_number(*number) {
                self.findings.report_old_new(
                    &path,
                    "reserved_number_used",
                    format!("reserved {number}"),
                    text(names),
                    "the number is reserved because an earlier value used it; use a new number",
                );
            }
            for value in names.intersection(&old.reserved.names) {
                let why = "the name is reserved because an earlier value used it; use a new name";
                self.report_name_reuse(&path, "reserved_name_used", value, why);
            }
        }
    }
}

fn text(names: &BTreeSet<String>) -> String {
    names.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

fn map_entry<'s>(schema: &'s ProtobufSchema, field: &ProtobufField) -> Option<&'s ProtobufMessage> {
    schema.messages.get(&field.type_name).filter(|message| message.is_map_entry)
}

fn type_text(field: &ProtobufField) -> String {
    match field.kind {
        Type::Message | Type::Group | Type::Enum => {
            format!("{} {}", type_keyword(field.kind), field.type_name)
        }
        kind => type_keyword(kind).to_owned(),
    }
}

fn label(field: &ProtobufField) -> String {
    let label = match (field.repeated, field.required) {
        (true, _) => "repeated ",
        (_, true) => "required ",
        _ => "",
    };
    format!("{label}{} {}", type_text(field), field.name)
}

/// Returns the JSON representation of a scalar type. All numeric types share one, because parsers
/// accept integers of any width as numbers or strings.
fn json_class(kind: Type) -> &'static str {
    match kind {
        Type::Bool | Type::Enum | Type::String | Type::Bytes => type_keyword(kind),
        _ => "number",
    }
}

/// The compatibility outcome of changing a field's scalar type, with an explanation.
enum TypeChange {
    Warn(&'static str),
    Break(&'static str),
}

fn classify_type_change(old: Type, new: Type) -> TypeChange {
    let varint = |kind| {
        matches!(
            kind,
            Type::Int32 | Type::Int64 | Type::Uint32 | Type::Uint64 | Type::Bool | Type::Enum
        )
    };
    let group = |kind| match kind {
        Type::Sint32 | Type::Sint64 => 1,
        Type::Fixed32 | Type::Sfixed32 => 2,
        Type::Fixed64 | Type::Sfixed64 => 3,
        _ => 0,
    };
    match (old, new) {
        _ if varint(old) && varint(new) => TypeChange::Warn(
            "both are variable-length integers; values that do not fit the narrower type are \
             truncated",
        ),
        _ if group(old) != 0 && group(old) == group(new) => {
            if group(old) == 1 {
                TypeChange::Warn("values that do not fit the narrower type are truncated")
            } else {
                TypeChange::Warn(
                    "the sign is read differently; values with the highest bit set change",
                )
            }
        }
        (Type::String, Type::Bytes) => {
            TypeChange::Warn("readers of the old schema need the bytes to be UTF-8")
        }
        (Type::Bytes, Type::String) => {
            TypeChange::Break("existing bytes may not be valid UTF-8; add a new field instead")
        }
        _ if varint(old) && matches!(new, Type::Sint32 | Type::Sint64)
            || varint(new) && matches!(old, Type::Sint32 | Type::Sint64) =>
        {
            TypeChange::Break(
                "zigzag and plain integers are read as different numbers; add a new field instead",
            )
        }
        _ => TypeChange::Break("the types are encoded differently; add a new field instead"),
    }
}
