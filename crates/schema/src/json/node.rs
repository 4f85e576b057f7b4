//! The constraint nodes that JSON Schemas are compiled to. Each node denotes a set of JSON values.
//!
//! A keyword becomes a literal that constrains one JSON type and accepts all others, so a schema is
//! the intersection of its literals and a negated literal fixes the value's type. Nodes are
//! identified by a content hash, so parts shared by two versions compare equal at no cost.

use super::pattern::Pattern;
use super::ratio::Ratio;
use super::text;
use crate::fingerprint::hash128;
use serde_json::Value;
use std::fmt::Write;
use std::sync::Arc;

/// A compiled JSON Schema constraint. Cheap to clone; nodes with equal content have equal IDs.
pub(crate) type Node = Arc<NodeBody>;

pub(crate) struct NodeBody {
    pub(crate) id: u128,
    pub(crate) form: Form,
}

pub(crate) enum Form {
    True,
    False,
    /// A constraint that requires all of its parts to match. Each part has its relative keyword
    /// location, such as `/allOf/0`.
    All(Vec<(String, Node)>),
    Any(Vec<Node>),
    One(Vec<Node>),
    Not(Node),
    /// A `$ref` to a recursive target, keyed by a hash of the target's content (see `cycles`).
    Ref(u128),
    Types(TypeSet),
    /// The values allowed by `enum` or `const`, sorted by their JSON text.
    Values(Vec<Value>),
    Min {
        at: Ratio,
        exclusive: bool,
    },
    Max {
        at: Ratio,
        exclusive: bool,
    },
    MultipleOf(Ratio),
    MinLength(u64),
    MaxLength(u64),
    Pattern(Pattern),
    MinItems(u64),
    MaxItems(u64),
    Unique,
    Items {
        prefix: Vec<Node>,
        rest: Node,
    },
    Contains {
        of: Node,
        min: u64,
        max: Option<u64>,
    },
    MinProps(u64),
    MaxProps(u64),
    Required(String),
    Props(PropertySchemas),
    Names(Node),
    /// `unevaluatedProperties: inner`. `model` is an equivalent node, given the sibling keywords.
    Unevaluated {
        model: Node,
        inner: Node,
    },
    /// A JSON Schema keyword that the compatibility solver cannot reason about. Two identical ones
    /// compare equal; any other comparison is undecided.
    Opaque {
        keyword: String,
        inner: Vec<Node>,
        children: bool,
    },
}

/// The `properties`, `patternProperties` and `additionalProperties` of one schema, which are
/// evaluated together.
pub(crate) struct PropertySchemas {
    /// The schemas under `properties`, sorted by property name.
    pub(crate) named: Vec<(String, Node)>,
    pub(crate) patterns: Vec<(Pattern, Node)>,
    pub(crate) rest: Node,
}

impl PropertySchemas {
    pub(crate) fn named(&self, name: &str) -> Option<&Node> {
        self.named
            .binary_search_by(|(known, _)| known.as_str().cmp(name))
            .ok()
            .map(|at| &self.named[at].1)
    }
}

/// A bit set of JSON types, with numbers split into integers and non-integers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TypeSet(pub(crate) u8);

impl TypeSet {
    pub(crate) const NULL: TypeSet = TypeSet(1);
    pub(crate) const BOOLEAN: TypeSet = TypeSet(2);
    pub(crate) const INTEGER: TypeSet = TypeSet(4);
    pub(crate) const FRACTION: TypeSet = TypeSet(8);
    pub(crate) const NUMBER: TypeSet = TypeSet(12);
    pub(crate) const STRING: TypeSet = TypeSet(16);
    pub(crate) const ARRAY: TypeSet = TypeSet(32);
    pub(crate) const OBJECT: TypeSet = TypeSet(64);
    pub(crate) const ALL: TypeSet = TypeSet(127);
    /// Each JSON type as a one-element set, in the order in which the solver searches for a
    /// counterexample.
    pub(crate) const EACH: [TypeSet; 7] = [
        TypeSet::OBJECT,
        TypeSet::STRING,
        TypeSet::INTEGER,
        TypeSet::FRACTION,
        TypeSet::BOOLEAN,
        TypeSet::ARRAY,
        TypeSet::NULL,
    ];

    pub(crate) fn parse(word: &str) -> Option<TypeSet> {
        Some(match word {
            "null" => TypeSet::NULL,
            "boolean" => TypeSet::BOOLEAN,
            "integer" => TypeSet::INTEGER,
            "number" => TypeSet::NUMBER,
            "string" => TypeSet::STRING,
            "array" => TypeSet::ARRAY,
            "object" => TypeSet::OBJECT,
            _ => return None,
        })
    }

    pub(crate) fn of(value: &Value) -> TypeSet {
        match value {
            Value::Null => TypeSet::NULL,
            Value::Bool(_) => TypeSet::BOOLEAN,
            Value::Number(number) if number.as_f64().is_none_or(|float| float.fract() == 0.0) => {
                TypeSet::INTEGER
            }
            Value::Number(_) => TypeSet::FRACTION,
            Value::String(_) => TypeSet::STRING,
            Value::Array(_) => TypeSet::ARRAY,
            Value::Object(_) => TypeSet::OBJECT,
        }
    }

    pub(crate) fn and(self, other: TypeSet) -> TypeSet {
        TypeSet(self.0 & other.0)
    }

    pub(crate) fn or(self, other: TypeSet) -> TypeSet {
        TypeSet(self.0 | other.0)
    }

    pub(crate) fn not(self) -> TypeSet {
        TypeSet(!self.0 & TypeSet::ALL.0)
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }
}

impl Form {
    /// Returns the JSON types that this constraint applies to; it accepts values of all other
    /// types.
    pub(crate) fn constrained_types(&self) -> TypeSet {
        match self {
            Form::Min { .. } | Form::Max { .. } | Form::MultipleOf(_) => TypeSet::NUMBER,
            Form::MinLength(_) | Form::MaxLength(_) | Form::Pattern(_) => TypeSet::STRING,
            Form::MinItems(_)
            | Form::MaxItems(_)
            | Form::Unique
            | Form::Items { .. }
            | Form::Contains { .. } => TypeSet::ARRAY,
            Form::MinProps(_)
            | Form::MaxProps(_)
            | Form::Required(_)
            | Form::Props(_)
            | Form::Names(_) => TypeSet::OBJECT,
            _ => TypeSet::ALL,
        }
    }
}

/// Creates a constraint node whose ID is a hash of its content.
pub(crate) fn node(mut form: Form) -> Node {
    if let Form::Values(values) = &mut form {
        values.sort_by_cached_key(text::sorted);
        values.dedup();
    }
    let mut name = String::new();
    let mut list = |word: &str, nodes: &mut dyn Iterator<Item = &Node>| {
        name.push_str(word);
        for node in nodes {
            let _ = write!(name, " {:x}", node.id);
        }
    };
    match &form {
        Form::True => name.push_str("true"),
        Form::False => name.push_str("false"),
        Form::All(parts) => {
            // Sort the parts so that their order does not affect the ID.
            let mut ids: Vec<&Node> = parts.iter().map(|(_, node)| node).collect();
            ids.sort_by_key(|node| node.id);
            list("all", &mut ids.into_iter());
        }
        Form::Any(nodes) => list("any", &mut sorted(nodes)),
        Form::One(nodes) => list("one", &mut sorted(nodes)),
        Form::Not(inner) => list("not", &mut [inner].into_iter()),
        Form::Ref(key) => {
            let _ = write!(name, "ref {key:x}");
        }
        Form::Types(types) => {
            let _ = write!(name, "types {}", types.0);
        }
        Form::Values(values) => {
            let _ = write!(name, "values {}", text::sorted(&Value::Array(values.clone())));
        }
        Form::Min { at, exclusive } => {
            let _ = write!(name, "min {at:?} {exclusive}");
        }
        Form::Max { at, exclusive } => {
            let _ = write!(name, "max {at:?} {exclusive}");
        }
        Form::MultipleOf(step) => {
            let _ = write!(name, "multiple {step:?}");
        }
        Form::MinLength(len) => {
            let _ = write!(name, "minlen {len}");
        }
        Form::MaxLength(len) => {
            let _ = write!(name, "maxlen {len}");
        }
        Form::Pattern(pattern) => {
            let _ = write!(name, "pattern {}", pattern.text);
        }
        Form::MinItems(len) => {
            let _ = write!(name, "minitems {len}");
        }
        Form::MaxItems(len) => {
            let _ = write!(name, "maxitems {len}");
        }
        Form::Unique => name.push_str("unique"),
        Form::Items { prefix, rest } => list("items", &mut prefix.iter().chain([rest])),
        Form::Contains { of, min, max } => {
            let _ = write!(name, "contains {:x} {min} {max:?}", of.id);
        }
        Form::MinProps(len) => {
            let _ = write!(name, "minprops {len}");
        }
        Form::MaxProps(len) => {
            let _ = write!(name, "maxprops {len}");
        }
        Form::Required(property) => {
            let _ = write!(name, "required {property}");
        }
        Form::Props(props) => {
            name.push_str("props");
            for (property, node) in &props.named {
                let _ = write!(name, " {property:?}:{:x}", node.id);
            }
            for (pattern, node) in &props.patterns {
                let _ = write!(name, " /{:?}/:{:x}", pattern.text, node.id);
            }
            let _ = write!(name, " rest:{:x}", props.rest.id);
        }
        Form::Names(inner) => list("names", &mut [inner].into_iter()),
        Form::Unevaluated { model, .. } => list("unevaluated", &mut [model].into_iter()),
        Form::Opaque { keyword, inner, .. } => {
            list(&format!("opaque {keyword}"), &mut inner.iter())
        }
    }
    Arc::new(NodeBody { id: hash128(name.as_bytes()), form })
}

fn sorted(nodes: &[Node]) -> impl Iterator<Item = &Node> {
    let mut nodes: Vec<&Node> = nodes.iter().collect();
    nodes.sort_by_key(|node| node.id);
    nodes.into_iter()
}

pub(crate) fn truth(holds: bool) -> Node {
    node(if holds { Form::True } else { Form::False })
}

/// Returns the intersection of `parts`, omitting those that accept every value.
pub(crate) fn all(mut parts: Vec<(String, Node)>) -> Node {
    parts.retain(|(_, node)| !matches!(node.form, Form::True));
    if parts.iter().any(|(_, node)| matches!(node.form, Form::False)) && parts.len() == 1 {
        return truth(false);
    }
    if parts.is_empty() { truth(true) } else { node(Form::All(parts)) }
}

pub(crate) fn any(nodes: Vec<Node>) -> Node {
    match nodes.len() {
        0 => truth(false),
        _ if nodes.iter().any(|node| matches!(node.form, Form::True)) => truth(true),
        _ => node(Form::Any(nodes)),
    }
}

pub(crate) fn not(inner: Node) -> Node {
    match inner.form {
        Form::True => truth(false),
        Form::False => truth(true),
        _ => node(Form::Not(inner)),
    }
}
