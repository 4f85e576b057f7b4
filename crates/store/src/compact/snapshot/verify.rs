//! Checks a snapshot for damage before it replaces an intact remote copy.

use super::{LogSnapshot, SnapshotSegment};
use crate::format::directory::RecordedDamage;
use crate::format::header::{FILE_HEADER_LEN, original_number};
use crate::format::lineage::TopicAncestry;
use crate::segment::ExtentReader;
use crate::segment::scan::{FrameScanner, ScanResult};
use danube_core::TopicId;
use std::io;
use std::sync::Arc;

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
        if let Some(RecordedDamage { file, position, what }) =
            topics.iter().find_map(|(_, topic)| topic.damage.as_ref())
        {
            return Ok(Some(format!("{what} at byte {position} of {file}")));
        }
        for file in files {
            let parts = topics.iter().flat_map(|(_, topic)| topic.chain_parts());
            for part in parts.filter(|part| part.file == file.number) {
                if part.read_from(&*file.file)?.is_none() {
                    let path = file.path.display();
                    let position = part.position;
                    return Ok(Some(format!("damaged progress at byte {position} of {path}")));
                }
            }
            let extents = topics.iter().flat_map(|(id, topic)| {
                topic.extents.iter().map(move |extent| (**id, topic, extent))
            });
            let extents: Vec<_> =
                extents.filter(|(.., extent)| extent.file == file.number).collect();
            // One sequential pass is much cheaper than reading the extents of many topics.
            let intact_end =
                file.intact_end(extents.iter().map(|(.., extent)| extent.to).max().unwrap_or(0))?;
            for (id, topic, extent) in
                extents.into_iter().filter(|(.., extent)| extent.to > intact_end)
            {
                let ancestry = TopicAncestry { topic: id, lineage: topic.lineage.clone() };
                let (mut reader, _) =
                    ExtentReader::open(Arc::clone(&file.file), ancestry, *extent, None)?;
                if let Some(found) = reader.salvage()?.0.first() {
                    return Ok(Some(format!(
                        "{} at byte {} of {}",
                        found.what,
                        found.position,
                        file.path.display()
                    )));
                }
            }
        }
        Ok(None)
    }
}

impl SnapshotSegment {
    /// Returns the byte offset up to which the file consists of valid frames, reading as far as
    /// `end`.
    fn intact_end(&self, end: u64) -> io::Result<u64> {
        let mut scanner = FrameScanner::new(Arc::clone(&self.file), original_number(self.number))?;
        let mut at = FILE_HEADER_LEN as u64;
        while at < end
            && let ScanResult::Frame(header, _) = scanner.read_frame(at)?
        {
            at += header.frame_len();
        }
        Ok(at)
    }
}
