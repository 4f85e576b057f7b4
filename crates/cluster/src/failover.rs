//! Drives `danube_protocol::takeover`: restores a dead broker's log from remote storage into a
//! scratch directory, and copies or adopts its topics. The `recover` module handles messages that
//! were never uploaded.

pub(crate) mod branches;
mod copy;

use crate::background::{RETRY_DELAY, blocking};
use crate::storage_checks::StorageChecks;
use crate::transfer::Transfers;
use crate::transfer::frames::measure;
use bytes::Bytes;
use copy::{TopicCopy, copy_batch};
use danube_broker_node::CatalogClient;
use danube_broker_node::data_dir;
use danube_broker_node::fault_points;
use danube_broker_node::storage;
use danube_broker_node::storage::{Destination, RemoteStorage};
use danube_catalog::change::TakeOver;
use danube_catalog::{Catalog, LostOffsets};
use danube_core::{Fault, Incarnation, NodeId, Offset, TopicId};
use danube_protocol::claim::recoveries;
use danube_protocol::takeover::{
    self, Assignment, Effect, Event, FailoverTopic, Takeover, not_uploading,
};
use danube_store::disk::ScratchDisk;
use danube_store::doctor::LostRange;
use danube_store::{Store, StoreOptions, TopicLog};
use danube_tier::{RestoreError, RestoreMode, SegmentAdoption, TieredDisk};
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// Takes over the topics that the catalog assigns to this broker after their owner has died.
pub struct Failovers {
    pub catalog: CatalogClient,
    pub store: Arc<Store>,
    pub storage: Arc<RemoteStorage>,
    pub transfers: Arc<Transfers>,
    /// Receives the cause of each failed attempt, for the cluster's health report.
    pub checks: Arc<StorageChecks>,
    pub incarnation: Incarnation,
    /// The directory into which the logs of dead brokers are restored.
    pub scratch_dir: PathBuf,
    pub journal_file_bytes: u64,
    pub stopping: CancellationToken,
}

/// How long a successor waits for the leader to assign more of a dead broker's topics. Topics that
/// are assigned after the successor has fenced that broker's log need another restore.
const PLANNING_TIMEOUT: Duration = Duration::from_millis(500);

const NO_LOG: &str = "remote storage has no log of the failed broker";
const NO_REPLICA: &str = "no reachable broker has a replica of its log";
const INCOMPLETE: &str = "most replicas of its log were lost, and the rest may lack messages";

/// The new local logs of the topics of one placement group.
type PreparedGroup = Result<Vec<TopicLog>, Fault>;

/// The resources of one attempt to take over a dead broker's topics.
struct Attempt {
    failovers: Arc<Failovers>,
    assignment: Arc<Assignment>,
    dir: PathBuf,
    restored: OnceLock<Arc<RestoredLog>>,
    /// The groups whose segments have been adopted, until the rest of them is copied.
    adopted: Mutex<BTreeMap<usize, PreparedGroup>>,
}

/// What a restore has found in remote storage.
#[derive(Default)]
struct RemoteContent {
    /// What remote storage lacks of the dead broker's log, if it may lack acknowledged messages.
    damage: Option<String>,
    lost: Vec<LostRange>,
    /// The log sequence number after the last frame.
    end: u64,
    catalog_snapshot: Option<Bytes>,
}

impl RemoteContent {
    fn absent(why: &str) -> RemoteContent {
        RemoteContent { damage: Some(why.to_owned()), ..RemoteContent::default() }
    }

    fn lost_by_topic(&self) -> BTreeMap<TopicId, LostOffsets> {
        let mut by_topic = BTreeMap::new();
        for range in &self.lost {
            let found = LostOffsets { first: Offset(range.first), end: Offset(range.end) };
            let covering = by_topic.entry(range.topic).or_insert(found);
            covering.first = covering.first.min(found.first);
            covering.end = covering.end.max(found.end);
        }
        by_topic
    }
}

/// A dead broker's log, restored from remote storage.
struct RestoredLog {
    log: Store,
    /// The branched topics whose source topic's messages could not be restored, each with the
    /// reason.
    incomplete_branches: BTreeMap<TopicId, Fault>,
    content: RemoteContent,
    catalog: Option<Catalog>,
    /// Size of the restored journal across all topics, excluding sealed segments.
    journal_bytes: u64,
}

impl RestoredLog {
    /// Fences and restores the dead broker's log. Fails if the failover is cancelled or this broker
    /// stops meanwhile. Blocks on disk I/O.
    fn open(
        failovers: &Failovers,
        assignment: &Assignment,
        reads_buffer: bool,
        dir: &Path,
    ) -> Result<RestoredLog, Fault> {
        let scratch = &failovers.scratch_dir;
        data_dir::create_private(scratch).map_err(|error| {
            Fault::retry(format!("cannot create {}: {error}", scratch.display()))
        })?;
        let disk = TieredDisk::new(Arc::new(ScratchDisk), Handle::current());
        let source = Destination::of(&failovers.catalog.view(), assignment.owner);
        let cancelled = failovers.catalog.until(|view| {
            assignment.is_cancelled(view) || Destination::of(view, assignment.owner) != source
        });
        let mut content = Handle::current().block_on(async {
            tokio::select! {
                biased;
                () = failovers.stopping.cancelled() => Err(Fault::retry("the broker is stopping")),
                () = cancelled => Err(Fault::retry("the failover was cancelled")),
                found = failovers.restore(assignment, reads_buffer, &disk, dir) => found,
            }
        })?;
        let cluster = failovers.catalog.meta().cluster_name().unwrap_or_default();
        let snapshot = content.catalog_snapshot.take().filter(|_| recoveries(&cluster) > 0);
        let catalog = snapshot.map(|snapshot| Catalog::decode_outline(&snapshot)).transpose()?;
        let options =
            StoreOptions { background: false, ..StoreOptions::new(dir, failovers.incarnation) };
        let mut journal_bytes = 0;
        let log = Store::open_on(Arc::new(disk), options, &mut |progress| {
            journal_bytes = progress.bytes_total
        });
        let log = log.map_err(|error| Fault::retry(error.to_string()))?;
        let view = failovers.catalog.view();
        let incomplete_branches = assignment
            .topics()
            .filter_map(|pending| {
                let accepts_loss = pending.failover.accepts_loss;
                let fault = branches::complete(&log, &view, &pending.topic, accepts_loss).err()?;
                Some((pending.topic.id, fault))
            })
            .collect();
        Ok(RestoredLog { log, incomplete_branches, content, catalog, journal_bytes })
    }

    fn describe(&self, failovers: &Failovers, assignment: &Assignment) -> takeover::RestoredLog {
        let size = |topic| {
            let log = self.source_log(topic);
            measure(&log, failovers.transfers.first_needed(&log))
        };
        takeover::RestoredLog {
            damage: self.content.damage.clone(),
            end: self.content.end,
            lost: self.content.lost_by_topic(),
            catalog: self.catalog.clone(),
            journal_bytes: self.journal_bytes,
            sizes: assignment.groups.iter().map(|group| group.iter().map(size).sum()).collect(),
        }
    }

    fn source_log(&self, pending: &FailoverTopic) -> TopicLog {
        self.log.topic(pending.topic.id, pending.topic.epoch)
    }

    /// Adopts the dead broker's sealed segments into the local log. Blocks on disk and remote
    /// storage I/O.
    fn adopt_segments(
        &self,
        failovers: &Failovers,
        owner: NodeId,
        logs: &[(TopicLog, TopicLog)],
        adoption: &SegmentAdoption,
    ) -> Result<(), Fault> {
        let copier = failovers.transfers.object_copier(owner)?;
        let adopted = failovers.store.adopt_segments(&self.log, logs, |files| {
            tracing::info!(
                broker = %owner, files = files.len(), "adopted sealed segments of the failed broker"
            );
            failovers.transfers.block_on_copy(adoption.copy_segments(&copier, files))
        });
        adopted.map_err(|error| Fault::retry(error.to_string()))
    }

    fn prepare_group(&self, failovers: &Failovers, group: &[FailoverTopic]) -> PreparedGroup {
        let prepare = |pending: &FailoverTopic| {
            if let Some(fault) = self.incomplete_branches.get(&pending.topic.id) {
                return Err(fault.clone());
            }
            match self.source_log(pending).damage() {
                Some(damage) => Err(Fault::internal(damage.to_string())),
                None => failovers.transfers.begin_failover(&pending.topic),
            }
        };
        group.iter().map(prepare).collect()
    }

    /// Prepares to copy a topic from the dead broker's restored log into the local log `to`.
    fn begin_copy(
        &self,
        failovers: &Failovers,
        pending: &FailoverTopic,
        to: TopicLog,
    ) -> TopicCopy {
        let from = self.source_log(pending);
        self.log.set_min_offsets([(from.id(), pending.topic.first_offset_after(from.end()))]);
        TopicCopy::new(failovers, from, to)
    }
}

impl Attempt {
    async fn run(&self) -> Result<(), Fault> {
        let Failovers { catalog, storage, incarnation, journal_file_bytes, .. } = &*self.failovers;
        let is_uploading = storage.states().is_some();
        let view = catalog.view();
        let (mut takeover, first) = Takeover::start(
            &self.assignment,
            *incarnation,
            *journal_file_bytes,
            is_uploading,
            &view,
        )?;
        let mut running = FuturesUnordered::new();
        running.push(self.execute(first));
        while let Some(event) = running.next().await {
            for effect in takeover.on(event, &catalog.view()) {
                running.push(self.execute(effect));
            }
        }
        takeover.finish()
    }

    async fn execute(&self, effect: Effect) -> Event {
        match effect {
            Effect::Restore { reads_buffer } => Event::Restored(self.restore(reads_buffer).await),
            Effect::Seal => Event::Sealed(self.seal().await),
            Effect::Adopt(groups) => {
                let adopted = self.adopt(&groups).await;
                Event::Adopted(groups, adopted)
            }
            Effect::Copy(groups) => Event::Copied(self.copy(groups).await),
            Effect::Upload => {
                fault_points::reach("failover.before_upload").await;
                let Failovers { store, storage, .. } = &*self.failovers;
                Event::Uploaded(storage::wait_while_uploading(store, storage).await)
            }
            Effect::Claim { change, is_retry } => {
                Event::Claimed(self.claim(change, is_retry).await)
            }
        }
    }

    fn restored(&self) -> &Arc<RestoredLog> {
        self.restored.get().expect("the log is restored first")
    }

    async fn restore(&self, reads_buffer: bool) -> Result<takeover::RestoredLog, Fault> {
        fault_points::reach("failover.before_fence").await;
        let failovers = Arc::clone(&self.failovers);
        let assignment = Arc::clone(&self.assignment);
        let dir = self.dir.clone();
        let open = move || RestoredLog::open(&failovers, &assignment, reads_buffer, &dir);
        let restored = Arc::new(blocking(open).await??);
        Ok(self.restored.get_or_init(|| restored).describe(&self.failovers, &self.assignment))
    }

    async fn seal(&self) -> Result<takeover::RestoredLog, Fault> {
        let restored = Arc::clone(self.restored());
        let sealed = blocking(move || restored.log.seal()).await?;
        sealed.map_err(|error| Fault::retry(error.to_string()))?;
        Ok(self.restored().describe(&self.failovers, &self.assignment))
    }

    async fn adopt(&self, groups: &[usize]) -> Result<(), Fault> {
        let restored = Arc::clone(self.restored());
        let failovers = Arc::clone(&self.failovers);
        let adoption = failovers.storage.states().ok_or_else(not_uploading)?.begin_adoption().await;
        let mut logs = Vec::new();
        for index in groups {
            let group = &self.assignment.groups[*index];
            let prepared = restored.prepare_group(&failovers, group);
            let sources = group.iter().map(|topic| restored.source_log(topic));
            logs.extend(sources.zip(prepared.iter().flatten().cloned()));
            self.adopted.lock().insert(*index, prepared);
        }
        let owner = self.assignment.owner;
        let adopt =
            move || restored.adopt_segments(&failovers, owner, &logs, &adoption).map(|()| adoption);
        // Publish a remote checkpoint now, because a later failover starts from this broker's
        // newest one.
        blocking(adopt).await??.publish().await.map(drop).ok_or_else(not_uploading)
    }

    async fn copy(&self, groups: Vec<usize>) -> Vec<(usize, Result<Vec<Offset>, Fault>)> {
        fault_points::reach("failover.before_copy").await;
        let mut copies = Vec::new();
        let begun: Vec<_> = groups
            .iter()
            .map(|index| self.begin_copies(*index).map(|more| copies.extend(more)))
            .collect();
        let failures = copy_batch(&self.failovers, copies).await;
        let end_of = |pending: &FailoverTopic| match failures
            .as_ref()
            .map(|failures| failures.get(&pending.topic.id))
        {
            Ok(None) => Ok(self.restored().source_log(pending).end()),
            Ok(Some(fault)) | Err(fault) => Err(fault.clone()),
        };
        let ends = |index: usize| self.assignment.groups[index].iter().map(end_of).collect();
        let groups = groups.into_iter().zip(begun);
        groups.map(|(index, begun)| (index, begun.and_then(|()| ends(index)))).collect()
    }

    fn begin_copies(&self, index: usize) -> Result<Vec<TopicCopy>, Fault> {
        let restored = self.restored();
        let group = &self.assignment.groups[index];
        let adopted = self.adopted.lock().remove(&index);
        let logs = adopted.unwrap_or_else(|| restored.prepare_group(&self.failovers, group))?;
        let pairs = group.iter().zip(logs);
        Ok(pairs.map(|(pending, to)| restored.begin_copy(&self.failovers, pending, to)).collect())
    }

    async fn claim(&self, change: TakeOver, is_retry: bool) -> Result<(), Fault> {
        if is_retry {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        self.failovers.transfers.log_end().record_import(true).await?;
        fault_points::reach("failover.before_commit").await;
        let count = change.topics.len();
        self.failovers.catalog.commit(change).await?;
        tracing::info!(count, "took over the topics of the failed broker");
        Ok(())
    }
}

impl Failovers {
    /// Runs the failovers that the catalog assigns to this broker. Never returns.
    pub async fn run(self: Arc<Self>) {
        // Remove scratch files left by a previous run.
        let leftover_dir = self.scratch_dir.clone();
        let _ = blocking(move || std::fs::remove_dir_all(leftover_dir)).await;
        let node = self.catalog.node();
        loop {
            self.catalog.until(|view| view.failovers_to(node).next().is_some()).await;
            self.until_planned().await;
            let found = Assignment::pending(&self.catalog.view(), node);
            let owners: Vec<NodeId> = found.iter().map(|assignment| assignment.owner).collect();
            let taken: Vec<_> = found.into_iter().map(|found| self.take_over(found)).collect();
            for (owner, outcome) in owners.iter().zip(join_all(taken).await) {
                let is_unreachable = self
                    .catalog
                    .view()
                    .broker(*owner)
                    .and_then(|entry| entry.unreachable_since)
                    .is_some();
                self.checks.record_failover(*owner, outcome.as_ref().err());
                if let (Err(fault), true) = (outcome, is_unreachable) {
                    tracing::warn!(
                        broker = %owner,
                        %fault,
                        "cannot fail over the topics of an unreachable broker yet"
                    );
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Waits while the leader is assigning more topics of a dead broker.
    async fn until_planned(&self) {
        let progress =
            |view: &Catalog| -> u64 { view.brokers().map(|(_, broker)| broker.failovers).sum() };
        let is_planned = |view: &Catalog| {
            let mut dead = view.brokers().filter(|(node, _)| view.is_declared_dead(*node));
            !dead.any(|(node, _)| view.has_topics_awaiting_failover(node))
        };
        while !is_planned(&self.catalog.view()) {
            let before = progress(&self.catalog.view());
            let next_step = self.catalog.until(|view| progress(view) > before || is_planned(view));
            if tokio::time::timeout(PLANNING_TIMEOUT, next_step).await.is_err() {
                return;
            }
        }
    }

    async fn take_over(self: &Arc<Self>, assignment: Assignment) -> Result<(), Fault> {
        let attempt = Attempt {
            failovers: Arc::clone(self),
            dir: self.scratch_dir.join(assignment.owner.to_string()),
            assignment: Arc::new(assignment),
            restored: OnceLock::new(),
            adopted: Mutex::default(),
        };
        let outcome = attempt.run().await;
        let _ = blocking(move || {
            drop(attempt.restored);
            std::fs::remove_dir_all(attempt.dir)
        })
        .await;
        outcome
    }

    /// Fences the dead broker's log in remote storage and restores it into `dir`.
    async fn restore(
        &self,
        assignment: &Assignment,
        reads_buffer: bool,
        disk: &TieredDisk,
        dir: &Path,
    ) -> Result<RemoteContent, Fault> {
        let view = self.catalog.view();
        let owner = assignment.owner;
        let replicas = view.recorded_replica_set(assignment.owner);
        let Some(destination) = Destination::of(&view, owner) else {
            return Ok(RemoteContent::absent(NO_LOG));
        };
        if view.replicates() && replicas.members.iter().all(|member| view.is_declared_dead(*member))
        {
            return Ok(RemoteContent::absent(NO_REPLICA));
        }
        let to_fault = |error: danube_tier::StorageLocationError| Fault::retry(error.to_string());
        if let Destination::Storage(storage) = &destination {
            storage::prepare_log_location(storage, owner).await.map_err(to_fault)?;
        }
        let location = destination.url(owner).map_err(to_fault)?;
        let object_store = destination.open(owner, self.storage.replicas()).map_err(to_fault)?;
        disk.set_remote_store(Arc::clone(&object_store));
        let buffer = |_: &[u8]| view.write_buffer().filter(|_| reads_buffer).map(storage::buffer);
        // Salvaging what follows a lost segment reads the whole log, so it needs a reason.
        let mode = if assignment.topics().any(|pending| pending.failover.accepts_loss) {
            RestoreMode::Failover
        } else {
            RestoreMode::FailoverWithoutSalvage
        };
        match danube_tier::restore(&object_store, &location, dir, mode, buffer, |_| {}).await {
            Ok(restored) => {
                let damage =
                    restored.damage.map(|why| format!("its log at {location} is damaged: {why}"));
                let damage =
                    damage.or_else(|| replicas.is_incomplete.then(|| INCOMPLETE.to_owned()));
                Ok(RemoteContent {
                    damage,
                    lost: restored.lost,
                    end: restored.end,
                    catalog_snapshot: Some(restored.catalog_snapshot),
                })
            }
            Err(RestoreError::NoLog(_)) => Ok(RemoteContent::absent(NO_LOG)),
            Err(RestoreError::Buffer(error)) => Err(Fault::retry(error.to_string())),
            Err(error) => Err(Fault::retry(destination.redact(&error.to_string()))),
        }
    }
}
