//! Blobs that are stored as ranges of a hard link to a segment of this broker's own log.
//!
//! The log and the replica can each delete their own hard link to the segment independently. A
//! layout file lists the blobs and their checksums, so the replica still verifies what it reads.

use crate::storage::record::{self, damaged, unless_missing};
use bytes::Bytes;
use danube_store::disk::{Disk, DiskFile};
use danube_wire::peer::Blob;
use prost::Message;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};

const LINK_EXTENSION: &str = "segment";
const LAYOUT_EXTENSION: &str = "layout";
/// The bytes that one checksum covers. Larger than in a blob's own file, because these checksums
/// stay in memory.
const BLOCK_BYTES: usize = 1 << 20;

/// The blobs that a segment consists of, in order.
#[derive(Clone, PartialEq, Message)]
struct SegmentLayout {
    #[prost(message, repeated, tag = "1")]
    parts: Vec<SegmentPart>,
}

#[derive(Clone, PartialEq, Message)]
struct SegmentPart {
    #[prost(message, required, tag = "1")]
    blob: Blob,
    /// The CRC-32C of each block of the blob.
    #[prost(fixed32, repeated, tag = "2")]
    checksums: Vec<u32>,
}

/// A hard link to a segment, with its layout. Every method that takes a disk or a file blocks.
#[derive(PartialEq)]
pub(super) struct LinkedSegment {
    /// The path of the hard link and of its layout file, without their extensions.
    stem: PathBuf,
    layout: SegmentLayout,
}

pub(super) fn is_layout(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == LAYOUT_EXTENSION)
}

impl LinkedSegment {
    /// Reads the layout file at `path`.
    pub(super) fn load(disk: &dyn Disk, path: &Path) -> io::Result<LinkedSegment> {
        Ok(LinkedSegment { stem: path.with_extension(""), layout: record::read_file(disk, path)? })
    }

    /// Checks that `file` consists of `blobs`, and returns the linked segment to store under the
    /// path `stem`. A file that differs or cannot be read is reported as damaged.
    pub(super) fn verify(
        file: &dyn DiskFile,
        blobs: &[Blob],
        stem: PathBuf,
    ) -> io::Result<LinkedSegment> {
        let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
        let mut parts = Vec::new();
        let mut start = 0;
        for blob in blobs {
            let end = start + u64::from(blob.len);
            let mut checksums = Vec::new();
            let mut whole = 0;
            for at in (start..end).step_by(BLOCK_BYTES) {
                let len = BLOCK_BYTES.min((end - at) as usize);
                let block = file.read_new(at, len).map_err(|error| invalid(error.to_string()))?;
                let checksum = crc32c::crc32c(&block);
                whole = crc32c::crc32c_combine(whole, checksum, block.len());
                checksums.push(checksum);
            }
            if whole != blob.checksum || file.len()? < end {
                return Err(invalid(format!("bytes {start} to {end} differ from the replicas")));
            }
            parts.push(SegmentPart { blob: *blob, checksums });
            start = end;
        }
        Ok(LinkedSegment { stem, layout: SegmentLayout { parts } })
    }

    pub(super) fn link_path(&self) -> PathBuf {
        self.stem.with_extension(LINK_EXTENSION)
    }

    pub(super) fn layout_path(&self) -> PathBuf {
        self.stem.with_extension(LAYOUT_EXTENSION)
    }

    pub(super) fn blobs(&self) -> impl Iterator<Item = Blob> {
        self.layout.parts.iter().map(|part| part.blob)
    }

    /// Renames the verified `link` to its final name and writes the layout, both durably.
    pub(super) fn store(&self, disk: &dyn Disk, link: &Path) -> io::Result<()> {
        disk.rename(link, &self.link_path())?;
        let temporary = self.layout_path().with_added_extension("new");
        let layout = record::encode(&self.layout);
        record::write_through(disk, &temporary, &self.layout_path(), &mut [IoSlice::new(&layout)])
    }

    pub(super) fn delete(&self, disk: &dyn Disk) -> io::Result<()> {
        unless_missing(disk.remove(&self.link_path()))?;
        unless_missing(disk.remove(&self.layout_path())).map(drop)
    }

    /// Reads and verifies a range of one of this segment's blobs.
    pub(super) fn read(
        &self,
        disk: &dyn Disk,
        blob: &Blob,
        range: Range<usize>,
    ) -> io::Result<Bytes> {
        let path = self.link_path();
        let parts = &self.layout.parts;
        let position = parts.iter().position(|part| part.blob == *blob);
        let position = position.ok_or_else(|| damaged(&path))?;
        let blob_start: u64 = self.blobs().take(position).map(|blob| u64::from(blob.len)).sum();

        let numbers = range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES);
        let start = numbers.start * BLOCK_BYTES;
        let len = (numbers.end * BLOCK_BYTES).min(blob.len as usize) - start;
        let data = disk.open(&path)?.read_new(blob_start + start as u64, len)?;
        let checksums = Vec::from_iter(data.chunks(BLOCK_BYTES).map(crc32c::crc32c));
        if data.len() < len || parts[position].checksums.get(numbers) != Some(&checksums[..]) {
            return Err(damaged(&path));
        }
        Ok(Bytes::from(data).slice(range.start - start..range.end - start))
    }
}
