//! A replica's durable Raft state: its identity, vote, log and snapshot.
//!
//! After the first storage error, all writes fail, and the replica's supervisor task then reopens
//! the replica.

mod directory;
mod log;
mod marker;
mod raft_log;
pub(crate) mod record;
mod unapplied;

pub(crate) use directory::ReplicaDir;
pub(crate) use raft_log::RaftLog;

use crate::index::ObjectIndex;
use crate::types::{Entry, LogId, Vote, entry_bytes};
use danube_meta::raft_proto::{decode_vote, encode_vote};
use danube_wire::peer::{Blob, ReplicaState};
use log::LogFiles;
use openraft::LogIdOptionExt;
use parking_lot::{Mutex, RwLock};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use unapplied::UnappliedChanges;

/// Maximum size, in bytes, of the fsynced Raft entries that stay cached in memory, for replication
/// and for applying them.
const CACHE_BYTES: usize = 8 << 20;
/// How long a disk write may take before the replica counts as unavailable.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs disk I/O on the blocking pool.
#[cfg(not(test))]
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

#[cfg(test)]
thread_local! {
    /// A simulated delay that is added to every disk operation.
    pub(crate) static SLOW_DISKS: std::cell::Cell<Duration> =
        const { std::cell::Cell::new(Duration::ZERO) };
}

/// Runs disk I/O after a varying delay in simulated time, even if the caller is cancelled.
#[cfg(test)]
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    thread_local!(static CALLS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) });
    let chance = CALLS.replace(CALLS.get() + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 58;
    let delay = Duration::from_millis(if chance < 56 { chance % 3 } else { chance });
    let delay = tokio::time::sleep(delay + SLOW_DISKS.get());
    tokio::spawn(futures::FutureExt::map(delay, |()| work())).await?
}

pub(crate) struct Storage {
    dir: ReplicaDir,
    files: LogFiles,
    state: Mutex<ReplicaState>,
    tail: Mutex<Tail>,
    unapplied: Mutex<UnappliedChanges>,
    /// Serializes disk writes. Held for the whole of each write, even if the write's caller is
    /// cancelled.
    writing: Arc<tokio::sync::Mutex<()>>,
    writing_since: Mutex<Option<Instant>>,
    last_write: Mutex<Duration>,
    /// A lock that is held exclusively while Raft entries are truncated or purged, so that a reader
    /// does not mistake a removed entry for corruption.
    removing: RwLock<()>,
    /// The id of the last Raft entry that the stored snapshot includes. Watchers of this channel
    /// are also woken when the storage fails.
    snapshot: watch::Sender<Option<LogId>>,
    failure: OnceLock<io::Error>,
}

/// The in-memory state of the Raft log: its bounds, and a cache of its newest entries.
#[derive(Default)]
struct Tail {
    purged: Option<LogId>,
    last: Option<LogId>,
    /// The Raft entries below this index have been fsynced.
    synced_end: u64,
    /// A cache of the newest Raft entries, consecutive up to `last`. It includes all that are not
    /// fsynced yet.
    cached: VecDeque<Entry>,
    cached_bytes: usize,
}

impl Tail {
    /// Returns the cached entries from `index` on, or `None` if entry `index` is no longer in the
    /// cache.
    fn from(&self, index: u64) -> Option<impl Iterator<Item = &Entry>> {
        let skipped = index.checked_sub(self.last.next_index() - self.cached.len() as u64)?;
        Some(self.cached.range(self.cached.len().min(skipped as usize)..))
    }

    /// Drops cached entries below index `end` until at most `bytes` are left.
    fn evict(&mut self, end: u64, bytes: usize) {
        while self.cached_bytes > bytes
            && let Some(entry) = self.cached.pop_front_if(|entry| entry.log_id.index < end)
        {
            self.cached_bytes -= entry_bytes(&entry);
        }
    }
}

impl Storage {
    /// Opens and checks the replica's files. Also returns the object index from the stored
    /// snapshot. Blocks on the disk.
    pub(crate) fn open(
        dir: ReplicaDir,
        file_bytes: u64,
    ) -> io::Result<(Arc<Storage>, ObjectIndex)> {
        let state = dir.read_state()?;
        let index = ObjectIndex::from_snapshot(record::read_file(&*dir.disk, &dir.snapshot())?);
        let start = index.applied.next_index();
        let mut unapplied = UnappliedChanges::default();
        let visit = |entry: &Entry| unapplied.push(entry);
        let storage = Storage {
            files: LogFiles::open(Arc::clone(&dir.disk), &dir.raft(), start, file_bytes, visit)?,
            unapplied: Mutex::new(unapplied),
            dir,
            state: Mutex::new(state),
            tail: Mutex::new(Tail { purged: index.applied, ..Tail::default() }),
            writing: Arc::default(),
            writing_since: Mutex::default(),
            last_write: Mutex::default(),
            removing: RwLock::default(),
            snapshot: watch::Sender::new(index.applied),
            failure: OnceLock::new(),
        };
        storage.reload_tail()?;
        Ok((Arc::new(storage), index))
    }

    fn reload_tail(&self) -> io::Result<()> {
        let end = self.files.ranges().last().map_or(0, |last| last.end);
        let last = self.files.read(end.saturating_sub(1)..end, 0)?.pop().map(|entry| entry.log_id);
        let mut tail = self.tail.lock();
        let last = last.filter(|_| end > tail.purged.next_index()).or(tail.purged);
        *tail =
            Tail { purged: tail.purged, last, synced_end: last.next_index(), ..Tail::default() };
        Ok(())
    }

    /// Returns the replica's Raft node id.
    pub(crate) fn id(&self) -> u64 {
        self.state.lock().replica
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.state.lock().epoch
    }

    pub(crate) fn vote(&self) -> Vote {
        decode_vote(self.state.lock().vote).unwrap_or(Vote::new(0, 0))
    }

    pub(crate) fn last(&self) -> Option<LogId> {
        self.tail.lock().last
    }

    /// Returns the range of entry indexes in each log file.
    pub(crate) fn ranges(&self) -> Vec<Range<u64>> {
        self.files.ranges()
    }

    pub(crate) fn log_bytes(&self) -> u64 {
        self.files.bytes()
    }

    /// Sets the file size, in bytes, at which the Raft log starts a new file.
    pub(crate) fn set_file_bytes(&self, bytes: u64) {
        self.files.set_file_bytes(bytes);
    }

    pub(crate) fn snapshot_end(&self) -> u64 {
        self.snapshot.borrow().next_index()
    }

    /// Fails with the storage's first error, if it has had one or was closed.
    pub(crate) fn check(&self) -> io::Result<()> {
        self.failure
            .get()
            .map_or(Ok(()), |error| Err(io::Error::new(error.kind(), error.to_string())))
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.writing_since.lock().is_some_and(|since| since.elapsed() >= STALL_TIMEOUT)
    }

    /// Returns how long the last write to this replica's Raft files took.
    pub(crate) fn last_write(&self) -> Duration {
        *self.last_write.lock()
    }

    /// Returns the id of the last Raft entry that is known to be committed, including commits
    /// recorded before a restart.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.files.committed().max(*self.snapshot.borrow())
    }

    pub(crate) fn set_committed(&self, entry: Option<LogId>) {
        self.files.set_committed(entry);
    }

    pub(crate) fn on_applied(&self, applied: Option<LogId>) {
        self.unapplied.lock().remove_below(applied.next_index());
    }

    /// Returns whether this replica would have the data of every replicated object, once its
    /// remaining Raft entries are applied to the object index.
    pub(crate) fn has_all_content(
        &self,
        index: &ObjectIndex,
        has_blob: impl Fn(&Blob) -> bool,
    ) -> bool {
        let lacking = index.names_without_content(self.snapshot_end(), &has_blob);
        self.unapplied.lock().leave_all_content(index, lacking, has_blob)
    }

    /// Writes the last committed Raft entry's id to the file `synced`, so that it is known after a
    /// restart. Does nothing if the id is there already or another write is in progress.
    pub(crate) async fn mark_committed(self: &Arc<Self>) -> io::Result<()> {
        let Ok(writing) = Arc::clone(&self.writing).try_lock_owned() else { return Ok(()) };
        if self.files.is_commit_marked() {
            return Ok(());
        }
        self.run(move |storage| {
            let _writing = writing;
            storage.files.mark_committed()
        })
        .await
    }

    fn fail(&self, error: &io::Error) {
        self.failure.get_or_init(|| io::Error::new(error.kind(), error.to_string()));
        self.snapshot.send_modify(|_| {});
    }

    /// Closes the storage: makes all further writes fail, and waits for the write in progress.
    pub(crate) async fn close(&self) {
        self.fail(&io::Error::other("the replica is closed"));
        drop(self.writing.lock().await);
    }

    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Storage) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.check()?;
        let storage = Arc::clone(self);
        blocking(move || work(&storage).inspect_err(|error| storage.fail(error))).await
    }

    /// Takes the write lock, fsyncs the appended entries and then runs `work`. Does nothing if
    /// `is_done` returns true before or after waiting for the lock.
    async fn write(
        self: &Arc<Self>,
        is_done: impl Fn() -> bool,
        work: impl FnOnce(&Storage) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        if is_done() {
            return Ok(());
        }
        let writing = Arc::clone(&self.writing).lock_owned().await;
        if is_done() {
            return Ok(());
        }
        *self.writing_since.lock() = Some(Instant::now());
        self.run(move |storage| {
            let result = storage
                .flush()
                .and_then(|()| work(storage))
                .inspect_err(|error| storage.fail(error));
            if let Some(since) = storage.writing_since.lock().take() {
                *storage.last_write.lock() = since.elapsed();
            }
            drop(writing);
            result
        })
        .await
    }

    fn flush(&self) -> io::Result<()> {
        let tail = self.tail.lock();
        let entries: Vec<_> = tail.from(tail.synced_end).into_iter().flatten().cloned().collect();
        let end = tail.last.next_index();
        drop(tail);
        self.files.append(&entries)?;
        let mut tail = self.tail.lock();
        tail.synced_end = end;
        tail.evict(end, CACHE_BYTES);
        Ok(())
    }

    /// Appends entries in memory. They are durable after [`sync`](Self::sync).
    pub(crate) fn append(&self, entries: impl IntoIterator<Item = Entry>) {
        let mut tail = self.tail.lock();
        for entry in entries {
            if tail.cached.is_empty() {
                tail.synced_end = entry.log_id.index;
            }
            self.unapplied.lock().push(&entry);
            tail.last = Some(entry.log_id);
            tail.cached_bytes += entry_bytes(&entry);
            tail.cached.push_back(entry);
        }
    }

    /// Waits until the log is fsynced up to the entry `last`.
    pub(crate) async fn sync(self: &Arc<Self>, last: Option<LogId>) -> io::Result<()> {
        self.write(|| self.tail.lock().synced_end >= last.next_index(), |_| Ok(())).await
    }

    pub(crate) async fn save_state(self: &Arc<Self>, epoch: u64, vote: Vote) -> io::Result<()> {
        let state = ReplicaState { epoch, vote: Some(encode_vote(vote)), ..*self.state.lock() };
        self.write(
            || false,
            move |storage| storage.dir.write_state(&state).map(|()| *storage.state.lock() = state),
        )
        .await
    }

    /// Reads entries from the start of `range`, up to about `bytes_max` bytes. Returns none if the
    /// log lacks the first entry.
    pub(crate) async fn read(
        self: &Arc<Self>,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<Entry>> {
        let mut bytes = 0;
        let cached = self.tail.lock().from(range.start).map(|entries| {
            let within = entries.take_while(|entry| {
                bytes += entry_bytes(entry);
                entry.log_id.index < range.end
                    && (bytes <= bytes_max || entry.log_id.index == range.start)
            });
            within.cloned().collect()
        });
        match cached {
            Some(entries) => Ok(entries),
            None => self.read_from_disk(range, bytes_max).await,
        }
    }

    pub(crate) async fn read_from_disk(
        self: &Arc<Self>,
        range: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<Entry>> {
        self.run(move |storage| {
            let _not_removing = storage.removing.read();
            if range.is_empty() { Ok(Vec::new()) } else { storage.files.read(range, bytes_max) }
        })
        .await
    }

    async fn truncate(self: &Arc<Self>, from: u64) -> io::Result<()> {
        let truncate = move |storage: &Storage| {
            let _removing = storage.removing.write();
            storage.unapplied.lock().truncate(from);
            storage.files.truncate(from).and_then(|()| storage.reload_tail())
        };
        self.write(|| self.last().next_index() <= from, truncate).await
    }

    async fn purge(self: &Arc<Self>, last: LogId) -> io::Result<()> {
        // openraft purges without waiting for a received snapshot to be stored.
        let is_covered =
            |stored: &Option<LogId>| *stored >= Some(last) || self.failure.get().is_some();
        let _ = self.snapshot.subscribe().wait_for(is_covered).await;
        let purge = move |storage: &Storage| {
            let _removing = storage.removing.write();
            let mut tail = storage.tail.lock();
            tail.evict(last.index + 1, 0);
            tail.purged = Some(last);
            if tail.synced_end <= last.index + 1 {
                tail.last = Some(last);
                tail.synced_end = last.index + 1;
            }
            drop(tail);
            storage.files.purge(last.index + 1)
        };
        self.write(|| false, purge).await
    }

    /// Removes the purged entries that share a log file with later ones.
    pub(crate) async fn erase_purged(self: &Arc<Self>) -> io::Result<()> {
        let end = |storage: &Storage| storage.tail.lock().purged.next_index();
        let is_done = || self.ranges().first().is_none_or(|file| file.start >= end(self));
        let trim = move |storage: &Storage| {
            // A full disk must not stop the replica. The next call tries again.
            let copied = storage.files.copy_suffix(end(storage)).unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot rewrite a Raft log file of a replica");
                None
            });
            let _removing = storage.removing.write();
            copied.map_or(Ok(()), |suffix| storage.files.replace_first(suffix))
        };
        self.write(is_done, trim).await
    }

    /// Removes from the stored snapshot the content of the objects that `index` no longer has.
    pub(crate) async fn erase_from_snapshot(
        self: &Arc<Self>,
        index: Arc<RwLock<ObjectIndex>>,
    ) -> io::Result<()> {
        let erase = move |storage: &Storage| {
            let ReplicaDir { disk, .. } = &storage.dir;
            let path = storage.dir.snapshot();
            let mut snapshot = record::read_file(&**disk, &path)?;
            if !index.read().erase_deleted(&mut snapshot) {
                return Ok(());
            }
            // The entries that delete those objects must be on this disk first.
            storage.flush()?;
            record::replace_file(&**disk, &path, &record::encode(&snapshot))
        };
        self.write(|| false, erase).await
    }

    pub(crate) async fn read_snapshot(self: &Arc<Self>) -> io::Result<ObjectIndex> {
        self.run(|Storage { dir, .. }| {
            record::read_file(&*dir.disk, &dir.snapshot()).map(ObjectIndex::from_snapshot)
        })
        .await
    }

    /// Stores an encoded snapshot up to the entry `last`, unless a later one is stored.
    pub(crate) async fn save_snapshot(
        self: &Arc<Self>,
        last: Option<LogId>,
        bytes: Vec<u8>,
    ) -> io::Result<()> {
        let save = move |Storage { dir, snapshot, .. }: &Storage| {
            record::replace_file(&*dir.disk, &dir.snapshot(), &bytes)
                .map(|()| _ = snapshot.send_replace(last))
        };
        self.write(|| *self.snapshot.borrow() >= last, save).await
    }

    /// Verifies the checksums of the replica's metadata files (`snapshot`, `state` and `synced`),
    /// but not those of the Raft log entries.
    pub(crate) async fn verify_metadata(self: &Arc<Self>) -> io::Result<()> {
        self.read_snapshot().await?;
        self.write(
            || false,
            |storage| storage.dir.read_state().and_then(|_| storage.files.verify_marker()),
        )
        .await
    }
}
