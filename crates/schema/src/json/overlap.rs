//! A cheap test that two JSON Schemas are disjoint: their types differ, their `enum` or `const`
//! values differ, or a required property distinguishes them, as in a tagged union.

use super::node::{Form, Node, TypeSet};
use super::text;
use crate::fingerprint::hash128;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of nodes read to summarize one schema for the disjointness test, and of values or
/// properties kept in the summary.
const OUTLINE_LEN_MAX: usize = 256;

type Targets<'a> = [&'a BTreeMap<u128, Node>];

/// A summary of the constraints that every value of a JSON Schema satisfies, used to prove cheaply
/// that two schemas are disjoint.
struct Outline {
    types: TypeSet,
    /// Hashes of the allowed values, if the schema lists them with `enum` or `const`.
    values: Option<BTreeSet<u128>>,
    required: BTreeSet<String>,
    /// The property constraints (`Form::Props` nodes) that apply to every value of the schema.
    properties: Vec<Node>,
}

/// Cache of the schema summaries used by the disjointness test, by node ID.
#[derive(Default)]
pub(super) struct Outlines(BTreeMap<u128, Arc<Outline>>);

impl Outlines {
    /// Returns a superset of the JSON types that a value matching both `a` and `b` can have.
    pub(super) fn overlap(&mut self, a: &Node, b: &Node, targets: &Targets<'_>) -> TypeSet {
        let a = self.of(a, targets);
        let b = self.of(b, targets);
        let types = shared_types(&a, &b);
        if types.and(TypeSet::OBJECT).is_empty() {
            return types;
        }
        let mut required = a.required.union(&b.required);
        let is_tagged = required.any(|name| {
            let ours = self.property(&a, name, targets);
            let theirs = self.property(&b, name, targets);
            ours.iter().chain(&theirs).any(|outline| outline.types.is_empty())
                || ours.iter().any(|a| theirs.iter().any(|b| shared_types(a, b).is_empty()))
        });
        if is_tagged { types.and(TypeSet::OBJECT.not()) } else { types }
    }

    /// Returns a summary of each subschema that the value of property `name` must match.
    fn property(&mut self, of: &Outline, name: &str, targets: &Targets<'_>) -> Vec<Arc<Outline>> {
        let schemas = of.properties.iter().filter_map(|node| match &node.form {
            Form::Props(props) => {
                props.named(name).or_else(|| props.patterns.is_empty().then_some(&props.rest))
            }
            _ => None,
        });
        schemas.take(4).map(|schema| self.of(schema, targets)).collect()
    }

    fn of(&mut self, node: &Node, targets: &Targets<'_>) -> Arc<Outline> {
        Arc::clone(self.0.entry(node.id).or_insert_with(|| Arc::new(outline(node, targets))))
    }
}

fn shared_types(a: &Outline, b: &Outline) -> TypeSet {
    match (&a.values, &b.values) {
        (Some(ours), Some(theirs)) if ours.is_disjoint(theirs) => TypeSet(0),
        _ => a.types.and(b.types),
    }
}

fn outline(root: &Node, targets: &Targets<'_>) -> Outline {
    let required = BTreeSet::new();
    let properties = Vec::new();
    let mut outline = Outline { types: TypeSet::ALL, values: None, required, properties };
    let mut pending = vec![root];
    for _ in 0..OUTLINE_LEN_MAX {
        let Some(node) = pending.pop() else { break };
        match &node.form {
            Form::False => outline.types = TypeSet(0),
            Form::All(parts) => {
                pending.extend(parts.iter().take(OUTLINE_LEN_MAX).rev().map(|(_, part)| part));
            }
            Form::Ref(key) => pending.extend(targets.iter().find_map(|table| table.get(key))),
            Form::Types(types) => outline.types = outline.types.and(*types),
            Form::Values(values) if values.len() <= OUTLINE_LEN_MAX => {
                let types = values.iter().map(TypeSet::of).fold(TypeSet(0), TypeSet::or);
                outline.types = outline.types.and(types);
                // A large number has two spellings, with and without an exponent.
                if values.iter().all(is_spelled_one_way) {
                    let digests =
                        values.iter().map(|value| hash128(text::sorted(value).as_bytes()));
                    outline.values = Some(digests.collect());
                }
            }
            Form::Required(name) => {
                outline.required.insert(name.clone());
            }
            Form::Props(_) => outline.properties.push(node.clone()),
            _ => {}
        }
    }
    outline
}

fn is_spelled_one_way(value: &serde_json::Value) -> bool {
    value.is_string()
        || value.is_boolean()
        || value.is_null()
        || value.as_i64().is_some_and(|number| i32::try_from(number).is_ok())
}
