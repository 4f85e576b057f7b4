//! Structurally shared collections keyed by numbers that a counter assigns, such as topic IDs.
//!
//! The shape of a radix tree depends only on its keys. So two versions are compared by skipping the
//! nodes that they share, which the balanced trees of `rpds` do not allow.

use std::fmt;
use std::sync::Arc;

const DIGIT_BITS: u32 = 4;
const WIDTH: usize = 1 << DIGIT_BITS;
/// The position of a key's highest digit, which selects a child of the root.
const ROOT_SHIFT: u32 = u32::BITS - DIGIT_BITS;

/// An ordered map whose clones are cheap. A write copies only the path that it changes.
#[derive(Clone, PartialEq)]
pub(crate) struct IdMap<V> {
    root: Link<V>,
}

/// A subtree. Empty nodes are removed, so that equal maps have equal trees.
type Link<V> = Option<Arc<Node<V>>>;

#[derive(Clone, PartialEq)]
enum Node<V> {
    Branch([Link<V>; WIDTH]),
    Leaf([Option<V>; WIDTH]),
}

impl<V> Node<V> {
    fn empty(shift: u32) -> Node<V> {
        if shift == 0 { Node::Leaf(Default::default()) } else { Node::Branch(Default::default()) }
    }

    fn child(&self, digit: usize) -> Option<&Node<V>> {
        match self {
            Node::Branch(children) => children[digit].as_deref(),
            Node::Leaf(_) => None,
        }
    }

    fn value(&self, digit: usize) -> Option<&V> {
        match self {
            Node::Branch(_) => None,
            Node::Leaf(values) => values[digit].as_ref(),
        }
    }

    /// Returns the first entry at or after `from`, which must be in this node's range of keys.
    fn first_from(&self, from: u32, shift: u32) -> Option<(u32, &V)> {
        let first = digit(from, shift);
        (first..WIDTH).find_map(|at| {
            let key = from.max(((from >> shift) + (at - first) as u32) << shift);
            if shift == 0 {
                Some((key, self.value(at)?))
            } else {
                self.child(at)?.first_from(key, shift - DIGIT_BITS)
            }
        })
    }
}

fn digit(key: u32, shift: u32) -> usize {
    (key >> shift) as usize % WIDTH
}

impl<V> Default for IdMap<V> {
    fn default() -> IdMap<V> {
        IdMap { root: None }
    }
}

impl<V: fmt::Debug> fmt::Debug for IdMap<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter_from(0)).finish()
    }
}

impl<V> IdMap<V> {
    pub(crate) fn get(&self, key: u32) -> Option<&V> {
        let mut node = self.root.as_deref()?;
        let mut shift = ROOT_SHIFT;
        while shift > 0 {
            node = node.child(digit(key, shift))?;
            shift -= DIGIT_BITS;
        }
        node.value(digit(key, 0))
    }

    /// Returns the entries whose key is `first` or higher, in order.
    pub(crate) fn iter_from(&self, first: u32) -> impl Iterator<Item = (u32, &V)> {
        let seek = move |from| self.root.as_ref()?.first_from(from, ROOT_SHIFT);
        std::iter::successors(seek(first), move |(key, _)| seek(key.checked_add(1)?))
    }
}

impl<V: Clone> IdMap<V> {
    pub(crate) fn get_mut(&mut self, key: u32) -> Option<&mut V> {
        self.get(key)?;
        slot(&mut self.root, key, ROOT_SHIFT).as_mut()
    }

    pub(crate) fn insert(&mut self, key: u32, value: V) {
        *slot(&mut self.root, key, ROOT_SHIFT) = Some(value);
    }

    pub(crate) fn remove(&mut self, key: u32) {
        if self.get(key).is_some() {
            remove(&mut self.root, key, ROOT_SHIFT);
        }
    }
}

/// Returns the slot of `key`, and creates the nodes above it. The caller must leave a value in it.
fn slot<V: Clone>(link: &mut Link<V>, key: u32, shift: u32) -> &mut Option<V> {
    let at = digit(key, shift);
    match Arc::make_mut(link.get_or_insert_with(|| Arc::new(Node::empty(shift)))) {
        Node::Branch(children) => slot(&mut children[at], key, shift - DIGIT_BITS),
        Node::Leaf(values) => &mut values[at],
    }
}

fn remove<V: Clone>(link: &mut Link<V>, key: u32, shift: u32) {
    let Some(node) = link else { return };
    let at = digit(key, shift);
    let is_empty = match Arc::make_mut(node) {
        Node::Branch(children) => {
            remove(&mut children[at], key, shift - DIGIT_BITS);
            children.iter().all(Option::is_none)
        }
        Node::Leaf(values) => {
            values[at] = None;
            values.iter().all(Option::is_none)
        }
    };
    if is_empty {
        *link = None;
    }
}

impl<T> IdMap<Arc<T>> {
    /// Returns, in order, the keys for which the two maps do not hold the same `Arc`. If one map is
    /// a modified clone of the other, the cost depends only on the number of those keys.
    pub(crate) fn differences(&self, other: &IdMap<Arc<T>>) -> Vec<u32> {
        let mut keys = Vec::new();
        collect_differences(self.root.as_deref(), other.root.as_deref(), 0, ROOT_SHIFT, &mut keys);
        keys
    }
}

fn collect_differences<T>(
    one: Option<&Node<Arc<T>>>,
    other: Option<&Node<Arc<T>>>,
    first_key: u32,
    shift: u32,
    keys: &mut Vec<u32>,
) {
    if one.map(std::ptr::from_ref) == other.map(std::ptr::from_ref) {
        return;
    }
    for at in 0..WIDTH {
        let key = first_key + ((at as u32) << shift);
        if shift == 0 {
            let address = |node: &Node<Arc<T>>| node.value(at).map(Arc::as_ptr);
            if one.and_then(address) != other.and_then(address) {
                keys.push(key);
            }
        } else {
            let one = one.and_then(|node| node.child(at));
            let other = other.and_then(|node| node.child(at));
            collect_differences(one, other, key, shift - DIGIT_BITS, keys);
        }
    }
}

/// An ordered set, stored as a bitmap.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct IdSet {
    /// The words of the bitmap that are not zero.
    words: IdMap<u64>,
    len: u64,
}

impl IdSet {
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Adds or removes `id`.
    pub(crate) fn set(&mut self, id: u32, is_member: bool) {
        let index = id / u64::BITS;
        let bit = 1 << (id % u64::BITS);
        let old = self.words.get(index).copied().unwrap_or(0);
        let new = if is_member { old | bit } else { old & !bit };
        self.len = self.len + u64::from(new.count_ones()) - u64::from(old.count_ones());
        if new == 0 {
            self.words.remove(index);
        } else {
            self.words.insert(index, new);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u32> {
        self.words.iter_from(0).flat_map(|(index, word)| {
            let bits = (0..u64::BITS).filter(move |bit| word & (1 << bit) != 0);
            bits.map(move |bit| index * u64::BITS + bit)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

    fn key() -> impl Strategy<Value = u32> {
        prop_oneof![0..20_u32, 4_090..4_100_u32, u32::MAX - 3..=u32::MAX, any::<u32>()]
    }

    proptest! {
        #[test]
        fn maps_and_sets_agree_with_the_standard_ones(
            steps in prop::collection::vec((key(), any::<bool>()), 0..60),
            from in key(),
        ) {
            let mut map = IdMap::default();
            let mut set = IdSet::default();
            let mut model = BTreeMap::new();
            let mut earlier_map = map.clone();
            let mut earlier_model = model.clone();
            for (step, &(key, inserts)) in steps.iter().enumerate() {
                if step == steps.len() / 2 {
                    earlier_map = map.clone();
                    earlier_model = model.clone();
                }
                set.set(key, inserts);
                if inserts {
                    map.insert(key, Arc::new(step));
                    model.insert(key, Arc::new(step));
                } else {
                    map.remove(key);
                    model.remove(&key);
                }
                prop_assert_eq!(map.get(key), model.get(&key));
            }
            let expected = model.range(from..).map(|(key, value)| (*key, value));
            prop_assert!(map.iter_from(from).eq(expected));
            prop_assert!(set.iter().eq(model.keys().copied()));
            prop_assert_eq!(set.len(), model.len() as u64);

            let mut changed: BTreeSet<_> = steps.iter().map(|(key, _)| *key).collect();
            changed.retain(|key| model.get(key) != earlier_model.get(key));
            prop_assert_eq!(map.differences(&earlier_map), Vec::from_iter(changed));

            let mut rebuilt = IdMap::default();
            for (key, value) in model {
                rebuilt.insert(key, value);
            }
            prop_assert_eq!(rebuilt, map);
        }
    }
}
