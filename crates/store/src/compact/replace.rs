//! Replaces an unreadable extent with the same messages from another broker's log.
//!
//! Invariant: the extent is replaced only if the other log has all its messages.

use super::Compactor;
use crate::error::MaintenanceError;
use crate::format::extent::Extent;
use crate::format::header::{compacted_number, file_number, level_and_count};
use crate::segment::SegmentWriter;
use crate::topic::Topic;
use crate::topic::export::{ExportedFrames, ImportedFrame, decode_frames};
use danube_core::Offset;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

impl Compactor {
    /// See [`Store::replace_extent`](crate::Store::replace_extent).
    pub(crate) fn replace_extent(
        &mut self,
        topic: &Topic,
        offset: u64,
        fetch: impl FnMut(Offset) -> io::Result<ExportedFrames>,
    ) -> Result<(), MaintenanceError> {
        let state = topic.state.lock();
        let found = state.extents.iter().find(|extent| (extent.base..extent.end).contains(&offset));
        let Some(old) = found.copied() else { return Ok(()) };
        let epoch = state.epoch;
        drop(state);

        self.count += 1;
        let number = compacted_number(level_and_count(old.file).0.max(1), self.count);
        let shared = Arc::clone(&self.shared);
        let options = &shared.options;
        let failed = |error| MaintenanceError::io("repair", &shared.path(old.file), &error);
        let mut writer = SegmentWriter::begin(
            &*shared.disk,
            &options.dir,
            number,
            options.incarnation,
            old.bytes,
        )
        .map_err(failed)?;
        writer.begin_extent(topic.ancestry(), epoch);
        if let Err(error) = write_messages(&mut writer, topic, &old, fetch) {
            writer.discard(&*shared.disk);
            return Err(failed(error));
        }
        writer.end_extent();
        let new = self.finish(writer, &shared.path(number))?.pop();
        self.sealed.insert(number, new.map_or(0, |extent| extent.bytes));
        self.dirty = true;

        let mut state = topic.state.lock();
        if let Some(new) = new
            && let Some(extent) = state.extents.iter_mut().find(|extent| **extent == old)
        {
            *extent = new;
            // If the topic has more damage, the next read of that stops it again.
            if state.damage.take_if(|damage| file_number(&damage.file) == Some(old.file)).is_some()
            {
                shared.counters.topics_damaged.fetch_sub(1, Relaxed);
            }
        }
        drop(state);
        self.checkpoint().map(drop)
    }
}

/// Writes the messages that `fetch` returns for the offsets of `extent`.
fn write_messages(
    writer: &mut SegmentWriter,
    topic: &Topic,
    extent: &Extent,
    mut fetch: impl FnMut(Offset) -> io::Result<ExportedFrames>,
) -> io::Result<()> {
    let invalid = || io::Error::other("the messages from the other copy are damaged");
    let mut next = extent.base;
    let mut records = 0;
    while next < extent.end {
        let part = fetch(Offset(next))?;
        let from = next;
        for frame in decode_frames(topic.id, &part.frames.into()).ok_or_else(invalid)? {
            let ImportedFrame::Messages { first, time, batch } = frame else {
                return Err(invalid());
            };
            if first < next {
                return Err(invalid());
            }
            let count = extent.end.saturating_sub(first).min(batch.len() as u64);
            writer.push(first, time, &batch, 0..count as usize)?;
            records += count;
            next = first + count;
        }
        next = next.max(part.next.0);
        if next == from {
            break;
        }
    }
    if records < extent.records {
        return Err(io::Error::other(format!(
            "the other copy has only {records} of its {} messages from offset {} on",
            extent.records, extent.base
        )));
    }
    Ok(())
}
