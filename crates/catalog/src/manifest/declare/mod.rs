//! Parses YAML trees into declared objects, rejecting unknown keys, invalid values and duplicates.
//!
//! Up to [`PROBLEMS_MAX`] problems are reported together, each with its file, line and entry.

mod load_manager;
mod parser;
mod scalars;
mod security;
mod tasks;
mod topic;
mod upstream;
mod write_buffer;

use self::parser::{MapEntries, Parser};
use super::Problem;
use super::incomplete::{self, Incomplete};
use super::node::{Node, NodeValue, SourceLocation};
use super::read::{NODES_MAX, read_within};
use crate::change::ConfigureStorage;
use crate::object_fields::policy;
use crate::settings::Limit;
use crate::{Fields, LoadManager, OWNER_LEN_MAX, ObjectKey, WriteBuffer};
use danube_core::fault::Fault;
use danube_core::name::NamespaceName;
use danube_core::position::Position;
use danube_core::schema::{Compatibility, SchemaType, SubjectName};
use serde_json::json;
use std::collections::BTreeMap;

/// The only supported manifest `apiVersion`.
const API_VERSION: &str = "danube/v1";
/// Owner name for manifests that do not set one.
const DEFAULT_OWNER: &str = "apply";
/// Maximum number of objects in a manifest.
pub(super) const OBJECTS_MAX: usize = 50_000;
/// Maximum total size of a manifest's files, in bytes.
pub const MANIFEST_LEN_MAX: usize = 12 << 20;
/// Maximum total bytes of schema definitions loaded from files, counting each reference.
const FILE_DEFINITIONS_LEN_MAX: usize = 64 << 20;
/// Maximum number of problems reported for a manifest.
pub const PROBLEMS_MAX: usize = 100;

/// A parsed manifest: the desired state of a set of catalog objects.
#[derive(Debug, Clone, PartialEq)]
pub struct Manifest {
    /// Owner name, which scopes pruning and drift detection.
    pub owner: String,
    /// The declared objects, in creation order.
    pub objects: Vec<DeclaredObject>,
    /// The manifest files that look truncated. They can be applied, but restrict pruning.
    incomplete: Vec<Incomplete>,
}

/// The desired state of one object in a manifest.
#[derive(Debug, Clone, PartialEq)]
pub struct DeclaredObject {
    pub key: ObjectKey,
    /// File and line of the declaration.
    pub at: SourceLocation,
    /// The declared values, keyed by the field names of [`super::fields`].
    pub fields: Fields,
    /// Start position, used only if the subscription is created.
    pub start: Option<Position>,
    /// Whether to create the named dead-letter topic if it is missing.
    pub makes_dead_letters: bool,
    /// Whether the topic declares `storage_mode: cloud_tiered`, which [the catalog
    /// resolves](crate::Catalog::of_storage_mode) to a persistence level.
    pub is_cloud_tiered: bool,
    /// The definition, if the object is a schema.
    pub schema: Option<SchemaSource>,
    /// Remote storage configuration, including credentials.
    pub storage: Option<ConfigureStorage>,
    /// Configuration of an enabled write buffer, including credentials.
    pub write_buffer: Option<Box<WriteBuffer>>,
    /// The settings, if the object is the load manager.
    pub load_manager: Option<Box<LoadManager>>,
}

/// The definition of a declared schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaSource {
    /// Schema language, such as Avro or Protobuf.
    pub schema_type: SchemaType,
    pub definition: String,
    /// Free-form description of the schema.
    pub description: String,
    /// Free-form tags for the schema version.
    pub tags: Vec<String>,
}

impl Manifest {
    /// Parses a manifest from its files, each given as a name and its text. `definitions` maps each
    /// file name that a schema references to its contents.
    ///
    /// # Errors
    /// The first [`PROBLEMS_MAX`] syntax or validation problems found.
    pub fn read<'a>(
        files: impl IntoIterator<Item = (&'a str, &'a str)>,
        owner: Option<&str>,
        definitions: &BTreeMap<String, String>,
    ) -> Result<Manifest, Vec<Problem>> {
        let mut documents = Vec::new();
        let mut problems = Vec::new();
        let mut incomplete = Vec::new();
        let mut limit_error = None;
        let mut len = 0;
        let mut nodes_left = NODES_MAX;
        for (name, text) in files {
            len += text.len();
            if len > MANIFEST_LEN_MAX {
                let why = format!("the manifest has more than {MANIFEST_LEN_MAX} bytes; split it");
                return Err(vec![Problem { at: None, entry: String::new(), why }]);
            }
            match read_within(name, text, &mut nodes_left) {
                Ok(read) => {
                    if incomplete.len() < PROBLEMS_MAX {
                        incomplete.extend(incomplete::check(name, text, &read.nodes));
                    }
                    documents.extend(read.nodes);
                    limit_error = read.limit_error;
                }
                Err(problem) => problems.push(problem),
            }
            if limit_error.is_some() || problems.len() == PROBLEMS_MAX {
                break;
            }
        }
        if problems.is_empty() {
            match Manifest::parse(&documents, owner, definitions) {
                Ok(manifest) if limit_error.is_none() => {
                    return Ok(Manifest { incomplete, ..manifest });
                }
                parsed => problems = parsed.err().unwrap_or_default(),
            }
        }
        problems.extend(limit_error);
        problems.truncate(PROBLEMS_MAX);
        Err(problems)
    }

    /// Parses YAML documents into a manifest. `files` maps each file name that a schema references
    /// to its contents.
    ///
    /// # Errors
    /// The first [`PROBLEMS_MAX`] validation problems found.
    pub fn parse(
        documents: &[Node],
        owner: Option<&str>,
        files: &BTreeMap<String, String>,
    ) -> Result<Manifest, Vec<Problem>> {
        let mut parser = Parser {
            files,
            problems: Vec::new(),
            objects: Vec::new(),
            owner: None,
            definitions_len: 0,
        };
        documents.iter().for_each(|document| parser.document(document));
        parser.check_duplicates();
        let owner = owner.map(str::to_owned).or(parser.owner.take());
        let owner = owner.unwrap_or_else(|| DEFAULT_OWNER.to_owned());
        if !(1..=OWNER_LEN_MAX).contains(&owner.len()) {
            let why = format!("the owner has {} bytes, not 1 to {OWNER_LEN_MAX}", owner.len());
            parser.report(None, "", why);
        }
        if !parser.problems.is_empty() {
            return Err(parser.problems);
        }
        let mut objects = parser.objects;
        // Stable: within a kind the order stays as written.
        objects.sort_by_key(|declared| match declared.key {
            // Storage comes first, because topic persistence depends on it.
            ObjectKey::Storage | ObjectKey::LoadManager | ObjectKey::Namespace(_) => 0,
            ObjectKey::WriteBuffer => 1,
            ObjectKey::Schema(_) => 2,
            ObjectKey::Template(_) => 3,
            ObjectKey::Topic(_) => 4,
            ObjectKey::Subscription(..) => 5,
            ObjectKey::Role(_) => 6,
            ObjectKey::Binding(_) | ObjectKey::Tokens(_) | ObjectKey::Broker(_) => 7,
        });
        Ok(Manifest { owner, objects, incomplete: Vec::new() })
    }

    /// Returns the problems, such as truncated files, that forbid pruning with this manifest.
    /// `is_forced` overrides some of them.
    pub fn prune_problems(&self, is_forced: bool) -> Vec<Problem> {
        let refusing = self.incomplete.iter().filter(|file| !(is_forced && file.may_be_forced));
        refusing.map(|file| file.problem.clone()).collect()
    }

    /// Returns whether the documents have a `roles` or `bindings` key.
    pub fn declares_access_control(documents: &[Node]) -> bool {
        let mut keys = documents.iter().filter_map(pairs).flatten();
        keys.any(|(key, _)| matches!(scalar_text(key), Some("roles" | "bindings")))
    }

    /// Returns the schema definition files that the documents reference, ignoring malformed
    /// entries.
    pub fn files(documents: &[Node]) -> Vec<String> {
        let maps = documents.iter().filter_map(pairs);
        let schemas = maps.flatten().filter(|(key, _)| scalar_text(key) == Some("schemas"));
        let entries = schemas.filter_map(|(_, list)| match &list.value {
            NodeValue::List(entries) => Some(entries),
            _ => None,
        });
        let keys = entries.flatten().filter_map(pairs).flatten();
        let files = keys.filter(|(key, _)| scalar_text(key) == Some("file"));
        files.filter_map(|(_, file)| scalar_text(file).map(str::to_owned)).collect()
    }
}

fn pairs(node: &Node) -> Option<&Vec<(Node, Node)>> {
    match &node.value {
        NodeValue::Map(pairs) => Some(pairs),
        _ => None,
    }
}

fn scalar_text(node: &Node) -> Option<&str> {
    match &node.value {
        NodeValue::Plain(text) | NodeValue::Text(text) => Some(text),
        _ => None,
    }
}

impl<'a> Parser<'a> {
    fn document(&mut self, document: &'a Node) {
        const KEYS: [&str; 8] = [
            "apiVersion",
            "metadata",
            "namespaces",
            "schemas",
            "templates",
            "topics",
            "roles",
            "bindings",
        ];
        if document.value == NodeValue::Null {
            return;
        }
        let allowed_keys =
            [&KEYS[..], &upstream::STORAGE, &[write_buffer::KEY, load_manager::KEY]].concat();
        let Some(keys) = self.keys(document, "", &allowed_keys) else { return };
        self.storage(&keys);
        self.write_buffer(&keys);
        self.load_manager(&keys);
        self.optional(&keys, "apiVersion", |version| match version {
            API_VERSION => Ok(()),
            other => Err(Fault::invalid(format!(
                "`{}` is not supported; this version reads {API_VERSION}",
                other.escape_debug()
            ))),
        });
        if let Some((_, node)) = keys.pairs.get("metadata")
            && let Some(metadata) = self.keys(node, "metadata", &["owner"])
        {
            let owner = self.optional(&metadata, "owner", |owner| Ok(owner.to_owned()));
            match (&self.owner, owner) {
                (Some(previous), Some(owner)) if *previous != owner => {
                    let why =
                        format!("two owners, `{previous}` and `{owner}`; apply them separately");
                    self.report_at(metadata.at, "metadata", why);
                }
                (None, owner) => self.owner = owner,
                _ => {}
            }
        }
        for node in self.list(&keys, "namespaces") {
            self.namespace(node);
        }
        for node in self.list(&keys, "schemas") {
            self.schema(node);
        }
        for node in self.list(&keys, "templates") {
            self.template(node);
        }
        for node in self.list(&keys, "topics") {
            self.topic(node);
        }
        for node in self.list(&keys, "roles") {
            self.role(node);
        }
        for node in self.list(&keys, "bindings") {
            self.binding(node);
        }
    }

    pub(super) fn declare(
        &mut self,
        key: ObjectKey,
        at: &SourceLocation,
        fields: Fields,
    ) -> &mut DeclaredObject {
        let declared = DeclaredObject {
            key,
            at: at.clone(),
            fields,
            start: None,
            makes_dead_letters: true,
            is_cloud_tiered: false,
            schema: None,
            storage: None,
            write_buffer: None,
            load_manager: None,
        };
        self.objects.push(declared);
        self.objects.last_mut().expect("just pushed")
    }

    fn namespace(&mut self, node: &'a Node) {
        if let Some(text) = scalar_text(node).filter(|_| !self.has_stopped()) {
            match NamespaceName::parse(text) {
                Ok(name) => drop(self.declare(ObjectKey::Namespace(name), &node.at, Fields::new())),
                Err(fault) => self.report_at(&node.at, "namespace", fault.message),
            }
            return;
        }
        let Some(mut keys) = self.keys(node, "namespace", &["name", "policies"]) else { return };
        let Some(name) = self.required(&keys, "name", NamespaceName::parse) else { return };
        keys.entry = format!("namespace `{name}`");
        let mut fields = Fields::new();
        self.policies(&keys, &mut fields);
        self.declare(ObjectKey::Namespace(name), &node.at, fields);
    }

    pub(super) fn policies(&mut self, keys: &MapEntries<'a>, fields: &mut Fields) {
        let Some((_, node)) = keys.pairs.get("policies") else { return };
        let names = crate::settings::LIMITS.map(Limit::as_str);
        let Some(policies) = self.keys(node, &keys.entry, &names) else { return };
        for name in names {
            let value = self.number::<u32>(&policies, name);
            if name == Limit::MaxMessageSize.as_str() && value == Some(0) {
                let why = format!(
                    "`{name}` is 0, so no message could be published; give a size in bytes"
                );
                self.report_at(&node.at, &keys.entry, why);
            }
            self.put(fields, &policy(name), value);
        }
    }

    fn schema(&mut self, node: &'a Node) {
        const KEYS: [&str; 7] =
            ["subject", "type", "definition", "file", "compatibility", "description", "tags"];
        let Some(mut keys) = self.keys(node, "schema", &KEYS) else { return };
        let Some(subject) = self.required(&keys, "subject", SubjectName::parse) else { return };
        keys.entry = format!("schema `{subject}`");
        let schema_type = self.required(&keys, "type", str::parse::<SchemaType>);
        let inline = self.optional(&keys, "definition", |text| Ok(text.to_owned()));
        let files = self.files;
        let file = self.optional(&keys, "file", |name| {
            let missing = || {
                Fault::invalid(format!(
                    "file `{}` was not included in the request",
                    name.escape_debug()
                ))
            };
            files.get(name).ok_or_else(missing)
        });
        // Many entries can name the same file, and each gets a copy.
        self.definitions_len += file.map_or(0, String::len);
        if self.definitions_len > FILE_DEFINITIONS_LEN_MAX {
            let why = format!(
                "the definitions in files have more than {FILE_DEFINITIONS_LEN_MAX} bytes \
                 together; split the manifest"
            );
            return self.report_at(&node.at, &keys.entry, why);
        }
        let has = |key: &str| keys.pairs.contains_key(key);
        let needs_definition = !matches!(
            schema_type,
            Some(SchemaType::String | SchemaType::Number | SchemaType::Bytes) | None
        );
        match (has("definition"), has("file")) {
            (true, true) => self.report_at(
                &node.at,
                &keys.entry,
                "`definition` and `file` are both set; remove one",
            ),
            (false, false) if needs_definition => {
                self.report_at(
                    &node.at,
                    &keys.entry,
                    "the entry has neither `definition` nor `file`",
                );
            }
            _ => {}
        }
        let compatibility = self.optional(&keys, "compatibility", str::parse::<Compatibility>);
        let description = self.optional(&keys, "description", |text| Ok(text.to_owned()));
        let tags =
            self.list(&keys, "tags").iter().filter_map(scalar_text).map(str::to_owned).collect();
        let Some(schema_type) = schema_type else { return };
        let mut fields = Fields::from([("type".to_owned(), json!(schema_type.as_str()))]);
        self.put(&mut fields, "compatibility", compatibility.map(Compatibility::as_str));
        let declared = self.declare(ObjectKey::Schema(subject), &node.at, fields);
        declared.schema = Some(SchemaSource {
            schema_type,
            definition: inline.or_else(|| file.cloned()).unwrap_or_default(),
            description: description.unwrap_or_default(),
            tags,
        });
    }

    fn check_duplicates(&mut self) {
        let objects = std::mem::take(&mut self.objects);
        let mut seen: BTreeMap<&ObjectKey, &SourceLocation> = BTreeMap::new();
        for declared in &objects {
            match seen.get(&declared.key) {
                Some(first) if !self.has_stopped() => {
                    let why = format!("declared twice, first at {first}");
                    self.report_at(&declared.at, &declared.key.to_string(), why);
                }
                Some(_) => break,
                None => drop(seen.insert(&declared.key, &declared.at)),
            }
        }
        if objects.len() > OBJECTS_MAX {
            let why = format!("more than {OBJECTS_MAX} objects; split the manifest");
            self.report(None, "", why);
        }
        self.objects = objects;
    }
}
