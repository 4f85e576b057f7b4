//! Finds the offsets at which a topic's age and size limits fall. It reads a segment only if a
//! limit falls within one of its extents.

use super::ages::{Ages, Stamp};
use super::rules::{SizeLimit, offset_after, size_limit};
use crate::format::extent::Extent;
use crate::read::FileCache;
use crate::segment::{ExtentItem, ExtentReader};
use crate::topic::{Topic, TopicState};
use danube_core::WallMs;
use std::io;

/// The size limit is placed within an extent once that exceeds it by this fraction of the limit.
const EXCESS_DIVISOR: u64 = 8;

/// What earlier checks have learned about one topic.
#[derive(Debug, Default)]
pub(super) struct KnownLimits {
    pub ages: Ages,
    size: Option<SizeCut>,
    /// Whether the next check could not work this out again from memory.
    pub is_worth_keeping: bool,
}

/// The first `excess` bytes of the extent at `position` in `file` end at `offset` or later.
#[derive(Debug, Clone, Copy)]
struct SizeCut {
    file: u64,
    position: u64,
    excess: u64,
    offset: u64,
}

pub(super) struct LimitSearch<'a> {
    pub topic: &'a Topic,
    /// `None` if this check must not read the disk.
    pub files: Option<&'a FileCache>,
    /// How much later than its time a message may pass the age limit.
    pub resolution_ms: u64,
    pub known: &'a mut KnownLimits,
}

impl LimitSearch<'_> {
    /// Lets the messages that were stored `before` a time pass the age limit.
    pub(super) fn pass_ages(&mut self, before: u64, now: WallMs) -> io::Result<()> {
        self.known.ages.advance(before);
        while self.known.ages.next_time().is_none() {
            let state = self.topic.state.lock();
            let from = self.known.ages.passed().max(state.start());
            let at = state.extents.partition_point(|extent| extent.end <= from);
            let Some(extent) = state.extents.get(at).copied() else {
                for stamp in journal_stamps(&state, from, before) {
                    self.known.ages.push(stamp, self.resolution_ms);
                }
                break;
            };
            drop(state);
            if extent.last_time >= before && extent.frames > 1 {
                self.read_stamps(extent, from)?;
            }
            if self.known.ages.next_time().is_none() {
                let stamp = Stamp { end: extent.end, time: extent.last_time };
                self.known.ages.push(stamp, self.resolution_ms);
            }
        }
        let end = self.topic.state.lock().committed_end;
        self.known.is_worth_keeping |= self.known.ages.replace_future(now, end);
        Ok(())
    }

    fn read_stamps(&mut self, extent: Extent, from: u64) -> io::Result<()> {
        let mut reader = self.open(extent)?;
        let resolution_ms = self.resolution_ms;
        let ages = &mut self.known.ages;
        let index = reader.index().to_vec();
        let first = index.partition_point(|entry| entry.first <= from).saturating_sub(1);
        for (at, entry) in index.iter().enumerate().skip(first) {
            if entry.first >= extent.end || !ages.wants_more() {
                break;
            }
            let next = index.get(at + 1);
            let until = next.map_or(extent.end, |next| next.first.min(extent.end));
            let close = entry.time..=entry.time.saturating_add(resolution_ms);
            if let Some(next) = next.filter(|next| close.contains(&next.time)) {
                ages.push(Stamp { end: until, time: next.time }, resolution_ms);
                continue;
            }
            reader.read(entry.first.max(from), &mut |item| {
                // The time of damaged messages is unknown, so they expire with the next ones.
                let ExtentItem::Messages(messages) = item else { return true };
                if messages.first >= until {
                    return false;
                }
                let end = until.min(messages.first + messages.batch.len() as u64);
                ages.push(Stamp { end, time: messages.time }, resolution_ms);
                end < until && ages.wants_more()
            })?;
        }
        Ok(())
    }

    /// Returns an offset from which the topic has at least `bytes`, or all its messages.
    pub(super) fn offset_of_size(&mut self, bytes: u64) -> io::Result<u64> {
        let limit = size_limit(&self.topic.state.lock(), bytes);
        let (extent, excess) = match limit {
            SizeLimit::At(offset) => return Ok(offset),
            SizeLimit::Within { extent, excess } => (extent, excess),
        };
        let is_valid = |cut: &SizeCut| {
            cut.file == extent.file && cut.position == extent.from && cut.excess <= excess
        };
        let known = self.known.size.filter(is_valid);
        let growth = excess - known.map_or(0, |cut| cut.excess);
        if extent.entries < 2 || growth <= bytes / EXCESS_DIVISOR {
            return Ok(known.map_or(extent.base, |cut| cut.offset));
        }
        let reader = self.open(extent)?;
        let offset = offset_after(reader.index(), excess).unwrap_or(extent.base).min(extent.end);
        self.known.size =
            Some(SizeCut { file: extent.file, position: extent.from, excess, offset });
        Ok(offset)
    }

    fn open(&mut self, extent: Extent) -> io::Result<ExtentReader> {
        let files = self.files.ok_or_else(|| io::Error::other("earlier reads have timed out"))?;
        self.known.is_worth_keeping = true;
        let file = files.get(extent.file)?;
        Ok(ExtentReader::open(file, self.topic.ancestry(), extent, None)?.0)
    }
}

/// Returns a stamp for the unsealed batches from offset `from` on that were stored `before` a time,
/// and one for the batch after them.
fn journal_stamps(state: &TopicState, from: u64, before: u64) -> impl Iterator<Item = Stamp> {
    let index = &state.index;
    let first = index.partition_point(|batch| batch.end() <= from);
    let young = if state.has_setback {
        first + index.range(first..).take_while(|batch| batch.time < before).count()
    } else {
        index.partition_point(|batch| batch.time < before).max(first)
    };
    let batches = index.range(young.saturating_sub(1).max(first)..index.len().min(young + 1));
    batches.map(|batch| Stamp { end: batch.end(), time: batch.time })
}
