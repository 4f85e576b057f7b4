//! Plans the compactions that free space on a full disk, as a pure function.
//!
//! A queue's messages may be a small part of files whose other topics must stay, so a small gain is
//! enough here. Every compaction must fit into the space that is left.

use super::decide::{CompactionGroup, MERGE_FAN_IN, SegmentUsage};
use crate::format::header::{is_journal, level_and_count};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A file is compacted once this fraction of its messages is no longer needed.
const DEAD_FRACTION_DIVISOR: u64 = 16;

#[derive(Debug, Clone, Copy)]
pub(super) struct ReclaimRules {
    /// Size in bytes from which a frame counts as large.
    pub large_frame: u64,
    /// The size of a full journal file.
    pub file_bytes: u64,
    /// Maximum retained bytes that are merged into one file.
    pub group_max: u64,
    /// The bytes that are free on the disk.
    pub free: u64,
}

struct Candidate {
    group: CompactionGroup,
    gain: u64,
    frees_space: bool,
}

fn dead_bytes(file: &SegmentUsage) -> u64 {
    file.written.saturating_sub(file.live)
}

fn frees_space(file: &SegmentUsage, rules: &ReclaimRules) -> bool {
    // A journal file also holds leases and acks, which are not counted in its size.
    let has_progress = is_journal(file.file)
        && (file.written < rules.file_bytes / 2 || !file.has_good_layout(rules.large_frame));
    has_progress || dead_bytes(file) > file.written / DEAD_FRACTION_DIVISOR
}

/// Returns the groups to merge, the largest gain first. `files` must be sorted by file number.
pub(super) fn plan_reclaim<'a>(
    files: impl Iterator<Item = &'a SegmentUsage>,
    rules: &ReclaimRules,
) -> Vec<CompactionGroup> {
    // The size of the output is an estimate, and it lacks the indexes.
    let fitting = rules.free - rules.free / 8;
    let group_max = rules.group_max.min(fitting / 2);
    let mut by_level: BTreeMap<u8, Vec<&SegmentUsage>> = BTreeMap::new();
    for file in files.filter(|file| file.extents > 0 && !file.is_damaged && file.live <= fitting) {
        let level = if is_journal(file.file) { 0 } else { level_and_count(file.file).0 };
        by_level.entry(level).or_default().push(file);
    }
    let is_small = |file: &SegmentUsage| file.live < rules.file_bytes / 4;
    let mut candidates: Vec<Candidate> = Vec::new();
    for (level, files) in by_level {
        // A long drain leaves many small files, and every checkpoint lists them all.
        let merges_small = files.iter().filter(|file| is_small(file)).count() >= MERGE_FAN_IN;
        let mut of_level: Vec<Candidate> = Vec::new();
        for file in files {
            let frees_space = frees_space(file, rules);
            if !(frees_space || merges_small && is_small(file)) {
                continue;
            }
            let gain = dead_bytes(file);
            let has_room =
                |last: &&mut Candidate| last.group.bytes.saturating_add(file.live) <= group_max;
            match of_level.last_mut().filter(has_room) {
                Some(last) => {
                    last.group.files.insert(file.file);
                    last.group.bytes += file.live;
                    last.gain += gain;
                    last.frees_space |= frees_space;
                }
                None => {
                    let group = file.single_group(level.max(1));
                    of_level.push(Candidate { group, gain, frees_space });
                }
            }
        }
        candidates.append(&mut of_level);
    }
    candidates.retain(|candidate| candidate.frees_space || candidate.group.files.len() > 1);
    candidates.sort_by_key(|candidate| Reverse(candidate.gain));
    candidates.into_iter().map(|candidate| candidate.group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::header::compacted_number;

    const RULES: ReclaimRules =
        ReclaimRules { large_frame: 10, file_bytes: 1000, group_max: 1000, free: 8000 };

    fn file(file: u64, written: u64, live: u64) -> SegmentUsage {
        SegmentUsage { file, written, live, frames: 1, extents: 1, ..SegmentUsage::default() }
    }

    fn plan(files: &[SegmentUsage], free: u64) -> Vec<Vec<u64>> {
        let groups = plan_reclaim(files.iter(), &ReclaimRules { free, ..RULES });
        groups.into_iter().map(|group| Vec::from_iter(group.files)).collect()
    }

    #[test]
    fn small_gains_count_if_their_compaction_fits() {
        let [whole, most, half] = [1, 2, 3].map(|count| compacted_number(1, count));
        let files = [file(whole, 1000, 950), file(most, 1000, 900), file(half, 1000, 500)];
        assert_eq!(plan(&files, 8000), [[half], [most]]);
        assert_eq!(plan(&files, 900), [[half]]);
        let damaged = SegmentUsage { is_damaged: true, ..files[2] };
        assert!(plan(&[damaged], 8000).is_empty());
    }

    #[test]
    fn journal_files_lose_their_progress_unless_they_are_full_of_large_messages() {
        let small_frames = SegmentUsage { frames: 500, ..file(3, 800, 800) };
        let files = [file(1, 1000, 1000), file(2, 100, 100), small_frames];
        assert_eq!(plan(&files, 8000), [[2, 3]]);
    }

    #[test]
    fn many_small_files_are_merged_but_never_copied_alone() {
        let files = Vec::from_iter((1..=8).map(|count| file(compacted_number(1, count), 100, 100)));
        assert_eq!(plan(&files, 8000), [Vec::from_iter(files.iter().map(|file| file.file))]);
        assert!(plan(&files[..7], 8000).is_empty());
        assert!(plan(&files, 400).is_empty());
    }
}
