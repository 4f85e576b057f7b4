//! Requests to the object store, which can fail before or after they take effect, or land late.

use crate::cluster::remote::{Body, Object, RemoteLog, Store, StoredClaim};
use crate::cluster::world::{Machine, World};
use crate::cluster::{Bug, damage};
use danube_catalog::Catalog;
use danube_core::NodeId;
use danube_core::upload::{CreateOutcome, LogFencer, ObjectContent, ObjectRequest};
use danube_protocol::claim::{Claimant, Effect, Event, Refusal, retain_newest_cluster};
use std::cell::Cell;
use std::rc::Rc;

const RETRY_DELAY_MS: u64 = 300;
/// How late a create that timed out may still take effect.
const LATE_MS: u64 = 5_000;

/// A request failed or timed out.
#[derive(Debug, Clone, Copy)]
pub(in crate::cluster) struct StoreError;

/// One process's client of the object store.
pub(in crate::cluster) struct StoreClient {
    world: Rc<World>,
    machine: Rc<Machine>,
    /// The store that this client has opened, if it refuses to continue in another one.
    opened: Option<usize>,
    /// Whether the last request failed.
    pub(super) is_failing: Cell<bool>,
}

impl StoreClient {
    pub fn new(world: &Rc<World>, machine: &Rc<Machine>) -> StoreClient {
        StoreClient {
            world: world.clone(),
            machine: machine.clone(),
            opened: None,
            is_failing: Cell::new(false),
        }
    }

    /// Returns a client for one operation, which fails if the mount changes meanwhile.
    pub fn open(&self) -> StoreClient {
        let opened = Some(self.machine.store(self.world.now()));
        StoreClient { opened, ..StoreClient::new(&self.world, &self.machine) }
    }

    pub fn is_down(&self) -> bool {
        self.world.now() < self.machine.store_down_until.get()
    }

    pub async fn request<T>(&self, request: impl FnOnce(&mut Store) -> T) -> Result<T, StoreError> {
        let world = &self.world;
        let fails = || world.is_flaky() && world.one_in(12);
        world.latency().await;
        let store = self.machine.store(world.now());
        let result =
            (!self.is_down() && self.opened.is_none_or(|opened| opened == store) && !fails())
                .then(|| request(&mut world.stores.borrow_mut()[store]));
        world.latency().await;
        let result = result.filter(|_| !fails()).ok_or(StoreError);
        self.is_failing.set(result.is_err());
        if result.is_err() {
            world.sleep(RETRY_DELAY_MS).await;
        }
        result
    }

    /// Reads from the log of `node`, which is empty if there is none.
    pub async fn read<T>(
        &self,
        node: NodeId,
        read: impl FnOnce(&RemoteLog) -> T,
    ) -> Result<T, StoreError> {
        self.request(|store| read(store.logs.get(&node).unwrap_or(&RemoteLog::default()))).await
    }

    /// Writes to a generation of the log of `node`. As in a directory, that fails once the
    /// generation's own directory is gone.
    pub async fn write<T>(
        &self,
        node: NodeId,
        generation: u64,
        write: impl FnOnce(&mut RemoteLog) -> T,
    ) -> Result<T, StoreError> {
        let written = self.request(|store| store.generation(node, generation).map(write)).await?;
        if written.is_none() {
            self.is_failing.set(true);
            self.world.sleep(RETRY_DELAY_MS).await;
        }
        written.ok_or(StoreError)
    }

    pub async fn create(
        &self,
        node: NodeId,
        generation: u64,
        number: u64,
        object: &Object,
    ) -> CreateOutcome {
        let created = self
            .write(node, generation, |log| log.create(generation, number, object.clone()))
            .await;
        if created.is_err() && self.world.is_flaky() && !self.is_down() {
            let world = self.world.clone();
            let object = object.clone();
            let store = self.machine.store(world.now());
            self.world.spawn(async move {
                world.sleep(world.below(LATE_MS)).await;
                let mut stores = world.stores.borrow_mut();
                let Some(log) = stores[store].generation(node, generation) else { return };
                log.create(generation, number, object);
                damage::note_late_write(&world, log, generation);
            });
        }
        created.unwrap_or(CreateOutcome::Unknown)
    }

    pub async fn identify(
        &self,
        node: NodeId,
        generation: u64,
        number: u64,
    ) -> Option<ObjectContent> {
        loop {
            if let Ok(found) = self.read(node, |log| log.identify(generation, number)).await {
                return found;
            }
        }
    }

    pub async fn fence_generation(&self, node: NodeId, generation: u64) -> Result<(), StoreError> {
        let (committed, next) = self.read(node, |log| log.find_end(generation)).await?;
        if next - 1 > committed
            && self.identify(node, generation, next - 1).await == Some(ObjectContent::Fence)
        {
            return Ok(());
        }
        let fence = Object { id: 0, committed_before: 0, body: Body::Fence };
        let (mut fencer, first) = LogFencer::after(next - 1);
        let mut request = Some(first);
        while let Some(next) = request {
            request = match next {
                ObjectRequest::Create(number) => {
                    fencer.on_create(self.create(node, generation, number, &fence).await)
                }
                ObjectRequest::Read(number) => {
                    fencer.on_read(self.identify(node, generation, number).await)
                }
            };
        }
        Ok(())
    }

    /// Fences the newest generation of the log of `node`, and returns its number.
    pub async fn fence_log(&self, node: NodeId) -> Result<Option<u64>, StoreError> {
        let newest = self.read(node, RemoteLog::newest_generation).await?;
        if let Some(generation) = newest {
            self.fence_generation(node, generation).await?;
        }
        Ok(newest)
    }

    pub async fn claim(&self) -> Result<Option<StoredClaim>, StoreError> {
        self.request(|store| store.claims.last().cloned()).await
    }

    pub async fn logs(&self) -> Result<Vec<NodeId>, StoreError> {
        self.request(|store| store.logs.keys().copied().collect()).await
    }

    /// Carries out a claimant's effects. Returns the latest stored catalog if it fenced the logs.
    pub async fn run_claimant(
        &self,
        mut claimant: Claimant,
        mut effect: Effect,
        mut claim: Option<StoredClaim>,
        own: Option<NodeId>,
        view: &Catalog,
    ) -> Result<Result<Option<Catalog>, Refusal>, StoreError> {
        let mut latest = None;
        loop {
            let event = match effect {
                Effect::Read => {
                    claim = self.claim().await?;
                    Event::Read(claim.as_ref().map(StoredClaim::as_claim))
                }
                Effect::Create { is_superseding } => {
                    let number = claim.as_ref().map_or(0, |claim| claim.number) + 1;
                    let new =
                        StoredClaim { number, cluster: claimant.name().into(), is_superseding };
                    self.request(|store| {
                        let is_free = store.claims.len() + 1 == number;
                        store.claims.extend(is_free.then_some(new));
                    })
                    .await?;
                    Event::Created
                }
                Effect::FenceLogs => {
                    let is_damaged;
                    (latest, is_damaged) = self.fence_logs(own).await?;
                    Event::LogsFenced { latest: latest.as_ref(), is_damaged }
                }
                Effect::Finish(result) => return Ok(result.map(|()| latest)),
            };
            effect = claimant.on(event, view);
        }
    }

    async fn fence_logs(&self, own: Option<NodeId>) -> Result<(Option<Catalog>, bool), StoreError> {
        let mut logs = Vec::new();
        for node in self.logs().await?.into_iter().filter(|node| Some(*node) != own) {
            if !self.world.has(Bug::RestoresWithoutFence) {
                self.fence_log(node).await?;
            }
            logs.push(
                self.read(node, |log| (log.newest_recoveries(), log.newest_catalog())).await?,
            );
        }
        retain_newest_cluster(&mut logs, |(recoveries, _)| *recoveries);
        let is_damaged = logs.iter().any(|(_, (_, is_damaged))| *is_damaged);
        let mut catalogs: Vec<_> =
            logs.into_iter().filter_map(|(_, (catalog, _))| catalog).collect();
        catalogs.sort_by_key(|stored| stored.at);
        let catalogs = catalogs.iter().map(|stored| Catalog::clone(&stored.catalog));
        Ok((Catalog::latest(catalogs), is_damaged))
    }
}

impl Store {
    fn generation(&mut self, node: NodeId, generation: u64) -> Option<&mut RemoteLog> {
        self.logs.get_mut(&node).filter(|log| log.objects.contains_key(&(generation, 0)))
    }
}
