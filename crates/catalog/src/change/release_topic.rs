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
///     ReleaseTopic { topic: TopicId(1), epoch: Epoch(1), to: Some(NodeId(2)), move_id: None };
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
    #[serde(rename = "handover", default, skip_serializing_if = "Option::is_none")]
    pub move_id: Option<MoveId>,
}

/// First format level at which a topic release identifies its move.
pub const MOVE_ID_LEVEL: u32 = 14;

/// Distinguishes a topic move from a later one to the same broker. In between, the target may have
/// dropped its copy and the owner may have acknowledged more writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MoveId {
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
        let pending = MoveId { assigned_at: topic.assigned_at, incarnation };
        if self.to.is_some_and(|target| target != to)
            || self.move_id.is_some_and(|move_id| move_id != pending)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_move_id_is_stored_under_the_key_handover() {
        let stored = r#"{"topic":1,"epoch":7,"handover":{"assigned_at":5,"incarnation":3}}"#;
        let move_id = Some(MoveId { assigned_at: Some(WallMs(5)), incarnation: Incarnation(3) });
        let release = ReleaseTopic { topic: TopicId(1), epoch: Epoch(7), to: None, move_id };
        assert_eq!(serde_json::to_string(&release).expect("encodes"), stored);
        assert_eq!(serde_json::from_str::<ReleaseTopic>(stored).expect("decodes"), release);
    }
}
