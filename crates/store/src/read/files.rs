//! An LRU cache of open log files for readers.

use super::failure::DATA_MOVING;
use crate::disk::{Disk, DiskFile};
use crate::format::header::{FILE_HEADER_LEN, FileHeader, journal_new_path};
use crate::shared::SharedLog;
use danube_core::Tick;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

/// Maximum number of files kept open between reads.
const OPEN_MAX: usize = 16;
/// How long a file stays open without a read, in milliseconds. One that is deleted or offloaded
/// meanwhile keeps its disk space until it is closed.
const IDLE_MS_MAX: u64 = 2_000;

/// Removes the idle entries of a cache whose most recently used entry is last.
pub(super) fn close_idle<T>(cache: &Mutex<VecDeque<T>>, now: Tick, used_at: impl Fn(&T) -> Tick) {
    let mut open = cache.lock();
    let count = open.iter().take_while(|entry| used_at(entry).after_ms(IDLE_MS_MAX) <= now).count();
    let idle: Vec<T> = open.drain(..count).collect();
    // Closing a deleted file frees its blocks, which must not hold up reads.
    drop(open);
    drop(idle);
}

/// An entry of the open-file cache.
struct CachedFile {
    /// The number of journal rewrites (after failed fsyncs) when the file was opened.
    rewrites: u64,
    number: u64,
    file: Arc<dyn DiskFile>,
    used_at: Tick,
}

/// An LRU cache of open log files.
pub(crate) struct FileCache {
    shared: Arc<SharedLog>,
    /// The disk through which files that no longer change are opened; it may add read-ahead.
    full: Arc<dyn Disk>,
    /// The open files, most recently used last.
    open: Mutex<VecDeque<CachedFile>>,
}

impl FileCache {
    /// Creates an empty cache of open files. `full` is the disk through which full, immutable files
    /// are opened.
    pub(crate) fn new(shared: Arc<SharedLog>, full: Arc<dyn Disk>) -> FileCache {
        FileCache { shared, full, open: Mutex::default() }
    }

    /// Evicts file `number` from the cache.
    pub(crate) fn evict(&self, number: u64) {
        self.open.lock().retain(|cached| cached.number != number);
    }

    pub(crate) fn clear(&self) {
        self.open.lock().clear();
    }

    /// Evicts every file except `number`.
    pub(crate) fn evict_others(&self, number: u64) {
        self.open.lock().retain(|cached| cached.number == number);
    }

    /// Evicts the files that have not been asked for lately.
    pub(crate) fn close_idle(&self) {
        close_idle(&self.open, self.shared.options.clock.tick(), |cached| cached.used_at);
    }

    /// Returns a handle to file `number`, opening it if it is not cached.
    pub(crate) fn get(&self, number: u64) -> io::Result<Arc<dyn DiskFile>> {
        let rewrites = self.shared.durability.rewrites();
        let mut open = self.open.lock();
        let cached =
            open.iter().position(|cached| cached.rewrites == rewrites && cached.number == number);
        let cached = cached.and_then(|at| open.remove(at));
        // Do not hold the lock while opening a file.
        drop(open);
        let file = match cached {
            Some(entry) => entry.file,
            None => self.open_now(number)?,
        };
        let used_at = self.shared.options.clock.tick();
        let entry = CachedFile { rewrites, number, file: Arc::clone(&file), used_at };
        let mut open = self.open.lock();
        if open.len() >= OPEN_MAX {
            open.pop_front();
        }
        open.push_back(entry);
        Ok(file)
    }

    fn open_now(&self, number: u64) -> io::Result<Arc<dyn DiskFile>> {
        let SharedLog { disk, options, files, .. } = &*self.shared;
        let was_unnamed = files.is_unnamed(number);
        if was_unnamed && let Ok(file) = disk.open_to_read(&journal_new_path(&options.dir)) {
            // Check the header: the temporary name may belong to the next file by now.
            let mut bytes = [0; FILE_HEADER_LEN];
            file.read_at(0, &mut bytes)?;
            if FileHeader::decode(&bytes).is_some_and(|header| header.sequence == number) {
                return Ok(file);
            }
        }
        let disk = if files.is_full(number) { &self.full } else { disk };
        disk.open_to_read(&self.shared.path(number)).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound if was_unnamed => io::Error::other(DATA_MOVING),
            _ => error,
        })
    }
}
