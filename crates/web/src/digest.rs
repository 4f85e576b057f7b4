//! Computes the MD5 digests that SQS responses carry, and remembers those of recently sent bodies.

use danube_core::{Offset, TopicId};
use md5::{Digest, Md5};
use serde::{Serialize, Serializer};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

/// The number of digests that [`RecentDigests`] holds, in about 400 KiB.
const SLOTS: usize = 8_192;

/// An MD5 digest. It serializes in hexadecimal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Md5Digest([u8; 16]);

impl Md5Digest {
    pub(crate) fn of(bytes: &[u8]) -> Md5Digest {
        Md5Digest(Md5::digest(bytes).into())
    }

    pub(crate) fn hex(self) -> [u8; 32] {
        let mut hex = [0; 32];
        for (digits, byte) in hex.as_chunks_mut().0.iter_mut().zip(self.0) {
            *digits = hex_digits(byte);
        }
        hex
    }
}

impl Serialize for Md5Digest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(str::from_utf8(&self.hex()).expect("the digits are ASCII"))
    }
}

pub(crate) fn hex_digits(byte: u8) -> [u8; 2] {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]]
}

/// The MD5 digest of a message's body, with a much cheaper checksum that recognizes the body.
#[derive(Clone, Copy)]
pub(crate) struct BodyDigest {
    pub md5: Md5Digest,
    crc: u32,
}

impl BodyDigest {
    pub(crate) fn of(body: &[u8]) -> BodyDigest {
        BodyDigest { md5: Md5Digest::of(body), crc: crc32c::crc32c(body) }
    }
}

#[derive(Clone, Copy)]
struct Entry {
    topic: TopicId,
    offset: Offset,
    digest: BodyDigest,
}

/// The digests of the bodies that were last sent through this broker's SQS API, so that a receive
/// need not compute them again. A new digest replaces the one in its slot. The slots are allocated
/// on first use.
#[derive(Default)]
pub struct RecentDigests {
    slots: OnceLock<Box<[Mutex<Option<Entry>>]>>,
}

impl RecentDigests {
    pub(crate) fn insert(&self, topic: TopicId, offset: Offset, digest: BodyDigest) {
        *self.slot(topic, offset) = Some(Entry { topic, offset, digest });
    }

    /// Returns the digest of `body`, which is that of the message at `offset`.
    pub(crate) fn md5_of(&self, topic: TopicId, offset: Offset, body: &[u8]) -> Md5Digest {
        let entry = *self.slot(topic, offset);
        let entry = entry.filter(|entry| entry.topic == topic && entry.offset == offset);
        // Compare the body's checksum too, because other messages can get the offsets of those that
        // a failover has lost.
        let entry = entry.filter(|entry| entry.digest.crc == crc32c::crc32c(body));
        entry.map_or_else(|| Md5Digest::of(body), |entry| entry.digest.md5)
    }

    fn slot(&self, topic: TopicId, offset: Offset) -> MutexGuard<'_, Option<Entry>> {
        let slots = self.slots.get_or_init(|| (0..SLOTS).map(|_| Mutex::default()).collect());
        // The messages of a topic get adjacent slots. The multiplication scatters the topics.
        let first = topic.0.wrapping_mul(0x9e37_79b9) >> 16;
        let index = offset.0.wrapping_add(first.into()) % SLOTS as u64;
        slots[index as usize].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    #[test]
    fn a_digest_serializes_in_lower_case_hexadecimal() {
        let json = serde_json::to_value(Md5Digest::of(b"abc")).unwrap();
        assert_eq!(json, "900150983cd24fb0d6963f7d28e17f72");
    }

    #[test]
    fn a_remembered_digest_serves_only_its_own_message() {
        let digests = RecentDigests::default();
        let marker = Md5Digest([7; 16]);
        digests.insert(TopicId(1), Offset(2), BodyDigest { md5: marker, ..BodyDigest::of(b"a") });
        assert_eq!(digests.md5_of(TopicId(1), Offset(2), b"a"), marker);
        assert_eq!(digests.md5_of(TopicId(1), Offset(2), b"b"), Md5Digest::of(b"b"));
        for offset in (0..SLOTS as u64).map(Offset) {
            assert_ne!(digests.md5_of(TopicId(2), offset, b"a"), marker);
        }
        assert_ne!(digests.md5_of(TopicId(1), Offset(2 + SLOTS as u64), b"a"), marker);
    }

    proptest! {
        #[test]
        fn a_receive_gets_the_digest_of_its_body_whatever_was_sent(
            steps in vec((any::<bool>(), 0..2_u32, 0..3_u64, "[ab]{0,2}"), 0..32)
        ) {
            let digests = RecentDigests::default();
            for (is_send, topic, position, body) in steps {
                let offset = Offset(position * SLOTS as u64 / 2);
                let body = body.as_bytes();
                if is_send {
                    digests.insert(TopicId(topic), offset, BodyDigest::of(body));
                } else {
                    let found = digests.md5_of(TopicId(topic), offset, body);
                    prop_assert_eq!(found, Md5Digest::of(body));
                }
            }
        }
    }
}
