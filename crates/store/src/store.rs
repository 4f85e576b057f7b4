//! The store: a directory, its lock, its threads and its topics.

use crate::compact::Compactor;
use crate::compact::base::{BaseFile, Bases};
use crate::compact::{checkpoint, flush};
use crate::disk::{Disk, OsDisk};
use crate::error::{AppendError, CloseError, Damage, OpenError, TendError};
use crate::journal::room::keep_reserve;
use crate::journal::writer::Writer;
use crate::options::tuning::Tuning;
use crate::options::{RecoveryProgress, StoreOptions, StoreStats};
use crate::read::{READERS, Readers};
use crate::recover::lock::DirLock;
use crate::recover::recover;
use crate::shared::{Command, Shared};
use crate::ship::Cutter;
use crate::store::topic_log::TopicLog;
use crate::topic::{Topic, TopicState};
use danube_core::{Epoch, Offset, TopicId};
use parking_lot::Mutex;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::thread::{Builder, JoinHandle};

mod branch;
mod health;
mod share;
pub(crate) mod topic_log;

use share::share;

/// The log of one data directory. Dropping it closes it.
pub struct Store {
    shared: Arc<Shared>,
    compactor: Arc<Mutex<Compactor>>,
    running: Mutex<Option<Running>>,
}

/// What closing ends, in this order.
struct Running {
    compactor: Option<JoinHandle<()>>,
    writer: JoinHandle<Result<(), CloseError>>,
    readers: Vec<JoinHandle<()>>,
    lock: DirLock,
}

impl Store {
    /// Opens the log in `options.dir`, made if absent: takes its lock, reads the last checkpoint
    /// and the journal after it. `progress` hears of each file that has been read. Damage stops
    /// the topics it may have hit (see [`TopicLog::damage`]) and nothing else. No journal file is
    /// made before the first append.
    ///
    /// # Errors
    /// [`OpenError`]: the directory is in use, cannot be read or written, holds another format,
    /// or lacks the checkpoint that its journal builds upon.
    pub fn open(
        options: StoreOptions,
        progress: &mut dyn FnMut(RecoveryProgress),
    ) -> Result<Store, OpenError> {
        Store::open_on(Arc::new(OsDisk), options, progress)
    }

    /// As [`open`](Self::open), with the log's files on `disk`.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn open_on(
        disk: Arc<dyn Disk>,
        options: StoreOptions,
        progress: &mut dyn FnMut(RecoveryProgress),
    ) -> Result<Store, OpenError> {
        let dir = options.dir.clone();
        disk.make_dir(&dir).map_err(|error| OpenError::io("make", &dir, &error))?;
        let lock = DirLock::take(&*disk, &dir)?;
        let mut found = recover(&*disk, &dir, progress)?;
        // A killed process may have left bytes that only the kernel has. Once they are read and
        // acted upon, they must not be lost to a later power cut.
        for unsecured in std::mem::take(&mut found.unsecured) {
            unsecured.secure(&*disk, &dir)?;
        }
        disk.sync_dir(&dir).map_err(|error| OpenError::io("sync", &dir, &error))?;
        let sealed = std::mem::take(&mut found.sealed);
        let (next_sequence, tip) = (found.next_sequence, found.tip);
        let shared = Arc::new(share(disk, options, found));
        keep_reserve(&shared);
        checkpoint::keep_reserve(&*shared.disk, &dir, 0);
        let writer = Writer::new(Arc::clone(&shared), next_sequence, tip);
        let readers = Arc::new(Readers::new(Arc::clone(&shared)));
        let compactor = Arc::new(Mutex::new(Compactor::new(Arc::clone(&shared), sealed)));
        let running = start(&shared, writer, &readers, &compactor, lock);
        let running = running.map_err(|error| {
            shared.commands.close();
            shared.reads.close();
            OpenError::io("start threads for", &dir, &error)
        })?;
        Ok(Store { shared, compactor, running: Mutex::new(Some(running)) })
    }

    /// Does all background work that is due, and returns when it is done: full journal files are
    /// sealed, retention takes what is old, what stays is compacted, a checkpoint is written, files are
    /// given back. With [`StoreOptions::background`] this happens by itself.
    ///
    /// # Errors
    /// [`TendError`]: the disk refused. What was not finished is done by a later pass.
    pub fn tend(&self) -> Result<(), TendError> {
        self.compactor.lock().pass()
    }

    /// Seals the journal files that are full, as all are right after opening, so that another log can [inherit](Self::inherit) them.
    ///
    /// # Errors
    /// [`TendError`]: the disk refused.
    pub fn seal(&self) -> Result<(), TendError> {
        self.compactor.lock().seal_all()
    }

    /// Waits until the writer has nothing to do: everything sent before is written and answered,
    /// and what follows from that is done too. For tests that want a fixed order of events.
    pub fn settle(&self) {
        self.shared.commands.wait_idle();
    }

    /// Tells which topics the catalog has, after opening. Those that the log has nothing of go on
    /// above every offset that they can have promised where a power loss may have taken them, and
    /// are stopped where damage may have.
    pub fn adopt(&self, topics: impl IntoIterator<Item = TopicId>) {
        let Shared { tail_lost, unknown, .. } = &*self.shared;
        if !*tail_lost && unknown.is_none() {
            return;
        }
        let mut known = self.shared.topics.write();
        for id in topics {
            let damage = unknown.as_ref().map(|damage| Damage { topic: id, ..damage.clone() });
            known.entry(id).or_insert_with(|| {
                let (tail_lost, recorded) = (*tail_lost, damage.is_some());
                let state = TopicState { tail_lost, damage, recorded, ..TopicState::default() };
                Arc::new(Topic::new(id, state))
            });
        }
    }

    /// Tells below which offset no new message of a topic may be, because an earlier log had those. To
    /// be called after opening.
    pub fn begin_at(&self, topics: impl IntoIterator<Item = (TopicId, Offset)>) {
        let mut known = self.shared.topics.write();
        for (id, first) in topics {
            let fresh = || Arc::new(Topic::new(id, TopicState::default()));
            let mut state = known.entry(id).or_insert_with(fresh).state.lock();
            state.offset_min = state.offset_min.max(first.0);
        }
    }

    /// Where frames are missing that may have had progress of topics that are not stopped, if there
    /// is such a place: messages that were finished come again.
    pub fn lost_progress(&self) -> Option<String> {
        let place =
            |damage: &Damage| format!("byte {} of {}", damage.position, damage.file.display());
        self.shared.lost_progress.as_ref().map(place)
    }

    /// The log of `topic` in its life `epoch`. Appends through handles of a lower epoch are
    /// refused from now on. A topic that the log has nothing of is empty.
    pub fn topic(&self, id: TopicId, epoch: Epoch) -> TopicLog {
        let known = self.shared.topics.read().get(&id).cloned();
        let topic = known.unwrap_or_else(|| {
            let fresh = || Arc::new(Topic::new(id, TopicState::default()));
            Arc::clone(self.shared.topics.write().entry(id).or_insert_with(fresh))
        });
        let mut state = topic.state.lock();
        state.epoch = state.epoch.max(epoch.0);
        drop(state);
        TopicLog { shared: Arc::clone(&self.shared), topic, epoch }
    }

    /// Whether anything was written of a topic, and is not forgotten.
    pub fn has(&self, id: TopicId) -> bool {
        self.shared.topics.read().get(&id).is_some_and(|topic| topic.state.lock().recorded)
    }

    /// Ends a topic that was deleted: its handles answer with errors, and its messages go with the files
    /// that have them. An unknown topic is no error.
    pub fn forget_topic(&self, id: TopicId) {
        let Some(topic) = self.shared.topics.write().remove(&id) else { return };
        if self.shared.release(&topic) {
            // A closed store says nothing more in its journal; the next start asks the catalog.
            let _ = self.shared.commands.push_always(Command::Forget(topic));
            self.shared.wake.set();
        }
    }

    /// Keeps only the topics that `lives` says still exist. To be called after opening, when the
    /// catalog is known: a topic may have been deleted just before a crash. Logs what damage has
    /// stopped of the rest.
    pub fn retain(&self, lives: &dyn Fn(TopicId) -> bool) {
        if let Some(place) = self.lost_progress() {
            tracing::warn!(
                place,
                "frames are missing in the journal; what any topic's subscriptions had finished may come again"
            );
        }
        self.shared.topics.write().retain(|id, topic| {
            let lives = lives(*id);
            if !lives {
                self.shared.release(topic);
            } else if let Some(damage) = &topic.state.lock().damage {
                tracing::error!(%damage, "damage found in the journal");
            }
            lives
        });
        self.shared.wake.set();
    }

    /// Begins to cut the journal for another machine. From now on journal files stay until what they have is
    /// [shipped](Cutter::shipped), or the answer is dropped.
    pub fn cutter(&self) -> Cutter {
        Cutter::new(Arc::clone(&self.shared))
    }

    /// Begins to cut the journal for a write buffer: from the frame of this log sequence number on, or the oldest that
    /// there is. Nothing stays for that.
    pub fn buffer_cutter(&self, from: u64) -> Cutter {
        Cutter::buffering(Arc::clone(&self.shared), from)
    }

    /// Answers once everything that was written so far can be restored from the shared store, as a write of a topic with
    /// persistence `tier` is answered.
    pub fn when_shipped(&self, done: impl FnOnce(Result<(), AppendError>) + Send + 'static) {
        match self.shared.settled.load(Acquire).checked_sub(1) {
            Some(last) => self.shared.waits.store.push(last, Box::new(done)),
            None => done(Ok(())),
        }
    }

    /// Bytes that were written to the journal since it was opened.
    pub fn bytes_journaled(&self) -> u64 {
        self.shared.counters.bytes.load(Relaxed)
    }

    /// Takes what this log has beside its journal, for another machine.
    pub fn bases(&self) -> Bases {
        Bases(Arc::clone(&self.compactor))
    }

    /// Has topics that are empty here begin with the sealed files that they have in `former`; each is given as it is there, and
    /// here. `bring` is given the files in the same way, and puts each at its path here, durably. What follows on them is to
    /// be [copied](TopicLog::copy).
    ///
    /// # Errors
    /// [`TendError`]: a disk refused, or `bring` did. The topics are to be begun anew then.
    pub fn inherit(
        &self,
        former: &Store,
        topics: &[(TopicLog, TopicLog)],
        bring: impl FnOnce(&[(BaseFile, BaseFile)]) -> io::Result<()>,
    ) -> Result<(), TendError> {
        let topics: Vec<_> = topics.iter().map(|(from, to)| (&*from.topic, &*to.topic)).collect();
        self.compactor.lock().inherit(&former.compactor.lock(), &topics, bring)
    }

    /// Makes everything durable that was written so far; the log sequence number of the next frame.
    ///
    /// # Errors
    /// [`TendError`]: the disk refused.
    pub fn sync(&self) -> Result<u64, TendError> {
        flush(&self.shared)
    }

    /// Has these hold from now on.
    pub fn tune(&self, tuning: Tuning) {
        self.shared.tuned.set(&self.shared.options, tuning);
        self.shared.wake.set();
    }

    /// Has the journal go on in a new file, unless the present one is empty.
    pub fn rotate(&self) {
        drop(self.shared.commands.push_always(Command::Roll));
    }

    /// Counts and sizes.
    pub fn stats(&self) -> StoreStats {
        let Shared { topics, commands, files, counters, .. } = &*self.shared;
        let (queued, queued_bytes) = commands.load();
        let topics: Vec<Arc<Topic>> = topics.read().values().cloned().collect();
        let (mut damaged, mut segment_bytes) = (0, 0);
        for topic in &topics {
            let state = topic.state.lock();
            damaged += u64::from(state.damage.is_some());
            segment_bytes += state.extents.iter().map(|extent| extent.bytes).sum::<u64>();
        }
        StoreStats {
            topics: topics.len() as u64,
            topics_damaged: damaged,
            files: files.lock().len() as u64 + counters.waiting.load(Relaxed),
            segments: counters.segments.load(Relaxed),
            segment_bytes,
            checkpoint: counters.checkpoint.load(Relaxed),
            tend_failures: counters.tend_failures.load(Relaxed),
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
            rotations: counters.begun.load(Relaxed).saturating_sub(1),
            files_sealed: counters.files_sealed.load(Relaxed),
            files_compacted: counters.files_compacted.load(Relaxed),
            files_removed: counters.files_removed.load(Relaxed),
            flushes: counters.flushes.load(),
        }
    }

    /// Refuses new work, finishes what is waiting, makes it all durable and gives up the
    /// directory. Handles answer with errors from now on; closing again does nothing.
    ///
    /// # Errors
    /// [`CloseError`] when the last sync failed.
    pub fn close(&self) -> Result<(), CloseError> {
        let running = self.running.lock().take();
        let Some(Running { compactor, writer, readers, lock }) = running else { return Ok(()) };
        self.shared.wake.close();
        if compactor.is_some_and(|compactor| compactor.join().is_err()) {
            tracing::error!("the thread that compacts the log panicked");
        }
        self.shared.commands.close();
        self.shared.reads.close();
        self.shared.waits.close();
        let written = writer.join().unwrap_or_else(|_| {
            let (path, error) = (self.shared.options.dir.clone(), "the writer panicked".to_owned());
            Err(CloseError { path, error })
        });
        for reader in readers {
            if reader.join().is_err() {
                tracing::error!("a reader of the log panicked");
            }
        }
        drop(lock);
        written
    }
}

fn start(
    shared: &Arc<Shared>,
    writer: Writer,
    readers: &Arc<Readers>,
    compactor: &Arc<Mutex<Compactor>>,
    lock: DirLock,
) -> io::Result<Running> {
    let writer = Builder::new().name("journal-writer".into()).spawn(|| writer.run())?;
    let readers = (0..READERS).map(|_| {
        let readers = Arc::clone(readers);
        Builder::new().name("log-reader".into()).spawn(move || readers.run())
    });
    let readers = readers.collect::<io::Result<_>>()?;
    let (compactor, common) = (Arc::clone(compactor), Arc::clone(shared));
    let tend = move || {
        while common.wake.wait(Compactor::patience(&common)) {
            if let Err(error) = compactor.lock().round() {
                tracing::warn!(%error, "background work on the log stopped");
            }
        }
    };
    let background = shared.options.background;
    let compactor = background.then(|| Builder::new().name("log-compactor".into()).spawn(tend));
    Ok(Running { compactor: compactor.transpose()?, writer, readers, lock })
}

impl Drop for Store {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::error!(%error, "closed the journal");
        }
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("dir", &self.shared.options.dir).finish_non_exhaustive()
    }
}
