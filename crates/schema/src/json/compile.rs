//! Compiles a JSON Schema document into a graph of constraint nodes: one node per keyword, with
//! references inlined and recursive references replaced by keys.
//!
//! Keywords unknown to the document's draft are ignored, as a validator would. Known keywords that
//! the nodes cannot express become [`Form::Opaque`] and are never dropped.

mod unevaluated;

use super::cycles::{Components, Edges, location_key};
use super::documents::{Draft, SchemaDocuments, SchemaLocation, escape};
use super::node::{Form, Node, NodeBody, PropertySchemas, TypeSet, all, any, node, not, truth};
use super::pattern::PatternCache;
use super::ratio::Ratio;
use super::text::whole_numbers;
use crate::error::SchemaError;
use crate::limits::{DefinitionOrigin, NODES_MAX};
use danube_core::schema::SchemaType;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) struct CompiledSchema {
    pub(crate) root: Node,
    pub(crate) targets: BTreeMap<u128, Node>,
}

/// Maximum nesting depth of subschemas, counting followed references.
const DEPTH_MAX: usize = 200;

/// Compiles `documents` into constraint nodes. `salt` is a hash of the whole definition; it
/// identifies constraints whose meaning depends on the rest of the definition.
pub(crate) fn compile(
    documents: &SchemaDocuments,
    salt: u128,
    origin: DefinitionOrigin,
    patterns: &mut PatternCache,
) -> Result<CompiledSchema, SchemaError> {
    match compile_by(KeywordRules::Current, documents, salt, origin, patterns) {
        Err(_) if origin == DefinitionOrigin::Stored => {
            compile_by(KeywordRules::FirstRelease, documents, salt, origin, patterns)
        }
        compiled => compiled,
    }
}

/// The set of rules that decides which JSON Schema keywords are compiled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum KeywordRules {
    Current,
    /// The keyword rules of Danube's first release, kept for stored schemas that are invalid under
    /// the current rules. Every document uses the root document's draft, and `dependencies` is
    /// ignored after draft-07.
    FirstRelease,
}

fn compile_by(
    rules: KeywordRules,
    documents: &SchemaDocuments,
    salt: u128,
    origin: DefinitionOrigin,
    patterns: &mut PatternCache,
) -> Result<CompiledSchema, SchemaError> {
    let mut compiler = Compiler {
        documents,
        rules,
        origin,
        salt,
        patterns,
        depth: 0,
        done: BTreeMap::new(),
        finished: Vec::new(),
        open: Vec::new(),
        in_place_from: 0,
        edges: Edges::new(),
        recursive: BTreeSet::new(),
        keys: BTreeMap::new(),
        conditions: BTreeMap::new(),
        nodes: 0,
        evaluation_steps: 0,
        expansions: BTreeMap::new(),
        expanded: 0,
    };
    let top = documents.root();
    let root = compiler.reference(&top, &top)?;
    if compiler.recursive.is_empty() {
        return Ok(CompiledSchema { root, targets: BTreeMap::new() });
    }
    // The first pass found the reference cycles. The second compiles their content, and the third
    // keys them by that content.
    let edges = std::mem::take(&mut compiler.edges);
    let components = Components::find(&top, &edges);
    compiler.recompile(components.location_keys())?;
    compiler.recompile(components.content_keys(&compiler.done))?;
    let Compiler { done, keys, .. } = compiler;
    let targets: BTreeMap<u128, Node> =
        keys.iter().map(|(location, key)| (*key, done[location].clone())).collect();
    let mut colours = BTreeMap::new();
    if targets.values().any(|target| has_in_place_cycle(target, &targets, &mut colours)) {
        return Err(invalid(&top, INFINITE_RECURSION));
    }
    Ok(CompiledSchema { root: done[&top].clone(), targets })
}

const INFINITE_RECURSION: &str = "a reference leads back to itself without descending into a \
    property or item, so validation would never terminate";

const DRAFT_04_BOUND: &str = "`true` and `false` are allowed here in draft-04 only; give a number, \
    or add \"$schema\": \"http://json-schema.org/draft-04/schema#\"";

const DRAFT_07_TUPLE: &str = "a list is allowed here up to draft 2019-09; use `prefixItems`, or \
    add \"$schema\": \"http://json-schema.org/draft-07/schema#\"";

/// Returns whether `node` leads to a reference cycle that never descends into the value, so that
/// validation would not terminate. In `colours`, `true` marks a node being visited and `false` a
/// finished one.
fn has_in_place_cycle(
    node: &Node,
    targets: &BTreeMap<u128, Node>,
    colours: &mut BTreeMap<*const NodeBody, bool>,
) -> bool {
    let at = std::sync::Arc::as_ptr(node);
    if let Some(under_way) = colours.get(&at) {
        return *under_way;
    }
    colours.insert(at, true);
    let mut visit = |inner: &Node| has_in_place_cycle(inner, targets, colours);
    let found = match &node.form {
        Form::All(parts) => parts.iter().any(|(_, part)| visit(part)),
        Form::Any(nodes) | Form::One(nodes) => nodes.iter().any(visit),
        Form::Not(inner) => visit(inner),
        Form::Ref(key) => targets.get(key).is_some_and(visit),
        _ => false,
    };
    colours.insert(at, false);
    found
}

struct Compiler<'a> {
    documents: &'a SchemaDocuments,
    rules: KeywordRules,
    origin: DefinitionOrigin,
    salt: u128,
    depth: usize,
    patterns: &'a mut PatternCache,
    /// The compiled node of each `$ref` target that is finished, by location.
    done: BTreeMap<SchemaLocation, Node>,
    /// Locations of the compiled `$ref` targets, in the order in which the first compiler pass
    /// finished them.
    finished: Vec<SchemaLocation>,
    /// Stack of the `$ref` targets that are currently being compiled, outermost first.
    open: Vec<SchemaLocation>,
    /// Position in the stack of `$ref` targets (`open`) after the last descent into a property or
    /// item. Targets from here on apply to the same JSON value, so a reference back to one of them
    /// would recurse forever.
    in_place_from: usize,
    edges: Edges,
    recursive: BTreeSet<SchemaLocation>,
    /// The hash key that identifies each recursive `$ref` target, by location; empty in the first
    /// compiler pass.
    keys: BTreeMap<SchemaLocation, u128>,
    /// The compiled subschemas of `anyOf`, `oneOf` and `if`, by location. They decide which
    /// properties count as evaluated for `unevaluatedProperties`.
    conditions: BTreeMap<SchemaLocation, Node>,
    nodes: usize,
    /// Total steps spent so far on finding the properties that sibling keywords evaluate, over all
    /// `unevaluatedProperties` keywords.
    evaluation_steps: usize,
    /// Size of each subschema with its references expanded, cached by `count_expansion`.
    expansions: BTreeMap<SchemaLocation, usize>,
    expanded: usize,
}

type CompileResult = Result<Node, SchemaError>;

fn invalid(location: &SchemaLocation, why: impl Into<String>) -> SchemaError {
    SchemaError::invalid(SchemaType::JsonSchema, format!("#{}", location.pointer), why)
}

fn child_location(location: &SchemaLocation, key: &str) -> SchemaLocation {
    SchemaLocation {
        document: location.document,
        pointer: format!("{}/{}", location.pointer, escape(key)),
    }
}

impl Compiler<'_> {
    /// Compiles every `$ref` target again, this time replacing each recursive reference with the
    /// target's hash key from `keys`. Non-recursive targets are compiled before those that refer to
    /// them, so the compiler does not recurse through references.
    fn recompile(&mut self, keys: BTreeMap<SchemaLocation, u128>) -> Result<(), SchemaError> {
        self.keys = keys;
        self.conditions.clear();
        self.nodes = 0;
        self.evaluation_steps = 0;
        for location in self.finished.clone() {
            let compiled = self.schema(&location)?;
            self.done.insert(location, compiled);
        }
        Ok(())
    }

    /// Returns the node for the target of a reference, compiling it on first use.
    fn reference(&mut self, target: &SchemaLocation, from: &SchemaLocation) -> CompileResult {
        if let Some(key) = self.keys.get(target) {
            return Ok(node(Form::Ref(*key)));
        }
        if let Some(source) = self.open.last() {
            self.edges.entry(source.clone()).or_default().push(target.clone());
        }
        if let Some(done) = self.done.get(target) {
            return Ok(done.clone());
        }
        if let Some(at) = self.open.iter().position(|open| open == target) {
            if at >= self.in_place_from {
                return Err(invalid(from, INFINITE_RECURSION));
            }
            self.recursive.insert(target.clone());
            return self.count(node(Form::Ref(location_key(target))));
        }
        self.open.push(target.clone());
        self.depth += 1;
        let compiled = self.schema(target)?;
        self.depth -= 1;
        self.open.pop();
        self.done.insert(target.clone(), compiled.clone());
        self.finished.push(target.clone());
        Ok(compiled)
    }

    fn draft(&self, location: &SchemaLocation) -> Draft {
        match self.rules {
            KeywordRules::Current => self.documents.draft_at(location),
            KeywordRules::FirstRelease => self.documents.draft(),
        }
    }

    fn count(&mut self, node: Node) -> CompileResult {
        self.nodes += 1;
        if self.nodes > NODES_MAX {
            return Err(SchemaError::TooLarge {
                kind: SchemaType::JsonSchema,
                what: "its number of keywords",
                got: self.nodes,
                max: NODES_MAX,
            });
        }
        Ok(node)
    }

    /// Compiles a subschema that applies to a child of the current value, such as a property or an
    /// item.
    fn child_schema(&mut self, location: &SchemaLocation) -> CompileResult {
        let outer = std::mem::replace(&mut self.in_place_from, self.open.len());
        let compiled = self.schema(location);
        self.in_place_from = outer;
        compiled
    }

    /// Compiles a subschema that applies to the current value.
    fn schema(&mut self, location: &SchemaLocation) -> CompileResult {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(SchemaError::TooLarge {
                kind: SchemaType::JsonSchema,
                what: "its nesting, references included,",
                got: self.depth,
                max: DEPTH_MAX,
            });
        }
        let compiled = self.keywords(location);
        self.depth -= 1;
        compiled
    }

    fn keywords(&mut self, location: &SchemaLocation) -> CompileResult {
        let object = match self.documents.value(location) {
            Some(Value::Bool(holds)) => return Ok(truth(*holds)),
            Some(Value::Object(object)) => object,
            _ => return Err(invalid(location, "a schema is an object, `true` or `false`")),
        };
        let mut parts = Vec::new();
        if let Some(target) = object.get("$ref") {
            let compiled = self.follow(location, "$ref", target)?;
            parts.push(("/$ref".to_owned(), compiled));
            if self.draft(location).is_draft7_or_earlier() {
                return self.count(all(parts));
            }
        }
        self.any_value(object, location, &mut parts)?;
        self.numbers_and_strings(object, location, &mut parts)?;
        self.arrays(object, location, &mut parts)?;
        self.objects(object, location, &mut parts)?;
        self.combinators(object, location, &mut parts)?;
        self.context_dependent_keywords(object, location, &mut parts)?;
        self.count(all(parts))
    }

    fn follow(&mut self, location: &SchemaLocation, key: &str, reference: &Value) -> CompileResult {
        let here = child_location(location, key);
        let Some(text) = reference.as_str() else {
            return Err(invalid(&here, format!("`{key}` is not a string")));
        };
        match self.documents.resolve(location, text) {
            Some(target) => self.reference(&target, &here),
            None if text.contains("json-schema.org/draft") => self.count(node(Form::Opaque {
                keyword: format!("$ref {text}"),
                inner: Vec::new(),
                children: false,
            })),
            None => Err(SchemaError::UnknownReference {
                kind: SchemaType::JsonSchema,
                path: format!("#{}", here.pointer),
                name: text.to_owned(),
            }),
        }
    }

    fn literal(
        &mut self,
        parts: &mut Vec<(String, Node)>,
        key: &str,
        form: Form,
    ) -> Result<(), SchemaError> {
        let made = self.count(node(form))?;
        parts.push((format!("/{}", escape(key)), made));
        Ok(())
    }

    fn any_value(
        &mut self,
        object: &Map<String, Value>,
        location: &SchemaLocation,
        parts: &mut Vec<(String, Node)>,
    ) -> Result<(), SchemaError> {
        if let Some(types) = object.get("type") {
            let words: Vec<&Value> = match types {
                Value::Array(words) => words.iter().collect(),
                word => vec![word],
            };
            let mut set = TypeSet(0);
            for word in words {
                let one = word.as_str().and_then(TypeSet::parse);
                set = set.or(one.ok_or_else(|| {
                    invalid(
                        &child_location(location, "type"),
                        format!("`{word}` is not a JSON type"),
                    )
                })?);
            }
            self.literal(parts, "type", Form::Types(set))?;
        }
        if let Some(values) = object.get("enum") {
            let Some(values) = values.as_array() else {
                return Err(invalid(&child_location(location, "enum"), "`enum` is not a list"));
            };
            let values = values.iter().map(whole_numbers).collect();
            self.literal(parts, "enum", Form::Values(values))?;
        }
        if let Some(value) = object.get("const").filter(|_| self.draft(location) > Draft::Draft4) {
            self.literal(parts, "const", Form::Values(vec![whole_numbers(value)]))?;
        }
        Ok(())
    }

    fn numbers_and_strings(
        &mut self,
        object: &Map<String, Value>,
        location: &SchemaLocation,
        parts: &mut Vec<(String, Node)>,
    ) -> Result<(), SchemaError> {
        for key in ["minimum", "exclusiveMinimum", "maximum", "exclusiveMaximum", "multipleOf"] {
            let Some(value) = object.get(key) else { continue };
            let mut exclusive = key.starts_with("exclusive");
            if self.draft(location) == Draft::Draft4 {
                // In draft-04, `exclusiveMinimum` and `exclusiveMaximum` are booleans that modify
                // the bound.
                if exclusive {
                    continue;
                }
                let switch = if key == "minimum" { "exclusiveMinimum" } else { "exclusiveMaximum" };
                exclusive = object.get(switch) == Some(&Value::Bool(true));
            } else if exclusive && value.is_boolean() {
                return Err(invalid(&child_location(location, key), DRAFT_04_BOUND));
            }
            if !value.is_number() {
                return Err(invalid(
                    &child_location(location, key),
                    format!("`{value}` is not a number"),
                ));
            }
            let Some(at) = Ratio::of_value(value) else {
                // Too many digits for exact arithmetic: only identical bounds can be compared.
                self.literal(parts, key, opaque(format!("{key} {value} {exclusive}")))?;
                continue;
            };
            let form = match key {
                "minimum" | "exclusiveMinimum" => Form::Min { at, exclusive },
                "maximum" | "exclusiveMaximum" => Form::Max { at, exclusive },
                _ if at.is_positive() => Form::MultipleOf(at),
                _ => {
                    return Err(invalid(
                        &child_location(location, key),
                        "`multipleOf` must be greater than 0",
                    ));
                }
            };
            self.literal(parts, key, form)?;
        }
        if let Some(len) = size(object, "minLength", location)?.filter(|len| *len > 0) {
            self.literal(parts, "minLength", Form::MinLength(len))?;
        }
        if let Some(len) = size(object, "maxLength", location)? {
            self.literal(parts, "maxLength", Form::MaxLength(len))?;
        }
        if let Some(text) = object.get("pattern").and_then(Value::as_str) {
            let pattern = self.patterns.get(text, &child_location(location, "pattern").pointer)?;
            if !matches!(text, "" | "^" | ".*" | "^.*") {
                self.literal(parts, "pattern", Form::Pattern(pattern))?;
            }
        }
        Ok(())
    }

    fn arrays(
        &mut self,
        object: &Map<String, Value>,
        location: &SchemaLocation,
        parts: &mut Vec<(String, Node)>,
    ) -> Result<(), SchemaError> {
        if let Some(len) = size(object, "minItems", location)?.filter(|len| *len > 0) {
            self.literal(parts, "minItems", Form::MinItems(len))?;
        }
        if let Some(len) = size(object, "maxItems", location)? {
            self.literal(parts, "maxItems", Form::MaxItems(len))?;
        }
        if object.get("uniqueItems") == Some(&Value::Bool(true)) {
            self.literal(parts, "uniqueItems", Form::Unique)?;
        }
        let listed_items = self.draft(location).has_item_lists()
            && object.get("items").is_some_and(Value::is_array);
        let (prefix_key, rest_key) = match (self.draft(location).has_item_lists(), listed_items) {
            (false, _) => ("prefixItems", "items"),
            (true, true) => ("items", "additionalItems"),
            (true, false) => ("", "items"),
        };
        let mut prefix = Vec::new();
        if let Some(Value::Array(listed)) = object.get(prefix_key) {
            for at in 0..listed.len() {
                prefix.push(self.child_schema(&child_location(
                    &child_location(location, prefix_key),
                    &at.to_string(),
                ))?);
            }
        }
        let rest = match object.get(rest_key) {
            Some(Value::Array(_)) if rest_key == "items" => {
                return Err(invalid(&child_location(location, rest_key), DRAFT_07_TUPLE));
            }
            Some(_) => self.child_schema(&child_location(location, rest_key))?,
            None => truth(true),
        };
        let accepts_all = |node: &Node| matches!(node.form, Form::True);
        if !(prefix.iter().all(accepts_all) && accepts_all(&rest)) {
            self.literal(parts, rest_key, Form::Items { prefix, rest })?;
        }
        if object.contains_key("contains") && self.draft(location) > Draft::Draft4 {
            let of = self.child_schema(&child_location(location, "contains"))?;
            let mut min = 1;
            let mut max = None;
            if !self.draft(location).is_draft7_or_earlier() {
                min = size(object, "minContains", location)?.unwrap_or(1);
                max = size(object, "maxContains", location)?;
            }
            if min > 0 || max.is_some() {
                self.literal(parts, "contains", Form::Contains { of, min, max })?;
            }
        }
        Ok(())
    }

    fn objects(
        &mut self,
        object: &Map<String, Value>,
        location: &SchemaLocation,
        parts: &mut Vec<(String, Node)>,
    ) -> Result<(), SchemaError> {
        if let Some(len) = size(object, "minProperties", location)?.filter(|len| *len > 0) {
            self.literal(parts, "minProperties", Form::MinProps(len))?;
        }
        if let Some(len) = size(object, "maxProperties", location)? {
            self.literal(parts, "maxProperties", Form::MaxProps(len))?;
        }
        if let Some(names) = object.get("required").and_then(Value::as_array) {
            for name in names.iter().filter_map(Value::as_str) {
                self.literal(parts, "required", Form::Required(name.to_owned()))?;
            }
        }
        let mut named = Vec::new();
        if let Some(Value::Object(properties)) = object.get("properties") {
            for name in properties.keys() {
                named.push((
                    name.clone(),
                    self.child_schema(&child_location(
                        &child_location(location, "properties"),
                        name,
                    ))?,
                ));
            }
        }
        let mut patterns = Vec::new();
        if let Some(Value::Object(properties)) = object.get("patternProperties") {
            for text in properties.keys() {
                let here = child_location(&child_location(location, "patternProperties"), text);
                let pattern = self.patterns.get_for_names(text, &here.pointer)?;
                patterns.push((pattern, self.child_schema(&here)?));
            }
        }
        let mut rest = truth(true);
        if object.contains_key("additionalProperties") {
            rest = self.child_schema(&child_location(location, "additionalProperties"))?;
        }
        if !(named.is_empty() && patterns.is_empty() && matches!(rest.form, Form::True)) {
            named.sort_by(|(a, _), (b, _)| a.cmp(b));
            self.literal(
                parts,
                "properties",
                Form::Props(PropertySchemas { named, patterns, rest }),
            )?;
        }
        if object.contains_key("propertyNames") && self.draft(location) > Draft::Draft4 {
            let names = self.child_schema(&child_location(location, "propertyNames"))?;
            self.literal(parts, "propertyNames", Form::Names(names))?;
        }
        self.dependencies(object, location, parts)
    }

    fn dependencies(
        &mut self,
        object: &Map<String, Value>,
        location: &SchemaLocation,
        parts: &mut Vec<(String, Node)>,
    ) -> Result<(), SchemaError> {
        // The validator honours `dependencies` in every draft.
        let keys: &[&str] = if self.draft(location).is_draft7_or_earlier() {
            &["dependencies"]
        } else if self.rules == KeywordRules::FirstRelease {
            &["dependentRequired", "dependentSchemas"]
        } else {
            &["dependencies", "dependentRequired", "dependentSchemas"]
        };
        for key in keys {
            let Some(Value::Object(dependencies)) = object.get(*key) else { continue };
            for (name, then) in dependencies {
                let here = child_location(&child_location(location, key), name);
                let then = match then {
                    Value::Array(names) => {
                        let names = names.iter().filter_map(Value::as_str);
                        all(names
                            .map(|name| (String::new(), node(Form::Required(name.to_owned()))))
                            .collect())
                    }
                    _ => self.schema(&here)?,
                };
                let absent = node(Form::Not(node(Form::Required(name.clone()))));
                let made = self.count(any(vec![absent, then]))?;
                parts.push((format!("/{key}/{}", escape(name)), made));
            }
        }
        Ok(())
    }

    fn combinators(
        &mut self,
        object: &Map<String, Value>,
        location: &SchemaLocation,
        parts: &mut Vec<(String, Node)>,
    ) -> Result<(), SchemaError> {
        for key in ["allOf", "anyOf", "oneOf"] {
            let Some(Value::Array(listed)) = object.get(key) else { continue };
            let mut nodes = Vec::with_capacity(listed.len());
            for at in 0..listed.len() {
                let branch = child_location(&child_location(location, key), &at.to_string());
                let compiled = self.schema(&branch)?;
                if key != "allOf" && !self.draft(location).is_draft7_or_earlier() {
                    self.conditions.insert(branch, compiled.clone());
                }
                nodes.push(compiled);
            }
            if key == "allOf" {
                for (at, node) in nodes.into_iter().enumerate() {
                    parts.push((format!("/allOf/{at}"), node));
                }
                continue;
            }
            let made = match (nodes.len(), key) {
                (1, _) => nodes.remove(0),
                (_, "anyOf") => any(nodes),
                _ => node(Form::One(nodes)),
            };
            let made = self.count(made)?;
            parts.push((format!("/{key}"), made));
        }
        if object.contains_key("not") {
            let inner = self.schema(&child_location(location, "not"))?;
            let made = self.count(not(inner))?;
            parts.push(("/not".to_owned(), made));
        }
        if object.contains_key("if") && self.draft(location) >= Draft::Draft7 {
            let condition = self.schema(&child_location(location, "if"))?;
            self.conditions.insert(child_location(location, "if"), condition.clone());
            if object.contains_key("then") {
                let then = self.schema(&child_location(location, "then"))?;
                let made = self.count(any(vec![not(condition.clone()), then]))?;
                parts.push(("/then".to_owned(), made));
            }
            if object.contains_key("else") {
                let otherwise = self.schema(&child_location(location, "else"))?;
                let made = self.count(any(vec![condition, otherwise]))?;
                parts.push(("/else".to_owned(), made));
            }
        }
        Ok(())
    }

    /// Compiles the keywords whose meaning depends on sibling keywords (`unevaluated*`) or on the
    /// dynamic scope (`$dynamicRef`, `$recursiveRef`).
    fn context_dependent_keywords(
        &mut self,
        object: &Map<String, Value>,
        location: &SchemaLocation,
        parts: &mut Vec<(String, Node)>,
    ) -> Result<(), SchemaError> {
        if self.draft(location).is_draft7_or_earlier() {
            return Ok(());
        }
        for (key, plain) in
            [("unevaluatedProperties", "additionalProperties"), ("unevaluatedItems", "items")]
        {
            if !object.contains_key(key) {
                continue;
            }
            self.count_expansion(location)?;
            let inner = self.child_schema(&child_location(location, key))?;
            if matches!(inner.form, Form::True)
                || object.get(plain).is_some_and(|all_others| !all_others.is_array())
            {
                continue;
            }
            // Without these siblings, `unevaluatedProperties` is equivalent to
            // `additionalProperties`.
            let alone = ![
                "allOf",
                "anyOf",
                "oneOf",
                "not",
                "if",
                "$ref",
                "$dynamicRef",
                "$recursiveRef",
                "dependentSchemas",
                "contains",
            ]
            .iter()
            .any(|other| object.contains_key(*other));
            if alone && key == "unevaluatedProperties" {
                let at = parts.iter().position(|(step, _)| step == "/properties");
                let (named, patterns) = match at.map(|at| parts.remove(at).1) {
                    Some(node) => match &node.form {
                        Form::Props(props) => (props.named.clone(), props.patterns.clone()),
                        _ => (Vec::new(), Vec::new()),
                    },
                    None => (Vec::new(), Vec::new()),
                };
                self.literal(
                    parts,
                    "properties",
                    Form::Props(PropertySchemas { named, patterns, rest: inner }),
                )?;
                continue;
            }
            if key == "unevaluatedProperties" {
                let form = self.unevaluated_properties(location, parts, inner)?;
                self.literal(parts, key, form)?;
                continue;
            }
            // Which items count as evaluated depends on the sibling keywords, so they are part of
            // the node's identity.
            let whole = all(parts.clone()).id;
            let form = Form::Opaque {
                keyword: format!("{key} in {whole:x}"),
                inner: vec![inner],
                children: true,
            };
            self.literal(parts, key, form)?;
        }
        for key in ["$dynamicRef", "$recursiveRef"] {
            let Some(reference) = object.get(key).and_then(Value::as_str) else { continue };
            let target = if key == "$dynamicRef" {
                self.documents.resolve_dynamic(location, reference)
            } else {
                self.documents.resolve_recursive(location)
            };
            let made = match target {
                Some(target) => self.reference(&target, &child_location(location, key))?,
                None => node(Form::Opaque {
                    keyword: format!("{key} {reference} in {:x}", self.salt),
                    inner: Vec::new(),
                    children: true,
                }),
            };
            parts.push((format!("/{key}"), made));
        }
        Ok(())
    }
}

fn opaque(keyword: String) -> Form {
    Form::Opaque { keyword, inner: Vec::new(), children: false }
}

fn size(
    object: &Map<String, Value>,
    key: &str,
    location: &SchemaLocation,
) -> Result<Option<u64>, SchemaError> {
    let Some(value) = object.get(key) else { return Ok(None) };
    match whole_numbers(value).as_u64() {
        Some(size) => Ok(Some(size)),
        None => Err(invalid(
            &child_location(location, key),
            format!("`{value}` is not a non-negative integer"),
        )),
    }
}
