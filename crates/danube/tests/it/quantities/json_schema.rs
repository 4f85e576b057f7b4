//! Walks the fields of a JSON Schema.

use serde_json::Value;

/// A field in a JSON Schema with one of its possible schemas. A field has several if it uses
/// `anyOf`, `oneOf` or `allOf`.
pub struct Field<'a> {
    /// The property names from the document root to the field. `[]` stands for any item of a list
    /// and `*` for any value of a map.
    pub path: &'a [&'a str],
    pub schema: &'a Value,
}

/// Calls `visitor` for every field of a JSON Schema, once for each `anyOf`, `oneOf` or `allOf`
/// branch, with `$ref`s resolved.
pub fn visit(root: &Value, visitor: &mut dyn FnMut(&Field<'_>)) {
    descend(root, &Field { path: &[], schema: root }, &[], visitor);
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
    let properties = field.schema["properties"].as_object().into_iter().flatten();
    let named = properties.map(|(name, schema)| (name.as_str(), schema));
    let unnamed = [("[]", &field.schema["items"]), ("*", &field.schema["additionalProperties"])];
    for (step, schema) in named.chain(unnamed) {
        if schema.is_object() {
            let path = [field.path, &[step]].concat();
            descend(root, &Field { path: &path, schema }, open, visitor);
        }
    }
}
