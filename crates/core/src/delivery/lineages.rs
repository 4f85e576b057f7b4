//! The ids that tie a subscription's pending tasks to their trees, so that a cancellation reaches
//! the tasks that have been read.

use crate::chunk_map::ChunkMap;
use crate::ids::Offset;
use crate::lazy_box::SharedDefault;
use crate::task::{TaskOptions, lineage};
use std::sync::Arc;

/// The estimated memory of an entry, without its text.
const ENTRY_BYTES: usize = 64;

#[derive(Debug, Clone, Default)]
pub(super) struct Lineages {
    roots: TaskTexts,
    /// The list of the ancestors of each task that has a parent.
    ancestors: TaskTexts,
}

impl Lineages {
    pub fn track(&mut self, offset: Offset, task: &TaskOptions) {
        if let Some(root) = &task.root {
            self.set_root(offset, root);
        }
        if let Some(list) = &task.ancestors {
            self.ancestors.insert(offset, list);
        }
    }

    pub fn set_root(&mut self, task: Offset, root: &Arc<str>) {
        self.roots.insert(task, root);
    }

    pub fn root(&self, task: Offset) -> Option<&Arc<str>> {
        self.roots.entries.get(&task)
    }

    /// Returns the root of a task, and then its ancestors.
    pub fn ids(&self, task: Offset) -> impl Iterator<Item = &str> {
        let root = self.root(task).map(|root| &**root);
        let list = self.ancestors.entries.get(&task);
        root.into_iter().chain(list.into_iter().flat_map(|list| lineage::ids(list)))
    }

    /// Returns the tasks that have `id` as their root, and then those that have it as an ancestor.
    pub fn descendants(&self, id: &str) -> impl Iterator<Item = Offset> {
        let by_root = self.roots.entries.iter().filter(move |(_, root)| ***root == *id);
        let lists = self.ancestors.entries.iter();
        let by_list = lists.filter(move |(_, list)| lineage::ids(list).any(|other| other == id));
        by_root.chain(by_list).map(|(task, _)| *task)
    }

    pub fn finish(&mut self, first: Offset, end: Offset) {
        self.roots.remove_range(first, end);
        self.ancestors.remove_range(first, end);
    }

    /// Returns the estimated memory of the root and ancestor ids. A string that sibling tasks share
    /// is counted once for each of them.
    pub fn bytes(&self) -> usize {
        self.roots.bytes + self.ancestors.bytes
    }
}

impl SharedDefault for Lineages {
    fn shared_default() -> &'static Lineages {
        static EMPTY: Lineages = Lineages { roots: TaskTexts::EMPTY, ancestors: TaskTexts::EMPTY };
        &EMPTY
    }
}

#[derive(Debug, Clone, Default)]
struct TaskTexts {
    entries: ChunkMap<Offset, Arc<str>>,
    bytes: usize,
}

impl TaskTexts {
    const EMPTY: TaskTexts = TaskTexts { entries: ChunkMap::new(), bytes: 0 };

    fn insert(&mut self, task: Offset, text: &Arc<str>) {
        // Share the previous task's string if it is equal, as it is for consecutive sibling tasks.
        let previous = self.entries.floor(&task).map(|(_, previous)| previous);
        let text = Arc::clone(previous.filter(|previous| *previous == text).unwrap_or(text));
        self.bytes += ENTRY_BYTES + text.len();
        if let Some(replaced) = self.entries.insert(task, text) {
            self.bytes -= ENTRY_BYTES + replaced.len();
        }
    }

    fn remove_range(&mut self, first: Offset, end: Offset) {
        self.entries.remove_range(first, end, |text| self.bytes -= ENTRY_BYTES + text.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_counts_until_it_is_replaced_or_removed() {
        let mut lineages = Lineages::default();
        lineages.set_root(Offset(1), &"replaced".into());
        lineages.set_root(Offset(1), &"root".into());
        lineages.set_root(Offset(2), &"other root".into());
        assert_eq!(lineages.bytes(), 2 * ENTRY_BYTES + 14);
        lineages.finish(Offset(2), Offset(9));
        assert_eq!(lineages.bytes(), ENTRY_BYTES + 4);
    }
}
