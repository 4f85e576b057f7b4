//! Rebuilds a log directory from an uploaded checkpoint and the WAL chunks that follow it. Only
//! frames with valid checksums and consecutive log sequence numbers are accepted.

mod suffix;
mod tail;

pub use suffix::JournalSuffix;
pub use tail::UploadedTail;

use crate::compact::checkpoint::{self, Checkpoint};
use crate::disk::{Disk, DiskFile, OsDisk, ScratchDisk};
use crate::error::OpenError;
use crate::format::frame::{FRAME_HEADER_LEN, FrameHeader, JournalTip};
use crate::format::header::{FILE_HEADER_LEN, FORMAT_VERSION, FileHeader, file_path};
use danube_core::Incarnation;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Size in bytes at which a rebuild starts the next journal file. Temporary logs use smaller files,
/// which can be uploaded in parallel.
const FILE_LEN: u64 = 64 << 20;
const SCRATCH_FILE_LEN: u64 = 8 << 20;
/// Bytes to buffer per write.
const WRITE_LEN: usize = 256 << 10;

/// An error from rebuilding a log from remote storage.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// The checkpoint is corrupt or has an unsupported format version.
    #[error("the checkpoint is damaged or was written by another version of Danube")]
    Checkpoint,
    /// A WAL chunk is corrupt or truncated at this byte offset.
    #[error("an uploaded WAL chunk is damaged at byte {0}")]
    Damaged(usize),
    /// There is a gap in the log sequence numbers before a WAL chunk.
    #[error("the uploaded log has a gap: expected frame {expected}, found frame {found}")]
    Missing {
        /// The first missing log sequence number.
        expected: u64,
        /// The first log sequence number after the gap.
        found: u64,
    },
    /// A local disk operation failed.
    #[error("{0}")]
    Disk(#[from] OpenError),
}

/// Reads and verifies the frames of a WAL chunk.
struct ChunkFrames<'a> {
    header: FileHeader,
    chunk: &'a [u8],
    /// Byte offset of the next frame.
    at: usize,
}

impl<'a> ChunkFrames<'a> {
    fn new(chunk: &'a [u8]) -> Result<ChunkFrames<'a>, RebuildError> {
        let header = chunk.first_chunk().and_then(FileHeader::decode);
        let header = header.filter(|header| header.version == FORMAT_VERSION);
        let header = header.ok_or(RebuildError::Damaged(0))?;
        Ok(ChunkFrames { header, chunk, at: FILE_HEADER_LEN })
    }

    /// Returns the next frame with its payload, or `None` at the end of the chunk.
    fn read(&mut self) -> Result<Option<(FrameHeader, &'a [u8])>, RebuildError> {
        if self.at >= self.chunk.len() {
            return Ok(None);
        }
        let frame = self.chunk[self.at..].first_chunk();
        let frame = frame.and_then(|bytes| FrameHeader::decode(bytes, self.header.sequence));
        let frame = frame.ok_or(RebuildError::Damaged(self.at))?;
        let from = self.at + FRAME_HEADER_LEN;
        let payload = self.chunk.get(from..from + frame.payload_len as usize);
        let payload = payload.filter(|payload| frame.matches_payload(payload));
        let payload = payload.ok_or(RebuildError::Damaged(self.at))?;
        self.at = from + payload.len();
        Ok(Some((frame, payload)))
    }
}

/// Writes a new log directory from a checkpoint and a sequence of WAL chunks.
pub struct LogRebuilder {
    disk: &'static dyn Disk,
    file_len: u64,
    dir: PathBuf,
    checkpoint: Checkpoint,
    tip: JournalTip,
    incarnation: u32,
    /// Sequence number of the next journal file.
    next: u64,
    /// The journal file that is being written.
    file: Option<OutputFile>,
    /// Bytes that are buffered for the current journal file and not yet written.
    buffer: Vec<u8>,
}

/// A journal file that is being rebuilt.
struct OutputFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    /// The bytes written so far.
    len: u64,
}

impl LogRebuilder {
    /// Starts rebuilding in the empty directory `dir` from the checkpoint of a
    /// [`LogSnapshot`](crate::LogSnapshot).
    ///
    /// # Errors
    /// Returns [`RebuildError::Checkpoint`] if the checkpoint is invalid, or
    /// [`RebuildError::Disk`].
    pub fn begin(dir: &Path, checkpoint: &[u8]) -> Result<LogRebuilder, RebuildError> {
        let checkpoint = checkpoint::decode(checkpoint).and_then(|(_, content)| content);
        let checkpoint = checkpoint.ok_or(RebuildError::Checkpoint)?;
        OsDisk.make_dir(dir).map_err(|error| OpenError::io("create", dir, &error))?;
        Ok(LogRebuilder::after(dir, checkpoint))
    }

    fn after(dir: &Path, checkpoint: Checkpoint) -> LogRebuilder {
        LogRebuilder {
            disk: &OsDisk,
            file_len: FILE_LEN,
            buffer: Vec::new(),
            dir: dir.to_path_buf(),
            tip: JournalTip { lsn: checkpoint.journal_lsn, ..JournalTip::default() },
            incarnation: checkpoint.incarnation,
            next: checkpoint.journal_from,
            file: None,
            checkpoint,
        }
    }

    /// Makes the rebuild skip all syncs, for a temporary log that need not survive a crash.
    #[must_use]
    pub fn as_scratch(self) -> LogRebuilder {
        LogRebuilder { disk: &ScratchDisk, file_len: SCRATCH_FILE_LEN, ..self }
    }

    /// Returns the log sequence number of the next expected frame.
    pub fn next_lsn(&self) -> u64 {
        self.tip.lsn
    }

    /// Returns the path at which the caller must put segment `number` of the checkpoint.
    pub fn path(&self, number: u64) -> PathBuf {
        file_path(&self.dir, number)
    }

    /// Appends the frames of a WAL chunk, skipping those that are already present.
    ///
    /// # Errors
    /// Returns [`RebuildError`] for a corrupt chunk, a gap or a disk failure. The frames before the
    /// error are kept.
    pub fn append_chunk(&mut self, chunk: &[u8]) -> Result<(), RebuildError> {
        let mut frames = ChunkFrames::new(chunk)?;
        self.incarnation = self.incarnation.max(frames.header.incarnation);
        let number = self.file(&frames.header)?;
        while let Some((frame, payload)) = frames.read()? {
            if frame.lsn < self.tip.lsn {
                continue;
            }
            if frame.lsn > self.tip.lsn {
                return Err(RebuildError::Missing { expected: self.tip.lsn, found: frame.lsn });
            }
            self.push_frame(number, &frame, payload)?;
        }
        Ok(())
    }

    /// Appends the next frame to the journal file `number`.
    fn push_frame(
        &mut self,
        number: u64,
        frame: &FrameHeader,
        payload: &[u8],
    ) -> Result<(), RebuildError> {
        self.buffer.extend(frame.encode(number));
        self.buffer.extend(payload);
        self.tip = JournalTip { lsn: frame.lsn + 1, topic: frame.topic, extras: frame.extras };
        if self.buffer.len() >= WRITE_LEN {
            self.write()?;
        }
        Ok(())
    }

    /// Syncs the journal files and then writes the checkpoint. Returns the highest incarnation that
    /// wrote any part of the log.
    ///
    /// # Errors
    /// Returns [`RebuildError::Disk`] if a write fails.
    pub fn finish(mut self) -> Result<Incarnation, RebuildError> {
        self.close()?;
        let failed =
            |error: io::Error| OpenError::io("write the checkpoint into", &self.dir, &error);
        checkpoint::store(self.disk, &self.dir, &self.checkpoint).map_err(failed)?;
        Ok(Incarnation(self.incarnation))
    }

    /// Returns the number of the journal file for the next frames, starting a new file if
    /// necessary.
    fn file(&mut self, chunk: &FileHeader) -> Result<u64, RebuildError> {
        if self.file.as_ref().is_some_and(|output| output.len >= self.file_len) {
            self.close()?;
        }
        if self.file.is_none() {
            let path = file_path(&self.dir, self.next);
            let file = self.disk.create(&path);
            let file = file.map_err(|error| OpenError::io("create", &path, &error))?;
            self.file = Some(OutputFile { path, file, len: 0 });
            self.next += 1;
            let header = FileHeader {
                sequence: self.next - 1,
                start_lsn: self.tip.lsn,
                checkpoint: self.checkpoint.id,
                previous: self.tip.topic,
                previous_extras: self.tip.extras,
                ..*chunk
            };
            self.buffer.extend(header.encode());
        }
        Ok(self.next - 1)
    }

    fn write(&mut self) -> Result<(), RebuildError> {
        let Some(OutputFile { path, file, len }) = &mut self.file else { return Ok(()) };
        let written = file.write_at(*len, &mut [IoSlice::new(&self.buffer)]);
        written.map_err(|error| OpenError::io("write", path, &error))?;
        *len += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    fn close(&mut self) -> Result<(), RebuildError> {
        self.write()?;
        let Some(OutputFile { path, file, .. }) = self.file.take() else { return Ok(()) };
        Ok(file.sync_data().map_err(|error| OpenError::io("sync", &path, &error))?)
    }
}
