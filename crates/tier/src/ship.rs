//! Uploads the journal to the object store as a sequence of numbered objects, each created once.
//!
//! This module does the I/O; a state machine in `danube-core` decides which objects are committed
//! and when the log is fenced. Remote checkpoints are uploaded periodically, and a restore replays
//! the objects after the newest one.
//!
//! Invariant: the journal releases only data that is in the object store, and a write reported as
//! durable can be restored from there.

use crate::away::AwayDisk;
use crate::away::room::{LocalRetention, StoredFile};
use crate::base::{self, Stored};
use crate::cost::Costs;
use crate::inherit::States;
use crate::objects::{Kind, PAUSE, create, entry, log, look, random, seal_up};
use crate::pack::Packer;
use crate::place::Store;
use crate::progress::{Beside, Shipped};
use danube_core::shipping::{Ask, Created, End, Object, Shipper, WriteId};
use danube_store::{Base, Bases, Cut, Cutter, TendError};
use futures::future::BoxFuture;
use object_store::PutPayload;
use object_store::path::Path;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Size limit of one uploaded WAL chunk.
const OBJECT_LEN: usize = 4 << 20;
/// How often new journal data is uploaded when no producer waits for it.
const INTERVAL: Duration = Duration::from_secs(1);
/// Shorter upload interval, used under heavy load and when a producer waits while other uploads are
/// in flight.
const HASTE: Duration = Duration::from_millis(100);
/// Uploaded bytes after which a new remote checkpoint is taken.
const STATE_BYTES: u64 = 256 << 20;
/// Age at which the newest remote checkpoint is replaced, however little was written.
const STATE_AGE: Duration = Duration::from_hours(1);
/// Bytes beyond one journal file that may follow the newest remote checkpoint before writers get
/// backpressure. This bounds failover time: a successor replays 100 MB in about 0.4 s.
const TAIL_BYTES_OVER: u64 = 32 << 20;
/// Hourly checkpoints to upload after the last write. Garbage collection measures age against the
/// newest checkpoint, so an idle log needs them to expire old objects.
const IDLE_STATES: u8 = 2;
/// Minimum time between garbage collection runs. Each run reads all remote checkpoints of the last
/// hour.
const CLEAN_PAUSE: Duration = Duration::from_mins(10);

/// Why the uploader has stopped.
#[derive(Debug, thiserror::Error)]
pub enum ShipError {
    #[error("log `{0}` was fenced by another broker; uploads have stopped")]
    Fenced(Path),
    #[error(
        "object `{0}` already exists and was not written by this broker; either two brokers \
         write to the same log or the object store is faulty"
    )]
    Foreign(Path),
    #[error("failed to read the journal for upload: {0}")]
    Journal(#[from] TendError),
}

/// Response to an object store request, with the number of the object concerned.
enum Said {
    Created(u64, Created),
    Found(u64, Option<Object>),
}

/// A completed step of taking a remote checkpoint.
enum Work {
    /// The local checkpoint was captured, followed by a catalog snapshot.
    Taken(Base, Vec<u8>),
    Stored(Stored),
}

/// A log object whose upload has not started yet.
struct Next {
    id: WriteId,
    payload: PutPayload,
    /// For a WAL chunk: its first log sequence number, its exclusive end, and the total bytes
    /// journaled before it.
    frames: Option<(u64, u64, u64)>,
    /// Once this object is committed, everything written before this instant is in the object
    /// store.
    until: Option<Instant>,
}

/// A log object whose upload has started but is not yet committed.
struct UnderWay {
    payload: PutPayload,
    /// For a WAL chunk: the log sequence number of the first frame after it.
    end: Option<u64>,
    until: Option<Instant>,
}

/// Uploads one log generation to the object store: WAL chunks, catalog snapshots and remote
/// checkpoints.
pub struct Shipping {
    store: Store,
    run: u64,
    beside: Beside,
    shipper: Shipper,
    packer: Packer,
    next: VecDeque<Next>,
    under_way: BTreeMap<u64, UnderWay>,
    /// Object store requests in flight. They run as tasks, so that they proceed while the next WAL
    /// chunk is read.
    asked: JoinSet<Said>,
    /// For each recent WAL chunk: its object number, its first log sequence number, and the total
    /// bytes journaled before it.
    begins: VecDeque<(u64, u64, u64)>,
    /// Approximate number of journaled bytes that have been read into WAL chunks.
    bytes_cut: u64,
    /// Total bytes journaled before the point where replay starts for the newest uploaded
    /// checkpoint.
    replay_from: u64,
    /// The value that `replay_from` takes when the checkpoint in progress is uploaded.
    pending_replay_from: u64,
    /// Segments known to be in the object store. `None` before the first checkpoint and while one
    /// is being uploaded.
    there: Option<BTreeSet<Path>>,
    /// Number of the first object written after this generation's first checkpoint. No write is
    /// acknowledged until that object is stored, because a successor that missed the checkpoint
    /// would have fenced the log before it.
    confirmed_by: Option<u64>,
    /// Whether a checkpoint has been uploaded and the object that confirms it (`confirmed_by`) is
    /// still to be queued.
    is_confirming: bool,
    /// Time of the last garbage collection run.
    cleaned: Instant,
    /// Log sequence number at which the next WAL chunk should start. A later start means that the
    /// journal dropped frames before they were uploaded.
    cut_end: Option<u64>,
    /// Log sequence number after a gap in the uploaded frames. The log is not restorable until a
    /// checkpoint covers the gap.
    begins_again: Option<u64>,
    /// Bytes uploaded since the last remote checkpoint, and the time of that checkpoint.
    since: (u64, Option<Instant>),
    states_every: u64,
    /// Count of sealed journal files at the last checkpoint. `None` unless each sealed file
    /// triggers a checkpoint.
    sealed: Option<u64>,
    /// Consecutive remote checkpoints with no write between them.
    idle_states: u8,
    /// Number in the object name of the last remote checkpoint.
    last_state: u64,
    states: States,
    state_wanted: mpsc::Receiver<oneshot::Sender<()>>,
    /// Notified when the requested remote checkpoint has been uploaded.
    state_awaited: Option<oneshot::Sender<()>>,
    /// Segments referenced by the newest remote checkpoint, published for local retention.
    files: watch::Sender<Vec<StoredFile>>,
    /// Log sequence number up to which WAL chunks are committed. Updated even while the log is not
    /// yet restorable.
    journal_end: watch::Sender<u64>,
    shipped: Shipped,
    told: watch::Sender<Shipped>,
    /// Notified when a producer waits for its write to be uploaded.
    wanted: Arc<Notify>,
    costs: Arc<Costs>,
}

impl Shipping {
    /// Creates the uploader for a log generation that this broker has
    /// [begun](crate::begin_generation). Progress is published on `progress_tx`.
    pub fn new(store: Store, run: u64, beside: Beside, told: watch::Sender<Shipped>) -> Shipping {
        let (wanted, state_wanted) = mpsc::channel(1);
        Shipping {
            states: States { store: store.clone(), wanted, deleting: Arc::default() },
            packer: Packer::new(store.clone(), run),
            state_wanted,
            state_awaited: None,
            last_state: 0,
            idle_states: 0,
            store,
            run,
            beside,
            shipper: Shipper::default(),
            next: VecDeque::new(),
            under_way: BTreeMap::new(),
            asked: JoinSet::new(),
            begins: VecDeque::new(),
            bytes_cut: 0,
            replay_from: 0,
            pending_replay_from: 0,
            there: None,
            confirmed_by: None,
            is_confirming: false,
            cleaned: Instant::now(),
            cut_end: None,
            begins_again: None,
            since: (0, None),
            states_every: STATE_BYTES,
            sealed: None,
            files: watch::Sender::default(),
            journal_end: watch::Sender::new(0),
            shipped: Shipped::default(),
            told,
            wanted: Arc::new(Notify::new()),
            costs: Arc::default(),
        }
    }

    /// Sets the number of uploaded bytes between remote checkpoints.
    #[must_use]
    pub fn with_states_every(self, bytes: u64) -> Shipping {
        Shipping { states_every: bytes, ..self }
    }

    /// Takes a remote checkpoint whenever a journal file is sealed, and signals
    /// [backpressure](UploadProgress::backpressure_at) when checkpoints lag. This bounds the data
    /// that a failover must replay.
    #[must_use]
    pub fn with_a_state_for_each_file(self) -> Shipping {
        Shipping { sealed: Some(0), ..self }
    }

    /// Offloads uploaded segments from `disk` according to `retention`. Offloaded segments are then
    /// read from the object store.
    #[must_use]
    pub fn leaving(
        self,
        disk: Arc<AwayDisk>,
        retention: watch::Receiver<LocalRetention>,
    ) -> Shipping {
        disk.serve_from(self.store.clone());
        // The task ends when the uploader is dropped.
        tokio::spawn(disk.keep_room(self.files.subscribe(), retention));
        self
    }

    /// Returns the handle that a caller notifies to request an immediate upload.
    pub fn wanted(&self) -> Arc<Notify> {
        Arc::clone(&self.wanted)
    }

    /// Returns a handle for requesting remote checkpoints and adopting another broker's segments.
    pub fn states(&self) -> States {
        self.states.clone()
    }

    /// Returns the per-topic counters of object store usage.
    pub fn costs(&self) -> Arc<Costs> {
        Arc::clone(&self.costs)
    }

    /// Uploads the journal continuously until the future is dropped or a fatal error occurs.
    ///
    /// # Errors
    /// See [`UploadError`]. After [`Fenced`](UploadError::Fenced), writes that wait for an upload
    /// stay pending and are handed to the next WAL reader.
    pub async fn run(mut self, mut cutter: Cutter, bases: Bases) -> Result<(), ShipError> {
        let mut interval = tokio::time::interval(INTERVAL);
        let (bases, wanted) = (Arc::new(bases), Arc::clone(&self.wanted));
        let ring = Arc::clone(&wanted);
        cutter.when_wanted(move || ring.notify_one());
        let (mut is_due, mut is_wanted, mut last) = (true, false, Instant::now());
        let mut busy_until = last;
        self.bytes_cut = cutter.bytes_journaled();
        let mut work: Option<BoxFuture<'static, Result<Work, ShipError>>> = None;
        loop {
            // If a producer waits, upload at once when nothing is in flight; otherwise batch the
            // writes for a short interval.
            let is_hasty = is_wanted && (self.under_way.is_empty() || last.elapsed() >= HASTE);
            if (is_due || is_hasty) && self.next.is_empty() && self.shipper.has_room() {
                let is_soon = last.elapsed() < 2 * HASTE;
                (is_wanted, last) = (false, Instant::now());
                let len;
                (cutter, len) = self.cut(cutter).await?;
                is_due = len >= OBJECT_LEN;
                // Under heavy load keep the short interval: uploading once a second would cause
                // bursts, and their transfer time adds to the lag.
                if is_soon && len >= OBJECT_LEN / 2 {
                    busy_until = Instant::now() + INTERVAL;
                }
            }
            while self.shipper.has_room()
                && let Some(next) = self.next.pop_front()
            {
                self.begin(next);
            }
            let tail_max = cutter.file_bytes_max().saturating_add(TAIL_BYTES_OVER);
            let backed_up_at = self.sealed.map(|_| self.replay_from.saturating_add(tail_max));
            if std::mem::replace(&mut self.shipped.backed_up_at, backed_up_at) != backed_up_at {
                self.say();
            }
            let sealed = self.sealed.map(|_| cutter.files_sealed());
            if work.is_none() && (self.is_state_due() || sealed != self.sealed) {
                self.sealed = sealed;
                let (bases, beside) = (Arc::clone(&bases), Arc::clone(&self.beside));
                work = Some(Box::pin(async move {
                    // Snapshot the catalog second, so that it covers every topic in the checkpoint.
                    let take = move || bases.take().map(|base| (base, beside(true)));
                    let taken = tokio::task::spawn_blocking(take).await;
                    // A panic in the task is a bug, so propagate it.
                    let (base, beside) = taken.expect("the checkpoint task does not panic")?;
                    Ok(Work::Taken(base, beside.unwrap_or_default()))
                }));
            }
            let (is_idle, may_cut) =
                (work.is_none(), self.next.is_empty() && self.shipper.has_room());
            let working = async {
                match &mut work {
                    Some(work) => work.await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                Some(said) = self.asked.join_next() => match self.hear(said.expect("an object store request task does not panic"), &cutter) {
                    Err(fenced @ ShipError::Fenced(_)) => {
                        cutter.hand_over();
                        return Err(fenced);
                    }
                    heard => heard?,
                },
                done = working => {
                    work = self.go_on(done?);
                    is_due |= self.is_confirming || work.is_some();
                }
                Some(asker) = self.state_wanted.recv(), if is_idle => self.state_awaited = Some(asker),
                () = std::future::ready(()), if is_due && may_cut => {}
                () = wanted.notified() => is_wanted = true,
                () = tokio::time::sleep_until(last + HASTE), if is_wanted && last.elapsed() < HASTE => {}
                _ = interval.tick() => is_due = true,
                () = tokio::time::sleep_until(last + HASTE), if last < busy_until && !is_due => is_due = true,
            }
        }
    }

    /// Queues the next WAL chunk for upload, preceded by a catalog snapshot if one is due. Returns
    /// the reader and the chunk's size in bytes.
    async fn cut(&mut self, mut cutter: Cutter) -> Result<(Cutter, usize), ShipError> {
        let (number, id, now) = (self.shipper.next(), random(), Instant::now());
        let (confirms, beside) = (self.is_confirming, Arc::clone(&self.beside));
        let (before, journaled) = (self.bytes_cut, cutter.bytes_journaled());
        let cut = tokio::task::spawn_blocking(move || {
            let cut = cutter.next(number, id.0, OBJECT_LEN);
            // Take the catalog snapshot after reading the chunk and store it before the chunk, so
            // that it covers every topic in the chunk.
            (cutter, cut, beside(confirms))
        });
        // The blocking task is never cancelled.
        let (cutter, cut, beside) = cut.await.expect("the WAL reader task does not panic");
        let cut = cut?;
        if let Some(beside) = beside {
            self.tell(&beside);
        }
        if std::mem::take(&mut self.is_confirming) {
            self.confirmed_by = Some(number);
        }
        let Some(Cut { bytes, begin, end, shares }) = cut else {
            self.nothing_came(now);
            return Ok((cutter, 0));
        };
        if self.cut_end.is_some_and(|end| end < begin) {
            (self.begins_again, self.confirmed_by) = (Some(begin), None);
        }
        self.cut_end = Some(end);
        self.costs.add(&shares);
        let len = bytes.len();
        let until = (len < OBJECT_LEN).then_some(now);
        // Chunks may include frames from before this process started, which `journaled` does not
        // count.
        self.bytes_cut =
            if len < OBJECT_LEN { journaled } else { journaled.min(before + len as u64) };
        let frames = Some((begin, end, before));
        self.next.push_back(Next { id, payload: bytes.into(), frames, until });
        Ok((cutter, len))
    }

    /// Queues a catalog snapshot for upload.
    fn tell(&mut self, beside: &[u8]) {
        let id = random();
        let payload = seal_up(Kind::Beside, id, beside).into();
        self.next.push_back(Next { id, payload, frames: None, until: None });
    }

    /// Records that the journal had no new data at `now`: the log is durable up to then once all
    /// queued and in-flight objects are committed.
    fn nothing_came(&mut self, now: Instant) {
        let under_way = self.under_way.values_mut().next_back().map(|last| &mut last.until);
        match self.next.back_mut().map(|next| &mut next.until).or(under_way) {
            Some(until) => *until = Some(now),
            None => {
                self.shipped.safe_at = Some(now);
                self.say();
            }
        }
    }

    /// Publishes upload progress, but only once the log can be restored from a confirmed
    /// checkpoint.
    fn say(&self) {
        if self.confirmed_by.is_some_and(|number| number <= self.shipper.stored()) {
            self.told.send_replace(self.shipped);
        }
    }

    fn begin(&mut self, Next { id, payload, frames, until }: Next) {
        let number = self.shipper.next();
        self.since.0 += payload.content_length() as u64;
        if let Some((begin, _, bytes)) = frames {
            self.begins.push_back((number, begin, bytes));
        }
        let end = frames.map(|(_, end, _)| end);
        self.under_way.insert(number, UnderWay { payload, end, until });
        let ask = self.shipper.ship(id);
        self.ask(ask, Duration::ZERO);
    }

    fn ask(&mut self, ask: Option<Ask>, after: Duration) {
        let Some(ask) = ask else { return };
        let (Ask::Create(number) | Ask::Look(number)) = ask;
        let Some(UnderWay { payload, .. }) = self.under_way.get(&number) else { return };
        let (store, at, payload) = (self.store.clone(), entry(self.run, number), payload.clone());
        self.asked.spawn(async move {
            // Even a zero sleep would wait for the timer's next millisecond tick.
            if !after.is_zero() {
                tokio::time::sleep(after).await;
            }
            match ask {
                Ask::Create(_) => Said::Created(number, create(&store, &at, payload).await),
                Ask::Look(_) => Said::Found(number, look(&store, &at).await),
            }
        });
    }

    fn hear(&mut self, said: Said, cutter: &Cutter) -> Result<(), ShipError> {
        let (ask, pause) = match said {
            Said::Created(number, said) => (self.shipper.created(number, said), Duration::ZERO),
            Said::Found(number, found) => {
                let pause = if found.is_none() { PAUSE } else { Duration::ZERO };
                (self.shipper.looked(number, found), pause)
            }
        };
        self.ask(ask, pause);
        match self.shipper.end() {
            Some(End::Fenced) => return Err(ShipError::Fenced(log(self.run))),
            Some(End::Foreign(number)) => return Err(ShipError::Foreign(entry(self.run, number))),
            None => {}
        }
        let stored = self.shipper.stored();
        let left = self.under_way.split_off(&(stored + 1));
        for (number, object) in std::mem::replace(&mut self.under_way, left) {
            let UnderWay { payload, end, until } = object;
            self.shipped.objects += 1;
            self.shipped.bytes +=
                payload.content_length() as u64 + self.packer.add(number, &payload);
            self.shipped.end = end.unwrap_or(self.shipped.end);
            self.shipped.safe_at = until.or(self.shipped.safe_at);
        }
        cutter.shipped(self.shipped.end);
        self.journal_end.send_replace(self.shipped.end);
        if self.confirmed_by.is_some_and(|number| number <= stored) {
            cutter.safe(self.shipped.end);
        }
        self.say();
        Ok(())
    }

    fn is_state_due(&self) -> bool {
        let (bytes, at) = self.since;
        self.begins_again.is_some()
            || self.state_awaited.is_some()
            || at.is_none_or(|at| {
                let is_untidy = bytes > 0 || self.idle_states < IDLE_STATES;
                bytes >= self.states_every || (is_untidy && at.elapsed() >= STATE_AGE)
            })
    }

    /// Handles a completed checkpoint step and returns the next step, if any.
    fn go_on(&mut self, done: Work) -> Option<BoxFuture<'static, Result<Work, ShipError>>> {
        match done {
            Work::Taken(base, beside) => {
                while self.begins.get(1).is_some_and(|(_, begin, _)| *begin <= base.lsn) {
                    self.begins.pop_front();
                }
                let next = self.shipper.next();
                let (from, _, bytes) = *self.begins.front().unwrap_or(&(next, 0, self.bytes_cut));
                self.pending_replay_from = bytes;
                self.idle_states =
                    if self.since.0 == 0 { self.idle_states.saturating_add(1) } else { 0 };
                self.since = (0, Some(Instant::now()));
                let there = self.there.take();
                self.last_state = next.max(self.last_state + 1);
                let (name, deleting) =
                    ((self.run, self.last_state), Arc::clone(&self.states.deleting));
                let store = self.store.clone();
                let journal_end = self.journal_end.subscribe();
                let cleans = self.cleaned.elapsed() >= CLEAN_PAUSE;
                self.cleaned = if cleans { Instant::now() } else { self.cleaned };
                Some(Box::pin(async move {
                    let stored =
                        base::store(&store, name, from, beside, base, there, journal_end).await;
                    if cleans && let Ok(_alone) = deleting.try_write() {
                        base::tidy(&store).await;
                    }
                    Ok(Work::Stored(stored))
                }))
            }
            Work::Stored(Stored { there, bytes, lsn, files }) => {
                self.replay_from = self.pending_replay_from;
                self.files.send_replace(files);
                self.there = Some(there);
                self.state_awaited.take().map(|asker| asker.send(()));
                // Frames sealed before this generation began are covered by the checkpoint but by
                // no WAL chunk.
                self.shipped.end = self.shipped.end.max(lsn);
                self.shipped.bytes += bytes;
                self.begins_again = self.begins_again.filter(|begin| *begin > lsn);
                self.is_confirming = self.confirmed_by.is_none() && self.begins_again.is_none();
                None
            }
        }
    }
}
