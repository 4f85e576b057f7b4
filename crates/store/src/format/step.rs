//! Encodes subscription progress records (acks, failed deliveries, seeks), the payload of a
//! progress frame.
//!
//! Decoding never panics, and its memory use is proportional to the input.

use crate::format::input::ByteReader;
use crate::format::task;
use danube_core::delivery::progress::{ProgressRecord, ProgressStep};
use danube_core::{Offset, SubscriptionId};

const FINISHED: u8 = 1;
const FAILED: u8 = 2;
const MOVED: u8 = 3;
const DELIVERED: u8 = 4;
const DELAYED: u8 = 5;

pub(crate) fn encode(records: &[ProgressRecord]) -> Vec<u8> {
    let mut out = Vec::with_capacity(records.len() * 24);
    for record in records {
        out.extend(record.subscription.0.to_le_bytes());
        encode_step(&record.step, &mut out);
    }
    out
}

/// Returns the bytes that the subscription progress record for `step` takes in a journal frame.
pub fn progress_record_len(step: ProgressStep) -> usize {
    encode(&[ProgressRecord { subscription: SubscriptionId(0), step }]).len()
}

/// Encodes a record without its subscription.
pub(crate) fn encode_step(step: &ProgressStep, out: &mut Vec<u8>) {
    match step {
        ProgressStep::Finished { first, end } => {
            out.push(FINISHED);
            out.extend(first.0.to_le_bytes());
            out.extend(end.0.to_le_bytes());
        }
        ProgressStep::Failed { offset, attempt, blocked, reason } => {
            out.push(FAILED);
            out.extend(offset.0.to_le_bytes());
            out.extend(attempt.to_le_bytes());
            out.push(u8::from(*blocked));
            // A reason of 4 GiB cannot pass the frame limit, so the cast loses nothing.
            out.extend((reason.len() as u32).to_le_bytes());
            out.extend(reason.as_bytes());
        }
        ProgressStep::Moved { cursor } => {
            out.push(MOVED);
            out.extend(cursor.0.to_le_bytes());
        }
        ProgressStep::Delivered { offset, attempt } => {
            out.push(DELIVERED);
            out.extend(offset.0.to_le_bytes());
            out.extend(attempt.to_le_bytes());
        }
        ProgressStep::Delayed { offset, delay_ms } => {
            out.push(DELAYED);
            out.extend(offset.0.to_le_bytes());
            out.extend(delay_ms.to_le_bytes());
        }
        ProgressStep::Task(step) => task::encode(step, out),
    }
}

/// Collects `records` up to and including the one that exceeds `bytes_max`.
pub(crate) fn take_beyond(
    records: impl Iterator<Item = ProgressRecord>,
    bytes_max: usize,
) -> Vec<ProgressRecord> {
    let mut bytes = 0;
    let mut taken = Vec::new();
    for record in records {
        bytes += encode(std::slice::from_ref(&record)).len();
        taken.push(record);
        // Take at least two records. `count_fitting` always accepts the first, however large, so
        // the caller needs a second to see that not all records fit.
        if bytes > bytes_max && taken.len() > 1 {
            break;
        }
    }
    taken
}

/// Returns how many of the first `records` fit into `bytes_max` when encoded. The first record
/// always counts as fitting.
pub(crate) fn count_fitting(records: &[ProgressRecord], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let exceeds = |record| {
        bytes += encode(std::slice::from_ref(record)).len();
        bytes > bytes_max
    };
    records.iter().position(exceeds).map_or(records.len(), |count| count.max(1))
}

/// Decodes `count` progress records. Returns `None` if `payload` is malformed or has trailing data.
pub(crate) fn decode(payload: &[u8], count: u32) -> Option<Vec<ProgressRecord>> {
    let mut input = ByteReader(payload);
    let mut records = Vec::new();
    for _ in 0..count {
        let subscription = SubscriptionId(input.u32()?);
        records.push(ProgressRecord { subscription, step: decode_step(&mut input)? });
    }
    input.0.is_empty().then_some(records)
}

/// Decodes a record without its subscription.
pub(crate) fn decode_step(input: &mut ByteReader<'_>) -> Option<ProgressStep> {
    Some(match input.u8()? {
        FINISHED => {
            ProgressStep::Finished { first: Offset(input.u64()?), end: Offset(input.u64()?) }
        }
        FAILED => ProgressStep::Failed {
            offset: Offset(input.u64()?),
            attempt: input.u32()?,
            blocked: input.flag()?,
            reason: input.text()?,
        },
        MOVED => ProgressStep::Moved { cursor: Offset(input.u64()?) },
        DELIVERED => {
            ProgressStep::Delivered { offset: Offset(input.u64()?), attempt: input.u32()? }
        }
        DELAYED => ProgressStep::Delayed { offset: Offset(input.u64()?), delay_ms: input.u64()? },
        kind => task::decode(kind, input)?.into(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn step() -> impl Strategy<Value = ProgressStep> {
        let offset = || any::<u64>().prop_map(Offset);
        prop_oneof![
            (offset(), offset()).prop_map(|(first, end)| ProgressStep::Finished { first, end }),
            (offset(), any::<u32>(), any::<bool>(), ".{0,20}").prop_map(
                |(offset, attempt, blocked, reason)| {
                    ProgressStep::Failed { offset, attempt, blocked, reason }
                }
            ),
            offset().prop_map(|cursor| ProgressStep::Moved { cursor }),
            (offset(), any::<u32>())
                .prop_map(|(offset, attempt)| ProgressStep::Delivered { offset, attempt }),
            (offset(), any::<u64>())
                .prop_map(|(offset, delay_ms)| ProgressStep::Delayed { offset, delay_ms }),
        ]
    }

    /// Pins the encoding of the two record types that the golden journal in `tests/format.rs` does
    /// not cover.
    #[test]
    fn bytes_of_deliveries_and_delays_are_pinned() {
        let subscription = SubscriptionId(8);
        let offset = Offset(0x0102);
        let records = [
            ProgressRecord { subscription, step: ProgressStep::Delivered { offset, attempt: 3 } },
            ProgressRecord {
                subscription,
                step: ProgressStep::Delayed { offset, delay_ms: 1_000 },
            },
        ];
        let delivered = [8, 0, 0, 0, 4, 2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0];
        let delayed = [8, 0, 0, 0, 5, 2, 1, 0, 0, 0, 0, 0, 0, 0xe8, 3, 0, 0, 0, 0, 0, 0];
        assert_eq!(encode(&records), [&delivered[..], &delayed[..]].concat());
    }

    proptest! {
        #[test]
        fn progress_records_round_trip_and_reject_truncation(
            steps in prop::collection::vec((any::<u32>(), step()), 0..9),
        ) {
            let records: Vec<ProgressRecord> = steps
                .into_iter()
                .map(|(id, step)| ProgressRecord { subscription: SubscriptionId(id), step })
                .collect();
            let bytes = encode(&records);
            let count = records.len() as u32;
            prop_assert_eq!(decode(&bytes, count), Some(records));
            prop_assert_eq!(decode(&bytes, count + 1), None);
            for len in 0..bytes.len() {
                prop_assert_eq!(decode(&bytes[..len], count), None);
            }
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(
            bytes in prop::collection::vec(any::<u8>(), 0..80),
            count in any::<u32>(),
        ) {
            let _ = decode(&bytes, count);
        }
    }
}
