//! Stores the latest move tasks of a dead-letter queue in the labels of its topic, where every
//! broker can read them.
//!
//! Only the broker that runs a move task writes its record. A cancellation is stored in a separate
//! topic label, so that a progress update cannot overwrite it.

use crate::sqs::labels::{self, LabelChange};
use crate::sqs::params::TextMap;
use danube_core::{NodeId, WallMs};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// Maximum number of move tasks that a queue remembers.
pub(super) const MOVE_TASKS_KEPT_MAX: u64 = 10;
/// How long a running task may go without a progress report before it counts as failed.
const ABANDONED_AFTER_MS: u64 = 30_000;
/// The name of the stored queue attribute that holds the id of the last cancelled move task.
const CANCELLED: &str = "MoveTaskCancelled";
const ABANDONED: &str = "the task's broker has stopped, or its token is no longer valid";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub(super) enum Status {
    Running,
    Cancelling,
    Cancelled,
    Completed,
    Failed,
}

impl Status {
    pub(super) fn is_active(self) -> bool {
        matches!(self, Status::Running | Status::Cancelling)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MoveTask {
    pub id: u64,
    /// The task's sequence number among the queue's move tasks. It selects the label that stores
    /// this record.
    pub number: u64,
    /// The broker that runs the task.
    pub node: u64,
    pub started_ms: u64,
    pub reported_ms: u64,
    pub status: Status,
    pub moved: u64,
    pub to_move: u64,
    /// Messages per second, if the request has set a rate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<u64>,
    /// The name of the queue that gets all messages, instead of each message's source queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destination: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// The broker that is reading the move task records, with its start time and the current time.
#[derive(Clone, Copy)]
pub(super) struct Reader {
    pub node: NodeId,
    pub started_at: WallMs,
    pub now: WallMs,
}

fn attribute_name(number: u64) -> String {
    format!("MoveTask{}", number % MOVE_TASKS_KEPT_MAX)
}

/// Returns a queue's tasks with their present status, newest first.
pub(super) fn load(labels: &TextMap, reader: Reader) -> Vec<MoveTask> {
    let cancelled = labels::attribute(labels, CANCELLED).and_then(|id| id.parse::<u64>().ok());
    let mut tasks: Vec<MoveTask> = (0..MOVE_TASKS_KEPT_MAX)
        .filter_map(|number| labels::attribute(labels, &attribute_name(number)))
        .filter_map(|text| serde_json::from_str(&text).ok())
        .collect();
    tasks.sort_by_key(|task| Reverse(task.number));
    for (index, task) in tasks.iter_mut().enumerate() {
        if !task.status.is_active() {
            continue;
        }
        if index > 0 || task.is_abandoned(reader) {
            task.status = Status::Failed;
            task.failure = Some(ABANDONED.to_owned());
        } else if cancelled == Some(task.id) {
            task.status = Status::Cancelling;
        }
    }
    tasks
}

impl MoveTask {
    /// Returns whether no broker runs this task any more. A report or a start in the future was
    /// stamped before the clock went back, and must not keep or end tasks until that time.
    fn is_abandoned(&self, reader: Reader) -> bool {
        let has_restarted = self.node == reader.node.0
            && self.reported_ms < reader.started_at.0
            && reader.started_at <= reader.now;
        has_restarted || reader.now.0.abs_diff(self.reported_ms) > ABANDONED_AFTER_MS
    }

    /// Returns the change of the `current` labels that stores this record.
    pub(super) fn store(&self, current: &TextMap) -> LabelChange {
        let text = serde_json::to_string(self).expect("all keys are strings");
        let mut change = LabelChange::default();
        change.set_attribute(current, &attribute_name(self.number), &text);
        change
    }

    /// Returns the change of the `current` labels that cancels this task.
    pub(super) fn cancel(&self, current: &TextMap) -> LabelChange {
        let mut change = LabelChange::default();
        change.set_attribute(current, CANCELLED, &self.id.to_string());
        change
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A stored record, which later versions must go on reading.
    const STORED: &str = concat!(
        r#"{"id":7,"number":0,"node":1,"started_ms":100,"reported_ms":200,"status":"RUNNING","#,
        r#""moved":1,"to_move":3,"rate":5,"destination":"jobs"}"#
    );

    fn statuses(labels: &TextMap, node: u64, started_at: u64, now: u64) -> Vec<Status> {
        let reader =
            Reader { node: NodeId(node), started_at: WallMs(started_at), now: WallMs(now) };
        load(labels, reader).iter().map(|task| task.status).collect()
    }

    #[test]
    fn a_task_fails_when_its_broker_restarts_or_stops_reporting() {
        let task: MoveTask = serde_json::from_str(STORED).unwrap();
        let mut labels = task.store(&TextMap::new()).set;
        assert_eq!(labels["sqs.MoveTask0"], STORED);
        assert_eq!(statuses(&labels, 1, 50, 300), [Status::Running]);
        assert_eq!(statuses(&labels, 1, 250, 300), [Status::Failed]);
        assert_eq!(statuses(&labels, 2, 250, 30_200), [Status::Running]);
        assert_eq!(statuses(&labels, 2, 250, 30_201), [Status::Failed]);
        labels.extend(task.cancel(&labels).set);
        labels.extend(task.store(&labels).set);
        assert_eq!(statuses(&labels, 2, 250, 300), [Status::Cancelling]);
    }

    #[test]
    fn a_clock_jump_fails_a_running_task_and_blocks_no_later_one() {
        const NOW: u64 = 1_800_000_000_000;
        const DAY: u64 = 86_400_000;
        let begun_at = |at| {
            let task: MoveTask = serde_json::from_str(STORED).unwrap();
            MoveTask { started_ms: at, reported_ms: at, ..task }.store(&TextMap::new()).set
        };
        for wrong in [NOW + DAY, NOW - DAY] {
            // The broker has started before the jump, or while the time was wrong.
            for started_at in [NOW - 1_000, wrong - 1_000] {
                for node in [1, 2] {
                    let status = |begun, now| statuses(&begun_at(begun), node, started_at, now)[0];
                    assert_eq!(status(NOW, wrong), Status::Failed);
                    assert_eq!(status(wrong, wrong + 5_000), Status::Running);
                    assert_eq!(status(wrong, NOW), Status::Failed);
                    assert_eq!(status(NOW, NOW + 5_000), Status::Running);
                }
            }
        }
    }

    #[test]
    fn a_new_task_replaces_the_oldest_record() {
        let first: MoveTask = serde_json::from_str(STORED).unwrap();
        let mut labels = TextMap::new();
        for number in 0..25 {
            labels.extend(MoveTask { number, ..first.clone() }.store(&labels).set);
        }
        let reader = Reader { node: NodeId(1), started_at: WallMs(0), now: WallMs(300) };
        let numbers = load(&labels, reader).into_iter().map(|task| task.number);
        assert!(numbers.eq((15..25).rev()));
        assert_eq!(labels.len(), 10);
    }
}
