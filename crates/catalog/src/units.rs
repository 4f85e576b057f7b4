//! Keeps units together while they change owner. A unit is the members of a placement group that
//! have the same owner, which is the whole group unless it has been split.
//!
//! Invariant: from [`GROUP_MOVE_LEVEL`] on, all members of a unit have the same move target, and
//! those that store messages have the same failover. When a topic joins a unit, or leaves it for
//! another broker, the move or failover starts anew. So nothing that was proposed for the former
//! members can apply later.

use crate::owner_index::List;
use crate::topic_table::NamedTopic;
use crate::{Catalog, Failover, Topic};
use danube_core::fault::Fault;
use danube_core::ids::{NodeId, TopicId, WallMs};
use danube_core::name::TopicName;
use std::collections::BTreeSet;

/// The format level from which a placement group changes owner as one unit.
pub const GROUP_MOVE_LEVEL: u32 = 21;
/// Maximum number of topics in one change of owners, to bound its size and duration.
pub const OWNER_CHANGES_MAX: usize = 2_048;

/// Checks that a change that lists `count` topics is within [`OWNER_CHANGES_MAX`].
pub(crate) fn check_owner_changes(count: usize) -> Result<(), Fault> {
    if count > OWNER_CHANGES_MAX {
        return Err(Fault::invalid(format!(
            "one change can reassign at most {OWNER_CHANGES_MAX} topics, not {count}"
        )));
    }
    Ok(())
}

impl Topic {
    /// Returns whether a move or failover of the topic is pending.
    pub(crate) fn is_in_transit(&self) -> bool {
        self.moving_to.is_some() || self.failover.is_some()
    }

    /// Starts a new move to `to`, or cancels the move if that is the owner.
    pub(crate) fn schedule_move(&mut self, to: NodeId, now: WallMs) {
        // The timestamp identifies the move, so it must increase despite clock skew.
        let later = self.assigned_at.map(|at| WallMs(at.0.saturating_add(1)));
        self.moving_to = Some(to).filter(|to| *to != self.owner);
        self.assigned_at = Some(now).max(later);
    }
}

impl Catalog {
    /// Returns whether placement groups change owner as units.
    pub fn moves_groups(&self) -> bool {
        self.level >= GROUP_MOVE_LEVEL
    }

    /// Returns the topics that move together with the topic `id`: the members of its placement
    /// group that have the same owner. The order is the same for every member, the queue first.
    /// Below [`GROUP_MOVE_LEVEL`], returns the topic alone. Returns none for an unknown ID.
    pub fn move_unit(&self, id: TopicId) -> Vec<(&TopicName, &Topic)> {
        if self.moves_groups() {
            self.unit_of(id).collect()
        } else {
            self.topic_by_id(id).into_iter().collect()
        }
    }

    /// Returns whether a topic that was created since `before` belongs to a placement group that is
    /// moving, failing over or split across brokers. Unlike other new topics, it requires brokers
    /// to act.
    pub fn has_regrouped_since(&self, before: &Catalog) -> bool {
        self.moves_groups()
            && self.topics_from(before.next_topic).any(|(id, _)| {
                self.group_of(id).any(|(_, member)| {
                    member.is_in_transit() || self.distant_queue_of(member.id).is_some()
                })
            })
    }

    /// Returns the units (sets of topics that change owner together) that contain `topics`, each
    /// once.
    pub(crate) fn units<'a>(
        &'a self,
        topics: impl Iterator<Item = NamedTopic<'a>>,
    ) -> impl Iterator<Item = Vec<NamedTopic<'a>>> {
        let mut seen = BTreeSet::new();
        topics.filter_map(move |(_, topic)| {
            let unit = self.unit_of(topic.id);
            let (_, first) = unit.clone().next()?;
            seen.insert(first.id).then(|| unit.collect())
        })
    }

    /// Applies `update` to the topic `id` and to each topic that changes owner together with it.
    pub(crate) fn update_unit(&mut self, id: TopicId, mut update: impl FnMut(&mut Topic)) {
        let members: Vec<_> = self.unit_of(id).map(|(_, member)| member.id).collect();
        for member in members {
            update(self.topics.by_id_mut(member).expect("the unit listed it"));
        }
    }

    /// Restores, after a catalog change, the invariant that topics which move together share one
    /// move or failover. Also updates the owner index. `before` is the previous catalog.
    pub(crate) fn align_units(&mut self, before: &Catalog, now: WallMs) {
        let mut changed = self.topics.changed_since(&before.topics);
        if self.moves_groups() && !before.moves_groups() {
            let pending = before
                .listed_where(|list| matches!(list, List::Leaving(_) | List::FailingOver { .. }));
            changed.extend(pending.map(|(_, topic)| topic.id));
            changed.sort_unstable();
        }
        let topics = self.with_their_groups(before, &changed);
        if self.moves_groups() {
            for &id in &topics {
                let is_first = self.unit_of(id).next().is_some_and(|(_, first)| first.id == id);
                if is_first && self.must_restart(before, id) {
                    self.restart_transfer(id, now);
                }
            }
        }
        self.index_owners(before, &topics);
    }

    /// Returns whether the pending move or failover of the topic `id` must restart. It must if the
    /// topics that move with it have differing moves or failovers, or one has changed owner since
    /// the catalog `before`.
    fn must_restart(&self, before: &Catalog, id: TopicId) -> bool {
        let mut members = self.unit_of(id).map(|(_, member)| member);
        if let Some(failover) = members.clone().find_map(|member| member.failover) {
            return members.any(|member| {
                member.moving_to.is_some()
                    || (!member.is_stateless() && member.failover != Some(failover))
            });
        }
        let Some(moving) = members.clone().find(|member| member.moving_to.is_some()) else {
            return false;
        };
        let has_left = |(_, former): NamedTopic<'_>| {
            self.topic_by_id(former.id).is_some_and(|(_, topic)| topic.owner != moving.owner)
        };
        members.any(|member| member.moving_to != moving.moving_to)
            || before.unit_of(moving.id).any(has_left)
    }

    /// Restarts the pending failover, or else the pending move, of the topic `id` and all topics
    /// that go with it.
    fn restart_transfer(&mut self, id: TopicId, now: WallMs) {
        let failing = self.unit_of(id).find_map(|(_, topic)| Some((topic.owner, topic.failover?)));
        let target = self.unit_of(id).find_map(|(_, member)| member.moving_to);
        if let Some((owner, failover)) = failing {
            // Cancel the failover if its target broker still has unreplicated messages of these
            // topics, which copying would overwrite. The leader then chooses another target.
            let has_suffix = self.has_suffix_of(failover.successor, self.unit_of(id));
            let attempt = self.count_failover(owner);
            let failover = (!has_suffix).then_some(Failover { attempt, ..failover });
            self.update_unit(id, |member| {
                member.moving_to = None;
                member.failover = failover.filter(|_| !member.is_stateless());
            });
        } else if let Some(to) = target {
            self.update_unit(id, |member| member.schedule_move(to, now));
        }
    }
}
