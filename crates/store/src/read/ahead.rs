//! Read-ahead with direct I/O for a single large sequential reader of old data.
//!
//! Buffered reads would copy each byte through the page cache for no benefit and stall when kernel
//! read-ahead falls behind. Instead, a worker thread fills reusable buffers while earlier data is
//! verified and delivered. Data that is already in the page cache is read from there, and any
//! failure falls back to an ordinary read. Use it only for files that no longer change.

use crate::disk::{DIRECT_ALIGN, Disk, DiskFile, UncachedFile};
use parking_lot::Mutex;
use policy::ReadAheadPolicy;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use worker::{DirectRead, ReadAheadWindow, ReadAheadWorker, WINDOW_MAX};

mod policy;
mod worker;

/// Interval in bytes at which read-ahead checks whether the upcoming data is in the page cache.
const CACHE_PROBE_INTERVAL_BYTES: u64 = 32 << 20;
/// Minimum remaining file size in bytes for read-ahead to start.
const READ_AHEAD_BYTES_MIN: u64 = 4 << 20;

/// A [`Disk`] wrapper that adds direct read-ahead to the files that it opens.
pub(crate) struct ReadAheadDisk {
    disk: Arc<dyn Disk>,
    /// Number of files opened so far; the source of file ids.
    files: AtomicU64,
    ahead: Arc<Mutex<DirectReadAhead>>,
}

impl ReadAheadDisk {
    /// Wraps `disk`. Read-ahead runs on its own thread if `background` is set.
    pub(crate) fn new(disk: Arc<dyn Disk>, background: bool) -> ReadAheadDisk {
        let ahead = DirectReadAhead {
            disk: Arc::clone(&disk),
            background,
            streams: 0,
            policy: ReadAheadPolicy::default(),
            worker: None,
            stream: None,
        };
        ReadAheadDisk { disk, files: AtomicU64::new(0), ahead: Arc::new(Mutex::new(ahead)) }
    }
}

impl Disk for ReadAheadDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.disk.open_to_read(path)?;
        let id = self.files.fetch_add(1, Relaxed);
        let ahead = Arc::clone(&self.ahead);
        Ok(Arc::new(ReadAheadFile { id, path: path.to_path_buf(), file, ahead }))
    }

    fn open_uncached(&self, path: &Path) -> io::Result<Arc<dyn UncachedFile>> {
        self.disk.open_uncached(path)
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.create(path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.disk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn make_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.make_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.disk.lock(path)
    }

    fn boot_id(&self) -> Option<[u8; 16]> {
        self.disk.boot_id()
    }
}

struct ReadAheadFile {
    id: u64,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    ahead: Arc<Mutex<DirectReadAhead>>,
}

impl DiskFile for ReadAheadFile {
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let len = buffer.len();
        let mut filled = 0;
        // If another thread is using read-ahead, read through the page cache instead of waiting.
        let ahead = self.ahead.try_lock();
        let served = ahead.is_some_and(|mut ahead| {
            ahead.serve(self, at, len, &mut |bytes| {
                buffer[filled..filled + bytes.len()].copy_from_slice(bytes);
                filled += bytes.len();
            })
        });
        if served { Ok(len) } else { self.file.read_at(at, buffer) }
    }

    fn read_new(&self, at: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut read = Vec::new();
        let ahead = self.ahead.try_lock();
        let served = ahead.is_some_and(|mut ahead| {
            ahead.serve(self, at, len, &mut |bytes| {
                read.reserve_exact(len - read.len());
                read.extend_from_slice(bytes);
            })
        });
        if served { Ok(read) } else { self.file.read_new(at, len) }
    }

    fn write_at(&self, at: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        self.file.write_at(at, slices)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        self.file.preallocate(len)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}

/// The state of direct-I/O read-ahead, which is shared by all files but active for only one at a
/// time.
struct DirectReadAhead {
    disk: Arc<dyn Disk>,
    background: bool,
    /// Number of times that read-ahead has been started; used to give each run a unique id.
    streams: u64,
    policy: ReadAheadPolicy,
    /// The worker that performs the read-ahead I/O; created on first use.
    worker: Option<ReadAheadWorker>,
    stream: Option<ReadAheadStream>,
}

/// The read-ahead in progress for one file.
struct ReadAheadStream {
    /// Unique id of this read-ahead run, so that results of reads submitted by earlier runs can be
    /// discarded.
    id: u64,
    /// Id of the file that is being read ahead.
    file_id: u64,
    file: Arc<dyn UncachedFile>,
    /// Buffers of data that has been read ahead, contiguous and in file order.
    windows: VecDeque<ReadAheadWindow>,
    /// File offset of the next read to submit.
    next: u64,
    /// File offset at which read-ahead stops: the file length rounded down to a block.
    end: u64,
    /// File offset at which to check again whether the upcoming data is in the page cache.
    next_cache_probe: u64,
}

impl DirectReadAhead {
    /// Serves a read of `len` bytes of `file` at offset `at` from the read-ahead buffers, passing
    /// the data to `take` in order. Returns `false` if the caller must do an ordinary read instead.
    fn serve(
        &mut self,
        file: &ReadAheadFile,
        at: u64,
        len: usize,
        take: &mut dyn FnMut(&[u8]),
    ) -> bool {
        let end = at.saturating_add(len as u64);
        if !self.policy.record_read(file.id, at, len as u64) {
            return false;
        }
        if self.stream.as_ref().is_none_or(|stream| stream.file_id != file.id)
            && !self.begin(file, at)
        {
            return false;
        }
        let left = self.stream.as_ref().and_then(|stream| stream.end.checked_sub(end));
        let Some(left) = left else {
            self.stop();
            self.policy.mark_ended();
            return false;
        };
        if left < READ_AHEAD_BYTES_MIN {
            self.policy.mark_near_end();
        }
        if !self.buffer_range(at, end) {
            self.stop();
            self.policy.back_off();
            return false;
        }
        for window in self.stream.iter().flat_map(|stream| &stream.windows) {
            let from = at.max(window.at);
            let to = end.min(window.end());
            if from < to {
                take(&window.bytes()[(from - window.at) as usize..(to - window.at) as usize]);
            }
        }
        true
    }

    /// Starts read-ahead of `file` at offset `at` if it is worthwhile. Returns whether it started.
    fn begin(&mut self, file: &ReadAheadFile, at: u64) -> bool {
        self.stop();
        let unit = DIRECT_ALIGN as u64;
        let next = at - at % unit;
        let len = file.file.len().unwrap_or(0);
        let end = len - len % unit;
        if end.saturating_sub(next) < READ_AHEAD_BYTES_MIN {
            return false;
        }
        let opened = self.disk.open_uncached(&file.path);
        // Probe halfway to the end, because kernel read-ahead may have cached the next few pages.
        let opened = opened.ok().filter(|opened| !opened.is_in_cache(next.midpoint(end)));
        if self.worker.is_none() && opened.is_some() {
            self.worker = ReadAheadWorker::begin(self.background).ok();
        }
        let (Some(opened), Some(worker)) = (opened, &mut self.worker) else {
            self.policy.back_off();
            return false;
        };
        self.streams += 1;
        let id = self.streams;
        let windows = VecDeque::new();
        let next_cache_probe = next + CACHE_PROBE_INTERVAL_BYTES;
        let mut stream = ReadAheadStream {
            id,
            file_id: file.id,
            file: opened,
            windows,
            next,
            end,
            next_cache_probe,
        };
        stream.submit_reads(worker);
        self.stream = Some(stream);
        self.policy.mark_started(file.id);
        true
    }

    /// Waits until the byte range `at..end` is buffered. Returns `false` if read-ahead should stop.
    fn buffer_range(&mut self, at: u64, end: u64) -> bool {
        let (Some(stream), Some(worker)) = (&mut self.stream, &mut self.worker) else {
            return false;
        };
        if end > stream.next_cache_probe {
            stream.next_cache_probe = end + CACHE_PROBE_INTERVAL_BYTES;
            if stream.file.is_in_cache(stream.next) {
                return false;
            }
        }
        // Release only windows that end before `at`: the next read may overlap this one slightly.
        while stream.windows.front().is_some_and(|window| window.end() <= at) {
            stream.windows.pop_front().into_iter().for_each(|window| worker.release(window));
        }
        stream.submit_reads(worker);
        while stream.windows.back().is_none_or(|last| last.end() < end) {
            let Some(window) = worker.next() else { return false };
            if window.stream != stream.id {
                // Left over from an earlier stream.
                worker.release(window);
                stream.submit_reads(worker);
            } else if window.is_complete() {
                stream.windows.push_back(window);
            } else {
                worker.release(window);
                return false;
            }
        }
        stream.windows.front().is_some_and(|first| first.at <= at)
    }

    /// Stops read-ahead and releases its buffers.
    fn stop(&mut self) {
        let (Some(stream), Some(worker)) = (self.stream.take(), &mut self.worker) else { return };
        stream.windows.into_iter().for_each(|window| worker.release(window));
    }
}

impl ReadAheadStream {
    /// Submits further reads while the worker has free buffers.
    fn submit_reads(&mut self, worker: &mut ReadAheadWorker) {
        while self.next < self.end && worker.has_free_buffer() {
            let len = WINDOW_MAX.min(self.end - self.next);
            let file = Arc::clone(&self.file);
            worker.submit(DirectRead { stream: self.id, file, at: self.next, len: len as usize });
            self.next += len;
        }
    }
}

#[cfg(test)]
mod tests;
