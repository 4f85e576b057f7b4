//! Reads the messages of one extent in order and reports its corrupt ranges.
//!
//! A journal file interleaves all topics, so frames of other topics are skipped. After a corrupt
//! header, the next valid frame's log sequence number and offsets show whether this topic lost
//! anything. I/O errors are returned as errors, never reported as data loss, and no input causes a
//! panic or an endless loop.

use super::window::{Allocation, ReadBuffer};
use crate::disk::{DiskFile, read_new_available};
use crate::format::batch::RecordBatch;
use crate::format::extent::{
    BatchLocation, Extent, ExtentBuilder, GAP_MAX, IndexEntry, decode_index,
};
use crate::format::extras;
use crate::format::frame::{FRAME_HEADER_LEN, FRAME_MAGIC, FrameHeader, FrameKind};
use crate::format::header::original_number;
use crate::format::lineage::TopicAncestry;
use crate::format::time_search::TimeSearch;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// Bytes to read at once at the start of a read or after a seek.
const FIRST_READ_BYTES: u64 = 128 << 10;
/// Bytes to read at once during sequential reads.
const SEQUENTIAL_READ_BYTES: u64 = 1 << 20;

/// A corrupt range in a segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Corruption {
    /// Byte offset of the corruption in the file.
    pub position: u64,
    /// Description of the corruption.
    pub what: &'static str,
    /// The message offsets that are lost. Empty if only metadata, such as an index, is corrupt.
    pub lost: Range<u64>,
}

/// The messages of one frame, as read from disk.
pub(crate) struct FrameMessages {
    /// Byte offset of the frame in the file.
    pub position: u64,
    /// Offset of the first message.
    pub first: u64,
    /// Time at which the messages were written, in milliseconds since the Unix epoch.
    pub time: u64,
    pub batch: RecordBatch,
    /// The read buffer that `batch` is a slice of, if any.
    pub buffer: Allocation,
}

impl FrameMessages {
    /// Returns the location of these messages, given their file number.
    pub(crate) fn location(&self, file: u64) -> BatchLocation {
        let FrameMessages { position, first, time, batch, .. } = self;
        // A frame's limit keeps count and length far below 2^32.
        let count = batch.len() as u32;
        let payload_len = batch.byte_len() as u32;
        BatchLocation { first: *first, file, position: *position, time: *time, count, payload_len }
    }
}

/// One item produced by reading an extent.
pub(crate) enum ExtentItem {
    Messages(FrameMessages),
    /// A range of messages that is unreadable.
    Lost(Corruption),
}

/// A reader for one extent, holding its open file, index and read buffer.
pub(crate) struct ExtentReader {
    pub ancestry: TopicAncestry,
    pub extent: Extent,
    index: Vec<IndexEntry>,
    /// Whether the index is missing, so that one entry of any length spans the extent.
    lacks_index: bool,
    file: Arc<dyn DiskFile>,
    window: ReadBuffer,
    /// Where the last read ended, as (message offset, byte offset). Lets a sequential read resume
    /// without rescanning.
    resume_at: (u64, u64),
}

impl ExtentReader {
    /// Opens `extent` in `file`. Reads the index from the file unless `index` is given. If the
    /// stored index is corrupt, falls back to scanning and also returns the corruption.
    pub(crate) fn open(
        file: Arc<dyn DiskFile>,
        ancestry: TopicAncestry,
        extent: Extent,
        index: Option<Vec<IndexEntry>>,
    ) -> io::Result<(ExtentReader, Option<Corruption>)> {
        let mut corruption = None;
        let spanning_index = vec![extent.spanning_entry()];
        let mut lacks_index = index.is_none() && extent.entries == 0;
        let index = match index {
            Some(index) => index,
            None if extent.index == 0 => spanning_index,
            None => read_index(&*file, &extent)?.unwrap_or_else(|| {
                let lost = extent.base..extent.base;
                corruption = Some(Corruption {
                    position: extent.index,
                    what: "the segment index is damaged",
                    lost,
                });
                lacks_index = true;
                spanning_index
            }),
        };
        let window = ReadBuffer::default();
        let resume_at = (0, 0);
        Ok((
            ExtentReader { ancestry, extent, index, lacks_index, file, window, resume_at },
            corruption,
        ))
    }

    pub(crate) fn index(&self) -> &[IndexEntry] {
        &self.index
    }

    /// Switches the reader to another extent of the same topic and file, keeping its read buffer.
    pub(crate) fn switch_to(&mut self, extent: Extent, index: Vec<IndexEntry>) {
        self.extent = extent;
        self.index = index;
        self.lacks_index = false;
    }

    /// Passes the extent's messages and corrupt ranges, from message offset `from` on, to the
    /// callback `take` until that returns `false`. A later read can fetch the rejected item again.
    pub(crate) fn read(
        &mut self,
        from: u64,
        take: &mut dyn FnMut(ExtentItem) -> bool,
    ) -> io::Result<()> {
        let first = self.index.partition_point(|entry| entry.first <= from).saturating_sub(1);
        let mut next = from.max(self.extent.base);
        let mut hole = None;
        for at in first..self.index.len() {
            let entry = self.index[at];
            if entry.first >= self.extent.end {
                // A branch shares this extent only up to here.
                break;
            }
            let mut position = entry.from;
            if at == first && self.resume_at.0 <= from && entry.to >= self.resume_at.1 {
                position = position.max(self.resume_at.1);
            }
            // Expected log sequence number of the next frame.
            let mut lsn = None;
            while position < entry.to {
                let Some(header) = self.header(position, at)? else {
                    let following = self.search(position + 1, at)?;
                    let only_one = |following: &FrameHeader| {
                        lsn.is_some_and(|lsn: u64| lsn.checked_add(1) == Some(following.lsn))
                    };
                    let is_other_topic = following.is_some_and(|(_, following)| {
                        only_one(&following) && !self.ancestry.includes(following.previous)
                    });
                    if !is_other_topic {
                        hole.get_or_insert(position);
                    }
                    let Some((found, _)) = following else { break };
                    position = found;
                    lsn = None;
                    continue;
                };
                let (framed_by, until) = self.ancestry.framed_by(header.first);
                let end = header.first.saturating_add(header.count.into()).min(until);
                let begin = position;
                lsn = header.lsn.checked_add(1);
                position += header.frame_len();
                let is_ours = header.kind == FrameKind::Messages && header.topic == framed_by.0;
                if !is_ours || header.first >= self.extent.end {
                    continue;
                }
                if end > next {
                    if let Some(position) = hole.take()
                        && header.first > next
                    {
                        let what = "a frame's header does not hold";
                        let corruption = Corruption { position, what, lost: next..header.first };
                        if !take(ExtentItem::Lost(corruption)) {
                            return Ok(());
                        }
                    }
                    if !take(self.read_frame(begin, &header, end, at)?) {
                        return Ok(());
                    }
                    next = end;
                }
                // Resume at `next`, not at the frame's `end`, which can be lower if the branch's
                // source topic was later copied into this log again.
                self.resume_at = (next, position);
            }
        }
        if let Some(position) = hole.filter(|_| next < self.extent.end) {
            let what = "a frame's header does not hold";
            take(ExtentItem::Lost(Corruption { position, what, lost: next..self.extent.end }));
        }
        Ok(())
    }

    /// Returns the offset in the extent at which `search` ends.
    pub(crate) fn offset_at(&mut self, search: TimeSearch) -> io::Result<Option<u64>> {
        let passed = search.count_passed(self.index.iter().map(|entry| entry.time));
        // Start one entry early: a later frame within it may already match.
        let from = self.index[passed.saturating_sub(1)].first.max(self.extent.base);
        // Do not read through a long run of timestamps in the future.
        let until = self.index.get(passed + 1).map_or(u64::MAX, |entry| entry.first);
        let mut found = None;
        self.read(from, &mut |item| {
            let ExtentItem::Messages(FrameMessages { first, time, .. }) = item else { return true };
            if search.passes(time) {
                found = None;
                return true;
            }
            found.get_or_insert(first);
            !search.ends_at(time) && first < until
        })?;
        Ok(found)
    }

    /// Reads the whole extent. Returns its corrupt ranges, and one extent for each intact run of
    /// messages.
    pub(crate) fn salvage(&mut self) -> io::Result<(Vec<Corruption>, Vec<Extent>)> {
        let mut corruptions = Vec::<Corruption>::new();
        let mut parts = Vec::<ExtentBuilder>::new();
        let file = self.extent.file;
        let mut records = 0;
        let mut continues = false;
        self.read(self.extent.base, &mut |item| {
            match item {
                ExtentItem::Messages(messages) => {
                    let batch = messages.location(file);
                    records += u64::from(batch.count);
                    match parts.last_mut().filter(|_| continues) {
                        Some(part) => part.add(&batch),
                        None => parts.push(ExtentBuilder::begin(&batch)),
                    }
                    continues = true;
                }
                ExtentItem::Lost(corruption) => {
                    continues = false;
                    match corruptions
                        .last_mut()
                        .filter(|last| last.lost.end == corruption.lost.start)
                    {
                        Some(last) => last.lost.end = corruption.lost.end,
                        None => corruptions.push(corruption),
                    }
                }
            }
            true
        })?;
        if records == self.extent.records {
            // The record count matches, so the skipped offsets had no messages.
            corruptions
                .iter_mut()
                .for_each(|corruption| corruption.lost.end = corruption.lost.start);
        }
        Ok((corruptions, parts.iter().map(ExtentBuilder::without_index).collect()))
    }

    /// Reads and verifies the frame at byte offset `position`, and returns those of its messages
    /// whose offsets are below `end`.
    fn read_frame(
        &mut self,
        position: u64,
        header: &FrameHeader,
        end: u64,
        at: usize,
    ) -> io::Result<ExtentItem> {
        let begin = position + FRAME_HEADER_LEN as u64;
        let until = self.read_end(position, at);
        let payload = self.window.get(&*self.file, begin, header.payload_len as usize, until)?;
        let FrameHeader { first, time, count, payload_crc, .. } = *header;
        let what = if header.matches_payload(&payload) {
            let extras_len = if header.extras { extras::encoded_len(&payload) } else { Some(0) };
            let batch = extras_len
                .and_then(|extras_len| RecordBatch::parse(payload, extras_len, count, payload_crc));
            match batch {
                Some(batch) => {
                    let batch = batch.first(usize::try_from(end - first).unwrap_or(usize::MAX));
                    return Ok(ExtentItem::Messages(FrameMessages {
                        position,
                        first,
                        time,
                        batch,
                        buffer: self.window.allocation(),
                    }));
                }
                None => "a frame's records do not fit",
            }
        } else {
            "a frame's payload does not match its checksum"
        };
        Ok(ExtentItem::Lost(Corruption { position, what, lost: first..end }))
    }

    /// Returns the frame header at byte offset `position` if it is valid and the frame ends within
    /// the file range of the index entry numbered `at`.
    fn header(&mut self, position: u64, at: usize) -> io::Result<Option<FrameHeader>> {
        let until = self.read_end(position, at);
        let bytes = self.window.get(&*self.file, position, FRAME_HEADER_LEN, until)?;
        let header = bytes
            .first_chunk()
            .and_then(|bytes| FrameHeader::decode(bytes, original_number(self.extent.file)));
        let to = self.index[at].to;
        Ok(header.filter(|header| position.saturating_add(header.frame_len()) <= to))
    }

    /// Finds the next valid frame header at or after byte offset `position`, within the file range
    /// of the index entry numbered `at`.
    fn search(&mut self, mut position: u64, at: usize) -> io::Result<Option<(u64, FrameHeader)>> {
        let to = self.index[at].to;
        while position + FRAME_HEADER_LEN as u64 <= to {
            let until = self.read_end(position, at);
            let read = self.window.get(&*self.file, position, FRAME_HEADER_LEN, until)?.len();
            if read < FRAME_HEADER_LEN {
                break;
            }
            let buffered = self.window.buffered(position);
            match buffered.windows(FRAME_MAGIC.len()).position(|bytes| bytes == FRAME_MAGIC) {
                Some(skip) => {
                    position += skip as u64;
                    if let Some(header) = self.header(position, at)? {
                        return Ok(Some((position, header)));
                    }
                    position += 1;
                }
                // The magic may begin in the last bytes.
                None => position += (buffered.len() - (FRAME_MAGIC.len() - 1)) as u64,
            }
        }
        Ok(None)
    }

    /// Returns the byte offset at which a buffered read from `position` should end: the end of the
    /// index entry numbered `at`, extended over nearby entries up to the read size limit.
    fn read_end(&self, position: u64, at: usize) -> u64 {
        let continues = self.resume_at.1 == position;
        let limit = position.saturating_add(if continues {
            SEQUENTIAL_READ_BYTES
        } else {
            FIRST_READ_BYTES
        });
        let mut until = self.index[at].to;
        if self.lacks_index {
            return until.min(limit);
        }
        for entry in &self.index[at + 1..] {
            let near = entry.from.checked_sub(until).is_some_and(|gap| gap < GAP_MAX);
            if entry.to > limit || !near {
                break;
            }
            until = entry.to;
        }
        until
    }
}

/// Reads the index of `extent` and clips it to the extent's byte range. Returns `None` if it is
/// corrupt.
fn read_index(file: &dyn DiskFile, extent: &Extent) -> io::Result<Option<Vec<IndexEntry>>> {
    let len = extent.index_len();
    // Check the bounds before allocating.
    if extent.index.checked_add(len).is_none_or(|end| file.len().is_ok_and(|len| end > len)) {
        return Ok(None);
    }
    let len = usize::try_from(len).map_err(io::Error::other)?;
    let bytes = read_new_available(file, extent.index, len)?;
    let Some(mut index) = decode_index(original_number(extent.file), &bytes) else {
        return Ok(None);
    };
    index.retain_mut(|entry| {
        entry.from = entry.from.max(extent.from);
        entry.to = entry.to.min(extent.to);
        entry.from < entry.to
    });
    Ok(Some(index).filter(|index| !index.is_empty()))
}
