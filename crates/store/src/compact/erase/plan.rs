//! Plans the compactions of an erasure, as a pure function.

use crate::compact::decide::{CompactionGroup, MERGE_FAN_IN, SegmentUsage};
use crate::format::header::{LEVEL_MAX, is_journal, level_and_count};
use std::collections::{BTreeMap, BTreeSet};

/// Returns the groups that rewrite the `due` files, which hold data to erase. Journal files are
/// merged up to `group_max` bytes. A compacted file is rewritten alone, so that messages that
/// expire at different times do not come to share a file. So is one that has `failed` before.
pub(super) fn plan_erasure(
    files: &[SegmentUsage],
    due: &BTreeSet<u64>,
    failed: &BTreeSet<u64>,
    group_max: u64,
) -> Vec<CompactionGroup> {
    let mut merged: Vec<CompactionGroup> = Vec::new();
    let mut alone = Vec::new();
    for file in files.iter().filter(|file| due.contains(&file.file)) {
        let group = file.single_group(level_and_count(file.file).0.max(1));
        if !is_journal(file.file) || failed.contains(&file.file) {
            alone.push(group);
            continue;
        }
        match merged.last_mut().filter(|last| last.bytes.saturating_add(file.live) <= group_max) {
            Some(last) => {
                last.files.insert(file.file);
                last.bytes += file.live;
            }
            None => merged.push(group),
        }
    }
    merged.append(&mut alone);
    merged
}

/// Returns groups that merge small compacted files. Each erasure of a quiet log leaves one, and
/// ordinary compaction merges only files with small extents.
pub(super) fn plan_merges(files: &[SegmentUsage], group_max: u64) -> Vec<CompactionGroup> {
    let is_small = |file: &&SegmentUsage| {
        let is_usable = !is_journal(file.file) && file.extents > 0 && !file.is_damaged;
        is_usable && file.live <= group_max / (2 * MERGE_FAN_IN as u64)
    };
    let mut by_level: BTreeMap<u8, Vec<&SegmentUsage>> = BTreeMap::new();
    for file in files.iter().filter(is_small) {
        by_level.entry(level_and_count(file.file).0).or_default().push(file);
    }
    let mut groups = Vec::new();
    for (level, files) in by_level {
        groups.extend(files.as_chunks::<MERGE_FAN_IN>().0.iter().map(|files| CompactionGroup {
            files: files.iter().map(|file| file.file).collect(),
            level: LEVEL_MAX.min(level + 1),
            bytes: files.iter().map(|file| file.live).sum(),
        }));
    }
    groups
}

/// Puts the `erasing` groups among the `others`, so that neither kind waits for all of the other
/// kind. A group is left out if one before it has any of its files.
pub(super) fn combine(
    erasing: Vec<CompactionGroup>,
    others: Vec<CompactionGroup>,
) -> Vec<CompactionGroup> {
    let mut taken: BTreeSet<u64> = erasing.iter().flat_map(|group| &group.files).copied().collect();
    let mut erasing = erasing.into_iter();
    let mut groups = Vec::from_iter(erasing.next());
    for group in others {
        if group.files.is_disjoint(&taken) {
            taken.extend(&group.files);
            groups.push(group);
        }
    }
    groups.extend(erasing);
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::header::compacted_number;

    fn file(file: u64, live: u64) -> SegmentUsage {
        SegmentUsage { file, written: live, live, extents: 1, ..SegmentUsage::default() }
    }

    fn numbers(groups: Vec<CompactionGroup>) -> Vec<Vec<u64>> {
        groups.into_iter().map(|group| Vec::from_iter(group.files)).collect()
    }

    #[test]
    fn only_journal_files_are_merged_to_erase() {
        let [one, two, clean] = [1, 2, 3].map(|count| compacted_number(1, count));
        let files = [1, 2, 3, one, two, clean].map(|number| file(number, 40));
        let due = [1, 2, 3, one, two].into();
        let groups = plan_erasure(&files, &due, &[].into(), 100);
        assert_eq!(numbers(groups), [vec![1, 2], vec![3], vec![one], vec![two]]);
        let groups = plan_erasure(&files, &due, &[1].into(), 100);
        assert_eq!(numbers(groups), [vec![2, 3], vec![1], vec![one], vec![two]]);
    }

    #[test]
    fn eight_small_files_of_a_level_are_merged() {
        let files = Vec::from_iter((1..=8).map(|count| file(compacted_number(1, count), 10)));
        let groups = plan_merges(&files, 160);
        assert_eq!(Vec::from_iter(groups.iter().map(|it| (it.level, it.bytes))), [(2, 80)]);
        assert!(plan_merges(&files[1..], 160).is_empty());
        assert!(plan_merges(&files, 159).is_empty());
    }

    #[test]
    fn no_file_is_in_two_groups() {
        let groups = |files: &[u64]| files.iter().map(|it| file(*it, 1).single_group(1)).collect();
        assert_eq!(numbers(combine(groups(&[1, 2]), groups(&[2, 3, 3]))), [[1], [3], [2]]);
    }
}
