//! On-disk cache for blocks of offloaded segments, so that repeated reads cost no object store
//! requests.
//!
//! The cache is one unlinked file of equal slots, reused in FIFO order, and disappears with the
//! process. Objects are immutable, so entries never go stale. Every read is verified by checksum; a
//! disk error or a slot that is being overwritten counts as a miss.

use super::{BLOCK_BYTES, BlockKey};
use bytes::Bytes;
use danube_store::disk::{Disk, DiskFile};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

pub(super) struct DiskBlockCache {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    slots_max: u64,
    /// The cache file, created on the first write.
    file: OnceLock<Option<Arc<dyn DiskFile>>>,
    slots: Mutex<HashMap<BlockKey, CacheSlot>>,
    /// Cached blocks and their file offsets, oldest first. This lock also serializes writers.
    order: Mutex<VecDeque<(BlockKey, u64)>>,
}

#[derive(Clone, Copy)]
struct CacheSlot {
    at: u64,
    len: usize,
    crc: u32,
}

impl DiskBlockCache {
    /// Creates the cache, or returns `None` if `bytes_max` is less than one block.
    pub(super) fn new(
        disk: Arc<dyn Disk>,
        path: PathBuf,
        bytes_max: u64,
    ) -> Option<DiskBlockCache> {
        let slots_max = bytes_max / BLOCK_BYTES;
        let (file, slots, order) = Default::default();
        (slots_max > 0).then_some(DiskBlockCache { disk, path, slots_max, file, slots, order })
    }

    /// Returns a cached block, or `None` on a miss. Blocks on disk I/O.
    pub(super) fn get(&self, key: &BlockKey) -> Option<Bytes> {
        let CacheSlot { at, len, crc } = *self.slots.lock().get(key)?;
        let bytes = self.file.get()?.as_ref()?.read_new(at, len).ok()?;
        (crc32c::crc32c(&bytes) == crc).then(|| bytes.into())
    }

    /// Caches a block. Skips it if another write is in progress, so that no queue builds up when
    /// the disk is slower than the object store.
    pub(super) fn put(&self, key: BlockKey, bytes: &[u8]) {
        let Some(mut order) = self.order.try_lock() else { return };
        let Some(file) = self.file.get_or_init(|| self.create_file()) else { return };
        let len = order.len() as u64;
        let at = order.pop_front_if(|_| len == self.slots_max).map_or(
            len * BLOCK_BYTES,
            |(oldest, at)| {
                self.slots.lock().remove(&oldest);
                at
            },
        );
        order.push_back((key.clone(), at));
        if file.write_at(at, &mut [IoSlice::new(bytes)]).is_ok() {
            let slot = CacheSlot { at, len: bytes.len(), crc: crc32c::crc32c(bytes) };
            self.slots.lock().insert(key, slot);
        }
    }

    fn create_file(&self) -> Option<Arc<dyn DiskFile>> {
        // Remove a cache file left by a crash.
        let _ = self.disk.remove(&self.path);
        let created = self
            .disk
            .create(&self.path)
            .and_then(|file| self.disk.remove(&self.path).map(|()| file));
        if let Err(error) = &created {
            tracing::warn!(
                path = %self.path.display(),
                %error,
                "failed to create the disk cache; reading offloaded segments without it"
            );
        }
        created.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_store::disk::OsDisk;

    #[test]
    fn keeps_newest_blocks_within_capacity_and_treats_corruption_as_a_miss() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache =
            DiskBlockCache::new(Arc::new(OsDisk), dir.path().join("cache"), 2 * BLOCK_BYTES)
                .expect("two fit");
        let key = |number: u8| ("data/1".to_owned(), number.into());
        let kept =
            || (0..5).filter_map(|number| Some(cache.get(&key(number))?[9])).collect::<Vec<_>>();
        (0..5).for_each(|number| cache.put(key(number), &vec![number; BLOCK_BYTES as usize]));
        assert_eq!(kept(), [3, 4]);
        let file = cache.file.get().and_then(Option::as_ref).expect("created");
        assert_eq!(file.len().expect("the file has a length"), 2 * BLOCK_BYTES);
        file.write_at(7, &mut [IoSlice::new(b"?")]).expect("written");
        assert_eq!(kept(), [3]);
    }
}
