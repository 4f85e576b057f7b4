//! Flattens a JSON Schema into lines that describe one field path each, for compatibility checks.

use super::facts::{Claim, Facts};
use serde_json::Value;
use std::path::Path;

pub fn read(path: &Path) -> Value {
    let text = std::fs::read_to_string(path);
    let text = text.unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
    serde_json::from_str(&text).expect("a JSON Schema is JSON")
}

/// A field in a JSON Schema with one of its possible schemas. A field has several if it uses
/// `anyOf`, `oneOf` or `allOf`.
pub struct Field<'a> {
    /// The property names from the document root to the field. `[]` stands for any item of a list
    /// and `*` for any value of a map.
    pub path: &'a [&'a str],
    pub schema: &'a Value,
    pub is_required: bool,
}

impl Field<'_> {
    pub fn key(&self, name: &str) -> String {
        let steps = self.path.iter().map(|step| match *step {
            "[]" => "[]".to_owned(),
            step => format!(".{step}"),
        });
        format!("{name} {}", steps.collect::<String>()).trim_end().to_owned()
    }
}

/// Records the JSON Schema of an input. Later versions may accept more types and values, but must
/// not require more keys.
pub fn input(facts: &mut Facts, name: &str, root: &Value) {
    visit(root, &mut |field| {
        let key = field.key(name);
        let schema = field.schema;
        facts.add(format!("{key} type"), Claim::at_least(words(&schema["type"])));
        if schema["enum"].is_array() {
            facts.add(format!("{key} values"), Claim::at_least(words(&schema["enum"])));
        }
        if let Some(default) = schema.get("default") {
            facts.add(format!("{key} default"), Claim::equals(default));
        }
        if schema["properties"].is_object() {
            facts.add(format!("{key} requires"), Claim::at_most(words(&schema["required"])));
        }
    });
}

/// Records the JSON Schema of an output. Later versions may add fields, but an existing field must
/// not gain a type or become optional.
pub fn output(facts: &mut Facts, name: &str, root: &Value) {
    visit(root, &mut |field| {
        let absent = (!field.is_required).then(|| "absent".to_owned());
        let types = words(&field.schema["type"]).into_iter().chain(absent);
        facts.add(field.key(name), Claim::at_most(types));
    });
}

/// Calls `visitor` for every field of a JSON Schema, once for each `anyOf`, `oneOf` or `allOf`
/// branch, with `$ref`s resolved.
pub fn visit(root: &Value, visitor: &mut dyn FnMut(&Field<'_>)) {
    descend(root, &Field { path: &[], schema: root, is_required: true }, &[], visitor);
}

/// Visits `field` and its nested fields recursively. `open` holds the `$ref`s that are being
/// expanded, which prevents endless recursion on a recursive type.
fn descend(root: &Value, field: &Field<'_>, open: &[&str], visitor: &mut dyn FnMut(&Field<'_>)) {
    if let Some(reference) = field.schema["$ref"].as_str() {
        let schema = root.pointer(&reference[1..]).expect("references stay in the document");
        if !open.contains(&reference) {
            descend(root, &Field { schema, ..*field }, &[open, &[reference]].concat(), visitor);
        }
        return;
    }
    visitor(field);
    for combinator in ["anyOf", "oneOf", "allOf"] {
        for schema in field.schema[combinator].as_array().into_iter().flatten() {
            descend(root, &Field { schema, ..*field }, open, visitor);
        }
    }
    let required = words(&field.schema["required"]);
    let properties = field.schema["properties"].as_object().into_iter().flatten();
    let named = properties.map(|(name, schema)| (name.as_str(), schema, required.contains(name)));
    let unnamed = [("[]", "items"), ("*", "additionalProperties")]
        .map(|(step, keyword)| (step, &field.schema[keyword], true));
    for (step, schema, is_required) in named.chain(unnamed) {
        if schema.is_object() {
            let path = [field.path, &[step]].concat();
            descend(root, &Field { path: &path, schema, is_required }, open, visitor);
        }
    }
}

/// Converts a JSON value, or each element of a JSON array, to a string. Null gives an empty list.
fn words(value: &Value) -> Vec<String> {
    match value {
        Value::Null => Vec::new(),
        Value::Array(values) => values.iter().flat_map(words).collect(),
        Value::String(text) if !text.is_empty() => vec![text.clone()],
        other => vec![other.to_string()],
    }
}
