//! Estimates the cost of validating a JSON payload before the validator runs. Schemas that apply
//! many subschemas to one value, or recurse along several paths, can take time exponential in the
//! payload's nesting.
//!
//! Invariant: [`is_within_budget`] itself does no more work than the limit it is given.

use super::JsonSchema;
use super::node::{Form, Node, NodeBody};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Returns the number of schema nodes with all references expanded. Returns `None` if the schema is
/// recursive or has a backtracking pattern, whose cost is known only by running it.
pub(crate) fn weight(root: &Node) -> Option<u64> {
    fn of(node: &Node, cache: &mut BTreeMap<*const NodeBody, Option<u64>>) -> Option<u64> {
        let at = Arc::as_ptr(node);
        if let Some(weight) = cache.get(&at) {
            return *weight;
        }
        let mut sum = Some(1_u64);
        let mut add = |inner: &Node| {
            sum = sum.and_then(|sum| sum.checked_add(of(inner, cache)?));
        };
        match &node.form {
            Form::All(parts) => parts.iter().for_each(|(_, part)| add(part)),
            Form::Any(nodes) | Form::One(nodes) | Form::Opaque { inner: nodes, .. } => {
                nodes.iter().for_each(add);
            }
            Form::Not(inner)
            | Form::Names(inner)
            | Form::Unevaluated { inner, .. }
            | Form::Contains { of: inner, .. } => add(inner),
            Form::Pattern(pattern) if pattern.backtracks() => sum = None,
            Form::Props(props)
                if props.patterns.iter().any(|(pattern, _)| pattern.backtracks()) =>
            {
                sum = None;
            }
            Form::Items { prefix, rest } => prefix.iter().chain([rest]).for_each(add),
            Form::Props(props) => {
                props.named.iter().for_each(|(_, inner)| add(inner));
                props.patterns.iter().for_each(|(_, inner)| add(inner));
                add(&props.rest);
            }
            Form::Ref(_) => sum = None,
            Form::Values(values) => sum = sum.and_then(|sum| sum.checked_add(values.len() as u64)),
            _ => {}
        }
        cache.insert(at, sum);
        sum
    }
    of(root, &mut BTreeMap::new())
}

/// Returns whether validating `value` against the schema would take at most `work_max` steps.
/// Counts them in a dry run that traverses the value as the validator would.
pub(crate) fn is_within_budget(schema: &JsonSchema, value: &Value, work_max: u64) -> bool {
    let mut count = CostCounter { targets: &schema.targets, left: work_max };
    count.node(&schema.root, value).is_some()
}

struct CostCounter<'a> {
    targets: &'a BTreeMap<u128, Node>,
    left: u64,
}

impl CostCounter<'_> {
    fn node(&mut self, node: &Node, value: &Value) -> Option<()> {
        self.left = self.left.checked_sub(1)?;
        match (&node.form, value) {
            (Form::All(parts), _) => parts.iter().try_for_each(|(_, part)| self.node(part, value)),
            (Form::Any(nodes) | Form::One(nodes), _) => {
                nodes.iter().try_for_each(|inner| self.node(inner, value))
            }
            (Form::Not(inner), _) => self.node(inner, value),
            (Form::Ref(key), _) => {
                let target = self.targets.get(key)?;
                self.node(target, value)
            }
            (Form::Values(values), _) => {
                self.left = self.left.checked_sub(values.len() as u64)?;
                Some(())
            }
            (Form::Items { prefix, rest }, Value::Array(items)) => prefix
                .iter()
                .chain(std::iter::repeat(rest))
                .zip(items)
                .try_for_each(|(inner, item)| self.node(inner, item)),
            (Form::Contains { of, .. }, Value::Array(items)) => {
                items.iter().try_for_each(|item| self.node(of, item))
            }
            (Form::Unique, Value::Array(items)) => {
                self.left = self.left.checked_sub(items.len() as u64)?;
                Some(())
            }
            (Form::Pattern(pattern), Value::String(text)) => {
                pattern.is_match(text, &mut self.left).map(drop)
            }
            (Form::Props(props), Value::Object(entries)) => {
                entries.iter().try_for_each(|(name, value)| {
                    self.left = self.left.checked_sub(props.patterns.len() as u64)?;
                    let nodes =
                        props.select(name, |pattern| pattern.is_match(name, &mut self.left))?;
                    nodes.iter().try_for_each(|inner| self.node(inner, value))
                })
            }
            (Form::Names(inner), Value::Object(entries)) => {
                entries.keys().try_for_each(|name| self.node(inner, &Value::String(name.clone())))
            }
            (Form::Unevaluated { inner, .. }, Value::Object(entries)) => {
                entries.values().try_for_each(|value| self.node(inner, value))
            }
            (Form::Opaque { inner, children: true, .. }, Value::Object(entries)) => entries
                .values()
                .try_for_each(|value| inner.iter().try_for_each(|inner| self.node(inner, value))),
            (Form::Opaque { inner, children: true, .. }, Value::Array(items)) => items
                .iter()
                .try_for_each(|value| inner.iter().try_for_each(|inner| self.node(inner, value))),
            _ => Some(()),
        }
    }
}
