//! Classifies a failed read as an I/O error, as corruption that stops the topic, or as data that
//! has moved and must be read again.

use crate::error::{Damage, ReadError};
use crate::segment::Corruption;
use crate::shared::SharedLog;
use crate::topic::{ReadRange, Topic, TopicState};
use danube_core::Offset;
use std::io;

/// Error text for data that is temporarily unreadable because it is being rewritten or renamed.
pub(super) const DATA_MOVING: &str = "the data is being moved to another journal file";

/// A failed disk read, with the message offset and file number.
pub(crate) struct ReadFailure {
    offset: u64,
    file: u64,
    cause: ReadFailureCause,
}

/// The cause of a [`ReadFailure`].
enum ReadFailureCause {
    Io(io::Error),
    /// Corrupt data: its byte offset in the file, and a description.
    Damaged(u64, &'static str),
}

impl ReadFailure {
    /// Wraps an I/O error from reading `range` at message offset `offset`.
    pub(crate) fn io(range: &ReadRange, offset: u64, error: io::Error) -> ReadFailure {
        let cause = match error.kind() {
            // A missing segment is data loss, not a transient I/O error.
            io::ErrorKind::NotFound if range.index.is_none() => {
                ReadFailureCause::Damaged(0, "the file is missing")
            }
            _ => ReadFailureCause::Io(error),
        };
        ReadFailure { offset, file: range.extent.file, cause }
    }

    /// Wraps corruption that was found while reading `range` at message offset `offset`.
    pub(crate) fn damage(range: &ReadRange, offset: u64, corruption: &Corruption) -> ReadFailure {
        let cause = ReadFailureCause::Damaged(corruption.position, corruption.what);
        ReadFailure { offset: offset.max(corruption.lost.start), file: range.extent.file, cause }
    }
}

/// Converts a failed read into a [`ReadError`], and marks the topic as damaged if its data is
/// corrupt. Returns `None` if `is_current` reports that the data has moved to another file; the
/// caller must then look up its location again and retry.
pub(crate) fn classify_failure(
    shared: &SharedLog,
    topic: &Topic,
    failure: ReadFailure,
    is_current: &dyn Fn(&TopicState) -> bool,
) -> Option<ReadError> {
    let ReadFailure { offset, file, cause } = failure;
    let path = shared.path(file);
    let mut state = topic.state.lock();
    if state.deleted {
        return Some(ReadError::TopicDeleted(topic.id));
    }
    if !is_current(&state) {
        return None;
    }
    let error = match cause {
        // After a failed sync the kernel may have dropped these pages, but the writer has a copy.
        ReadFailureCause::Damaged(..) if shared.durability.has_failed_sync(file) => {
            DATA_MOVING.to_owned()
        }
        ReadFailureCause::Io(error) => error.to_string(),
        ReadFailureCause::Damaged(position, what) => {
            let what = format!("{what}, offset {offset}");
            let damage = Damage { topic: topic.id, file: path, position, what };
            shared.stop_topic(&mut state, damage.clone());
            // Do not hold the topic lock while logging.
            drop(state);
            shared.health.damaged_reads.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            tracing::error!(%damage, "damage found in the log");
            return Some(ReadError::Damaged(damage));
        }
    };
    Some(ReadError::Io { topic: topic.id, offset: Offset(offset), path, error })
}
