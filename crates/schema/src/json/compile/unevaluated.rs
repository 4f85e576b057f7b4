//! Compiles `unevaluatedProperties` into constraint nodes by listing the properties that its
//! sibling keywords evaluate.
//!
//! A property declared by an unconditional subschema (`allOf`, `$ref`) is always evaluated. One
//! declared by a conditional subschema (`anyOf`, `oneOf`, `if`, `dependentSchemas`) is evaluated
//! when the condition holds. Any other property must match the keyword's own schema.

use super::{Compiler, DEPTH_MAX, child_location};
use crate::error::SchemaError;
use crate::json::documents::SchemaLocation;
use crate::json::node::{Form, Node, PropertySchemas, all, any, node, not, truth};
use crate::json::pattern::Pattern;
use danube_core::schema::SchemaType;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum subschemas and properties visited for all `unevaluatedProperties` keywords of one
/// definition.
const STEPS_MAX: usize = 200_000;

/// Maximum subschemas and properties that the validator may compile for all `unevaluated*` keywords
/// of one definition.
const EXPANDED_MAX: usize = 100_000;

/// The properties of a JSON object that count as evaluated for `unevaluatedProperties`, each with
/// the condition (a schema that the object must match) under which it does. The schema `true` means
/// always.
#[derive(Default)]
struct EvaluatedProperties {
    /// For each property name, the conditions under which it is evaluated, keyed by node ID.
    names: BTreeMap<String, BTreeMap<u128, Node>>,
    patterns: Vec<(Pattern, Node)>,
    /// The conditions under which all properties of the object count as evaluated for
    /// `unevaluatedProperties`.
    everything: Vec<Node>,
}

impl Compiler<'_> {
    /// Compiles `unevaluatedProperties: inner` at `location`, given its compiled sibling keywords.
    pub(super) fn unevaluated_properties(
        &mut self,
        location: &SchemaLocation,
        siblings: &[(String, Node)],
        inner: Node,
    ) -> Result<Form, SchemaError> {
        let Some(evaluated) = self.evaluated(location) else {
            let keyword = format!("unevaluatedProperties at {location:?} in {:x}", self.salt);
            return Ok(Form::Opaque { keyword, inner: vec![inner], children: true });
        };
        if self.keys.is_empty() {
            // The validator compiles these patterns again for each `unevaluatedProperties` keyword.
            let mut patterns = evaluated.patterns.iter();
            patterns.try_for_each(|(pattern, _)| self.patterns.count_name_pattern(pattern))?;
        }
        if evaluated.patterns.iter().all(|(pattern, when)| is_true(when) && !pattern.backtracks()) {
            return Ok(Form::Unevaluated { model: evaluated.model(&inner), inner });
        }
        let keyword = format!(
            "unevaluatedProperties in {:x} as {:x} with {:?}",
            all(siblings.to_vec()).id,
            evaluated.model(&inner).id,
            evaluated.patterns.iter().map(|(_, condition)| condition.id).collect::<Vec<_>>(),
        );
        Ok(Form::Opaque { keyword, inner: vec![inner], children: true })
    }

    /// Adds the cost of the `unevaluated*` keyword at `location` to the estimated size of the
    /// payload validator, and fails if that exceeds the limit. The validator compiles each
    /// subschema that applies to the same value once per path to it.
    pub(super) fn count_expansion(&mut self, location: &SchemaLocation) -> Result<(), SchemaError> {
        if self.keys.is_empty() {
            self.expanded = self.expansion(location, 0).saturating_add(self.expanded);
        }
        let what = "the number of subschemas that its `unevaluated*` keywords depend on, with \
             references expanded,";
        self.origin.limit(SchemaType::JsonSchema, what, self.expanded, EXPANDED_MAX)
    }

    fn expansion(&mut self, location: &SchemaLocation, depth: usize) -> usize {
        if let Some(known) = self.expansions.get(location) {
            return *known;
        }
        let Some(object) = self.documents.value(location).and_then(Value::as_object) else {
            return 1;
        };
        if depth > DEPTH_MAX {
            return usize::MAX;
        }
        // A cycle is reported by the compiler.
        self.expansions.insert(location.clone(), 1);
        let mut size = 1_usize;
        let mut inner = Vec::new();
        for (keyword, value) in object {
            let here = child_location(location, keyword);
            match (keyword.as_str(), value) {
                ("$ref" | "$dynamicRef", Value::String(to)) => {
                    inner.extend(self.documents.resolve(location, to));
                }
                ("allOf" | "anyOf" | "oneOf", Value::Array(listed)) => {
                    inner
                        .extend((0..listed.len()).map(|at| child_location(&here, &at.to_string())));
                }
                ("dependentSchemas", Value::Object(schemas)) => {
                    inner.extend(schemas.keys().map(|name| child_location(&here, name)));
                }
                ("if" | "then" | "else", _) => inner.push(here),
                ("properties" | "patternProperties", Value::Object(schemas)) => {
                    size += schemas.len()
                }
                _ => {}
            }
        }
        let size =
            inner.iter().map(|at| self.expansion(at, depth + 1)).fold(size, usize::saturating_add);
        self.expansions.insert(location.clone(), size);
        size
    }

    /// Collects the properties that count as evaluated, for `unevaluatedProperties`, by the schema
    /// at `top`. Returns `None` if a dynamic reference, a cycle or the step limit prevents that.
    fn evaluated(&mut self, top: &SchemaLocation) -> Option<EvaluatedProperties> {
        let mut evaluated = EvaluatedProperties::default();
        let mut visited = BTreeSet::new();
        let mut pending = vec![(top.clone(), truth(true))];
        while let Some((location, condition)) = pending.pop() {
            let Some(object) = self.documents.value(&location)?.as_object() else { continue };
            if !visited.insert((location.clone(), condition.id)) {
                continue;
            }
            let keys = |keyword: &str| {
                object
                    .get(keyword)
                    .and_then(Value::as_object)
                    .into_iter()
                    .flat_map(|map| map.keys())
            };
            let len =
                |keyword: &str| object.get(keyword).and_then(Value::as_array).map_or(0, Vec::len);
            self.evaluation_steps +=
                1 + keys("properties").count() + keys("patternProperties").count();
            self.evaluation_steps += len("allOf") + len("anyOf") + len("oneOf");
            let is_dynamic =
                object.contains_key("$dynamicRef") || object.contains_key("$recursiveRef");
            if self.evaluation_steps > STEPS_MAX || is_dynamic {
                return None;
            }
            if let Some(reference) = object.get("$ref") {
                pending.push((
                    self.documents.resolve(&location, reference.as_str()?)?,
                    condition.clone(),
                ));
                if self.draft(&location).is_draft7_or_earlier() {
                    continue;
                }
            }
            for name in keys("properties") {
                let conditions = evaluated.names.entry(name.clone()).or_default();
                conditions.insert(condition.id, condition.clone());
            }
            for text in keys("patternProperties") {
                let pattern = self.patterns.get(text, &location.pointer).ok()?;
                evaluated.patterns.push((pattern, condition.clone()));
            }
            if object.contains_key("additionalProperties")
                || location != *top && object.contains_key("unevaluatedProperties")
            {
                evaluated.everything.push(condition.clone());
            }
            let mut under = |location: SchemaLocation, further: Node| {
                let both = vec![(String::new(), condition.clone()), (String::new(), further)];
                pending.push((location, all(both)));
            };
            for keyword in ["anyOf", "oneOf"] {
                for at in 0..len(keyword) {
                    let branch =
                        child_location(&child_location(&location, keyword), &at.to_string());
                    let holds = self.conditions.get(&branch)?.clone();
                    under(branch, holds);
                }
            }
            for name in keys("dependentSchemas") {
                let dependent =
                    child_location(&child_location(&location, "dependentSchemas"), name);
                under(dependent, node(Form::Required(name.clone())));
            }
            if object.contains_key("if") {
                let holds = self.conditions.get(&child_location(&location, "if"))?;
                for (keyword, when) in
                    [("if", holds), ("then", holds), ("else", &not(holds.clone()))]
                {
                    if object.contains_key(keyword) {
                        under(child_location(&location, keyword), when.clone());
                    }
                }
            }
            let all_of = (0..len("allOf"))
                .map(|at| child_location(&child_location(&location, "allOf"), &at.to_string()));
            pending.extend(all_of.map(|part| (part, condition.clone())));
        }
        Some(evaluated)
    }
}

impl EvaluatedProperties {
    /// Builds a node equivalent to `unevaluatedProperties: inner`. The result is exact only if
    /// every pattern is unconditional and does not backtrack.
    fn model(&self, inner: &Node) -> Node {
        let properties = |names: Vec<&String>, of: &Node, patterns, rest: &Node| {
            let named = names.into_iter().map(|name| (name.clone(), of.clone())).collect();
            node(Form::Props(PropertySchemas { named, patterns, rest: rest.clone() }))
        };
        let anything = truth(true);
        let patterns = self.patterns.iter().map(|(pattern, _)| (pattern.clone(), anything.clone()));
        let mut demands =
            vec![properties(self.names.keys().collect(), &anything, patterns.collect(), inner)];
        // Names with the same conditions share one constraint.
        let mut groups: BTreeMap<Vec<u128>, Vec<&String>> = BTreeMap::new();
        for (name, conditions) in &self.names {
            let is_always = conditions.values().any(is_true)
                || self.patterns.iter().any(|(pattern, _)| pattern.matches_name(name));
            if !is_always {
                groups.entry(conditions.keys().copied().collect()).or_default().push(name);
            }
        }
        for names in groups.into_values() {
            let mut alternatives: Vec<Node> = self.names[names[0]].values().cloned().collect();
            alternatives.push(properties(names, inner, Vec::new(), &anything));
            demands.push(any(alternatives));
        }
        let demanded = all(demands.into_iter().map(|demand| (String::new(), demand)).collect());
        match self.everything.as_slice() {
            [] => demanded,
            conditions => any(conditions.iter().cloned().chain([demanded]).collect()),
        }
    }
}

fn is_true(condition: &Node) -> bool {
    matches!(condition.form, Form::True)
}
