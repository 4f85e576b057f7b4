//! Checks the segments of a snapshot, or copies of them, before they replace an intact copy.

use super::{LogSnapshot, SnapshotSegment};
use crate::compact::checkpoint;
use crate::disk::DiskFile;
use crate::format::directory::{RecordedDamage, TopicDirectory, TopicSnapshot};
use crate::format::header::{FILE_HEADER_LEN, is_adopted, original_number};
use crate::format::lineage::TopicAncestry;
use crate::segment::ExtentReader;
use crate::segment::scan::{FrameScanner, ScanResult};
use danube_core::TopicId;
use std::io;
use std::sync::Arc;

type Topics<'a> = [(&'a TopicId, &'a TopicSnapshot)];

impl LogSnapshot {
    /// Describes damage to a topic that `is_selected` accepts: damage that is already known, or
    /// that reading the segments `files` finds. Blocks on the disk.
    ///
    /// # Errors
    /// Returns the I/O error of a read.
    pub fn find_damage<'a>(
        &self,
        files: impl Iterator<Item = &'a SnapshotSegment>,
        is_selected: impl Fn(TopicId) -> bool,
    ) -> io::Result<Option<String>> {
        let topics: Vec<_> = self.topics.iter().filter(|(id, _)| is_selected(**id)).collect();
        if let Some(damage) = topics.iter().find_map(|(_, topic)| recorded_damage(topic)) {
            return Ok(Some(damage));
        }
        for file in files {
            if let Some(damage) = find_damage_in(&topics, file.number, &file.file)? {
                return Ok(Some(format!("{damage} of {}", file.path.display())));
            }
        }
        Ok(None)
    }
}

/// What the checkpoint of a [`LogSnapshot`] expects to find in its segments.
pub struct SegmentContents(TopicDirectory);

impl SegmentContents {
    /// Decodes [`LogSnapshot::checkpoint`]. Returns `None` if that is damaged.
    pub fn of_checkpoint(encoded: &[u8]) -> Option<SegmentContents> {
        Some(SegmentContents(checkpoint::decode(encoded)?.1?.topics))
    }

    /// Returns whether the segment with this file number was adopted from another broker's log.
    pub fn is_adopted(number: u64) -> bool {
        is_adopted(number)
    }

    /// Describes damage that the log had already found in a topic that `is_selected` accepts.
    pub fn known_damage(&self, is_selected: impl Fn(TopicId) -> bool) -> Option<String> {
        let mut topics = self.0.iter().filter(|(id, _)| is_selected(**id));
        topics.find_map(|(_, topic)| recorded_damage(topic))
    }

    /// Reads `copy`, which should be the segment with the file number `number`, and describes the
    /// first damage to any topic. Blocks on that file.
    ///
    /// # Errors
    /// Returns the I/O error of a read.
    pub fn find_damage(&self, number: u64, copy: &Arc<dyn DiskFile>) -> io::Result<Option<String>> {
        find_damage_in(&Vec::from_iter(&self.0), number, copy)
    }
}

fn recorded_damage(topic: &TopicSnapshot) -> Option<String> {
    let RecordedDamage { file, position, what } = topic.damage.as_ref()?;
    Some(format!("{what} at byte {position} of {file}"))
}

/// Describes the first damage to `topics` in the segment `file`, whose file number is `number`.
fn find_damage_in(
    topics: &Topics<'_>,
    number: u64,
    file: &Arc<dyn DiskFile>,
) -> io::Result<Option<String>> {
    let parts = topics.iter().flat_map(|(_, topic)| topic.chain_parts());
    let mut parts: Vec<_> = parts.filter(|part| part.file == number).collect();
    parts.sort_by_key(|part| part.position);
    for part in parts {
        if part.read_from(&**file)?.is_none() {
            return Ok(Some(format!("damaged progress at byte {}", part.position)));
        }
    }
    let extents = topics
        .iter()
        .flat_map(|(id, topic)| topic.extents.iter().map(move |extent| (**id, topic, extent)));
    let extents: Vec<_> = extents.filter(|(.., extent)| extent.file == number).collect();
    // One sequential pass is much cheaper than reading the extents of many topics.
    let end = extents.iter().map(|(.., extent)| extent.to).max().unwrap_or(0);
    let intact_end = intact_end(number, file, end)?;
    for (id, topic, extent) in extents.into_iter().filter(|(.., extent)| extent.to > intact_end) {
        let ancestry = TopicAncestry { topic: id, lineage: topic.lineage.clone() };
        let (mut reader, _) = ExtentReader::open(Arc::clone(file), ancestry, *extent, None)?;
        if let Some(found) = reader.salvage()?.0.first() {
            return Ok(Some(format!("{} at byte {}", found.what, found.position)));
        }
    }
    Ok(None)
}

/// Returns the byte offset up to which the file consists of valid frames, reading as far as `end`.
fn intact_end(number: u64, file: &Arc<dyn DiskFile>, end: u64) -> io::Result<u64> {
    let mut scanner = FrameScanner::new(Arc::clone(file), original_number(number))?;
    let mut at = FILE_HEADER_LEN as u64;
    while at < end
        && let ScanResult::Frame(header, _) = scanner.read_frame(at)?
    {
        at += header.frame_len();
    }
    Ok(at)
}
