//! Compressed blocks of one subscription's progress records. Progress files, checkpoints and
//! exports all hold a large state in this form, so it is copied between them without being decoded.
//!
//! Decoding never panics, and its memory use is proportional to the input.

use crate::format::input::ByteReader;
use crate::format::step;
use bytes::Bytes;
use danube_core::delivery::{Progress, ProgressStep};
use danube_core::{Offset, SubscriptionId};

/// The uncompressed size of progress records at which a block is full.
const BLOCK_BYTES: usize = 64 << 10;
const HEADER_LEN: usize = 12;
/// LZ4 shrinks nothing by more than this factor.
const BEST_RATIO: usize = 255;

/// Consecutive progress records of one subscription, none of which is a seek.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProgressBlock {
    pub subscription: SubscriptionId,
    /// The size of the records before compression.
    pub record_bytes: usize,
    /// The header and the compressed records.
    pub encoded: Bytes,
}

impl ProgressBlock {
    /// Compresses encoded `records`.
    pub(crate) fn pack(subscription: SubscriptionId, records: &[u8]) -> ProgressBlock {
        let compressed = lz4_flex::block::compress(records);
        // The lengths fit in `u32`: a block exceeds `BLOCK_BYTES` by at most one record, which has
        // fitted into a journal frame.
        let header = [subscription.0, records.len() as u32, compressed.len() as u32];
        let encoded = [header.map(u32::to_le_bytes).as_flattened(), &compressed].concat();
        ProgressBlock { subscription, record_bytes: records.len(), encoded: encoded.into() }
    }

    /// Reads one block, without checking its records.
    pub(crate) fn decode(input: &mut ByteReader<'_>) -> Option<ProgressBlock> {
        let mut header = ByteReader(input.0);
        let subscription = SubscriptionId(header.u32()?);
        let record_bytes = header.u32()? as usize;
        let len = header.u32()? as usize;
        let encoded = Bytes::copy_from_slice(input.bytes(len.checked_add(HEADER_LEN)?)?);
        let is_possible = record_bytes <= len.saturating_mul(BEST_RATIO);
        is_possible.then_some(ProgressBlock { subscription, record_bytes, encoded })
    }

    /// Applies the block's records. Returns `None` at the first one that is malformed.
    pub(crate) fn apply_to(&self, progress: &mut Progress) -> Option<()> {
        let records = lz4_flex::block::decompress(&self.encoded[HEADER_LEN..], self.record_bytes);
        let records = records.ok().filter(|records| records.len() == self.record_bytes)?;
        let mut input = ByteReader(&records);
        while !input.0.is_empty() {
            match step::decode_step(&mut input)? {
                ProgressStep::Moved { .. } => return None,
                step => progress.apply(&step),
            }
        }
        Some(())
    }
}

/// Splits `bytes` into blocks. Returns `None` if it holds anything else.
pub(crate) fn decode_all(bytes: &[u8]) -> Option<Vec<ProgressBlock>> {
    let mut input = ByteReader(bytes);
    let mut blocks = Vec::new();
    while !input.0.is_empty() {
        blocks.push(ProgressBlock::decode(&mut input)?);
    }
    Some(blocks)
}

/// Adds `step` to the `records` of a future block, and returns whether that block is full.
pub(crate) fn push_step(records: &mut Vec<u8>, step: &ProgressStep) -> bool {
    step::encode_step(step, records);
    records.len() >= BLOCK_BYTES
}

/// Encodes the blocks that turn an empty progress into `progress`, one at a time.
pub(crate) fn base_blocks(
    subscription: SubscriptionId,
    progress: &Progress,
) -> impl Iterator<Item = ProgressBlock> {
    let mut steps = progress.steps().map(|step| match step {
        ProgressStep::Moved { cursor } => ProgressStep::Finished { first: Offset(0), end: cursor },
        step => step,
    });
    let mut records = Vec::new();
    std::iter::from_fn(move || {
        records.clear();
        for step in steps.by_ref() {
            if push_step(&mut records, &step) {
                break;
            }
        }
        (!records.is_empty()).then(|| ProgressBlock::pack(subscription, &records))
    })
}
