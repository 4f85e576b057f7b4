//! Decides whose logs a backup needs, and whether their snapshots fit the catalog.
//!
//! The coordinator reads the catalog, has every broker take a snapshot of its log, and reads the
//! catalog again. The second catalog goes into the backup, so it knows every topic, subscription
//! and schema in the snapshots. A topic is taken from the snapshot of its owner, which is complete
//! if the topic had that owner throughout.

use danube_catalog::{Catalog, Topic, is_audit_topic};
use danube_core::{Epoch, NodeId, TopicName};
use std::collections::BTreeSet;

/// The epoch of a topic that has never changed its owner.
const FIRST_EPOCH: Epoch = Epoch(1);

/// The reason why the brokers' log snapshots for a backup would lack a topic's messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    /// The topic is changing its owner. A later attempt can succeed.
    Moving(TopicName),
    /// The topic cannot fail over from its unreachable owner.
    Stranded { topic: TopicName, owner: NodeId },
}

/// Returns the brokers that must take a snapshot.
///
/// # Errors
/// Names a topic whose owner is declared dead. The audit log of such a broker is left out instead,
/// since it never fails over.
pub fn brokers_to_snapshot(catalog: &Catalog) -> Result<BTreeSet<NodeId>, Obstacle> {
    if catalog.brokers().next().is_none() {
        return Ok([NodeId::STANDALONE].into());
    }
    let (dead, live): (BTreeSet<NodeId>, _) =
        catalog.brokers().map(|(node, _)| node).partition(|node| catalog.is_declared_dead(*node));
    for owner in dead {
        if let Some(topic) = catalog.pinned_topics(owner).next() {
            return Err(Obstacle::Stranded { topic: topic.clone(), owner });
        }
    }
    check_snapshots(catalog, catalog, &live).map(|()| live)
}

/// Checks that the snapshots which `brokers` took between the catalogs `before` and `after` have
/// every topic of `after`.
///
/// # Errors
/// Names a topic that they may lack.
pub fn check_snapshots(
    before: &Catalog,
    after: &Catalog,
    brokers: &BTreeSet<NodeId>,
) -> Result<(), Obstacle> {
    let is_covered = |name: &TopicName, topic: &Topic| {
        if !brokers.contains(&topic.owner) {
            return is_audit_topic(name);
        }
        let earlier = before.topic_by_id(topic.id);
        topic.epoch == earlier.map_or(FIRST_EPOCH, |(_, earlier)| earlier.epoch)
    };
    match after.topics().find(|(name, topic)| !topic.is_stateless() && !is_covered(name, topic)) {
        Some((name, _)) => Err(Obstacle::Moving(name.clone())),
        None => Ok(()),
    }
}

/// Returns a topic that has changed its owner between the catalogs `before` and `after`, or is
/// about to. Its new owner may have copied data after it has erased its log.
pub fn moved_since(
    before: &Catalog,
    after: &Catalog,
    brokers: &BTreeSet<NodeId>,
) -> Option<TopicName> {
    if let Err(Obstacle::Moving(name)) = check_snapshots(before, after, brokers) {
        return Some(name);
    }
    let moving = |node: &NodeId| after.topics_leaving(*node).next();
    brokers.iter().find_map(moving).map(|(name, _)| name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::change::{AssignTopic, Change, Command, CreateTopic, DeleteTopic};
    use danube_core::{Delivery, WallMs};

    const FIRST: NodeId = NodeId::STANDALONE;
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

    #[test]
    fn snapshots_fit_unless_a_topic_changed_its_owner_or_its_owner_took_none() {
        let create = CreateTopic {
            name: jobs(),
            partitions: None,
            intent: None,
            delivery: Delivery::Reliable,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        };
        let empty = Catalog::default();
        let created = after(&empty, create);
        let deleted = after(&created, DeleteTopic { name: jobs() });
        let away = moved(&created, SECOND);
        let back = moved(&away, FIRST);
        let both = [FIRST, SECOND].into();
        for (before, after) in [(&empty, &created), (&created, &deleted), (&away, &away)] {
            assert_eq!(check_snapshots(before, after, &both), Ok(()));
            assert_eq!(moved_since(before, after, &both), None);
        }
        for (before, after) in [(&created, &away), (&created, &back), (&empty, &away)] {
            assert_eq!(check_snapshots(before, after, &both), Err(Obstacle::Moving(jobs())));
            assert_eq!(moved_since(before, after, &both), Some(jobs()));
        }
        assert_eq!(check_snapshots(&away, &away, &[FIRST].into()), Err(Obstacle::Moving(jobs())));
    }
}
