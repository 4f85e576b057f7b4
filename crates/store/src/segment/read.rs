//! Reading an extent: its messages in order, and what of it does not hold.
//!
//! The frames of a journal file follow one another, whosever they are, so an extent is read by passing
//! over those of others. Where a header does not hold, the next frame that does says whether anything
//! of this topic stood there: by the number that is missing, or by its own offsets.
//!
//! Law: what is handed on is whole, in order, and of this extent; what is lost is named once; what the
//! disk refuses to read is an error and never a loss. No bytes make it panic or stand still.

use super::window::Window;
use crate::disk::{DiskFile, read_new_available};
use crate::format::batch::RecordBatch;
use crate::format::extent::{Batch, Extent, GAP_MAX, IndexEntry, Part, decode_index};
use crate::format::extras;
use crate::format::frame::{FRAME_HEADER_LEN, FRAME_MAGIC, FrameHeader, FrameKind};
use crate::format::header::written_as;
use crate::format::lineage::Whose;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// Bytes read at once where a read begins.
const AHEAD_FIRST: u64 = 128 << 10;
/// Bytes read at once where reads go on in order.
const AHEAD_NEXT: u64 = 1 << 20;

/// Something that does not hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Flaw {
    /// Byte of the file.
    pub position: u64,
    /// What is wrong there.
    pub what: &'static str,
    /// Offsets lost by it. None if it only leads to messages, which are there.
    pub lost: Range<u64>,
}

/// Messages of one frame.
pub(crate) struct Messages {
    /// Byte of the file where the frame begins.
    pub position: u64,
    /// Offset of the first one.
    pub first: u64,
    /// When they were framed.
    pub time: u64,
    /// The messages.
    pub batch: RecordBatch,
}

impl Messages {
    /// Where they are, in file `file`.
    pub(crate) fn place(&self, file: u64) -> Batch {
        let Messages { position, first, time, batch } = self;
        // A frame's limit keeps count and length far below 2^32.
        let (count, payload_len) = (batch.len() as u32, batch.byte_len() as u32);
        Batch { first: *first, file, position: *position, time: *time, count, payload_len }
    }
}

/// What an extent has next.
pub(crate) enum Piece {
    /// Messages.
    Messages(Messages),
    /// Nothing that can be read.
    Lost(Flaw),
}

/// An extent with its open file.
pub(crate) struct OpenExtent {
    pub whose: Whose,
    pub extent: Extent,
    index: Vec<IndexEntry>,
    /// Whether there is no index, so that the only entry may be of any length.
    is_bare: bool,
    file: Arc<dyn DiskFile>,
    window: Window,
    /// Where the last read ended: all messages below this offset are before this byte.
    left_off: (u64, u64),
}

impl OpenExtent {
    /// Opens `extent` in `file`, with its index if that is known. Else it is read; the flaw
    /// is that it does not hold.
    pub(crate) fn open(
        file: Arc<dyn DiskFile>,
        whose: Whose,
        extent: Extent,
        index: Option<Vec<IndexEntry>>,
    ) -> io::Result<(OpenExtent, Option<Flaw>)> {
        let (mut flaw, whole) = (None, vec![extent.whole()]);
        let mut is_bare = index.is_none() && extent.entries == 0;
        let index = match index {
            Some(index) => index,
            None if extent.index == 0 => whole,
            None => read_index(&*file, &extent)?.unwrap_or_else(|| {
                let lost = extent.base..extent.base;
                flaw = Some(Flaw { position: extent.index, what: "an index does not hold", lost });
                is_bare = true;
                whole
            }),
        };
        let (window, left_off) = (Window::default(), (0, 0));
        Ok((OpenExtent { whose, extent, index, is_bare, file, window, left_off }, flaw))
    }

    /// Goes on with `extent` of the same topic and file, which may begin or end elsewhere.
    pub(crate) fn change(&mut self, extent: Extent, index: Vec<IndexEntry>) {
        (self.extent, self.index, self.is_bare) = (extent, index, false);
    }

    /// Hands what there is from offset `from` on to `take`, until it wants no more. What it did not
    /// want comes again.
    pub(crate) fn read(
        &mut self,
        from: u64,
        take: &mut dyn FnMut(Piece) -> bool,
    ) -> io::Result<()> {
        let first = self.index.partition_point(|entry| entry.first <= from).saturating_sub(1);
        let mut next = from.max(self.extent.base);
        let mut hole = None;
        for at in first..self.index.len() {
            let entry = self.index[at];
            if entry.first >= self.extent.end {
                // It is shared, and ends here.
                break;
            }
            let mut position = entry.from;
            if at == first && self.left_off.0 <= from && entry.to >= self.left_off.1 {
                position = position.max(self.left_off.1);
            }
            // Number of the frame that is to come next.
            let mut lsn = None;
            while position < entry.to {
                let Some(header) = self.header(position, at)? else {
                    let behind = self.search(position + 1, at)?;
                    let only_one = |behind: &FrameHeader| {
                        lsn.is_some_and(|lsn: u64| lsn.checked_add(1) == Some(behind.lsn))
                    };
                    let anothers = behind.is_some_and(|(_, behind)| {
                        only_one(&behind) && !self.whose.includes(behind.previous)
                    });
                    if !anothers {
                        hole.get_or_insert(position);
                    }
                    let Some((found, _)) = behind else { break };
                    (position, lsn) = (found, None);
                    continue;
                };
                let (framed_by, until) = self.whose.framed_by(header.first);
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
                        let flaw = Flaw { position, what, lost: next..header.first };
                        if !take(Piece::Lost(flaw)) {
                            return Ok(());
                        }
                    }
                    if !take(self.piece(begin, &header, end, at)?) {
                        return Ok(());
                    }
                    next = end;
                }
                self.left_off = (end, position);
            }
        }
        if let Some(position) = hole.filter(|_| next < self.extent.end) {
            let what = "a frame's header does not hold";
            take(Piece::Lost(Flaw { position, what, lost: next..self.extent.end }));
        }
        Ok(())
    }

    /// The first offset with a time of `time` or later, if there is one.
    pub(crate) fn offset_at(&mut self, time: u64) -> io::Result<Option<u64>> {
        // The entry before the first one that is late enough may have such a frame behind it.
        let at = self.index.partition_point(|entry| entry.time < time).saturating_sub(1);
        let (from, mut found) = (self.index[at].first.max(self.extent.base), None);
        self.read(from, &mut |piece| {
            if let Piece::Messages(Messages { first, time: when, .. }) = piece {
                found = (when >= time).then_some(first);
            }
            found.is_none()
        })?;
        Ok(found)
    }

    /// All that does not hold, and what of the extent does: one for each stretch without a loss.
    pub(crate) fn salvage(&mut self) -> io::Result<(Vec<Flaw>, Vec<Extent>)> {
        let (mut flaws, mut parts) = (Vec::<Flaw>::new(), Vec::<Part>::new());
        let (file, mut records, mut goes_on) = (self.extent.file, 0, false);
        self.read(self.extent.base, &mut |piece| {
            match piece {
                Piece::Messages(messages) => {
                    let batch = messages.place(file);
                    records += u64::from(batch.count);
                    match parts.last_mut().filter(|_| goes_on) {
                        Some(part) => part.add(&batch),
                        None => parts.push(Part::begin(&batch)),
                    }
                    goes_on = true;
                }
                Piece::Lost(flaw) => {
                    goes_on = false;
                    match flaws.last_mut().filter(|last| last.lost.end == flaw.lost.start) {
                        Some(last) => last.lost.end = flaw.lost.end,
                        None => flaws.push(flaw),
                    }
                }
            }
            true
        })?;
        if records == self.extent.records {
            // All of them are there: offsets that are not had no message.
            flaws.iter_mut().for_each(|flaw| flaw.lost.end = flaw.lost.start);
        }
        Ok((flaws, parts.iter().map(Part::bare).collect()))
    }

    /// The messages below `end` of the frame at `position`, if they hold.
    fn piece(
        &mut self,
        position: u64,
        header: &FrameHeader,
        end: u64,
        at: usize,
    ) -> io::Result<Piece> {
        let begin = position + FRAME_HEADER_LEN as u64;
        let until = self.until(position, at);
        let payload = self.window.get(&*self.file, begin, header.payload_len as usize, until)?;
        let FrameHeader { first, time, count, payload_crc, .. } = *header;
        let what = if header.holds(&payload) {
            let front = if header.extras { extras::front_len(&payload) } else { Some(0) };
            let batch =
                front.and_then(|front| RecordBatch::parse(payload, front, count, payload_crc));
            match batch {
                Some(batch) => {
                    let batch = batch.first(usize::try_from(end - first).unwrap_or(usize::MAX));
                    return Ok(Piece::Messages(Messages { position, first, time, batch }));
                }
                None => "a frame's records do not fit",
            }
        } else {
            "a frame's payload does not match its checksum"
        };
        Ok(Piece::Lost(Flaw { position, what, lost: first..end }))
    }

    /// The whole header at `position`, which is within entry `at`.
    fn header(&mut self, position: u64, at: usize) -> io::Result<Option<FrameHeader>> {
        let until = self.until(position, at);
        let bytes = self.window.get(&*self.file, position, FRAME_HEADER_LEN, until)?;
        let header = bytes
            .first_chunk()
            .and_then(|bytes| FrameHeader::decode(bytes, written_as(self.extent.file)));
        let to = self.index[at].to;
        Ok(header.filter(|header| position.saturating_add(header.frame_len()) <= to))
    }

    /// Searches from `position` on for the next whole header in entry `at`.
    fn search(&mut self, mut position: u64, at: usize) -> io::Result<Option<(u64, FrameHeader)>> {
        let to = self.index[at].to;
        while position + FRAME_HEADER_LEN as u64 <= to {
            let until = self.until(position, at);
            let read = self.window.get(&*self.file, position, FRAME_HEADER_LEN, until)?.len();
            if read < FRAME_HEADER_LEN {
                break;
            }
            let held = self.window.held(position);
            match held.windows(FRAME_MAGIC.len()).position(|bytes| bytes == FRAME_MAGIC) {
                Some(skip) => {
                    position += skip as u64;
                    if let Some(header) = self.header(position, at)? {
                        return Ok(Some((position, header)));
                    }
                    position += 1;
                }
                // The magic may begin in the last bytes.
                None => position += (held.len() - (FRAME_MAGIC.len() - 1)) as u64,
            }
        }
        Ok(None)
    }

    /// Up to where to read from `position` in entry `at` on: to its end, which is that of a large frame
    /// or near, and on to the end of others that are near.
    fn until(&self, position: u64, at: usize) -> u64 {
        let goes_on = self.left_off.1 == position;
        let most = position.saturating_add(if goes_on { AHEAD_NEXT } else { AHEAD_FIRST });
        let mut until = self.index[at].to;
        if self.is_bare {
            return until.min(most);
        }
        for entry in &self.index[at + 1..] {
            let near = entry.from.checked_sub(until).is_some_and(|gap| gap < GAP_MAX);
            if entry.to > most || !near {
                break;
            }
            until = entry.to;
        }
        until
    }
}

/// The index of `extent`, as far as it is about that; `None` if it does not hold.
fn read_index(file: &dyn DiskFile, extent: &Extent) -> io::Result<Option<Vec<IndexEntry>>> {
    let len = extent.index_len();
    // Before there is memory for it.
    if extent.index.checked_add(len).is_none_or(|end| file.len().is_ok_and(|len| end > len)) {
        return Ok(None);
    }
    let len = usize::try_from(len).map_err(io::Error::other)?;
    let bytes = read_new_available(file, extent.index, len)?;
    let Some(mut index) = decode_index(written_as(extent.file), &bytes) else { return Ok(None) };
    index.retain_mut(|entry| {
        (entry.from, entry.to) = (entry.from.max(extent.from), entry.to.min(extent.to));
        entry.from < entry.to
    });
    Ok(Some(index).filter(|index| !index.is_empty()))
}
