//! Infers a JSON Schema (draft 7) from sample documents. The schema records only the types seen at
//! each path, the fields seen, and which fields every object had.
//!
//! Invariant: every sample document is valid against the inferred schema.

use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Number of nesting levels that an inferred schema describes; deeper values are unconstrained.
const DEPTH_MAX: u32 = 20;
/// Maximum number of distinct fields listed for an object. An object with more is treated as a map
/// with arbitrary keys.
const FIELDS_MAX: usize = 200;

/// Infers a JSON Schema that accepts all of `documents`.
pub fn infer<'a>(documents: impl IntoIterator<Item = &'a Value>) -> Value {
    let mut shape = InferredShape::default();
    documents.into_iter().for_each(|document| shape.observe(document, DEPTH_MAX));
    let mut schema = shape.schema();
    schema.insert("$schema".to_owned(), json!("http://json-schema.org/draft-07/schema#"));
    Value::Object(schema)
}

/// Summary of the values seen at one path of the sample documents.
#[derive(Debug, Default)]
struct InferredShape {
    types: BTreeSet<&'static str>,
    /// Number of values at this path that were objects.
    objects: u64,
    /// For each field name, the number of objects that had the field and the shape of its values.
    fields: BTreeMap<String, (u64, InferredShape)>,
    /// Shape of the array items seen at this path.
    items: Option<Box<InferredShape>>,
}

impl InferredShape {
    fn observe(&mut self, value: &Value, depth: u32) {
        self.types.insert(match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(number) if number.is_f64() => "number",
            Value::Number(_) => "integer",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        });
        let Some(deeper) = depth.checked_sub(1) else { return };
        match value {
            Value::Array(items) => {
                let shape = self.items.get_or_insert_default();
                items.iter().for_each(|item| shape.observe(item, deeper));
            }
            Value::Object(fields) => {
                self.objects += 1;
                for (name, value) in fields {
                    // One field over the limit is enough to mark the object as a map.
                    if self.fields.len() > FIELDS_MAX && !self.fields.contains_key(name) {
                        continue;
                    }
                    let (count, shape) = self.fields.entry(name.clone()).or_default();
                    *count += 1;
                    shape.observe(value, deeper);
                }
            }
            _ => {}
        }
    }

    fn schema(&self) -> Map<String, Value> {
        let mut schema = Map::new();
        // Every integer is a number.
        let is_listed = |name: &&&str| **name != "integer" || !self.types.contains("number");
        let types: Vec<&str> = self.types.iter().filter(is_listed).copied().collect();
        match &types[..] {
            [] => {}
            [one] => drop(schema.insert("type".to_owned(), json!(one))),
            several => drop(schema.insert("type".to_owned(), json!(several))),
        }
        if let Some(items) = self.items.as_ref().filter(|items| !items.types.is_empty()) {
            schema.insert("items".to_owned(), Value::Object(items.schema()));
        }
        if !self.fields.is_empty() && self.fields.len() <= FIELDS_MAX {
            let fields = self.fields.iter();
            let properties = fields
                .clone()
                .map(|(name, (_, shape))| (name.clone(), Value::Object(shape.schema())));
            schema.insert("properties".to_owned(), Value::Object(properties.collect()));
            let required = fields.filter(|(_, (count, _))| *count == self.objects);
            let required: Vec<&String> = required.map(|(name, _)| name).collect();
            if !required.is_empty() {
                schema.insert("required".to_owned(), json!(required));
            }
        }
        schema
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NoReferences, PayloadLimits, Schema, SchemaType};
    use proptest::prelude::*;

    #[test]
    fn common_fields_are_required_and_mixed_types_are_listed() {
        let documents = [
            json!({"id": 1, "tags": ["a"], "price": 2, "who": {"name": "ann"}}),
            json!({"id": "2", "tags": [], "price": 2.5, "who": {"name": "bob", "age": 7}}),
            json!({"id": 3, "tags": null, "price": 1, "who": {"name": null}, "extra": true}),
        ];
        let expected = json!({
            "$schema": "http://json-schema.org/draft-07/schema#",
            "type": "object",
            "required": ["id", "price", "tags", "who"],
            "properties": {
                "extra": {"type": "boolean"},
                "id": {"type": ["integer", "string"]},
                "price": {"type": "number"},
                "tags": {"type": ["array", "null"], "items": {"type": "string"}},
                "who": {
                    "type": "object",
                    "required": ["name"],
                    "properties": {
                        "age": {"type": "integer"},
                        "name": {"type": ["null", "string"]},
                    },
                },
            },
        });
        assert_eq!(infer(&documents), expected);
        assert_eq!(infer(&[]), json!({"$schema": "http://json-schema.org/draft-07/schema#"}));
    }

    #[test]
    fn map_keys_and_deep_nesting_are_not_described() {
        let table: Map<String, Value> =
            (0..=FIELDS_MAX).map(|key| (format!("user-{key}"), json!(1))).collect();
        let schema = infer(&[Value::Object(table)]);
        assert_eq!((schema["type"].as_str(), schema.get("properties")), (Some("object"), None));
        let deep = (0..100).fold(json!(1), |inner, _| json!([inner]));
        let text = infer(&[deep]).to_string();
        assert_eq!(text.matches("items").count(), DEPTH_MAX as usize);
    }

    fn document() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<f64>().prop_map(Value::from),
            ".{0,3}".prop_map(Value::from),
        ];
        leaf.prop_recursive(4, 24, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::btree_map("[a-c$]{1,2}", inner, 0..4)
                    .prop_map(|fields| Value::Object(fields.into_iter().collect())),
            ]
        })
    }

    proptest! {
        #[test]
        fn every_document_fits(documents in prop::collection::vec(document(), 0..5)) {
            let text = infer(&documents).to_string();
            let schema = Schema::parse(SchemaType::JsonSchema, text.as_bytes(), &NoReferences);
            let schema = schema.expect("it can be registered");
            for document in &documents {
                let payload = document.to_string();
                let fits = schema.validate(payload.as_bytes(), &PayloadLimits::default());
                prop_assert!(fits.is_ok(), "{payload} does not fit {text}: {fits:?}");
            }
        }
    }
}
