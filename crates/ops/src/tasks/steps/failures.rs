//! Distinguishes the step failure that has ended a task from the failures that its handler has
//! tolerated.

use super::timeline::Step;
use danube_core::task::TaskState;
use danube_wire::proto::task::{StepEntry, Task};
use danube_wire::task_log::{kind, tag};
use serde_json::Value;
use std::collections::HashSet;

/// Marks the failed steps among `rows` as the cause of the task's failure, or as tolerated. `end`
/// is the log entry in which a workflow has named that cause.
pub(super) fn classify(rows: &mut [Step], task: &Task, end: Option<&StepEntry>) {
    let has_failed = task.state().has_failed();
    let cause = find_cause(rows, task, end).filter(|_| has_failed);
    let is_call = |row: &Step| ![kind::SIGNAL, tag::ACCEPT, tag::RACE].contains(&row.kind.as_str());
    // If the task's error is permanent and names no step, any failed step may have caused it. All
    // recorded step failures are permanent errors, and a worker need not report which of them ended
    // the task.
    let may_be_any = has_failed
        && task.error.as_ref().is_none_or(|error| error.is_permanent && error.step.is_empty());
    let tolerated = match cause {
        Some(cause) => cause,
        None if may_be_any && end.is_none() => 0,
        None if has_failed || task.state() == TaskState::Done => rows.len(),
        None => rows.iter().rposition(is_call).unwrap_or(0),
    };
    let mut later_names = HashSet::new();
    for (position, row) in rows.iter_mut().enumerate().rev() {
        row.is_cause = Some(position) == cause;
        row.is_tolerated = row.is_failure && position < tolerated;
        // The tries of a step mostly fail alike, so only its last row keeps a traceback.
        if !later_names.insert(row.name.as_str()) {
            row.traceback = None;
        }
    }
}

fn find_cause(rows: &[Step], task: &Task, end: Option<&StepEntry>) -> Option<usize> {
    let Some(end) = end else {
        let name = &task.error.as_ref()?.step;
        return rows.iter().rposition(|row| row.is_failure && row.name == *name);
    };
    let value: Value = serde_json::from_slice(&end.value).ok()?;
    rows.iter().rposition(|row| row.is_failure && row.name == end.name && value["tag"] == *row.kind)
}
