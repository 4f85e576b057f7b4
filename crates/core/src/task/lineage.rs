//! The ids of a task's root, parent and other ancestors. Cancelling any of them cancels the task.

use super::TaskOptions;

/// Maximum length of a task's list of ancestors, in bytes. The farthest ones are left out.
const ANCESTORS_LEN_MAX: usize = 1_024;
/// Maximum number of ancestors that are tracked for one task. Each takes memory, however short its
/// id is.
const ANCESTORS_MAX: usize = 32;

/// Splits an ancestor list into at most `ANCESTORS_MAX` task ids, starting with the parent.
pub fn ids(list: &str) -> impl Iterator<Item = &str> {
    list.split(' ').filter(|id| !id.is_empty()).take(ANCESTORS_MAX)
}

/// Builds the ancestor list for a child of the task `id`: `id` itself, followed by its `ancestors`.
pub fn of_child(id: &str, ancestors: &str) -> String {
    within_limit(format!("{id} {ancestors}").trim_end()).to_owned()
}

fn within_limit(list: &str) -> &str {
    if list.len() <= ANCESTORS_LEN_MAX {
        return list;
    }
    let end = list.as_bytes()[..=ANCESTORS_LEN_MAX].iter().rposition(|byte| *byte == b' ');
    &list[..end.unwrap_or(0)]
}

impl TaskOptions {
    /// Puts `parent` first in the task's list of ancestors. A value with spaces is not a task id,
    /// and is ignored.
    pub(super) fn add_parent(&mut self, parent: &str) {
        let known = self.ancestors.as_deref().unwrap_or_default();
        if !parent.is_empty() && !parent.contains(' ') && ids(known).next() != Some(parent) {
            self.ancestors = Some(of_child(parent, known).into());
        }
    }

    /// Sets the task's ancestors from the attribute value `list`, and keeps a parent that was
    /// parsed earlier.
    pub(super) fn add_ancestors(&mut self, list: &str) {
        let parent = self.ancestors.replace(within_limit(list).into());
        if let Some(parent) = parent {
            self.add_parent(&parent);
        }
    }

    /// Returns the ids of the task's root and ancestors. Cancelling any of them cancels this task.
    pub fn lineage(&self) -> impl Iterator<Item = &str> {
        self.root.as_deref().into_iter().chain(ids(self.ancestors.as_deref().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::attribute::{ANCESTORS, PARENT, ROOT};

    fn lineage(attributes: &[(&str, &str)]) -> Vec<String> {
        let mut task = TaskOptions::default();
        for (name, value) in attributes {
            task.apply_attribute(name, value).unwrap();
        }
        task.lineage().map(str::to_owned).collect()
    }

    #[test]
    fn the_order_of_the_attributes_does_not_matter() {
        for list in ["c b", "b"] {
            let mut attributes = [(ROOT, "run 7"), (PARENT, "c"), (ANCESTORS, list)];
            assert_eq!(lineage(&attributes), ["run 7", "c", "b"]);
            attributes.reverse();
            assert_eq!(lineage(&attributes), ["run 7", "c", "b"]);
        }
        assert!(lineage(&[(PARENT, "not an id")]).is_empty());
    }

    #[test]
    fn only_the_nearest_of_many_short_names_count() {
        let names = lineage(&[(ANCESTORS, &"a ".repeat(500)), (PARENT, "b")]);
        assert_eq!(names.len(), ANCESTORS_MAX);
        assert_eq!(names[0], "b");
    }

    #[test]
    fn a_long_chain_keeps_whole_ids_of_the_nearest_ancestors() {
        let id = |number: u32| format!("/default/jöbs@{number}");
        let list = (0..500).fold(String::new(), |list, number| of_child(&id(number), &list));
        assert!((1_000..=ANCESTORS_LEN_MAX).contains(&list.len()));
        assert!(ids(&list).zip((0..500).rev()).all(|(found, number)| found == id(number)));
        assert!(lineage(&[(ANCESTORS, &"ä".repeat(2_000))]).is_empty());
    }
}
