//! Compares the map with a `BTreeMap`, and checks what it allocates and shares.

use super::*;
use proptest::prelude::*;
use std::collections::BTreeMap;

#[derive(Clone)]
struct Sum(usize);

impl ChunkSummary<u32, usize> for Sum {
    fn of(entries: &[(u32, usize)]) -> Sum {
        Sum(entries.iter().map(|(_, value)| value).sum())
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn behaves_like_a_btree_map_and_leaves_its_clones_unchanged(
        steps in prop::collection::vec((0_u8..5, 0_u32..900, 0_u32..400, 1_usize..4), 0..40),
    ) {
        let mut map = ChunkMap::<u32, usize, Sum>::new();
        let mut model = BTreeMap::new();
        for (value, (operation, first, len, stride)) in steps.into_iter().enumerate() {
            let earlier = (value % 2 == 0).then(|| (map.clone(), model.clone()));
            let end = first + len;
            let mut keys = Vec::from_iter((first..end).step_by(stride));
            if operation % 2 == 1 {
                keys.reverse();
            }
            match operation {
                0 | 1 => for key in keys {
                    prop_assert_eq!(map.insert(key, value), model.insert(key, value));
                },
                2 | 3 => for key in keys {
                    prop_assert_eq!(map.remove(&key), model.remove(&key));
                },
                _ => {
                    let mut taken = Vec::new();
                    map.remove_range(first, end, |value| taken.push(value));
                    let expected = (first..end).filter_map(|key| model.remove(&key));
                    prop_assert_eq!(taken, Vec::from_iter(expected));
                }
            }
            prop_assert!(map.iter().eq(&model) && map.len() == model.len());
            prop_assert!(earlier.is_none_or(|(map, model)| map.iter().eq(&model)));
            let sum: usize = map.summarized().map(|(sum, _)| sum.0).sum();
            prop_assert_eq!(sum, model.values().sum::<usize>());
            for key in map.chunks.iter().map(|chunk| chunk.lower_bound).chain([first, end]) {
                prop_assert_eq!(map.get(&key), model.get(&key));
                let floor = map.floor(&key).map(|(key, value)| (key, value));
                prop_assert_eq!(floor, model.range(..=key).next_back());
                prop_assert!(map.range(key..key + len).eq(model.range(key..key + len)));
                prop_assert!(map.range(..=key).rev().eq(model.range(..=key).rev()));
                let later = (Bound::Excluded(key), Bound::Unbounded);
                prop_assert!(map.range(later).eq(model.range(later)));
            }
            prop_assert!(map.range(end..first).next().is_none());
        }
    }
}

#[test]
fn a_change_copies_only_its_own_chunk() {
    let original: ChunkMap<u32, u32> = (0..10_000).map(|key| (key, 0)).collect();
    let mut changed = original.clone();
    changed.insert(5_000, 1);
    let pairs = original.chunks.iter().zip(&changed.chunks);
    assert_eq!(pairs.filter(|(old, new)| !Arc::ptr_eq(&old.content, &new.content)).count(), 1);
}

#[test]
fn scattered_survivors_keep_little_memory() {
    let mut map: ChunkMap<u32, u32> = (0..100_000).map(|key| (key, 0)).collect();
    for key in (0..100_000).filter(|key| key % 100 != 0) {
        map.remove(&key);
    }
    let capacity: usize = map.chunks.iter().map(|chunk| chunk.content.entries.capacity()).sum();
    assert!(capacity <= 2 * map.len() && map.chunks.len() <= map.len() / 16);
}
