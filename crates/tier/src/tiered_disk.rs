//! A disk that reads offloaded segments from the object store as if they were local files.
//!
//! An offloaded segment is replaced on disk by a small stub file that names its object. Reads fetch
//! fixed-size blocks, with read-ahead for sequential access and bounded caches in memory and on
//! disk.
//!
//! Invariant: a local file is deleted only after its stub is durable. An object store outage is
//! reported as an I/O error, never as corruption.

mod cache;
pub(crate) mod linking;
mod repair;
pub(crate) mod retention;
mod stub;
mod verification;

pub(crate) use stub::{SegmentFinder, build_stub, find_stub_damage};

use crate::remote_store::RemoteStore;
use bytes::Bytes;
use cache::DiskBlockCache;
use danube_store::disk::{Disk, DiskFile, UncachedFile};
use object_store::ObjectStoreExt;
use object_store::path::Path as ObjectPath;
use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use stub::{STUB_EDGE_BYTES, SegmentStub};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

/// Limits the writes to the block cache, so that a stalled disk cannot occupy every blocking
/// thread.
static CACHE_WRITES: Semaphore = Semaphore::const_new(64);

/// Size in bytes of one ranged read from the object store.
const BLOCK_BYTES: u64 = 1 << 20;
/// Blocks to prefetch during sequential reads.
const READ_AHEAD_BLOCKS: u64 = 4;
/// Blocks kept in the in-memory cache.
const CACHED_BLOCKS_MAX: usize = 64;
/// How long a read of an offloaded segment waits for the object store.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// File extension of the stub of an offloaded segment.
const STUB_EXTENSION: &str = "away";

/// Cache key: object name and block index.
type BlockKey = (String, u64);

/// A [`Disk`] whose sealed files can be offloaded to the object store and still be opened and read.
pub struct TieredDisk {
    disk: Arc<dyn Disk>,
    blocks: Arc<BlockReader>,
    /// Held while a file is offloaded, fetched back, renamed or removed, so that either the file or
    /// its stub always exists.
    moving: Mutex<()>,
    /// Held while local retention downloads segments. Two concurrent passes would write to the same
    /// temporary file.
    applying_retention: Mutex<()>,
    /// Looks up a segment's object, to repair a corrupt stub file. Set while the log is being
    /// uploaded.
    finder: Mutex<Option<SegmentFinder>>,
    download_bytes_max: AtomicU64,
}

/// Returns the path of the stub file for the segment at `path`.
pub(crate) fn stub_path(path: &Path) -> PathBuf {
    path.with_added_extension(STUB_EXTENSION)
}

/// Returns whether the file at `path` must not be offloaded: the log reads it while opening, when
/// remote storage may be unreachable.
pub(crate) fn must_stay_local(path: &Path) -> bool {
    danube_store::file_number(path).is_some_and(danube_store::is_progress_file)
}

impl TieredDisk {
    /// Wraps `disk`. Reads from the object store run as tasks on `runtime`.
    pub fn new(disk: Arc<dyn Disk>, runtime: Handle) -> TieredDisk {
        let blocks = BlockReader {
            runtime,
            store: Mutex::default(),
            memory_cache: Mutex::default(),
            cache: OnceLock::new(),
        };
        TieredDisk {
            disk,
            blocks: Arc::new(blocks),
            moving: Mutex::default(),
            applying_retention: Mutex::default(),
            finder: Mutex::default(),
            download_bytes_max: AtomicU64::new(u64::MAX),
        }
    }

    /// Limits the total size of the offloaded segments that are downloaded again after one
    /// checkpoint.
    pub fn limit_downloads(&self, bytes_max: u64) {
        self.download_bytes_max.store(bytes_max, Relaxed);
    }

    /// Enables an on-disk cache of up to `bytes_max` bytes at `path` for blocks read from the
    /// object store.
    pub fn enable_disk_cache(&self, path: PathBuf, bytes_max: u64) {
        if let Some(cache) = DiskBlockCache::new(Arc::clone(&self.disk), path, bytes_max) {
            self.blocks.cache.get_or_init(|| Arc::new(cache));
        }
    }

    /// Sets the object store that holds offloaded segments. Reading them fails until this is
    /// called.
    pub fn set_remote_store(&self, store: RemoteStore) {
        *self.blocks.store.lock() = Some(store);
    }

    /// Replaces the local file at `path` with a stub that points to `object`, which must already
    /// hold the whole file. Returns `false` if there was no local file.
    ///
    /// # Errors
    /// On a disk error the local file is kept.
    pub fn offload(&self, path: &Path, object: &str) -> io::Result<bool> {
        let _moving = self.moving.lock();
        let file = match self.disk.open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            opened => opened?,
        };
        let len = file.len()?;
        let edge = |at: u64| file.read_new(at, STUB_EDGE_BYTES);
        let begin = edge(0)?;
        let end = edge(len.saturating_sub(STUB_EDGE_BYTES as u64))?;
        self.store_stub(path, &SegmentStub::new(object.to_owned(), len, begin, end).encode())?;
        self.disk.remove(path).map(|()| true)
    }

    /// Returns the number of offloaded segments in `dir`.
    ///
    /// # Errors
    /// Fails if the directory cannot be listed.
    pub fn count_offloaded(&self, dir: &Path) -> io::Result<usize> {
        let names = self.disk.list(dir)?;
        Ok(names
            .iter()
            .filter(|path| path.extension().is_some_and(|end| end == STUB_EXTENSION))
            .count())
    }

    /// Downloads the offloaded segment at `path` back to the local disk. Returns `false` if it was
    /// not offloaded.
    ///
    /// # Errors
    /// On a disk or object store error the segment stays offloaded.
    pub fn fetch_back(&self, path: &Path) -> io::Result<bool> {
        let offloaded = match self.open_offloaded(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
            offloaded => offloaded?,
        };
        let temporary = path.with_added_extension("new");
        let _ = self.disk.remove(&temporary);
        let new = self.disk.create(&temporary)?;
        for at in (0..offloaded.stub.len).step_by(BLOCK_BYTES as usize) {
            let bytes = offloaded.read_new(at, BLOCK_BYTES as usize)?;
            new.write_at(at, &mut [IoSlice::new(&bytes)])?;
        }
        new.sync_data()?;
        // If the stub is gone, the segment was deleted during the download and must not reappear.
        let _moving = self.moving.lock();
        if self.disk.open(&stub_path(path)).is_err() {
            return self.disk.remove(&temporary).map(|()| false);
        }
        self.disk.rename(&temporary, path)?;
        self.disk.sync_dir(path.parent().unwrap_or(path))?;
        self.disk.remove(&stub_path(path)).map(|()| true)
    }

    fn open_offloaded(&self, path: &Path) -> io::Result<OffloadedFile> {
        Ok(OffloadedFile { stub: self.read_stub(path)?, blocks: Arc::clone(&self.blocks) })
    }
}

impl TieredDisk {
    /// Returns the `local` file, or if that is missing, its offloaded segment.
    fn or_offloaded(
        &self,
        path: &Path,
        local: io::Result<Arc<dyn DiskFile>>,
    ) -> io::Result<Arc<dyn DiskFile>> {
        match local {
            Err(error) if error.kind() == ErrorKind::NotFound => match self.open_offloaded(path) {
                Err(none) if none.kind() == ErrorKind::NotFound => Err(error),
                offloaded => Ok(Arc::new(offloaded?)),
            },
            local => local,
        }
    }
}

impl Disk for TieredDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.or_offloaded(path, self.disk.open(path))
    }

    fn open_to_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.or_offloaded(path, self.disk.open_to_read(path))
    }

    fn open_uncached(&self, path: &Path) -> io::Result<Arc<dyn UncachedFile>> {
        self.disk.open_uncached(path)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let _moving = self.moving.lock();
        match (self.disk.remove(path), self.disk.remove(&stub_path(path))) {
            (Err(local), Err(_)) => Err(local),
            _ => Ok(()),
        }
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.remove_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let is_stub = |path: &PathBuf| path.extension().is_some_and(|end| end == STUB_EXTENSION);
        let (stubs, local): (Vec<_>, Vec<_>) = self.disk.list(dir)?.into_iter().partition(is_stub);
        let offloaded = stubs.into_iter().map(|stub| stub.with_extension(""));
        let all: BTreeSet<PathBuf> = local.into_iter().chain(offloaded).collect();
        Ok(all.into_iter().collect())
    }

    fn list_local(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.disk.list(dir)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.disk.free_bytes(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let _moving = self.moving.lock();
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

struct OffloadedFile {
    stub: SegmentStub,
    blocks: Arc<BlockReader>,
}

/// Returns the error for an attempt to modify an offloaded segment.
fn read_only_error<T>() -> io::Result<T> {
    Err(io::Error::new(
        ErrorKind::Unsupported,
        "the segment is offloaded to the object store and is read-only",
    ))
}

impl DiskFile for OffloadedFile {
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let SegmentStub { object, len, begin, end, .. } = &self.stub;
        let until = (at + buffer.len() as u64).min(*len);
        let edges = [(0, begin), (len.saturating_sub(end.len() as u64), end)];
        for (from, edge_bytes) in edges {
            if at >= from && until <= from + edge_bytes.len() as u64 && at < until {
                let edge_bytes = &edge_bytes[(at - from) as usize..(until - from) as usize];
                buffer[..edge_bytes.len()].copy_from_slice(edge_bytes);
                return Ok(edge_bytes.len());
            }
        }
        let mut filled = 0;
        while at + (filled as u64) < until {
            let from = at + filled as u64;
            let block = self.blocks.get(object, from / BLOCK_BYTES, *len)?;
            let skip = (from % BLOCK_BYTES) as usize;
            let part = block.get(skip..).filter(|part| !part.is_empty());
            let part = part.ok_or_else(|| {
                io::Error::other(format!("segment `{object}` is shorter than expected"))
            })?;
            let part = &part[..part.len().min((until - from) as usize)];
            buffer[filled..filled + part.len()].copy_from_slice(part);
            filled += part.len();
        }
        Ok(filled)
    }

    fn write_at(&self, _: u64, _: &mut [IoSlice<'_>]) -> io::Result<()> {
        read_only_error()
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        read_only_error()
    }

    fn preallocate(&self, _: u64) -> io::Result<()> {
        read_only_error()
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.stub.len)
    }
}

/// Fetches and caches blocks of offloaded segments.
struct BlockReader {
    runtime: Handle,
    store: Mutex<Option<RemoteStore>>,
    memory_cache: Mutex<MemoryCache>,
    cache: OnceLock<Arc<DiskBlockCache>>,
}

#[derive(Default)]
struct MemoryCache {
    blocks: HashMap<BlockKey, Arc<CachedBlock>>,
    /// Cached blocks from least to most recently used.
    order: VecDeque<BlockKey>,
}

/// One block of an offloaded segment, either loaded or still being fetched.
#[derive(Default)]
struct CachedBlock {
    read: Mutex<Option<Result<Bytes, String>>>,
    loaded: Condvar,
}

impl BlockReader {
    /// Returns block `number` of an object of `len` bytes, blocking until it is loaded. Prefetches
    /// the following blocks if the previous one is cached.
    fn get(&self, object: &str, number: u64, len: u64) -> io::Result<Bytes> {
        let key = |number: u64| (object.to_owned(), number);
        let is_sequential =
            number > 0 && self.memory_cache.lock().blocks.contains_key(&key(number - 1));
        let block = self.get_or_fetch(key(number), len)?;
        let ahead = if is_sequential { READ_AHEAD_BLOCKS } else { 0 };
        for next in (number + 1..=number + ahead).take_while(|next| next * BLOCK_BYTES < len) {
            self.get_or_fetch(key(next), len)?;
        }
        let mut read = block.read.lock();
        while read.is_none() {
            if block.loaded.wait_for(&mut read, READ_TIMEOUT).timed_out() {
                return Err(io::Error::new(
                    ErrorKind::TimedOut,
                    "timed out reading an offloaded segment from the object store",
                ));
            }
        }
        match read.as_ref().expect("the wait loop ends only with a result") {
            Ok(bytes) => Ok(bytes.clone()),
            Err(why) => {
                // Evict the failure so that the next read retries.
                self.memory_cache.lock().blocks.remove(&key(number));
                Err(io::Error::other(format!(
                    "failed to read an offloaded segment from the object store: {why}"
                )))
            }
        }
    }

    /// Returns the cache entry for a block, and starts fetching the block if it is not cached.
    fn get_or_fetch(&self, key: BlockKey, len: u64) -> io::Result<Arc<CachedBlock>> {
        let store = self.store.lock().clone();
        let store = store.ok_or_else(|| io::Error::other(danube_store::doctor::Offloaded))?;
        let mut memory = self.memory_cache.lock();
        memory.order.retain(|other| *other != key);
        memory.order.push_back(key.clone());
        while memory.order.len() > CACHED_BLOCKS_MAX {
            let oldest = memory.order.pop_front();
            oldest.and_then(|oldest| memory.blocks.remove(&oldest));
        }
        if let Some(block) = memory.blocks.get(&key) {
            return Ok(Arc::clone(block));
        }
        let block = Arc::new(CachedBlock::default());
        memory.blocks.insert(key.clone(), Arc::clone(&block));
        drop(memory);
        let pending = Arc::clone(&block);
        let cache = self.cache.get().cloned();
        let complete = move |read| {
            *pending.read.lock() = Some(read);
            pending.loaded.notify_all();
        };
        if let Some(bytes) = cache.as_ref().and_then(|cache| cache.get(&key)) {
            complete(Ok(bytes));
            return Ok(block);
        }
        self.runtime.spawn(async move {
            let read = fetch_block(&store, &key, len).await;
            complete(read.clone());
            if let (Some(cache), Ok(bytes), Ok(permit)) = (cache, read, CACHE_WRITES.try_acquire())
            {
                tokio::task::spawn_blocking(move || {
                    cache.put(key, &bytes);
                    drop(permit);
                });
            }
        });
        Ok(block)
    }
}

/// Reads one block of an object of `len` bytes. A truncated object is an error, so that no short
/// block is cached.
async fn fetch_block(store: &RemoteStore, key: &BlockKey, len: u64) -> Result<Bytes, String> {
    let at = ObjectPath::from(&*key.0);
    let begin = key.1 * BLOCK_BYTES;
    let end = (begin + BLOCK_BYTES).min(len);
    let why = match store.get_range(&at, begin..end).await {
        Ok(bytes) if bytes.len() as u64 == end - begin => return Ok(bytes),
        Ok(_) => "the response is too short".to_owned(),
        Err(error) => error.to_string(),
    };
    let problem = match store.head(&at).await {
        Ok(found) if found.size != len => format!("has {} of its {len} bytes", found.size),
        Err(object_store::Error::NotFound { .. }) => "is missing".to_owned(),
        _ => return Err(why),
    };
    Err(format!("object `{at}` {problem}, and this broker has no other copy; put the object back"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_store::disk::OsDisk;
    use object_store::memory::InMemory;
    use std::fs;

    fn bytes(len: usize) -> Vec<u8> {
        (0..len).map(|at| (at * 31 / 7) as u8).collect()
    }

    #[test]
    fn block_evicted_from_memory_is_read_from_the_disk_cache() {
        let dir = tempfile::tempdir().expect("a directory");
        let runtime = tokio::runtime::Runtime::new().expect("threads");
        let disk = TieredDisk::new(Arc::new(OsDisk), runtime.handle().clone());
        let store = InMemory::new();
        disk.enable_disk_cache(dir.path().join("cache"), BLOCK_BYTES);
        runtime.block_on(store.put(&ObjectPath::from("data/1"), bytes(99).into())).expect("stored");
        disk.set_remote_store(Arc::new(store));
        assert_eq!(disk.blocks.get("data/1", 0, 99).expect("read"), bytes(99));
        disk.set_remote_store(Arc::new(InMemory::new()));
        // The disk cache is filled asynchronously, so retry until it has the block.
        let again = (0..1_000_000).find_map(|_| {
            *disk.blocks.memory_cache.lock() = MemoryCache::default();
            disk.blocks.get("data/1", 0, 99).ok()
        });
        assert_eq!(again.expect("read without the store"), bytes(99));
    }

    #[test]
    fn reading_a_lost_or_truncated_segment_names_it_and_works_once_it_is_put_back() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let disk = TieredDisk::new(Arc::new(OsDisk), runtime.handle().clone());
        let store: RemoteStore = Arc::new(InMemory::new());
        disk.set_remote_store(store.clone());
        let put = |len| runtime.block_on(store.put(&"data/1".into(), bytes(len).into())).unwrap();
        for (stored, problem) in
            [(None, "is missing"), (Some(0), "has 0 of its 99"), (Some(50), "has 50 of its 99")]
        {
            stored.map(put);
            let error = disk.blocks.get("data/1", 0, 99).unwrap_err().to_string();
            assert!(error.contains(&format!("object `data/1` {problem}")), "{error}");
        }
        put(99);
        assert_eq!(disk.blocks.get("data/1", 0, 99).unwrap(), bytes(99));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn offloaded_segment_reads_like_a_local_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("journal-1.log");
        let disk = TieredDisk::new(Arc::new(OsDisk), Handle::current());
        let content = bytes(5 * BLOCK_BYTES as usize + 1234);
        fs::write(&path, &content).expect("written");
        let store: RemoteStore = Arc::new(InMemory::new());
        store.put(&ObjectPath::from("data/1"), content.clone().into()).await.expect("stored");
        assert!(disk.offload(&path, "data/1").expect("the segment is offloaded"));
        assert!(!path.exists(), "the local file is deleted");
        assert!(!disk.offload(&path, "data/1").expect("offloading twice is not an error"));
        assert_eq!(disk.list(dir.path()).expect("lists"), std::slice::from_ref(&path));
        let (file, len) = tokio::task::spawn_blocking(move || {
            let file = disk.open(&path).expect("opens");
            assert_eq!(file.len().expect("the stub has the length"), content.len() as u64);
            assert_eq!(file.read_new(0, 64).expect("the stub has the first bytes"), content[..64]);
            assert!(file.read_new(0, 65).is_err(), "no object store is set yet");
            disk.set_remote_store(store);
            for (at, len) in [
                (0, 65),
                (BLOCK_BYTES as usize - 3, 7),
                (7, content.len()),
                (content.len() - 9, 99),
            ] {
                let end = (at + len).min(content.len());
                assert!(
                    file.read_new(at as u64, len).expect("reads") == content[at..end],
                    "{at} {len}"
                );
            }
            assert!(disk.fetch_back(&path).expect("the segment is downloaded") && path.exists());
            assert!(fs::read(&path).expect("the local file exists") == content);
            assert!(disk.offload(&path, "data/1").expect("the segment is offloaded again"));
            disk.remove(&path).expect("removed");
            assert!(disk.open(&path).is_err_and(|error| error.kind() == ErrorKind::NotFound));
            (disk.list(dir.path()).expect("lists"), content.len())
        })
        .await
        .expect("no panic");
        assert!(file.is_empty() && len > 0);
    }
}
