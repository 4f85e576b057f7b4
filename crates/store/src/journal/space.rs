//! Preallocates disk space for the journal, so that a full disk rejects a group commit before any
//! of it is written.
//!
//! A file that cannot be preallocated in full grows in steps. Large appends must leave some
//! headroom, small appends half of it and results a quarter, so that acks keep working longest. A
//! reserve file lets small writes continue when no new file can be created; it is recreated as soon
//! as there is space.

use crate::disk::{DiskFile, is_full};
use crate::format::header::{FILE_HEADER_LEN, reserve_path};
use crate::journal::writer::frame_len;
use crate::options::StoreOptions;
use crate::shared::{SharedLog, WritePayload, WritePurpose, WriteRequest};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

/// Size in bytes of the reserve file, which holds disk space for small writes and acks on a full
/// disk. Large appends must also leave this much free in a journal file.
const RESERVE_BYTES: u64 = 512 << 10;
/// On a nearly full disk, the reserve file may be created smaller, down to its normal size divided
/// by this number.
const SHRINK_MAX: u64 = 8;
/// Maximum frame size in bytes of a small append, which is still accepted on a nearly full disk.
const SMALL_FRAME_BYTES_MAX: usize = 16 << 10;
/// Growth step in bytes for a journal file that could not be preallocated in full.
const GROWTH_STEP: u64 = 1 << 20;

/// The priority of a write when disk space runs out, lowest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WritePriority {
    /// An append of more than 16 KiB; the first to be rejected when the disk fills up.
    Large,
    /// An append of at most 16 KiB; still accepted after large appends are rejected.
    Small,
    /// An append of any size that lets a task end, such as its result.
    Draining,
    /// Acks, cursor changes or topic metadata; the last to be rejected when the disk fills up.
    Progress,
}

impl WritePriority {
    pub(crate) const ALL: [WritePriority; 4] = [
        WritePriority::Large,
        WritePriority::Small,
        WritePriority::Draining,
        WritePriority::Progress,
    ];

    pub(crate) fn of(write: &WriteRequest) -> WritePriority {
        let work = &write.work;
        match work {
            WritePayload::Record { .. }
            | WritePayload::Branch { .. }
            | WritePayload::State { .. } => WritePriority::Progress,
            WritePayload::Append { .. } if write.purpose != WritePurpose::Publish => {
                WritePriority::Draining
            }
            WritePayload::Append { .. } if frame_len(work) <= SMALL_FRAME_BYTES_MAX => {
                WritePriority::Small
            }
            WritePayload::Append { .. } => WritePriority::Large,
        }
    }

    /// Returns the preallocated bytes that writes of this priority must leave for higher
    /// priorities.
    pub(crate) fn headroom(self, options: &StoreOptions) -> u64 {
        let reserve = reserve_bytes(options);
        match self {
            WritePriority::Large => reserve,
            WritePriority::Small => reserve / 2,
            WritePriority::Draining => reserve / 4,
            WritePriority::Progress => 0,
        }
    }
}

/// Returns the normal size in bytes of the reserve file, which holds disk space for small writes
/// and acks on a full disk.
pub(crate) fn reserve_bytes(options: &StoreOptions) -> u64 {
    RESERVE_BYTES.min(options.file_bytes_max).max(FILE_HEADER_LEN as u64)
}

/// Tracks how much of a file is preallocated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Preallocation {
    /// Preallocated length in bytes; `u64::MAX` if the file system does not support preallocation.
    bytes: u64,
}

impl Preallocation {
    /// Describes a file that already has `bytes` allocated.
    pub(crate) fn of(bytes: u64) -> Preallocation {
        Preallocation { bytes }
    }

    /// Preallocates `bytes` in a new file, or only `least` if the disk is too full.
    pub(crate) fn begin(file: &dyn DiskFile, bytes: u64, least: u64) -> io::Result<Preallocation> {
        let mut reserved = Preallocation { bytes: 0 };
        reserved.grow(file, &[bytes, least])?;
        Ok(reserved)
    }

    /// Ensures that the first `end` bytes of the file are preallocated. If the disk has space,
    /// allocates more than that: an extra 1 MiB without exceeding `file_max`, or an extra quarter
    /// of `file_max` if `end` is already beyond it.
    pub(crate) fn extend(
        &mut self,
        file: &dyn DiskFile,
        end: u64,
        file_max: u64,
    ) -> io::Result<()> {
        if end <= self.bytes {
            return Ok(());
        }
        let step = if end <= file_max {
            end.saturating_add(GROWTH_STEP).min(file_max)
        } else {
            end.saturating_add(file_max / 4)
        };
        self.grow(file, &[step, end])
    }

    /// Preallocates the file to the first length in `ends` that fits on the disk.
    fn grow(&mut self, file: &dyn DiskFile, ends: &[u64]) -> io::Result<()> {
        let mut outcome = Ok(());
        for end in ends {
            match file.preallocate(*end) {
                Ok(()) => {
                    self.bytes = *end;
                    return Ok(());
                }
                Err(error) if is_full(&error) => {
                    // Undo a partial allocation.
                    if file.len().is_ok_and(|len| len > self.bytes) {
                        let _ = file.set_len(self.bytes);
                    }
                    outcome = Err(error);
                }
                Err(error) => {
                    // The journal works without preallocation; syncs are just slower.
                    tracing::debug!(
                        %error,
                        "failed to preallocate a journal file; continuing without preallocation"
                    );
                    self.bytes = u64::MAX;
                    return Ok(());
                }
            }
        }
        outcome
    }

    /// Returns whether exactly `bytes` are preallocated.
    pub(crate) fn has_len(&self, bytes: u64) -> bool {
        self.bytes == bytes
    }

    /// Returns whether the space is really allocated; false if the file system does not support
    /// preallocation.
    pub(crate) fn is_supported(&self) -> bool {
        self.bytes < u64::MAX
    }

    /// Returns the preallocated bytes after offset `end`, minus `headroom`.
    pub(crate) fn available(&self, end: u64, headroom: u64) -> u64 {
        self.bytes.saturating_sub(end).saturating_sub(headroom)
    }
}

/// Creates the reserve file, which holds disk space for small writes on a full disk, unless it
/// exists. Makes it smaller if space is short. Must not be called concurrently.
pub(crate) fn ensure_reserve_file(shared: &SharedLog) {
    let SharedLog { disk, options, space, .. } = shared;
    if space.reserve_bytes() > 0 {
        return;
    }
    let path = reserve_path(&options.dir);
    let bytes_max = reserve_bytes(options);
    let found = disk.open(&path).and_then(|file| file.len()).unwrap_or(0);
    if (bytes_max / SHRINK_MAX..=bytes_max).contains(&found) {
        return space.set_reserve_bytes(found);
    }
    let _ = disk.remove(&path);
    let created = disk.create(&path).and_then(|file| reserve_some(&*file, bytes_max));
    match created {
        Ok(bytes) => space.set_reserve_bytes(bytes),
        Err(error) => {
            tracing::debug!(%error, "failed to create the journal's reserve file");
            let _ = disk.remove(&path);
        }
    }
}

fn reserve_some(file: &dyn DiskFile, bytes_max: u64) -> io::Result<u64> {
    let mut bytes = bytes_max;
    loop {
        match file.preallocate(bytes) {
            Ok(()) => return Ok(bytes),
            Err(error) if is_full(&error) && bytes > bytes_max / SHRINK_MAX => {
                file.set_len(0)?;
                bytes /= 2;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Turns the preallocated reserve file into the next journal file: renames it to `temporary` and
/// opens it. Fails if it is smaller than `bytes`.
pub(crate) fn take_reserve(
    shared: &SharedLog,
    bytes: u64,
    temporary: &Path,
) -> io::Result<(Arc<dyn DiskFile>, Preallocation)> {
    let SharedLog { disk, options, space, .. } = shared;
    let reserved_bytes = space.reserve_bytes();
    if reserved_bytes < bytes {
        return Err(ErrorKind::NotFound.into());
    }
    space.set_reserve_bytes(0);
    disk.rename(&reserve_path(&options.dir), temporary)?;
    // Sync the rename, so that a power loss cannot leave new data under the old name.
    disk.sync_dir(&options.dir)?;
    Ok((disk.open(temporary)?, Preallocation::of(reserved_bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::Incarnation;

    #[test]
    fn higher_priorities_need_less_headroom() {
        let options = StoreOptions::new("/d", Incarnation(1));
        let left = WritePriority::ALL.map(|priority| priority.headroom(&options));
        assert!(left.is_sorted_by(|more, less| more > less), "{left:?}");
        assert_eq!(left[3], 0);
    }

    #[test]
    fn preallocation_grows_in_steps_up_to_the_file_size_and_by_quarters_beyond() {
        let directory = tempfile::tempdir().expect("directory");
        let path = directory.path().join("f");
        let options = &mut std::fs::File::options();
        let file =
            options.create_new(true).read(true).write(true).open(path).expect("creates the file");
        let mut reserved = Preallocation::begin(&file, 1000, 1).expect("the disk has space");
        let max = 3 * GROWTH_STEP;
        let longer = max + 1 + max / 4;
        for (end, len) in
            [(900, 1000), (1001, 1001 + GROWTH_STEP), (2 * GROWTH_STEP + 1, max), (max + 1, longer)]
        {
            reserved.extend(&file, end, max).expect("the disk has space");
            assert_eq!((DiskFile::len(&file).expect("len"), reserved.bytes), (len, len));
        }
        assert_eq!(reserved.available(max, 0), 1 + max / 4);
    }
}
