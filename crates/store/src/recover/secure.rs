//! Makes the newest journal files durable after a crash.
//!
//! The crashed process's last fsync may have failed, after which the kernel treats unwritten pages
//! as clean and a new fsync proves nothing. So the valid data is copied to a new file that ends in
//! a marker frame, and the copy replaces the original only once it is durable.

use crate::disk::is_full;
use crate::disk::{Disk, read_available};
use crate::error::OpenError;
use crate::format::frame::FrameHeader;
use crate::format::header::{file_path, journal_copy_path};
use crate::recover::listing::ListedJournalFile;
use std::io::{self, IoSlice};
use std::path::Path;

/// Bytes copied at once.
const CHUNK: u64 = 1 << 20;

/// A journal file whose latest data may exist only in the page cache.
#[derive(Debug)]
pub(crate) struct UnsyncedFile {
    /// The newest journal file, or its predecessor if the newest is still under its temporary name.
    pub file: ListedJournalFile,
    /// Byte offset at which the file's valid data ends.
    pub end: u64,
    /// Whether to fsync the journal file in place instead of replacing it with a copy, because it
    /// is damaged or was closed cleanly. The fsync makes an earlier truncation durable.
    pub sync_in_place: bool,
    /// A frame to append that records that all earlier frames are durable; set only for the newest
    /// journal file.
    pub mark: Option<FrameHeader>,
}

impl UnsyncedFile {
    /// Replaces the journal file with an fsynced copy of its valid data. On a full disk, fsyncs it
    /// in place instead. That cannot guarantee durability if an earlier fsync failed, but a full
    /// disk must not prevent startup.
    ///
    /// # Errors
    /// Returns [`OpenError`] if a disk operation fails.
    pub(crate) fn make_durable(self, disk: &dyn Disk, dir: &Path) -> Result<(), OpenError> {
        let path = &self.file.path;
        if !self.sync_in_place {
            match self.replace(disk, dir) {
                Err(error) if is_full(&error) => {
                    let path = path.display();
                    tracing::warn!(
                        %path,
                        %error,
                        "not enough disk space to copy the newest journal file; syncing it in place"
                    );
                }
                replaced => return replaced.map_err(|error| OpenError::io("copy", path, &error)),
            }
        }
        let synced = disk.open(path).and_then(|file| file.sync_data());
        let named = synced.and_then(|()| self.rename_to_final(disk, dir));
        named.map_err(|error| OpenError::io("sync", path, &error))
    }

    /// Renames the file to its final name if it is still under the temporary one.
    fn rename_to_final(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let path = file_path(dir, self.file.sequence);
        if path == self.file.path {
            return Ok(());
        }
        disk.rename(&self.file.path, &path)?;
        disk.sync_dir(dir)
    }

    fn replace(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let temporary = journal_copy_path(dir);
        let mark = self.mark.as_ref();
        let _ = disk.remove(&temporary);
        let mut copied = copy(disk, &temporary, &self.file, self.end, mark);
        if copied.as_ref().is_err_and(is_full) {
            // Free the file's unused preallocated space and try again.
            let _ = disk.remove(&temporary);
            disk.open(&self.file.path)?.set_len(self.end)?;
            copied = copy(disk, &temporary, &self.file, self.end, mark);
        }
        if copied.is_err() {
            let _ = disk.remove(&temporary);
        }
        copied?;
        let path = file_path(dir, self.file.sequence);
        disk.rename(&temporary, &path)?;
        disk.sync_dir(dir)?;
        if path != self.file.path {
            let _ = disk.remove(&self.file.path);
        }
        Ok(())
    }
}

fn copy(
    disk: &dyn Disk,
    temporary: &Path,
    found: &ListedJournalFile,
    len: u64,
    mark: Option<&FrameHeader>,
) -> io::Result<()> {
    let from = disk.open(&found.path)?;
    let to = disk.create(temporary)?;
    let mark = mark.map(|mark| mark.encode(found.sequence));
    let mark: &[u8] = mark.as_ref().map_or(&[], |mark| mark);
    if let Err(error) = to.preallocate(len + mark.len() as u64)
        && is_full(&error)
    {
        // Fail early instead of filling the disk first.
        return Err(error);
    }
    let mut at = 0;
    while at < len {
        let mut bytes = vec![0; CHUNK.min(len - at) as usize];
        let filled = read_available(&*from, at, &mut bytes)?;
        if filled < bytes.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        to.write_at(at, &mut [IoSlice::new(&bytes)])?;
        at += filled as u64;
    }
    if !mark.is_empty() {
        to.write_at(at, &mut [IoSlice::new(mark)])?;
    }
    to.sync_data()
}
