//! Encodes and decodes checksummed protobuf records, and reads and writes files that consist of a
//! single record. See `docs/formats/replica.md`.
//!
//! Errors of kind `InvalidData` mean that stored data is damaged.

use danube_store::disk::{Disk, DiskFile};
use prost::Message;
use std::io::{self, IoSlice};
use std::path::Path;

/// Length of a record's header: the checksum, then the length of the body.
pub(super) const HEADER_BYTES: usize = 8;

/// The `errno` value of an I/O error from the device.
pub(crate) const EIO: i32 = 5;

/// A read that failed with an I/O error from the device. The cause may be a bad sector or a
/// transient outage.
#[derive(Debug, thiserror::Error)]
#[error("cannot read a file: {0}")]
struct Unreadable(io::Error);

pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<Unreadable>())
}

pub(crate) fn damaged(path: &Path) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("{} is missing, truncated or corrupt", path.display()),
    )
}

pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

/// Appends `message` to `out` as a record.
pub(crate) fn append(message: &impl Message, out: &mut Vec<u8>) {
    let begin = out.len();
    let len = message.encoded_len();
    out.reserve(HEADER_BYTES + len);
    out.extend([0; 4]);
    out.extend((len as u32).to_le_bytes());
    message.encode(out).expect("a vector grows as needed");
    let checksum = crc32c::crc32c(&out[begin + 4..]);
    out[begin..begin + 4].copy_from_slice(&checksum.to_le_bytes());
}

pub(crate) fn encode(message: &impl Message) -> Vec<u8> {
    let mut bytes = Vec::new();
    append(message, &mut bytes);
    bytes
}

/// Returns the length of the body that the header at the start of `bytes` declares.
pub(super) fn declared_len(bytes: &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.get(4..)?.first_chunk()?) as usize)
}

/// Returns the record at the start of `bytes` and its length, unless it is incomplete or corrupt.
pub(crate) fn decode<M: Message + Default>(bytes: &[u8]) -> Option<(M, usize)> {
    let (checksum, rest) = bytes.split_first_chunk()?;
    let len = declared_len(bytes)?;
    let checked = rest
        .get(..4 + len)
        .filter(|checked| crc32c::crc32c(checked) == u32::from_le_bytes(*checksum))?;
    Some((M::decode(&checked[4..]).ok()?, HEADER_BYTES + len))
}

pub(crate) fn read_all(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    read_part(file, 0, file.len()?)
}

/// Reads `len` bytes from offset `at`, which the file must have.
pub(super) fn read_part(file: &dyn DiskFile, at: u64, len: u64) -> io::Result<Vec<u8>> {
    let read = file.read_new(at, usize::try_from(len).map_err(io::Error::other)?);
    let bytes = read.map_err(|error| match error.raw_os_error() {
        Some(EIO) => io::Error::other(Unreadable(error)),
        _ => error,
    })?;
    if (bytes.len() as u64) < len {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(bytes)
}

/// Reads and decodes a file that holds one checksummed record. A missing file is reported as
/// corruption.
pub(crate) fn read_file<M: Message + Default>(disk: &dyn Disk, path: &Path) -> io::Result<M> {
    let file = unless_missing(disk.open(path))?.ok_or_else(|| damaged(path))?;
    decode(&read_all(&*file)?).map(|(message, _)| message).ok_or_else(|| damaged(path))
}

/// Replaces a file atomically and durably.
pub(crate) fn replace_file(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_through(disk, &path.with_extension("new"), path, &mut [IoSlice::new(bytes)])
}

/// Replaces the file at `path` atomically and durably, by writing `content` to `temporary` and
/// renaming that file.
pub(crate) fn write_through(
    disk: &dyn Disk,
    temporary: &Path,
    path: &Path,
    content: &mut [IoSlice<'_>],
) -> io::Result<()> {
    unless_missing(disk.remove(temporary))?;
    let file = disk.create(temporary)?;
    file.write_at(0, content)
        .and_then(|()| file.sync_data())
        .inspect_err(|_| _ = disk.remove(temporary))?;
    disk.rename(temporary, path)?;
    disk.sync_dir(path.parent().unwrap_or(path))
}

pub(crate) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Deletes a directory that contains only files.
pub(crate) fn remove_dir(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let Some(paths) = unless_missing(disk.list(dir))? else { return Ok(()) };
    paths.iter().try_for_each(|path| disk.remove(path))?;
    disk.remove_dir(dir)
}
