//! Takes over the topics of a dead broker from the log that it uploaded to remote storage.
//!
//! The successor fences that log, restores it into a scratch directory, copies the topics (or
//! adopts large sealed segments without reading them), uploads the result, and then claims the
//! topics in the catalog. The `recover` module handles messages that were never uploaded.
//!
//! Invariant: the log is fenced only after the catalog has recorded the failover. An owner that
//! starts a new log generation cancels all failovers before it acknowledges a write, so a completed
//! failover includes every write whose acknowledgement waited for remote storage.

use crate::background::{RETRY_DELAY, blocking};
use crate::storage_checks::StorageChecks;
use crate::transfer::{Transfers, append_frames, read_frames};
use danube_broker_node::CatalogClient;
use danube_broker_node::data_dir;
use danube_broker_node::storage;
use danube_broker_node::storage::RemoteStorage;
use danube_catalog::change::{CopiedTopic, TakeOver};
use danube_catalog::{Catalog, Failover, Topic};
use danube_core::Incarnation;
use danube_core::intent::Persistence;
use danube_core::{Fault, FaultKind, NodeId, TopicName};
use danube_store::disk::ScratchDisk;
use danube_store::{ExportedFrames, Store, StoreOptions, TopicLog};
use danube_tier::{RestoreError, RestoreMode, SegmentAdoption, StorageLocation, TieredDisk};
use futures::StreamExt;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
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

/// Maximum number of placement groups (a topic with its partitions and dead-letter topics) copied
/// concurrently.
const COPIES_MAX: usize = 256;
/// Memory budget shared by all concurrent topic copies, in bytes.
const COPIED_BYTES_MAX: usize = 64 << 20;
/// Maximum bytes read from one topic in a single copy step.
const PART_BYTES_MAX: usize = 4 << 20;
/// Sealed segments are adopted only if they hold at least 1/8 of a journal file of data for the
/// topics being taken over. Below that, copying the messages is faster.
const ADOPT_THRESHOLD_DIVISOR: u64 = 8;
/// The restored journal is sealed for adoption if the successor needs at least 1/3 of it, because
/// uploading takes about a third of the time of copying.
const SEAL_THRESHOLD_DIVISOR: u64 = 3;
/// The first cluster format level at which every broker can read adopted segments.
const ADOPTION_LEVEL: u32 = 14;

const NO_LOG: &str = "remote storage has no log of the failed broker";

fn not_uploading() -> Fault {
    Fault::retry(
        "this broker's own log is not being uploaded; see danube ctl cluster storage status",
    )
}

/// A topic that this broker is to take over, with its catalog entry from before the old log was
/// fenced.
#[derive(Clone)]
struct FailoverTopic {
    topic: Topic,
    failover: Failover,
}

impl FailoverTopic {
    fn is_pending(&self, current: &Topic) -> bool {
        (current.epoch, current.failover) == (self.topic.epoch, Some(self.failover))
    }

    fn is_pending_in(&self, view: &Catalog) -> bool {
        view.topic_by_id(self.topic.id).is_some_and(|(_, current)| self.is_pending(current))
    }
}

/// One dead broker's topics that await failover, by placement group. Partitions and their
/// dead-letter topics fail over together.
type FailoverGroups = BTreeMap<TopicName, Vec<FailoverTopic>>;

/// The topics of one placement group, each paired with its new local log.
type PreparedGroup<'a> = Result<Vec<(&'a FailoverTopic, TopicLog)>, Fault>;

fn pending_failovers(view: &Catalog, successor: NodeId) -> BTreeMap<NodeId, FailoverGroups> {
    let mut found: BTreeMap<NodeId, FailoverGroups> = BTreeMap::new();
    if view.brokers().all(|(_, broker)| broker.unreachable_since.is_none()) {
        return found;
    }
    for (name, topic) in view.topics() {
        if let Some(failover) = topic.failover.filter(|failover| failover.successor == successor) {
            let group = found.entry(topic.owner).or_default().entry(name.placement_group());
            group.or_default().push(FailoverTopic { topic: topic.clone(), failover });
        }
    }
    found
}

/// A dead broker's log, restored from remote storage.
struct RestoredLog {
    log: Store,
    /// What remote storage lacks of the dead broker's log, if it may lack acknowledged messages.
    damage: Option<String>,
    /// Bytes read from one topic in a single copy step.
    part_bytes: usize,
    /// Size of the restored journal across all topics, excluding sealed segments.
    journal_bytes: u64,
}

impl RestoredLog {
    /// Fences and restores the log of `owner`. Fails if the failover is cancelled or this broker
    /// stops meanwhile. Blocks on disk I/O.
    fn open(
        failovers: &Failovers,
        owner: NodeId,
        topics: &[FailoverTopic],
        dir: &Path,
    ) -> Result<RestoredLog, Fault> {
        let scratch = &failovers.scratch_dir;
        data_dir::create_private(scratch).map_err(|error| {
            Fault::retry(format!("cannot create {}: {error}", scratch.display()))
        })?;
        let disk = TieredDisk::new(Arc::new(ScratchDisk), Handle::current());
        let cancelled =
            failovers.catalog.until(|view| !topics.iter().any(|topic| topic.is_pending_in(view)));
        let damage = Handle::current().block_on(async {
            tokio::select! {
                biased;
                () = failovers.stopping.cancelled() => Err(Fault::retry("the broker is stopping")),
                () = cancelled => Err(Fault::retry("the failover was cancelled")),
                found = failovers.restore(owner, topics, &disk, dir) => found,
            }
        })?;
        let options =
            StoreOptions { background: false, ..StoreOptions::new(dir, failovers.incarnation) };
        let mut journal_bytes = 0;
        let log = Store::open_on(Arc::new(disk), options, &mut |progress| {
            journal_bytes = progress.bytes_total
        });
        let part_bytes = PART_BYTES_MAX.min(COPIED_BYTES_MAX / topics.len().clamp(1, COPIES_MAX));
        Ok(RestoredLog {
            log: log.map_err(|error| Fault::retry(error.to_string()))?,
            damage,
            part_bytes,
            journal_bytes,
        })
    }

    /// Takes over all topics in `groups`. Copying and segment adoption run concurrently, so that
    /// small topics do not wait for large ones.
    async fn take_all(
        self: &Arc<Self>,
        failovers: &Arc<Failovers>,
        owner: NodeId,
        groups: &FailoverGroups,
    ) -> Result<(), Fault> {
        let adoptable_bytes = |group: &Vec<FailoverTopic>| -> u64 {
            group.iter().map(|topic| self.source_log(topic).adoptable_bytes()).sum()
        };
        let threshold = failovers.journal_file_bytes / ADOPT_THRESHOLD_DIVISOR;
        let should_adopt = failovers.catalog.view().level() >= ADOPTION_LEVEL;
        let unsealed = |topic| {
            self.source_log(topic)
                .unsealed_bytes(failovers.transfers.first_needed(&self.source_log(topic)))
        };
        let unsealed: u64 = groups.values().flatten().map(unsealed).sum();
        if should_adopt && unsealed >= threshold.max(self.journal_bytes / SEAL_THRESHOLD_DIVISOR) {
            let this = Arc::clone(self);
            blocking(move || this.log.seal())
                .await?
                .map_err(|error| Fault::retry(error.to_string()))?;
        }
        let should_adopt =
            should_adopt && groups.values().map(adoptable_bytes).sum::<u64>() >= threshold;
        let (to_adopt, to_copy): (Vec<_>, Vec<_>) =
            groups.values().partition(|group| should_adopt && adoptable_bytes(group) > 0);
        let (copied, adopted) = tokio::join!(
            self.copy_all(failovers, &to_copy),
            self.adopt_all(failovers, owner, &to_adopt)
        );
        copied.and(adopted)
    }

    fn source_log(&self, pending: &FailoverTopic) -> TopicLog {
        self.log.topic(pending.topic.id, pending.topic.epoch)
    }

    async fn adopt_all(
        self: &Arc<Self>,
        failovers: &Arc<Failovers>,
        owner: NodeId,
        groups: &[&Vec<FailoverTopic>],
    ) -> Result<(), Fault> {
        if groups.is_empty() {
            return Ok(());
        }
        let adoption = failovers.storage.states().ok_or_else(not_uploading)?.begin_adoption().await;
        let prepared: Vec<_> =
            groups.iter().map(|group| self.prepare_group(failovers, group)).collect();
        let logs = prepared
            .iter()
            .flatten()
            .flatten()
            .map(|(topic, to)| (self.source_log(topic), to.clone()));
        let (logs, this, owned_failovers): (Vec<_>, _, _) =
            (logs.collect(), Arc::clone(self), Arc::clone(failovers));
        let adopt = move || {
            this.adopt_segments(&owned_failovers, owner, &logs, &adoption).map(|()| adoption)
        };
        // Publish a remote checkpoint now, because a later failover starts from this broker's
        // newest one.
        if !blocking(adopt).await??.publish().await {
            return Err(not_uploading());
        }
        self.finish_all(failovers, prepared).await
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
        let view = failovers.catalog.view();
        let storage =
            view.storage().ok_or_else(|| Fault::retry("remote storage is no longer configured"))?;
        let root = storage.backend.parse().and_then(|backend| {
            StorageLocation::new(backend, &storage.root, storage.options.clone())?.open()
        });
        let root = root.map_err(|error| Fault::retry(error.to_string()))?;
        let [former, own] = [owner, failovers.catalog.node()].map(storage::prefix);
        let adopted = failovers.store.adopt_segments(&self.log, logs, |files| {
            tracing::info!(broker = %owner, files = files.len(), "adopted sealed segments of the failed broker");
            let copied = failovers.stopping.run_until_cancelled(adoption.copy_segments(
                &root,
                [&former, &own],
                files,
            ));
            Handle::current()
                .block_on(copied)
                .ok_or(io::ErrorKind::Interrupted)?
                .map_err(io::Error::other)
        });
        adopted.map_err(|error| Fault::retry(error.to_string()))
    }

    async fn copy_all(
        &self,
        failovers: &Failovers,
        groups: &[&Vec<FailoverTopic>],
    ) -> Result<(), Fault> {
        self.finish_all(
            failovers,
            groups.iter().map(|group| self.prepare_group(failovers, group)).collect(),
        )
        .await
    }

    /// Copies the remaining data and claims each placement group as soon as it is complete, so that
    /// a large topic does not delay the others.
    async fn finish_all(
        &self,
        failovers: &Failovers,
        prepared: Vec<PreparedGroup<'_>>,
    ) -> Result<(), Fault> {
        let copies: Vec<_> =
            prepared.into_iter().map(|group| self.copy_group(failovers, group)).collect();
        let copies = futures::stream::iter(copies).buffer_unordered(COPIES_MAX);
        let mut ready = copies.ready_chunks(COPIES_MAX);
        let mut outcome = Ok(());
        while let Some(ready) = ready.next().await {
            let mut copied = Vec::new();
            for result in ready {
                outcome = result.map(|group| copied.extend(group)).and(outcome);
            }
            if !copied.is_empty() {
                failovers.claim(copied).await?;
            }
        }
        outcome
    }

    fn prepare_group<'a>(
        &self,
        failovers: &Failovers,
        group: &'a [FailoverTopic],
    ) -> PreparedGroup<'a> {
        let prepare = |pending: &'a FailoverTopic| {
            if let Some(damage) = self.damage.as_ref().filter(|_| !pending.failover.accepts_loss) {
                return Err(Fault::precondition(damage));
            }
            if let Some(damage) = self.source_log(pending).damage() {
                return Err(Fault::internal(damage.to_string()));
            }
            Ok((
                pending,
                failovers
                    .transfers
                    .begin_receiving(pending.topic.id, 0, |current| pending.is_pending(current))?,
            ))
        };
        group.iter().map(prepare).collect()
    }

    async fn copy_group(
        &self,
        failovers: &Failovers,
        group: PreparedGroup<'_>,
    ) -> Result<Vec<CopiedTopic>, Fault> {
        let mut copied = Vec::new();
        for (pending, to) in group? {
            copied.push(self.copy(failovers, pending, to).await?);
        }
        Ok(copied)
    }

    /// Copies a topic's subscription state and the messages that are not in adopted segments.
    async fn copy(
        &self,
        failovers: &Failovers,
        pending: &FailoverTopic,
        to: TopicLog,
    ) -> Result<CopiedTopic, Fault> {
        let (FailoverTopic { topic, failover }, from) = (pending, self.source_log(pending));
        let (mut at, end) =
            (failovers.transfers.first_needed(&from).max(to.bounds().next), from.bounds().next);
        let mut last = Vec::new();
        while at < end {
            let ExportedFrames { frames, next } = read_frames(&from, at, self.part_bytes).await?;
            // Write the last batch together with the topic's state, to save an fsync.
            if next < end {
                append_frames(&to, frames.into()).await?
            } else {
                last = frames
            }
            at = next;
        }
        self.log.set_min_offsets([(topic.id, topic.first_offset_after(end))]);
        append_frames(&to, [last, from.export_state()].concat().into()).await?;
        Ok(CopiedTopic { topic: topic.id, epoch: topic.epoch, attempt: failover.attempt, end })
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
            self.catalog.until(|view| !pending_failovers(view, node).is_empty()).await;
            let found = pending_failovers(&self.catalog.view(), node);
            let taken = found.iter().map(|(owner, groups)| self.take_over(*owner, groups));
            for (owner, outcome) in found.keys().zip(join_all(taken).await) {
                let is_unreachable = self
                    .catalog
                    .view()
                    .broker(*owner)
                    .and_then(|entry| entry.unreachable_since)
                    .is_some();
                self.checks.record_failover(*owner, outcome.as_ref().err());
                if let (Err(fault), true) = (outcome, is_unreachable) {
                    tracing::warn!(broker = %owner, %fault, "cannot fail over the topics of an unreachable broker yet");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    async fn take_over(
        self: &Arc<Self>,
        owner: NodeId,
        groups: &FailoverGroups,
    ) -> Result<(), Fault> {
        let dir = self.scratch_dir.join(owner.to_string());
        let all: Vec<FailoverTopic> = groups.values().flatten().cloned().collect();
        let (failovers, into) = (Arc::clone(self), dir.clone());
        let restored =
            blocking(move || RestoredLog::open(&failovers, owner, &all, &into).map(Arc::new))
                .await?;
        let outcome = match &restored {
            Ok(restored) => restored.take_all(self, owner, groups).await,
            Err(fault) => Err(fault.clone()),
        };
        let _ = blocking(move || {
            drop(restored);
            std::fs::remove_dir_all(dir)
        })
        .await;
        outcome
    }

    /// Fences the log of `owner` in remote storage and restores it into `dir`. Returns what is
    /// missing if the log is damaged or absent.
    async fn restore(
        &self,
        owner: NodeId,
        topics: &[FailoverTopic],
        disk: &TieredDisk,
        dir: &Path,
    ) -> Result<Option<String>, Fault> {
        let view = self.catalog.view();
        let Some(storage) = view.storage() else { return Ok(Some(NO_LOG.to_owned())) };
        // Only an uploading broker has checked that the storage belongs to its cluster.
        if self.storage.states().is_none() {
            return Err(not_uploading());
        }
        let to_fault = |error: danube_tier::StorageLocationError| Fault::retry(error.to_string());
        let location = storage::prepare_log_location(storage, owner).await.map_err(to_fault)?;
        let object_store = location.open().map_err(to_fault)?;
        disk.set_remote_store(Arc::clone(&object_store));
        // Read the write buffer only if a topic's durability depends on it, so that an unreachable
        // buffer does not block other failovers.
        let is_buffered = topics.iter().any(|FailoverTopic { topic, failover }| {
            topic.persistence() == Persistence::WalBuffered && !failover.accepts_loss
        });
        let buffer = |_: &[u8]| view.write_buffer().filter(|_| is_buffered).map(storage::buffer);
        match danube_tier::restore(
            &object_store,
            &location.to_string(),
            dir,
            RestoreMode::Failover,
            buffer,
            |_| {},
        )
        .await
        {
            Ok(restored) => Ok(restored
                .damage
                .map(|damage| format!("its log at {location} is damaged: {damage}"))),
            Err(RestoreError::NoLog(_)) => Ok(Some(NO_LOG.to_owned())),
            Err(RestoreError::Buffer(error)) => Err(Fault::retry(error.to_string())),
            Err(error) => Err(Fault::retry(storage.redact(&error.to_string()))),
        }
    }

    /// Commits the change of ownership of the copied topics to the catalog, retrying transient
    /// errors.
    async fn claim(&self, copied: Vec<CopiedTopic>) -> Result<(), Fault> {
        if self.catalog.view().storage().is_some() {
            // Upload the copies first: a later failover reads only this broker's log.
            storage::wait_until_uploaded(&self.store).await?;
        }
        let take = TakeOver { incarnation: self.incarnation, topics: copied };
        loop {
            match self.catalog.commit(take.clone()).await {
                // The commit may still take effect, so retry it instead of restarting the copies.
                Err(fault) if fault.kind == FaultKind::Retry => {
                    tokio::time::sleep(RETRY_DELAY).await
                }
                Err(fault) => return Err(fault),
                Ok(_) => {
                    tracing::info!(
                        count = take.topics.len(),
                        "took over the topics of the failed broker"
                    );
                    return Ok(());
                }
            }
        }
    }
}
