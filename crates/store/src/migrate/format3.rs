//! Reads logs in the old on-disk format 3, for migration. `docs/formats/format-3.md` has the
//! layout.
//!
//! Format 3 has the same journal frames as the current format, so the regular recovery code replays
//! its journal files. Its checkpoint differs, and it keeps older messages in per-topic segment
//! files.

use super::{if_present, list, read};
use crate::compact::checkpoint::{self, COPIES, Checkpoint, CheckpointCopies};
use crate::disk::{Disk, DiskFile, read_new_available};
use crate::error::OpenError;
use crate::format::batch::RecordBatch;
use crate::format::directory::{self, RecordedDamage, TopicDirectory, TopicSnapshot};
use crate::format::extras;
use crate::format::frame::{FRAME_PAYLOAD_MAX, FrameKind};
use crate::format::header::{FILE_HEADER_LEN, FileHeader, file_number, file_path};
use crate::format::input::ByteReader;
use crate::recover::listing::list_log_files;
use crate::recover::{RecoveredLog, replay_journal};
use crate::segment::scan::{FrameScanner, ScanResult};
use crate::segment::{Allocation, Corruption, FrameMessages};
use crate::started;
use bytes::Bytes;
use danube_core::TopicId;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The version number that a format 3 log has in its journal headers and checkpoints.
const VERSION: u16 = 3;
/// Subdirectory in which a format 3 log keeps its segment files.
pub(crate) const SEGMENT_DIR: &str = "segments";
/// Size in bytes of the file header of a format 3 checkpoint or segment.
const HEADER_LEN: usize = 64;
const BLOCK_HEADER_LEN: usize = 32;

/// A format 3 log, with its journal replayed.
pub(crate) struct Format3Log {
    pub dir: PathBuf,
    /// The old checkpoint converted to the current type, without extents. Empty if the log has
    /// none.
    pub checkpoint: Checkpoint,
    /// The segments of all topics that are not deleted, sorted by topic and then by offset.
    pub segments: Vec<Format3Segment>,
    /// The journal files to replay, with their lengths.
    pub journal: Vec<(PathBuf, u64)>,
    /// The state of all topics after replaying the journal. It does not include the messages in
    /// segment files.
    pub recovered: RecoveredLog,
}

/// One segment of a format 3 log, as its checkpoint describes it: a range of one topic's older
/// messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Format3Segment {
    pub topic: TopicId,
    /// The segment's range of message offsets. Some offsets within it may have no message.
    pub offsets: Range<u64>,
    pub records: u64,
    pub bytes: u64,
    generation: u64,
    /// Sequence number of the former journal file that holds the segment's messages; `None` if they
    /// were copied into a segment file of their own.
    journal: Option<u64>,
}

#[cfg(test)]
impl Format3Segment {
    pub(super) fn of_size(bytes: u64) -> Format3Segment {
        Format3Segment {
            topic: TopicId(1),
            offsets: 0..1,
            records: 1,
            bytes,
            generation: 1,
            journal: None,
        }
    }
}

/// A range of one topic's messages in a format 3 segment that is corrupt or missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SegmentFlaw {
    pub topic: TopicId,
    pub path: PathBuf,
    pub flaw: Corruption,
}

/// Returns whether `dir`, which contains `paths`, holds a format 3 log. Reads only file headers.
pub(super) fn is_format3(
    disk: &dyn Disk,
    dir: &Path,
    paths: &[PathBuf],
) -> Result<bool, OpenError> {
    let header = |path: &Path| {
        let bytes = disk.open(path).and_then(|file| read_new_available(&*file, 0, HEADER_LEN));
        let bytes = if_present(bytes).map_err(|error| OpenError::io("read", path, &error))?;
        Ok(bytes.unwrap_or_default())
    };
    for copy in 0..COPIES {
        if let Some((version, _)) = checkpoint::decode(&header(&checkpoint::path(dir, copy))?) {
            return Ok(version == u32::from(VERSION));
        }
    }
    for path in paths.iter().filter(|path| file_number(path).is_some()) {
        if let Some(header) = header(path)?.first_chunk().and_then(FileHeader::decode) {
            return Ok(header.version == VERSION);
        }
    }
    // No file has a version. Format 3 always made its segment directory, and had no start marker.
    Ok(paths.contains(&dir.join(SEGMENT_DIR)) && !paths.contains(&started::path(dir)))
}

/// Returns whether a file in the segment directory belongs to the log.
pub(super) fn is_segment_file(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == "seg" || end == "frames" || end == "new")
}

impl Format3Log {
    /// Opens a format 3 log: reads the checkpoint and replays the journal. Also deletes incomplete
    /// temporary files, as a normal start does.
    pub(crate) fn open(disk: &dyn Disk, dir: &Path) -> Result<Format3Log, OpenError> {
        let mut stored = Vec::new();
        for copy in 0..COPIES {
            let bytes = read(disk, &checkpoint::path(dir, copy))?;
            stored.extend(bytes.and_then(|bytes| decode_checkpoint(&bytes)));
        }
        let (newest, segments) = stored.into_iter().max_by_key(|(found, _)| found.id).unzip();
        let from = newest.as_ref().map_or(0, |checkpoint| checkpoint.journal_from);
        let refuse = |reason: String| OpenError::Migration { dir: dir.to_path_buf(), reason };
        let listing = list_log_files(disk, dir, from, VERSION).map_err(|error| match error {
            OpenError::Version { path, version, .. } => refuse(format!(
                "{} has format {version}, so files of two logs are mixed; restore a backup into an \
                 empty directory",
                path.display()
            )),
            other => other,
        })?;
        let copies = CheckpointCopies { newest, ..CheckpointCopies::default() };
        let has_only_segments = copies.newest.is_none()
            && listing.journal.is_empty()
            && list(disk, &dir.join(SEGMENT_DIR))?.iter().any(|path| is_segment_file(path));
        if has_only_segments || listing.check(dir, &copies).is_err() {
            return Err(refuse(
                "both copies of its checkpoint are missing, damaged or outdated; restore \
                 checkpoint.1 from a backup, or run `danube doctor --repair` of the release that \
                 wrote the log"
                    .to_owned(),
            ));
        }
        let first_header = listing.journal.first().and_then(|file| file.header);
        let checkpoint = copies.newest.unwrap_or_else(|| Checkpoint {
            id: 1,
            incarnation: 0,
            journal_from: 0,
            journal_lsn: first_header.map_or(0, |header| header.start_lsn),
            files: Default::default(),
            topics: TopicDirectory::new(),
        });
        let journal = listing.journal.iter().map(|file| (file.path.clone(), file.len)).collect();
        // With both copies counted as intact, recovery writes no checkpoint.
        let copies = CheckpointCopies {
            safe_id: checkpoint.id,
            newest: Some(checkpoint.clone()),
            damaged: None,
        };
        let recovered = replay_journal(disk, dir, copies, listing, &mut |_| {})?;
        // Format 3 deleted the segments of a deleted topic before it wrote the next checkpoint.
        let mut segments = segments.unwrap_or_default();
        segments.retain(|segment| recovered.topics.contains_key(&segment.topic));
        Ok(Format3Log { dir: dir.to_path_buf(), checkpoint, segments, journal, recovered })
    }

    /// Returns the bytes that a migration copies.
    pub(crate) fn bytes(&self) -> u64 {
        let segments = self.segments.iter().map(|segment| segment.bytes);
        segments.chain(self.journal.iter().map(|(_, len)| *len)).fold(0, u64::saturating_add)
    }

    /// Passes every intact message of `segment` to the callback `take`, in order. Returns the
    /// ranges that are corrupt or missing.
    ///
    /// Indexes and footers are not read: each block and frame has checksums of its own, and the
    /// checkpoint says how many messages there must be.
    pub(crate) fn read_segment(
        &self,
        disk: &dyn Disk,
        segment: &Format3Segment,
        take: &mut dyn FnMut(FrameMessages) -> Result<(), OpenError>,
    ) -> Result<Vec<SegmentFlaw>, OpenError> {
        let (path, file) = self.open_segment(disk, segment)?;
        let flaw = |position, what, lost| SegmentFlaw {
            topic: segment.topic,
            path: path.clone(),
            flaw: Corruption { position, what, lost },
        };
        let Some(file) = file else {
            return Ok(vec![flaw(0, "the file is missing", segment.offsets.clone())]);
        };
        let failed = |error| OpenError::io("read", &path, &error);
        let mut scan = FrameScanner::new(file, segment.journal.unwrap_or(0)).map_err(failed)?;
        let what = "the segment's data does not match its checksums";
        let mut flaws = Vec::new();
        let mut damaged_at = None;
        let mut next = segment.offsets.start;
        let mut records = 0;
        let mut position = FILE_HEADER_LEN as u64;
        while position < scan.len() && next < segment.offsets.end {
            let wanted = next..segment.offsets.end;
            let read = match segment.journal {
                None => read_block(&mut scan, segment, position, &wanted),
                Some(_) => read_frame(&mut scan, segment, position, &wanted),
            };
            let (entry, next_position) = read.map_err(failed)?;
            match entry {
                SegmentEntry::Unrelated => {}
                SegmentEntry::Damaged => drop(damaged_at.get_or_insert(position)),
                SegmentEntry::Messages(messages) => {
                    if let Some(at) = damaged_at.take().filter(|_| next < messages.first) {
                        flaws.push(flaw(at, what, next..messages.first));
                    }
                    let count = messages.batch.len() as u64;
                    next = messages.first.saturating_add(count);
                    records += count;
                    take(messages)?;
                }
            }
            position = next_position;
        }
        if records == segment.records {
            return Ok(Vec::new());
        }
        if next < segment.offsets.end || flaws.is_empty() {
            flaws.push(flaw(damaged_at.unwrap_or(position), what, next..segment.offsets.end));
        }
        Ok(flaws)
    }

    /// Opens the file that holds the messages of `segment`; `None` if it is missing.
    fn open_segment(
        &self,
        disk: &dyn Disk,
        segment: &Format3Segment,
    ) -> Result<(PathBuf, Option<Arc<dyn DiskFile>>), OpenError> {
        let Format3Segment { topic, offsets, generation, journal, .. } = segment;
        let name = match journal {
            None => format!("{:010}-{:020}-{generation:020}.seg", topic.0, offsets.start),
            Some(sequence) => format!("{sequence:020}.frames"),
        };
        let segment_path = self.dir.join(SEGMENT_DIR).join(name);
        // A journal file was moved to the segment directory only after the checkpoint that names
        // it.
        let unmoved = journal.map(|sequence| file_path(&self.dir, sequence));
        for path in [Some(segment_path.clone()), unmoved].into_iter().flatten() {
            let opened = if_present(disk.open(&path));
            if let Some(file) = opened.map_err(|error| OpenError::io("read", &path, &error))? {
                return Ok((path, Some(file)));
            }
        }
        Ok((segment_path, None))
    }
}

/// The result of reading at one position of a format 3 segment file.
enum SegmentEntry {
    Messages(FrameMessages),
    /// A valid frame that is to be skipped, because it holds no messages of this segment.
    Unrelated,
    Damaged,
}

/// Reads the block of messages at byte offset `position` of a format 3 segment. Returns the result
/// and the byte offset at which to continue.
fn read_block(
    scan: &mut FrameScanner,
    segment: &Format3Segment,
    position: u64,
    wanted: &Range<u64>,
) -> io::Result<(SegmentEntry, u64)> {
    let header = BlockHeader::decode(scan.bytes(position, BLOCK_HEADER_LEN)?, segment, wanted);
    let Some(BlockHeader { payload_crc, payload_len, count, first, time }) = header else {
        // Blocks have no magic number, so the next one is searched for byte by byte.
        return Ok((SegmentEntry::Damaged, position + 1));
    };
    let payload_at = position + BLOCK_HEADER_LEN as u64;
    let payload = Bytes::copy_from_slice(scan.bytes(payload_at, payload_len as usize)?);
    let is_intact = crc32c::crc32c(&payload) == payload_crc;
    let batch = RecordBatch::parse(payload, 0, count, payload_crc).filter(|_| is_intact);
    let buffer = Allocation::default();
    let messages = batch.map(|batch| FrameMessages { position, first, time, batch, buffer });
    Ok((
        messages.map_or(SegmentEntry::Damaged, SegmentEntry::Messages),
        payload_at + u64::from(payload_len),
    ))
}

/// Reads the journal frame at byte offset `position`. Returns the result and the byte offset at
/// which to continue.
fn read_frame(
    scan: &mut FrameScanner,
    segment: &Format3Segment,
    position: u64,
    wanted: &Range<u64>,
) -> io::Result<(SegmentEntry, u64)> {
    let Some(header) = scan.header(position)? else {
        return Ok((SegmentEntry::Damaged, scan.next_frame(position + 1)?.unwrap_or(u64::MAX)));
    };
    let next_position = position + header.frame_len();
    let is_wanted = header.kind == FrameKind::Messages
        && header.topic == segment.topic.0
        && wanted.contains(&header.first);
    if !is_wanted {
        return Ok((SegmentEntry::Unrelated, next_position));
    }
    let ScanResult::Frame(_, payload) = scan.read_frame(position)? else {
        return Ok((SegmentEntry::Damaged, next_position));
    };
    let payload = Bytes::copy_from_slice(payload);
    let extras_len = if header.extras { extras::encoded_len(&payload) } else { Some(0) };
    let batch = extras_len.and_then(|extras_len| {
        RecordBatch::parse(payload, extras_len, header.count, header.payload_crc)
    });
    let first = header.first;
    let time = header.time;
    let buffer = Allocation::default();
    let messages = batch.map(|batch| FrameMessages { position, first, time, batch, buffer });
    Ok((messages.map_or(SegmentEntry::Damaged, SegmentEntry::Messages), next_position))
}

struct BlockHeader {
    payload_crc: u32,
    payload_len: u32,
    count: u32,
    first: u64,
    time: u64,
}

impl BlockHeader {
    /// Decodes a block header of `segment`. Returns `None` if it is corrupt or the block's first
    /// message offset is outside `wanted`.
    fn decode(bytes: &[u8], segment: &Format3Segment, wanted: &Range<u64>) -> Option<BlockHeader> {
        let mut input = ByteReader(bytes);
        let crc = input.u32()?;
        let header = BlockHeader {
            payload_crc: input.u32()?,
            payload_len: input.u32()?,
            count: input.u32()?,
            first: input.u64()?,
            time: input.u64()?,
        };
        if !wanted.contains(&header.first) || header.payload_len as usize > FRAME_PAYLOAD_MAX {
            return None;
        }
        let seed = crc32c::crc32c(&segment.topic.0.to_le_bytes());
        let seed = crc32c::crc32c_append(seed, &segment.offsets.start.to_le_bytes());
        let seed = crc32c::crc32c_append(seed, &segment.generation.to_le_bytes());
        (crc == crc32c::crc32c_append(seed, &bytes[4..])).then_some(header)
    }
}

/// Decodes a format 3 checkpoint and its segment list. Returns `None` if it is corrupt or has
/// another version.
fn decode_checkpoint(bytes: &[u8]) -> Option<(Checkpoint, Vec<Format3Segment>)> {
    let (header, body) = bytes.split_at_checked(HEADER_LEN)?;
    // The header has the same layout as in the current format; check its magic and checksum.
    checkpoint::decode(header).filter(|(version, _)| *version == u32::from(VERSION))?;
    let mut header = ByteReader(&header[16..]);
    let id = header.u64()?;
    let journal_from = header.u64()?;
    let journal_lsn = header.u64()?;
    let incarnation = header.u32()?;
    let topic_count = header.u32()?;
    if header.u64()? != body.len() as u64 || header.u32()? != crc32c::crc32c(body) {
        return None;
    }
    let mut input = ByteReader(body);
    let mut topics = TopicDirectory::new();
    let mut segments = Vec::new();
    for _ in 0..topic_count {
        let topic = TopicId(input.u32()?);
        topics.insert(topic, decode_topic(&mut input, topic, &mut segments)?);
    }
    let files = Default::default();
    let checkpoint = Checkpoint { id, incarnation, journal_from, journal_lsn, files, topics };
    input.0.is_empty().then_some((checkpoint, segments))
}

fn decode_topic(
    input: &mut ByteReader<'_>,
    topic: TopicId,
    segments: &mut Vec<Format3Segment>,
) -> Option<TopicSnapshot> {
    const TAIL_LOST: u8 = 1;
    const SYNCED_MODE: u8 = 2;
    const DAMAGED: u8 = 4;
    let epoch = input.u32()?;
    let sealed = input.u64()?;
    let offset_min = input.u64()?;
    let time = input.u64()?;
    let flags = input.u8()?;
    let damage = match flags & DAMAGED {
        0 => None,
        _ => Some(RecordedDamage {
            file: input.text()?,
            position: input.u64()?,
            what: input.text()?,
        }),
    };
    for _ in 0..input.u32()? {
        let offsets = input.u64()?..input.u64()?;
        let generation = input.u64()?;
        let bytes = input.u64()?;
        let records = input.u64()?;
        let _first_time = input.u64()?;
        let _last_time = input.u64()?;
        let journal = Some(input.u64()?).filter(|sequence| *sequence != u64::MAX);
        segments.push(Format3Segment { topic, offsets, records, bytes, generation, journal });
    }
    Some(TopicSnapshot {
        epoch,
        sealed,
        offset_min,
        time,
        tail_lost: flags & TAIL_LOST != 0,
        synced_mode: flags & SYNCED_MODE != 0,
        damage,
        progress: directory::decode_progress(input)?,
        sequences: directory::decode_sequences(input)?,
        ..TopicSnapshot::default()
    })
}
