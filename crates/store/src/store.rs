//! [`Store`], the handle that owns a log directory, its threads and its topics.

use crate::compact::Compactor;
use crate::compact::expiry::Expirer;
use crate::compact::snapshot::LogSnapshotter;
use crate::compact::{checkpoint, flush};
use crate::disk::{Disk, OsDisk};
use crate::error::{AppendError, CloseError, MaintenanceError, OpenError};
use crate::journal::space::ensure_reserve_file;
use crate::journal::writer::Writer;
use crate::options::tuning::Tuning;
use crate::options::{RecoveryProgress, StoreOptions, StoreStats};
use crate::read::{READERS, Readers};
use crate::recover::lock::DirLock;
use crate::recover::{RecoveredLog, recover};
use crate::shared::{SharedLog, WritePurpose, WriterCommand};
use crate::ship::WalReader;
use crate::store::topic_log::TopicLog;
use crate::topic::{Topic, TopicState};
use danube_core::{Epoch, Offset, TopicId};
use parking_lot::Mutex;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

mod adoption;
mod branch;
pub(crate) mod erasure;
mod health;
mod init;
pub(crate) mod topic_log;

use init::init_shared;

/// How long closing the log waits for a running check for expired messages.
const EXPIRER_WAIT: Duration = Duration::from_millis(500);

/// An open log, which stores the messages of all topics in one directory. Dropping it closes the
/// log.
pub struct Store {
    end_at_open: u64,
    shared: Arc<SharedLog>,
    compactor: Arc<Mutex<Compactor>>,
    expirer: Arc<Mutex<Expirer>>,
    running: Mutex<Option<LogThreads>>,
}

/// The threads and lock of an open log, in the order in which `close` releases them.
struct LogThreads {
    compactor: Option<JoinHandle<()>>,
    expirer: Option<JoinHandle<()>>,
    writer: JoinHandle<Result<(), CloseError>>,
    readers: Vec<JoinHandle<()>>,
    lock: DirLock,
}

impl Store {
    /// Opens the log in `options.dir`, creating the directory if necessary. Locks it, loads the
    /// last checkpoint and replays the journal, calling `progress` after each file. Damage stops
    /// only the topics that it may affect (see [`TopicLog::damage`]). The first journal file is
    /// created by the first append.
    ///
    /// # Errors
    /// Returns [`OpenError`] if the directory is in use or inaccessible, has another format, or
    /// lacks a required checkpoint.
    pub fn open(
        options: StoreOptions,
        progress: &mut dyn FnMut(RecoveryProgress),
    ) -> Result<Store, OpenError> {
        Store::open_on(Arc::new(OsDisk), options, progress)
    }

    /// Opens the log like [`open`](Self::open), on the given `disk`.
    ///
    /// # Errors
    /// See [`open`](Self::open).
    pub fn open_on(
        disk: Arc<dyn Disk>,
        options: StoreOptions,
        progress: &mut dyn FnMut(RecoveryProgress),
    ) -> Result<Store, OpenError> {
        let dir = options.dir.clone();
        disk.make_dir(&dir).map_err(|error| OpenError::io("create", &dir, &error))?;
        let lock = DirLock::take(&*disk, &dir)?;
        let mut recovered = recover(&*disk, &dir, progress)?;
        // A killed process may have left data only in the page cache. Make it durable before
        // consumers can see it.
        for unsynced in std::mem::take(&mut recovered.unsynced_files) {
            unsynced.make_durable(&*disk, &dir)?;
        }
        disk.sync_dir(&dir).map_err(|error| OpenError::io("sync", &dir, &error))?;
        sync_parent(&*disk, &dir)?;
        let sealed = std::mem::take(&mut recovered.sealed);
        let next_sequence = recovered.next_sequence;
        let RecoveredLog { tip, needs_checkpoint, .. } = recovered;
        let shared = Arc::new(init_shared(disk, options, recovered));
        if shared.options.keeps_drain_space {
            shared.adopt_drain_reserve();
        }
        ensure_reserve_file(&shared);
        checkpoint::keep_reserve(&*shared.disk, &dir, 0);
        let writer = Writer::new(Arc::clone(&shared), next_sequence, tip);
        let readers = Arc::new(Readers::new(Arc::clone(&shared)));
        let compactor = Arc::new(Mutex::new(Compactor::new(Arc::clone(&shared), sealed)));
        let expirer = Arc::new(Mutex::new(Expirer::new(Arc::clone(&shared))));
        let running = start(&shared, writer, &readers, &compactor, &expirer, lock);
        let running = running.map_err(|error| {
            shared.wake.close();
            shared.commands.close();
            shared.reads.close();
            OpenError::io("start threads for", &dir, &error)
        })?;
        let running = Mutex::new(Some(running));
        let store = Store { end_at_open: tip.lsn, shared, compactor, expirer, running };
        if needs_checkpoint {
            let stored = store.compactor.lock().checkpoint();
            stored.map_err(|error| {
                OpenError::io("write the checkpoint into", &dir, &io::Error::other(error))
            })?;
        }
        Ok(store)
    }

    /// Runs all due maintenance and blocks until it is done: sealing, retention, compaction,
    /// checkpointing and file deletion. With [`StoreOptions::background`] this happens
    /// automatically.
    ///
    /// # Errors
    /// Returns [`MaintenanceError`] if a disk operation fails. A later pass retries the work.
    pub fn run_maintenance(&self) -> Result<(), MaintenanceError> {
        self.compactor.lock().run_pass()
    }

    /// Blocks until the writer has processed every queued command and is idle. For tests that need
    /// a deterministic order of events.
    pub fn wait_idle(&self) {
        self.shared.commands.wait_idle();
    }

    /// Tells the log which topics exist in the catalog; call it after opening. A topic that has no
    /// data in the log may have lost all of it. After a power loss, such a topic resumes above any
    /// offset that it could have acknowledged. After corruption whose topics are unknown, it is
    /// marked as damaged.
    pub fn register_topics(&self, topics: impl IntoIterator<Item = TopicId>) {
        let losses = &self.shared.losses;
        if !losses.may_include_whole_topics() {
            return;
        }
        let mut table = self.shared.topics.write();
        for id in topics {
            table.entry(id).or_insert_with(|| {
                let state = losses.state_of_missing_topic(id);
                self.shared
                    .counters
                    .topics_damaged
                    .fetch_add(state.damage.is_some().into(), Relaxed);
                Arc::new(Topic::new(id, state))
            });
        }
        drop(table);
        self.shared.has_registered.store(true, Release);
        self.shared.wake.notify();
    }

    /// Sets the minimum offset for new messages of each topic, so that offsets of an earlier log
    /// are not reused. Call it after opening.
    pub fn set_min_offsets(&self, topics: impl IntoIterator<Item = (TopicId, Offset)>) {
        let mut table = self.shared.topics.write();
        for (id, first) in topics {
            let fresh = || Arc::new(Topic::new(id, TopicState::default()));
            let mut state = table.entry(id).or_insert_with(fresh).state.lock();
            state.offset_min = state.offset_min.max(first.0);
        }
    }

    /// Returns the location of journal damage that may have lost acks of topics that are still
    /// usable, if there is any. The affected messages will be redelivered.
    pub fn lost_progress(&self) -> Option<String> {
        self.shared.losses.lost_progress_location()
    }

    /// Returns a handle to topic `id` at `epoch`, and fences writes through handles with a lower
    /// epoch. An unknown topic starts empty.
    pub fn topic(&self, id: TopicId, epoch: Epoch) -> TopicLog {
        let existing = self.shared.topics.read().get(&id).cloned();
        let topic = existing.unwrap_or_else(|| {
            let fresh = || Arc::new(Topic::new(id, TopicState::default()));
            Arc::clone(self.shared.topics.write().entry(id).or_insert_with(fresh))
        });
        let mut state = topic.state.lock();
        state.epoch = state.epoch.max(epoch.0);
        drop(state);
        TopicLog {
            shared: Arc::clone(&self.shared),
            topic,
            epoch,
            sink: None,
            purpose: WritePurpose::Publish,
        }
    }

    /// Returns whether the log has data of topic `id` and the topic has not been deleted.
    pub fn has_topic(&self, id: TopicId) -> bool {
        self.shared.topics.read().get(&id).is_some_and(|topic| topic.state.lock().recorded)
    }

    /// Deletes a topic: its handles return errors, and maintenance reclaims its messages. Does
    /// nothing for an unknown topic.
    pub fn delete_topic(&self, id: TopicId) {
        let Some(topic) = self.shared.topics.write().remove(&id) else { return };
        self.shared.release(&topic);
        // A topic without data needs a tombstone too, because its first write may be under way. If
        // the log is closed, none is written; the next start consults the catalog.
        let _ = self.shared.commands.push_always(WriterCommand::DeleteTopic(topic));
        self.shared.wake.notify();
    }

    /// Deletes every topic for which `exists` returns false, and logs the damage of the remaining
    /// ones. Call it after opening, because a crash may have interrupted a topic's deletion.
    pub fn retain(&self, exists: &dyn Fn(TopicId) -> bool) {
        if let Some(location) = self.lost_progress() {
            tracing::warn!(
                location,
                "frames are missing from the journal; acknowledged messages of any topic may \
                 be redelivered"
            );
        }
        self.shared.topics.write().retain(|id, topic| {
            let exists = exists(*id);
            if !exists {
                self.shared.release(topic);
            } else if let Some(damage) = &topic.state.lock().damage {
                tracing::error!(%damage, "damage found in the journal");
            }
            exists
        });
        // Request a checkpoint soon, because the journal has no tombstones for the topics that were
        // just dropped.
        self.shared.tuned.needs_pass.store(true, Relaxed);
        self.shared.wake.notify();
    }

    /// Starts reading the journal for upload to the object store. Journal files stay unsealed until
    /// they are [uploaded](WalReader::mark_uploaded) or the reader is dropped.
    pub fn wal_reader(&self) -> WalReader {
        WalReader::new(Arc::clone(&self.shared))
    }

    /// Starts reading the journal for upload to the remote write buffer, at log sequence number
    /// `from` or the oldest available frame. This reader does not delay the sealing of journal
    /// files.
    pub fn buffer_wal_reader(&self, from: u64) -> WalReader {
        WalReader::for_write_buffer(Arc::clone(&self.shared), from)
    }

    /// Calls `done` once everything written so far can be restored from the object store.
    pub fn when_uploaded(&self, done: impl FnOnce(Result<(), AppendError>) + Send + 'static) {
        match self.shared.durability.written_lsn().checked_sub(1) {
            Some(last) => self.shared.deferred_acks.object_store.push(last, done),
            None => done(Ok(())),
        }
    }

    /// Returns the bytes written to the journal since the log was opened.
    pub fn bytes_journaled(&self) -> u64 {
        self.shared.counters.bytes.load(Relaxed)
    }

    /// Returns a handle for taking snapshots of the checkpoint and sealed segments, for upload.
    pub fn snapshotter(&self) -> LogSnapshotter {
        LogSnapshotter(Arc::clone(&self.compactor))
    }

    /// Returns the log sequence number after the last frame that recovery found.
    pub fn end_at_open(&self) -> u64 {
        self.end_at_open
    }

    /// Returns whether a power loss may have erased unsynced frames at the end of the journal.
    pub fn may_lack_tail(&self) -> bool {
        self.shared.losses.tail_lost
    }

    /// Returns the log sequence number below which all frames are fsynced, without causing an
    /// fsync. After a crash or power loss, [`end_at_open`](Self::end_at_open) is at least this.
    pub fn durable_end(&self) -> u64 {
        self.shared.durability.durable_lsn()
    }

    /// Syncs everything written so far and returns the next log sequence number.
    ///
    /// # Errors
    /// Returns [`MaintenanceError`] if the sync fails.
    pub fn sync(&self) -> Result<u64, MaintenanceError> {
        flush(&self.shared)
    }

    /// Applies new run-time settings.
    pub fn tune(&self, tuning: Tuning) {
        let erase_after_ms = self.erase_after_ms();
        self.shared.tuned.set(&self.shared.options, tuning);
        if tuning.erase_after_ms != erase_after_ms {
            self.shared.has_new_policy.store(true, Release);
            self.shared.wake_expiry.notify();
        }
        self.shared.wake.notify();
    }

    /// Lets the log keep large subscription progress in separate files, and export it in blocks.
    /// Until this is called, only progress that is already stored that way uses these formats.
    pub fn allow_progress_files(&self) {
        self.shared.tuned.allows_progress_files.store(true, Relaxed);
    }

    /// Begins no more compactions until the log is opened again, unless space is short. For a
    /// broker that is stopping, whose topics are about to leave.
    pub fn postpone_compaction(&self) {
        self.shared.tuned.postpones_compaction.store(true, Relaxed);
    }

    /// Asks the writer to start a new journal file, unless the current one is empty.
    pub fn rotate(&self) {
        drop(self.shared.commands.push_always(WriterCommand::Roll));
    }

    /// Returns the log's current statistics.
    pub fn stats(&self) -> StoreStats {
        let SharedLog { topics, commands, files, counters, .. } = &*self.shared;
        let (queued, queued_bytes) = commands.load();
        let topics = topics.read().len() as u64;
        StoreStats {
            topics,
            topics_damaged: counters.topics_damaged.load(Relaxed),
            files: files.count() as u64 + counters.pending_compaction.load(Relaxed),
            segments: counters.segments.load(Relaxed),
            segment_bytes: counters.segment_bytes.load(Relaxed),
            checkpoint: counters.checkpoint.load(Relaxed),
            maintenance_failures: counters.maintenance_failures.load(Relaxed),
            frames: counters.frames.load(Relaxed),
            bytes: counters.bytes.load(Relaxed),
            groups: counters.groups.load(Relaxed),
            syncs: counters.syncs.load(Relaxed),
            failures: counters.failures.load(Relaxed),
            refused: counters.refused.load(Relaxed),
            queued: queued as u64,
            queued_bytes: queued_bytes as u64,
            cache_bytes: counters.cache_bytes.load(Relaxed),
            reads_cached: counters.reads_cached.load(Relaxed),
            reads_disk: counters.reads_disk.load(Relaxed),
            rotations: counters.files_created.load(Relaxed).saturating_sub(1),
            files_sealed: counters.files_sealed.load(Relaxed),
            files_compacted: counters.files_compacted.load(Relaxed),
            files_removed: counters.files_removed.load(Relaxed),
            flushes: counters.flushes.load(),
        }
    }

    /// Closes the log: rejects new requests, completes queued ones, syncs the journal and releases
    /// the directory lock. Afterwards topic handles return errors. Idempotent.
    ///
    /// # Errors
    /// Returns [`CloseError`] if the final sync failed.
    pub fn close(&self) -> Result<(), CloseError> {
        let running = self.running.lock().take();
        let Some(LogThreads { compactor, expirer, writer, readers, lock }) = running else {
            return Ok(());
        };
        self.shared.wake.close();
        self.shared.wake_expiry.close();
        // A check for expired messages may be waiting for remote storage. It can be left behind,
        // because it writes only through the queue that is closed below.
        let expirer = expirer.filter(|_| self.expirer.try_lock_for(EXPIRER_WAIT).is_some());
        for thread in [compactor, expirer].into_iter().flatten() {
            if thread.join().is_err() {
                tracing::error!("a maintenance thread of the log panicked");
            }
        }
        self.shared.commands.close();
        self.shared.reads.close();
        self.shared.deferred_acks.close();
        let written = writer.join().unwrap_or_else(|_| {
            let path = self.shared.options.dir.clone();
            let error = "the writer panicked".to_owned();
            Err(CloseError { path, error })
        });
        for reader in readers {
            if reader.join().is_err() {
                tracing::error!("a reader thread of the log panicked");
            }
        }
        drop(lock);
        written
    }
}

/// Makes the name of `dir` durable. A power loss could otherwise take a new directory with all its
/// files.
fn sync_parent(disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
    use io::ErrorKind::{InvalidInput, PermissionDenied};
    let Some(parent) = dir.parent() else { return Ok(()) };
    let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
    match disk.sync_dir(parent) {
        // The parent of a mount point may be unreadable, or on a file system that cannot sync.
        Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput) => Ok(()),
        synced => synced.map_err(|error| OpenError::io("sync", parent, &error)),
    }
}

fn start(
    shared: &Arc<SharedLog>,
    writer: Writer,
    readers: &Arc<Readers>,
    compactor: &Arc<Mutex<Compactor>>,
    expirer: &Arc<Mutex<Expirer>>,
    lock: DirLock,
) -> io::Result<LogThreads> {
    let writer = Builder::new().name("journal-writer".into()).spawn(|| writer.run())?;
    let cached_files = Arc::clone(readers);
    let readers = (0..READERS).map(|_| {
        let readers = Arc::clone(readers);
        Builder::new().name("log-reader".into()).spawn(move || readers.run())
    });
    let readers = readers.collect::<io::Result<_>>()?;
    let compactor = Arc::clone(compactor);
    let common = Arc::clone(shared);
    let maintain = move || {
        while common.wake.wait(Compactor::poll_interval(&common)) {
            cached_files.close_idle();
            if let Err(error) = compactor.lock().run_round() {
                tracing::warn!(%error, "log maintenance failed; will retry");
            }
        }
    };
    let expirer = Arc::clone(expirer);
    let common = Arc::clone(shared);
    let expire = move || {
        while common.wake_expiry.wait(Expirer::interval(&common)) {
            expirer.lock().check();
        }
    };
    let background = shared.options.background;
    let compactor = background.then(|| Builder::new().name("log-compactor".into()).spawn(maintain));
    let compactor = compactor.transpose()?;
    let expirer = background.then(|| Builder::new().name("log-expiry".into()).spawn(expire));
    Ok(LogThreads { compactor, expirer: expirer.transpose()?, writer, readers, lock })
}

impl Drop for Store {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::error!(%error, "failed to close the log cleanly");
        }
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("dir", &self.shared.options.dir).finish_non_exhaustive()
    }
}
