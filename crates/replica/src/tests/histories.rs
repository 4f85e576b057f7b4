//! Random histories of faults, while every broker races to create the objects of one log.
//!
//! `DANUBE_TEST_SEED` is the first seed, and `DANUBE_TEST_HISTORIES` their number.

use super::ledger::Ledger;
use super::world::{FILE_BYTES, World, wait_ms};
use bytes::Bytes;
use danube_catalog::change::RemoveBroker;
use danube_core::NodeId;
use futures::{StreamExt, stream};
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt, PutMode};
use parking_lot::Mutex;
use std::cell::Cell;
use std::sync::{Arc, Once};
use tokio::task::JoinSet;

pub(super) const OWNER: NodeId = NodeId(2);
const ROUNDS: usize = 4;
/// The number of objects that a deletion leaves.
const KEPT: u64 = 30;

pub(super) struct History {
    pub world: Arc<World>,
    pub ledger: Mutex<Ledger>,
}

fn name(number: u64) -> Path {
    format!("log/{number:06}").into()
}

impl History {
    pub(super) fn store(&self, node: NodeId) -> Arc<dyn ObjectStore> {
        self.world
            .machine(node)
            .replicas
            .store(OWNER, self.world.view().recorded_replica_set(OWNER).epoch)
    }

    /// Returns the group's epoch, and makes it the ledger's.
    pub(super) fn current_epoch(&self) -> u64 {
        let epoch = self.world.view().recorded_replica_set(OWNER).epoch;
        self.ledger.lock().enter_epoch(epoch);
        epoch
    }

    pub(super) fn any_node(&self) -> NodeId {
        let nodes = self.world.nodes();
        nodes[self.world.random.below(nodes.len())]
    }

    pub(super) fn any_member(&self) -> NodeId {
        let members = Vec::from_iter(self.world.view().recorded_replica_set(OWNER).members);
        members[self.world.random.below(members.len())]
    }

    pub(super) async fn write(&self, node: NodeId) -> Result<(), Error> {
        let epoch = self.current_epoch();
        let store = self.store(node);
        let number = self.ledger.lock().next;
        let random = &self.world.random;
        // Every eighth object consists of blobs, and has the same content from any writer.
        let content = match number % 8 {
            0 => Bytes::from(number.to_le_bytes().repeat(9_000)),
            _ => Bytes::from(random.below(usize::MAX).to_le_bytes().repeat(1 + random.below(200))),
        };
        if number.is_multiple_of(8) {
            let mut upload = store.put_multipart(&name(number)).await?;
            upload.put_part(content.slice(..100).into()).await?;
            upload.put_part(content.slice(100..).into()).await?;
            upload.complete().await?;
        } else if let Err(error) =
            store.put_opts(&name(number), content.clone().into(), PutMode::Create.into()).await
        {
            return if matches!(error, Error::AlreadyExists { .. }) {
                self.read(node, number).await
            } else {
                Err(error)
            };
        }
        let mut ledger = self.ledger.lock();
        ledger.observe(epoch, number, content);
        if node == OWNER && epoch == ledger.epoch {
            ledger.owner_end = ledger.owner_end.max(number + 1);
        }
        Ok(())
    }

    async fn read(&self, node: NodeId, number: u64) -> Result<(), Error> {
        let epoch = self.current_epoch();
        let must_exist = self.ledger.lock().objects.contains_key(&number);
        let disk = self.world.machine(node).disk;
        let found = async { self.store(node).get(&name(number)).await?.bytes().await }.await;
        let mut ledger = self.ledger.lock();
        match found {
            Ok(content) => ledger.observe(epoch, number, content),
            Err(Error::NotFound { .. })
                if must_exist && number >= ledger.deleted_below && disk.is_alive() =>
            {
                ledger
                    .violation
                    .get_or_insert(format!("object {number} was lost in epoch {epoch}"));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn delete_below(&self, end: u64) {
        let deleted_below = self.ledger.lock().deleted_below;
        self.ledger.lock().deleted_below = end.max(deleted_below);
        let store = self.store(OWNER);
        let listed: Vec<_> = store.list(Some(&"log".into())).collect().await;
        let old = listed
            .into_iter()
            .flatten()
            .map(|object| object.location)
            .filter(move |at| *at < name(end));
        store.delete_stream(stream::iter(old.map(Ok)).boxed()).count().await;
    }

    pub(super) async fn run_client(self: Arc<Self>, is_owner: bool) {
        loop {
            wait_ms(self.world.random.below(if is_owner { 100 } else { 400 })).await;
            let node = if is_owner { OWNER } else { self.any_node() };
            let next = self.ledger.lock().next;
            let _ = match self.world.random.below(30) {
                0 if is_owner => {
                    let end = self.ledger.lock().copied_end.unwrap_or(next);
                    self.delete_below(end.saturating_sub(KEPT)).await;
                    continue;
                }
                0..8 => {
                    self.read(node, next.saturating_sub(self.world.random.below(4) as u64)).await
                }
                _ => self.write(node).await,
            };
        }
    }

    pub(super) fn isolate(&self, node: NodeId) {
        let others = self.world.nodes().into_iter().filter(|other| *other != node);
        let links = others.flat_map(|other| [(node, other), (other, node)]);
        self.world.network.faults.lock().cut.extend(links);
    }

    pub(super) fn add_broker(&self) {
        let next =
            NodeId(self.world.machines.lock().keys().last().map_or(OWNER.0, |last| last.0 + 1));
        self.world.start(next);
    }

    pub(super) async fn start_brokers(&self, count: usize) -> Result<(), String> {
        (0..count).for_each(|_| self.add_broker());
        tokio::spawn(Arc::clone(&self.world).detect_failures());
        self.until_healthy().await
    }

    /// Removes a broker that has a copy of the log, and adds a new one.
    pub(super) fn replace_follower(&self) {
        let members = self.world.view().recorded_replica_set(OWNER).members;
        let broker = members.into_iter().find(|member| *member != OWNER).unwrap();
        self.add_broker();
        self.world.apply(OWNER, RemoveBroker { broker }).unwrap();
    }

    /// Injects a fault that destroys no synced data, or ends one.
    pub(super) async fn disturb(&self) {
        let world = &self.world;
        let node = self.any_member();
        let kind = self.world.random.below(10);
        println!("fault {kind} on broker {node}");
        match kind {
            0 => world.kill(node),
            1 => {
                world.machine(node).disk.device.lock().calls_left = Some(world.random.below(40));
                wait_ms(300).await;
                world.lose_power(node);
            }
            2 => {
                world.nodes().into_iter().for_each(|node| world.lose_power(node));
                world
                    .nodes()
                    .into_iter()
                    .filter(|other| *other != node)
                    .for_each(|other| world.start(other));
            }
            3 => world.network.paused.send_modify(|paused| _ = paused.insert(node)),
            4 => self.isolate(node),
            5 => _ = world.network.faults.lock().cut.insert((node, self.any_member())),
            6 => world.machine(node).disk.device.lock().is_full = true,
            7 => world.start(node),
            _ => self.end_faults(),
        }
    }

    /// Destroys data on one broker, or changes the members.
    async fn destroy(&self, kind: usize) {
        let world = &self.world;
        let node = self.any_member();
        let device = world.machine(node).disk.device;
        println!("loss {kind} on broker {node}");
        match kind {
            0..4 => {
                let part = ["/2/raft/0", "/2/blobs/", "/2/raft/s", "/2/"][kind];
                (0..=world.random.below(3))
                    .for_each(|_| device.lock().content.damage(part, &world.random));
                if world.random.below(2) == 0 {
                    world.kill(node);
                }
            }
            4 => {
                world.kill(node);
                device.lock().content = Default::default();
            }
            5 if node != OWNER => {
                self.add_broker();
                world.apply(OWNER, RemoveBroker { broker: node }).unwrap();
                return;
            }
            6 if world.nodes().len() < 5 => self.add_broker(),
            7 => {
                // The other copy of the last writes is unreachable for less than the grace period.
                self.end_faults();
                let older = device.lock().content.clone();
                self.isolate(self.any_member());
                wait_ms(2_000).await;
                world.nodes().into_iter().for_each(|node| world.kill(node));
                device.lock().content = older;
                self.end_faults();
                self.isolate(self.any_member());
                wait_ms(5_000).await;
                self.end_faults();
                wait_ms(10_000).await;
            }
            8 => {
                // Long enough for its copies to be rebuilt elsewhere.
                self.end_faults();
                self.isolate(node);
                wait_ms(30_000 + world.random.below(3_000)).await;
            }
            _ => {}
        }
        world.start(node);
    }

    pub(super) fn end_faults(&self) {
        self.world.network.heal();
        *self.world.catalog_leader.lock() = None;
        for node in self.world.nodes() {
            let device = self.world.machine(node).disk.device;
            device.lock().is_full = false;
            device.lock().calls_left = None;
            self.world.start(node);
        }
    }

    pub(super) async fn until(
        &self,
        what: &str,
        condition: impl AsyncFn() -> bool,
    ) -> Result<(), String> {
        for _ in 0..120 {
            let holds = condition().await;
            if let Some(violation) = self.ledger.lock().violation.clone() {
                return Err(violation);
            } else if holds {
                return Ok(());
            }
            wait_ms(500).await;
        }
        let state = |node| {
            (
                node,
                self.world.view().recorded_replica_set(node),
                self.world.machine(node).replicas.health(),
            )
        };
        Err(format!(
            "timed out until {what}: {:#?}",
            self.world.nodes().into_iter().map(state).collect::<Vec<_>>()
        ))
    }

    pub(super) async fn until_healthy(&self) -> Result<(), String> {
        let is_healthy = |node| {
            // The health is that of the last poll, which may be older than a change of members.
            let members = self.world.view().recorded_replica_set(node).members;
            self.world.machine(node).replicas.health().is_some_and(|health| {
                (health.in_sync(), health.copies.len()) == (3, 3)
                    && health.copies.iter().all(|copy| members.contains(&copy.broker))
            })
        };
        self.until("every log has three copies", async || {
            self.world.nodes().into_iter().all(is_healthy)
        })
        .await
    }

    pub(super) async fn check_objects(&self, node: NodeId) -> Result<(), String> {
        self.current_epoch();
        let (first, end) = {
            let ledger = self.ledger.lock();
            (ledger.deleted_below, ledger.next)
        };
        for number in (first..end).rev() {
            self.until("an object is read", async || self.read(node, number).await.is_ok()).await?;
        }
        self.until("an object is written", async || self.write(node).await.is_ok()).await
    }

    async fn run(self: Arc<Self>, ignores_log_syncs: bool) -> Result<(), String> {
        let world = &self.world;
        self.start_brokers(3 + world.random.below(2)).await?;
        world
            .machines
            .lock()
            .values()
            .for_each(|machine| machine.disk.device.lock().ignores_log_syncs = ignores_log_syncs);
        for _ in 0..ROUNDS {
            let clients = JoinSet::from_iter(
                [true, false, false].map(|is_owner| Arc::clone(&self).run_client(is_owner)),
            );
            let loss = world.random.below(12);
            let loss_step = world.random.below(5);
            for step in 0..5 {
                if step == loss_step {
                    self.destroy(loss).await
                } else {
                    self.disturb().await
                }
                let wait_max = [100, 2_000, 2_000, 14_000][world.random.below(4)];
                wait_ms(world.random.below(wait_max)).await;
            }
            self.end_faults();
            drop(clients);
            // The scrub needs time to find damage, and the health report to show it.
            wait_ms(if loss < 4 { 30_000 } else { 6_000 }).await;
            self.until_healthy().await?;
            self.check_objects(self.any_node()).await?;
        }
        // A healthy log survives the loss of its owner, and its disk space is freed.
        world.kill(OWNER);
        self.check_objects(world.nodes()[1]).await?;
        world.start(OWNER);
        let end = self.ledger.lock().next + 1;
        let is_freed = |node| {
            world.machine(node).disk.device.lock().content.bytes_below("/replicas/2/raft")
                < 24 * FILE_BYTES as usize
        };
        self.until("the log files are deleted", async || {
            self.delete_below(end).await;
            world.nodes().into_iter().all(is_freed)
        })
        .await
    }
}

/// The faults and checks of one kind of history.
pub(super) trait Script:
    AsyncFn(Arc<History>) -> Result<(), String> + Copy + Send + 'static
{
}

impl<F: AsyncFn(Arc<History>) -> Result<(), String> + Copy + Send + 'static> Script for F {}

thread_local! {
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Records panics in `HAS_PANICKED`. A replica recovers from one in openraft's task, so a history
/// would not notice it otherwise.
fn record_panics() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            HAS_PANICKED.set(true);
            previous(info);
        }));
    });
}

/// Runs one history on a thread of its own, so that it does not depend on the earlier ones.
fn run(seed: u64, script: impl Script) -> Result<u64, String> {
    println!("DANUBE_TEST_SEED={seed}");
    record_panics();
    let play = move || async move {
        let history = Arc::new(History { world: World::new(seed), ledger: Mutex::default() });
        let result = script(Arc::clone(&history)).await;
        history.world.nodes().into_iter().for_each(|node| history.world.kill(node));
        // The machines refer to the world.
        history.world.machines.lock().clear();
        if HAS_PANICKED.get() {
            return Err("a task panicked".to_owned());
        }
        result.map(|()| history.ledger.lock().next)
    };
    let runtime = || {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap()
    };
    std::thread::spawn(move || runtime().block_on(play())).join().unwrap()
}

/// Number of histories of each kind, unless `DANUBE_TEST_HISTORIES` is set.
const HISTORIES: u64 = 4;

/// Runs the histories that the environment selects, and panics at the first that fails.
pub(super) fn for_each_seed(script: impl Script) {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let first: u64 = setting("DANUBE_TEST_SEED", 0);
    let count: u64 = setting("DANUBE_TEST_HISTORIES", HISTORIES);
    let written = |seed| run(seed, script).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    let objects: u64 = (first..first + count).map(written).sum();
    println!("{objects} objects in {count} histories");
    assert!(objects >= count, "the clients made progress");
}

#[test]
fn no_acknowledged_object_is_lost_and_every_group_heals() {
    for_each_seed(async |history: Arc<History>| history.run(false).await);
}

#[test]
fn the_histories_notice_writes_that_are_acknowledged_without_an_fsync() {
    let script = async |history: Arc<History>| history.run(true).await;
    assert!((0..20).any(|seed| run(seed, script).is_err_and(|why| why.contains("was lost"))));
}
