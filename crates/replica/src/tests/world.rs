//! Simulated machines that run the real replicas, with openraft, on tokio's paused clock.
//!
//! The catalog is the real one, but its own Raft group is modelled: each machine's copy lags, and
//! stops while the machine is paused or isolated.

use super::Random;
use super::disk::MemoryDisk;
use super::network::{Message, Network};
use crate::{Cluster, ReplicaOptions, Replicas, Traffic};
use danube_catalog::change::{
    Change, Command, LEVEL, LoseBroker, RegisterBroker, UpdateReplication,
};
use danube_catalog::{BrokerAddresses, Catalog};
use danube_core::{Fault, NodeId, WallMs};
use danube_wire::peer::{ReplicaRequest, ReplicaResponse};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message as _;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

pub(super) const FILE_BYTES: u64 = 16 << 10;

pub(super) async fn wait_ms(ms: usize) {
    sleep(Duration::from_millis(ms as u64)).await;
}

pub(super) struct World {
    pub random: Random,
    begun: Instant,
    pub catalog: Mutex<Arc<Catalog>>,
    pub machines: Mutex<BTreeMap<NodeId, Machine>>,
    pub network: Network,
    /// If set, a broker takes part in the catalog only while it and this one can call each other.
    pub catalog_leader: Mutex<Option<NodeId>>,
}

#[derive(Clone)]
pub(super) struct Machine {
    pub disk: MemoryDisk,
    pub replicas: Replicas,
}

impl World {
    pub(super) fn new(seed: u64) -> Arc<World> {
        let (catalog, machines, network, catalog_leader) = Default::default();
        Arc::new(World {
            random: Random::new(seed),
            begun: Instant::now(),
            catalog,
            machines,
            network,
            catalog_leader,
        })
    }

    /// Returns a world in which no message stalls, for a test that must cause each fault at an
    /// exact point. A seed does not decide which message stalls, because Tokio wakes the receivers
    /// of a watch channel in a random order, which changes the order of the draws.
    pub(super) fn scripted() -> Arc<World> {
        let world = World::new(0);
        world.network.has_no_stalls.store(true, Ordering::Relaxed);
        world
    }

    fn now(&self) -> WallMs {
        WallMs(self.begun.elapsed().as_millis() as u64)
    }

    pub(super) fn view(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.lock())
    }

    pub(super) fn apply(&self, node: NodeId, change: impl Into<Change>) -> Result<(), Fault> {
        let command = Command::new(change.into(), self.now()).from_node(node);
        Arc::make_mut(&mut self.catalog.lock()).apply(&command).map(drop)
    }

    pub(super) fn machine(&self, node: NodeId) -> Machine {
        self.machines.lock()[&node].clone()
    }

    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.view().brokers().map(|(node, _)| node).collect()
    }

    pub(super) fn kill(&self, node: NodeId) {
        self.machine(node).disk.device.lock().process += 1;
    }

    pub(super) fn lose_power(&self, node: NodeId) {
        self.kill(node);
        self.machine(node).disk.device.lock().content.lose_power(&self.random);
    }

    pub(super) fn register(&self, node: NodeId) {
        let [broker, admin, http, raft] = [(); 4].map(|()| node.to_string());
        let at = BrokerAddresses { broker, admin, http, raft, proxy: None };
        self.apply(node, RegisterBroker { at, level: LEVEL, drained: false }).unwrap();
    }

    /// Starts a new broker, or one that is not running.
    pub(super) fn start(self: &Arc<Self>, node: NodeId) {
        let previous = self.machines.lock().get(&node).map(|machine| machine.disk.clone());
        match &previous {
            Some(disk) if disk.is_alive() => return,
            Some(_) => {}
            None => self.register(node),
        }
        let device = previous.unwrap_or_default().device;
        let process = device.lock().process;
        let disk = MemoryDisk { device, process };
        let view = Mutex::new(self.view());
        let process = Arc::new(Process {
            world: Arc::clone(self),
            node,
            disk: disk.clone(),
            view,
            revisions: watch::Sender::new(0),
        });
        let options = ReplicaOptions {
            node,
            cluster: process.clone(),
            disk: Arc::new(disk.clone()),
            dir: "/replicas".into(),
            file_bytes: FILE_BYTES,
            started: Instant::now(),
        };
        let replicas = Replicas::start(options, tokio::runtime::Handle::current());
        self.machines.lock().insert(node, Machine { disk, replicas: replicas.clone() });
        tokio::spawn(async move {
            while process.disk.is_alive() {
                process.catch_up();
                wait_ms(process.world.random.below(300)).await;
            }
            replicas.stop().await;
        });
    }

    fn running(&self) -> Vec<NodeId> {
        let machines = self.machines.lock();
        let running = machines.iter().filter(|(_, machine)| machine.disk.is_alive());
        running.map(|(node, _)| *node).collect()
    }

    fn is_connected(&self, node: NodeId) -> bool {
        let faults = self.network.faults.lock();
        if let Some(leader) = *self.catalog_leader.lock() {
            let running = self.running();
            return faults.connects(node, leader, &running)
                && faults.connects(leader, node, &running);
        }
        let cut = faults.cut.iter().filter(|(from, to)| *from == node || *to == node).count();
        cut < self.nodes().len() && !self.network.paused.borrow().contains(&node)
    }

    /// Records in the catalog which brokers are alive. Never returns.
    pub(super) async fn detect_failures(self: Arc<Self>) {
        loop {
            wait_ms(self.random.below(2_000)).await;
            for node in self.nodes() {
                match (
                    self.machine(node).disk.is_alive() && self.is_connected(node),
                    self.view().is_declared_dead(node),
                ) {
                    (true, true) => self.register(node),
                    (false, false) => self.apply(node, LoseBroker { broker: node }).unwrap(),
                    _ => {}
                }
            }
        }
    }

    async fn transmit(&self, message: Message) -> Result<(), Fault> {
        self.network.transmit(message, &self.running(), &self.random).await
    }
}

struct Process {
    world: Arc<World>,
    node: NodeId,
    disk: MemoryDisk,
    view: Mutex<Arc<Catalog>>,
    revisions: watch::Sender<u64>,
}

impl Process {
    fn catch_up(&self) {
        let latest = self.world.view();
        if !Arc::ptr_eq(&self.view(), &latest) && self.world.is_connected(self.node) {
            *self.view.lock() = latest;
            self.revisions.send_modify(|revision| *revision += 1);
        }
    }
}

fn check(is_up: bool) -> Result<(), Fault> {
    if is_up { Ok(()) } else { Err(Fault::retry("it is unreachable")) }
}

impl Cluster for Process {
    fn view(&self) -> Arc<Catalog> {
        Arc::clone(&self.view.lock())
    }

    fn watch(&self) -> watch::Receiver<u64> {
        self.revisions.subscribe()
    }

    fn commit(&self, change: UpdateReplication) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            wait_ms(self.world.random.below(20)).await;
            check(self.disk.is_alive() && self.world.is_connected(self.node))?;
            let applied = self.world.apply(self.node, change);
            // The response can be lost.
            check(self.world.random.below(20) > 0)?;
            self.catch_up();
            applied
        })
    }

    fn call(&self, request: ReplicaRequest) -> BoxFuture<'_, Result<ReplicaResponse, Fault>> {
        let world = Arc::clone(&self.world);
        let from = self.node;
        let to = NodeId(request.to);
        let is_sent = self.disk.is_alive();
        // A task, because a request can arrive after its sender has given up.
        let delivery = tokio::spawn(async move {
            let traffic = Traffic::of(&request);
            let bytes = request.encoded_len();
            world.transmit(Message { from, to, traffic, bytes, is_response: false }).await?;
            let machine = world.machine(to);
            check(is_sent && machine.disk.is_alive())?;
            let response = machine.replicas.handle(request).await;
            check(machine.disk.is_alive())?;
            let bytes = response.encoded_len();
            world
                .transmit(Message { from: to, to: from, traffic, bytes, is_response: true })
                .await?;
            Ok(response)
        });
        Box::pin(async move {
            delivery
                .await
                .unwrap()
                .and_then(|response| check(self.disk.is_alive()).map(|()| response))
        })
    }

    fn now(&self) -> WallMs {
        self.world.now()
    }

    fn random(&self) -> u64 {
        self.world.random.below(usize::MAX) as u64
    }
}
