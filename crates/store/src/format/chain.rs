//! The stored form of a subscription's progress (its cursor, acks and task state). Large progress
//! has a *chain*: compressed blocks with a full snapshot (the *base*), and then with every record
//! since. A *part* is a run of those blocks in a progress file. `docs/formats/progress.md` has the
//! layout.
//!
//! Invariant: applying a complete chain to an empty progress gives the subscription's progress.

use crate::format::block::{self, ProgressBlock};
use crate::format::header::is_progress_file;
use crate::format::input::ByteReader;
use danube_core::SubscriptionId;
use danube_core::delivery::{Progress, ProgressStep};

/// A subscription's unwritten progress records are dropped in favour of a new full snapshot once
/// they are this many times larger than that snapshot. That bounds their memory while no checkpoint
/// is written.
const UNWRITTEN_FACTOR: usize = 4;

/// The stored cursor, acks and task state of one subscription.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct RecordedProgress {
    pub progress: Progress,
    /// Whether the cursor was ever set explicitly by a seek record. If not, offsets below the
    /// subscription's start count as acknowledged.
    pub anchored: bool,
    pub chain: Option<Box<ProgressChain>>,
}

/// Consecutive blocks of a chain in a progress file, which has two copies of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChainPart {
    pub file: u64,
    /// The byte offset in the progress file of the first of the blocks' two copies.
    pub position: u64,
    pub len: u32,
    pub crc: u32,
}

/// How a subscription's stored chain of records relates to its progress in memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ChainStatus {
    /// The stored chain is complete but not read yet, so the progress in memory has only a cursor.
    Unloaded,
    /// The chain's base (a full snapshot) is not written yet. The chain collects the records that
    /// will follow it.
    AwaitsBase,
    /// Both the stored chain and the progress in memory are complete.
    #[default]
    Loaded,
}

/// Damage that was found while a chain was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChainFlaw {
    pub part: ChainPart,
    /// Whether both copies of the damaged part of the progress file are unreadable.
    pub is_lost: bool,
}

/// The stored form of subscription progress that is too large for a checkpoint: blocks of records,
/// the older ones in files and the newer ones in memory.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct ProgressChain {
    pub status: ChainStatus,
    pub parts: Vec<ChainPart>,
    pub blocks: Vec<ProgressBlock>,
    /// The newest encoded records, which are not compressed into a block yet.
    pub open: Vec<u8>,
    /// The uncompressed size of the records in `parts`, once loaded.
    pub written_bytes: usize,
    /// The value of `written_bytes` after the last full snapshot, or after the chain was loaded or
    /// imported.
    pub initial_bytes: Option<usize>,
    /// Whether `parts` have nothing but a base, which this process has written.
    pub has_only_base: bool,
    /// By how many bytes the last full snapshot of the progress exceeded its estimated size.
    pub underestimate: usize,
    /// The progress file to which this chain of records was last being written. It reveals whether
    /// the subscription's chain was replaced during that write.
    pub target: Option<u64>,
    pub flaw: Option<ChainFlaw>,
}

impl ProgressChain {
    /// Returns an empty chain, whose base (a full snapshot) will go into the next progress file.
    pub(crate) fn awaiting_base() -> Box<ProgressChain> {
        Box::new(ProgressChain { status: ChainStatus::AwaitsBase, ..ProgressChain::default() })
    }

    /// Returns the uncompressed size of the records that are in no file.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.blocks.iter().map(|block| block.record_bytes).sum::<usize>() + self.open.len()
    }

    /// Compresses the records that are in no block yet into a new block.
    pub(crate) fn close_block(&mut self, id: SubscriptionId) {
        if !self.open.is_empty() {
            self.blocks.push(ProgressBlock::pack(id, &std::mem::take(&mut self.open)));
        }
    }

    pub(crate) fn encode(&self, id: SubscriptionId, out: &mut Vec<u8>) {
        out.extend((self.parts.len() as u32).to_le_bytes());
        for ChainPart { file, position, len, crc } in &self.parts {
            out.extend([*file, *position].map(u64::to_le_bytes).as_flattened());
            out.extend([*len, *crc].map(u32::to_le_bytes).as_flattened());
        }
        let open = (!self.open.is_empty()).then(|| ProgressBlock::pack(id, &self.open));
        let blocks = || self.blocks.iter().chain(&open);
        out.extend((blocks().count() as u32).to_le_bytes());
        blocks().for_each(|block| out.extend_from_slice(&block.encoded));
    }

    pub(crate) fn decode(input: &mut ByteReader<'_>) -> Option<ProgressChain> {
        let mut chain = ProgressChain { status: ChainStatus::Unloaded, ..ProgressChain::default() };
        for _ in 0..input.u32()? {
            chain.parts.push(ChainPart {
                file: input.u64().filter(|file| is_progress_file(*file))?,
                position: input.u64()?,
                len: input.u32()?,
                crc: input.u32()?,
            });
        }
        for _ in 0..input.u32()? {
            chain.blocks.push(ProgressBlock::decode(input)?);
        }
        Some(chain)
    }
}

impl RecordedProgress {
    /// Applies one record of subscription `id`.
    pub(crate) fn apply(&mut self, id: SubscriptionId, step: &ProgressStep) {
        if matches!(step, ProgressStep::Moved { .. }) {
            self.anchored = true;
            self.chain = None;
        }
        let Some(chain) = &mut self.chain else { return self.progress.apply(step) };
        let is_loaded = chain.status != ChainStatus::Unloaded;
        if is_loaded {
            self.progress.apply(step);
        }
        if block::push_step(&mut chain.open, step) {
            chain.close_block(id);
            let base_bytes = self.progress.stored_bytes() + chain.underestimate;
            if is_loaded && chain.unwritten_bytes() > UNWRITTEN_FACTOR * base_bytes {
                self.chain = Some(ProgressChain::awaiting_base());
            }
        }
    }

    /// Applies an imported block of progress records, and keeps the block so that they need not be
    /// encoded again. Returns `None` if a record is malformed.
    pub(crate) fn apply_block(&mut self, block: ProgressBlock) -> Option<()> {
        if self.chain.is_none() && self.progress == Progress::default() {
            self.chain = Some(Box::default());
        }
        let is_loaded = self.chain.as_ref().is_none_or(|it| it.status != ChainStatus::Unloaded);
        if is_loaded && block.apply_to(&mut self.progress).is_none() {
            self.chain = None;
            return None;
        }
        if let Some(chain) = &mut self.chain {
            chain.close_block(block.subscription);
            chain.blocks.push(block);
        }
        Some(())
    }

    /// Returns whether the progress of subscription `id` is too large to be in each checkpoint.
    pub(crate) fn needs_chain(&self, id: SubscriptionId, inline_bytes_max: usize) -> bool {
        // The pseudo-subscriptions `ADOPTED` and `PURGED` always stay in the checkpoint, because
        // recovery reads their cursors before it loads progress files.
        let is_cursor = matches!(id, SubscriptionId::ADOPTED | SubscriptionId::PURGED);
        !is_cursor && self.progress.stored_bytes() > inline_bytes_max
    }

    /// Returns the chain of progress records, unless it still lacks its initial snapshot.
    pub(crate) fn complete_chain(&self) -> Option<&ProgressChain> {
        self.chain.as_deref().filter(|chain| chain.status != ChainStatus::AwaitsBase)
    }

    /// Iterates over the parts of the chain.
    pub(crate) fn parts(&self) -> impl Iterator<Item = &ChainPart> {
        self.chain.iter().flat_map(|chain| &chain.parts)
    }

    /// Returns the form that a checkpoint or a segment's metadata stores: the chain and the cursor,
    /// or else the whole progress.
    pub(crate) fn stored_form(&self) -> RecordedProgress {
        let anchored = self.anchored;
        let Some(chain) = self.complete_chain() else {
            return RecordedProgress { progress: self.progress.clone(), anchored, chain: None };
        };
        let chain = Box::new(ProgressChain { status: ChainStatus::Unloaded, ..chain.clone() });
        let progress = Progress::at(self.progress.cursor());
        RecordedProgress { progress, anchored, chain: Some(chain) }
    }
}
