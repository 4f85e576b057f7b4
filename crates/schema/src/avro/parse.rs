//! Parses an Avro definition and enforces the specification rules that resolution and decoding rely
//! on.
//!
//! Invariant: a parsed schema has no unresolved name, no union directly inside a union and no
//! invalid default.

use super::{
    AvroField, AvroKind, AvroName, AvroSchema, AvroType, Decimal, LogicalType, TypeId, default,
};
use crate::error::SchemaError;
use crate::json::text;
use crate::limits::{
    DEFINITION_NESTING_MAX, DefinitionOrigin, NAMES_LEN_MAX, NODES_MAX, REFERENCES_LEN_MAX,
    REFERENCES_MAX,
};
use crate::references::References;
use danube_core::schema::SchemaType;
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn parse(
    definition: &[u8],
    references: &dyn References,
    origin: DefinitionOrigin,
) -> Result<AvroSchema, SchemaError> {
    let value = read_text(definition)?;
    let mut parser = AvroParser {
        references,
        origin,
        names_len: 0,
        types: Vec::new(),
        named: BTreeMap::new(),
        defaults: Vec::new(),
        depth: 0,
        pulled: 0,
        pulled_len: 0,
    };
    let (root, canonical) = parser.parse_type(&value, "", "")?;
    let schema = AvroSchema { types: parser.types, root, canonical: text::sorted(&canonical) };
    // The defaults of a stored definition were checked when it was registered.
    if origin == DefinitionOrigin::New {
        let mut defaults = default::DefaultChecker::new(&schema);
        for (path, of, value) in &parser.defaults {
            defaults.check(*of, value).map_err(|why| invalid(path, why))?;
        }
    }
    Ok(schema)
}

/// Parses a definition as JSON, or as an unquoted primitive type name, which many tools write.
fn read_text(definition: &[u8]) -> Result<Value, SchemaError> {
    if let Ok(word) = std::str::from_utf8(definition)
        && primitive(word.trim()).is_some()
    {
        return Ok(Value::String(word.trim().to_owned()));
    }
    text::parse(SchemaType::Avro, definition)
}

fn invalid(path: &str, why: impl Into<String>) -> SchemaError {
    let path = if path.is_empty() { "the top" } else { path };
    SchemaError::invalid(SchemaType::Avro, path, why)
}

fn primitive(word: &str) -> Option<AvroKind> {
    Some(match word {
        "null" => AvroKind::Null,
        "boolean" => AvroKind::Boolean,
        "int" => AvroKind::Int,
        "long" => AvroKind::Long,
        "float" => AvroKind::Float,
        "double" => AvroKind::Double,
        "bytes" => AvroKind::Bytes,
        "string" => AvroKind::String,
        _ => return None,
    })
}

struct AvroParser<'a> {
    references: &'a dyn References,
    origin: DefinitionOrigin,
    /// Total bytes of namespaces and field paths copied so far; limited to bound memory use.
    names_len: usize,
    types: Vec<AvroType>,
    named: BTreeMap<String, TypeId>,
    /// Field defaults to check once all types are parsed, as (field path, type, value).
    defaults: Vec<(String, TypeId, Value)>,
    depth: usize,
    pulled: usize,
    pulled_len: usize,
}

/// Result of parsing one Avro type: its ID and its canonical form.
type ParsedType = Result<(TypeId, Value), SchemaError>;

impl AvroParser<'_> {
    fn parse_type(&mut self, value: &Value, namespace: &str, path: &str) -> ParsedType {
        self.count_names(namespace.len() + path.len())?;
        self.depth += 1;
        if self.depth > DEFINITION_NESTING_MAX {
            return Err(SchemaError::TooLarge {
                kind: SchemaType::Avro,
                what: "its nesting, references included,",
                got: self.depth,
                max: DEFINITION_NESTING_MAX,
            });
        }
        let parsed = match value {
            Value::String(name) => self.by_name(name, namespace, path),
            Value::Array(branches) => self.union(branches, namespace, path),
            Value::Object(object) => self.object(object, namespace, path),
            other => Err(invalid(
                path,
                format!("`{other}` is not a type; write a name, a list or an object"),
            )),
        };
        self.depth -= 1;
        parsed
    }

    fn count_names(&mut self, len: usize) -> Result<(), SchemaError> {
        self.names_len = self.names_len.saturating_add(len);
        let what = "the length of its full names and field paths in bytes";
        self.origin.limit(SchemaType::Avro, what, self.names_len, NAMES_LEN_MAX)
    }

    /// Records the `logicalType` attribute that the JSON `object` declares for an Avro primitive or
    /// `fixed` type.
    fn annotate(
        &mut self,
        id: TypeId,
        object: &Map<String, Value>,
        path: &str,
    ) -> Result<(), SchemaError> {
        let of = &mut self.types[id];
        of.decimal = decimal(object, path)?;
        let name = object.get("logicalType").and_then(Value::as_str);
        of.logical = name.and_then(|name| LogicalType::of(name, &of.kind, of.decimal));
        Ok(())
    }

    fn push(&mut self, kind: AvroKind) -> Result<TypeId, SchemaError> {
        if self.types.len() >= NODES_MAX {
            return Err(SchemaError::TooLarge {
                kind: SchemaType::Avro,
                what: "its number of types",
                got: self.types.len() + 1,
                max: NODES_MAX,
            });
        }
        self.types.push(AvroType { kind, decimal: None, logical: None });
        Ok(self.types.len() - 1)
    }

    fn by_name(&mut self, name: &str, namespace: &str, path: &str) -> ParsedType {
        if let Some(kind) = primitive(name) {
            return Ok((self.push(kind)?, json!(name)));
        }
        let full = qualify(name, namespace);
        // An unqualified name falls back to the null namespace, as in most Avro libraries.
        for candidate in [full.as_str(), name] {
            if let Some(id) = self.named.get(candidate) {
                return Ok((*id, json!(candidate)));
            }
        }
        self.resolve_from_registry(&full, name, path)
    }

    fn resolve_from_registry(&mut self, full: &str, name: &str, path: &str) -> ParsedType {
        let found = [full, name].into_iter().find_map(|wanted| {
            let bytes = self.references.definition(wanted)?;
            Some((wanted.to_owned(), bytes))
        });
        let Some((wanted, bytes)) = found else {
            return Err(SchemaError::UnknownReference {
                kind: SchemaType::Avro,
                path: path.to_owned(),
                name: full.to_owned(),
            });
        };
        self.pulled += 1;
        self.pulled_len += bytes.len();
        for (what, got, max) in [
            ("its number of references", self.pulled, REFERENCES_MAX),
            ("the length of its references in bytes", self.pulled_len, REFERENCES_LEN_MAX),
        ] {
            if got > max {
                return Err(SchemaError::TooLarge { kind: SchemaType::Avro, what, got, max });
            }
        }
        let value = read_text(&bytes)?;
        let (id, canonical) = self.parse_type(&value, "", &wanted)?;
        match self.named.get(&wanted) {
            // The referenced definition may define other types besides the requested one.
            Some(named) if *named == id => Ok((id, canonical)),
            Some(named) => Ok((*named, json!([canonical, wanted]))),
            None => Err(invalid(
                path,
                format!(
                    "the registry's definition for `{wanted}` does not define a type of that name"
                ),
            )),
        }
    }

    fn union(&mut self, branches: &[Value], namespace: &str, path: &str) -> ParsedType {
        let mut ids = Vec::with_capacity(branches.len());
        let mut forms = Vec::with_capacity(branches.len());
        let mut seen = BTreeSet::new();
        for branch in branches {
            let (id, form) = self.parse_type(branch, namespace, path)?;
            let key = match &self.types[id].kind {
                AvroKind::Union(_) => {
                    return Err(invalid(
                        path,
                        "a union cannot contain another union; flatten the branches into one list",
                    ));
                }
                AvroKind::Record { name, .. }
                | AvroKind::Enum { name, .. }
                | AvroKind::Fixed { name, .. } => name.full.clone(),
                AvroKind::Array(_) => "array".to_owned(),
                AvroKind::Map(_) => "map".to_owned(),
                kind => format!("{kind:?}").to_ascii_lowercase(),
            };
            if !seen.insert(key.clone()) {
                return Err(invalid(
                    path,
                    format!(
                        "the union has two branches `{key}`; a type may occur twice only if it \
                         is a named type and the names differ"
                    ),
                ));
            }
            ids.push(id);
            forms.push(form);
        }
        Ok((self.push(AvroKind::Union(ids))?, Value::Array(forms)))
    }

    fn object(&mut self, object: &Map<String, Value>, namespace: &str, path: &str) -> ParsedType {
        let of = object.get("type").ok_or_else(|| invalid(path, "`type` is missing"))?;
        let Value::String(word) = of else {
            // {"type": {...}} and {"type": [...]} are the inner type.
            return self.parse_type(of, namespace, path);
        };
        match word.as_str() {
            "record" | "error" => self.record(object, namespace, path),
            "enum" => self.enumeration(object, namespace, path),
            "fixed" => self.fixed(object, namespace, path),
            "array" => self.container(object, "items", namespace, path),
            "map" => self.container(object, "values", namespace, path),
            _ => {
                let (id, form) = self.by_name(word, namespace, path)?;
                let mut kept = properties(object, &["type"]);
                if primitive(word).is_some() {
                    self.annotate(id, object, path)?;
                }
                if kept.is_empty() {
                    return Ok((id, form));
                }
                kept.insert("type".into(), form);
                Ok((id, Value::Object(kept)))
            }
        }
    }

    fn container(
        &mut self,
        object: &Map<String, Value>,
        key: &str,
        namespace: &str,
        path: &str,
    ) -> ParsedType {
        let inner = object.get(key).ok_or_else(|| invalid(path, format!("`{key}` is missing")))?;
        let mark = if key == "items" { "[]" } else { "{}" };
        let (of, form) = self.parse_type(inner, namespace, &format!("{path}{mark}"))?;
        let kind = if key == "items" { AvroKind::Array(of) } else { AvroKind::Map(of) };
        let mut canonical = properties(object, &[key, "default"]);
        canonical.insert(key.to_owned(), form);
        Ok((self.push(kind)?, Value::Object(canonical)))
    }

    /// Registers the name of a record, enum or fixed type. Returns its ID, its name and the
    /// namespace for types nested in it.
    fn declare(
        &mut self,
        object: &Map<String, Value>,
        namespace: &str,
        path: &str,
    ) -> Result<(TypeId, AvroName, String), SchemaError> {
        let name = object
            .get("name")
            .and_then(Value::as_str)
            .ok_or_else(|| invalid(path, "a named type has no `name`"))?;
        let own = match object.get("namespace") {
            None | Some(Value::Null) => namespace,
            Some(Value::String(own)) => own,
            Some(other) => {
                return Err(invalid(path, format!("namespace `{other}` is not a string")));
            }
        };
        let full = qualify(name, own);
        check_name(&full, path, true)?;
        if primitive(&full).is_some() {
            return Err(invalid(path, format!("`{full}` is the name of a primitive type")));
        }
        let space = full.rsplit_once('.').map_or("", |(space, _)| space).to_owned();
        let mut aliases = Vec::new();
        for alias in strings(object, "aliases", path)? {
            self.count_names(space.len())?;
            let alias = qualify(&alias, &space);
            check_name(&alias, path, true)?;
            aliases.push(alias);
        }
        // Insert an empty record as a placeholder, so that the type can refer to itself.
        let unfinished = AvroName { full: full.clone(), aliases: Vec::new() };
        let id = self.push(AvroKind::Record { name: unfinished, fields: Vec::new() })?;
        if self.named.insert(full.clone(), id).is_some() {
            return Err(invalid(
                path,
                format!("`{full}` is defined twice; refer to it by its name the second time"),
            ));
        }
        Ok((id, AvroName { full, aliases }, space))
    }

    fn record(&mut self, object: &Map<String, Value>, namespace: &str, path: &str) -> ParsedType {
        let (id, name, space) = self.declare(object, namespace, path)?;
        let Some(Value::Array(listed)) = object.get("fields") else {
            return Err(invalid(path, format!("record `{}` has no list of `fields`", name.full)));
        };
        let here = if path.is_empty() { name.simple().to_owned() } else { path.to_owned() };
        let mut taken = BTreeSet::new();
        let mut fields = Vec::with_capacity(listed.len());
        let mut forms = Vec::with_capacity(listed.len());
        for (at, listed) in listed.iter().enumerate() {
            let Some(object) = listed.as_object() else {
                return Err(invalid(&here, format!("field {at} is not an object")));
            };
            let (field, form) = self.field(object, &space, &here, at)?;
            if !taken.insert(field.name.clone()) {
                return Err(invalid(&here, format!("field `{}` is listed twice", field.name)));
            }
            fields.push(field);
            forms.push(form);
        }
        let mut canonical = named_properties(object, &name, &["fields"]);
        canonical.insert("fields".into(), Value::Array(forms));
        canonical.insert("type".into(), json!("record"));
        self.types[id].kind = AvroKind::Record { name, fields };
        Ok((id, Value::Object(canonical)))
    }

    fn field(
        &mut self,
        object: &Map<String, Value>,
        namespace: &str,
        record: &str,
        at: usize,
    ) -> Result<(AvroField, Value), SchemaError> {
        let name = object
            .get("name")
            .and_then(Value::as_str)
            .ok_or_else(|| invalid(record, format!("field {at} has no `name`")))?
            .to_owned();
        check_name(&name, record, false)?;
        let path = format!("{record}.{name}");
        let aliases = strings(object, "aliases", &path)?;
        for alias in &aliases {
            check_name(alias, &path, false)?;
        }
        let of = object.get("type").ok_or_else(|| invalid(&path, "`type` is missing"))?;
        let (of, form) = self.parse_type(of, namespace, &path)?;
        let default = object.get("default").cloned();
        if let Some(value) = &default {
            self.defaults.push((path, of, value.clone()));
        }
        let mut canonical = properties(object, &["type"]);
        canonical.insert("type".into(), form);
        Ok((AvroField { name, aliases, of, default }, Value::Object(canonical)))
    }

    fn enumeration(
        &mut self,
        object: &Map<String, Value>,
        namespace: &str,
        path: &str,
    ) -> ParsedType {
        let (id, name, _) = self.declare(object, namespace, path)?;
        let here = if path.is_empty() { name.simple().to_owned() } else { path.to_owned() };
        if !object.contains_key("symbols") {
            return Err(invalid(&here, format!("enum `{}` has no list of `symbols`", name.full)));
        }
        let symbols = strings(object, "symbols", &here)?;
        let mut taken = BTreeSet::new();
        for symbol in &symbols {
            check_name(symbol, &here, false)?;
            if !taken.insert(symbol) {
                return Err(invalid(&here, format!("symbol `{symbol}` is listed twice")));
            }
        }
        let default = match object.get("default") {
            None => None,
            Some(Value::String(symbol)) if taken.contains(symbol) => Some(symbol.clone()),
            Some(other) => {
                return Err(invalid(
                    &here,
                    format!("default `{other}` is not one of the symbols {symbols:?}"),
                ));
            }
        };
        let canonical = named_properties(object, &name, &[]);
        self.types[id].kind = AvroKind::Enum { name, symbols, default };
        Ok((id, Value::Object(canonical)))
    }

    fn fixed(&mut self, object: &Map<String, Value>, namespace: &str, path: &str) -> ParsedType {
        let (id, name, _) = self.declare(object, namespace, path)?;
        let size = object.get("size").and_then(whole).and_then(|size| usize::try_from(size).ok());
        let Some(size) = size.filter(|size| *size <= i32::MAX as usize) else {
            return Err(invalid(
                path,
                format!("fixed `{}` has no `size` from 0 to 2147483647", name.full),
            ));
        };
        let canonical = named_properties(object, &name, &[]);
        self.types[id].kind = AvroKind::Fixed { name, size };
        self.annotate(id, object, path)?;
        Ok((id, Value::Object(canonical)))
    }
}

/// Returns the precision and scale if `object` declares a decimal logical type. Fails if they are
/// invalid.
fn decimal(object: &Map<String, Value>, path: &str) -> Result<Option<Decimal>, SchemaError> {
    if object.get("logicalType").and_then(Value::as_str) != Some("decimal") {
        return Ok(None);
    }
    let precision = object.get("precision").and_then(whole);
    let scale = object.get("scale").map_or(Some(0), whole);
    match (precision, scale) {
        (Some(precision), Some(scale)) if precision > 0 && scale <= precision => {
            Ok(Some(Decimal { precision, scale }))
        }
        _ => Err(invalid(
            path,
            "a decimal needs a `precision` above 0 and a `scale` from 0 to the precision",
        )),
    }
}

/// Reads a non-negative integer, written as either `8` or `8.0`.
fn whole(value: &Value) -> Option<u64> {
    text::whole_numbers(value).as_u64()
}

fn qualify(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        name.trim_start_matches('.').to_owned()
    } else {
        format!("{namespace}.{name}")
    }
}

fn check_name(name: &str, path: &str, dotted: bool) -> Result<(), SchemaError> {
    let good = |part: &str| {
        let mut chars = part.chars();
        chars.next().is_some_and(|first| first.is_ascii_alphabetic() || first == '_')
            && chars.all(|next| next.is_ascii_alphanumeric() || next == '_')
    };
    let fine = if dotted { name.split('.').all(good) } else { good(name) };
    if fine {
        return Ok(());
    }
    Err(invalid(
        path,
        format!(
            "`{name}` is not a valid name; use letters, digits and `_`, and do not start with a \
             digit"
        ),
    ))
}

fn strings(object: &Map<String, Value>, key: &str, path: &str) -> Result<Vec<String>, SchemaError> {
    match object.get(key) {
        None | Some(Value::Null) => Ok(Vec::new()),
        Some(Value::Array(listed)) => listed
            .iter()
            .map(|item| {
                item.as_str().map(str::to_owned).ok_or_else(|| {
                    invalid(path, format!("`{key}` holds `{item}`, which is not a string"))
                })
            })
            .collect(),
        Some(other) => Err(invalid(path, format!("`{key}` is `{other}`, not a list of strings"))),
    }
}

/// Returns the attributes of `object` that the canonical form keeps: all except `doc` and those in
/// `without`.
fn properties(object: &Map<String, Value>, without: &[&str]) -> Map<String, Value> {
    object
        .iter()
        .filter(|(key, _)| *key != "doc" && !without.contains(&key.as_str()))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

fn named_properties(
    object: &Map<String, Value>,
    name: &AvroName,
    without: &[&str],
) -> Map<String, Value> {
    let mut kept = properties(object, without);
    kept.remove("namespace");
    kept.insert("name".into(), json!(name.full));
    if !name.aliases.is_empty() {
        kept.insert("aliases".into(), json!(name.aliases));
    }
    kept
}
