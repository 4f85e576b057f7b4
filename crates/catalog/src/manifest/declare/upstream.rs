//! Parses the manifest keys of the upstream Danube project into their native equivalents. Declaring
//! a setting under both names is an error.

use super::parser::{MapEntries, Parser};
use super::scalars::boolean;
use crate::change::ConfigureStorage;
use crate::object_fields;
use crate::{ObjectKey, Storage, StorageMode};
use danube_core::choice;
use danube_core::intent::{Delivery, Persistence};
use danube_core::schema::SubjectName;
use std::collections::BTreeMap;

/// Top-level keys that configure remote storage; a manifest may use one.
pub(super) const STORAGE: [&str; 2] = ["shared_fs", "object_store"];

/// Upstream topic keys. `intent` and `partitions` are the same in both formats.
pub(super) const TOPIC: [&str; 3] = ["dispatch_strategy", "schema_subject", "storage_mode"];

impl<'a> Parser<'a> {
    /// Parses a topic's `delivery`, or its alias `dispatch_strategy`.
    pub(super) fn delivery(&mut self, keys: &MapEntries<'a>) -> Option<Delivery> {
        self.reject_duplicate_alias(keys, "delivery", "dispatch_strategy");
        let own = self.optional(keys, "delivery", Delivery::parse);
        own.or_else(|| self.optional(keys, "dispatch_strategy", Delivery::parse))
    }

    /// Parses `schema_subject`, the shorthand for a `schema` with only a subject.
    pub(super) fn schema_subject(&mut self, keys: &MapEntries<'a>) -> Option<SubjectName> {
        self.reject_duplicate_alias(keys, "schema", "schema_subject");
        self.optional(keys, "schema_subject", SubjectName::parse)
    }

    /// Parses a topic's `persistence`, or its alias `storage_mode`.
    pub(super) fn persistence(&mut self, keys: &MapEntries<'a>) -> Option<Persistence> {
        self.reject_duplicate_alias(keys, "persistence", "storage_mode");
        let own = self.optional(keys, "persistence", Persistence::parse);
        own.or_else(|| self.optional(keys, "storage_mode", Persistence::from_storage_mode))
    }

    /// Parses the remote storage keys `shared_fs` and `object_store`.
    pub(super) fn storage(&mut self, keys: &MapEntries<'a>) {
        for (name, mode) in
            STORAGE.into_iter().zip([StorageMode::SharedFs, StorageMode::ObjectStore])
        {
            let Some((_, node)) = keys.pairs.get(name) else { continue };
            let allowed_keys: &[&str] = match mode {
                StorageMode::SharedFs => &["root", "persistence", "force"],
                StorageMode::ObjectStore => &["backend", "root", "options", "persistence", "force"],
            };
            let Some(own) = self.keys(node, name, allowed_keys) else { continue };
            let text = |text: &str| Ok(text.to_owned());
            let root = self.required(&own, "root", text);
            let backend = match mode {
                StorageMode::SharedFs => Some("filesystem".to_owned()),
                StorageMode::ObjectStore => self.required(&own, "backend", |text| {
                    Ok(choice::canonical(text, &["s3", "gcs", "azblob", "filesystem"]).to_owned())
                }),
            };
            let mut options = BTreeMap::new();
            if let Some((_, node)) = own.pairs.get("options")
                && let Some(given) = self.keys(node, name, &[])
            {
                for option in given.pairs.keys().copied().collect::<Vec<_>>() {
                    let value = self.optional(&given, option, text);
                    options.extend(value.map(|value| (option.to_owned(), value)));
                }
            }
            let level = self.optional(&own, "persistence", Persistence::parse);
            options
                .extend(level.map(|level| ("persistence".to_owned(), level.as_str().to_owned())));
            let force = self.optional(&own, "force", boolean).unwrap_or(false);
            let (Some(root), Some(backend)) = (root, backend) else { continue };
            let storage = Storage { mode, backend, root, options };
            let declared =
                self.declare(ObjectKey::Storage, &node.at, object_fields::storage(&storage));
            declared.storage = Some(ConfigureStorage { storage: Some(storage), force });
        }
    }

    /// Reports a problem if both a key and its upstream alias are present.
    fn reject_duplicate_alias(&mut self, keys: &MapEntries<'a>, native: &str, alias: &str) {
        if let (Some((first, _)), Some((second, _))) =
            (keys.pairs.get(native), keys.pairs.get(alias))
        {
            let line = first.at.line;
            let why = format!("`{alias}` duplicates `{native}` in line {line}; remove one");
            self.report_at(&second.at, &keys.entry, why);
        }
    }
}
