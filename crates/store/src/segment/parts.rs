//! Writes and reads the parts of a progress file. A part is a run of compressed blocks of one
//! subscription's progress. Like a checkpoint, each part is stored twice.

use super::SegmentWriter;
use crate::disk::{Disk, DiskFile, read_new_available};
use crate::format::block::{self, ProgressBlock};
use crate::format::chain::ChainPart;
use crate::format::header::file_path;
use std::io;
use std::path::Path;

/// The size at which one part of a progress file is full, and the next begins.
const PART_BYTES: usize = 1 << 20;
/// Padding between the two copies of each part of a progress file, so that they share no disk
/// sector.
const SPACER: [u8; 4096] = [0; 4096];

/// The blocks that were read from one part of a progress file.
pub(crate) struct PartContent {
    pub blocks: Vec<ProgressBlock>,
    /// Whether the blocks were read from their second stored copy, because the first is damaged.
    pub is_from_second_copy: bool,
}

impl ChainPart {
    /// Returns the size on disk of this part of a progress file, including its second copy.
    pub(crate) fn file_bytes(&self) -> u64 {
        2 * u64::from(self.len) + SPACER.len() as u64
    }

    /// Reads this part of a progress file in `dir`. Returns `None` if the file is missing, or both
    /// stored copies of the part are damaged.
    pub(crate) fn read(&self, disk: &dyn Disk, dir: &Path) -> io::Result<Option<PartContent>> {
        match disk.open(&file_path(dir, self.file)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => self.read_from(&*opened?),
        }
    }

    /// Like [`read`](Self::read), for a file that is open.
    pub(crate) fn read_from(&self, file: &dyn DiskFile) -> io::Result<Option<PartContent>> {
        let first = self.read_copy(file, 0);
        if let Ok(Some(blocks)) = first {
            return Ok(Some(PartContent { blocks, is_from_second_copy: false }));
        }
        match self.read_copy(file, 1)? {
            Some(blocks) => Ok(Some(PartContent { blocks, is_from_second_copy: true })),
            None => first.map(|_| None),
        }
    }

    /// Reads one of the two stored copies (0 or 1) of this part of a progress file. Returns `None`
    /// if that copy is damaged.
    pub(crate) fn read_copy(
        &self,
        file: &dyn DiskFile,
        copy: u64,
    ) -> io::Result<Option<Vec<ProgressBlock>>> {
        let len = u64::from(self.len);
        let at = self.position.saturating_add(copy * (len + SPACER.len() as u64));
        if at.saturating_add(len) > file.len()? {
            return Ok(None);
        }
        let bytes = read_new_available(file, at, self.len as usize)?;
        Ok((crc32c::crc32c(&bytes) == self.crc).then(|| block::decode_all(&bytes)).flatten())
    }
}

/// Builds the list of the file ranges (parts) that hold one subscription's progress, and writes
/// those that are new.
pub(crate) struct PartWriter<'a> {
    writer: &'a mut SegmentWriter,
    parts: Vec<ChainPart>,
    /// The encoded progress blocks that are not written yet, and will form the file's next part.
    buffer: Vec<u8>,
}

impl<'a> PartWriter<'a> {
    pub(crate) fn new(writer: &'a mut SegmentWriter) -> PartWriter<'a> {
        PartWriter { writer, parts: Vec::new(), buffer: Vec::new() }
    }

    pub(crate) fn push(&mut self, block: &ProgressBlock) -> io::Result<()> {
        self.buffer.extend_from_slice(&block.encoded);
        if self.buffer.len() >= PART_BYTES { self.end_part() } else { Ok(()) }
    }

    /// Adds a part of an earlier progress file to the list, without copying it.
    pub(crate) fn keep(&mut self, part: ChainPart) -> io::Result<()> {
        self.end_part()?;
        self.parts.push(part);
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<Vec<ChainPart>> {
        self.end_part()?;
        Ok(self.parts)
    }

    fn end_part(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        self.parts.push(ChainPart {
            file: self.writer.number(),
            position: self.writer.len(),
            len: self.buffer.len() as u32,
            crc: crc32c::crc32c(&self.buffer),
        });
        for bytes in [&self.buffer[..], &SPACER, &self.buffer] {
            self.writer.push_bytes(bytes)?;
        }
        self.buffer.clear();
        Ok(())
    }
}
