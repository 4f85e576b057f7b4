//! Drives `danube_protocol::upload`, and uploads the log with the real upload tracker.

use super::Broker;
use super::storage::StoreError;
use crate::cluster::Bug;
use crate::cluster::disk::Ownership;
use crate::cluster::remote::{
    Body, Checkpoint, Marker, Object, RemoteLog, StoredCatalog, StoredClaim,
};
use danube_catalog::Catalog;
use danube_core::upload::{ObjectRequest, UploadStop, UploadTracker, WriteId};
use danube_protocol::admission::{Displacement, UPLOAD_LAG_MAX, UploadPhase};
use danube_protocol::claim::{self, Claimant};
use danube_protocol::upload::{
    Effect, Failure, FailureKind, Interruption, UploadLifecycle, affects_topics_of,
};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

const UPLOAD_INTERVAL_MS: u64 = 1_000;
const MARKER_INTERVAL_MS: u64 = 1_500;
const SCRUB_INTERVAL_MS: u64 = 10_000;
const OUTDATED: FailureKind = FailureKind::Displaced(Displacement::OutdatedDisk);

/// The state of a broker's upload.
#[derive(Debug, Default)]
pub(super) struct Status {
    /// `None` before the first attempt. The lag and the failure flag are filled in when it is read.
    phase: Cell<Option<UploadPhase>>,
    /// Everything written before this time can be restored.
    safe_at: Cell<Option<u64>>,
    /// When an object was last committed.
    advanced_at: Cell<u64>,
    /// The frames before this one can be restored.
    pub end: Cell<usize>,
    /// The log's end when a write last began to wait for its upload.
    wanted_end: Cell<usize>,
    /// How often the writes that waited for an upload were failed.
    failures: Cell<u32>,
    pub is_damaged: Cell<bool>,
    pub is_log_current: Cell<bool>,
}

impl Status {
    pub fn phase(&self, now: u64, is_failing: bool) -> UploadPhase {
        match self.phase.get() {
            None => UploadPhase::Opening { has_failed: false },
            Some(UploadPhase::Beginning { .. }) => UploadPhase::Beginning { is_failing },
            Some(UploadPhase::Uploading { .. }) => {
                let lag = self.safe_at.get().map(|at| Duration::from_millis(now - at));
                let since_advance = Duration::from_millis(now - self.advanced_at.get());
                let is_advancing = since_advance <= UPLOAD_LAG_MAX;
                UploadPhase::Uploading { lag, is_failing, is_advancing }
            }
            Some(phase) => phase,
        }
    }
}

impl From<StoreError> for FailureKind {
    fn from(_: StoreError) -> FailureKind {
        FailureKind::Transient
    }
}

fn refused(refusal: claim::Refusal) -> FailureKind {
    match refusal {
        claim::Refusal::Foreign => FailureKind::Displaced(Displacement::OtherCluster),
        claim::Refusal::NotShared => FailureKind::Transient,
        claim::Refusal::CatalogBehind | claim::Refusal::Damaged => FailureKind::Permanent,
    }
}

/// The upload of one log generation.
#[derive(Default)]
struct Generation {
    number: u64,
    tracker: RefCell<UploadTracker>,
    /// For each object that is not committed: the end of its frames, and the time that it covers.
    in_flight: RefCell<BTreeMap<u64, (usize, Option<u64>)>>,
    is_abandoned: Cell<bool>,
    has_failed_sync: Cell<bool>,
}

impl Generation {
    fn abandon_after_failed_sync(&self) {
        self.has_failed_sync.set(true);
        self.is_abandoned.set(true);
    }
}

impl Broker {
    /// Waits until everything written so far can be restored. Returns `false` if it fails first.
    pub(super) async fn wait_for_upload(
        &self,
        timeout_ms: u64,
        is_fenced: impl Fn() -> bool,
    ) -> bool {
        let end = self.log_end();
        let failures = self.upload.failures.get();
        self.upload.wanted_end.set(end);
        let poll = || match self.phase() {
            _ if is_fenced() || self.upload.failures.get() != failures => Some(false),
            UploadPhase::Ended | UploadPhase::Displaced(_) => Some(false),
            UploadPhase::Uploading { lag: Some(_), .. } => {
                (self.upload.end.get() >= end).then_some(true)
            }
            _ => None,
        };
        self.world.wait_for(timeout_ms, poll).await.unwrap_or(false)
    }

    fn set_phase(&self, phase: UploadPhase) {
        let mut admission = self.admission.get();
        admission.on_leaving(self.phase());
        self.admission.set(admission);
        self.upload.phase.set(Some(phase));
        self.upload.safe_at.set(None);
    }

    pub(super) fn fail_pending_writes(&self) {
        self.upload.failures.set(self.upload.failures.get() + 1);
    }

    pub(super) async fn run_upload(self: Rc<Self>) {
        let resumed_at = self.machine.disk.borrow().ownership.resumed_at;
        self.upload.is_log_current.set(resumed_at.is_none());
        let (mut lifecycle, mut effects) = UploadLifecycle::start(self.node);
        let mut claimant = None;
        let mut generation = 0;
        let skips_register =
            self.world.has(Bug::NeverRegisters) || self.world.has(Bug::RegistersBeforeBeginning);
        loop {
            let mut result = Ok(());
            for effect in effects {
                match effect {
                    Effect::Report(interruption) => self.report(&interruption),
                    Effect::FenceTopics => self.fence_topics(),
                    Effect::FailPendingWrites => self.fail_pending_writes(),
                    Effect::Sleep(delay) => self.world.sleep(delay.as_millis() as u64).await,
                    Effect::Open => {
                        self.set_phase(UploadPhase::Beginning { is_failing: false });
                        while self.world.has(Bug::RegistersBeforeBeginning)
                            && self.register().await.is_err()
                        {}
                        result = self
                            .admit(self.is_claimed_for_peers())
                            .await
                            .map(|admitted| claimant = admitted);
                    }
                    Effect::BeginGeneration => {
                        self.ambush_rejoin().await;
                        result = self.begin_generation().await.map(|number| generation = number);
                    }
                    Effect::ConfirmClaim => {
                        result = self.confirm(claimant.take(), generation).await
                    }
                    Effect::Register if skips_register => {}
                    Effect::Register => {
                        result = self.register().await.or(Err(FailureKind::Transient))
                    }
                    Effect::Upload => result = Err(self.upload_generation(generation).await),
                    Effect::CatchUp => {
                        result = self.catch_up().await.or(Err(FailureKind::Transient))
                    }
                    Effect::Halt => return,
                }
            }
            let result = result.map_err(|kind| Failure { kind, why: String::new() });
            effects = lifecycle.on(result, &self.view());
        }
    }

    fn report(&self, interruption: &Interruption) {
        let phase = match interruption {
            Interruption::Retrying(_) => UploadPhase::Opening { has_failed: true },
            Interruption::CutOff => UploadPhase::CutOff,
            Interruption::Ended(_) => UploadPhase::Ended,
            Interruption::Displaced(displacement, _) => UploadPhase::Displaced(*displacement),
        };
        if phase != self.phase() {
            self.world.note("upload interrupted", format_args!("{} {phase:?}", self.name()));
        }
        self.set_phase(phase);
    }

    fn is_claimed_for_peers(&self) -> bool {
        let sees_claim = |peer: Rc<Broker>| {
            let store = &self.world.stores.borrow()[peer.machine.store(self.world.now())];
            peer.node != self.node && !peer.store.is_down() && !store.claims.is_empty()
        };
        self.view().brokers().filter_map(|(node, _)| self.peer(node)).any(sees_claim)
    }

    pub(super) async fn admit(
        &self,
        is_claimed_for_peers: bool,
    ) -> Result<Option<Claimant>, FailureKind> {
        if self.world.has(Bug::IgnoresClaim) {
            return Ok(None);
        }
        let logs = self.store.logs().await?;
        let claim = self.store.claim().await?;
        let name = self.world.clusters.borrow()[self.cluster].name.clone();
        let claim = claim.as_ref().map(StoredClaim::as_claim);
        let claimant =
            Claimant::admit(Some(&name), claim, &logs, is_claimed_for_peers, &self.view())
                .map_err(refused)?;
        Ok(Some(claimant.accepting_loss(self.accepts_loss.get())))
    }

    async fn confirm(
        &self,
        claimant: Option<Claimant>,
        generation: u64,
    ) -> Result<(), FailureKind> {
        let Some(claimant) = claimant else { return Ok(()) };
        let recoveries = claim::recoveries(claimant.name());
        let view = self.view();
        self.store
            .open()
            .run_claimant(claimant, claim::Effect::Read, None, Some(self.node), &view)
            .await?
            .map_err(refused)?;
        if recoveries > 0 {
            let record = |log: &mut RemoteLog| log.recoveries.insert(generation, recoveries);
            self.store.write(self.node, generation, record).await?;
        }
        Ok(())
    }

    async fn begin_generation(&self) -> Result<u64, FailureKind> {
        let node = self.node;
        let owned = self.machine.disk.borrow().ownership.clone();
        let newest = |log: &RemoteLog| {
            let generation = log.newest_generation()?;
            Some((generation, log.objects[&(generation, 0)].id))
        };
        let newest = self.store.read(node, newest).await?;
        match newest {
            None if owned.claims.is_empty() || owned.is_unconfirmed => {}
            None => return Err(FailureKind::Transient),
            Some(claim) if !owned.claims.contains(&claim) && !owned.overrides_claims => {
                return Err(OUTDATED);
            }
            Some((generation, _)) => {
                self.store.fence_generation(node, generation).await?;
                let remote = self.store.read(node, RemoteLog::end).await?;
                let remote =
                    remote.filter(|remote| owned.replaces_before <= Some(remote.last_start));
                if owned.resumed_at.zip(remote).is_some_and(|(local, remote)| remote.end > local) {
                    return Err(OUTDATED);
                }
            }
        }
        let claim = (newest.map_or(1, |(generation, _)| generation + 1), self.world.new_id());
        let claims = newest.into_iter().chain([claim]).collect();
        self.machine.disk.borrow_mut().ownership =
            Ownership { claims, is_unconfirmed: newest.is_none(), ..Ownership::default() };
        let object = Object { id: claim.1, committed_before: 0, body: Body::Claim };
        let winner = loop {
            let create = self.store.request(|store| {
                self.world.note_use_of(self.machine.store(self.world.now()));
                let objects = &mut store.logs.entry(node).or_default().objects;
                objects.entry((claim.0, 0)).or_insert_with(|| object.clone()).id
            });
            if let Ok(winner) = create.await {
                break winner;
            }
        };
        self.world
            .note("generation begun", format_args!("{} {claim:?}, won by {winner}", self.name()));
        self.machine.disk.borrow_mut().ownership.is_unconfirmed = false;
        self.upload.is_log_current.set(winner == claim.1);
        if winner == claim.1 { Ok(claim.0) } else { Err(OUTDATED) }
    }

    /// Uploads a checkpoint and then the frames after it, until that fails.
    async fn upload_generation(self: &Rc<Self>, number: u64) -> FailureKind {
        let world = &self.world;
        let start = self.incarnation();
        self.set_phase(UploadPhase::Uploading {
            lag: None,
            is_failing: false,
            is_advancing: false,
        });
        if self.sync(self.log_end()).await.is_err() {
            self.fail_pending_writes();
            return FailureKind::Transient;
        }
        let frames = self.machine.disk.borrow().frames[..self.synced_end()].to_vec();
        let mut sent_end = frames.len();
        let catalog = StoredCatalog { at: world.now(), catalog: self.view() };
        let checkpoint = Checkpoint { frames, start, catalog };
        let put = |log: &mut RemoteLog| drop(log.checkpoints.insert(number, checkpoint.clone()));
        while self.store.write(self.node, number, put).await.is_err() {}
        let generation = Rc::new(Generation { number, ..Generation::default() });
        self.spawn(self.clone().maintain(generation.clone()));
        let mut uploaded_view = None::<Rc<Catalog>>;
        let mut due_at = 0;
        while !generation.is_abandoned.get() {
            let is_due = world.now() >= due_at || self.upload.wanted_end.get() > sent_end;
            let has_capacity = || generation.tracker.borrow().has_capacity();
            if is_due && has_capacity() {
                let now = world.now();
                let end = self.log_end();
                if !self.may_send_unsynced(&generation) && self.sync(end).await.is_err() {
                    generation.abandon_after_failed_sync();
                    break;
                }
                let view = self.view();
                if uploaded_view.as_ref().is_none_or(|last| self.affects_own_topics(last, &view)) {
                    let catalog = StoredCatalog { at: world.now(), catalog: view.clone() };
                    let body = Body::Catalog(catalog);
                    self.send(&generation, body, sent_end, None);
                    uploaded_view = Some(view);
                }
                if has_capacity() {
                    self.send_frames(&generation, sent_end..end, now);
                    sent_end = sent_end.max(end);
                    due_at = now + UPLOAD_INTERVAL_MS;
                }
            }
            world.sleep(if is_due { 20 } else { 20 + world.below(200) }).await;
        }
        let stop_reason = generation.tracker.borrow().stop_reason();
        match stop_reason {
            Some(UploadStop::Fenced) => FailureKind::Fenced,
            Some(UploadStop::Foreign(_)) => FailureKind::Permanent,
            None if generation.has_failed_sync.get() => {
                self.fail_pending_writes();
                FailureKind::Transient
            }
            None => FailureKind::ObjectLost,
        }
    }

    /// Returns whether the next WAL chunk may be uploaded while its local sync is still running.
    fn may_send_unsynced(&self, generation: &Generation) -> bool {
        let is_restorable = generation.tracker.borrow().stored() > 0;
        let is_alone = generation.in_flight.borrow().is_empty();
        self.world.has_replicas
            && is_restorable
            && (is_alone || self.world.has(Bug::UploadsSeveralUnsynced))
    }

    fn affects_own_topics(&self, before: &Catalog, after: &Catalog) -> bool {
        !after.is_unchanged_since(before) && affects_topics_of(self.node, before, after)
    }

    /// Uploads the frames `range`, which were the last ones in the log at the time `read_at`.
    fn send_frames(
        self: &Rc<Self>,
        generation: &Rc<Generation>,
        range: Range<usize>,
        read_at: u64,
    ) {
        let end = range.end;
        let frames = self.machine.disk.borrow().frames.get(range).unwrap_or_default().to_vec();
        if frames.is_empty() {
            match generation.in_flight.borrow_mut().values_mut().next_back() {
                Some((_, covers)) => *covers = Some(read_at),
                None => self.upload.safe_at.set(Some(read_at)),
            }
        } else {
            let body = Body::Chunk { frames, end: end as u64, start: self.incarnation() };
            self.send(generation, body, end, Some(read_at));
        }
    }

    fn send(
        self: &Rc<Self>,
        generation: &Rc<Generation>,
        body: Body,
        end: usize,
        covers: Option<u64>,
    ) {
        let mut tracker = generation.tracker.borrow_mut();
        let object = Object { id: self.world.new_id(), committed_before: tracker.stored(), body };
        generation.in_flight.borrow_mut().insert(tracker.next(), (end, covers));
        let first = tracker.start_upload(WriteId(object.id.into()));
        self.spawn(self.clone().upload_object(generation.clone(), object, first));
    }

    async fn upload_object(
        self: Rc<Self>,
        generation: Rc<Generation>,
        object: Object,
        mut request: Option<ObjectRequest>,
    ) {
        let Generation { number: within, tracker, in_flight, is_abandoned, .. } = &*generation;
        while let Some(next) = request.filter(|_| !is_abandoned.get()) {
            request = match next {
                ObjectRequest::Create(number) => {
                    let outcome = self.store.create(self.node, *within, number, &object).await;
                    if !self.finish_sync(&object).await {
                        return generation.abandon_after_failed_sync();
                    }
                    tracker.borrow_mut().on_create(number, outcome)
                }
                ObjectRequest::Read(number) => {
                    let was_failing = self.store.is_failing.get();
                    let found = self.store.identify(self.node, *within, number).await;
                    // A successful read says nothing about writes.
                    self.store.is_failing.set(was_failing && found.is_none());
                    tracker.borrow_mut().on_read(number, found)
                }
            };
        }
        is_abandoned.set(is_abandoned.get() || tracker.borrow().stop_reason().is_some());
        let mut in_flight = in_flight.borrow_mut();
        let stored = tracker.borrow().stored();
        while let Some(first) = in_flight.first_entry().filter(|first| *first.key() <= stored)
            && !is_abandoned.get()
        {
            let (end, covers) = first.remove();
            self.upload.end.set(end);
            self.upload.advanced_at.set(self.world.now());
            self.upload.safe_at.set(covers.or(self.upload.safe_at.get()));
        }
    }

    /// Delays the response to the upload of `object` until its frames are fsynced locally. Returns
    /// `false` if that fsync fails.
    async fn finish_sync(&self, object: &Object) -> bool {
        let Body::Chunk { end, .. } = object.body else { return true };
        let end = end as usize;
        self.world.has(Bug::AcknowledgesBeforeSync)
            || (!self.ambush_sync(end) && self.sync(end).await.is_ok())
    }

    /// Updates the marker, and abandons the generation if one of its objects is lost.
    async fn maintain(self: Rc<Self>, generation: Rc<Generation>) {
        let number = generation.number;
        let mut marked = 0;
        let mut scrub_at = 0;
        loop {
            self.world.sleep(MARKER_INTERVAL_MS).await;
            let objects = generation.tracker.borrow().stored();
            if generation.is_abandoned.get() {
                return;
            }
            let marker = Marker { generation: number, objects, end: self.upload.end.get() as u64 };
            if objects > marked
                && self.store.write(self.node, number, |log| log.mark(marker)).await.is_ok()
            {
                marked = objects;
            }
            if objects > 0 && self.world.now() >= scrub_at {
                let next_at = self.world.now() + SCRUB_INTERVAL_MS - 2 * MARKER_INTERVAL_MS;
                let scrub = self.store.write(self.node, number, |log| log.has_lost_object());
                if let Ok(has_lost) = scrub.await {
                    scrub_at = next_at;
                    self.upload.is_damaged.set(has_lost);
                    generation.is_abandoned.set(generation.is_abandoned.get() || has_lost);
                }
            }
        }
    }
}
