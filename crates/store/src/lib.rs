//! The log: one journal per data directory, shared by all topics, with group commit.
//!
//! [`Store`] owns the directory, one writer thread and one reader thread; a [`TopicLog`] is the
//! handle of one topic on it. Here live the bytes on disk (`docs/formats/journal.md`), their
//! recovery after a crash, and the memory of recent batches. What this crate leaves to others:
//! which topics exist (the catalog), who receives a message (the engine of `danube-core`), what a
//! record means (the wire), and any async runtime: everything here answers through callbacks.
//!
//! Law: what was acknowledged is readable, in order, after whatever its durability mode promises
//! to survive; what cannot be read is named and stops its own topic alone, never skipped silently.
//!
//! Each module imports only those above it (a test sees to it):
//!
//! | module | owns | never does |
//! |---|---|---|
//! | `error`, `options` | what can go wrong; settings, time, counts | |
//! | `sync` | locks that a test can replace | |
//! | `disk` | files, direct reads and writes, memory for them | knows a format |
//! | `format` | every byte layout | IO |
//! | `topic` | a topic's state and tail in memory | |
//! | `shared` | what threads and handles have in common; the queues between them | |
//! | `journal` | appends, group commit, failed syncs, room on the disk | reads old messages |
//! | `segment` | files that are full: sealing, writing, reading one | decides when |
//! | `read` | the threads that read; reading ahead | writes |
//! | `compact` | retention, compaction, checkpoints, files that are used again | |
//! | `ship` | cuts of the journal for another machine, and a log made of them | knows where they go |
//! | `recover` | from files to topics at a start | |
//! | `started` | which start of the process had the log open last | decides what follows |
//! | `migrate` | converts a log of format 3 before it is opened | |
//! | `doctor` | explains and repairs a stopped store | runs beside one |
//! | `store` | handles and threads | |

// They panic where stdout or stderr cannot be written.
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

pub use compact::base::{Base, BaseFile, Bases};
pub use compact::checkpoint::CHECKPOINT_VERSION;
pub use error::{AppendError, CloseError, Damage, OpenError, ReadError, TendError};
pub use format::batch::{RecordBatch, RecordBatchBuilder};
pub use format::frame::FRAME_PAYLOAD_MAX;
pub use format::header::FORMAT_VERSION as JOURNAL_VERSION;
pub use migrate::{MigrationProgress, migrate};
pub use options::clock::{Clock, NoClock};
pub use options::flush_times::{FLUSH_BOUNDS_US, FlushTimes};
pub use options::tuning::Tuning;
pub use options::{RecoveryProgress, StoreOptions, StoreStats};
pub use segment::SEGMENT_VERSION;
pub use shared::Appended;
pub use shared::health::Failing;
pub use ship::rebuild::{Rebuild, RebuildError};
pub use ship::{Cut, Cutter, Share};
pub use store::Store;
pub use store::topic_log::append::{Appends, Wakeup};
pub use store::topic_log::copy::TakeError;
pub use store::topic_log::{Bounds, TopicLog};
pub use topic::copied::Copied;
pub use topic::read_batch::{ReadBatch, ReadLimit};
