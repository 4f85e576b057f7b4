//! A log's directory, made of what was shipped of another.
//!
//! Law: what is written here was whole when it came, and follows frame by frame on what was there; nothing else is taken.

use crate::compact::checkpoint::{self, Checkpoint};
use crate::disk::{Disk, DiskFile, OsDisk, ScratchDisk};
use crate::error::OpenError;
use crate::format::frame::{FRAME_HEADER_LEN, FrameHeader, Tip};
use crate::format::header::{FILE_HEADER_LEN, FORMAT_VERSION, FileHeader, file_path};
use danube_core::Incarnation;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Bytes at which the next journal file is begun. Those of a scratch log may go to a shared store, and small ones go side by side.
const FILE_LEN: u64 = 64 << 20;
const SCRATCH_FILE_LEN: u64 = 8 << 20;
/// Bytes that are gathered for one write.
const WRITE_LEN: usize = 256 << 10;

/// What came that cannot be gone on from.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// It is no checkpoint of this version.
    #[error("the checkpoint is damaged, or of another version of Danube")]
    Checkpoint,
    /// It is no cut, or not whole.
    #[error("what was shipped is damaged at byte {0}")]
    Damaged(usize),
    /// Frames are missing before it.
    #[error("frames {expected} to {found} of the log were never shipped")]
    Missing {
        /// The first one that is missing.
        expected: u64,
        /// The first one that is there again.
        found: u64,
    },
    /// The disk refuses.
    #[error("{0}")]
    Disk(#[from] OpenError),
}

/// A directory that is being written.
pub struct Rebuild {
    disk: &'static dyn Disk,
    file_len: u64,
    dir: PathBuf,
    checkpoint: Checkpoint,
    tip: Tip,
    incarnation: u32,
    /// Number of the next journal file.
    next: u64,
    /// The one that is written, and its bytes.
    file: Option<(PathBuf, Arc<dyn DiskFile>, u64)>,
    /// What comes behind those.
    gathered: Vec<u8>,
}

impl Rebuild {
    /// Begins in `dir`, which is empty, with the checkpoint of a [`Base`](crate::Base).
    ///
    /// # Errors
    /// [`RebuildError::Checkpoint`], or [`RebuildError::Disk`].
    pub fn begin(dir: &Path, checkpoint: &[u8]) -> Result<Rebuild, RebuildError> {
        let checkpoint = checkpoint::decode(checkpoint).and_then(|(_, content)| content);
        let checkpoint = checkpoint.ok_or(RebuildError::Checkpoint)?;
        OsDisk.make_dir(dir).map_err(|error| OpenError::io("make", dir, &error))?;
        Ok(Rebuild {
            disk: &OsDisk,
            file_len: FILE_LEN,
            gathered: Vec::new(),
            dir: dir.to_path_buf(),
            tip: Tip { lsn: checkpoint.journal_lsn, ..Tip::default() },
            incarnation: checkpoint.incarnation,
            next: checkpoint.journal_from,
            file: None,
            checkpoint,
        })
    }

    /// For a log that no crash has to leave whole: it is written to the [`ScratchDisk`].
    #[must_use]
    pub fn as_scratch(self) -> Rebuild {
        Rebuild { disk: &ScratchDisk, file_len: SCRATCH_FILE_LEN, ..self }
    }

    /// Log sequence number of the frame that comes next.
    pub fn next(&self) -> u64 {
        self.tip.lsn
    }

    /// Where file `number` of the checkpoint belongs.
    pub fn path(&self, number: u64) -> PathBuf {
        file_path(&self.dir, number)
    }

    /// Adds a cut. What is there already is passed over.
    ///
    /// # Errors
    /// See [`RebuildError`]; frames before the fault are there.
    pub fn take(&mut self, cut: &[u8]) -> Result<(), RebuildError> {
        let header = cut.first_chunk().and_then(FileHeader::decode);
        let header = header.filter(|header| header.version == FORMAT_VERSION);
        let header = header.ok_or(RebuildError::Damaged(0))?;
        self.incarnation = self.incarnation.max(header.incarnation);
        let mut at = FILE_HEADER_LEN;
        let number = self.file(&header)?;
        while at < cut.len() {
            let damaged = RebuildError::Damaged(at);
            let frame = cut[at..].first_chunk();
            let frame = frame.and_then(|bytes| FrameHeader::decode(bytes, header.sequence));
            let Some(frame) = frame else { return Err(damaged) };
            let from = at + FRAME_HEADER_LEN;
            let payload = cut.get(from..from + frame.payload_len as usize);
            let Some(payload) = payload.filter(|payload| frame.holds(payload)) else {
                return Err(damaged);
            };
            at = from + payload.len();
            if frame.lsn < self.tip.lsn {
                continue;
            }
            if frame.lsn > self.tip.lsn {
                return Err(RebuildError::Missing { expected: self.tip.lsn, found: frame.lsn });
            }
            self.gathered.extend(frame.encode(number));
            self.gathered.extend(payload);
            self.tip = Tip { lsn: frame.lsn + 1, topic: frame.topic, extras: frame.extras };
            if self.gathered.len() >= WRITE_LEN {
                self.write()?;
            }
        }
        Ok(())
    }

    /// Makes it all durable, the checkpoint last; the latest process start that wrote any of it.
    ///
    /// # Errors
    /// [`RebuildError::Disk`].
    pub fn finish(mut self) -> Result<Incarnation, RebuildError> {
        self.close()?;
        let failed =
            |error: io::Error| OpenError::io("write the checkpoint into", &self.dir, &error);
        checkpoint::store(self.disk, &self.dir, &self.checkpoint).map_err(failed)?;
        Ok(Incarnation(self.incarnation))
    }

    /// The number of the journal file that takes the next frames.
    fn file(&mut self, cut: &FileHeader) -> Result<u64, RebuildError> {
        if self.file.as_ref().is_some_and(|(.., len)| *len >= self.file_len) {
            self.close()?;
        }
        if self.file.is_none() {
            let path = file_path(&self.dir, self.next);
            let file = self.disk.create(&path);
            let file = file.map_err(|error| OpenError::io("make", &path, &error))?;
            self.file = Some((path, file, 0));
            self.next += 1;
            let header = FileHeader {
                sequence: self.next - 1,
                start_lsn: self.tip.lsn,
                checkpoint: self.checkpoint.id,
                previous: self.tip.topic,
                previous_extras: self.tip.extras,
                ..*cut
            };
            self.gathered.extend(header.encode());
        }
        Ok(self.next - 1)
    }

    fn write(&mut self) -> Result<(), RebuildError> {
        let Some((path, file, len)) = &mut self.file else { return Ok(()) };
        let written = file.write_at(*len, &mut [IoSlice::new(&self.gathered)]);
        written.map_err(|error| OpenError::io("write", path, &error))?;
        *len += self.gathered.len() as u64;
        self.gathered.clear();
        Ok(())
    }

    fn close(&mut self) -> Result<(), RebuildError> {
        self.write()?;
        let Some((path, file, _)) = self.file.take() else { return Ok(()) };
        Ok(file.sync_data().map_err(|error| OpenError::io("sync", &path, &error))?)
    }
}
