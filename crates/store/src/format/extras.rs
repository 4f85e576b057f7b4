//! Encodes frame extras: the identity of an idempotent producer, and subscription progress that is
//! committed atomically with the messages.
//!
//! Extras precede the messages in the same frame, so either both are stored or neither is.
//! `docs/formats/journal.md` has the layout.

use crate::format::input::ByteReader;
use crate::format::step;
use bytes::{BufMut, BytesMut};
use danube_core::delivery::progress::ProgressRecord;
use danube_core::sequence::BatchOrigin;
use danube_core::{ProducerId, TopicId};
use std::num::NonZeroU32;

/// Size in bytes of the length prefix of the frame extras (optional metadata before a frame's
/// messages).
const LEN_BYTES: usize = 4;
const ORIGIN: u8 = 1;
const PROGRESS: u8 = 2;
const ORIGIN_WITH_CHECKSUM: u8 = 3;

/// Subscription progress (such as acks) that is committed atomically with a batch of messages. It
/// may belong to a different topic than the messages.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct AttachedProgress {
    pub topic: TopicId,
    /// The topic's epoch at the time of the write.
    pub epoch: u32,
    pub records: Vec<ProgressRecord>,
}

/// Optional metadata at the start of a message frame's payload.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct FrameExtras {
    /// Producer id, epoch and sequence number, if the producer is idempotent.
    pub origin: Option<BatchOrigin>,
    /// Subscription progress that is committed atomically with the messages.
    pub attached: Vec<AttachedProgress>,
}

impl FrameExtras {
    /// Maximum size in bytes of frame metadata that holds only the identity of an idempotent
    /// producer, including the length prefix.
    pub(crate) const ORIGIN_LEN: usize = LEN_BYTES + 1 + 3 * size_of::<u64>() + size_of::<u32>();

    /// Appends the length-prefixed extras to `out`. Writes nothing if they are empty.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        if *self == FrameExtras::default() {
            return;
        }
        let begin = out.len();
        out.put_u32_le(0);
        if let Some(BatchOrigin { producer, epoch, first_sequence, checksum, .. }) = self.origin {
            out.put_u8(if checksum.is_some() { ORIGIN_WITH_CHECKSUM } else { ORIGIN });
            [producer.0, epoch.into(), first_sequence]
                .into_iter()
                .for_each(|number| out.put_u64_le(number));
            if let Some(checksum) = checksum {
                out.put_u32_le(checksum.get());
            }
        }
        for AttachedProgress { topic, epoch, records } in &self.attached {
            let payload = step::encode(records);
            out.put_u8(PROGRESS);
            // A frame's limit keeps count and length far below 2^32.
            let count = records.len() as u32;
            let len = payload.len() as u32;
            [topic.0, *epoch, count, len].into_iter().for_each(|number| out.put_u32_le(number));
            out.put_slice(&payload);
        }
        let len = (out.len() - begin - LEN_BYTES) as u32;
        out[begin..begin + LEN_BYTES].copy_from_slice(&len.to_le_bytes());
    }

    /// Decodes a frame's optional metadata from `bytes`, which exclude the length prefix. Returns
    /// `None` if the metadata is malformed or empty.
    pub(crate) fn decode(bytes: &[u8]) -> Option<FrameExtras> {
        let mut input = ByteReader(bytes);
        let mut extras = FrameExtras::default();
        while !input.0.is_empty() {
            match input.u8()? {
                kind @ (ORIGIN | ORIGIN_WITH_CHECKSUM) if extras == FrameExtras::default() => {
                    let producer = ProducerId(input.u64()?);
                    let epoch = u32::try_from(input.u64()?).ok()?;
                    let first_sequence = input.u64()?;
                    let checksum =
                        if kind == ORIGIN { None } else { Some(NonZeroU32::new(input.u32()?)?) };
                    // `after` is not stored, because only the sequence check at append time needs
                    // it.
                    let after = first_sequence.saturating_sub(1);
                    extras.origin =
                        Some(BatchOrigin { producer, epoch, after, first_sequence, checksum });
                }
                PROGRESS => {
                    let topic = TopicId(input.u32()?);
                    let epoch = input.u32()?;
                    let count = input.u32()?;
                    let len = input.u32()?;
                    let records = step::decode(input.bytes(len as usize)?, count)?;
                    extras.attached.push(AttachedProgress { topic, epoch, records });
                }
                _ => return None,
            }
        }
        (extras != FrameExtras::default()).then_some(extras)
    }
}

/// Splits a frame payload into the leading metadata (without its length prefix) and the messages.
/// Returns `None` if the payload is truncated.
pub(crate) fn split(payload: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = payload.split_first_chunk::<LEN_BYTES>()?;
    rest.split_at_checked(u32::from_le_bytes(*len) as usize)
}

/// Returns the size in bytes of the metadata at the start of a frame's `payload`, including the
/// length prefix.
pub(crate) fn encoded_len(payload: &[u8]) -> Option<usize> {
    split(payload).map(|(extras, _)| LEN_BYTES + extras.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_core::delivery::progress::ProgressStep;
    use danube_core::{Offset, SubscriptionId};
    use proptest::prelude::*;

    fn extras() -> impl Strategy<Value = FrameExtras> {
        let origin = any::<(u64, u32, u64, Option<NonZeroU32>)>();
        let origin = origin.prop_map(|(producer, epoch, first_sequence, checksum)| {
            let after = first_sequence.saturating_sub(1);
            BatchOrigin { producer: ProducerId(producer), epoch, after, first_sequence, checksum }
        });
        let record = any::<(u32, u64)>().prop_map(|(subscription, cursor)| ProgressRecord {
            subscription: SubscriptionId(subscription),
            step: ProgressStep::Moved { cursor: Offset(cursor) },
        });
        let records = prop::collection::vec(record, 0..3);
        let attached = (any::<u32>(), any::<u32>(), records).prop_map(|(topic, epoch, records)| {
            AttachedProgress { topic: TopicId(topic), epoch, records }
        });
        (prop::option::of(origin), prop::collection::vec(attached, 0..3))
            .prop_map(|(origin, attached)| FrameExtras { origin, attached })
    }

    proptest! {
        #[test]
        fn extras_round_trip_and_precede_the_messages(extras in extras()) {
            let mut payload = BytesMut::new();
            extras.encode(&mut payload);
            if extras == FrameExtras::default() {
                prop_assert!(payload.is_empty());
                return Ok(());
            }
            payload.extend(b"messages");
            let (bytes, messages) = split(&payload).expect("the payload is complete");
            prop_assert_eq!(FrameExtras::decode(bytes), Some(extras));
            prop_assert_eq!(messages, b"messages");
            prop_assert_eq!(encoded_len(&payload), Some(payload.len() - messages.len()));
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(
            bytes in prop::collection::vec(any::<u8>(), 0..90),
        ) {
            let _ = split(&bytes).map(|(extras, _)| FrameExtras::decode(extras));
        }
    }
}
