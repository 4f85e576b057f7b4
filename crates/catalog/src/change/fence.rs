//! Keeps a deletion whose outcome was unknown from being applied later.
//!
//! A proposal that has timed out may still be on its way to the leader. It therefore carries the
//! catalog's latest incarnation (the number that is granted to each broker start), and is refused
//! once a newer one is granted. The proposer takes a new incarnation to settle the outcome, and
//! also when it restarts.

use super::{Change, Command, UnusedTopic, UpdateQueue};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::ids::Incarnation;
use serde::{Deserialize, Serialize};

/// First format level at which a command can have a [`Fence`].
pub const FENCE_LEVEL: u32 = 21;

/// The state of the catalog in which a command may be applied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Fence {
    /// The [last incarnation](Catalog::incarnation) that the catalog has granted to any broker. A
    /// newer one invalidates the command.
    pub incarnation: Incarnation,
    /// A topic that the proposer has found empty. The command applies only if it is unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unused: Option<UnusedTopic>,
}

impl Fence {
    pub(super) fn check(&self, catalog: &Catalog) -> Result<(), Fault> {
        if self.incarnation != catalog.incarnation() {
            return Err(Fault::retry(
                "the change was not applied, because the cluster changed meanwhile; try again",
            ));
        }
        match &self.unused {
            Some(unused) if *unused != UnusedTopic::of(catalog, &unused.name) => {
                Err(Fault::precondition(format!(
                    "topic `{}` was kept, because it has changed since it was found empty",
                    unused.name
                )))
            }
            _ => Ok(()),
        }
    }
}

impl Command {
    /// Sets the state of the catalog in which the command may be applied.
    #[must_use]
    pub fn with_fence(self, fence: Fence) -> Command {
        Command { level: self.level.max(FENCE_LEVEL), fence: Some(Box::new(fence)), ..self }
    }
}

impl Change {
    /// Returns whether the change would discard newer messages, or leave newer named tasks
    /// unprotected, if it were applied late.
    pub fn needs_fence(&self) -> bool {
        match self {
            Change::DeleteTopic(_)
            | Change::DeleteSubscription(_)
            | Change::ExpireTopics(_)
            | Change::ForgetTails(_)
            | Change::UpdateQueue(UpdateQueue::ReleaseNames { .. }) => true,
            Change::ApplySteps(apply) => {
                apply.steps.iter().flat_map(|step| &step.changes).any(Change::needs_fence)
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::{AssignTopic, CreateTopic, DeleteTopic, StartIncarnation};
    use danube_core::{Delivery, NodeId, TopicName, WallMs};
    use serde_json::json;

    fn command(change: impl Into<Change>) -> Command {
        Command::new(change.into(), WallMs(5))
    }

    #[test]
    fn a_fenced_deletion_is_refused_after_a_new_incarnation_or_a_move() {
        let name = TopicName::parse("/default/jobs").unwrap();
        let mut catalog = Catalog::default();
        let create = CreateTopic {
            name: name.clone(),
            partitions: None,
            intent: None,
            delivery: Delivery::Reliable,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        };
        catalog.apply(&command(create)).unwrap();
        let unused = Some(UnusedTopic::of(&catalog, &name));
        let fence = Fence { incarnation: catalog.incarnation(), unused };
        let stored = command(DeleteTopic { name: name.clone() }).with_fence(fence).encode();
        let partitions = json!([{"topic": 1, "epoch": 1, "next_subscription": 1}]);
        let unused = json!({"name": "/default/jobs", "partitions": partitions});
        assert_eq!(stored["fence"], json!({"incarnation": 0, "unused": unused}));
        let delete = Command::decode(&stored).unwrap();
        assert_eq!(delete.level, FENCE_LEVEL);

        let topic = catalog.topic(&name).unwrap();
        let assign =
            AssignTopic { topic: topic.id, epoch: topic.epoch, to: NodeId(2), is_free: true };
        for earlier in [command(StartIncarnation {}), command(assign)] {
            let mut changed = catalog.clone();
            changed.apply(&earlier).unwrap();
            assert!(changed.apply(&delete).is_err(), "{earlier:?}");
        }
        catalog.apply(&delete).unwrap();
        assert!(catalog.topic(&name).is_none());
    }
}
