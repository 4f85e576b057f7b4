//! What the tables of one process share: the memory for buffers, and perhaps a subscription.

use crate::table::{Key, Progress};
use danube_core::{TopicName, TopicPattern};
use danube_wire::proto::queue::Partition;

const BUFFERED_BYTES_MAX: u64 = 256 << 20;

/// The buffer size and committed offsets of each table, in the order of the configuration.
pub struct Ledger(pub Vec<Entry>);

#[derive(Default)]
pub struct Entry {
    names: Vec<TopicName>,
    patterns: Vec<TopicPattern>,
    subscription: String,
    pub buffered: u64,
    /// The topic offsets committed to the table, or `None` until the table has been loaded.
    pub progress: Option<Progress>,
}

impl Entry {
    pub fn new(topics: &[String], subscription: &str) -> Entry {
        let mut entry = Entry { subscription: subscription.to_owned(), ..Entry::default() };
        for topic in topics {
            match TopicName::parse(topic) {
                Ok(name) => entry.names.push(name),
                Err(_) => entry.patterns.extend(TopicPattern::parse(topic)),
            }
        }
        entry
    }

    fn selects(&self, name: &TopicName) -> bool {
        let base = name.base();
        self.names.iter().any(|named| named == name || *named == base)
            || !name.is_dead_letter() && self.patterns.iter().any(|of| of.matches(&base))
    }
}

impl Ledger {
    /// If the buffers of all tables together exceed the memory budget, returns the index of the
    /// table with the largest, which must upload its open files.
    pub fn over_budget(&self) -> Option<usize> {
        let total: u64 = self.0.iter().map(|entry| entry.buffered).sum();
        let largest = (0..self.0.len()).max_by_key(|at| self.0[*at].buffered);
        largest.filter(|_| total > BUFFERED_BYTES_MAX)
    }

    /// Returns the lowest next offset of `partition` among the tables that export it through
    /// `subscription`, or `None` until all those tables have been loaded.
    pub fn floor(&self, partition: &Partition, subscription: &str) -> Option<u64> {
        let name = TopicName::parse(&partition.topic).ok()?;
        let tables = self
            .0
            .iter()
            .filter(|entry| entry.subscription == subscription && entry.selects(&name));
        tables.map(|entry| Some(entry.progress.as_ref()?.next(Key::of(partition)))).min()?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::Mark;

    fn ledger() -> Ledger {
        Ledger(
            ["/n/a", "/n/*", "/n/b"].map(|topic| Entry::new(&[topic.into()], "lakehouse")).into(),
        )
    }

    #[test]
    fn the_slowest_table_holds_the_subscription() {
        let partition = Partition { topic: "/n/a-part-1".into(), ..Partition::default() };
        let mut ledger = ledger();
        for (table, offset, floor) in [(0, 8, None), (1, 3, Some(4)), (1, 20, Some(9))] {
            let marks = [(Key::of(&partition), Mark { offset, hash: 0 })].into();
            ledger.0[table].progress.get_or_insert_default().committed(&marks);
            assert_eq!(ledger.floor(&partition, "lakehouse"), floor);
        }
        ledger.0.push(Entry::new(&["/n/a".into()], "lakehouse.n.other"));
        assert_eq!(ledger.floor(&partition, "lakehouse"), Some(9));
        assert_eq!(ledger.floor(&partition, "lakehouse.n.other"), None);
    }

    #[test]
    fn the_largest_buffer_is_written_out() {
        let mut ledger = ledger();
        for (table, bytes, chosen) in [(0, 56 << 20, None), (1, 200 << 20, None), (2, 1, Some(1))] {
            ledger.0[table].buffered = bytes;
            assert_eq!(ledger.over_budget(), chosen);
        }
    }
}
