//! Names and encoding of the objects in remote storage, and create-if-absent helpers.
//!
//! An object is either a WAL chunk or a control object with a checksummed header and a body.
//! `docs/formats/shared-storage.md` specifies the layout.
//!
//! Invariant: an object is created once, its name is never reused, and it carries a write id by
//! which a writer recognizes its own attempt after a timeout.

use crate::place::Store;
use bytes::Bytes;
use danube_core::shipping::{Created, Object, WriteId};
use danube_store::{BaseFile, Cut};
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, PutMode, PutPayload};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// Timeout of one object store request. After a create times out, the object is read to learn the
/// outcome.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before retrying a failed object store request.
pub(crate) const PAUSE: Duration = Duration::from_millis(500);
/// Length of the header that identifies an object's kind and write id.
pub(crate) const HEAD: usize = 64;
const MAGIC: &[u8; 8] = b"DANUBEOB";
/// Format version of the control objects in remote storage.
pub const OBJECT_VERSION: u16 = 1;

/// Type of a control object, as stored in its header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Ends a log generation, so that its owner can append no more objects.
    Fence = 1,
    /// First object of a log generation; identifies the broker that owns it.
    Claim = 2,
    /// A snapshot of the catalog, which a restore needs in addition to the journal.
    Beside = 3,
    /// A remote checkpoint: the starting point of a restore.
    State = 4,
    /// A copy of many small log objects in one object, to speed up a restore.
    Pack = 5,
}

/// A decoded object from a log generation's numbered sequence.
pub(crate) enum Entry {
    Fence,
    Beside(Bytes),
    Cut(Bytes),
}

/// Returns the prefix of a log generation's objects.
pub(crate) fn log(run: u64) -> Path {
    Path::from(format!("{LOGS}/{run:010}"))
}

pub(crate) const LOGS: &str = "log";
pub(crate) const STATES: &str = "state";
pub(crate) const DATA: &str = "data";
pub(crate) const PACKS: &str = "pack";

/// Returns the name of object `number` in a log generation. Object 0 is the ownership claim.
pub(crate) fn entry(run: u64, number: u64) -> Path {
    log(run).join(format!("{number:020}"))
}

/// Returns the name of the remote checkpoint taken when `number` was the generation's next object
/// number.
pub(crate) fn state(run: u64, number: u64) -> Path {
    Path::from(format!("{STATES}/{run:010}-{number:020}"))
}

/// Parses the generation and object number from a remote checkpoint's name.
pub(crate) fn state_of(path: &Path) -> Option<(u64, u64)> {
    let (run, number) = path.filename()?.split_once('-')?;
    Some((run.parse().ok()?, number.parse().ok()?))
}

/// Returns the object name of a sealed file, derived from its number and checksum.
pub(crate) fn data(file: &BaseFile) -> Path {
    Path::from(format!("{DATA}/{:016x}-{:016x}", file.number, file.sum))
}

/// Encodes a control object: the checksummed header followed by `body`.
pub(crate) fn seal_up(kind: Kind, WriteId(id): WriteId, body: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0; HEAD];
    bytes[..8].copy_from_slice(MAGIC);
    bytes[12..14].copy_from_slice(&OBJECT_VERSION.to_le_bytes());
    bytes[14] = kind as u8;
    bytes[16..32].copy_from_slice(&id.to_le_bytes());
    bytes[32..40].copy_from_slice(&(body.len() as u64).to_le_bytes());
    bytes[40..44].copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
    let crc = crc32c::crc32c(&bytes[12..HEAD]);
    bytes[8..12].copy_from_slice(&crc.to_le_bytes());
    bytes.extend(body);
    bytes
}

/// Parses a control object's kind and write id from its header. Returns `None` if the bytes are not
/// a valid header.
fn known(head: &[u8]) -> Option<(Kind, WriteId)> {
    let head: &[u8; HEAD] = head.first_chunk()?;
    let field =
        |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
    let holds = head.starts_with(MAGIC) && field(8) == crc32c::crc32c(&head[12..]);
    let kinds = [Kind::Fence, Kind::Claim, Kind::Beside, Kind::State, Kind::Pack];
    let kind = kinds.into_iter().find(|kind| *kind as u8 == head[14]).filter(|_| holds)?;
    Some((kind, WriteId(u128::from_le_bytes(*head[16..].first_chunk()?))))
}

/// Returns the kind and body of a control object, or `None` if its length or a checksum is wrong.
pub(crate) fn open(bytes: &Bytes) -> Option<(Kind, Bytes)> {
    let (kind, _) = known(bytes)?;
    let body = bytes.slice(HEAD..);
    let len = u64::from_le_bytes(*bytes[32..].first_chunk()?);
    let crc = u32::from_le_bytes(*bytes[40..].first_chunk()?);
    (len == body.len() as u64 && crc == crc32c::crc32c(&body)).then_some((kind, body))
}

/// Classifies a log object. Anything that is not a valid control object is treated as a WAL chunk,
/// which is validated on replay.
pub(crate) fn read_entry(bytes: Bytes) -> Entry {
    match open(&bytes) {
        Some((Kind::Fence, _)) => Entry::Fence,
        Some((_, body)) => Entry::Beside(body),
        None => Entry::Cut(bytes),
    }
}

/// The starting point of a restore: a local checkpoint, its segments and a catalog snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct State {
    /// Number of the first log object to replay on top of this checkpoint.
    pub from: u64,
    /// Object name of each segment that the checkpoint references, by file number.
    pub files: BTreeMap<u64, String>,
    pub checkpoint: Bytes,
    pub beside: Bytes,
}

#[derive(Serialize, Deserialize)]
struct StateHead {
    from: u64,
    checkpoint_bytes: usize,
    files: BTreeMap<u64, String>,
}

impl State {
    /// Encodes the remote checkpoint as one line of JSON, the local checkpoint, and the catalog
    /// snapshot.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let State { from, files, checkpoint, beside } = self;
        let head =
            StateHead { from: *from, checkpoint_bytes: checkpoint.len(), files: files.clone() };
        let mut bytes = serde_json::to_vec(&head).expect("a checkpoint header serializes to JSON");
        bytes.push(b'\n');
        bytes.extend(checkpoint);
        bytes.extend(beside);
        bytes
    }

    pub(crate) fn decode(body: &Bytes) -> Option<State> {
        let line = body.iter().position(|byte| *byte == b'\n')?;
        let head: StateHead = serde_json::from_slice(&body[..line]).ok()?;
        let rest = body.slice(line + 1..);
        (head.checkpoint_bytes <= rest.len()).then(|| State {
            from: head.from,
            files: head.files,
            checkpoint: rest.slice(..head.checkpoint_bytes),
            beside: rest.slice(head.checkpoint_bytes..),
        })
    }
}

/// Returns a random id that identifies one write attempt.
pub(crate) fn random() -> WriteId {
    let half = |salt: u8| u128::from(RandomState::new().hash_one(salt));
    WriteId(half(0) << 64 | half(1))
}

/// Makes one attempt to create an object if it does not exist. After an error or timeout the
/// outcome is unknown.
pub(crate) async fn create(store: &Store, at: &Path, payload: PutPayload) -> Created {
    let put = store.put_opts(at, payload, PutMode::Create.into());
    match tokio::time::timeout(REQUEST_TIMEOUT, put).await {
        Ok(Ok(_)) => Created::Yes,
        Ok(Err(Error::AlreadyExists { .. } | Error::Precondition { .. })) => Created::Exists,
        Ok(Err(error)) => {
            tracing::debug!(%at, %error, "creating an object failed; it may or may not exist");
            Created::Silence
        }
        Err(_) => Created::Silence,
    }
}

/// Reads an object's header to learn whether it is a fence or which write created it. Returns
/// `None` if the object does not exist, and retries on any other error.
pub(crate) async fn look(store: &Store, at: &Path) -> Option<Object> {
    loop {
        let head = store.get_range(at, 0..HEAD as u64);
        match tokio::time::timeout(REQUEST_TIMEOUT, head).await {
            Ok(Ok(head)) => {
                return Some(match known(&head) {
                    Some((Kind::Fence, _)) => Object::Fence,
                    Some((_, id)) => Object::Batch(id),
                    // An unrecognized object gets write id 0, which matches none of this broker's
                    // writes.
                    None => Object::Batch(WriteId(Cut::id(&head).unwrap_or(0))),
                });
            }
            Ok(Err(Error::NotFound { .. })) => return None,
            Ok(Err(error)) => {
                tracing::warn!(%at, %error, "failed to read an object header from the object store; retrying")
            }
            Err(_) => {
                tracing::warn!(%at, "timed out reading an object header from the object store; retrying")
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Creates an object, retrying until it exists. Returns `false` if another writer created it first.
pub(crate) async fn put(store: &Store, at: &Path, id: WriteId, bytes: PutPayload) -> bool {
    loop {
        if create(store, at, bytes.clone()).await == Created::Yes {
            return true;
        }
        match look(store, at).await {
            Some(found) => return found == Object::Batch(id),
            None => tokio::time::sleep(PAUSE).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect_file;

    #[test]
    fn an_object_says_what_it_is_and_no_flipped_bit_goes_unnoticed() {
        let (id, body) = (WriteId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10), b"what it has");
        for kind in [Kind::Fence, Kind::Claim, Kind::Beside, Kind::State, Kind::Pack] {
            let bytes = seal_up(kind, id, body);
            assert_eq!(known(&bytes), Some((kind, id)));
            assert_eq!(open(&bytes.clone().into()), Some((kind, Bytes::from_static(body))));
            for bit in 0..bytes.len() * 8 {
                let mut damaged = bytes.clone();
                damaged[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(open(&damaged.into()), None, "bit {bit}");
            }
        }
        assert_eq!(known(b"short"), None);
    }

    #[test]
    fn the_bytes_are_pinned() {
        let state = State {
            from: 7,
            files: [(3, "data/3".to_owned())].into(),
            checkpoint: Bytes::from_static(b"(checkpoint)"),
            beside: Bytes::from_static(b"(catalog)"),
        };
        let bodies: [(Kind, Vec<u8>); 5] = [
            (Kind::Fence, vec![]),
            (Kind::Claim, br#"{"host":"a","at":1}"#.to_vec()),
            (Kind::Beside, b"(catalog)".to_vec()),
            (Kind::State, state.encode()),
            (Kind::Pack, b"\x03\0\0\0one\x03\0\0\0two".to_vec()),
        ];
        let lines = bodies.map(|(kind, body)| {
            let bytes = seal_up(kind, WriteId(1), &body);
            bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n"
        });
        expect_file!["../../../docs/formats/golden/shared-storage.hex"].assert_eq(&lines.concat());
    }

    #[test]
    fn a_state_is_read_back_and_nothing_else_is_taken_for_one() {
        let state = State {
            from: 7,
            files: [(1, "data/1".to_owned()), (1 << 63, "data/2".to_owned())].into(),
            checkpoint: Bytes::from_static(b"line\nline"),
            beside: Bytes::from_static(b"{}"),
        };
        let bytes = Bytes::from(state.encode());
        assert_eq!(State::decode(&bytes), Some(state));
        for end in 0..bytes.len() - 2 {
            assert_eq!(State::decode(&bytes.slice(..end)), None, "{end}");
        }
        assert_eq!(state_of(&super::state(3, 9)), Some((3, 9)));
    }
}
