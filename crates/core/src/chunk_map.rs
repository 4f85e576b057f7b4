//! An ordered map for millions of small entries, which is cheap to clone.
//!
//! A `BTreeMap` that is filled in key order leaves half of each node empty, and a clone copies
//! every entry. Here, entries are in sorted chunks with little spare capacity. Clones share a chunk
//! until one of them changes it.
//!
//! Invariant: no chunk is empty, and its keys are below the next chunk's lower bound.

#[cfg(test)]
mod tests;

use crate::lazy_box::SharedDefault;
use std::fmt;
use std::ops::{Bound, Index, RangeBounds};
use std::sync::{Arc, OnceLock};

const CHUNK_LEN: usize = 128;
/// The most entries by which the capacity of a chunk grows at once.
const GROWTH: usize = 16;

/// An aggregate over the entries of one chunk. It is cached, so a query need not visit the entries
/// of unchanged chunks.
pub trait ChunkSummary<K, V> {
    fn of(entries: &[(K, V)]) -> Self;
}

/// An ordered map whose methods mirror those of `BTreeMap`. `S` is its [`ChunkSummary`], if any.
#[derive(Clone)]
pub struct ChunkMap<K, V, S = ()> {
    chunks: Vec<Chunk<K, V, S>>,
    len: usize,
}

#[derive(Clone)]
struct Chunk<K, V, S> {
    /// The lowest key that belongs in this chunk. The map's first chunk also takes lower keys.
    lower_bound: K,
    content: Arc<Content<K, V, S>>,
}

#[derive(Clone)]
struct Content<K, V, S> {
    entries: Vec<(K, V)>,
    /// The cached aggregate of the chunk's entries, computed by the first query after a change.
    summary: OnceLock<S>,
}

/// A position between two entries.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    chunk: usize,
    entry: usize,
}

impl<K: Ord + Copy, V: Clone, S: Clone> Chunk<K, V, S> {
    fn new(entries: Vec<(K, V)>) -> Self {
        let lower_bound = entries[0].0;
        Chunk { lower_bound, content: Arc::new(Content { entries, summary: OnceLock::new() }) }
    }

    fn entries(&self) -> &[(K, V)] {
        &self.content.entries
    }

    fn entries_mut(&mut self) -> &mut Vec<(K, V)> {
        let content = Arc::make_mut(&mut self.content);
        content.summary.take();
        &mut content.entries
    }

    fn search(&self, key: &K) -> Result<usize, usize> {
        let entries = self.entries();
        if entries.last().is_some_and(|(last, _)| last < key) {
            return Err(entries.len());
        }
        entries.binary_search_by(|(other, _)| other.cmp(key))
    }
}

impl<K, V, S> ChunkMap<K, V, S> {
    pub const fn new() -> Self {
        ChunkMap { chunks: Vec::new(), len: 0 }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        let entries = self.chunks.iter().flat_map(|chunk| &chunk.content.entries);
        entries.map(|(key, value)| (key, value))
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// Returns the summary and the entries of each chunk, in key order.
    pub fn summarized(&self) -> impl Iterator<Item = (&S, &[(K, V)])>
    where
        S: ChunkSummary<K, V>,
    {
        self.chunks.iter().map(|chunk| {
            let Content { entries, summary } = &*chunk.content;
            (summary.get_or_init(|| S::of(entries)), entries.as_slice())
        })
    }
}

impl<K: Ord + Copy, V: Clone, S: Clone> ChunkMap<K, V, S> {
    /// Returns the index of the chunk in which `key` belongs, unless the map is empty.
    #[inline]
    fn chunk_of(&self, key: &K) -> Option<usize> {
        // Most accesses are to the newest keys.
        if self.chunks.last()?.lower_bound <= *key {
            return Some(self.chunks.len() - 1);
        }
        Some(self.chunks[1..].partition_point(|chunk| chunk.lower_bound <= *key))
    }

    fn position_before(&self, key: &K) -> Position {
        let Some(chunk) = self.chunk_of(key) else { return Position::default() };
        let (Ok(entry) | Err(entry)) = self.chunks[chunk].search(key);
        Position { chunk, entry }
    }

    fn position_after(&self, key: &K) -> Position {
        let Some(chunk) = self.chunk_of(key) else { return Position::default() };
        match self.chunks[chunk].search(key) {
            Ok(entry) => Position { chunk, entry: entry + 1 },
            Err(entry) => Position { chunk, entry },
        }
    }

    #[inline]
    pub fn get(&self, key: &K) -> Option<&V> {
        let chunk = &self.chunks[self.chunk_of(key)?];
        Some(&chunk.entries()[chunk.search(key).ok()?].1)
    }

    #[inline]
    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Returns the last entry whose key is not above `key`.
    #[inline]
    pub fn floor(&self, key: &K) -> Option<&(K, V)> {
        if self.is_empty() {
            return None;
        }
        let Position { chunk, entry } = self.position_after(key);
        match entry.checked_sub(1) {
            Some(previous) => self.chunks[chunk].entries().get(previous),
            None => self.chunks[chunk.checked_sub(1)?].entries().last(),
        }
    }

    /// Returns the entries in `range`, and none if it ends before it starts.
    pub fn range(
        &self,
        range: impl RangeBounds<K>,
    ) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        let start = match range.start_bound() {
            Bound::Included(key) => self.position_before(key),
            Bound::Excluded(key) => self.position_after(key),
            Bound::Unbounded => Position::default(),
        };
        let end = match range.end_bound() {
            Bound::Included(key) => self.position_after(key),
            Bound::Excluded(key) => self.position_before(key),
            Bound::Unbounded => Position { chunk: self.chunks.len(), entry: 0 },
        };
        let end = end.max(start);
        let chunks = start.chunk..self.chunks.len().min(end.chunk + 1);
        let entries = chunks.flat_map(move |index| {
            let entries = self.chunks[index].entries();
            let from = if index == start.chunk { start.entry } else { 0 };
            let to = if index == end.chunk { end.entry } else { entries.len() };
            &entries[from..to]
        });
        entries.map(|(key, value)| (key, value))
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let Some(index) = self.chunk_of(&key) else {
            self.chunks.reserve_exact(1);
            self.chunks.push(Chunk::new(vec![(key, value)]));
            self.len = 1;
            return None;
        };
        let is_last = index + 1 == self.chunks.len();
        let chunk = &mut self.chunks[index];
        match chunk.search(&key) {
            Ok(at) => return Some(std::mem::replace(&mut chunk.entries_mut()[at].1, value)),
            Err(CHUNK_LEN) if is_last => self.chunks.push(Chunk::new(vec![(key, value)])),
            Err(_) if chunk.entries().len() == CHUNK_LEN => {
                let entries = chunk.entries_mut();
                let upper = Chunk::new(entries.split_off(CHUNK_LEN / 2));
                shrink(entries);
                self.chunks.insert(index + 1, upper);
                return self.insert(key, value);
            }
            Err(at) => {
                let entries = chunk.entries_mut();
                if entries.len() == entries.capacity() {
                    entries.reserve_exact(entries.len().min(GROWTH));
                }
                entries.insert(at, (key, value));
            }
        }
        self.len += 1;
        None
    }

    #[inline]
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let index = self.chunk_of(key)?;
        let at = self.chunks[index].search(key).ok()?;
        let (_, value) = self.chunks[index].entries_mut().remove(at);
        self.len -= 1;
        self.compact(index);
        Some(value)
    }

    /// Removes the entries in `first..end` and passes each value to `take`.
    #[inline]
    pub fn remove_range(&mut self, first: K, end: K, mut take: impl FnMut(V)) {
        while !self.is_empty() && self.remove_from_one_chunk(first, end, &mut take) {}
    }

    /// Removes the entries in `first..end` from the first chunk that has any. Returns whether later
    /// chunks may have more.
    fn remove_from_one_chunk(&mut self, first: K, end: K, take: impl FnMut(V)) -> bool {
        let mut start = self.position_before(&first);
        if start.entry == self.chunks[start.chunk].entries().len() {
            start = Position { chunk: start.chunk + 1, entry: 0 };
        }
        let Some(chunk) = self.chunks.get_mut(start.chunk) else { return false };
        let later = &chunk.entries()[start.entry..];
        let count = later.iter().take_while(|(key, _)| *key < end).count();
        if count == 0 {
            return false;
        }
        let reaches_next = count == later.len();
        let removed = chunk.entries_mut().drain(start.entry..start.entry + count);
        removed.map(|(_, value)| value).for_each(take);
        self.len -= count;
        self.compact(start.chunk);
        reaches_next
    }

    /// Frees the memory that a removal has left unused in a chunk.
    fn compact(&mut self, index: usize) {
        let len = self.chunks[index].entries().len();
        let fits_with = |other: &Chunk<K, V, S>| len + other.entries().len() <= CHUNK_LEN / 2;
        if len == 0 {
            self.chunks.remove(index);
        } else if index > 0 && fits_with(&self.chunks[index - 1]) {
            self.merge_with_next(index - 1);
        } else if self.chunks.get(index + 1).is_some_and(fits_with) {
            self.merge_with_next(index);
        } else if self.chunks[index].content.entries.capacity() > len + 2 * GROWTH {
            shrink(self.chunks[index].entries_mut());
        }
    }

    fn merge_with_next(&mut self, index: usize) {
        let mut next = self.chunks.remove(index + 1);
        let entries = self.chunks[index].entries_mut();
        entries.append(next.entries_mut());
        shrink(entries);
    }
}

/// Moves the entries to an allocation of their size. After `shrink_to_fit`, an allocator may keep
/// a block that is half empty.
fn shrink<T>(entries: &mut Vec<T>) {
    let mut exact = Vec::with_capacity(entries.len());
    exact.append(entries);
    *entries = exact;
}

impl<K, V, S> Default for ChunkMap<K, V, S> {
    fn default() -> Self {
        ChunkMap::new()
    }
}

impl<K: 'static, V: 'static> SharedDefault for ChunkMap<K, V> {
    fn shared_default() -> &'static Self {
        const { &ChunkMap::new() }
    }
}

impl<K: PartialEq, V: PartialEq, S> PartialEq for ChunkMap<K, V, S> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq, S> Eq for ChunkMap<K, V, S> {}

impl<K: fmt::Debug, V: fmt::Debug, S> fmt::Debug for ChunkMap<K, V, S> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Ord + Copy, V: Clone, S: Clone> Index<&K> for ChunkMap<K, V, S> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the map has the key")
    }
}

impl<K: Ord + Copy, V: Clone, S: Clone> FromIterator<(K, V)> for ChunkMap<K, V, S> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = ChunkMap::new();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}
