//! Decides which file gets read-ahead: one that a single reader reads sequentially in large pieces.
//! Other concurrent readers use the page cache.

use std::collections::VecDeque;

/// Reads smaller than this many bytes are ignored for read-ahead.
const READ_MIN: u64 = 64 << 10;
/// Number of consecutive reads after which access counts as sequential.
const SEQUENTIAL_READS_MIN: u32 = 2;
/// Maximum gap or overlap in bytes between two reads that still counts as sequential.
const SLACK: u64 = 1 << 20;
/// Number of reads of other files, with none of the file that has read-ahead, after which another
/// file may take read-ahead over.
const TAKEOVER_READS: u64 = 16;
/// Number of reads for which read-ahead stays disabled after it failed or the data turned out to be
/// cached.
const BACKOFF_READS: u64 = 16;
/// Number of files whose last read position is tracked.
const FILES_MAX: usize = 16;

/// The position at which the last read of a file ended.
#[derive(Debug, Clone, Copy)]
struct ReadPosition {
    file: u64,
    end: u64,
    /// Number of consecutive sequential reads.
    sequential_reads: u32,
}

/// Tracks recent reads to detect sequential access.
#[derive(Debug, Default)]
pub(super) struct ReadAheadPolicy {
    reads: u64,
    /// Recent read positions, most recent last.
    positions: VecDeque<ReadPosition>,
    /// The file that currently has read-ahead, and the value of the read counter when that file was
    /// last read.
    served: Option<(u64, u64)>,
    /// Whether read-ahead is near the end of a file, so that the next file can take over at once.
    ending: bool,
    not_before: u64,
}

impl ReadAheadPolicy {
    /// Records a read of `len` bytes at offset `at` of `file`. Returns whether read-ahead should
    /// serve it.
    pub fn record_read(&mut self, file: u64, at: u64, len: u64) -> bool {
        if len < READ_MIN {
            return false;
        }
        self.reads += 1;
        let index = self.positions.iter().position(|position| position.file == file);
        let before = index.and_then(|index| self.positions.remove(index));
        if self.positions.len() >= FILES_MAX {
            self.positions.pop_front();
        }
        let is_sequential =
            |position: &ReadPosition| at <= position.end + SLACK && position.end <= at + SLACK;
        let sequential_reads = before
            .filter(is_sequential)
            .map_or(0, |position| position.sequential_reads.saturating_add(1));
        self.positions.push_back(ReadPosition {
            file,
            end: at.saturating_add(len),
            sequential_reads,
        });
        match &mut self.served {
            Some((served, last)) if *served == file => {
                *last = self.reads;
                return sequential_reads > 0;
            }
            Some((_, last)) if self.reads - *last <= TAKEOVER_READS && !self.ending => {
                return false;
            }
            _ => {}
        }
        let is_sequential = sequential_reads >= SEQUENTIAL_READS_MIN
            || std::mem::take(&mut self.ending) && at <= SLACK;
        is_sequential && self.reads >= self.not_before
    }

    /// Records that read-ahead has started for `file`.
    pub fn mark_started(&mut self, file: u64) {
        self.served = Some((file, self.reads));
        self.ending = false;
    }

    /// Records that read-ahead is near the end of its file.
    pub fn mark_near_end(&mut self) {
        self.ending = true;
    }

    /// Records that read-ahead has reached the end of its file.
    pub fn mark_ended(&mut self) {
        self.served = None;
        self.ending = true;
    }

    /// Turns read-ahead off for a number of reads, because it did not help.
    pub fn back_off(&mut self) {
        self.served = None;
        self.not_before = self.reads + BACKOFF_READS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Issues `count` sequential 1 MiB reads from `at` and returns which of them read-ahead would
    /// serve.
    fn reads(policy: &mut ReadAheadPolicy, file: u64, at: u64, count: u64) -> Vec<bool> {
        (0..count).map(|read| policy.record_read(file, at + read * MIB, MIB)).collect()
    }

    #[test]
    fn only_sequential_reads_are_served() {
        let mut policy = ReadAheadPolicy::default();
        assert_eq!(reads(&mut policy, 1, 0, 5), [false, false, true, true, true]);
        policy.mark_started(1);
        assert!(
            policy.record_read(1, 5 * MIB - 100_000, MIB),
            "a small overlap is still sequential"
        );
        assert!(!policy.record_read(1, 40 * MIB, MIB));
        assert!(policy.record_read(1, 41 * MIB, MIB));
        assert!(!policy.record_read(1, 42 * MIB, READ_MIN - 1), "small reads are not served");
    }

    #[test]
    fn a_second_reader_takes_over_when_the_first_stops() {
        let mut policy = ReadAheadPolicy::default();
        reads(&mut policy, 1, 0, 5);
        policy.mark_started(1);
        for read in 5..50 {
            assert!(policy.record_read(1, read * MIB, MIB));
            assert!(
                !policy.record_read(2, read * MIB, MIB),
                "read-ahead is in use for another file"
            );
        }
        let second_reader = reads(&mut policy, 2, 50 * MIB, 20);
        assert_eq!(
            second_reader.iter().position(|served| *served),
            Some(TAKEOVER_READS as usize - 1)
        );
    }

    #[test]
    fn the_next_file_takes_over_at_once_and_backoff_delays_it() {
        let mut policy = ReadAheadPolicy::default();
        reads(&mut policy, 1, 0, 5);
        policy.mark_started(1);
        policy.mark_near_end();
        assert!(policy.record_read(1, 5 * MIB, MIB), "the rest of the first file is served");
        assert!(policy.record_read(2, 64, 2 * READ_MIN), "the next file is served at once");
        policy.back_off();
        let after = reads(&mut policy, 2, READ_MIN, 20);
        assert_eq!(after.iter().position(|served| *served), Some(BACKOFF_READS as usize - 1));
    }

    #[test]
    fn extreme_offsets_do_not_overflow_and_tracked_files_are_bounded() {
        let mut policy = ReadAheadPolicy::default();
        for file in 0..100 {
            policy.record_read(file, u64::MAX - MIB, u64::MAX);
        }
        assert_eq!(policy.positions.len(), FILES_MAX);
    }
}
