//! An ordered map that stores a single entry inline.
//!
//! Most queues have one producer, one consumer and one timer. A [`BTreeMap`] allocates a node of
//! eleven entries even for one, which with many queues dominates memory use and adds a cache miss
//! per message.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

/// An ordered map that behaves like a [`BTreeMap`] but does not allocate for a single entry.
#[derive(Debug, Clone)]
pub struct SmallMap<K, V> {
    /// The map's only entry, stored without an allocation. It is `Some` only while `many` is empty.
    inline: Option<(K, V)>,
    many: BTreeMap<K, V>,
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> SmallMap<K, V> {
        SmallMap { inline: None, many: BTreeMap::new() }
    }
}

#[expect(missing_docs, reason = "the methods mirror those of BTreeMap")]
impl<K: Ord, V> SmallMap<K, V> {
    pub fn len(&self) -> usize {
        usize::from(self.inline.is_some()) + self.many.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        match &self.inline {
            Some((lone, value)) => (lone == key).then_some(value),
            None => self.many.get(key),
        }
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        match &mut self.inline {
            Some((lone, value)) => (lone == key).then_some(value),
            None => self.many.get_mut(key),
        }
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        if self.fits_inline(&key) {
            return self.inline.replace((key, value)).map(|(_, before)| before);
        }
        self.many.insert(key, value)
    }

    pub fn get_or_insert_with(&mut self, key: K, new: impl FnOnce() -> V) -> &mut V {
        if self.fits_inline(&key) {
            return &mut self.inline.get_or_insert_with(|| (key, new())).1;
        }
        self.many.entry(key).or_insert_with(new)
    }

    /// Returns whether `key` can be stored in the inline entry, because the map has no other key.
    /// If it cannot, moves any inline entry into the `BTreeMap`.
    fn fits_inline(&mut self, key: &K) -> bool {
        if let Some((other, value)) = self.inline.take_if(|(lone, _)| lone != key) {
            self.many.insert(other, value);
        }
        self.many.is_empty()
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let lone = self.inline.take_if(|(lone, _)| lone == key);
        lone.map(|(_, value)| value).or_else(|| self.many.remove(key))
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.inline.take_if(|(key, value)| !keep(key, value));
        self.many.retain(keep);
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> + Clone {
        self.inline.iter().map(|(key, value)| (key, value)).chain(&self.many)
    }

    pub fn range(&self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> + Clone {
        let lone = self.inline.as_ref().filter(|(key, _)| range.contains(key));
        lone.map(|(key, value)| (key, value)).into_iter().chain(self.many.range(range))
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.inline.iter_mut().map(|(_, value)| value).chain(self.many.values_mut())
    }
}

impl<K: Ord, V> Extend<(K, V)> for SmallMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        entries.into_iter().for_each(|(key, value)| drop(self.insert(key, value)));
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SmallMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> SmallMap<K, V> {
        let mut map = SmallMap::default();
        map.extend(entries);
        map
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn behaves_like_a_btree_map(steps in prop::collection::vec((0_u8..5, 0_u8..3), 0..60)) {
            let (mut map, mut tree) = (SmallMap::default(), BTreeMap::new());
            for (value, (step, key)) in steps.into_iter().enumerate() {
                match step {
                    0 => prop_assert_eq!(map.insert(key, value), tree.insert(key, value)),
                    1 => prop_assert_eq!(map.get_or_insert_with(key, || value), tree.entry(key).or_insert(value)),
                    2 => {
                        map.retain(|other, _| *other > key);
                        tree.retain(|other, _| *other > key);
                    }
                    _ => prop_assert_eq!(map.remove(&key), tree.remove(&key)),
                }
                prop_assert!(map.iter().eq(&tree) && map.values_mut().eq(tree.values_mut()));
                prop_assert!(map.range(key..).eq(tree.range(key..)) && map.range(..key).eq(tree.range(..key)));
                prop_assert_eq!((map.len(), map.get(&1)), (tree.len(), tree.get(&1)));
                prop_assert_eq!(map.get_mut(&1), tree.get_mut(&1));
            }
        }
    }
}
