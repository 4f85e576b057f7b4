//! Collects a JSON Schema and the documents it references, and indexes their `$id`s and anchors.
//! References resolve only within these documents or through the schema registry, never over the
//! network.

use crate::error::SchemaError;
use crate::limits::{DefinitionOrigin, REFERENCES_LEN_MAX, REFERENCES_MAX};
use crate::references::References;
use danube_core::schema::SchemaType;
use serde_json::Value;
use std::collections::BTreeMap;

use super::canonical::{DATA, NAME_MAPS};
use super::text;

/// Maximum total bytes of the JSON pointers and base URIs of all values in a definition. A long key
/// is repeated in every pointer below it.
const POINTERS_LEN_MAX: usize = 64 << 20;

/// The JSON Schema draft that a document follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Draft {
    Draft4,
    Draft6,
    Draft7,
    Draft201909,
    Draft202012,
}

impl Draft {
    fn of(document: &Value) -> Result<Draft, SchemaError> {
        let Some(uri) = document.get("$schema").and_then(Value::as_str) else {
            return Ok(Draft::Draft202012);
        };
        let bare = uri.trim_end_matches('#');
        let bare =
            bare.strip_prefix("https://").or_else(|| bare.strip_prefix("http://")).unwrap_or(bare);
        Ok(match bare {
            "json-schema.org/draft-04/schema" => Draft::Draft4,
            "json-schema.org/draft-06/schema" => Draft::Draft6,
            "json-schema.org/draft-07/schema" => Draft::Draft7,
            "json-schema.org/draft/2019-09/schema" => Draft::Draft201909,
            "json-schema.org/draft/2020-12/schema" | "json-schema.org/schema" => Draft::Draft202012,
            _ => {
                return Err(SchemaError::invalid(
                    SchemaType::JsonSchema,
                    "#/$schema",
                    format!(
                        "`{uri}` is not a supported draft; use draft-04, draft-06, draft-07, \
                         2019-09 or 2020-12"
                    ),
                ));
            }
        })
    }

    pub(crate) fn validator(self) -> jsonschema::Draft {
        match self {
            Draft::Draft4 => jsonschema::Draft::Draft4,
            Draft::Draft6 => jsonschema::Draft::Draft6,
            Draft::Draft7 => jsonschema::Draft::Draft7,
            Draft::Draft201909 => jsonschema::Draft::Draft201909,
            Draft::Draft202012 => jsonschema::Draft::Draft202012,
        }
    }

    /// Returns whether this is draft-07 or earlier, where keywords next to `$ref` are ignored.
    pub(crate) fn is_draft7_or_earlier(self) -> bool {
        self <= Draft::Draft7
    }

    /// Returns whether an array under `items` describes a tuple in this draft.
    pub(crate) fn has_item_lists(self) -> bool {
        self != Draft::Draft202012
    }
}

/// A location in a JSON Schema: a document index and a JSON pointer into that document.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SchemaLocation {
    pub(crate) document: usize,
    pub(crate) pointer: String,
}

impl SchemaLocation {
    /// Returns the location of the member or item `key` of the value here.
    pub fn child(&self, key: &str) -> SchemaLocation {
        let pointer = format!("{}/{}", self.pointer, escape(key));
        SchemaLocation { document: self.document, pointer }
    }
}

/// A JSON Schema together with the documents that it references.
pub struct SchemaDocuments {
    texts: Vec<(String, Value)>,
    draft: Draft,
    /// Location of each schema resource, by absolute URI without fragment.
    resources: BTreeMap<String, SchemaLocation>,
    /// Base URI of each schema resource, by location.
    bases: BTreeMap<SchemaLocation, String>,
    /// Location of each anchor, by (resource URI, anchor name).
    anchors: BTreeMap<(String, String), SchemaLocation>,
    dynamic_anchors: BTreeMap<String, Vec<SchemaLocation>>,
    has_recursive_anchor: bool,
}

impl SchemaDocuments {
    pub(crate) fn gather(
        root: &Value,
        references: &dyn References,
        origin: DefinitionOrigin,
    ) -> Result<SchemaDocuments, SchemaError> {
        let mut len = 0_usize;
        let mut count_pointers = |document: &Value, uri: &str| {
            len = len.saturating_add(pointers_len(document, uri.len()));
            let what = "the length of the JSON pointers to its values in bytes";
            origin.limit(SchemaType::JsonSchema, what, len, POINTERS_LEN_MAX)
        };
        count_pointers(root, "")?;
        let mut documents = SchemaDocuments {
            texts: Vec::new(),
            draft: Draft::of(root)?,
            resources: BTreeMap::new(),
            bases: BTreeMap::new(),
            anchors: BTreeMap::new(),
            dynamic_anchors: BTreeMap::new(),
            has_recursive_anchor: false,
        };
        let mut unresolved = documents.add_document(String::new(), root.clone());
        let mut pulled_len = 0;
        while let Some((location, uri, raw)) = unresolved.pop() {
            if documents.resources.contains_key(&uri) {
                continue;
            }
            // The registry may know it by the text of the reference or by the resolved URI.
            let found = [raw.as_str(), uri.as_str()]
                .into_iter()
                .find_map(|name| references.definition(name).map(|bytes| (name, bytes)));
            let Some((_, bytes)) = found else {
                // Validators have the metaschemas built in. A comparison that involves one is
                // undecided.
                if uri.contains("json-schema.org/draft") {
                    continue;
                }
                return Err(SchemaError::UnknownReference {
                    kind: SchemaType::JsonSchema,
                    path: format!("#{}", location.pointer),
                    name: raw,
                });
            };
            pulled_len += bytes.len();
            for (what, got, max) in [
                ("its number of references", documents.texts.len(), REFERENCES_MAX),
                ("the length of its references in bytes", pulled_len, REFERENCES_LEN_MAX),
            ] {
                if got > max {
                    return Err(SchemaError::TooLarge {
                        kind: SchemaType::JsonSchema,
                        what,
                        got,
                        max,
                    });
                }
            }
            let value = text::parse(SchemaType::JsonSchema, &bytes)?;
            count_pointers(&value, &uri)?;
            unresolved.extend(documents.add_document(uri, value));
        }
        Ok(documents)
    }

    /// Indexes a document and returns its external references as (location, resolved URI, reference
    /// text).
    fn add_document(&mut self, uri: String, value: Value) -> Vec<(SchemaLocation, String, String)> {
        let document = self.texts.len();
        let location = SchemaLocation { document, pointer: String::new() };
        self.resources.insert(uri.clone(), location.clone());
        self.bases.insert(location.clone(), uri.clone());
        self.texts.push((uri.clone(), value.clone()));
        let mut unresolved = Vec::new();
        self.walk(&value, location, &uri, &mut unresolved);
        unresolved
    }

    fn walk(
        &mut self,
        value: &Value,
        location: SchemaLocation,
        base: &str,
        unresolved: &mut Vec<(SchemaLocation, String, String)>,
    ) {
        let step = SchemaLocation::child;
        match value {
            Value::Object(object) => {
                let mut base = base.to_owned();
                let silenced = self.draft.is_draft7_or_earlier() && object.contains_key("$ref");
                let id_key = self.id_keyword(&location);
                if let Some(id) = object.get(id_key).and_then(Value::as_str).filter(|_| !silenced) {
                    if let Some(anchor) = id.strip_prefix('#') {
                        self.anchors.insert((base.clone(), anchor.to_owned()), location.clone());
                    } else {
                        base = join(&base, id.trim_end_matches('#'));
                        self.resources.insert(base.clone(), location.clone());
                        self.bases.insert(location.clone(), base.clone());
                    }
                }
                for key in ["$anchor", "$dynamicAnchor"] {
                    if let Some(anchor) = object.get(key).and_then(Value::as_str) {
                        self.anchors.insert((base.clone(), anchor.to_owned()), location.clone());
                        if key == "$dynamicAnchor" {
                            self.dynamic_anchors
                                .entry(anchor.to_owned())
                                .or_default()
                                .push(location.clone());
                        }
                    }
                }
                self.has_recursive_anchor |=
                    object.get("$recursiveAnchor") == Some(&Value::Bool(true));
                for key in ["$ref", "$dynamicRef"] {
                    if let Some(reference) = object.get(key).and_then(Value::as_str) {
                        let raw = reference.split('#').next().unwrap_or("");
                        if !raw.is_empty() {
                            unresolved.push((
                                step(&location, key),
                                join(&base, raw),
                                raw.to_owned(),
                            ));
                        }
                    }
                }
                for (key, inner) in object {
                    let here = step(&location, key);
                    match inner {
                        // A property may have the name of a keyword.
                        Value::Object(schemas) if NAME_MAPS.contains(&key.as_str()) => {
                            for (name, schema) in schemas {
                                self.walk(schema, step(&here, name), &base, unresolved);
                            }
                        }
                        _ if DATA.contains(&key.as_str()) => {}
                        _ => self.walk(inner, here, &base, unresolved),
                    }
                }
            }
            Value::Array(items) => {
                for (at, item) in items.iter().enumerate() {
                    self.walk(item, step(&location, &at.to_string()), base, unresolved);
                }
            }
            _ => {}
        }
    }

    pub(crate) fn draft(&self) -> Draft {
        self.draft
    }

    /// Returns the draft declared by the document that contains `location`, or else that of the
    /// root document.
    pub(crate) fn draft_at(&self, location: &SchemaLocation) -> Draft {
        let document = &self.texts[location.document].1;
        document.get("$schema").and_then(|_| Draft::of(document).ok()).unwrap_or(self.draft)
    }

    /// Returns the name of the keyword that gives a schema its URI: `id` if both this document and
    /// the root are draft-04, otherwise `$id`. The root's draft matters because the URIs of
    /// referenced documents are part of the fingerprint, which must not change for stored schemas
    /// of later drafts.
    fn id_keyword(&self, location: &SchemaLocation) -> &'static str {
        if self.draft.max(self.draft_at(location)) == Draft::Draft4 { "id" } else { "$id" }
    }

    pub fn root(&self) -> SchemaLocation {
        SchemaLocation { document: 0, pointer: String::new() }
    }

    pub fn value(&self, location: &SchemaLocation) -> Option<&Value> {
        self.texts.get(location.document)?.1.pointer(&location.pointer)
    }

    /// Returns the referenced documents (all but the root), by URI.
    pub(crate) fn external(&self) -> BTreeMap<String, Value> {
        self.texts.iter().skip(1).cloned().collect()
    }

    /// Resolves a `$ref` written at `from` to the location of its target.
    pub fn resolve(&self, from: &SchemaLocation, reference: &str) -> Option<SchemaLocation> {
        let (uri, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let base = self.base(from);
        let base = if uri.is_empty() { base.to_owned() } else { join(base, uri) };
        let start = self.resources.get(&base)?;
        let fragment = unescape_uri(fragment);
        let location = if fragment.is_empty() {
            start.clone()
        } else if fragment.starts_with('/') {
            SchemaLocation {
                document: start.document,
                pointer: format!("{}{fragment}", start.pointer),
            }
        } else {
            self.anchors.get(&(base, fragment))?.clone()
        };
        self.value(&location).is_some().then_some(location)
    }

    /// Resolves a `$dynamicRef`. Returns `None` if its target depends on the dynamic scope.
    pub(crate) fn resolve_dynamic(
        &self,
        from: &SchemaLocation,
        reference: &str,
    ) -> Option<SchemaLocation> {
        let anchor = reference.split_once('#').map_or("", |(_, anchor)| anchor);
        match self.dynamic_anchors.get(anchor).map(Vec::as_slice) {
            None => self.resolve(from, reference),
            Some([only]) => {
                (self.resolve(from, reference).as_ref() == Some(only)).then(|| only.clone())
            }
            Some(_) => None,
        }
    }

    pub(crate) fn resolve_recursive(&self, from: &SchemaLocation) -> Option<SchemaLocation> {
        if self.has_recursive_anchor { None } else { self.resolve(from, "#") }
    }

    fn base(&self, from: &SchemaLocation) -> &str {
        let mut pointer = from.pointer.as_str();
        loop {
            let location = SchemaLocation { document: from.document, pointer: pointer.to_owned() };
            if let Some(base) = self.bases.get(&location) {
                return base;
            }
            match pointer.rfind('/') {
                Some(at) => pointer = &pointer[..at],
                None => return "",
            }
        }
    }
}

fn pointers_len(value: &Value, prefix_len: usize) -> usize {
    let ids = ["$id", "id"].into_iter().filter_map(|key| value.get(key)?.as_str());
    let own = prefix_len + ids.map(str::len).sum::<usize>();
    let below = |step_len: usize, inner| pointers_len(inner, own + 1 + step_len);
    match value {
        Value::Object(entries) => entries
            .iter()
            .map(|(key, inner)| below(key.len(), inner))
            .fold(own, usize::saturating_add),
        Value::Array(items) => {
            items.iter().map(|item| below(1, item)).fold(own, usize::saturating_add)
        }
        _ => own,
    }
}

/// Escapes one JSON pointer segment.
pub(crate) fn escape(step: &str) -> String {
    step.replace('~', "~0").replace('/', "~1")
}

pub(super) fn unescape_uri(fragment: &str) -> String {
    let mut bytes = Vec::with_capacity(fragment.len());
    let mut rest = fragment.as_bytes();
    while let [first, tail @ ..] = rest {
        if let (b'%', [high, low, after @ ..]) = (first, tail)
            && let (Some(high), Some(low)) =
                (char::from(*high).to_digit(16), char::from(*low).to_digit(16))
        {
            bytes.push(u8::try_from(high * 16 + low).unwrap_or(b'?'));
            rest = after;
        } else {
            bytes.push(*first);
            rest = tail;
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Resolves a URI reference against a base URI, covering only the cases that schema IDs need.
fn join(base: &str, reference: &str) -> String {
    let has_scheme = reference.split_once(':').is_some_and(|(scheme, _)| {
        !scheme.is_empty() && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
    });
    if has_scheme || base.is_empty() {
        return reference.to_owned();
    }
    let authority_end = base
        .find("://")
        .map_or(0, |at| base[at + 3..].find('/').map_or(base.len(), |slash| at + 3 + slash));
    if let Some(path) = reference.strip_prefix('/') {
        return format!("{}/{path}", &base[..authority_end]);
    }
    let directory_end =
        base.rfind('/').filter(|at| *at >= authority_end).map_or(authority_end, |at| at + 1);
    let mut head = base[..directory_end].to_owned();
    let mut reference = reference;
    if !head.is_empty() && !head.ends_with('/') {
        head.push('/');
    }
    while let Some(rest) = reference.strip_prefix("../") {
        reference = rest;
        let trimmed = head.trim_end_matches('/');
        if let Some(at) = trimmed.rfind('/').filter(|at| *at >= authority_end) {
            head.truncate(at + 1);
        }
    }
    format!("{head}{}", reference.strip_prefix("./").unwrap_or(reference))
}
