//! An ordered map that stores a single entry inline.
//!
//! Most queues have one producer, one consumer and one timer. A [`BTreeMap`] allocates a node of
//! eleven entries even for one, which with many queues dominates memory use and adds a cache miss
//! per message.

use std::collections::BTreeMap;
use std::mem;
use std::ops::RangeBounds;

/// An ordered map that behaves like a [`BTreeMap`] but does not allocate for a single entry.
#[derive(Debug, Clone)]
pub struct SmallMap<K, V>(Entries<K, V>);

#[derive(Debug, Clone)]
enum Entries<K, V> {
    Empty,
    One(K, V),
    /// Never empty: a tree keeps a node when its last entry is removed, so it is dropped then.
    Tree(BTreeMap<K, V>),
}

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> SmallMap<K, V> {
        SmallMap(Entries::Empty)
    }
}

#[expect(missing_docs, reason = "the methods mirror those of BTreeMap")]
impl<K: Ord, V> SmallMap<K, V> {
    pub fn len(&self) -> usize {
        match &self.0 {
            Entries::Empty => 0,
            Entries::One(..) => 1,
            Entries::Tree(tree) => tree.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        matches!(self.0, Entries::Empty)
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        match &self.0 {
            Entries::Empty => None,
            Entries::One(lone, value) => (lone == key).then_some(value),
            Entries::Tree(tree) => tree.get(key),
        }
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        match &mut self.0 {
            Entries::Empty => None,
            Entries::One(lone, value) => (lone == key).then_some(value),
            Entries::Tree(tree) => tree.get_mut(key),
        }
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.make_room_for(&key);
        match &mut self.0 {
            Entries::Empty => {
                self.0 = Entries::One(key, value);
                None
            }
            Entries::One(_, before) => Some(mem::replace(before, value)),
            Entries::Tree(tree) => tree.insert(key, value),
        }
    }

    pub fn get_or_insert_with(&mut self, key: K, new: impl FnOnce() -> V) -> &mut V {
        self.make_room_for(&key);
        match &mut self.0 {
            Entries::One(_, value) => value,
            Entries::Tree(tree) => tree.entry(key).or_insert_with(new),
            empty => {
                *empty = Entries::One(key, new());
                let Entries::One(_, value) = empty else { unreachable!("assigned above") };
                value
            }
        }
    }

    /// Moves the inline entry into a tree if its key is not `key`.
    fn make_room_for(&mut self, key: &K) {
        if let Some((other, value)) = self.take_inline_if(|lone, _| lone != key) {
            let mut tree = BTreeMap::new();
            tree.insert(other, value);
            self.0 = Entries::Tree(tree);
        }
    }

    fn take_inline_if(&mut self, takes: impl FnOnce(&K, &mut V) -> bool) -> Option<(K, V)> {
        if let Entries::One(key, value) = &mut self.0
            && takes(key, value)
            && let Entries::One(key, value) = mem::replace(&mut self.0, Entries::Empty)
        {
            return Some((key, value));
        }
        None
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let Entries::Tree(tree) = &mut self.0 else {
            return self.take_inline_if(|lone, _| lone == key).map(|(_, value)| value);
        };
        let removed = tree.remove(key);
        if tree.is_empty() {
            self.0 = Entries::Empty;
        }
        removed
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        self.take_inline_if(|key, value| !keep(key, value));
        if let Entries::Tree(tree) = &mut self.0 {
            tree.retain(keep);
            if tree.is_empty() {
                self.0 = Entries::Empty;
            }
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> + Clone {
        match &self.0 {
            Entries::Empty => Iter::Inline(None),
            Entries::One(key, value) => Iter::Inline(Some((key, value))),
            Entries::Tree(tree) => Iter::Tree(tree.iter()),
        }
    }

    pub fn range(&self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> + Clone {
        match &self.0 {
            Entries::Empty => Iter::Inline(None),
            Entries::One(key, value) => Iter::Inline(range.contains(key).then_some((key, value))),
            Entries::Tree(tree) => Iter::Tree(tree.range(range)),
        }
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        match &mut self.0 {
            Entries::Empty => Iter::Inline(None),
            Entries::One(key, value) => Iter::Inline(Some((&*key, value))),
            Entries::Tree(tree) => Iter::Tree(tree.iter_mut()),
        }
    }
}

#[derive(Clone)]
enum Iter<T, I> {
    Inline(Option<T>),
    Tree(I),
}

impl<T, I: Iterator<Item = T>> Iterator for Iter<T, I> {
    type Item = T;

    fn next(&mut self) -> Option<T> {
        match self {
            Iter::Inline(item) => item.take(),
            Iter::Tree(items) => items.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Iter::Inline(item) => item.iter().size_hint(),
            Iter::Tree(items) => items.size_hint(),
        }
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
            let mut map = SmallMap::default();
            let mut tree = BTreeMap::new();
            for (value, (step, key)) in steps.into_iter().enumerate() {
                match step {
                    0 => prop_assert_eq!(map.insert(key, value), tree.insert(key, value)),
                    1 => prop_assert_eq!(
                        map.get_or_insert_with(key, || value), tree.entry(key).or_insert(value)
                    ),
                    2 => {
                        map.retain(|other, _| *other > key);
                        tree.retain(|other, _| *other > key);
                    }
                    _ => prop_assert_eq!(map.remove(&key), tree.remove(&key)),
                }
                prop_assert!(map.iter().eq(&tree) && map.values_mut().eq(tree.values_mut()));
                prop_assert!(
                    map.range(key..).eq(tree.range(key..)) && map.range(..key).eq(tree.range(..key))
                );
                prop_assert_eq!((map.len(), map.get(&1)), (tree.len(), tree.get(&1)));
                prop_assert_eq!(map.is_empty(), tree.is_empty());
                prop_assert_eq!(map.get_mut(&1), tree.get_mut(&1));
            }
        }
    }
}
