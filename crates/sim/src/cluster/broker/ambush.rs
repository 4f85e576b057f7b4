//! Faults aimed at the few moments at which the protocols race. Random faults rarely hit them.

use super::{Broker, serving};
use crate::cluster::consensus::commit;
use crate::cluster::{damage, groups, workload};
use danube_catalog::change::{AssignTopic, Change, LoseBroker, RecordLogEnd};
use danube_core::{NodeId, TopicId};
use danube_protocol::outgoing::MovingGroup;
use std::rc::Rc;

impl Broker {
    fn is_ambushed(&self) -> bool {
        let is_due = self.world.now() < self.world.ambushes_until.get() && self.world.one_in(3);
        if is_due {
            self.world.note("ambush", format_args!("on {}", self.name()));
            self.world
                .disturbances
                .borrow_mut()
                .extend([self.world.now(), self.world.now() + 8_000]);
        }
        is_due
    }

    /// Commits a change on behalf of the leader, if there is one.
    fn interfere(&self, change: impl Into<Change>) {
        let leader = self.world.clusters.borrow()[self.cluster].leader;
        leader.map(|leader| commit(&self.world, self.cluster, leader, change.into()));
    }

    /// May cut this broker off and declare it dead just before it begins a log generation.
    pub(super) async fn ambush_rejoin(&self) {
        if self.is_ambushed() {
            self.machine.isolated_until.set(self.world.now() + self.world.below(8_000));
            self.interfere(LoseBroker { broker: self.node });
            self.world.sleep(self.world.below(1_500)).await;
        }
    }

    /// May cut this broker's power while the replicas have a WAL chunk that it has not synced, and
    /// keep them unreachable when it restarts. Returns whether it cut the power.
    pub(super) fn ambush_sync(&self, end: usize) -> bool {
        let world = &self.world;
        let strikes = self.synced_end() < end && world.one_in(6) && self.is_ambushed();
        if strikes {
            let longest = if world.one_in(2) { 300 } else { 4_000 };
            world.lose_power(&self.machine, world.now() + world.below(longest));
            if world.one_in(2) {
                self.machine.store_down_until.set(world.now() + world.below(8_000));
            }
        }
        strikes
    }

    /// May inject a fault into this broker's takeover from a live `owner`: the owner's remote log
    /// is rolled back just after the catalog has recorded its end, and before this broker sees that
    /// record.
    pub(super) async fn ambush_restore(&self, owner: NodeId) {
        let world = &self.world;
        let Some(owner) = serving(world, self.cluster, owner) else { return };
        let is_due =
            || world.now() < world.rollbacks_until.get() && self.cluster == world.current.get();
        if !is_due() {
            return;
        }
        world.disturbances.borrow_mut().extend([world.now(), world.now() + 8_000]);
        // The owner must not learn that it was declared dead, or it cancels the failover.
        for machine in [&self.machine, &owner.machine] {
            machine.isolated_until.set(world.now() + 2_000);
        }
        world.sleep(world.below(1_500)).await;
        if is_due() && owner.is_serving() && owner.upload.end.get() > 0 {
            let end = owner.upload.end.get() as u64;
            let record =
                RecordLogEnd { incarnation: owner.incarnation(), end, uploaded: Some(end) };
            let _ = commit(world, self.cluster, owner.node, record.into());
            damage::put_remote_log_back(world, &owner.machine, world.now() + 6_000);
        }
    }

    /// May delay a successor's claim, and declare the owner dead again in case it has returned.
    pub(super) async fn ambush_claim(&self, owner: NodeId) {
        if self.is_ambushed() {
            self.world.sleep(self.world.below(6_000)).await;
            self.interfere(LoseBroker { broker: owner });
            let _ = self.catch_up().await;
        }
    }

    /// May create a companion (internal) topic for a queue that is changing its owner, and make
    /// `owner` write to it at once.
    pub(super) fn ambush_group(&self, queue: TopicId, owner: NodeId) {
        let world = &self.world;
        let Some(owner) = serving(world, self.cluster, owner) else { return };
        if !world.one_in(2) || !self.is_ambushed() {
            return;
        }
        let create = groups::new_companion(world, queue);
        owner.clone().spawn(async move {
            let _ = owner.commit(create).await;
            for (kind, _) in owner.view().companions(queue) {
                owner.spawn(workload::publish(owner.clone(), kind.topic(queue)));
            }
        });
    }

    /// May make a release time out and land late, after its move was cancelled and scheduled again.
    /// Returns whether it did.
    pub(super) fn ambush_release(self: &Rc<Self>, group: &MovingGroup, release: Change) -> bool {
        if !self.is_ambushed() {
            return false;
        }
        let target = group.to;
        let topic = group.id();
        let epoch = group.members[0].epoch;
        let broker = self.clone();
        self.world.spawn(async move {
            let world = &broker.world;
            let steps = if world.one_in(2) { &[broker.node, target][..] } else { &[] };
            for to in steps {
                world.sleep(world.below(2_000)).await;
                broker.interfere(AssignTopic { topic, epoch, to: *to, is_free: false });
            }
            let delay = world.below(400);
            broker.commit_late(release, delay).await;
        });
        true
    }
}
