//! Turns the extents (ranges of a topic's messages in one segment) that a repair has found into
//! extents that do not overlap. Those that cannot be used as they are get merged into a new
//! compacted file.

use crate::disk::Disk;
use crate::format::directory::RecordedDamage;
use crate::format::extent::Extent;
use crate::format::header::file_path;
use crate::format::lineage::TopicAncestry;
use crate::segment::{ExtentItem, ExtentReader, FrameMessages, SegmentWriter};
use std::io;
use std::path::Path;

/// An extent whose messages below offset `end` belong to a topic.
#[derive(Clone)]
pub(super) struct Candidate {
    pub extent: Extent,
    /// The topic id and branch ancestors under which a segment's metadata lists the extent.
    pub ancestry: TopicAncestry,
    pub end: u64,
}

impl Candidate {
    pub(super) fn new(extent: Extent, ancestry: &TopicAncestry) -> Candidate {
        Candidate { extent, ancestry: ancestry.clone(), end: extent.end }
    }

    pub(super) fn below(&self, end: u64) -> Option<Candidate> {
        (self.extent.base < end).then(|| Candidate { end: end.min(self.end), ..self.clone() })
    }

    /// Returns whether a topic with `ancestry` would read exactly these messages from the extent.
    pub(super) fn fits(&self, ancestry: &TopicAncestry) -> bool {
        // An extent can end in the middle of a frame only at a branch point in the topic's
        // ancestry.
        let ends_here = |ancestry: &TopicAncestry| ancestry.framed_by(self.end - 1).1 == self.end;
        let is_cut = self.end < self.extent.end || ends_here(&self.ancestry);
        same_frames_until(&self.ancestry, ancestry, self.extent.base) >= self.end
            && (!is_cut || ends_here(ancestry))
    }

    fn has_every_offset(&self) -> bool {
        self.extent.records == self.extent.end - self.extent.base
    }
}

/// Returns the first offset from `offset` on at which two topics, such as a branch and its source,
/// no longer read the same frames.
pub(super) fn same_frames_until(
    one: &TopicAncestry,
    other: &TopicAncestry,
    mut offset: u64,
) -> u64 {
    while offset < u64::MAX {
        let (topic, until) = one.framed_by(offset);
        let (other_topic, other_until) = other.framed_by(offset);
        if topic != other_topic {
            break;
        }
        offset = until.min(other_until);
    }
    offset
}

/// Drops the candidate extents that add no message to earlier ones, and groups those that overlap.
/// The groups are in offset order.
pub(super) fn overlapping_groups(candidates: Vec<Candidate>) -> Vec<Vec<Candidate>> {
    let mut needed: Vec<Candidate> = Vec::new();
    for candidate in candidates {
        let mut covered = candidate.extent.base;
        for earlier in &needed {
            let has_all = earlier.has_every_offset() || earlier.extent == candidate.extent;
            if has_all && earlier.extent.base <= covered {
                covered = covered.max(earlier.end);
            }
        }
        if covered < candidate.end {
            let at = needed.partition_point(|earlier| earlier.extent.base <= candidate.extent.base);
            needed.insert(at, candidate);
        }
    }
    let mut groups: Vec<Vec<Candidate>> = Vec::new();
    let mut end = 0;
    for candidate in needed {
        let overlaps = candidate.extent.base < end;
        end = end.max(candidate.end);
        match groups.last_mut().filter(|_| overlaps) {
            Some(group) => group.push(candidate),
            None => groups.push(vec![candidate]),
        }
    }
    groups
}

/// One input extent of a merge, with its reader.
struct Input<'a> {
    candidate: &'a Candidate,
    reader: ExtentReader,
}

/// Writes each message of `group` once, for a topic with `ancestry`. Returns the first damage that
/// it has skipped.
pub(super) fn merge(
    disk: &dyn Disk,
    dir: &Path,
    group: &[Candidate],
    ancestry: &TopicAncestry,
    writer: &mut SegmentWriter,
) -> io::Result<Option<RecordedDamage>> {
    let mut unopened = group.iter().peekable();
    let mut inputs: Vec<Input<'_>> = Vec::new();
    let mut damage = None;
    let mut next = 0;
    let mut time = 0;
    while !inputs.is_empty() || unopened.peek().is_some() {
        while let Some(candidate) = unopened.next_if(|candidate| candidate.extent.base <= next) {
            let file = disk.open(&file_path(dir, candidate.extent.file))?;
            let (reader, _) =
                ExtentReader::open(file, candidate.ancestry.clone(), candidate.extent, None)?;
            inputs.push(Input { candidate, reader });
        }
        let mut following = unopened.peek().map_or(u64::MAX, |candidate| candidate.extent.base);
        for input in &mut inputs {
            let Some(frame) = input.frame_from(next, &mut damage)? else { continue };
            if frame.first > next {
                following = following.min(frame.first);
                continue;
            }
            let (_, same_id_until) = ancestry.framed_by(next);
            let frame_end = frame.first.saturating_add(frame.batch.len() as u64);
            following = frame_end.min(input.candidate.end).min(same_id_until);
            time = frame.time.max(time);
            let range = (next - frame.first) as usize..(following - frame.first) as usize;
            writer.push(next, time, &frame.batch, range)?;
            break;
        }
        next = following;
        inputs.retain(|input| next < input.candidate.end);
    }
    Ok(damage)
}

impl Input<'_> {
    /// Reads the first intact frame that has messages from `offset` on.
    fn frame_from(
        &mut self,
        offset: u64,
        damage: &mut Option<RecordedDamage>,
    ) -> io::Result<Option<FrameMessages>> {
        if offset >= self.candidate.end {
            return Ok(None);
        }
        let mut found = None;
        self.reader.read(offset, &mut |item| {
            match item {
                ExtentItem::Messages(frame) => found = Some(frame),
                ExtentItem::Lost(corruption) => {
                    let file = file_path(Path::new(""), self.candidate.extent.file);
                    damage.get_or_insert(RecordedDamage {
                        file: file.to_string_lossy().into_owned(),
                        position: corruption.position,
                        what: format!(
                            "{}, so messages from offset {} on may be missing",
                            corruption.what, corruption.lost.start
                        ),
                    });
                }
            }
            found.is_none()
        })?;
        Ok(found)
    }
}
