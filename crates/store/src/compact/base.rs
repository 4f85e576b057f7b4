//! What a log consists of at one moment, beside its journal: a checkpoint, and the files that it names.
//!
//! Law: as long as somebody holds a base, its files can be read, whatever has become of their names.

use super::Compactor;
use super::checkpoint::encode;
use crate::disk::{DiskFile, read_new_available};
use crate::error::TendError;
use crate::format::header::is_inherited;
use crate::shared::Shared;
use danube_core::WallMs;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// Where the checksum of a file's header and of its footer stands: 8 bytes from its begin, and from 64 before its end.
const SUM_AT: u64 = 8;
const END_LEN: u64 = 64;

/// Takes bases of an open store.
pub struct Bases(pub(crate) Arc<Mutex<Compactor>>);

/// A checkpoint with the files that it names.
pub struct Base {
    shared: Arc<Shared>,
    /// The checkpoint, as it stands in its file.
    pub checkpoint: Vec<u8>,
    /// Log sequence number of the first frame that is not in these files.
    pub lsn: u64,
    /// The checkpoint may speak of frames below this log sequence number: it is of use only together with them.
    pub end: u64,
    /// The sealed files.
    pub files: Vec<BaseFile>,
    /// By the number of each file that has messages, when the newest of them was written.
    pub newest: BTreeMap<u64, WallMs>,
}

/// A sealed file of a [`Base`].
#[derive(Clone)]
pub struct BaseFile {
    /// Its number, by which the checkpoint names it.
    pub number: u64,
    /// Where it is.
    pub path: PathBuf,
    /// Tells what it has from what any other file of that number had or will have.
    pub sum: u64,
    /// Bytes of it.
    pub len: u64,
    file: Arc<dyn DiskFile>,
}

impl BaseFile {
    /// Whether another log has written it.
    pub fn is_inherited(&self) -> bool {
        is_inherited(self.number)
    }

    /// `len` bytes from `at` on, fewer only at the end.
    ///
    /// # Errors
    /// As the disk says.
    pub fn read(&self, at: u64, len: usize) -> io::Result<Vec<u8>> {
        read_new_available(&*self.file, at, len)
    }
}

impl Bases {
    /// Writes a checkpoint of what there is now, and holds on to its files. It waits for the background work that is
    /// under way.
    ///
    /// # Errors
    /// [`TendError`]: the disk refused.
    pub fn take(&self) -> Result<Base, TendError> {
        // Under this lock no file goes.
        let mut compactor = self.0.lock();
        let checkpoint = compactor.checkpoint()?;
        let shared = Arc::clone(&compactor.shared);
        let files = checkpoint.files.keys().map(|number| {
            open(&shared, *number)
                .map_err(|error| TendError::io("read", &shared.path(*number), &error))
        });
        let files = files.collect::<Result<Vec<BaseFile>, _>>()?;
        let end = super::flush(&shared)?;
        shared.lent.lock().extend(files.iter().map(|file| file.number));
        let lsn = checkpoint.journal_lsn;
        let mut newest = BTreeMap::new();
        for extent in checkpoint.topics.values().flat_map(|topic| &topic.extents) {
            let known = newest.entry(extent.file).or_insert(WallMs(0));
            *known = WallMs(extent.last_time).max(*known);
        }
        Ok(Base { shared, checkpoint: encode(&checkpoint), lsn, end, files, newest })
    }
}

pub(super) fn open(shared: &Shared, number: u64) -> io::Result<BaseFile> {
    let path = shared.path(number);
    let file = shared.disk.open(&path)?;
    let len = file.len()?;
    let ends = [SUM_AT, len.saturating_sub(END_LEN) + SUM_AT];
    let sums = ends.map(|at| read_new_available(&*file, at, 4));
    let mut sum = 0;
    for part in sums {
        let part = part?.try_into().map_err(|_| io::Error::other("the file is too short"))?;
        sum = sum << 32 | u64::from(u32::from_le_bytes(part));
    }
    Ok(BaseFile { number, path, sum, len, file })
}

impl Drop for Base {
    fn drop(&mut self) {
        let mut lent = self.shared.lent.lock();
        for file in &self.files {
            // The base of a shipping that has ended may outlive the taking of the next one's.
            if let Some(at) = lent.iter().rposition(|number| *number == file.number) {
                lent.swap_remove(at);
            }
        }
    }
}

impl fmt::Debug for Base {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Base").field("lsn", &self.lsn).field("files", &self.files.len()).finish()
    }
}
