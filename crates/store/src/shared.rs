//! What the handles, the writer and the reader of one store have in common.
//!
//! Lock order, where two are held: the table of topics, then a topic's state, then that of the topic that it is a
//! branch of.

use crate::disk::Disk;
use crate::error::{AppendError, Damage, ReadError};
use crate::format::batch::RecordBatch;
use crate::format::directory::TopicPoint;
use crate::format::header::{file_path, is_journal};
use crate::options::StoreOptions;
use crate::options::flush_times::FlushCounters;
use crate::options::tuning::Tuned;
use crate::shared::health::Health;
use crate::shared::queue::{Queue, Refused};
use crate::shared::waiting::Waits;
use crate::shared::wake::Wake;
use crate::topic::Topic;
use crate::topic::copied::Copied;
use crate::topic::read_batch::{ReadBatch, ReadLimit};
use danube_core::delivery::progress::ProgressRecord;
use danube_core::prefetch::Footprint;
use danube_core::sequence::Opened;
use danube_core::{Epoch, Offset, ProducerId, TopicId, WalSyncMode};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};

pub(crate) mod health;
pub(crate) mod queue;
pub(crate) mod waiting;
pub(crate) mod wake;

/// What an append got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Appended {
    /// Offset of its first record.
    pub first: Offset,
    /// Records; their offsets follow one another.
    pub count: u32,
}

impl From<Refused> for AppendError {
    fn from(refused: Refused) -> AppendError {
        match refused {
            Refused::Full => AppendError::Full,
            Refused::Closed => AppendError::Closed,
        }
    }
}

/// A callback that is called once, with the outcome.
pub(crate) type Done<T, E> = Box<dyn FnOnce(Result<T, E>) + Send>;

/// Work for the writer.
pub(crate) enum Command {
    /// An append or a recording of progress.
    Write(Write),
    /// A topic was deleted: say so in the journal.
    Forget(Arc<Topic>),
    /// Open a producer anew, after everything that was asked before.
    Open(Open),
    /// Go on in a new file, so that the present one can be given back.
    Roll,
    /// Make everything written so far durable, then say so, and the number of the next frame.
    Sync(Done<u64, AppendError>),
    /// Begin to make everything written so far durable, while others are written.
    SyncSoon,
    /// Call back; all earlier groups are worked off by then.
    Call(Done<(), Infallible>),
}

/// A producer to be opened.
pub(crate) struct Open {
    /// Of which topic.
    pub topic: Arc<Topic>,
    /// Which.
    pub producer: ProducerId,
    /// Whom to tell.
    pub done: Done<Opened, AppendError>,
}

/// One frame to be.
pub(crate) struct Write {
    /// Whose.
    pub topic: Arc<Topic>,
    /// Epoch of the handle it came through.
    pub epoch: Epoch,
    /// When it may be acknowledged.
    pub sync: WalSyncMode,
    /// Its content.
    pub work: Work,
    /// What its answer touches.
    pub answer: Footprint,
}

/// Progress of a topic that belongs to the messages of another, with the epoch of its handle.
pub(crate) type Also = (Arc<Topic>, Epoch, Vec<ProgressRecord>);

/// Content of a [`Write`], and whom to tell.
pub(crate) enum Work {
    /// Messages; at their `place`, if they had one in another log.
    Append {
        batch: RecordBatch,
        place: Option<Place>,
        also: Vec<Also>,
        done: Option<Done<Appended, AppendError>>,
    },
    /// Progress, with its encoded form.
    Record { records: Vec<ProgressRecord>, payload: Vec<u8>, done: Option<Done<(), AppendError>> },
    /// That the topic, which is empty, begins with what `source` has below `end`. The answer is the frame's log
    /// sequence number.
    Branch { source: Arc<Topic>, end: u64, payload: Vec<u8>, done: Option<Done<u64, AppendError>> },
    /// What the topic had in another log beside its messages.
    State { point: Box<TopicPoint>, payload: Vec<u8>, done: Option<Done<(), AppendError>> },
}

/// Where messages of another log go.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Place {
    /// Offset of the first one, above all that the topic has.
    pub first: u64,
    /// When they were framed.
    pub time: u64,
}

impl Work {
    /// Tells the caller that it failed, if it was not told anything yet.
    pub(crate) fn refuse(self, error: AppendError) {
        match self {
            Work::Append { done, .. } => answer(done, Err(error)),
            Work::Record { done, .. } => answer(done, Err(error)),
            Work::Branch { done, .. } => answer(done, Err(error)),
            Work::State { done, .. } => answer(done, Err(error)),
        }
    }
}

/// Calls `done`, if it is still there. A callback that panics must not take the journal with it.
pub(crate) fn answer<T, E>(done: Option<Done<T, E>>, outcome: Result<T, E>) {
    if let Some(done) = done
        && catch_unwind(AssertUnwindSafe(|| done(outcome))).is_err()
    {
        tracing::error!("a callback of the journal panicked; its caller may wait for ever");
    }
}

/// A question that memory could not answer.
pub(crate) struct Read {
    /// About which topic.
    pub topic: Arc<Topic>,
    /// What, and whom to tell.
    pub wanted: Wanted,
}

/// Content of a [`Read`].
pub(crate) enum Wanted {
    /// Messages from an offset on.
    Messages { from: u64, limit: ReadLimit, done: Done<ReadBatch, ReadError> },
    /// The same, as another log takes them.
    Copy { from: u64, limit: ReadLimit, done: Done<Copied, ReadError> },
    /// The first offset at a time or later.
    OffsetAt { time: u64, done: Done<Offset, ReadError> },
}

impl Wanted {
    /// Tells the caller that there is no answer.
    pub(crate) fn refuse(self, error: ReadError) {
        match self {
            Wanted::Messages { done, .. } => answer(Some(done), Err(error)),
            Wanted::Copy { done, .. } => answer(Some(done), Err(error)),
            Wanted::OffsetAt { done, .. } => answer(Some(done), Err(error)),
        }
    }
}

/// Counters behind [`StoreStats`](crate::StoreStats).
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub frames: AtomicU64,
    pub bytes: AtomicU64,
    pub groups: AtomicU64,
    pub syncs: AtomicU64,
    pub failures: AtomicU64,
    pub refused: AtomicU64,
    pub cache_bytes: AtomicU64,
    pub reads_cached: AtomicU64,
    pub reads_disk: AtomicU64,
    pub checkpoint: AtomicU64,
    pub tend_failures: AtomicU64,
    pub begun: AtomicU64,
    pub files_sealed: AtomicU64,
    pub files_compacted: AtomicU64,
    pub files_removed: AtomicU64,
    /// Sealed files that are to be compacted, or are too new for that.
    pub waiting: AtomicU64,
    /// The other sealed files.
    pub segments: AtomicU64,
    pub flushes: FlushCounters,
}

/// State that the handles and threads of one [`Store`](crate::Store) share, grouped by the thread that writes it.
pub(crate) struct Shared {
    // Set when the log is opened and never changed.
    pub options: StoreOptions,
    pub disk: Arc<dyn Disk>,
    /// Whether a full journal file may be synced in the background while the next one is written. This requires
    /// that recovery can tell a process restart from a reboot.
    pub can_defer: bool,
    /// Whether recovery found that a power loss may have erased whole topics from the end of the journal.
    pub tail_lost: bool,
    /// Damage found by recovery in which the lost frames may belong to any topic.
    pub unknown: Option<Damage>,
    /// Damage found by recovery that may have lost subscription progress of topics that remain usable.
    pub lost_progress: Option<Damage>,

    // Written by callers, through `Store` and `TopicLog` handles.
    /// Settings that can change at run time. They override the fields of the same name in `options`.
    pub tuned: Tuned,
    pub topics: RwLock<HashMap<TopicId, Arc<Topic>>>,
    /// Sealed segments that are being copied elsewhere, listed once per reader. They may be deleted, but
    /// their files must not be recycled.
    pub lent: Mutex<Vec<u64>>,
    /// Whether topics were deleted since the last checkpoint. The maintenance thread clears it.
    pub has_deleted: AtomicBool,

    // Written by the writer thread.
    /// Maps the sequence number of each journal file to its first log sequence number. The maintenance thread
    /// removes a file once it is sealed.
    pub files: Mutex<BTreeMap<u64, u64>>,
    /// Journal files below this sequence number are durable and never written again.
    pub full_below: AtomicU64,
    /// All frames below this log sequence number are in the journal files and will not be rolled back. They may
    /// not be synced yet.
    pub settled: AtomicU64,
    /// The journal file that is still under its temporary name, or `u64::MAX` if there is none.
    pub unnamed: AtomicU64,
    /// Number of times that journal files were rewritten after a failed sync.
    pub rewrites: AtomicU64,
    /// First journal file whose acknowledged contents cannot be trusted because a sync failed, or `u64::MAX` if
    /// there is none.
    pub unsafe_from: AtomicU64,
    /// Whether a power loss could lose acknowledged writes.
    pub unsynced: AtomicBool,
    /// Whether any publish has waited for an fsync. Only then is it worth zero-filling journal files in advance.
    pub waits_for_syncs: AtomicBool,
    /// Whether the last large append failed for lack of disk space.
    pub disk_full: AtomicBool,
    /// Whether writes to the disk are failing.
    pub health: Health,

    // Written by the maintenance thread.
    /// Files of journal size that can be reused as journal files; their contents are irrelevant. The writer
    /// takes one when it prepares the next file.
    pub spares: Mutex<Vec<PathBuf>>,
    /// Size in bytes of the disk space reserve file; 0 while there is none.
    pub reserve: AtomicU64,
    /// Files to delete: nothing reads them and no future checkpoint will list them.
    pub obsolete: Mutex<Vec<PathBuf>>,

    // Written by the code that uploads the journal, through `WalReader`.
    /// Journal files from this sequence number on are not yet uploaded and must not be sealed; `u64::MAX` if
    /// nothing is being uploaded.
    pub shipped_below: AtomicU64,
    /// Number of WAL readers created for each destination (object store, write buffer). Only the newest reader
    /// of a destination is in effect.
    pub cutters: [AtomicU64; 2],
    /// Acknowledgements that the writer has deferred until their frames are stored remotely.
    pub waits: Waits,

    // Queues, signals and counters that any thread may write to.
    /// Work for the writer thread.
    pub commands: Queue<Command>,
    /// Work for the reader thread.
    pub reads: Queue<Read>,
    /// Wakes the maintenance thread.
    pub wake: Wake,
    pub counters: Counters,
}

impl Shared {
    /// Path of file `number`.
    pub(crate) fn path(&self, number: u64) -> PathBuf {
        file_path(&self.options.dir, number)
    }

    /// Whether file `number` is a journal file whose bytes cannot be relied on now.
    pub(crate) fn is_unsafe(&self, number: u64) -> bool {
        is_journal(number) && number >= self.unsafe_from.load(Acquire)
    }

    /// All topics, to be looked at one by one.
    pub(crate) fn each_topic(&self) -> Vec<Arc<Topic>> {
        let mut topics: Vec<_> = self.topics.read().values().cloned().collect();
        // In an order that is the same each time, so that a simulated history can be replayed.
        topics.sort_by_key(|topic| topic.id);
        topics
    }

    /// Ends a topic: it holds no memory any more, and files that only it had will go. Returns whether
    /// the log had anything of it.
    pub(crate) fn release(&self, topic: &Topic) -> bool {
        let mut state = topic.state.lock();
        state.deleted = true;
        state.index = Default::default();
        state.cached = Default::default();
        state.progress = Default::default();
        state.sequences = Default::default();
        state.extents = Default::default();
        state.gaps = Default::default();
        self.has_deleted.store(true, Release);
        state.recorded
    }
}
