//! Checks one segment's object, without the caches of offloaded segments, which could hide both
//! damage and its repair.

use crate::objects::matches_segment_path;
use crate::remote_store::RemoteStore;
use bytes::Bytes;
use danube_store::SegmentContents;
use danube_store::disk::DiskFile;
use object_store::ObjectStoreExt;
use object_store::path::Path;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Size of one ranged read.
const BLOCK_BYTES: u64 = 4 << 20;
/// Blocks kept in memory, because consecutive reads of a scan overlap.
const KEPT_BLOCKS: usize = 2;
/// Length of a segment's header, and of its footer.
const EDGE_BYTES: usize = 64;

/// Reads the object `at`, which should be the segment `number` of `contents`, and describes its
/// damage. Cancelling this also ends the check.
pub(crate) async fn find_damage(
    store: &RemoteStore,
    at: &Path,
    number: u64,
    contents: &Arc<SegmentContents>,
) -> io::Result<Option<String>> {
    let len = store.head(at).await.map_err(io::Error::other)?.size;
    let (requests, mut pending) = mpsc::channel(1);
    let file: Arc<dyn DiskFile> = Arc::new(ObjectFile { len, requests, blocks: Mutex::default() });
    let contents = Arc::clone(contents);
    let object = at.clone();
    let check = tokio::task::spawn_blocking(move || -> io::Result<_> {
        let header = file.read_new(0, EDGE_BYTES)?;
        if let Some(damage) = contents.find_damage(number, &file)? {
            return Ok(Some(damage));
        }
        let footer = file.read_new(len.saturating_sub(EDGE_BYTES as u64), EDGE_BYTES)?;
        let has_ends = matches_segment_path(&object, &header, &footer);
        Ok((!has_ends).then(|| "wrong header or footer".to_owned()))
    });
    while let Some(BlockRequest { range, response }) = pending.recv().await {
        let _ = response.send(store.get_range(at, range).await);
    }
    Ok(check.await??.map(|damage| format!("{damage} of object `{at}`")))
}

struct BlockRequest {
    range: Range<u64>,
    response: oneshot::Sender<object_store::Result<Bytes>>,
}

/// An object as a read-only file for a blocking thread. An async task makes its requests.
struct ObjectFile {
    len: u64,
    requests: mpsc::Sender<BlockRequest>,
    /// The blocks that were fetched last, by their byte offset.
    blocks: Mutex<VecDeque<(u64, Bytes)>>,
}

impl ObjectFile {
    fn block(&self, begin: u64) -> io::Result<Bytes> {
        let mut blocks = self.blocks.lock();
        if let Some((_, block)) = blocks.iter().find(|(at, _)| *at == begin) {
            return Ok(block.clone());
        }
        let end = self.len.min(begin + BLOCK_BYTES);
        let (response, fetched) = oneshot::channel();
        // If the check is cancelled, this drops `response`, which fails the wait below.
        let _ = self.requests.blocking_send(BlockRequest { range: begin..end, response });
        let block = fetched.blocking_recv().map_err(io::Error::other)?.map_err(io::Error::other)?;
        if block.len() as u64 != end - begin {
            return Err(io::Error::other("the object store's response has the wrong length"));
        }
        if blocks.len() == KEPT_BLOCKS {
            blocks.pop_front();
        }
        blocks.push_back((begin, block.clone()));
        Ok(block)
    }
}

impl DiskFile for ObjectFile {
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() && at + (filled as u64) < self.len {
            let from = at + filled as u64;
            let skip = from % BLOCK_BYTES;
            let part = self.block(from - skip)?.slice(skip as usize..);
            let len = part.len().min(buffer.len() - filled);
            buffer[filled..filled + len].copy_from_slice(&part[..len]);
            filled += len;
        }
        Ok(filled)
    }

    fn write_at(&self, _: u64, _: &mut [IoSlice<'_>]) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn preallocate(&self, _: u64) -> io::Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }
}
