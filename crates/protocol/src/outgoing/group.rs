//! A placement group that is moving to another broker.

use crate::admission::UploadPhase;
use crate::batch::LogSize;
use danube_catalog::change::AssignTopic;
use danube_catalog::{Catalog, Topic};
use danube_core::intent::Persistence;
use danube_core::{Delivery, Epoch, Fault, NodeId, Offset, TopicId, WallMs};
use std::time::Duration;

/// Initial backoff before a failed attempt or release is retried.
pub const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(250);
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(10);

/// One topic of a [`MovingGroup`], as the catalog had it when the group was formed.
#[derive(Debug, Clone, Copy)]
pub struct MovingTopic {
    pub id: TopicId,
    pub epoch: Epoch,
    pub has_log: bool,
    pub(super) assigned_at: Option<WallMs>,
    moving_to: Option<NodeId>,
    /// The first offset that the target does not have yet.
    pub(super) next: Offset,
    /// The end of the log when the last part was read.
    pub(super) end_at_read: Offset,
}

impl MovingTopic {
    fn new(topic: &Topic) -> MovingTopic {
        MovingTopic {
            id: topic.id,
            epoch: topic.epoch,
            has_log: topic.delivery == Delivery::Reliable,
            assigned_at: topic.assigned_at,
            moving_to: topic.moving_to,
            next: Offset(0),
            end_at_read: Offset(0),
        }
    }

    /// Returns the epoch that the topic will have at the target.
    pub fn next_epoch(&self) -> Epoch {
        Epoch(self.epoch.0.saturating_add(1))
    }

    fn is_unchanged(&self, now: &Topic) -> bool {
        now.epoch == self.epoch
            && now.assigned_at == self.assigned_at
            && now.moving_to == self.moving_to
    }
}

/// The topics that are copied, stopped and released together.
#[derive(Debug, Clone)]
pub struct MovingGroup {
    /// The topics of the placement group, with the task queue first. Never empty.
    pub members: Vec<MovingTopic>,
    pub to: NodeId,
    pub size: LogSize,
    /// The error that has excluded this placement group from the current move attempt.
    pub failure: Option<Fault>,
    owner: NodeId,
    /// Whether the durability of any member depends on remote storage.
    pub(super) is_remote: bool,
    /// Whether the target broker may adopt sealed segments in remote storage instead of copying
    /// their messages. A queue with `wal` persistence rules that out, because its reads must not
    /// depend on remote storage.
    pub(super) may_adopt: bool,
    pub(super) is_adopted: bool,
    /// Whether this group's topics took so long to stop that they held up the move of other groups.
    pub(super) is_slow: bool,
    pub(super) backoff: Backoff,
}

impl MovingGroup {
    /// Returns the group of topic `id` if `node` owns it and the catalog has scheduled it to move.
    pub(super) fn scheduled(view: &Catalog, node: NodeId, id: TopicId) -> Option<MovingGroup> {
        let (_, topic) = view.topic_by_id(id)?;
        let to = topic.moving_to.filter(|_| topic.owner == node)?;
        let unit = view.move_unit(id);
        Some(MovingGroup {
            members: unit.iter().map(|(_, member)| MovingTopic::new(member)).collect(),
            to,
            size: LogSize::default(),
            failure: None,
            owner: node,
            is_remote: unit.iter().any(|(_, member)| member.persistence().needs_object_store()),
            may_adopt: unit.first()?.1.persistence().needs_object_store(),
            is_adopted: false,
            is_slow: false,
            backoff: Backoff::default(),
        })
    }

    /// Returns the topic that identifies the group.
    pub fn id(&self) -> TopicId {
        self.members[0].id
    }

    pub fn logs(&self) -> impl Iterator<Item = &MovingTopic> {
        self.members.iter().filter(|member| member.has_log)
    }

    /// Returns whether the catalog still schedules this very move. Once it does not, no ownership
    /// transfer from this move can take effect any more.
    pub fn is_pending(&self, view: &Catalog) -> bool {
        let is_unchanged = |member: &MovingTopic| {
            view.topic_by_id(member.id).map(|(_, now)| member.is_unchanged(now))
        };
        self.members.iter().filter_map(is_unchanged).reduce(|all, one| all && one).unwrap_or(false)
    }

    pub(super) fn cancellation(&self) -> AssignTopic {
        let MovingTopic { id, epoch, .. } = self.members[0];
        AssignTopic { topic: id, epoch, to: self.owner, is_free: false }
    }

    /// Returns whether the durability of any member depends on remote storage.
    pub(super) fn has_remote_member(&self, view: &Catalog) -> bool {
        let mut members = self.members.iter().filter_map(|member| view.topic_by_id(member.id));
        members.any(|(_, topic)| topic.persistence().needs_object_store())
    }

    /// Returns whether this broker's log must be uploaded before the placement group's state is
    /// sent to its new owner. That state refers to records in other topics, such as dead letters,
    /// replays and child tasks. If those topics stay here and then fail over, their records that
    /// are not uploaded are lost.
    ///
    /// If this broker cannot upload, its topics must still be able to move away. A move then waits
    /// for an upload only if it leaves some of its dead-letter topics behind.
    pub(super) fn needs_upload(&self, uploads: UploadPhase, view: &Catalog) -> bool {
        if uploads == UploadPhase::Local {
            return false;
        }
        let may_lag = |other: &Topic| {
            other.persistence() == Persistence::WalShipped && other.owner == self.owner
        };
        let stays = |other: &&Topic| self.members.iter().all(|member| member.id != other.id);
        self.logs().filter_map(|member| view.topic_by_id(member.id)).any(|(name, topic)| {
            (may_lag(topic) && uploads.is_healthy())
                || view.dead_letter_targets(name, topic).filter(stays).any(may_lag)
        })
    }

    /// Resets the backoff if this attempt resumes the copy further on than the previous one did.
    /// Call it once the target has responded with its offsets.
    ///
    /// What an attempt has sent does not count as progress, because the target may discard its
    /// copy.
    pub(super) fn note_resumption(&mut self) {
        let resumed_at: u128 = self.members.iter().map(|member| u128::from(member.next.0)).sum();
        if resumed_at > self.backoff.resumed_at {
            self.backoff.last = Duration::ZERO;
        }
        if resumed_at > 0 {
            self.backoff.resumed_at = resumed_at;
        }
    }

    /// Returns how long to wait after the attempt that has just failed.
    pub(super) fn next_delay(&mut self) -> Duration {
        self.backoff.last = (self.backoff.last * 2).clamp(RETRY_BACKOFF_MIN, RETRY_BACKOFF_MAX);
        self.backoff.last
    }
}

/// The delay between the attempts of one move. It grows only while they make no progress.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Backoff {
    last: Duration,
    /// The sum of the offsets at which the copy was last resumed. An attempt that begins with an
    /// empty copy does not change it.
    resumed_at: u128,
}
