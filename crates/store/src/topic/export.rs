//! The format in which a topic is exported to another log: ordinary journal frames of that topic
//! alone.
//!
//! Offsets, timestamps and record bytes are preserved. Frame extras are omitted; producer state and
//! subscription progress follow in a state frame, and in further frames if that is too small.

use crate::format::batch::RecordBatch;
use crate::format::block::ProgressBlock;
use crate::format::directory::{self, TopicDirectory, TopicSnapshot};
use crate::format::frame::{FRAME_HEADER_LEN, FRAME_PAYLOAD_MAX, FrameHeader, FrameKind, NO_TOPIC};
use crate::format::step;
use bytes::Bytes;
use danube_core::delivery::{Progress, ProgressRecord};
use danube_core::{Offset, TopicId};
use std::collections::BTreeMap;

/// The placeholder file number that seeds the checksums of exported frames.
const NO_FILE: u64 = u64::MAX;
/// The size of each frame of subscription progress, if a topic's exported state needs several
/// frames.
const PROGRESS_FRAME_BYTES: usize = 512 << 10;

/// A run of a topic's messages, encoded for import into another log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportedFrames {
    /// The encoded frames; empty if there were no messages.
    pub frames: Vec<u8>,
    /// The offset from which to continue the export.
    pub next: Offset,
}

/// One decoded frame of an exported topic.
#[derive(Debug)]
pub(crate) enum ImportedFrame {
    /// A batch of messages with its first offset and timestamp.
    Messages { first: u64, time: u64, batch: RecordBatch },
    /// The topic's metadata, decoded and in its original encoding.
    State(ImportedState, Vec<u8>),
    /// Subscription progress that did not fit into the topic's metadata frame, decoded and in its
    /// original encoding.
    Progress(Vec<ProgressRecord>, Vec<u8>),
}

/// The decoded content of an imported frame of topic metadata.
#[derive(Debug)]
pub(crate) enum ImportedState {
    Snapshot(Box<TopicSnapshot>),
    /// Blocks of progress. They are decoded only as they are applied, which takes little memory.
    Blocks(Bytes),
    /// Blocks of subscription progress that was already applied with the topic's snapshot. They are
    /// journaled only for recovery.
    AppliedBlocks,
}

impl ImportedState {
    pub(crate) fn frame_kind(&self) -> FrameKind {
        match self {
            ImportedState::Snapshot(_) => FrameKind::State,
            ImportedState::Blocks(_) | ImportedState::AppliedBlocks => FrameKind::Blocks,
        }
    }
}

impl ExportedFrames {
    pub(crate) fn begin(from: u64) -> ExportedFrames {
        ExportedFrames { frames: Vec::new(), next: Offset(from) }
    }

    /// Adds `batch` with its first offset and timestamp. Returns `false`, without adding it, if it
    /// would exceed `bytes_max`; the first batch is always added.
    ///
    /// Adds a batch to the export, without the messages below [`next`](Self::next). Compaction
    /// merges frames, so an export can resume within one.
    pub(crate) fn take(
        &mut self,
        topic: TopicId,
        first: u64,
        time: u64,
        batch: &RecordBatch,
        bytes_max: usize,
    ) -> bool {
        let skip = usize::try_from(self.next.0.saturating_sub(first)).unwrap_or(usize::MAX);
        if skip >= batch.len() {
            return true;
        }
        let first = first.max(self.next.0);
        let payload = batch.encoded_range(skip..batch.len());
        if !self.frames.is_empty() && self.frames.len() + payload.len() > bytes_max {
            return false;
        }
        let count = (batch.len() - skip) as u32;
        let kind = FrameKind::Messages;
        self.frames.extend(frame(topic, kind, first, time, count, &payload));
        self.next = Offset(first + u64::from(count));
        true
    }
}

/// Encodes a topic's metadata as the final frames of an export.
///
/// The compressed blocks of large subscription progress, which must all be in memory, come last.
pub(crate) fn encode_state(topic: TopicId, mut snapshot: TopicSnapshot) -> Vec<u8> {
    let time = snapshot.time;
    let blocks = take_blocks(&mut snapshot);
    let mut frames = encode_unchained(topic, snapshot);
    frames.reserve_exact(blocks.iter().map(|block| FRAME_HEADER_LEN + block.encoded.len()).sum());
    for block in blocks {
        frames.extend(frame(topic, FrameKind::Blocks, 0, time, 0, &block.encoded));
    }
    frames
}

/// Returns the frames of [`encode_state`] for another log in this process. The first frame carries
/// all large subscription progress already decoded, so that the two logs share its memory.
pub(crate) fn shared_state(
    topic: TopicId,
    mut snapshot: TopicSnapshot,
) -> Option<impl Iterator<Item = ImportedFrame>> {
    let chained = snapshot.progress.iter().filter(|(_, tracked)| tracked.chain.is_some());
    let mut chained: BTreeMap<_, _> = chained.cloned().collect();
    let blocks = take_blocks(&mut snapshot);
    let mut frames = decode_frames(topic, &encode_unchained(topic, snapshot).into())?;
    let ImportedFrame::State(ImportedState::Snapshot(decoded), _) = frames.first_mut()? else {
        return None;
    };
    for (id, tracked) in &mut decoded.progress {
        if let Some(whole) = chained.remove(id) {
            *tracked = whole;
        }
    }
    let applied = |block: ProgressBlock| {
        ImportedFrame::State(ImportedState::AppliedBlocks, block.encoded.to_vec())
    };
    Some(frames.into_iter().chain(blocks.into_iter().map(applied)))
}

/// Removes the large subscription progress from `snapshot`, and returns the compressed blocks that
/// restore it.
fn take_blocks(snapshot: &mut TopicSnapshot) -> Vec<ProgressBlock> {
    let mut blocks = Vec::new();
    for (_, tracked) in &mut snapshot.progress {
        if let Some(chain) = tracked.chain.take() {
            blocks.extend(chain.blocks);
            tracked.progress = Progress::default();
        }
    }
    blocks
}

/// Encodes a topic's metadata as one frame if possible, since earlier releases can import only one.
/// Otherwise the first frame has the cursors and the producers, which always fit, and further
/// frames have the rest of the subscription progress.
fn encode_unchained(topic: TopicId, snapshot: TopicSnapshot) -> Vec<u8> {
    let time = snapshot.time;
    let mut topics = TopicDirectory::from([(topic, snapshot)]);
    let mut payload = directory::encode(&topics);
    let mut rest = Vec::new();
    if payload.len() > FRAME_PAYLOAD_MAX {
        for (id, tracked) in topics.values_mut().flat_map(|snapshot| &mut snapshot.progress) {
            // Skip the first progress record, which sets the cursor. The importing log would treat
            // it as a seek, which overrides the subscription's start offset.
            let steps = tracked.progress.steps().skip(1);
            let records = steps.map(|step| ProgressRecord { subscription: *id, step });
            encode_progress(topic, time, &Vec::from_iter(records), &mut rest);
            tracked.progress = Progress::at(tracked.progress.cursor());
        }
        payload = directory::encode(&topics);
    }
    [frame(topic, FrameKind::State, 0, time, 1, &payload), rest].concat()
}

fn encode_progress(topic: TopicId, time: u64, mut records: &[ProgressRecord], out: &mut Vec<u8>) {
    while !records.is_empty() {
        let (part, rest) = records.split_at(step::count_fitting(records, PROGRESS_FRAME_BYTES));
        let payload = step::encode(part);
        out.extend(frame(topic, FrameKind::Progress, 0, time, part.len() as u32, &payload));
        records = rest;
    }
}

/// Removes and returns the first of the exported `frames`, and those after it that fit into
/// `bytes_max`. Such parts can be imported one after another.
pub fn take_frames(frames: &mut Bytes, bytes_max: usize) -> Bytes {
    let mut len = 0;
    while len < frames.len() {
        let header =
            frames[len..].first_chunk().and_then(|bytes| FrameHeader::decode(bytes, NO_FILE));
        // Pass bytes that are no valid frame on as they are, so that the import reports them.
        let end = header.map_or(frames.len(), |header| len + header.frame_len() as usize);
        if len > 0 && end > bytes_max {
            break;
        }
        len = end.min(frames.len());
    }
    frames.split_to(len)
}

fn frame(
    topic: TopicId,
    kind: FrameKind,
    first: u64,
    time: u64,
    count: u32,
    payload: &[u8],
) -> Vec<u8> {
    let header = FrameHeader {
        payload_crc: crc32c::crc32c(payload),
        // The payload came from a journal frame, so it is far below 4 GiB.
        payload_len: payload.len() as u32,
        lsn: 0,
        first,
        topic: topic.0,
        epoch: 0,
        count,
        previous: NO_TOPIC,
        kind,
        offset_gap: false,
        synced_mode: false,
        extras: false,
        previous_extras: false,
        unsynced: 0,
        time,
    };
    [&header.encode(NO_FILE), payload].concat()
}

/// Sets the topic id in exported `frames` to `topic`, so that they can be imported into that topic.
/// Only the frame headers need to change.
pub fn relabel_frames(frames: &mut [u8], topic: TopicId) {
    let mut at = 0;
    while let Some(bytes) = frames.get_mut(at..).and_then(|rest| rest.first_chunk_mut())
        && let Some(header) = FrameHeader::decode(bytes, NO_FILE)
    {
        at += FRAME_HEADER_LEN + header.payload_len as usize;
        *bytes = FrameHeader { topic: topic.0, ..header }.encode(NO_FILE);
    }
}

/// Decodes exported frames. Returns `None` if any is corrupt or does not belong to `topic`.
pub(crate) fn decode_frames(topic: TopicId, frames: &Bytes) -> Option<Vec<ImportedFrame>> {
    let mut decoded = Vec::new();
    let mut at = 0;
    while at < frames.len() {
        let header = FrameHeader::decode(frames[at..].first_chunk()?, NO_FILE)?;
        let begin = at + FRAME_HEADER_LEN;
        at = begin.checked_add(header.payload_len as usize).filter(|end| *end <= frames.len())?;
        let payload = frames.slice(begin..at);
        if header.topic != topic.0 || header.extras || !header.matches_payload(&payload) {
            return None;
        }
        decoded.push(match header.kind {
            FrameKind::Messages => {
                let batch = RecordBatch::parse(payload, 0, header.count, header.payload_crc)?;
                ImportedFrame::Messages { first: header.first, time: header.time, batch }
            }
            FrameKind::State => {
                let snapshot = Box::new(directory::decode_state(&payload)?);
                ImportedFrame::State(ImportedState::Snapshot(snapshot), payload.to_vec())
            }
            FrameKind::Blocks => {
                ImportedFrame::State(ImportedState::Blocks(payload.clone()), payload.to_vec())
            }
            FrameKind::Progress => {
                ImportedFrame::Progress(step::decode(&payload, header.count)?, payload.to_vec())
            }
            _ => return None,
        });
    }
    Some(decoded)
}
