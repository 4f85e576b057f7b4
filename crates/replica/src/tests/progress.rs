//! Random histories for the invariant that a connected majority makes progress, and for faults
//! after which no replica may discard its log.

use super::histories::{History, OWNER, for_each_seed};
use super::world::wait_ms;
use crate::storage::SLOW_DISKS;
use bytes::Bytes;
use danube_core::NodeId;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The simulated time within which a connected majority must serve.
const RECOVERY_TIME: Duration = Duration::from_secs(15);

impl History {
    /// Returns a set of brokers that has a majority of the brokers and of the log's replicas.
    fn any_majority(&self) -> Vec<NodeId> {
        let members = self.world.view().recorded_replica_set(OWNER).members;
        let mut chosen = BTreeSet::new();
        while chosen.intersection(&members).count() < 2 {
            chosen.insert(self.any_member());
        }
        while chosen.len() * 2 <= self.world.nodes().len() {
            chosen.insert(self.any_node());
        }
        Vec::from_iter(chosen)
    }

    /// Cuts any links but those within `majority`, which also has the catalog's leader.
    fn cut_links_around(&self, majority: &[NodeId]) {
        let world = &self.world;
        let random = &self.world.random;
        *world.catalog_leader.lock() = Some(majority[random.below(majority.len())]);
        let nodes = world.nodes();
        let mut faults = world.network.faults.lock();
        faults.passes_responses = random.below(2) == 0;
        faults.relays_since = (random.below(2) == 0).then(Instant::now);
        for from in &nodes {
            for to in nodes.iter().filter(|to| *to != from) {
                if !(majority.contains(from) && majority.contains(to)) && random.below(3) == 0 {
                    faults.cut.insert((*from, *to));
                }
            }
        }
        println!("cut {:?} around {majority:?}", faults.cut);
    }

    /// Writes as the log's owner, or as its successor once the owner has been declared dead.
    async fn write_until_stored(&self, successor: NodeId) {
        loop {
            let is_dead = self.world.view().is_declared_dead(OWNER);
            let written = self.write(if is_dead { successor } else { OWNER });
            if let Ok(Ok(())) = timeout(Duration::from_secs(3), written).await {
                return;
            }
            wait_ms(100).await;
        }
    }

    async fn survive_cut_links(self: Arc<Self>) -> Result<(), String> {
        self.start_brokers([3, 3, 5][self.world.random.below(3)]).await?;
        for _ in 0..4 {
            let majority = self.any_majority();
            self.cut_links_around(&majority);
            let network = self.world.network.faults.lock().clone();
            let leader = self.world.catalog_leader.lock().unwrap();
            let nodes = self.world.nodes();
            let reaches = |to: &NodeId| network.connects(OWNER, *to, &nodes);
            // The broker gives up the topics of such an owner, which this simulation lacks.
            let is_stranded = reaches(&leader)
                && network.connects(leader, OWNER, &nodes)
                && !majority.iter().all(reaches);
            // The later writes follow the failure detector's decisions.
            for _ in (0..3).filter(|_| !is_stranded) {
                timeout(RECOVERY_TIME, self.write_until_stored(leader))
                    .await
                    .map_err(|_| "a connected majority stored nothing for 15 s")?;
                wait_ms(self.world.random.below(4_000)).await;
            }
            self.end_faults();
            wait_ms(6_000).await;
            self.until_healthy().await?;
            self.check_objects(self.any_node()).await?;
        }
        Ok(())
    }

    /// Stores one object, with retries as the uploader makes them.
    async fn store_large(&self, name: &str, bytes: usize) {
        let content = Bytes::from(vec![7; bytes]);
        loop {
            let store = self.store(OWNER);
            let payload = content.clone().into();
            match store.put_opts(&name.into(), payload, PutMode::Create.into()).await {
                Ok(_) | Err(Error::AlreadyExists { .. }) => return,
                Err(_) => wait_ms(1_000).await,
            }
        }
    }

    async fn survive_slowness(self: Arc<Self>) -> Result<(), String> {
        let world = &self.world;
        let random = &self.world.random;
        self.start_brokers(3).await?;
        let bytes_per_s = [20_000, 125_000, 1_250_000][random.below(3)];
        let disk_delay = Duration::from_millis([0, 0, 700, 2_000][random.below(4)]);
        let reset_percent = [0, 0, 5][random.below(3)];
        println!("{bytes_per_s} bytes/s, disks of {disk_delay:?}, {reset_percent} % resets");
        world.network.faults.lock().bytes_per_s = Some(bytes_per_s);
        world.network.faults.lock().reset_percent = reset_percent;
        SLOW_DISKS.set(disk_delay);
        // An entry of the Raft log, and a blob.
        for bytes in [900_000, 3_000_000] {
            let transfer = Duration::from_secs((bytes / bytes_per_s) as u64);
            let limit = RECOVERY_TIME + 6 * transfer + 20 * disk_delay;
            timeout(limit, self.store_large(&format!("large/{bytes}"), bytes))
                .await
                .map_err(|_| format!("{bytes} bytes were not stored within {limit:?}"))?;
        }
        // The members change, and then a leader is elected, while everything is still slow.
        self.replace_follower();
        let transfer = Duration::from_secs((4_000_000 / bytes_per_s) as u64);
        let deadline = Instant::now() + 8 * transfer + 60 * disk_delay;
        while Instant::now() < deadline && self.until_healthy().await.is_err() {}
        self.until_healthy().await?;
        world.kill(OWNER);
        self.check_objects(world.nodes()[1]).await
    }

    async fn survive_power_losses(self: Arc<Self>) -> Result<(), String> {
        let world = &self.world;
        self.start_brokers(3).await?;
        for _ in 0..4 {
            for _ in 0..world.random.below(80) {
                self.write_until_stored(OWNER).await;
            }
            world.nodes().into_iter().for_each(|node| world.lose_power(node));
            self.end_faults();
            self.until_healthy().await?;
            for node in world.nodes() {
                if world.machine(node).replicas.counters().repairs > 0 {
                    return Err(format!("broker {node} discarded an intact log"));
                }
            }
        }
        self.check_objects(OWNER).await
    }

    /// Two copies have the last writes. One is put back to an older state while the other is away.
    async fn survive_double_fault(self: Arc<Self>) -> Result<(), String> {
        let world = &self.world;
        let random = &self.world.random;
        self.start_brokers(3).await?;
        self.write_until_stored(OWNER).await;
        let mut nodes = world.nodes();
        let behind = nodes.remove(1 + random.below(2));
        let put_back = nodes.remove(random.below(2));
        let away = nodes[0];
        let device = world.machine(put_back).disk.device;
        let older = device.lock().content.clone();
        world.kill(behind);
        for number in 0..1 + random.below(20) {
            self.store_large(&format!("taken-back/{number}"), 1_000).await;
        }
        wait_ms(2_000).await;
        if random.below(2) == 0 {
            world.kill(away);
        } else {
            world.network.paused.send_modify(|paused| _ = paused.insert(away));
        }
        world.kill(put_back);
        device.lock().content = older;
        world.start(put_back);
        world.start(behind);
        wait_ms(20_000).await;
        for _ in 0..random.below(40) {
            self.write_until_stored(behind).await;
        }
        self.end_faults();
        wait_ms(6_000).await;
        self.until_healthy().await?;
        self.check_objects(away).await?;
        let is_lost = self.store(away).head(&"taken-back/0".into()).await.is_err();
        let set_aside = world.machine(away).replicas.set_aside();
        let device = world.machine(away).disk.device;
        let has_copy = set_aside.iter().filter_map(|dir| dir.to_str()).any(|dir| {
            dir.starts_with("/replicas/2.") && device.lock().content.bytes_below(dir) > 1_000
        });
        if is_lost && !has_copy {
            return Err(format!("writes were taken back, and only {set_aside:?} was set aside"));
        }
        Ok(())
    }
}

#[test]
fn a_replica_whose_committed_entries_were_taken_back_is_set_aside_and_rebuilt() {
    for_each_seed(History::survive_double_fault);
}

#[test]
fn a_connected_majority_writes_whichever_other_links_are_cut() {
    for_each_seed(History::survive_cut_links);
}

#[test]
fn slow_links_and_disks_delay_writes_and_never_stop_them() {
    for_each_seed(History::survive_slowness);
}

#[test]
fn a_power_loss_makes_no_replica_discard_its_log() {
    for_each_seed(History::survive_power_losses);
}
