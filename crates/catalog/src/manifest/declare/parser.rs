//! Shared helpers for reading manifest maps, lists and scalars.
//!
//! Parsing continues after an error, so that up to [`PROBLEMS_MAX`] are reported at once.

use super::{DeclaredObject, OBJECTS_MAX, PROBLEMS_MAX, scalar_text};
use crate::Fields;
use crate::manifest::Problem;
use crate::manifest::node::{Node, NodeValue, SourceLocation};
use danube_core::choice::nearest;
use danube_core::fault::Fault;
use danube_core::quantity::Unit;
use danube_core::text::excerpt;
use serde_json::Value;
use std::collections::BTreeMap;

/// Maximum bytes of a problem's entry name and message, which both quote the manifest.
const PROBLEM_LEN_MAX: usize = 2_048;

/// The key-value pairs of one YAML map, with the entry name used in error messages.
pub(super) struct MapEntries<'a> {
    pub(super) at: &'a SourceLocation,
    pub(super) entry: String,
    pub(super) pairs: BTreeMap<&'a str, (&'a Node, &'a Node)>,
}

/// State accumulated while parsing a manifest.
pub(super) struct Parser<'a> {
    pub(super) files: &'a BTreeMap<String, String>,
    pub(super) problems: Vec<Problem>,
    pub(super) objects: Vec<DeclaredObject>,
    pub(super) owner: Option<String>,
    /// Total bytes of schema definitions loaded from files so far.
    pub(super) definitions_len: usize,
}

impl<'a> Parser<'a> {
    pub(super) fn report_at(&mut self, at: &SourceLocation, entry: &str, why: impl Into<String>) {
        self.report(Some(at), entry, why.into());
    }

    pub(super) fn report(&mut self, at: Option<&SourceLocation>, entry: &str, why: String) {
        if self.problems.len() >= PROBLEMS_MAX {
            return;
        }
        let mut why = excerpt(&why, PROBLEM_LEN_MAX);
        if self.problems.len() + 1 == PROBLEMS_MAX {
            why += &format!(" (checking stopped after {PROBLEMS_MAX} problems)");
        }
        self.problems.push(Problem {
            at: at.cloned(),
            entry: excerpt(entry, PROBLEM_LEN_MAX),
            why,
        });
    }

    /// Returns whether parsing should stop, because the limit on problems or on objects is reached.
    pub(super) fn has_stopped(&self) -> bool {
        self.problems.len() >= PROBLEMS_MAX || self.objects.len() > OBJECTS_MAX
    }

    /// Reads a map, reporting duplicate keys and keys not in `allowed_keys`. An empty
    /// `allowed_keys` allows any key.
    pub(super) fn keys(
        &mut self,
        node: &'a Node,
        entry: &str,
        allowed_keys: &[&str],
    ) -> Option<MapEntries<'a>> {
        if self.has_stopped() {
            return None;
        }
        let NodeValue::Map(found) = &node.value else {
            self.report_at(
                &node.at,
                entry,
                format!(
                    "found {}, expected a map with keys: {}",
                    node.value.kind(),
                    allowed_keys.join(", ")
                ),
            );
            return None;
        };
        let mut pairs: BTreeMap<&str, (&Node, &Node)> = BTreeMap::new();
        for (key, value) in found {
            if self.has_stopped() {
                return None;
            }
            let Some(name) = scalar_text(key) else {
                self.report_at(
                    &key.at,
                    entry,
                    format!("a key is {}; expected a string", key.value.kind()),
                );
                continue;
            };
            if !allowed_keys.contains(&name) && !allowed_keys.is_empty() {
                let near = nearest(name, allowed_keys);
                let hint = near.map_or_else(
                    || format!("known are {}", allowed_keys.join(", ")),
                    |near| format!("did you mean `{near}`?"),
                );
                self.report_at(
                    &key.at,
                    entry,
                    format!("unknown key `{}`; {hint}", name.escape_debug()),
                );
                continue;
            }
            if let Some((first, _)) = pairs.get(name) {
                let line = first.at.line;
                self.report_at(
                    &key.at,
                    entry,
                    format!("key `{name}` is duplicated; it first appears on line {line}"),
                );
                continue;
            }
            pairs.insert(name, (key, value));
        }
        Some(MapEntries { at: &node.at, entry: entry.to_owned(), pairs })
    }

    pub(super) fn list(&mut self, keys: &MapEntries<'a>, name: &str) -> &'a [Node] {
        match keys.pairs.get(name).map(|(_, node)| (*node, &node.value)) {
            None | Some((_, NodeValue::Null)) => &[],
            Some((_, NodeValue::List(nodes))) => nodes,
            Some((node, other)) => {
                let why = format!("`{name}` is {}; expected a list", other.kind());
                self.report_at(&node.at, &keys.entry, why);
                &[]
            }
        }
    }

    /// Parses the optional scalar at key `name`. Reports a problem and returns `None` if it is
    /// invalid.
    pub(super) fn optional<T>(
        &mut self,
        keys: &MapEntries<'a>,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, Fault>,
    ) -> Option<T> {
        let (_, node) = keys.pairs.get(name)?;
        match &node.value {
            NodeValue::Null => None,
            NodeValue::Plain(text) | NodeValue::Text(text) => match parse(text) {
                Ok(value) => Some(value),
                Err(fault) => {
                    self.report_at(&node.at, &keys.entry, format!("`{name}`: {}", fault.message));
                    None
                }
            },
            other => {
                let why = format!("`{name}` is {}; expected a single value", other.kind());
                self.report_at(&node.at, &keys.entry, why);
                None
            }
        }
    }

    /// Parses the optional number at key `name`, in the unit that the name states.
    pub(super) fn number<T: TryFrom<u64>>(
        &mut self,
        keys: &MapEntries<'a>,
        name: &str,
    ) -> Option<T> {
        self.optional(keys, name, |text| Unit::of_key(name).parse(text))
    }

    pub(super) fn put(
        &mut self,
        fields: &mut Fields,
        field: &str,
        value: Option<impl Into<Value>>,
    ) {
        if let Some(value) = value {
            fields.insert(field.to_owned(), value.into());
        }
    }

    /// Parses the required scalar at key `name`, reporting a problem if the key is missing.
    pub(super) fn required<T: ToString>(
        &mut self,
        keys: &MapEntries<'a>,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, Fault>,
    ) -> Option<T> {
        if !keys.pairs.contains_key(name) {
            let why = format!("the entry has no `{name}`");
            self.report_at(keys.at, &keys.entry, why);
        }
        self.optional(keys, name, parse)
    }
}
