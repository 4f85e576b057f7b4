//! An immutable, structurally shared one-to-many index, for lookups that would otherwise scan the
//! catalog.

use crate::Map;
use std::borrow::Borrow;

/// A map from a group key to ordered entries. Empty groups are removed, so an incrementally
/// maintained index equals one rebuilt from a snapshot.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Index<G: Ord, K: Ord, V = ()>(Map<G, Map<K, V>>);

impl<G: Ord, K: Ord, V> Default for Index<G, K, V> {
    fn default() -> Self {
        Index(Map::new_sync())
    }
}

impl<G: Ord + Clone, K: Ord, V: Clone> Index<G, K, V> {
    pub(crate) fn insert(&mut self, group: G, key: K, value: V) {
        let mut entries = self.0.get(&group).cloned().unwrap_or_else(Map::new_sync);
        entries.insert_mut(key, value);
        self.0.insert_mut(group, entries);
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, group: &Q, key: &K)
    where
        G: Borrow<Q>,
    {
        let Some(entries) = self.0.get_mut(group) else { return };
        entries.remove_mut(key);
        if entries.is_empty() {
            self.0.remove_mut(group);
        }
    }

    /// Returns the key of every entry in the index, across all groups.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.values().flat_map(Map::keys)
    }

    /// Returns the entries of `group`, or `None` if it has none.
    pub(crate) fn group(&self, group: &G) -> Option<&Map<K, V>> {
        self.0.get(group)
    }

    /// Returns the entries of `group`, ordered by key.
    pub(crate) fn entries<'a, Q: Ord + ?Sized>(
        &'a self,
        group: &Q,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, G, K, V, Q>
    where
        G: Borrow<Q>,
    {
        self.0.get(group).into_iter().flat_map(Map::iter)
    }
}
