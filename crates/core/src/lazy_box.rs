//! A box that is allocated by the first write.
//!
//! Most queues never use most features. State that is kept in a [`LazyBox`] costs them one pointer.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::ops::{Deref, DerefMut};

/// A type with one shared, immutable instance of its default value.
pub trait SharedDefault: Default + 'static {
    /// Returns a value that equals `Self::default()`.
    fn shared_default() -> &'static Self;
}

impl<K: 'static, V: 'static> SharedDefault for BTreeMap<K, V> {
    fn shared_default() -> &'static Self {
        const { &BTreeMap::new() }
    }
}

impl<T: 'static> SharedDefault for BTreeSet<T> {
    fn shared_default() -> &'static Self {
        const { &BTreeSet::new() }
    }
}

impl<T: 'static> SharedDefault for Vec<T> {
    fn shared_default() -> &'static Self {
        const { &Vec::new() }
    }
}

impl<T: 'static> SharedDefault for VecDeque<T> {
    fn shared_default() -> &'static Self {
        const { &VecDeque::new() }
    }
}

/// Reads, compares and serializes as a `T`, which starts with its default value.
///
/// Any mutable dereference allocates, so code that runs for every message removes entries through
/// [`allocated_mut`](Self::allocated_mut).
#[derive(Clone, Default)]
pub struct LazyBox<T>(Option<Box<T>>);

impl<T> LazyBox<T> {
    /// An unallocated box, like `default()` but usable in constants.
    pub const UNALLOCATED: LazyBox<T> = LazyBox(None);

    /// Returns whether the value has ever been written.
    pub fn is_allocated(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the value, unless it has never been written.
    pub fn allocated_mut(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }
}

impl<T: SharedDefault> Deref for LazyBox<T> {
    type Target = T;

    fn deref(&self) -> &T {
        match &self.0 {
            Some(value) => value,
            None => T::shared_default(),
        }
    }
}

impl<T: SharedDefault> DerefMut for LazyBox<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

impl<T: SharedDefault + PartialEq> From<T> for LazyBox<T> {
    fn from(value: T) -> LazyBox<T> {
        LazyBox((value != *T::shared_default()).then(|| Box::new(value)))
    }
}

impl<T: SharedDefault + PartialEq> PartialEq for LazyBox<T> {
    fn eq(&self, other: &LazyBox<T>) -> bool {
        **self == **other
    }
}

impl<T: SharedDefault + Eq> Eq for LazyBox<T> {}

impl<T: SharedDefault + fmt::Debug> fmt::Debug for LazyBox<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        T::fmt(self, formatter)
    }
}

impl<T: SharedDefault + Serialize> Serialize for LazyBox<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        T::serialize(self, serializer)
    }
}

impl<'de, T: SharedDefault + PartialEq + Deserialize<'de>> Deserialize<'de> for LazyBox<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<LazyBox<T>, D::Error> {
        T::deserialize(deserializer).map(LazyBox::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_write_allocates() {
        let mut list = LazyBox::<Vec<u8>>::default();
        assert!(list.is_empty() && list.allocated_mut().is_none());
        list.push(7);
        assert_eq!(list.allocated_mut().and_then(Vec::pop), Some(7));
        assert_eq!(list, LazyBox::default());
    }

    #[test]
    fn is_serialized_and_printed_as_its_value() {
        for (text, is_allocated) in [("[]", false), ("[7]", true)] {
            let mut list: LazyBox<Vec<u8>> = serde_json::from_str(text).expect("a list");
            assert_eq!(list.allocated_mut().is_some(), is_allocated);
            assert_eq!(serde_json::to_string(&list).expect("a list"), text);
            assert_eq!(format!("{list:?}"), text);
        }
    }
}
