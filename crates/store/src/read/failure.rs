//! Classifies a failed read as an I/O error, as corruption that stops the topic, or as data that
//! has moved and must be read again.

use crate::error::{Damage, ReadError};
use crate::segment::Flaw;
use crate::shared::Shared;
use crate::topic::{Stretch, Topic, TopicState};
use danube_core::Offset;
use std::io;

/// Error text for data that is temporarily unreadable because it is being rewritten or renamed.
pub(super) const MOVING: &str = "the data is being moved to another journal file";

/// A failed disk read, with the message offset and file number.
pub(crate) struct Failure {
    offset: u64,
    file: u64,
    what: What,
}

/// The cause of a [`ReadFailure`].
enum What {
    Io(io::Error),
    /// Corrupt data: its byte offset in the file, and a description.
    Damaged(u64, &'static str),
}

impl Failure {
    /// Wraps an I/O error from reading `range` at message offset `offset`.
    pub(crate) fn io(stretch: &Stretch, offset: u64, error: io::Error) -> Failure {
        let what = match error.kind() {
            // A missing segment is data loss, not a transient I/O error.
            io::ErrorKind::NotFound if stretch.index.is_none() => {
                What::Damaged(0, "the file is missing")
            }
            _ => What::Io(error),
        };
        Failure { offset, file: stretch.extent.file, what }
    }

    /// Wraps corruption that was found while reading `range` at message offset `offset`.
    pub(crate) fn damage(stretch: &Stretch, offset: u64, flaw: &Flaw) -> Failure {
        let what = What::Damaged(flaw.position, flaw.what);
        Failure { offset: offset.max(flaw.lost.start), file: stretch.extent.file, what }
    }
}

/// Converts a failed read into a [`ReadError`], and stops the topic if its data is corrupt. Returns
/// `None` if `is_current` reports that the data has moved; the caller must then plan the read
/// again.
pub(crate) fn explain(
    shared: &Shared,
    topic: &Topic,
    failure: Failure,
    meant: &dyn Fn(&TopicState) -> bool,
) -> Option<ReadError> {
    let Failure { offset, file, what } = failure;
    let path = shared.path(file);
    let mut state = topic.state.lock();
    if state.deleted {
        return Some(ReadError::Forgotten(topic.id));
    }
    if !meant(&state) {
        return None;
    }
    let error = match what {
        // After a failed sync the kernel may have dropped these pages, but the writer has a copy.
        What::Damaged(..) if shared.is_unsafe(file) => MOVING.to_owned(),
        What::Io(error) => error.to_string(),
        What::Damaged(position, what) => {
            let what = format!("{what}, offset {offset}");
            let damage = Damage { topic: topic.id, file: path, position, what };
            state.damage.get_or_insert(damage.clone());
            // Do not hold the topic lock while logging.
            drop(state);
            tracing::error!(%damage, "damage found in the log");
            return Some(ReadError::Damaged(damage));
        }
    };
    Some(ReadError::Io { topic: topic.id, offset: Offset(offset), path, error })
}
