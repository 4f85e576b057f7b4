//! Provides the next journal file: a recycled spare, a new file or the reserve file.
//!
//! Preallocation can stall on a busy device, so under heavy load the next file is created while the
//! active one fills. Such a file has the temporary name and no header yet, so recovery discards it.

use super::Journal;
use super::active::END;
use super::background::Beside;
use crate::disk::DiskFile;
use crate::disk::is_full;
use crate::format::header::{FILE_HEADER_LEN, journal_new_path};
use crate::journal::room::{Reserved, reserve_bytes, take_reserve};
use crate::shared::Shared;
use parking_lot::Mutex;
use std::cmp::Ordering;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Minimum group size in bytes at which the next journal file is created in advance.
const EARLY_GROUP_BYTES: u64 = 16 << 10;

/// A preallocated file that is ready to become a journal file but has no header yet.
pub(crate) struct Blank {
    pub file: Arc<dyn DiskFile>,
    pub reserved: Reserved,
    /// Whether the file is recycled and so contains stale data.
    pub reused: bool,
}

impl Blank {
    /// Provides a file at `temporary` with space for a header and `bytes`. Uses a spare if
    /// possible, then a new file, and on a full disk the reserve file.
    pub fn make(shared: &Shared, bytes: u64, temporary: &Path) -> io::Result<Blank> {
        Blank::make_early(shared, bytes, temporary).or_else(|error| {
            if !is_full(&error) {
                return Err(error);
            }
            let taken = take_reserve(shared, bytes + FILE_HEADER_LEN as u64, temporary);
            taken.map(|(file, reserved)| Blank { file, reserved, reused: false }).map_err(|_| error)
        })
    }

    /// Provides a spare or new file at `temporary`, without falling back to the reserve file.
    fn make_early(shared: &Shared, bytes: u64, temporary: &Path) -> io::Result<Blank> {
        let Shared { disk, options, .. } = shared;
        // An earlier failure may have left the temporary file behind.
        let _ = disk.remove(temporary);
        let (most, reserve) = (shared.tuned.file_bytes_max(), reserve_bytes(options));
        let bytes = bytes + FILE_HEADER_LEN as u64;
        let spare = shared.spares.lock().pop();
        if let Some(spare) = spare {
            match reuse(shared, &spare, bytes, temporary) {
                Ok(blank) => return Ok(blank),
                Err(error) => {
                    tracing::debug!(%error, "cannot reuse a journal file");
                    let _ = disk.remove(temporary);
                }
            }
        }
        let made = disk.create(temporary).and_then(|file| {
            let reserved = Reserved::begin(&*file, most.max(bytes), reserve.max(bytes))?;
            Ok(Blank { file, reserved, reused: false })
        });
        made.inspect_err(|_| {
            let _ = disk.remove(temporary);
        })
    }
}

fn reuse(shared: &Shared, spare: &Path, bytes: u64, temporary: &Path) -> io::Result<Blank> {
    let Shared { disk, options, .. } = shared;
    disk.rename(spare, temporary)?;
    // Sync the rename, so that a power loss cannot leave new data under the old name.
    disk.sync_dir(&options.dir)?;
    let file = disk.open(temporary)?;
    let most = shared.tuned.file_bytes_max();
    match file.len()?.cmp(&most) {
        // A crash interrupted zero-filling, or the configured file size has grown.
        Ordering::Less => return Err(io::ErrorKind::UnexpectedEof.into()),
        Ordering::Equal => {}
        // Sealing extended the file, or it grew beyond the configured size.
        Ordering::Greater => file.set_len(most)?,
    }
    let mut reserved = Reserved::of(most);
    reserved.extend(&*file, bytes + END.len() as u64, most)?;
    Ok(Blank { file, reserved, reused: true })
}

/// The next journal file, being created in the background.
pub(super) struct Next {
    blank: Arc<Mutex<Option<Blank>>>,
    made: Beside,
}

impl Next {
    fn begin(shared: &Arc<Shared>, temporary: PathBuf) -> Next {
        let (common, path) = (Arc::clone(shared), temporary.clone());
        let blank = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&blank);
        let made = Beside::begin(path, shared.options.background, move || {
            match Blank::make_early(&common, 0, &temporary) {
                Ok(blank) => *slot.lock() = Some(blank),
                // Creation is retried, and any error reported, when the file is needed.
                Err(error) => {
                    tracing::debug!(%error, "failed to create the next journal file in advance")
                }
            }
            Ok(())
        });
        Next { blank, made }
    }

    /// Waits for the file. Returns `None` if it could not be created.
    fn wait(self) -> Option<Blank> {
        self.made.wait().ok().and_then(|()| self.blank.lock().take())
    }
}

impl Journal {
    /// Returns the file that was created in advance, or else creates one at `temporary` with space
    /// for `bytes`.
    pub(super) fn blank(&mut self, bytes: u64, temporary: &Path) -> io::Result<Blank> {
        match self.next.take().and_then(Next::wait) {
            Some(blank) => Ok(blank),
            None => Blank::make(&self.shared, bytes, temporary),
        }
    }

    /// Starts creating the next journal file if the active one is half full and the last group, of
    /// `bytes`, was large.
    pub(super) fn make_next_early(&mut self, bytes: u64) {
        let options = &self.shared.options;
        let Some(active) = self.active.as_ref().filter(|active| active.is_named()) else { return };
        let is_due =
            bytes >= EARLY_GROUP_BYTES && active.len >= self.shared.tuned.file_bytes_max() / 2;
        if is_due && options.background && self.next.is_none() && self.previous.is_none() {
            self.next = Some(Next::begin(&self.shared, journal_new_path(&options.dir)));
        }
    }

    /// Deletes the journal file that was created in advance, if any.
    pub(super) fn forget_next(&mut self) {
        if self.next.take().and_then(Next::wait).is_some() {
            let Shared { disk, options, .. } = &*self.shared;
            let _ = disk.remove(&journal_new_path(&options.dir));
        }
    }
}
