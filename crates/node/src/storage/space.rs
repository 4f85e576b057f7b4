//! Keeps a replicated log within the free space of its disks: refuses publishes at the watermark,
//! and limits the log's own use of space. `danube_protocol::space` has the rules.

use super::RemoteStorage;
use danube_core::{Fault, NodeId};
use danube_protocol::space::{
    Allowance, DiskRole, DiskState, DiskUsage, Pacer, Room, can_take_over, file_bytes_max,
};
use danube_replica::{LogSpace, Replicas, Volume};
use danube_store::disk::{Disk, OsDisk};
use danube_store::{Reclaim, SpaceLimits, Store};
use parking_lot::RwLock;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a log must go without writes before it frees the space of its newest files.
const IDLE_AFTER: Duration = Duration::from_secs(3);

const REMEDY: &str = "consume or purge messages, delete topics or enlarge the disk; publishing \
                      resumes when there is space";

/// Decides whether the log has the space for new messages.
#[derive(Default)]
pub struct SpaceGate {
    /// `None` while the log is not replicated.
    limits: RwLock<Option<GateLimits>>,
    admitted_bytes: AtomicU64,
    /// Counts the publishes that were refused and that another broker would have room for.
    avoidable_refusals: AtomicU64,
}

struct GateLimits {
    allowance: Allowance,
    /// Why publishes are refused, if they are.
    why_full: Option<String>,
    /// Describes this broker's own disk, if it is low.
    own_problem: Option<String>,
    /// Whether only this broker's disk is low, and the others could take all its topics.
    others_have_room: bool,
}

impl SpaceGate {
    /// Admits `bytes` of new messages.
    ///
    /// # Errors
    /// `Exhausted` if a disk is past its watermark, or might be once the earlier writes reach it.
    pub fn admit_publish(&self, bytes: u64) -> Result<(), Fault> {
        self.check_watermark()?;
        self.admit_copy(bytes)
    }

    /// Admits `bytes` of messages that the broker copies itself, such as dead letters. They may
    /// exceed the disk's watermark, because they let their originals be deleted.
    ///
    /// # Errors
    /// `Exhausted` if they would take the space that acks need.
    pub fn admit_copy(&self, bytes: u64) -> Result<(), Fault> {
        let Some(GateLimits { allowance, why_full, .. }) = &*self.limits.read() else {
            return Ok(());
        };
        if bytes <= allowance.write_bytes
            && self.admitted_bytes.load(Relaxed) < allowance.total_bytes
        {
            self.admitted_bytes.fetch_add(bytes, Relaxed);
            return Ok(());
        }
        let why = why_full.as_deref().unwrap_or(
            "the disks of the owner or its replicas have too little space for so much at once; \
             publish again in a moment, send smaller batches, or enlarge the disks",
        );
        Err(Fault::exhausted(why))
    }

    /// Checks that no disk that the log needs is past its watermark.
    ///
    /// # Errors
    /// `Exhausted`, with the broker and the remedy.
    pub fn check_watermark(&self) -> Result<(), Fault> {
        let Some(GateLimits { why_full: Some(why), others_have_room, .. }) = &*self.limits.read()
        else {
            return Ok(());
        };
        self.avoidable_refusals.fetch_add(u64::from(*others_have_room), Relaxed);
        Err(Fault::exhausted(why.as_str()))
    }

    /// Describes this broker's disk if it is past its watermark.
    pub fn problem(&self) -> Option<String> {
        self.limits.read().as_ref()?.own_problem.clone()
    }

    /// Returns whether moving this broker's topics away would let them accept publishes again.
    pub fn others_have_room(&self) -> bool {
        self.limits.read().as_ref().is_some_and(|limits| limits.others_have_room)
    }

    /// Returns how many publishes were refused for lack of disk space while [other brokers had
    /// space](Self::others_have_room).
    pub fn avoidable_refusals(&self) -> u64 {
        self.avoidable_refusals.load(Relaxed)
    }
}

/// Frees the disk space that the broker's previous run has reserved, so that it can start on a full
/// disk.
pub fn release_reserves(replicas_dir: &Path, log_dir: &Path) {
    Volume::delete_reserve(&OsDisk, replicas_dir);
    Volume::delete_reserve(&OsDisk, log_dir);
}

/// Returns the limits of a replicated log in `dir` until its disks have been measured.
pub fn initial_space_limits(dir: &Path) -> Option<SpaceLimits> {
    let free = OsDisk.free_bytes(dir).ok()?;
    Some(SpaceLimits {
        file_bytes_max: file_bytes_max(free),
        compaction_bytes_max: 0,
        reclaim: Reclaim::Lazily,
    })
}

/// The task that applies the measurements of the disks to the log and to the [`SpaceGate`].
pub struct SpaceMonitor {
    node: NodeId,
    store: Arc<Store>,
    storage: Arc<RemoteStorage>,
    /// The log's file system, if it is not that of the replicas.
    log_volume: Option<Arc<Volume>>,
    pacer: Pacer,
    started: Instant,
    /// The bytes written to the journal, and when that number last changed.
    journaled: u64,
    written_at: Instant,
}

impl SpaceMonitor {
    pub fn new(
        node: NodeId,
        store: Arc<Store>,
        storage: Arc<RemoteStorage>,
        data_dir: &Path,
        log_dir: &Path,
    ) -> SpaceMonitor {
        let device = |dir: &Path| dir.metadata().map(|found| found.dev()).ok();
        let log_volume = (device(log_dir) != device(data_dir))
            .then(|| Arc::new(Volume::new(Arc::new(OsDisk), log_dir.to_owned(), DiskRole::Log)));
        SpaceMonitor {
            node,
            store,
            storage,
            log_volume,
            pacer: Pacer::default(),
            started: Instant::now(),
            journaled: 0,
            written_at: Instant::now(),
        }
    }

    /// Periodically applies the disks' free space to the log's limits. Never returns.
    pub async fn run(mut self) {
        loop {
            match self.storage.replicas().and_then(Replicas::space) {
                Some(space) => self.apply(&space).await,
                None => self.lift_limits().await,
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    async fn lift_limits(&self) {
        self.store.limit_space(None);
        self.storage.limit_downloads(u64::MAX);
        let was_limited = self.storage.space().limits.write().take().is_some();
        if let Some(volume) = self.log_volume.clone().filter(|_| was_limited) {
            let _ = tokio::task::spawn_blocking(move || volume.release()).await;
        }
    }

    async fn apply(&mut self, space: &LogSpace) {
        let replicas = self.storage.replicas().map(Replicas::usage).unwrap_or_default();
        let own_replica = replicas.iter().find(|replica| replica.owner == self.node);
        let log_bytes = own_replica.map_or(0, |replica| replica.disk_bytes);
        let log_disk = self.measure_log_disk(log_bytes).await;
        let disks = Vec::from_iter(space.own.into_iter().chain(log_disk));
        let room = disks.iter().fold(space.room(), |room, disk| room.min(disk.room));
        self.limit_log(&disks, room);

        let gate = self.storage.space();
        let admitted = gate.admitted_bytes.load(Relaxed);
        let lag = self.storage.status().behind.unwrap_or(Duration::MAX);
        let own_problem = disks.iter().find(|disk| disk.room.is_low).map(describe);
        if own_problem.is_some() != gate.problem().is_some() {
            match &own_problem {
                Some(problem) => tracing::warn!(problem, "the disk is nearly full; {REMEDY}"),
                None => tracing::info!("the disk has space for publishes again"),
            }
        }
        let others_have_room = own_problem.is_some()
            && !space.followers.is_empty()
            && space.followers.values().all(|room| can_take_over(*room, log_bytes));
        *gate.limits.write() = Some(GateLimits {
            allowance: self.pacer.on_room(room, admitted, lag, self.started.elapsed()),
            why_full: room.is_low.then(|| self.why_full(space, own_problem.is_some())),
            own_problem,
            others_have_room,
        });
    }

    async fn measure_log_disk(&self, stored: u64) -> Option<DiskState> {
        let volume = self.log_volume.clone()?;
        let usage = DiskUsage { stored, ..DiskUsage::default() };
        let now = self.started.elapsed();
        tokio::task::spawn_blocking(move || volume.measure(usage, now)).await.ok()?
    }

    fn limit_log(&mut self, disks: &[DiskState], room: Room) {
        let journaled = self.store.bytes_journaled();
        if std::mem::replace(&mut self.journaled, journaled) != journaled {
            self.written_at = Instant::now();
        }
        let reclaim = if room.is_low {
            Reclaim::Urgently
        } else if self.written_at.elapsed() >= IDLE_AFTER {
            Reclaim::WhileIdle
        } else {
            Reclaim::Lazily
        };
        let least = |limit: fn(&DiskState, Room) -> u64| {
            disks.iter().map(|disk| limit(disk, room)).min().unwrap_or(u64::MAX)
        };
        self.store.limit_space(Some(SpaceLimits {
            file_bytes_max: least(DiskState::file_bytes_max),
            compaction_bytes_max: least(DiskState::compaction_bytes_max),
            reclaim,
        }));
        self.storage.limit_downloads(least(|disk, _| disk.download_bytes_max()));
    }

    fn why_full(&self, space: &LogSpace, is_own: bool) -> String {
        if is_own {
            return format!("the disk of broker {} is full; {REMEDY}", self.node);
        }
        let full = space.followers.iter().filter(|(_, room)| room.is_low);
        let brokers = Vec::from_iter(full.map(|(broker, _)| format!("broker {broker}")));
        format!(
            "no majority of the replicas has space, because the disk of {} is full; {REMEDY}",
            brokers.join(" and that of ")
        )
    }
}

fn describe(disk: &DiskState) -> String {
    format!(
        "publishes to its topics are refused until {} MiB are available, and {} MiB are",
        disk.resume_bytes.div_ceil(1 << 20),
        disk.usage.available >> 20
    )
}
