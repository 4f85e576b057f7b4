//! Records what manifests have declared, and keeps an audit trail of recent administrative changes.
//!
//! For each manifest owner, the catalog stores the last declaration of each object. The next apply
//! uses it to find objects that are no longer declared, and drift detection compares it with the
//! live state. Every collection here has a size limit.

use super::{Catalog, Map};
use crate::security::BindingKey;
use danube_core::fault::Fault;
use danube_core::ids::{NodeId, WallMs};
use danube_core::name::{NamespaceName, PrincipalName, RoleName, SubscriptionName, TopicName};
use danube_core::pattern::TopicPattern;
use danube_core::schema::SubjectName;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;

/// Maximum number of manifest owners.
pub const OWNERS_MAX: usize = 256;
/// Maximum number of objects that one manifest owner may declare.
pub const OBJECTS_MAX: usize = 100_000;
/// Maximum number of entries in the audit trail; the oldest entry is evicted first.
pub const TRAIL_LEN_MAX: usize = 1_000;
/// Maximum length of a manifest owner's name, in bytes.
pub const OWNER_LEN_MAX: usize = 64;

/// Identifies a catalog object that an operator can change. Manifests can declare the kinds in
/// [`OBJECT_KINDS`]; the variants sort in the order in which objects must be created.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum ObjectKey {
    Namespace(NamespaceName),
    Schema(SubjectName),
    /// A topic template, identified by its pattern.
    Template(TopicPattern),
    /// A topic, identified by its name without a partition suffix.
    Topic(TopicName),
    /// A subscription of a topic, on all its partitions.
    Subscription(TopicName, SubscriptionName),
    Role(RoleName),
    /// A role binding, which grants roles to a principal.
    Binding(BindingKey),
    /// The tokens issued to a subject. They can be revoked, but not declared in a manifest.
    Tokens(PrincipalName),
    /// The cluster's remote storage configuration.
    Storage,
    /// The write buffer, which holds published messages until they reach remote storage.
    WriteBuffer,
    /// The load manager's settings: how broker load is computed and whether topics are rebalanced.
    LoadManager,
    /// A broker of the cluster. Manifests cannot declare brokers.
    Broker(NodeId),
}

/// Every [`ObjectKey::kind`] that a manifest can declare.
pub const OBJECT_KINDS: [&str; 10] = [
    "namespace",
    "schema",
    "template",
    "topic",
    "subscription",
    "role",
    "binding",
    "storage",
    "write_buffer",
    "load_manager",
];

impl ObjectKey {
    /// Returns the object's kind: one of [`OBJECT_KINDS`], `tokens` or `broker`.
    pub fn kind(&self) -> &'static str {
        match self {
            ObjectKey::Namespace(_) => "namespace",
            ObjectKey::Schema(_) => "schema",
            ObjectKey::Template(_) => "template",
            ObjectKey::Topic(_) => "topic",
            ObjectKey::Subscription(..) => "subscription",
            ObjectKey::Role(_) => "role",
            ObjectKey::Binding(_) => "binding",
            ObjectKey::Tokens(_) => "tokens",
            ObjectKey::Storage => "storage",
            ObjectKey::WriteBuffer => "write_buffer",
            ObjectKey::LoadManager => "load_manager",
            ObjectKey::Broker(_) => "broker",
        }
    }

    /// Returns the catalog format level that a broker must support to read this key.
    pub(crate) fn level(&self) -> u32 {
        match self {
            ObjectKey::WriteBuffer => 14,
            ObjectKey::LoadManager => 12,
            ObjectKey::Broker(_) => 11,
            ObjectKey::Storage => 9,
            ObjectKey::Role(_) | ObjectKey::Binding(_) | ObjectKey::Tokens(_) => 8,
            ObjectKey::Template(_) => 6,
            _ => 4,
        }
    }

    /// Returns the object's name. A subscription's name is `/namespace/topic:subscription`; a
    /// binding's name begins with its scope.
    pub fn name(&self) -> String {
        match self {
            ObjectKey::Namespace(name) => name.to_string(),
            ObjectKey::Schema(name) => name.to_string(),
            ObjectKey::Template(pattern) => pattern.to_string(),
            ObjectKey::Topic(name) => name.to_string(),
            ObjectKey::Subscription(topic, name) => format!("{topic}:{name}"),
            ObjectKey::Role(name) => name.to_string(),
            ObjectKey::Binding(key) => key.to_string(),
            ObjectKey::Tokens(subject) => subject.to_string(),
            ObjectKey::Storage | ObjectKey::WriteBuffer | ObjectKey::LoadManager => {
                "cluster".to_owned()
            }
            ObjectKey::Broker(node) => node.to_string(),
        }
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} `{}`", self.kind(), self.name())
    }
}

impl From<ObjectKey> for String {
    fn from(key: ObjectKey) -> String {
        format!("{}:{}", key.kind(), key.name())
    }
}

impl TryFrom<String> for ObjectKey {
    type Error = Fault;

    fn try_from(text: String) -> Result<ObjectKey, Fault> {
        let malformed =
            || Fault::invalid(format!("`{text}` is not a valid object key; expected KIND:NAME"));
        let (kind, name) = text.split_once(':').ok_or_else(malformed)?;
        match kind {
            "namespace" => NamespaceName::parse(name).map(ObjectKey::Namespace),
            "schema" => SubjectName::parse(name).map(ObjectKey::Schema),
            "template" => TopicPattern::parse(name).map(ObjectKey::Template),
            "topic" => TopicName::parse(name).map(ObjectKey::Topic),
            "subscription" => {
                let (topic, name) = name.split_once(':').ok_or_else(malformed)?;
                let topic = TopicName::parse(topic)?;
                let name = SubscriptionName::parse(name)?;
                Ok(ObjectKey::Subscription(topic, name))
            }
            "role" => RoleName::parse(name).map(ObjectKey::Role),
            "binding" => BindingKey::parse(name).map(ObjectKey::Binding),
            "tokens" => PrincipalName::parse(name).map(ObjectKey::Tokens),
            "storage" if name == "cluster" => Ok(ObjectKey::Storage),
            "write_buffer" if name == "cluster" => Ok(ObjectKey::WriteBuffer),
            "load_manager" if name == "cluster" => Ok(ObjectKey::LoadManager),
            "broker" => {
                name.parse().map(|node| ObjectKey::Broker(NodeId(node))).map_err(|_| malformed())
            }
            _ => Err(malformed()),
        }
    }
}

/// The fields of a catalog object, keyed by the names that manifests use.
pub type Fields = BTreeMap<String, Value>;

/// The most recent declaration of an object by a manifest.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AppliedRecord {
    pub fields: Fields,
    /// When the manifest was applied.
    pub at: WallMs,
    /// The caller that applied the manifest, as identified by the broker.
    pub by: String,
}

/// One administrative change in the catalog's audit trail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TrailEntry {
    pub at: WallMs,
    /// The caller that requested the change, as identified by the broker.
    pub by: String,
    /// The kind of change, for example `set_failure_policy`.
    pub change: String,
    /// The object that was changed.
    pub object: ObjectKey,
}

impl TrailEntry {
    /// Returns whether this entry records a change to the object `key`. Changes to the write buffer
    /// and to the WAL settings are logged under [`ObjectKey::Storage`] too, so the kind of change
    /// is checked as well.
    pub fn is_about(&self, key: &ObjectKey) -> bool {
        match self.change.as_str() {
            "configure_write_buffer" => *key == ObjectKey::WriteBuffer,
            "configure_wal" | "configure_erasure" => false,
            _ => *key == self.object,
        }
    }
}

/// The objects that one manifest owner has declared, with the last declaration of each.
pub type DeclaredObjects = Map<ObjectKey, AppliedRecord>;

/// The declarations of all manifest owners, and the audit trail.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Applied {
    pub(super) owners: Map<String, DeclaredObjects>,
    pub(super) trail: Map<u64, TrailEntry>,
    next_line: u64,
}

impl Applied {
    pub(super) fn is_empty(&self) -> bool {
        self.owners.is_empty() && self.next_line == 0
    }
}

impl Catalog {
    /// Returns each manifest owner with the objects that it has declared.
    pub fn owners(&self) -> impl Iterator<Item = (&str, &DeclaredObjects)> {
        self.applied.owners.iter().map(|(owner, objects)| (owner.as_str(), objects))
    }

    /// Returns the last declaration of each object in the manifests of `owner`.
    pub fn applied_by(&self, owner: &str) -> Option<&DeclaredObjects> {
        self.applied.owners.get(owner)
    }

    /// Returns the owner of the manifest that declares `key`.
    pub fn owner_of(&self, key: &ObjectKey) -> Option<&str> {
        self.owners().find(|(_, objects)| objects.contains_key(key)).map(|(owner, _)| owner)
    }

    /// Returns the audit trail of recent administrative changes, oldest first.
    pub fn trail(&self) -> impl DoubleEndedIterator<Item = &TrailEntry> {
        self.applied.trail.values()
    }

    pub(crate) fn append_to_trail(&mut self, entry: TrailEntry) {
        let number = self.applied.next_line;
        self.applied.next_line += 1;
        self.applied.trail.insert_mut(number, entry);
        if let Some(old) = number.checked_sub(TRAIL_LEN_MAX as u64) {
            self.applied.trail.remove_mut(&old);
        }
    }

    pub(crate) fn set_applied(
        &mut self,
        owner: &str,
        key: &ObjectKey,
        record: AppliedRecord,
    ) -> Result<(), Fault> {
        let owners = &mut self.applied.owners;
        if !owners.contains_key(owner) {
            if owner.is_empty() || owner.len() > OWNER_LEN_MAX {
                return Err(Fault::invalid(format!(
                    "manifest owner `{}` has {} bytes; the name must have 1 to \
                     {OWNER_LEN_MAX} bytes",
                    owner.escape_debug(),
                    owner.len()
                )));
            }
            if owners.size() >= OWNERS_MAX {
                return Err(Fault::at_limit(format!(
                    "the limit of {OWNERS_MAX} manifest owners is reached; use an existing \
                     owner"
                )));
            }
            owners.insert_mut(owner.to_owned(), Map::new_sync());
        }
        let objects = owners.get_mut(owner).expect("the owner was inserted above");
        if !objects.contains_key(key) && objects.size() >= OBJECTS_MAX {
            return Err(Fault::at_limit(format!(
                "manifest owner `{owner}` has reached the limit of {OBJECTS_MAX} objects; \
                 split its manifest"
            )));
        }
        objects.insert_mut(key.clone(), record);
        Ok(())
    }

    pub(crate) fn remove_applied(&mut self, owner: &str, key: &ObjectKey) {
        if let Some(objects) = self.applied.owners.get_mut(owner) {
            objects.remove_mut(key);
            if objects.is_empty() {
                self.applied.owners.remove_mut(owner);
            }
        }
    }
}
