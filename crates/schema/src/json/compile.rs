//! Compiles a JSON Schema document into a graph of constraint nodes: one node per keyword, with
//! references inlined and recursive references replaced by keys.
//!
//! Keywords unknown to the document's draft are ignored, as a validator would. Known keywords that
//! the nodes cannot express become [`Form::Opaque`] and are never dropped.

mod unevaluated;

use super::cycles::{Components, Edges, location_key};
use super::documents::{Documents, Draft, Place, escape};
use super::node::{Form, Node, NodeBody, Props, TypeSet, all, any, node, not, truth};
use super::pattern::Patterns;
use super::ratio::Ratio;
use super::text::whole_numbers;
use crate::error::SchemaError;
use crate::limits::{NODES_MAX, Origin};
use danube_core::schema::SchemaType;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) struct Compiled {
    pub(crate) root: Node,
    pub(crate) targets: BTreeMap<u128, Node>,
}

/// Maximum nesting depth of subschemas, counting followed references.
const DEPTH_MAX: usize = 200;

/// Compiles `documents` into constraint nodes. `salt` is a hash of the whole definition; it
/// identifies constraints whose meaning depends on the rest of the definition.
pub(crate) fn compile(
    documents: &Documents,
    salt: u128,
    origin: Origin,
    patterns: &mut Patterns,
) -> Result<Compiled, SchemaError> {
    match compile_by(Rules::Current, documents, salt, origin, patterns) {
        Err(_) if origin == Origin::Stored => {
            compile_by(Rules::FirstRelease, documents, salt, origin, patterns)
        }
        compiled => compiled,
    }
}

/// The set of rules that decides which JSON Schema keywords are compiled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rules {
    Current,
    /// Rules of the first release: every document uses the root document's draft, and
    /// `dependencies` is ignored after draft-07. A stored definition may have errors in the
    /// keywords that these rules skip.
    FirstRelease,
}

fn compile_by(
    rules: Rules,
    documents: &Documents,
    salt: u128,
    origin: Origin,
    patterns: &mut Patterns,
) -> Result<Compiled, SchemaError> {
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
        return Ok(Compiled { root, targets: BTreeMap::new() });
    }
    // The first pass found the reference cycles. The second compiles their content, and the third
    // keys them by that content.
    let edges = std::mem::take(&mut compiler.edges);
    let components = Components::find(&top, &edges);
    compiler.again(components.location_keys())?;
    compiler.again(components.content_keys(&compiler.done))?;
    let Compiler { done, keys, .. } = compiler;
    let targets: BTreeMap<u128, Node> =
        keys.iter().map(|(place, key)| (*key, done[place].clone())).collect();
    let mut colours = BTreeMap::new();
    if targets.values().any(|target| ends_in_itself(target, &targets, &mut colours)) {
        return Err(invalid(&top, NO_END));
    }
    Ok(Compiled { root: done[&top].clone(), targets })
}

const NO_END: &str = "a reference leads back to itself without going into the value, so no validation \
                      would end";

const DRAFT_04_BOUND: &str = "`true` and `false` are allowed here in draft-04 only; give a number, or add \
                              \"$schema\": \"http://json-schema.org/draft-04/schema#\"";

const DRAFT_07_TUPLE: &str = "a list is allowed here up to draft 2019-09; use `prefixItems`, or add \
                              \"$schema\": \"http://json-schema.org/draft-07/schema#\"";

/// Returns whether `node` leads to a reference cycle that never descends into the value, so that
/// validation would not terminate. In `colours`, `true` marks a node being visited and `false` a
/// finished one.
fn ends_in_itself(
    node: &Node,
    targets: &BTreeMap<u128, Node>,
    colours: &mut BTreeMap<*const NodeBody, bool>,
) -> bool {
    let at = std::sync::Arc::as_ptr(node);
    if let Some(under_way) = colours.get(&at) {
        return *under_way;
    }
    colours.insert(at, true);
    let mut visit = |inner: &Node| ends_in_itself(inner, targets, colours);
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
    documents: &'a Documents,
    rules: Rules,
    origin: Origin,
    salt: u128,
    depth: usize,
    patterns: &'a mut Patterns,
    /// Reference targets that are already compiled.
    done: BTreeMap<Place, Node>,
    /// The keys of `done`, in the order in which the first pass finished them.
    finished: Vec<Place>,
    /// Reference targets being compiled, outermost first.
    open: Vec<Place>,
    /// Index in `open` from which the targets apply to the current JSON value rather than to an
    /// enclosing one.
    in_place_from: usize,
    edges: Edges,
    recursive: BTreeSet<Place>,
    /// The key of every target that is part of a cycle; empty in the first pass.
    keys: BTreeMap<Place, u128>,
    /// The compiled branches of `anyOf`, `oneOf` and `if`, for `unevaluatedProperties`.
    conditions: BTreeMap<Place, Node>,
    nodes: usize,
    /// Steps that all `unevaluatedProperties` have taken to find what their siblings evaluate.
    evaluation_steps: usize,
    /// Expanded size of each subschema, cached by `count_expansion`; `expanded` is the running
    /// total.
    expansions: BTreeMap<Place, usize>,
    expanded: usize,
}

type Compiling = Result<Node, SchemaError>;

fn invalid(place: &Place, why: impl Into<String>) -> SchemaError {
    SchemaError::invalid(SchemaType::JsonSchema, format!("#{}", place.pointer), why)
}

fn step(place: &Place, key: &str) -> Place {
    Place { document: place.document, pointer: format!("{}/{}", place.pointer, escape(key)) }
}

impl Compiler<'_> {
    /// Recompiles every reference target, replacing references into a cycle with their key. Targets
    /// outside cycles are compiled before those that refer to them, so nothing recurses.
    fn again(&mut self, keys: BTreeMap<Place, u128>) -> Result<(), SchemaError> {
        self.keys = keys;
        self.conditions.clear();
        (self.nodes, self.evaluation_steps) = (0, 0);
        for place in self.finished.clone() {
            let compiled = self.schema(&place)?;
            self.done.insert(place, compiled);
        }
        Ok(())
    }

    /// Returns the node for the target of a reference, compiling it on first use.
    fn reference(&mut self, target: &Place, from: &Place) -> Compiling {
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
                return Err(invalid(from, NO_END));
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

    fn draft(&self, place: &Place) -> Draft {
        match self.rules {
            Rules::Current => self.documents.draft_at(place),
            Rules::FirstRelease => self.documents.draft(),
        }
    }

    fn count(&mut self, node: Node) -> Compiling {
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
    fn below(&mut self, place: &Place) -> Compiling {
        let outer = std::mem::replace(&mut self.in_place_from, self.open.len());
        let compiled = self.schema(place);
        self.in_place_from = outer;
        compiled
    }

    /// Compiles a subschema that applies to the current value.
    fn schema(&mut self, place: &Place) -> Compiling {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(SchemaError::TooLarge {
                kind: SchemaType::JsonSchema,
                what: "its nesting, references followed,",
                got: self.depth,
                max: DEPTH_MAX,
            });
        }
        let compiled = self.keywords(place);
        self.depth -= 1;
        compiled
    }

    fn keywords(&mut self, place: &Place) -> Compiling {
        let object = match self.documents.value(place) {
            Some(Value::Bool(holds)) => return Ok(truth(*holds)),
            Some(Value::Object(object)) => object,
            _ => return Err(invalid(place, "a schema is an object, `true` or `false`")),
        };
        let mut parts = Vec::new();
        if let Some(target) = object.get("$ref") {
            let compiled = self.follow(place, "$ref", target)?;
            parts.push(("/$ref".to_owned(), compiled));
            if self.draft(place).is_old() {
                return self.count(all(parts));
            }
        }
        self.any_value(object, place, &mut parts)?;
        self.numbers_and_strings(object, place, &mut parts)?;
        self.arrays(object, place, &mut parts)?;
        self.objects(object, place, &mut parts)?;
        self.combinators(object, place, &mut parts)?;
        self.unmodelled(object, place, &mut parts)?;
        self.count(all(parts))
    }

    fn follow(&mut self, place: &Place, key: &str, reference: &Value) -> Compiling {
        let here = step(place, key);
        let Some(text) = reference.as_str() else {
            return Err(invalid(&here, format!("`{key}` is not a string")));
        };
        match self.documents.resolve(place, text) {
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
        place: &Place,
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
                    invalid(&step(place, "type"), format!("`{word}` is not a type of JSON"))
                })?);
            }
            self.literal(parts, "type", Form::Types(set))?;
        }
        if let Some(values) = object.get("enum") {
            let Some(values) = values.as_array() else {
                return Err(invalid(&step(place, "enum"), "`enum` is not a list"));
            };
            let values = values.iter().map(whole_numbers).collect();
            self.literal(parts, "enum", Form::Values(values))?;
        }
        if let Some(value) = object.get("const").filter(|_| self.draft(place) > Draft::Draft4) {
            self.literal(parts, "const", Form::Values(vec![whole_numbers(value)]))?;
        }
        Ok(())
    }

    fn numbers_and_strings(
        &mut self,
        object: &Map<String, Value>,
        place: &Place,
        parts: &mut Vec<(String, Node)>,
    ) -> Result<(), SchemaError> {
        for key in ["minimum", "exclusiveMinimum", "maximum", "exclusiveMaximum", "multipleOf"] {
            let Some(value) = object.get(key) else { continue };
            let mut exclusive = key.starts_with("exclusive");
            if self.draft(place) == Draft::Draft4 {
                // In draft-04, `exclusiveMinimum` and `exclusiveMaximum` are booleans that modify
                // the bound.
                if exclusive {
                    continue;
                }
                let switch = if key == "minimum" { "exclusiveMinimum" } else { "exclusiveMaximum" };
                exclusive = object.get(switch) == Some(&Value::Bool(true));
            } else if exclusive && value.is_boolean() {
                return Err(invalid(&step(place, key), DRAFT_04_BOUND));
            }
            if !value.is_number() {
                return Err(invalid(&step(place, key), format!("`{value}` is not a number")));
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
                _ => return Err(invalid(&step(place, key), "`multipleOf` is not above 0")),
            };
            self.literal(parts, key, form)?;
        }
        if let Some(len) = size(object, "minLength", place)?.filter(|len| *len > 0) {
            self.literal(parts, "minLength", Form::MinLength(len))?;
        }
        if let Some(len) = size(object, "maxLength", place)? {
            self.literal(parts, "maxLength", Form::MaxLength(len))?;
        }
        if let Some(text) = object.get("pattern").and_then(Value::as_str) {
            let pattern = self.patterns.get(text, &step(place, "pattern").pointer)?;
            if !matches!(text, "" | "^" | ".*" | "^.*") {
                self.literal(parts, "pattern", Form::Pattern(pattern))?;
            }
        }
        Ok(())
    }

    fn arrays(
        &mut self,
        object: &Map<String, Value>,
        place: &Place,
        parts: &mut Vec<(String, Node)>,
    ) -> Result<(), SchemaError> {
        if let Some(len) = size(object, "minItems", place)?.filter(|len| *len > 0) {
            self.literal(parts, "minItems", Form::MinItems(len))?;
        }
        if let Some(len) = size(object, "maxItems", place)? {
            self.literal(parts, "maxItems", Form::MaxItems(len))?;
        }
        if object.get("uniqueItems") == Some(&Value::Bool(true)) {
            self.literal(parts, "uniqueItems", Form::Unique)?;
        }
        let listed_items =
            self.draft(place).has_item_lists() && object.get("items").is_some_and(Value::is_array);
        let (prefix_key, rest_key) = match (self.draft(place).has_item_lists(), listed_items) {
            (false, _) => ("prefixItems", "items"),
            (true, true) => ("items", "additionalItems"),
            (true, false) => ("", "items"),
        };
        let mut prefix = Vec::new();
        if let Some(Value::Array(listed)) = object.get(prefix_key) {
            for at in 0..listed.len() {
                prefix.push(self.below(&step(&step(place, prefix_key), &at.to_string()))?);
            }
        }
        let rest = match object.get(rest_key) {
            Some(Value::Array(_)) if rest_key == "items" => {
                return Err(invalid(&step(place, rest_key), DRAFT_07_TUPLE));
            }
            Some(_) => self.below(&step(place, rest_key))?,
            None => truth(true),
        };
        let says_nothing = |node: &Node| matches!(node.form, Form::True);
        if !(prefix.iter().all(says_nothing) && says_nothing(&rest)) {
            self.literal(parts, rest_key, Form::Items { prefix, rest })?;
        }
        if object.contains_key("contains") && self.draft(place) > Draft::Draft4 {
            let of = self.below(&step(place, "contains"))?;
            let (mut min, mut max) = (1, None);
            if !self.draft(place).is_old() {
                min = size(object, "minContains", place)?.unwrap_or(1);
                max = size(object, "maxContains", place)?;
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
        place: &Place,
        parts: &mut Vec<(String, Node)>,
    ) -> Result<(), SchemaError> {
        if let Some(len) = size(object, "minProperties", place)?.filter(|len| *len > 0) {
            self.literal(parts, "minProperties", Form::MinProps(len))?;
        }
        if let Some(len) = size(object, "maxProperties", place)? {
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
                named.push((name.clone(), self.below(&step(&step(place, "properties"), name))?));
            }
        }
        let mut patterns = Vec::new();
        if let Some(Value::Object(properties)) = object.get("patternProperties") {
            for text in properties.keys() {
                let here = step(&step(place, "patternProperties"), text);
                let pattern = self.patterns.get_for_names(text, &here.pointer)?;
                patterns.push((pattern, self.below(&here)?));
            }
        }
        let mut rest = truth(true);
        if object.contains_key("additionalProperties") {
            rest = self.below(&step(place, "additionalProperties"))?;
        }
        if !(named.is_empty() && patterns.is_empty() && matches!(rest.form, Form::True)) {
            named.sort_by(|(a, _), (b, _)| a.cmp(b));
            self.literal(parts, "properties", Form::Props(Props { named, patterns, rest }))?;
        }
        if object.contains_key("propertyNames") && self.draft(place) > Draft::Draft4 {
            let names = self.below(&step(place, "propertyNames"))?;
            self.literal(parts, "propertyNames", Form::Names(names))?;
        }
        self.dependencies(object, place, parts)
    }

    fn dependencies(
        &mut self,
        object: &Map<String, Value>,
        place: &Place,
        parts: &mut Vec<(String, Node)>,
    ) -> Result<(), SchemaError> {
        // The validator honours `dependencies` in every draft.
        let keys: &[&str] = match self.draft(place).is_old() {
            true => &["dependencies"],
            false if self.rules == Rules::FirstRelease => {
                &["dependentRequired", "dependentSchemas"]
            }
            false => &["dependencies", "dependentRequired", "dependentSchemas"],
        };
        for key in keys {
            let Some(Value::Object(dependencies)) = object.get(*key) else { continue };
            for (name, then) in dependencies {
                let here = step(&step(place, key), name);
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
        place: &Place,
        parts: &mut Vec<(String, Node)>,
    ) -> Result<(), SchemaError> {
        for key in ["allOf", "anyOf", "oneOf"] {
            let Some(Value::Array(listed)) = object.get(key) else { continue };
            let mut nodes = Vec::with_capacity(listed.len());
            for at in 0..listed.len() {
                let branch = step(&step(place, key), &at.to_string());
                let compiled = self.schema(&branch)?;
                if key != "allOf" && !self.draft(place).is_old() {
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
            let inner = self.schema(&step(place, "not"))?;
            let made = self.count(not(inner))?;
            parts.push(("/not".to_owned(), made));
        }
        if object.contains_key("if") && self.draft(place) >= Draft::Draft7 {
            let condition = self.schema(&step(place, "if"))?;
            self.conditions.insert(step(place, "if"), condition.clone());
            if object.contains_key("then") {
                let then = self.schema(&step(place, "then"))?;
                let made = self.count(any(vec![not(condition.clone()), then]))?;
                parts.push(("/then".to_owned(), made));
            }
            if object.contains_key("else") {
                let otherwise = self.schema(&step(place, "else"))?;
                let made = self.count(any(vec![condition, otherwise]))?;
                parts.push(("/else".to_owned(), made));
            }
        }
        Ok(())
    }

    /// Compiles the keywords whose meaning depends on sibling keywords (`unevaluated*`) or on the
    /// dynamic scope (`$dynamicRef`, `$recursiveRef`).
    fn unmodelled(
        &mut self,
        object: &Map<String, Value>,
        place: &Place,
        parts: &mut Vec<(String, Node)>,
    ) -> Result<(), SchemaError> {
        if self.draft(place).is_old() {
            return Ok(());
        }
        for (key, plain) in
            [("unevaluatedProperties", "additionalProperties"), ("unevaluatedItems", "items")]
        {
            if !object.contains_key(key) {
                continue;
            }
            self.count_expansion(place)?;
            let inner = self.below(&step(place, key))?;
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
                    Form::Props(Props { named, patterns, rest: inner }),
                )?;
                continue;
            }
            if key == "unevaluatedProperties" {
                let form = self.unevaluated_properties(place, parts, inner)?;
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
                self.documents.resolve_dynamic(place, reference)
            } else {
                self.documents.resolve_recursive(place)
            };
            let made = match target {
                Some(target) => self.reference(&target, &step(place, key))?,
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

fn size(object: &Map<String, Value>, key: &str, place: &Place) -> Result<Option<u64>, SchemaError> {
    let Some(value) = object.get(key) else { return Ok(None) };
    match whole_numbers(value).as_u64() {
        Some(size) => Ok(Some(size)),
        None => {
            Err(invalid(&step(place, key), format!("`{value}` is not a whole number from 0 up")))
        }
    }
}
