//! A map from key filters to values, which finds the filters that match a key without trying all.
//!
//! A filter is indexed by its [literal parts](Literals). A lookup takes one search for each
//! combination of their lengths that is in use, and tries only the filters whose parts the key has.

use super::glob::{self, Literals};
use crate::ids::{FNV_OFFSET_BASIS, fnv1a_64};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

#[derive(Debug, Clone)]
pub(super) struct FilterMap<V> {
    entries: BTreeMap<FilterId, V>,
    /// The number of filters of each shape.
    shapes: BTreeMap<Shape, usize>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct FilterId {
    /// The hash of the filter's literal parts.
    hash: u64,
    filter: Box<str>,
}

/// The lengths of a filter's literal parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    prefix: usize,
    inner: usize,
    suffix: usize,
}

impl FilterId {
    fn of(filter: &str) -> FilterId {
        let Literals { prefix, inner, suffix } = Literals::of(filter);
        let ends = hash_ends(prefix.as_bytes(), suffix.as_bytes());
        FilterId { hash: fnv1a_64(ends, inner.as_bytes()), filter: filter.into() }
    }
}

impl Shape {
    fn of(filter: &str) -> Shape {
        let Literals { prefix, inner, suffix } = Literals::of(filter);
        Shape { prefix: prefix.len(), inner: inner.len(), suffix: suffix.len() }
    }

    /// Yields the hashes that a filter of this shape can have if it matches `key`.
    fn hashes(self, key: &[u8]) -> impl Iterator<Item = u64> {
        let slack = key.len().checked_sub(self.prefix + self.inner + self.suffix);
        slack.into_iter().flat_map(move |slack| {
            let ends = hash_ends(&key[..self.prefix], &key[key.len() - self.suffix..]);
            let last_shift = if self.inner == 0 { 0 } else { slack };
            (0..=last_shift)
                .map(move |shift| fnv1a_64(ends, &key[self.prefix + shift..][..self.inner]))
        })
    }
}

fn hash_ends(prefix: &[u8], suffix: &[u8]) -> u64 {
    fnv1a_64(fnv1a_64(FNV_OFFSET_BASIS, prefix), suffix)
}

impl<V> Default for FilterMap<V> {
    fn default() -> FilterMap<V> {
        FilterMap { entries: BTreeMap::new(), shapes: BTreeMap::new() }
    }
}

impl<V> FilterMap<V> {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn get(&self, filter: &str) -> Option<&V> {
        self.entries.get(&FilterId::of(filter))
    }

    pub fn get_or_insert_with(&mut self, filter: &str, new: impl FnOnce() -> V) -> &mut V {
        self.entries.entry(FilterId::of(filter)).or_insert_with(|| {
            *self.shapes.entry(Shape::of(filter)).or_default() += 1;
            new()
        })
    }

    pub fn remove(&mut self, filter: &str) {
        if self.entries.remove(&FilterId::of(filter)).is_some()
            && let Entry::Occupied(mut count) = self.shapes.entry(Shape::of(filter))
        {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.entries.values_mut()
    }

    /// Yields the filters that match `key`. A filter may occur more than once.
    pub fn matching<'a>(&'a self, key: &'a str) -> impl Iterator<Item = (&'a str, &'a V)> {
        let hashes = self.shapes.keys().flat_map(|shape| shape.hashes(key.as_bytes()));
        let candidates = hashes.flat_map(|hash| {
            let first = FilterId { hash, filter: Box::default() };
            self.entries.range(first..).take_while(move |(id, _)| id.hash == hash)
        });
        candidates
            .map(|(id, value)| (&*id.filter, value))
            .filter(|(filter, _)| glob::matches(filter, key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    proptest! {
        #[test]
        fn finds_exactly_the_filters_that_match(
            added in prop::collection::btree_set("[aä*?]{0,5}", 0..30),
            removed in prop::collection::btree_set("[aä*?]{0,3}", 0..10),
            key in "[aäb]{0,6}",
        ) {
            let mut map = FilterMap::default();
            for filter in &added {
                map.get_or_insert_with(filter, || ());
            }
            for filter in &removed {
                map.remove(filter);
            }
            let kept = added.difference(&removed).map(String::as_str);
            let expected: BTreeSet<&str> = kept.filter(|glob| glob::matches(glob, &key)).collect();
            let found: BTreeSet<&str> = map.matching(&key).map(|(filter, ())| filter).collect();
            prop_assert_eq!(found, expected);
            prop_assert_eq!(map.shapes.values().sum::<usize>(), map.len());
        }
    }
}
