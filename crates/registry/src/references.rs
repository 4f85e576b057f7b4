//! Resolves the references of a schema definition, which can only name other subjects of this
//! registry.
//!
//! Invariant: a reference is pinned to a version at registration and always resolves to that
//! version.

use danube_catalog::security::Principal;
use danube_catalog::{Catalog, SchemaVersion};
use danube_core::SubjectName;
use danube_schema::References;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// Resolves schema references to the latest version of each subject, and records the versions used.
pub struct LatestReferences<'a> {
    catalog: &'a Catalog,
    /// The subject being registered, which cannot refer to itself through the registry.
    own: &'a str,
    /// If set, subjects that this principal may not use are treated as absent.
    author: Option<Principal>,
    used: RefCell<BTreeMap<SubjectName, u32>>,
}

impl<'a> LatestReferences<'a> {
    pub(crate) fn new(
        catalog: &'a Catalog,
        own: &'a str,
        author: Option<Principal>,
    ) -> LatestReferences<'a> {
        LatestReferences { catalog, own, author, used: RefCell::default() }
    }

    /// Returns the version that each referenced subject resolved to.
    pub(crate) fn into_used(self) -> BTreeMap<SubjectName, u32> {
        self.used.into_inner()
    }
}

impl References for LatestReferences<'_> {
    fn definition(&self, name: &str) -> Option<Vec<u8>> {
        let is_hidden = |author: &Principal| !self.catalog.may_use_subject(author, name);
        if name == self.own || self.author.as_ref().is_some_and(is_hidden) {
            return None;
        }
        let (version, found) = self.catalog.subject(name)?.latest()?;
        let subject = SubjectName::parse(name).ok()?;
        self.used.borrow_mut().insert(subject, version);
        Some(found.definition.as_bytes().to_vec())
    }
}

/// Resolves the references of a registered schema to the versions pinned at its registration.
pub struct PinnedReferences<'a> {
    pub(crate) catalog: &'a Catalog,
    pub(crate) version: &'a SchemaVersion,
}

impl References for PinnedReferences<'_> {
    fn definition(&self, name: &str) -> Option<Vec<u8>> {
        let version = self.version.references.get(name)?;
        let found = self.catalog.subject_record(name)?.versions.get(version)?;
        Some(found.definition.as_bytes().to_vec())
    }
}
