//! An index of the topics that use each schema subject, and of the schema versions that reference
//! it. It is derived from the catalog's topics and subjects, and never stored.

use crate::index::Index;
use crate::{SchemaVersion, Subject, Topic};
use danube_core::name::TopicName;
use danube_core::schema::SubjectName;

#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct SubjectUses {
    topics: Index<String, TopicName>,
    /// For each referenced subject: the referring subject and version, mapped to the version that
    /// the reference is pinned to.
    references: Index<SubjectName, (SubjectName, u32), u32>,
}

impl SubjectUses {
    /// Builds the index for a catalog that was read from a snapshot.
    pub(crate) fn build<'a>(
        topics: impl Iterator<Item = (&'a TopicName, &'a Topic)>,
        subjects: impl Iterator<Item = (&'a SubjectName, &'a Subject)>,
    ) -> SubjectUses {
        let mut uses = SubjectUses::default();
        for (name, topic) in topics {
            uses.set_topic(name, None, topic.schema_subject.as_deref());
        }
        for (name, subject) in subjects {
            for (number, version) in subject.versions.iter() {
                uses.add_version(name, *number, version);
            }
        }
        uses
    }

    /// Records that the subject of `topic` changed from `old` to `new`.
    pub(crate) fn set_topic(&mut self, topic: &TopicName, old: Option<&str>, new: Option<&str>) {
        if let Some(old) = old {
            self.topics.remove(old, topic);
        }
        if let Some(new) = new {
            self.topics.insert(new.to_owned(), topic.clone(), ());
        }
    }

    /// Returns all topics that refer to a schema subject.
    pub(crate) fn all_topics(&self) -> impl Iterator<Item = &TopicName> {
        self.topics.keys()
    }

    pub(crate) fn add_version(&mut self, name: &SubjectName, number: u32, version: &SchemaVersion) {
        for (target, pinned) in &version.references {
            self.references.insert(target.clone(), (name.clone(), number), *pinned);
        }
    }

    pub(crate) fn remove_version(
        &mut self,
        name: &SubjectName,
        number: u32,
        version: &SchemaVersion,
    ) {
        for target in version.references.keys() {
            self.references.remove(target, &(name.clone(), number));
        }
    }

    /// Returns the topics and partitions that use the schema `subject`, ordered by name.
    pub(crate) fn topics<'a>(
        &'a self,
        subject: &str,
    ) -> impl Iterator<Item = &'a TopicName> + use<'a> {
        self.topics.entries(subject).map(|(topic, ())| topic)
    }

    /// Returns each schema subject and version that references `subject`, with the version of
    /// `subject` that it is pinned to.
    pub(crate) fn references(
        &self,
        subject: &SubjectName,
    ) -> impl Iterator<Item = (&(SubjectName, u32), &u32)> {
        self.references.entries(subject)
    }
}
