//! Verifies the messages in adopted segments, which have entered the log without being read.

use super::TopicLog;
use crate::format::extent::Extent;
use crate::format::header::is_adopted;
use crate::segment::{ExtentItem, ExtentReader};
use danube_core::Offset;
use std::io;
use std::path::PathBuf;

/// Messages in an adopted segment that cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot read offset {offset} from {}: {cause}", path.display())]
pub struct UnreadableMessages {
    pub offset: Offset,
    pub path: PathBuf,
    pub cause: String,
    /// Whether the data is corrupt. Otherwise the read has failed, and may succeed later.
    pub is_corrupt: bool,
}

impl TopicLog {
    /// Returns whether any message of the topic is in a sealed segment.
    pub fn has_sealed_messages(&self) -> bool {
        !self.topic.state.lock().extents.is_empty()
    }

    /// Checks the checksums of about `bytes_max` of the messages in adopted segments, from the
    /// offset `from` on. Returns the offset at which to continue, or `None` at the end. Blocks on
    /// the disk and on remote storage.
    ///
    /// # Errors
    /// Returns the first messages that cannot be read. Unlike a read, this does not stop the topic.
    pub fn verify_adopted(
        &self,
        mut from: Offset,
        bytes_max: usize,
    ) -> Result<Option<Offset>, UnreadableMessages> {
        let mut bytes_left = bytes_max;
        while let Some(extent) = self.next_adopted_extent(from) {
            if bytes_left == 0 {
                return Ok(Some(from));
            }
            from = self.verify_extent(extent, from.max(Offset(extent.base)), &mut bytes_left)?;
        }
        Ok(None)
    }

    fn next_adopted_extent(&self, from: Offset) -> Option<Extent> {
        let state = self.topic.state.lock();
        let first = state.extents.partition_point(|extent| extent.end <= from.0);
        state.extents.range(first..).find(|extent| is_adopted(extent.file)).copied()
    }

    /// Reads `extent` until its end, or until `bytes_left` is used up. Returns the next offset.
    fn verify_extent(
        &self,
        extent: Extent,
        from: Offset,
        bytes_left: &mut usize,
    ) -> Result<Offset, UnreadableMessages> {
        let path = self.shared.path(extent.file);
        let unreadable = |cause: String, is_corrupt: bool| UnreadableMessages {
            offset: from,
            path: path.clone(),
            cause,
            is_corrupt,
        };
        let failed = |error: io::Error| unreadable(error.to_string(), false);
        let file = self.shared.disk.open(&path).map_err(failed)?;
        let (mut reader, _) =
            ExtentReader::open(file, self.topic.ancestry(), extent, None).map_err(failed)?;
        let mut outcome = Ok(Offset(extent.end));
        let read = reader.read(from.0, &mut |item| match item {
            ExtentItem::Messages(messages) => {
                *bytes_left = bytes_left.saturating_sub(messages.batch.byte_len());
                if *bytes_left == 0 {
                    outcome = Ok(Offset(messages.first + messages.batch.len() as u64));
                }
                *bytes_left > 0
            }
            ExtentItem::Lost(corruption) => {
                let cause = format!("{} at byte {}", corruption.what, corruption.position);
                outcome = Err(unreadable(cause, true));
                false
            }
        });
        read.map_err(failed)?;
        outcome
    }
}
