//! The local log: one journal (write-ahead log) per directory, shared by all topics, with group
//! commit.
//!
//! [`Store`] owns the directory and the writer, reader and maintenance threads. A [`TopicLog`] is
//! the handle of one topic. Records are opaque bytes, and results arrive through callbacks, so the
//! crate needs no async runtime. `docs/formats/journal.md` has the file layout.
//!
//! Data is written in checksummed *frames*. A full journal file is *sealed*: it gets an index and
//! becomes a *segment*, which compaction may later merge with others. An *extent* is one topic's
//! range of messages in a segment. A *checkpoint* holds all other state, including subscription
//! *progress* (cursors, acks and task state). It lists large progress as a *chain* of blocks in
//! *progress files*.
//!
//! Invariant: acknowledged messages stay readable, in order, after any failure that their
//! durability mode covers. Unreadable data is reported and stops only the topics that it may
//! affect; it is never skipped silently.
//!
//! Each module imports only those above it, which a test checks:
//!
//! | module | responsibility |
//! |---|---|
//! | `error`, `options` | error types; settings, clock and statistics |
//! | `sync` | locks that a concurrency test can replace |
//! | `disk` | file system interface and direct I/O |
//! | `format` | on-disk encodings, without I/O |
//! | `topic` | in-memory topic state and the tail cache |
//! | `shared` | state and queues shared by threads and handles |
//! | `journal` | group commit, failed syncs, disk space |
//! | `segment` | sealing, writing and reading segments |
//! | `read` | reader threads and read-ahead |
//! | `compact` | expiry, retention, compaction, erasure, checkpoints, file recycling |
//! | `recover` | crash recovery |
//! | `ship` | WAL chunks for upload, and rebuilding a log from them |
//! | `started` | detects a log that does not match the catalog |
//! | `migrate` | converts a format 3 log before it is opened |
//! | `doctor` | offline inspection and repair |
//! | `store` | public handles; starts and stops the threads |

// The print macros panic if stdout or stderr cannot be written.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod compact;
pub mod disk;
pub mod doctor;
mod error;
mod format;
#[doc(hidden)]
pub mod fuzzing;
mod journal;
mod migrate;
mod options;
mod read;
mod recover;
mod segment;
mod shared;
mod ship;
pub mod started;
mod store;
mod sync;
mod topic;

#[cfg(test)]
mod tests;

pub use compact::adopt::{AdoptedSegment, SealedTopics};
pub use compact::checkpoint::CHECKPOINT_VERSION;
pub use compact::snapshot::{LogSnapshot, LogSnapshotter, SegmentContents, SnapshotSegment};
pub use error::{AppendError, CloseError, Damage, MaintenanceError, OpenError, ReadError};
pub use format::batch::{RecordBatch, RecordBatchBuilder};
pub use format::frame::FRAME_PAYLOAD_MAX;
pub use format::header::FORMAT_VERSION as JOURNAL_VERSION;
pub use format::header::{file_number, is_progress_file};
pub use format::step::progress_record_len;
pub use migrate::{MigrationProgress, migrate};
pub use options::clock::{Clock, NoClock};
pub use options::flush_times::{FLUSH_BOUNDS_US, FlushTimes};
pub use options::space_limits::{Reclaim, SpaceLimits};
pub use options::tuning::Tuning;
pub use options::{RecoveryProgress, StoreOptions, StoreStats};
pub use segment::SEGMENT_VERSION;
pub use shared::Appended;
pub use shared::PlacedProgress;
pub use shared::WritePurpose;
pub use shared::completion::{Completion, CompletionSink};
pub use shared::health::{DiskFailure, PendingIo};
pub use ship::journal_snapshot::JournalSnapshot;
pub use ship::rebuild::{JournalSuffix, LogRebuilder, RebuildError, UploadedTail};
pub use ship::tip::UploadedTip;
pub use ship::{ChunkTopic, WalChunk, WalReader};
pub use store::Store;
pub use store::erasure::ErasureTicket;
pub use store::topic_log::append::{ConditionalProgress, PendingAppends, WriterWakeup};
pub use store::topic_log::copy::ImportError;
pub use store::topic_log::lost_tail::LostTail;
pub use store::topic_log::restate::Restatement;
pub use store::topic_log::spans::StoredSpan;
pub use store::topic_log::verify::UnreadableMessages;
pub use store::topic_log::{TopicBounds, TopicLog};
pub use topic::export::{ExportedFrames, relabel_frames, take_frames};
pub use topic::read_batch::{ReadBatch, ReadLimit};

#[cfg(test)]
use test_limit as _;
