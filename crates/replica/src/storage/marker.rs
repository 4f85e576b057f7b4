//! The file `synced`, which records how much of a Raft log is durable and committed.
//!
//! The file is overwritten in place after each fsync of the log, and is not fsynced itself. It has
//! a fixed length, because after a power loss a file can have its new content but its old length.

use super::record::{self, damaged, unless_missing};
use crate::types::LogId;
use danube_meta::raft_proto::{decode_log_id, encode_log_id};
use danube_store::disk::{Disk, DiskFile};
use danube_wire::peer::SyncedMarker;
use prost::Message;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const BODY_BYTES: usize = 56;
/// Bytes taken by the protobuf tag and length prefix of the field `padding`, which pads the record
/// in the file `synced` to a fixed size.
const PADDING_PREFIX_BYTES: usize = 2;
/// Maximum size, in bytes, of the record body in a `synced` file written by release 829d86ec, which
/// did not pad the record.
const UNPADDED_BODY_BYTES_MAX: usize = 11;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Marker {
    /// All entries below this index have been fsynced.
    pub end: u64,
    /// The last fsynced entry that is known to be committed.
    pub committed: Option<LogId>,
}

impl Marker {
    fn encode(self) -> Vec<u8> {
        let committed = self.committed.map(encode_log_id);
        let mut marker = SyncedMarker { end: self.end, committed, ..SyncedMarker::default() };
        marker.padding = vec![0; BODY_BYTES - PADDING_PREFIX_BYTES - marker.encoded_len()].into();
        record::encode(&marker)
    }

    fn decode(bytes: &[u8]) -> Option<Marker> {
        if let Some((SyncedMarker { end, committed, .. }, _)) = record::decode(bytes) {
            return Some(Marker { end, committed: committed.map(decode_log_id) });
        }
        // Release 829d86ec did not pad this file's record, so a power loss just after the record
        // grew can leave it truncated. Treat that as an empty marker (nothing fsynced or
        // committed), not as corruption.
        let declared = record::declared_len(bytes)?;
        let is_cut_short = bytes.len() < record::HEADER_BYTES + declared;
        (declared <= UNPADDED_BODY_BYTES_MAX && is_cut_short).then(Marker::default)
    }
}

/// An open handle to the file `synced`, which records how much of the Raft log is durable and
/// committed. Every function blocks on the disk.
pub(super) struct MarkerFile(Arc<dyn DiskFile>);

fn path(dir: &Path) -> PathBuf {
    dir.join("synced")
}

impl MarkerFile {
    pub(super) fn create(disk: &dyn Disk, dir: &Path, marker: Marker) -> io::Result<()> {
        record::replace_file(disk, &path(dir), &marker.encode())
    }

    /// Reads the file `synced`. Opens it by path instead of using an open handle, so that a deleted
    /// file is noticed.
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Marker> {
        let file = unless_missing(disk.open(&path(dir)))?.ok_or_else(|| damaged(&path(dir)))?;
        Marker::decode(&record::read_all(&*file)?).ok_or_else(|| damaged(&path(dir)))
    }

    /// Opens the file `synced`, whose current content is `marker`. If an earlier release wrote it
    /// without padding, first rewrites it at the fixed length.
    pub(super) fn open(disk: &dyn Disk, dir: &Path, marker: Marker) -> io::Result<MarkerFile> {
        if disk.open(&path(dir))?.len()? < (record::HEADER_BYTES + BODY_BYTES) as u64 {
            MarkerFile::create(disk, dir, marker)?;
        }
        disk.open(&path(dir)).map(MarkerFile)
    }

    pub(super) fn write(&self, marker: Marker) -> io::Result<()> {
        self.0.write_at(0, &mut [IoSlice::new(&marker.encode())])
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_meta::raft_proto::log_id;

    #[test]
    fn every_marker_has_the_same_length_and_release_829d86ec_can_read_it() {
        let largest =
            Marker { end: u64::MAX, committed: Some(log_id(u64::MAX, u64::MAX, u64::MAX)) };
        for marker in [Marker::default(), Marker { end: 128, committed: None }, largest] {
            let bytes = marker.encode();
            assert_eq!(bytes.len(), record::HEADER_BYTES + BODY_BYTES);
            assert_eq!(Marker::decode(&bytes), Some(marker));
            assert_eq!(record::decode::<u64>(&bytes).map(|(end, _)| end), Some(marker.end));
        }
    }

    #[test]
    fn a_marker_of_release_829d86ec_is_read_even_with_the_length_of_its_predecessor() {
        let bytes = record::encode(&128_u64);
        assert_eq!(Marker::decode(&bytes), Some(Marker { end: 128, committed: None }));
        let old_len = record::encode(&127_u64).len();
        assert_eq!(Marker::decode(&bytes[..old_len]), Some(Marker::default()));
    }
}
