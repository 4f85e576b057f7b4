//! Compaction planning: a pure function that chooses which sealed segments to merge.
//!
//! Retained messages are copied once, from journal files into files sorted by topic. If those files
//! hold only small extents, eight files of one level are merged into one file of the next level,
//! until reading a topic's history takes few I/Os. Segments of large messages are left in place.
//! Any other rewrite happens only to reclaim space.

use crate::format::header::{LEVEL_MAX, is_journal, level_and_count};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Number of files of one compaction level that are merged into one of the next level.
pub(super) const MERGE_FAN_IN: usize = 8;
/// A segment is rewritten to reclaim space when its retained bytes fall below its original bytes
/// divided by this number.
const LIVE_FRACTION_DIVISOR: u64 = 2;
/// An extent (one topic's messages in one segment) needs no merging if its size is at least this
/// many times `large_frame_bytes_min`.
const LARGE_EXTENT_FRAMES: u64 = 8;

/// Statistics on how much of a sealed segment is still retained; the input of compaction planning.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SegmentUsage {
    pub file: u64,
    /// Message bytes that the segment held when it was sealed.
    pub written: u64,
    /// Bytes of messages in the segment that retention has not dropped yet.
    pub live: u64,
    /// Number of frames in the segment that hold retained messages.
    pub frames: u64,
    /// Number of extents (per-topic message ranges) in the segment that hold retained messages.
    pub extents: u64,
    /// Whether an extent in the segment lacks its index, which makes seeking slow.
    pub lacks_index: bool,
    /// Whether the segment must not be compacted because it, or a topic in it, is damaged.
    pub is_damaged: bool,
}

/// Settings and disk state that compaction planning depends on.
#[derive(Debug, Clone, Copy)]
pub(super) struct CompactionRules {
    /// Journal files from this sequence number on are too recent to compact.
    pub keep_from: u64,
    /// Size in bytes from which a frame counts as large.
    pub large_frame: u64,
    /// Maximum retained bytes that are copied from journal files into one compacted file.
    pub group_max: u64,
    /// Whether the disk is full. If so, only compactions that free space are planned, the largest
    /// gain first.
    pub is_full: bool,
}

/// A set of segments to merge into one compacted file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct CompactionGroup {
    pub files: BTreeSet<u64>,
    /// Compaction level of the output file.
    pub level: u8,
    /// Estimated size of the output file in bytes.
    pub bytes: u64,
}

impl SegmentUsage {
    fn is_mostly_dead(&self) -> bool {
        self.live < self.written / LIVE_FRACTION_DIVISOR
    }

    /// Returns whether the segment's extents (per-topic message ranges) average at least `bytes` in
    /// size.
    fn has_extents_of(&self, bytes: u64) -> bool {
        self.live >= self.extents.saturating_mul(bytes)
    }

    pub(super) fn has_good_layout(&self, large_frame: u64) -> bool {
        let large_frames = self.live >= self.frames.saturating_mul(large_frame);
        let large_extents = self.has_extents_of(large_frame.saturating_mul(LARGE_EXTENT_FRAMES));
        large_frames && large_extents && !self.lacks_index && !self.is_mostly_dead()
    }

    pub(super) fn single_group(&self, level: u8) -> CompactionGroup {
        CompactionGroup { files: BTreeSet::from([self.file]), level, bytes: self.live }
    }
}

/// Plans compaction for `files`, which must be sorted by file number. Returns the groups to merge,
/// and the journal files that await compaction or are too recent for it.
pub(super) fn plan_compaction(
    files: &[SegmentUsage],
    rules: &CompactionRules,
) -> (Vec<CompactionGroup>, BTreeSet<u64>) {
    let used = files.iter().filter(|file| file.extents > 0);
    let (journal, compacted): (Vec<&SegmentUsage>, Vec<&SegmentUsage>) =
        used.partition(|file| is_journal(file.file));
    let (old, new) = journal.split_at(journal.partition_point(|file| file.file < rules.keep_from));
    let mut waiting: BTreeSet<u64> = new.iter().map(|file| file.file).collect();
    let due = |file: &&&SegmentUsage| !file.is_damaged && !file.has_good_layout(rules.large_frame);
    let due: Vec<&SegmentUsage> = old.iter().filter(due).copied().collect();
    waiting.extend(due.iter().map(|file| file.file));
    let level = |file: &SegmentUsage| level_and_count(file.file).0;
    if rules.is_full {
        let frees_space = |file: &&&SegmentUsage| !file.is_damaged && file.is_mostly_dead();
        let mut reclaimable: Vec<&SegmentUsage> =
            files.iter().filter(|file| file.extents > 0).collect();
        reclaimable.retain(|file| frees_space(&file));
        reclaimable.sort_by_key(|file| Reverse(file.written - file.live));
        return (
            reclaimable.iter().map(|file| file.single_group(level(file).max(1))).collect(),
            waiting,
        );
    }
    let mut groups: Vec<CompactionGroup> = Vec::new();
    for file in due {
        match groups.last_mut().filter(|last| last.bytes + file.live <= rules.group_max) {
            Some(last) => {
                last.files.insert(file.file);
                last.bytes += file.live;
            }
            None => groups.push(file.single_group(1)),
        }
    }
    let extent_bytes_min = rules.large_frame.saturating_mul(LARGE_EXTENT_FRAMES);
    let mut by_level: BTreeMap<u8, Vec<&SegmentUsage>> = BTreeMap::new();
    for file in compacted.into_iter().filter(|file| !file.is_damaged) {
        if file.is_mostly_dead() {
            groups.push(file.single_group(level(file).max(1)));
        } else if !file.has_extents_of(extent_bytes_min) && level(file) < LEVEL_MAX {
            by_level.entry(level(file)).or_default().push(file);
        }
    }
    for (level, files) in by_level {
        for files in files.as_chunks::<MERGE_FAN_IN>().0 {
            let bytes = files.iter().fold(0, |sum: u64, file| sum.saturating_add(file.live));
            let files = files.iter().map(|file| file.file).collect();
            groups.push(CompactionGroup { files, level: level + 1, bytes });
        }
    }
    (groups, waiting)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::header::compacted_number;

    const MIB: u64 = 1 << 20;
    const RULES: CompactionRules = CompactionRules {
        keep_from: 0,
        large_frame: 32 << 10,
        group_max: 128 * MIB,
        is_full: false,
    };

    /// Builds the usage statistics of a full 64 MiB journal file in which `live` MiB are retained,
    /// spread over `extents` extents, in frames of `frame` bytes each.
    fn journal(file: u64, live: u64, extents: u64, frame: u64) -> SegmentUsage {
        let live = live * MIB;
        let written = 64 * MIB;
        SegmentUsage {
            file,
            written,
            live,
            frames: live / frame,
            extents,
            ..SegmentUsage::default()
        }
    }

    fn compacted(level: u8, count: u64, live: u64, extents: u64) -> SegmentUsage {
        let file = compacted_number(level, count);
        SegmentUsage { written: live * MIB, ..journal(file, live, extents, 1000) }
    }

    /// The expected input files and output level of each compaction group.
    type Expected<'a> = &'a [(&'a [u64], u8)];

    fn groups(files: &[SegmentUsage], rules: &CompactionRules) -> Vec<(Vec<u64>, u8)> {
        // The newest two journal files are not compacted.
        let newest = files.iter().map(|file| file.file).filter(|file| is_journal(*file)).max();
        let keep_from =
            if rules.is_full { u64::MAX } else { newest.unwrap_or(0).saturating_sub(1) };
        let groups = plan_compaction(files, &CompactionRules { keep_from, ..*rules }).0.into_iter();
        groups.map(|group| (group.files.into_iter().collect(), group.level)).collect()
    }

    #[test]
    fn small_messages_are_compacted_once_and_large_ones_only_when_half_are_deleted() {
        let small = |file| journal(file, 60, 3, 1000);
        let large = |file, live| journal(file, live, 3, 100_000);
        let none = journal(7, 0, 0, 1000);
        let table: [(&str, &[SegmentUsage], Expected<'_>); 8] = [
            ("the newest two files are not compacted", &[small(1), small(2)], &[]),
            ("the older one is compacted", &[small(1), small(2), small(3)], &[(&[1], 1)]),
            (
                "files are merged up to the size limit",
                &[small(1), small(2), small(3), small(4), small(5)],
                &[(&[1, 2], 1), (&[3], 1)],
            ),
            ("large messages are not compacted", &[large(1, 60), small(2), small(3)], &[]),
            (
                "large messages are compacted when half are deleted",
                &[large(1, 31), small(2), small(3)],
                &[(&[1], 1)],
            ),
            ("a file without live messages is not read", &[none, small(8), small(9)], &[]),
            (
                "large messages of a thousand topics are sorted",
                &[journal(1, 60, 1000, 60_000), small(2), small(3)],
                &[(&[1], 1)],
            ),
            (
                "a file without an index is compacted",
                &[SegmentUsage { lacks_index: true, ..large(1, 60) }, small(2), small(3)],
                &[(&[1], 1)],
            ),
        ];
        for (what, files, expected) in table {
            let expected: Vec<_> =
                expected.iter().map(|(files, level)| (files.to_vec(), *level)).collect();
            assert_eq!(groups(files, &RULES), expected, "{what}");
        }
        let damaged = [SegmentUsage { is_damaged: true, ..small(1) }, small(2), small(3)];
        assert_eq!(groups(&damaged, &RULES), []);
        let rules = CompactionRules { keep_from: 3, ..RULES };
        let (_, waiting) = plan_compaction(&[large(1, 60), small(2), small(3), small(4)], &rules);
        assert_eq!(waiting, BTreeSet::from([2, 3, 4]));
    }

    #[test]
    fn eight_files_with_small_extents_are_merged_into_the_next_level() {
        let many = |level, count| compacted(level, count, 60, 20_000);
        let mut files: Vec<SegmentUsage> = (1..=7).map(|count| many(1, count)).collect();
        files.push(many(2, 1));
        assert_eq!(groups(&files, &RULES), [], "no level has eight files");
        files.insert(7, many(1, 8));
        let numbers: Vec<u64> = files[..8].iter().map(|file| file.file).collect();
        assert_eq!(groups(&files, &RULES), [(numbers, 2)]);
        let sorted: Vec<SegmentUsage> = (1..=8).map(|count| compacted(1, count, 60, 200)).collect();
        assert_eq!(groups(&sorted, &RULES), [], "files with large extents are not merged");
        let thin = SegmentUsage { live: 29 * MIB, ..many(3, 1) };
        assert_eq!(groups(&[thin], &RULES), [(vec![thin.file], 3)]);
    }

    #[test]
    fn a_full_disk_compacts_only_mostly_dead_files_largest_gain_first() {
        let rules = CompactionRules { is_full: true, ..RULES };
        let files = [journal(1, 30, 1, 1000), journal(2, 60, 1, 1000), journal(3, 2, 1, 1000)];
        assert_eq!(groups(&files, &rules), [(vec![3], 1), (vec![1], 1)]);
    }

    #[test]
    fn extreme_sizes_do_not_overflow() {
        for live in [0, 1, u64::MAX] {
            let file = SegmentUsage {
                file: 1,
                written: u64::MAX,
                live,
                frames: live,
                extents: live,
                ..SegmentUsage::default()
            };
            for keep_from in [0, u64::MAX] {
                let is_full = keep_from == 0;
                let rules =
                    CompactionRules { keep_from, large_frame: u64::MAX, group_max: 0, is_full };
                assert!(plan_compaction(&[file, file], &rules).0.len() <= 2);
            }
        }
    }
}
