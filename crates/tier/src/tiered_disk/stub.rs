//! The small file that stands in for an offloaded segment. A corrupt one is written again from
//! remote storage when it is read.

use super::{READ_TIMEOUT, TieredDisk, stub_path};
use crate::objects::matches_segment_path;
use crate::remote_store::RemoteStore;
use futures::future::BoxFuture;
use object_store::ObjectStoreExt;
use object_store::path::Path as ObjectPath;
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind, IoSlice};
use std::path::Path;
use std::sync::mpsc;

/// Bytes from each end of a segment that its stub keeps, so that reading the header and footer
/// needs no request.
pub(super) const STUB_EDGE_BYTES: usize = 64;

/// Finds a segment's path in remote storage from its file number.
pub(crate) type SegmentFinder = fn(RemoteStore, u64) -> BoxFuture<'static, Option<ObjectPath>>;

/// An offloaded segment's object name, length, and first and last bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SegmentStub {
    pub object: String,
    pub len: u64,
    pub begin: Vec<u8>,
    pub end: Vec<u8>,
    /// The stub's checksum. Releases before 0.2.0 neither write nor check it.
    crc: Option<u32>,
}

impl SegmentStub {
    pub(super) fn new(object: String, len: u64, begin: Vec<u8>, end: Vec<u8>) -> SegmentStub {
        let mut stub = SegmentStub { object, len, begin, end, crc: None };
        stub.crc = Some(stub.checksum());
        stub
    }

    fn checksum(&self) -> u32 {
        let parts = [self.object.as_bytes(), &self.len.to_le_bytes(), &self.begin, &self.end];
        parts.into_iter().fold(0, crc32c::crc32c_append)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a stub serializes to JSON")
    }

    /// Returns `None` if `bytes` are corrupt.
    fn decode(bytes: &[u8]) -> Option<SegmentStub> {
        let stub: SegmentStub = serde_json::from_slice(bytes).ok()?;
        stub.crc.is_none_or(|crc| crc == stub.checksum()).then_some(stub)
    }
}

/// Builds the content of a stub file for the segment that is stored as `object`. Returns `None` if
/// the object's first and last bytes do not match its name, as after a truncation.
pub(crate) async fn build_stub(
    store: &RemoteStore,
    object: &ObjectPath,
) -> Result<Option<Vec<u8>>, object_store::Error> {
    let len = store.head(object).await?.size;
    let edge = len.min(STUB_EDGE_BYTES as u64);
    if edge == 0 {
        return Ok(None);
    }
    let (begin, end) = tokio::try_join!(
        store.get_range(object, 0..edge),
        store.get_range(object, len - edge..len)
    )?;
    if !matches_segment_path(object, &begin, &end) {
        return Ok(None);
    }
    Ok(Some(SegmentStub::new(object.to_string(), len, begin.into(), end.into()).encode()))
}

/// Describes damage in the stub of the segment at `path`, if that segment is offloaded. `is_stored`
/// says whether an object of a given length exists.
pub(crate) fn find_stub_damage(
    path: &Path,
    is_stored: impl Fn(ObjectPath, u64) -> bool,
) -> Option<String> {
    let bytes =
        std::fs::read(stub_path(path)).ok().filter(|_| danube_store::disk::is_missing(path))?;
    let is_intact = SegmentStub::decode(&bytes).is_some_and(|stub| {
        let object = ObjectPath::from(stub.object);
        matches_segment_path(&object, &stub.begin, &stub.end) && is_stored(object, stub.len)
    });
    (!is_intact).then(|| format!("{} is corrupt", stub_path(path).display()))
}

impl TieredDisk {
    /// Lets this disk repair corrupt stubs.
    pub(crate) fn set_segment_finder(&self, finder: SegmentFinder) {
        *self.finder.lock() = Some(finder);
    }

    /// Atomically and durably writes the stub of the segment at `path`. The caller holds `moving`.
    pub(super) fn store_stub(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let temporary = stub_path(path).with_added_extension("new");
        let _ = self.disk.remove(&temporary);
        let new = self.disk.create(&temporary)?;
        new.write_at(0, &mut [IoSlice::new(bytes)])?;
        new.sync_data()?;
        self.disk.rename(&temporary, &stub_path(path))?;
        self.disk.sync_dir(path.parent().unwrap_or(path))
    }

    pub(super) fn read_stub(&self, path: &Path) -> io::Result<SegmentStub> {
        let file = self.disk.open(&stub_path(path))?;
        let bytes = file.read_new(0, usize::try_from(file.len()?).map_err(io::Error::other)?)?;
        SegmentStub::decode(&bytes).map_or_else(|| self.repair_stub(path), Ok)
    }

    fn repair_stub(&self, path: &Path) -> io::Result<SegmentStub> {
        let fetched = self.fetch_stub(path).and_then(|bytes| SegmentStub::decode(&bytes));
        let Some(stub) = fetched else {
            let why = "is corrupt, and cannot be repaired from remote storage at the moment";
            return Err(io::Error::other(format!("{} {why}", stub_path(path).display())));
        };
        let _moving = self.moving.lock();
        // A segment that was deleted meanwhile must not reappear.
        if self.disk.open(&stub_path(path)).is_err() {
            return Err(ErrorKind::NotFound.into());
        }
        self.store_stub(path, &stub.encode())?;
        tracing::warn!(
            path = %stub_path(path).display(),
            "repaired a corrupt stub from the remote log"
        );
        Ok(stub)
    }

    fn fetch_stub(&self, path: &Path) -> Option<Vec<u8>> {
        let number = danube_store::file_number(path)?;
        let find = (*self.finder.lock())?;
        let store = self.blocks.store.lock().clone()?;
        let (tx, rx) = mpsc::sync_channel(1);
        self.blocks.runtime.spawn(async move {
            if let Some(object) = find(store.clone(), number).await {
                let _ = tx.send(build_stub(&store, &object).await);
            }
        });
        rx.recv_timeout(READ_TIMEOUT).ok()?.ok()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_flipped_bit_changes_what_a_stub_says() {
        let stub = SegmentStub::new("data/1".to_owned(), 1_234, vec![1, 2], vec![3, 4]);
        let bytes = stub.encode();
        assert_eq!(SegmentStub::decode(&bytes).as_ref(), Some(&stub));
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let decoded = SegmentStub::decode(&damaged);
            assert!(decoded.is_none_or(|found| found.checksum() == stub.checksum()), "bit {bit}");
        }
    }

    #[test]
    fn a_stub_without_a_checksum_is_read() {
        let released = br#"{"object":"data/1","len":9,"begin":[1],"end":[2]}"#;
        assert_eq!(SegmentStub::decode(released).map(|stub| stub.len), Some(9));
    }
}
