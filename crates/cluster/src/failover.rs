//! Takes over the topics of a dead broker from the log that it uploaded to remote storage.
//!
//! The successor fences that log, restores it into a scratch directory, copies the topics (or
//! adopts large sealed segments without reading them), uploads the result, and then claims the
//! topics in the catalog. The `recover` module handles messages that were never uploaded.
//!
//! Invariant: the log is fenced only after the catalog has recorded the failover. An owner that
//! starts a new log generation cancels all failovers before it acknowledges a write, so a completed
//! failover includes every write whose acknowledgement waited for remote storage.

use crate::background::{AGAIN, blocking};
use crate::transfer::{Transfers, copy, paste};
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
use danube_store::{Copied, Store, StoreOptions, TopicLog};
use danube_tier::{AwayDisk, Inheritance, Owner, Place, RestoreError};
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
const INHERITED_SHARE: u64 = 8;
/// The restored journal is sealed for adoption if the successor needs at least 1/3 of it, because
/// uploading takes about a third of the time of copying.
const SEALED_SHARE: u64 = 3;
/// The first cluster format level at which every broker can read adopted segments.
const INHERITED_LEVEL: u32 = 14;

/// A topic that this broker is to take over, with its catalog entry from before the old log was
/// fenced.
#[derive(Clone)]
struct Orphan {
    topic: Topic,
    failover: Failover,
}

impl Orphan {
    fn is_pending(&self, now: &Topic) -> bool {
        (now.epoch, now.failover) == (self.topic.epoch, Some(self.failover))
    }

    fn is_pending_in(&self, view: &Catalog) -> bool {
        view.topic_by_id(self.topic.id).is_some_and(|(_, now)| self.is_pending(now))
    }
}

/// One dead broker's topics that await failover, by placement group. Partitions and their
/// dead-letter topics fail over together.
type Orphans = BTreeMap<TopicName, Vec<Orphan>>;

/// The topics of one placement group, each paired with its new local log.
type Begun<'a> = Result<Vec<(&'a Orphan, TopicLog)>, Fault>;

fn orphans(view: &Catalog, heir: NodeId) -> BTreeMap<NodeId, Orphans> {
    let mut found: BTreeMap<NodeId, Orphans> = BTreeMap::new();
    if view.brokers().all(|(_, broker)| broker.away_since.is_none()) {
        return found;
    }
    for (name, topic) in view.topics() {
        if let Some(failover) = topic.failover.filter(|failover| failover.heir == heir) {
            let together = found.entry(topic.owner).or_default().entry(name.company());
            together.or_default().push(Orphan { topic: topic.clone(), failover });
        }
    }
    found
}

/// A dead broker's log, restored from remote storage.
struct Restored {
    log: Store,
    /// Whether remote storage held any log of the dead broker.
    was_shipped: bool,
    /// Bytes read from one topic in a single copy step.
    part_bytes: usize,
    /// Size of the restored journal across all topics, excluding sealed segments.
    journal_bytes: u64,
}

impl Restored {
    /// Fences and restores the log of `owner`. Fails if the failover is cancelled or this broker
    /// stops meanwhile. Blocks on disk I/O.
    fn open(
        failovers: &Failovers,
        owner: NodeId,
        orphans: &[Orphan],
        dir: &Path,
    ) -> Result<Restored, Fault> {
        let scratch = &failovers.scratch_dir;
        data_dir::create_private(scratch).map_err(|error| {
            Fault::retry(format!("cannot create {}: {error}", scratch.display()))
        })?;
        let disk = AwayDisk::new(Arc::new(ScratchDisk), Handle::current());
        let called_off =
            failovers.catalog.until(|view| !orphans.iter().any(|it| it.is_pending_in(view)));
        let was_shipped = Handle::current().block_on(async {
            tokio::select! {
                biased;
                () = failovers.stopping.cancelled() => Err(Fault::retry("the broker is stopping")),
                () = called_off => Err(Fault::retry("the failover was cancelled")),
                found = failovers.restore( owner, orphans, &disk, dir) => found,
            }
        })?;
        let options =
            StoreOptions { background: false, ..StoreOptions::new(dir, failovers.incarnation) };
        let mut journal_bytes = 0;
        let log = Store::open_on(Arc::new(disk), options, &mut |it| journal_bytes = it.bytes_total);
        let part_bytes = PART_BYTES_MAX.min(COPIED_BYTES_MAX / orphans.len().clamp(1, COPIES_MAX));
        Ok(Restored {
            log: log.map_err(|error| Fault::retry(error.to_string()))?,
            was_shipped,
            part_bytes,
            journal_bytes,
        })
    }

    /// Takes over all `orphans`. Copying and segment adoption run concurrently, so that small
    /// topics do not wait for large ones.
    async fn take_all(
        self: &Arc<Self>,
        failovers: &Arc<Failovers>,
        owner: NodeId,
        orphans: &Orphans,
    ) -> Result<(), Fault> {
        let heritable = |together: &Vec<Orphan>| -> u64 {
            together.iter().map(|it| self.of(it).heritable_bytes()).sum()
        };
        let least = failovers.journal_file_bytes / INHERITED_SHARE;
        let inherits = failovers.catalog.view().level() >= INHERITED_LEVEL;
        let unsealed =
            |it| self.of(it).unsealed_bytes(failovers.transfers.first_needed(&self.of(it)));
        let unsealed: u64 = orphans.values().flatten().map(unsealed).sum();
        if inherits && unsealed >= least.max(self.journal_bytes / SEALED_SHARE) {
            let this = Arc::clone(self);
            blocking(move || this.log.seal()).await?.map_err(|it| Fault::retry(it.to_string()))?;
        }
        let inherits = inherits && orphans.values().map(heritable).sum::<u64>() >= least;
        let (long, short): (Vec<_>, Vec<_>) =
            orphans.values().partition(|it| inherits && heritable(it) > 0);
        let (short, long) = tokio::join!(
            self.copy_all(failovers, &short),
            self.inherit_all(failovers, owner, &long)
        );
        short.and(long)
    }

    fn of(&self, orphan: &Orphan) -> TopicLog {
        self.log.topic(orphan.topic.id, orphan.topic.epoch)
    }

    async fn inherit_all(
        self: &Arc<Self>,
        failovers: &Arc<Failovers>,
        owner: NodeId,
        orphans: &[&Vec<Orphan>],
    ) -> Result<(), Fault> {
        if orphans.is_empty() {
            return Ok(());
        }
        let unshipped = || {
            Fault::retry(
                "this broker's own log is not being uploaded; see danube ctl cluster storage \
                 status",
            )
        };
        let inheritance = failovers.storage.states().ok_or_else(unshipped)?.inherit().await;
        let begun: Vec<_> = orphans.iter().map(|it| self.begin(failovers, it)).collect();
        let logs = begun.iter().flatten().flatten().map(|(it, to)| (self.of(it), to.clone()));
        let (logs, this, node): (Vec<_>, _, _) =
            (logs.collect(), Arc::clone(self), Arc::clone(failovers));
        let inherit = move || this.inherit(&node, owner, &logs, &inheritance).map(|()| inheritance);
        // Publish a remote checkpoint now, because a later failover starts from this broker's
        // newest one.
        if !blocking(inherit).await??.publish().await {
            return Err(unshipped());
        }
        self.finish_all(failovers, begun).await
    }

    /// Adopts the dead broker's sealed segments into the local log. Blocks on disk and remote
    /// storage I/O.
    fn inherit(
        &self,
        failovers: &Failovers,
        owner: NodeId,
        logs: &[(TopicLog, TopicLog)],
        inheritance: &Inheritance,
    ) -> Result<(), Fault> {
        let view = failovers.catalog.view();
        let storage =
            view.storage().ok_or_else(|| Fault::retry("remote storage is no longer configured"))?;
        let root = storage
            .backend
            .parse()
            .and_then(|it| Place::new(it, &storage.root, storage.options.clone())?.open());
        let root = root.map_err(|error| Fault::retry(error.to_string()))?;
        let [former, own] = [owner, failovers.catalog.node()].map(storage::prefix);
        let inherited = failovers.store.inherit(&self.log, logs, |files| {
            tracing::info!(broker = %owner, files = files.len(), "adopted sealed segments of the failed broker");
            let brought = failovers.stopping.run_until_cancelled(inheritance.bring(
                &root,
                [&former, &own],
                files,
            ));
            Handle::current()
                .block_on(brought)
                .ok_or(io::ErrorKind::Interrupted)?
                .map_err(io::Error::other)
        });
        inherited.map_err(|error| Fault::retry(error.to_string()))
    }

    async fn copy_all(&self, failovers: &Failovers, orphans: &[&Vec<Orphan>]) -> Result<(), Fault> {
        self.finish_all(failovers, orphans.iter().map(|it| self.begin(failovers, it)).collect())
            .await
    }

    /// Copies the remaining data and claims each placement group as soon as it is complete, so that
    /// a large topic does not delay the others.
    async fn finish_all(&self, failovers: &Failovers, begun: Vec<Begun<'_>>) -> Result<(), Fault> {
        let copies: Vec<_> =
            begun.into_iter().map(|it| self.copy_together(failovers, it)).collect();
        let copies = futures::stream::iter(copies).buffer_unordered(COPIES_MAX);
        let mut ready = copies.ready_chunks(COPIES_MAX);
        let mut outcome = Ok(());
        while let Some(ready) = ready.next().await {
            let mut copied = Vec::new();
            for one in ready {
                outcome = one.map(|together| copied.extend(together)).and(outcome);
            }
            if !copied.is_empty() {
                failovers.claim(copied).await?;
            }
        }
        outcome
    }

    fn begin<'a>(&self, failovers: &Failovers, together: &'a [Orphan]) -> Begun<'a> {
        let one = |orphan: &'a Orphan| {
            if !self.was_shipped && !orphan.failover.accepts_loss {
                return Err(Fault::precondition(
                    "the shared store has no log of it; bring it back, or see danube ctl topics force-move",
                ));
            }
            if let Some(damage) = self.of(orphan).damage() {
                return Err(Fault::internal(damage.to_string()));
            }
            Ok((
                orphan,
                failovers.transfers.begin(orphan.topic.id, 0, |now| orphan.is_pending(now))?,
            ))
        };
        together.iter().map(one).collect()
    }

    async fn copy_together(
        &self,
        failovers: &Failovers,
        together: Begun<'_>,
    ) -> Result<Vec<CopiedTopic>, Fault> {
        let mut copied = Vec::new();
        for (orphan, to) in together? {
            copied.push(self.copy(failovers, orphan, to).await?);
        }
        Ok(copied)
    }

    /// Copies a topic's subscription state and the messages that are not in adopted segments.
    async fn copy(
        &self,
        failovers: &Failovers,
        orphan: &Orphan,
        to: TopicLog,
    ) -> Result<CopiedTopic, Fault> {
        let (Orphan { topic, failover }, from) = (orphan, self.of(orphan));
        let (mut at, end) =
            (failovers.transfers.first_needed(&from).max(to.bounds().next), from.bounds().next);
        let mut last = Vec::new();
        while at < end {
            let Copied { frames, next } = copy(&from, at, self.part_bytes).await?;
            // Write the last batch together with the topic's state, to save an fsync.
            if next < end {
                paste(&to, frames.into()).await?
            } else {
                last = frames
            }
            at = next;
        }
        self.log.begin_at([(topic.id, topic.first_offset_after(end))]);
        paste(&to, [last, from.copy_state()].concat().into()).await?;
        Ok(CopiedTopic { topic: topic.id, epoch: topic.epoch, attempt: failover.attempt, end })
    }
}

impl Failovers {
    /// Runs the failovers that the catalog assigns to this broker. Never returns.
    pub async fn run(self: Arc<Self>) {
        // Remove scratch files left by a previous run.
        let left = self.scratch_dir.clone();
        let _ = blocking(move || std::fs::remove_dir_all(left)).await;
        let node = self.catalog.node();
        loop {
            self.catalog.until(|view| !orphans(view, node).is_empty()).await;
            let found = orphans(&self.catalog.view(), node);
            let taken = found.iter().map(|(owner, orphans)| self.take_over(*owner, orphans));
            for (owner, outcome) in found.keys().zip(join_all(taken).await) {
                let is_away =
                    self.catalog.view().broker(*owner).and_then(|it| it.away_since).is_some();
                if let (Err(fault), true) = (outcome, is_away) {
                    tracing::warn!(broker = %owner, %fault, "cannot fail over the topics of an unreachable broker yet");
                    tokio::time::sleep(AGAIN).await;
                }
            }
        }
    }

    async fn take_over(self: &Arc<Self>, owner: NodeId, orphans: &Orphans) -> Result<(), Fault> {
        let dir = self.scratch_dir.join(owner.to_string());
        let all: Vec<Orphan> = orphans.values().flatten().cloned().collect();
        let (of, into) = (Arc::clone(self), dir.clone());
        let restored =
            blocking(move || Restored::open(&of, owner, &all, &into).map(Arc::new)).await?;
        let outcome = match &restored {
            Ok(restored) => restored.take_all(self, owner, orphans).await,
            Err(fault) => Err(fault.clone()),
        };
        let _ = blocking(move || {
            drop(restored);
            std::fs::remove_dir_all(dir)
        })
        .await;
        outcome
    }

    /// Fences the log of `owner` in remote storage and restores it into `dir`. Returns `false` if
    /// there is no such log.
    async fn restore(
        &self,
        owner: NodeId,
        orphans: &[Orphan],
        disk: &AwayDisk,
        dir: &Path,
    ) -> Result<bool, Fault> {
        let view = self.catalog.view();
        let Some(storage) = view.storage() else { return Ok(false) };
        let closed = |error: danube_tier::PlaceError| Fault::retry(error.to_string());
        let place = storage::place_made(storage, owner).map_err(closed)?;
        let store = place.open().map_err(closed)?;
        disk.serve_from(Arc::clone(&store));
        // Read the write buffer only if a topic's durability depends on it, so that an unreachable
        // buffer does not block other failovers.
        let is_buffered = orphans.iter().any(|Orphan { topic, failover }| {
            topic.persistence() == Persistence::WalBuffered && !failover.accepts_loss
        });
        let buffer = |_: &[u8]| view.write_buffer().filter(|_| is_buffered).map(storage::buffer);
        match danube_tier::restore(&store, &place.to_string(), dir, Owner::Away, buffer, |_| {})
            .await
        {
            Ok(_) => Ok(true),
            Err(RestoreError::Nothing(_)) => Ok(false),
            Err(RestoreError::Buffer(error)) => Err(Fault::retry(error.to_string())),
            Err(error) => Err(Fault::retry(error.to_string())),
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
                Err(fault) if fault.kind == FaultKind::Retry => tokio::time::sleep(AGAIN).await,
                Err(fault) => return Err(fault),
                Ok(_) => {
                    tracing::info!(count = take.topics.len(), "took over the topics of the failed broker");
                    return Ok(());
                }
            }
        }
    }
}
