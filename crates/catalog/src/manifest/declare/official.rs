//! Parses the manifest keys of the upstream Danube project into their native equivalents. Declaring
//! a setting under both names is an error.

use super::parser::{Keys, Parser};
use super::words::boolean;
use crate::change::ConfigureStorage;
use crate::object_fields;
use crate::{ObjectKey, Storage, StorageMode};
use danube_core::intent::{Delivery, Persistence};
use danube_core::schema::SubjectName;
use std::collections::BTreeMap;

/// Top-level keys that configure remote storage; a manifest may use one.
pub(super) const STORAGE: [&str; 2] = ["shared_fs", "object_store"];

/// Upstream topic keys. `intent` and `partitions` are the same in both formats.
pub(super) const TOPIC: [&str; 3] = ["dispatch_strategy", "schema_subject", "storage_mode"];

impl<'a> Parser<'a> {
    /// Parses a topic's `delivery`, or its alias `dispatch_strategy`.
    pub(super) fn delivery(&mut self, keys: &Keys<'a>) -> Option<Delivery> {
        self.once(keys, "delivery", "dispatch_strategy");
        let own = self.take(keys, "delivery", Delivery::parse);
        own.or_else(|| self.take(keys, "dispatch_strategy", Delivery::parse))
    }

    /// Parses `schema_subject`, the shorthand for a `schema` with only a subject.
    pub(super) fn schema_subject(&mut self, keys: &Keys<'a>) -> Option<SubjectName> {
        self.once(keys, "schema", "schema_subject");
        self.take(keys, "schema_subject", SubjectName::parse)
    }

    /// Parses a topic's `persistence`, or its alias `storage_mode`.
    pub(super) fn persistence(&mut self, keys: &Keys<'a>) -> Option<Persistence> {
        self.once(keys, "persistence", "storage_mode");
        let own = self.take(keys, "persistence", Persistence::parse);
        own.or_else(|| self.take(keys, "storage_mode", Persistence::of_storage_mode))
    }

    /// Parses the remote storage keys `shared_fs` and `object_store`.
    pub(super) fn storage(&mut self, keys: &Keys<'a>) {
        for (name, mode) in
            STORAGE.into_iter().zip([StorageMode::SharedFs, StorageMode::ObjectStore])
        {
            let Some((_, node)) = keys.pairs.get(name) else { continue };
            let known: &[&str] = match mode {
                StorageMode::SharedFs => &["root", "persistence", "force"],
                StorageMode::ObjectStore => &["backend", "root", "options", "persistence", "force"],
            };
            let Some(own) = self.keys(node, name, known) else { continue };
            let text = |text: &str| Ok(text.to_owned());
            let root = self.name(&own, "root", text);
            let backend = match mode {
                StorageMode::SharedFs => Some("filesystem".to_owned()),
                StorageMode::ObjectStore => self.name(&own, "backend", text),
            };
            let mut options = BTreeMap::new();
            if let Some((_, node)) = own.pairs.get("options")
                && let Some(given) = self.keys(node, name, &[])
            {
                for option in given.pairs.keys().copied().collect::<Vec<_>>() {
                    let value = self.take(&given, option, text);
                    options.extend(value.map(|value| (option.to_owned(), value)));
                }
            }
            let level = self.take(&own, "persistence", Persistence::parse);
            options
                .extend(level.map(|level| ("persistence".to_owned(), level.as_str().to_owned())));
            let force = self.take(&own, "force", boolean).unwrap_or(false);
            let (Some(root), Some(backend)) = (root, backend) else { continue };
            let storage = Storage { mode, backend, root, options };
            let declared =
                self.declare(ObjectKey::Storage, &node.at, object_fields::storage(&storage));
            declared.storage = Some(ConfigureStorage { storage: Some(storage), force });
        }
    }

    /// Reports a problem if both a key and its upstream alias are present.
    fn once(&mut self, keys: &Keys<'a>, own: &str, official: &str) {
        if let (Some((first, _)), Some((second, _))) =
            (keys.pairs.get(own), keys.pairs.get(official))
        {
            let line = first.at.line;
            let why = format!("`{official}` duplicates `{own}` in line {line}; leave one out");
            self.wrong(&second.at, &keys.entry, why);
        }
    }
}
