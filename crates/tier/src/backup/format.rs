//! The formats of a backup's manifest and of its index of each log. The body of both is a line of
//! JSON, followed by binary data.

use super::writer::{BackupWriter, DirectoryId};
use crate::objects::{ObjectKind, decode_object, encode_object};
use bytes::Bytes;
use danube_core::upload::WriteId;
use danube_core::{NodeId, WallMs};
use danube_store::WalChunk;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The object that makes a backup complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupManifest {
    #[serde(skip)]
    pub number: u64,
    /// The backup has everything that was acknowledged before this time.
    pub begun_at: WallMs,
    /// The brokers whose logs are in the backup.
    pub brokers: Vec<NodeId>,
    /// The total size of the logs in the backup.
    pub bytes: u64,
    /// How many backups the location keeps, including this one.
    pub keep: u32,
    #[serde(default, skip_serializing_if = "BackupWriter::is_unknown")]
    pub writer: BackupWriter,
    #[serde(skip)]
    pub catalog_snapshot: Bytes,
}

/// Lists the objects of one broker's log in one backup. In the stored index, the log's checkpoint
/// follows this JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LogIndex {
    /// Object name of each segment, by file number.
    pub files: BTreeMap<u64, String>,
    /// Object names of the WAL chunks that follow the checkpoint, in order.
    pub chunks: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<DirectoryId>,
}

impl LogIndex {
    pub(super) fn objects(&self) -> impl Iterator<Item = &String> {
        self.files.values().chain(&self.chunks)
    }
}

pub(super) fn chunk_name(chunk: &WalChunk) -> String {
    let sum = crc32c::crc32c(&chunk.bytes);
    format!("journal/{:016x}-{:016x}-{sum:08x}", chunk.begin, chunk.end)
}

/// Returns whether `bytes` have the checksum that a chunk's name gives.
pub(super) fn matches_chunk_name(name: &str, bytes: &[u8]) -> bool {
    name.ends_with(&format!("-{:08x}", crc32c::crc32c(bytes)))
}

pub(super) fn encode(kind: ObjectKind, head: &impl Serialize, rest: &[u8]) -> Bytes {
    let mut body = serde_json::to_vec(head).expect("plain data serializes to JSON");
    body.push(b'\n');
    body.extend(rest);
    encode_object(kind, WriteId(0), &body).into()
}

pub(super) fn decode<T: DeserializeOwned>(kind: ObjectKind, bytes: &Bytes) -> Option<(T, Bytes)> {
    let (_, body) = decode_object(bytes).filter(|(found, _)| *found == kind)?;
    let line = body.iter().position(|byte| *byte == b'\n')?;
    Some((serde_json::from_slice(&body[..line]).ok()?, body.slice(line + 1..)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect_file;

    #[test]
    fn objects_match_the_golden_file_round_trip_and_reject_every_truncation_and_flipped_bit() {
        let manifest = BackupManifest {
            number: 0,
            begun_at: WallMs(1_700_000_000_000),
            brokers: vec![NodeId(7), NodeId(9)],
            bytes: 4_096,
            keep: 24,
            writer: BackupWriter::default(),
            catalog_snapshot: Bytes::new(),
        };
        let chunk = WalChunk { bytes: b"(frames)".into(), begin: 5, end: 17, topics: Vec::new() };
        let index = LogIndex {
            files: [(3, "data/3".to_owned())].into(),
            chunks: vec![chunk_name(&chunk)],
            directory: None,
        };
        let objects = [
            encode(ObjectKind::BackupManifest, &manifest, b"(catalog)"),
            encode(ObjectKind::BackupIndex, &index, b"(check\npoint)"),
        ];
        let hex = |bytes: &Bytes| {
            bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n"
        };
        expect_file!["../../../../docs/formats/golden/backup.hex"]
            .assert_eq(&objects.iter().map(hex).collect::<String>());
        let [first, second] = objects;
        assert_eq!(
            decode(ObjectKind::BackupManifest, &first),
            Some((manifest, "(catalog)".into()))
        );
        let read = |bytes: &Bytes| decode::<LogIndex>(ObjectKind::BackupIndex, bytes);
        assert_eq!(read(&second), Some((index, "(check\npoint)".into())));
        for at in 0..second.len() {
            let mut flipped = second.to_vec();
            flipped[at] ^= 1 << (at % 8);
            assert_eq!((read(&second.slice(..at)), read(&flipped.into())), (None, None), "{at}");
        }
    }
}
