//! Completes a topic move.

use super::assign_topic::{assigned, at_epoch};
use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::ids::{Epoch, Incarnation, NodeId, TopicId, WallMs};
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] = &[
    "released",
    "no move pending: precondition",
    "target changed: retry",
    "unknown topic: not_found",
    "stale epoch: retry",
];

/// Transfers a topic to the broker chosen by [`AssignTopic`](super::AssignTopic). The owner
/// proposes this once all its log writes have completed. From
/// [`GROUP_MOVE_LEVEL`](crate::GROUP_MOVE_LEVEL) on, it proposes
/// [`ReleaseTopics`](super::ReleaseTopics) instead.
///
/// ```
/// # use danube_catalog::{Catalog, change::*};
/// # use danube_core::{Epoch, FaultKind, NodeId, TopicId, WallMs};
/// let release =
///     ReleaseTopic { topic: TopicId(1), epoch: Epoch(1), to: Some(NodeId(2)), handover: None };
/// let command = Command::new(release.into(), WallMs(5));
/// let fault = Catalog::default().apply(&command).expect_err("no such topic");
/// assert_eq!(fault.kind, FaultKind::NotFound);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReleaseTopic {
    pub topic: TopicId,
    /// The topic's ownership epoch under the releasing owner.
    pub epoch: Epoch,
    /// The broker that received the topic's log. The release fails if the move now has another
    /// target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<NodeId>,
    /// Identifies the move for which the log was transferred.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover: Option<Handover>,
}

/// First format level at which a topic release identifies its move.
pub const HANDOVER_LEVEL: u32 = 14;

/// Distinguishes a topic move from a later one to the same broker. In between, the target may have
/// dropped its copy and the owner may have acknowledged more writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Handover {
    /// The topic's assignment time when its log was transferred.
    pub assigned_at: Option<WallMs>,
    /// The owner's incarnation.
    pub incarnation: Incarnation,
}

impl ReleaseTopic {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let incarnation = catalog.log_opened_by(stamp.node);
        let (name, topic) = at_epoch(catalog, self.topic, self.epoch)?;
        let Some(to) = topic.moving_to else {
            return Err(Fault::precondition(format!(
                "topic `{name}` cannot be released: no move is pending; assign it to another \
                 broker first"
            )));
        };
        let pending = Handover { assigned_at: topic.assigned_at, incarnation };
        if self.to.is_some_and(|target| target != to)
            || self.handover.is_some_and(|handover| handover != pending)
        {
            return Err(Fault::retry(format!(
                "topic `{name}` cannot be released: its move now targets broker {to}, which does \
                 not have its log"
            )));
        }
        catalog.transfer_ownership(self.topic, to);
        Ok(assigned(catalog, self.topic))
    }
}
