//! The blob files of a replica: immutable parts of large objects.
//!
//! Each block of a file has its own checksum, so that a range can be verified without the rest. A
//! file that fails a check counts as missing, and the `maintenance` module fetches it again.

use crate::storage::record::{self, damaged, is_damage, unless_missing};
use crate::storage::{ReplicaDir, blocking};
use bytes::Bytes;
use danube_wire::peer::Blob;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::Semaphore;

/// Maximum size, in bytes, of one blob: an immutable part of a large object, stored as one file.
pub(crate) const BLOB_BYTES_MAX: usize = 8 << 20;
const BLOCK_BYTES: usize = 64 << 10;
const CHECKSUM_BYTES: usize = 4;
/// Maximum number of threads that one replica's blob I/O may block.
const THREADS_MAX: usize = 8;

/// A counter that gives each concurrent blob write a unique temporary file name.
static WRITES: AtomicU64 = AtomicU64::new(0);

pub(crate) struct Blobs {
    dir: ReplicaDir,
    /// For each blob that has a file, whether that file has passed every checksum check so far.
    files: Mutex<HashMap<Blob, bool>>,
    threads: Arc<Semaphore>,
}

fn parse_name(path: &Path) -> Option<Blob> {
    let mut parts = path.file_name()?.to_str()?.splitn(4, '-');
    Some(Blob {
        epoch: parts.next()?.parse().ok()?,
        index: parts.next()?.parse().ok()?,
        len: parts.next()?.parse().ok()?,
        checksum: u32::from_str_radix(parts.next()?, 16).ok()?,
    })
}

/// Returns the checksum of one block of a blob file. It is seeded with the blob's checksum and the
/// block's number, so that it also detects a block from another blob or position.
fn block_checksum(blob: &Blob, number: usize, block: &[u8]) -> [u8; CHECKSUM_BYTES] {
    crc32c::crc32c_append(blob.checksum.wrapping_add(number as u32), block).to_le_bytes()
}

impl Blobs {
    /// Indexes the blob files in `dir`, and deletes the files of interrupted writes. Blocks on the
    /// disk.
    pub(crate) fn open(dir: ReplicaDir) -> io::Result<Arc<Blobs>> {
        let mut files = HashMap::new();
        dir.disk.make_dir(&dir.blobs())?;
        for path in dir.disk.list(&dir.blobs())? {
            match parse_name(&path) {
                Some(blob) => _ = files.insert(blob, true),
                None => _ = dir.disk.remove(&path),
            }
        }
        dir.disk.sync_dir(&dir.blobs())?;
        Ok(Arc::new(Blobs {
            dir,
            files: Mutex::new(files),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
        }))
    }

    fn path(&self, Blob { epoch, index, len, checksum }: &Blob) -> PathBuf {
        self.dir.blobs().join(format!("{epoch}-{index}-{len}-{checksum:08x}"))
    }

    pub(crate) fn has(&self, blob: &Blob) -> bool {
        self.files.lock().get(blob) == Some(&true)
    }

    /// Returns whether the blob has a file, even a damaged one.
    pub(crate) fn has_file(&self, blob: &Blob) -> bool {
        self.files.lock().contains_key(blob)
    }

    pub(crate) fn is_damaged(&self, blob: &Blob) -> bool {
        self.files.lock().get(blob) == Some(&false)
    }

    /// Returns the blobs that have a file, oldest first.
    pub(crate) fn list(&self) -> Vec<Blob> {
        let mut blobs: Vec<_> = self.files.lock().keys().copied().collect();
        blobs.sort_unstable_by_key(|blob| (blob.epoch, blob.index));
        blobs
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.files.lock().keys().map(|blob| u64::from(blob.len)).sum()
    }

    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Blobs) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let blobs = Arc::clone(self);
        let permit = Arc::clone(&self.threads).acquire_owned().await;
        blocking(move || {
            let _permit = permit;
            work(&blobs)
        })
        .await
    }

    /// Stores a blob durably.
    pub(crate) async fn write(self: &Arc<Self>, blob: Blob, data: Bytes) -> io::Result<()> {
        self.run(move |blobs| {
            if data.len() != blob.len as usize || crc32c::crc32c(&data) != blob.checksum {
                return Err(io::Error::other("a blob was corrupted in transit"));
            }
            let blocks = || data.chunks(BLOCK_BYTES);
            let checksums: Vec<_> = blocks()
                .enumerate()
                .map(|(number, block)| block_checksum(&blob, number, block))
                .collect();
            let slices = blocks().zip(&checksums).flat_map(|(block, checksum)| [block, checksum]);
            let mut slices: Vec<_> = slices.map(IoSlice::new).collect();
            let temporary = blobs.dir.blobs().join(format!("{}.new", WRITES.fetch_add(1, Relaxed)));
            record::write_through(&*blobs.dir.disk, &temporary, &blobs.path(&blob), &mut slices)?;
            blobs.files.lock().insert(blob, true);
            Ok(())
        })
        .await
    }

    /// Stores a blob as a hard link to the file of `source`, a blob with the same content in
    /// another replica on this broker.
    pub(crate) async fn link(
        self: &Arc<Self>,
        blob: Blob,
        other: &Blobs,
        source: &Blob,
    ) -> io::Result<()> {
        let from = other.has(source).then(|| other.path(source)).ok_or(io::ErrorKind::NotFound)?;
        self.run(move |blobs| {
            blobs.dir.disk.link(&from, &blobs.path(&blob))?;
            blobs.dir.disk.sync_dir(&blobs.dir.blobs())?;
            blobs.files.lock().insert(blob, true);
            Ok(())
        })
        .await
    }

    /// Reads and verifies a range of a blob.
    pub(crate) async fn read(
        self: &Arc<Self>,
        blob: Blob,
        range: Range<usize>,
    ) -> io::Result<Bytes> {
        if !self.has_file(&blob) || range.start > range.end || range.end > blob.len as usize {
            return Err(io::Error::other("it does not have that part of the object"));
        }
        self.run(move |blobs| {
            blobs.read_blocks(&blob, range).inspect_err(|error| {
                if let Some(is_intact) =
                    blobs.files.lock().get_mut(&blob).filter(|is_intact| **is_intact)
                {
                    tracing::warn!(
                        %error,
                        is_corrupt = is_damage(error),
                        "cannot read a replica's file; fetching it from another broker"
                    );
                    *is_intact = false;
                }
            })
        })
        .await
    }

    fn read_blocks(&self, blob: &Blob, range: Range<usize>) -> io::Result<Bytes> {
        const STRIDE: usize = BLOCK_BYTES + CHECKSUM_BYTES;
        let path = self.path(blob);
        let numbers = range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES);
        let stored = self
            .dir
            .disk
            .open(&path)?
            .read_new((numbers.start * STRIDE) as u64, numbers.len() * STRIDE)?;
        let mut data = Vec::with_capacity(stored.len());
        for (number, stored) in numbers.zip(stored.chunks(STRIDE)) {
            let checked = stored
                .split_last_chunk()
                .filter(|(block, checksum)| block_checksum(blob, number, block) == **checksum);
            data.extend_from_slice(checked.ok_or_else(|| damaged(&path))?.0);
        }
        let skipped = range.start % BLOCK_BYTES;
        if data.len() < skipped + range.len() {
            return Err(damaged(&path));
        }
        Ok(Bytes::from(data).slice(skipped..skipped + range.len()))
    }

    pub(crate) async fn delete(self: &Arc<Self>, blob: Blob) -> io::Result<()> {
        self.files.lock().remove(&blob);
        self.run(move |blobs| unless_missing(blobs.dir.disk.remove(&blobs.path(&blob))).map(drop))
            .await
    }
}
