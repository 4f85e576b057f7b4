//! Derives column types (a `Shape`) from a JSON Schema.
//!
//! The column types need not cover every valid payload: data that has no fitting column is detected
//! when its row is written.

use super::shape::{Expansion, Field, JSON, Scalar, Shape};
use danube_schema::{SchemaDocuments, SchemaLocation};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of subschemas that are read for one value.
const PARTS_MAX: usize = 256;

const NULL: u8 = 0;
const BOOLEAN: u8 = 1;
const INTEGER: u8 = 2;
const NUMBER: u8 = INTEGER | 4;
const STRING: u8 = 8;
const ARRAY: u8 = 16;
const OBJECT: u8 = 32;
const ANY: u8 = 63;

pub(super) fn shape(documents: &SchemaDocuments) -> Shape {
    of_all(documents, vec![documents.root()], &mut Expansion::new())
}

/// Returns the column type for the JSON values that match all of `schemas`.
fn of_all(
    documents: &SchemaDocuments,
    schemas: Vec<SchemaLocation>,
    expansion: &mut Expansion<Vec<SchemaLocation>>,
) -> Shape {
    let mut parts = Parts { documents, found: Vec::new(), left: PARTS_MAX };
    let types = schemas.into_iter().fold(ANY, |types, schema| types & parts.add(schema));
    let has = |keyword, value: &str| parts.with(keyword).any(|(_, found)| found == value);
    let lacks = |keyword| parts.with(keyword).next().is_none();
    // Collects the subschemas under a keyword. Leaves out `true` and `{}`, which allow anything,
    // and the list form of `items`.
    let below = |keyword| -> Vec<SchemaLocation> {
        let says_something = |of: &Value| of.as_object().is_some_and(|of| !of.is_empty());
        parts.with(keyword).filter(|(_, of)| says_something(of)).map(|(at, _)| at).collect()
    };
    match types {
        BOOLEAN => Shape::Scalar(Scalar::Boolean),
        INTEGER => Shape::Scalar(Scalar::Long),
        NUMBER => Shape::Scalar(Scalar::Double),
        STRING if has("format", "date") => Shape::Scalar(Scalar::Date),
        STRING if has("format", "date-time") => Shape::Scalar(Scalar::Timestamp),
        STRING if has("contentEncoding", "base64") => Shape::Scalar(Scalar::Binary),
        STRING => Shape::Scalar(Scalar::String),
        ARRAY => {
            let items = if lacks("prefixItems") { below("items") } else { Vec::new() };
            expansion
                .nest(items.clone(), 1, |inner| Shape::List(of_all(documents, items, inner).into()))
        }
        OBJECT | ANY if !below("properties").is_empty() => {
            let mut fields = BTreeMap::<&String, BTreeSet<SchemaLocation>>::new();
            for (at, properties) in parts.with("properties") {
                for (name, _) in properties.as_object().into_iter().flatten() {
                    fields.entry(name).or_default().insert(at.child(name));
                }
            }
            expansion.nest(below("properties"), fields.len(), |inner| {
                let fields = fields.into_iter().map(|(name, schemas)| Field {
                    name: name.clone(),
                    shape: of_all(documents, schemas.into_iter().collect(), inner),
                });
                Shape::Struct(fields.collect())
            })
        }
        OBJECT if lacks("patternProperties") && !below("additionalProperties").is_empty() => {
            let values = below("additionalProperties");
            expansion.nest(values.clone(), 2, |inner| {
                Shape::Map(of_all(documents, values, inner).into())
            })
        }
        _ => JSON,
    }
}

/// The subschemas that all apply to one value, unless it is null.
struct Parts<'a> {
    documents: &'a SchemaDocuments,
    found: Vec<(SchemaLocation, &'a Value)>,
    left: usize,
}

impl Parts<'_> {
    /// Adds the subschema at `at` to `found`, along with the subschemas that it applies to the same
    /// value through `$ref`, `allOf`, or an `anyOf` or `oneOf` with one non-null branch. Returns
    /// the JSON types that it allows, as a bit set.
    fn add(&mut self, at: SchemaLocation) -> u8 {
        let Some(schema) = self.documents.value(&at).filter(|_| self.left > 0) else { return ANY };
        self.left -= 1;
        let mut types = schema.get("type").map_or(ANY, named_types);
        // Infer the type from `const` or `enum` only if `type` is absent: the constants of a
        // `number` may all be integers in this schema version, but not in the next.
        if types == ANY {
            types = match (schema.get("const"), schema["enum"].as_array()) {
                (Some(value), _) => type_of(value),
                (_, Some(values)) => values.iter().fold(NULL, |types, of| types | type_of(of)),
                _ => ANY,
            };
        }
        if let Some(target) = schema["$ref"].as_str().and_then(|to| self.documents.resolve(&at, to))
        {
            types &= self.add(target);
        }
        for keyword in ["allOf", "anyOf", "oneOf"] {
            let Some(branches) = schema[keyword].as_array() else { continue };
            let list = at.child(keyword);
            let before = self.found.len();
            let branches = (0..branches.len().min(PARTS_MAX))
                .map(|index| self.add(list.child(&index.to_string())));
            if keyword == "allOf" {
                types = branches.fold(types, |types, branch| types & branch);
                continue;
            }
            let branches: Vec<u8> = branches.filter(|branch| *branch != NULL).collect();
            types &= branches.iter().fold(NULL, |types, branch| types | branch);
            if branches.len() > 1 {
                self.found.truncate(before);
            }
        }
        self.found.push((at, schema));
        types
    }

    fn with(&self, keyword: &'static str) -> impl Iterator<Item = (SchemaLocation, &Value)> {
        self.found.iter().filter_map(move |(at, schema)| {
            schema.get(keyword).map(|value| (at.child(keyword), value))
        })
    }
}

fn named_types(names: &Value) -> u8 {
    if let Value::Array(names) = names {
        return names.iter().fold(NULL, |types, name| types | named_types(name));
    }
    match names.as_str() {
        Some("null") => NULL,
        Some("boolean") => BOOLEAN,
        Some("integer") => INTEGER,
        Some("number") => NUMBER,
        Some("string") => STRING,
        Some("array") => ARRAY,
        Some("object") => OBJECT,
        _ => ANY,
    }
}

fn type_of(value: &Value) -> u8 {
    match value {
        Value::Null => NULL,
        Value::Bool(_) => BOOLEAN,
        Value::Number(number) if number.is_i64() => INTEGER,
        Value::Number(_) => NUMBER,
        Value::String(_) => STRING,
        Value::Array(_) => ARRAY,
        Value::Object(_) => OBJECT,
    }
}
