//! Random histories in which two of a log's three copies are destroyed in every round, while
//! members change and other faults interrupt the forming of the new group.
//!
//! The group must keep what the third copy had. It may lose later objects only in a new epoch that
//! the catalog marks as incomplete.

use super::histories::{History, OWNER, for_each_seed};
use super::world::wait_ms;
use danube_catalog::ReplicaSet;
use danube_catalog::change::{RemoveBroker, UpdateReplication};
use danube_core::NodeId;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::task::JoinSet;

const ROUNDS: usize = 3;
/// Longer than a copy that is behind still counts as in sync.
const HEALTH_LAG_MS: usize = 6_000;

impl History {
    fn replica_set(&self) -> ReplicaSet {
        self.world.view().recorded_replica_set(OWNER)
    }

    /// Kills a follower, and returns while a learner takes its place.
    async fn begin_replacing(&self, follower: NodeId) {
        self.world.kill(follower);
        for _ in 0..4_000 {
            if self.replica_set().members.len() > 3 {
                break;
            }
            wait_ms(10).await;
        }
        wait_ms(self.world.random.below(1_500)).await;
    }

    fn destroy_copy(&self, node: NodeId) {
        let world = &self.world;
        let kind = world.random.below(4);
        println!("destruction {kind} on broker {node}");
        world.kill(node);
        if kind == 0 && node != OWNER {
            self.add_broker();
            world.apply(OWNER, RemoveBroker { broker: node }).unwrap();
            return;
        }
        let lost = ["/", "/", "/replicas/2", "/replicas/2/raft"][kind];
        world.machine(node).disk.device.lock().content.remove_below(lost);
        if world.random.below(4) > 0 {
            world.start(node);
        }
    }

    async fn disturb_and_wait(&self) {
        self.disturb().await;
        let wait_max = [100, 1_000, 1_000, 8_000][self.world.random.below(4)];
        wait_ms(self.world.random.below(wait_max)).await;
    }

    fn start_clients(self: &Arc<Self>) -> JoinSet<()> {
        JoinSet::from_iter([true, false].map(|is_owner| Arc::clone(self).run_client(is_owner)))
    }

    /// Plays one round, and returns whether the group had to be formed again.
    async fn lose_majority(self: &Arc<Self>) -> Result<bool, String> {
        let world = &self.world;
        let clients = self.start_clients();
        wait_ms(3_000).await;
        drop(clients);
        wait_ms(HEALTH_LAG_MS).await;
        self.until_healthy().await?;
        {
            let mut ledger = self.ledger.lock();
            ledger.copied_end = Some(ledger.owner_end);
        }

        let clients = self.start_clients();
        let mut victims = Vec::from_iter(self.replica_set().members);
        let follower = victims[1 + world.random.below(2)];
        victims.remove(world.random.below(victims.len()));
        if world.nodes().len() > 3 && world.random.below(2) == 0 {
            self.begin_replacing(follower).await;
        } else {
            self.disturb_and_wait().await;
        }
        let epoch = self.current_epoch();
        self.ledger.lock().is_majority_destroyed = true;
        victims.into_iter().for_each(|node| self.destroy_copy(node));
        for _ in 0..world.random.below(5) {
            self.disturb_and_wait().await;
        }
        self.end_faults();
        wait_ms(2_000).await;
        drop(clients);
        wait_ms(HEALTH_LAG_MS).await;
        self.until_healthy().await?;
        self.check_objects(OWNER).await?;

        let mut ledger = self.ledger.lock();
        ledger.copied_end = None;
        ledger.is_majority_destroyed = false;
        let before = self.replica_set();
        let is_formed_again = before.epoch > epoch;
        if is_formed_again && !before.is_incomplete {
            return Err("a group that was formed again counts as complete".to_owned());
        }
        // The owner does this once it has uploaded its log again.
        let after = ReplicaSet { is_incomplete: false, ..before.clone() };
        world.apply(OWNER, UpdateReplication::Replicas { owner: OWNER, before, after }).unwrap();
        Ok(is_formed_again)
    }
}

#[test]
fn a_group_that_loses_its_majority_keeps_what_the_last_copy_had_and_heals() {
    static PLAYED: AtomicUsize = AtomicUsize::new(0);
    static FORMED_AGAIN: AtomicUsize = AtomicUsize::new(0);
    for_each_seed(async |history: Arc<History>| {
        history.start_brokers(3 + history.world.random.below(3)).await?;
        for _ in 0..ROUNDS {
            let is_formed_again = history.lose_majority().await?;
            PLAYED.fetch_add(1, Relaxed);
            FORMED_AGAIN.fetch_add(is_formed_again.into(), Relaxed);
        }
        Ok(())
    });
    let played = PLAYED.load(Relaxed);
    let formed_again = FORMED_AGAIN.load(Relaxed);
    println!("the majority was lost in {formed_again} of {played} rounds");
    assert!(2 * formed_again > played, "a lost majority is too rare");
}
