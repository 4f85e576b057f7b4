//! Finds the *open children* of a dead-lettered task: those whose outcomes a retry would not
//! inherit, and may have to wait for. Also encodes the record that lists them beside the copy of
//! the task's step log. See `docs/formats/task-log.md`.

use crate::step_retry::is_watched_again;
use bytes::Bytes;
use danube_core::delivery::task_log::EntryRole;
use danube_core::task::TaskId;
use danube_core::{ProducerId, TopicName};
use danube_wire::proto::danube::StreamMessage;
use danube_wire::record::{Record, encode_trusted};
use danube_wire::task_log::StoredStep;
use std::collections::{BTreeMap, BTreeSet};

const PARTITION_ATTRIBUTE: &str = "children";

/// The children of a dead task, in one partition, whose outcomes its retry may have to wait for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenChildren {
    pub partition: TopicName,
    pub offsets: Vec<u64>,
}

impl OpenChildren {
    /// Returns the children that a retry of the task with this step log may wait for, whichever
    /// step the retry starts from.
    pub(crate) fn of(log: &[StoredStep]) -> Vec<OpenChildren> {
        let outcomes = log.iter().filter(|step| matches!(step.role(), EntryRole::Outcome));
        let known: BTreeSet<_> = outcomes
            .filter(|step| !is_watched_again(step))
            .map(|step| (step.entry.index, step.entry.child))
            .collect();
        let mut open: BTreeMap<TopicName, Vec<u64>> = BTreeMap::new();
        for step in log.iter().filter(|step| matches!(step.role(), EntryRole::Spawned { .. })) {
            let index = step.entry.index;
            for (number, id) in (0..).zip(&step.entry.children) {
                if !known.contains(&(index, number))
                    && let Ok(child) = id.parse::<TaskId>()
                {
                    open.entry(child.topic).or_default().push(child.offset.0);
                }
            }
        }
        open.into_iter().map(|(partition, offsets)| OpenChildren { partition, offsets }).collect()
    }

    pub(crate) fn encode(&self) -> Bytes {
        let offsets = Vec::from_iter(self.offsets.iter().map(u64::to_string));
        let message = StreamMessage {
            attributes: [(PARTITION_ATTRIBUTE.to_owned(), self.partition.to_string())].into(),
            payload: offsets.join(" ").into(),
            ..StreamMessage::default()
        };
        encode_trusted(ProducerId(0), &message)
    }

    /// Returns `None` if `stored` is another kind of record.
    pub fn parse(stored: Bytes) -> Option<OpenChildren> {
        let record = Record::parse(stored).ok()?;
        let partition = TopicName::parse(record.attribute(PARTITION_ATTRIBUTE)?).ok()?;
        let payload = record.payload();
        let offsets = std::str::from_utf8(&payload).ok()?.split(' ').map(|text| text.parse().ok());
        Some(OpenChildren { partition, offsets: offsets.collect::<Option<_>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_wire::proto::task::StepEntry;

    fn entry(kind: &str, index: u32) -> StepEntry {
        StepEntry { kind: kind.to_owned(), index, ..StepEntry::default() }
    }

    #[test]
    fn the_record_lists_the_unfinished_and_failed_children_of_each_spawn() {
        let spawned = |index, ids: &[&str]| StepEntry {
            children: ids.iter().map(|id| (*id).to_owned()).collect(),
            ..entry("spawned", index)
        };
        let outcome = |child, is_failure| StepEntry {
            child,
            is_failure,
            task: format!("/default/jobs@{child}"),
            ..entry("outcome", 0)
        };
        let log = [
            spawned(0, &["/default/jobs@0", "/default/jobs@1", "", "/default/jobs@30"]),
            outcome(0, false),
            outcome(1, true),
            StepEntry { is_failure: true, ..entry("step", 1) },
            spawned(2, &["/default/later@0"]),
        ];
        let [open, later] = OpenChildren::of(&log.map(StoredStep::of)).try_into().unwrap();
        assert_eq!(later.offsets, [0]);
        let record = Record::parse(open.encode()).unwrap();
        assert_eq!(record.attribute("children"), Some("/default/jobs"));
        assert_eq!(&record.payload()[..], b"1 30");
        assert_eq!(OpenChildren::parse(open.encode()), Some(open));
    }
}
