//! Decides from which broker's log a copy of a running cluster takes each topic. Does no I/O.
//!
//! The catalog is read before any log. A topic is uploaded by its new owner before the catalog
//! records a move, and its former owner uploads that catalog before it deletes the topic. A log
//! therefore has each topic that the catalog assigns to it, or a newer catalog that names the next
//! owner.
//!
//! Invariant: every topic of the first catalog is copied exactly once, unless it is deleted.

use danube_catalog::{Catalog, Topic, is_audit_topic};
use danube_core::{NodeId, TopicId, TopicName};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of times that one log is downloaded because topics have moved to it.
const DOWNLOADS_MAX: u32 = 8;

/// The next step of a copy.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CopyStep {
    Download(NodeId),
    Done,
    /// Topics keep moving faster than the logs are downloaded.
    GiveUp,
}

pub(super) struct CopyPlan {
    /// The latest catalog seen so far.
    catalog: Catalog,
    /// Topics of the first catalog that store messages and are not copied yet.
    pending: BTreeSet<TopicId>,
    copied: BTreeSet<TopicId>,
    downloads: BTreeMap<NodeId, u32>,
}

impl CopyPlan {
    pub(super) fn new(catalog: Catalog) -> CopyPlan {
        let stored = catalog.topics().filter(|(_, topic)| !topic.is_stateless());
        let pending = stored.map(|(_, topic)| topic.id).collect();
        CopyPlan { catalog, pending, copied: BTreeSet::new(), downloads: BTreeMap::new() }
    }

    pub(super) fn next_step(&self) -> CopyStep {
        let pending = self.pending.iter().filter_map(|id| self.catalog.topic_by_id(*id));
        let downloads = |owner: &NodeId| self.downloads.get(owner).copied().unwrap_or(0);
        match pending.map(|(_, topic)| topic.owner).min_by_key(downloads) {
            None => CopyStep::Done,
            Some(owner) if downloads(&owner) >= DOWNLOADS_MAX => CopyStep::GiveUp,
            Some(owner) => CopyStep::Download(owner),
        }
    }

    /// Records a download of the log of `owner`, which ends with the catalog `snapshot`. Returns
    /// the topics to take from it.
    pub(super) fn on_downloaded(
        &mut self,
        owner: NodeId,
        snapshot: Catalog,
    ) -> Vec<(TopicName, Topic)> {
        *self.downloads.entry(owner).or_default() += 1;
        let has_deleted = self.catalog.topics().any(|(_, topic)| snapshot.was_deleted(topic.id));
        if (has_deleted || snapshot.is_ahead_of(&self.catalog))
            && !self.catalog.is_ahead_of(&snapshot)
        {
            self.catalog = snapshot;
        }
        self.take_topics_of(owner)
    }

    /// Records that `owner` has no log. Returns a topic of it that promises to be in remote
    /// storage, if there is one; the others stay empty.
    pub(super) fn on_absent(&mut self, owner: NodeId) -> Option<TopicName> {
        let mut topics = self.take_topics_of(owner).into_iter();
        topics
            .find(|(name, topic)| topic.persistence().needs_object_store() && !is_audit_topic(name))
            .map(|(name, _)| name)
    }

    fn take_topics_of(&mut self, owner: NodeId) -> Vec<(TopicName, Topic)> {
        let mut taken = Vec::new();
        for (name, topic) in self.catalog.topics() {
            if topic.owner == owner && !topic.is_stateless() && self.copied.insert(topic.id) {
                taken.push((name.clone(), topic.clone()));
            }
        }
        self.pending.retain(|id| {
            let topic = self.catalog.topic_by_id(*id);
            !self.copied.contains(id) && topic.is_some_and(|(_, topic)| !topic.is_stateless())
        });
        taken
    }

    pub(super) fn into_catalog(self) -> Catalog {
        self.catalog
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::change::{AssignTopic, Change, Command, CreateTopic, DeleteTopic};
    use danube_core::{Delivery, WallMs};

    const FIRST: NodeId = NodeId(2);
    const SECOND: NodeId = NodeId(3);

    fn jobs() -> TopicName {
        TopicName::parse("/default/jobs").unwrap()
    }

    fn after(catalog: &Catalog, change: impl Into<Change>) -> Catalog {
        let mut next = catalog.clone();
        next.apply(&Command::new(change.into(), WallMs(5))).unwrap();
        next
    }

    fn moved(catalog: &Catalog, to: NodeId) -> Catalog {
        let Topic { id, epoch, .. } = *catalog.topic(&jobs()).unwrap();
        after(catalog, AssignTopic { topic: id, epoch, to, is_free: true })
    }

    fn with_jobs_on(owner: NodeId) -> Catalog {
        let create = CreateTopic {
            name: jobs(),
            partitions: None,
            intent: None,
            delivery: Delivery::Reliable,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        };
        moved(&after(&Catalog::default(), create), owner)
    }

    #[test]
    fn a_topic_that_moves_during_the_copy_is_taken_from_its_next_owner() {
        let before = with_jobs_on(FIRST);
        let mut plan = CopyPlan::new(before.clone());
        assert_eq!(plan.next_step(), CopyStep::Download(FIRST));
        assert_eq!(plan.on_downloaded(FIRST, moved(&before, SECOND)), []);
        assert_eq!(plan.next_step(), CopyStep::Download(SECOND));
        // The new owner has uploaded the topic, but not yet the catalog that records the move.
        assert_eq!(plan.on_downloaded(SECOND, before)[0].0, jobs());
        assert_eq!(plan.next_step(), CopyStep::Done);
    }

    #[test]
    fn a_topic_that_is_deleted_during_the_copy_is_absent_instead_of_empty() {
        let before = with_jobs_on(FIRST);
        let mut plan = CopyPlan::new(before.clone());
        assert_eq!(plan.on_downloaded(FIRST, after(&before, DeleteTopic { name: jobs() })), []);
        assert_eq!(plan.next_step(), CopyStep::Done);
        assert_eq!(plan.into_catalog().topic(&jobs()), None);
    }

    #[test]
    fn a_topic_that_always_moves_on_ends_the_copy() {
        let mut catalog = with_jobs_on(FIRST);
        let mut plan = CopyPlan::new(catalog.clone());
        while let CopyStep::Download(owner) = plan.next_step() {
            catalog = moved(&catalog, if owner == FIRST { SECOND } else { FIRST });
            assert_eq!(plan.on_downloaded(owner, catalog.clone()), []);
        }
        assert_eq!(plan.next_step(), CopyStep::GiveUp);
    }
}
