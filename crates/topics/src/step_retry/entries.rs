//! Interprets step log entries by the conventions of the worker libraries that write them.

use danube_wire::proto::task::StepEntry;
use danube_wire::task_log::{StoredStep, kind, tag};
use serde_json::Value;
use std::collections::BTreeSet;

/// The tag of the step log entry that records when a workflow's `should_continue` first returned
/// true.
const LONG: &str = "long";

/// One durable operation that a task's handler has called, such as a step, a wait or a spawn. It
/// can have several step log entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Call<'a> {
    /// The kind of operation, given as the tag of its final step log entry.
    pub(super) tag: &'a str,
    pub(super) name: &'a str,
}

impl<'a> Call<'a> {
    /// Returns the handler's call that `entry` belongs to, or `None` for an entry that no replay
    /// has to reach.
    pub(super) fn of(entry: &'a StepEntry) -> Option<Call<'a>> {
        let tag = match tag::of(entry) {
            tag::FAILED | tag::KEY | tag::VOID | tag::AGAIN | tag::PATCH => return None,
            LONG if entry.name == "log" => return None,
            tag::TRY => tag::STEP,
            tag::TIMER | tag::BEGIN => tag::WAIT,
            "" => &entry.kind,
            tag => tag,
        };
        has_own_index(entry).then_some(Call { tag, name: &entry.name })
    }

    pub(super) fn has_key(self) -> bool {
        const WITHOUT_KEY: [&str; 6] =
            [tag::WAIT, tag::SLEEP, tag::JOIN, tag::DEFER, tag::RACE, tag::WITHDRAW];
        !WITHOUT_KEY.contains(&self.tag)
    }

    /// Returns the name under which an operator sees this step, wait or other operation. A join is
    /// named after the spawn whose children it awaits.
    pub(super) fn label(self) -> String {
        if self.has_key() { self.name.to_owned() } else { self.tagged() }
    }

    pub(super) fn tagged(self) -> String {
        format!("{}:{}", self.tag, self.name)
    }
}

/// Returns whether the entry has its own step index. Signals have none, and neither have the
/// broker's entries about the children of a spawn.
pub(super) fn has_own_index(entry: &StepEntry) -> bool {
    entry.kind == kind::STEP || entry.kind == kind::SPAWN
}

/// Returns the step log entries that record a handler's steps, waits and other operations, each
/// with its `Call`.
pub(super) fn calls(log: &[StoredStep]) -> impl DoubleEndedIterator<Item = (Call<'_>, &StepEntry)> {
    log.iter().filter_map(|step| Some((Call::of(&step.entry)?, &step.entry)))
}

/// Returns the name of the fan-out, given that of one of its pieces `NAME`, `NAME/2` and so on.
pub(super) fn fan_out(piece: &str) -> &str {
    let split = piece.rsplit_once('/').filter(|(_, number)| number.parse::<u32>().is_ok());
    split.map_or(piece, |(name, _)| name)
}

pub(crate) fn is_workflow(log: &[StoredStep]) -> bool {
    log.iter().rfind(|step| has_own_index(&step.entry)).is_some_and(|step| step.entry.is_workflow)
}

/// Returns whether the entry defers a task that is published when its parent is dead-lettered.
pub(super) fn runs_on_failure(entry: &StepEntry) -> bool {
    entry.on.iter().any(|end| end == "failed")
}

/// Returns the indexes of the entries whose deferred tasks a later entry has withdrawn.
pub(super) fn withdrawn_indexes<'a>(
    log: impl DoubleEndedIterator<Item = &'a StoredStep>,
) -> BTreeSet<u32> {
    let mut digests = BTreeSet::new();
    let mut indexes = BTreeSet::new();
    for step in log.rev() {
        digests.extend(step.withdrawn());
        if !digests.is_empty() && step.deferral().is_some_and(|one| digests.contains(&one.digest)) {
            indexes.insert(step.entry.index);
        }
    }
    indexes
}

/// The recorded failure that has ended a workflow.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cause<'a> {
    pub(super) call: Call<'a>,
    pub(super) index: u32,
    /// Whether the handler may have acted on the failure, for example by undoing earlier steps.
    pub(super) is_continued: bool,
}

impl<'a> Cause<'a> {
    pub(super) fn of(log: &'a [StoredStep]) -> Option<Cause<'a>> {
        let end = &log.iter().rfind(|step| tag::of(&step.entry) == tag::FAILED)?.entry;
        let value: Value = serde_json::from_slice(&end.value).ok()?;
        let (call, failure) = calls(log).rfind(|(call, entry)| {
            entry.is_failure && call.name == end.name && value["tag"] == call.tag
        })?;
        let has_call_after =
            |index| calls(log).any(|(call, entry)| call.tag != tag::RACE && entry.index > index);
        // One step log entry covers all joins of a spawn's children. If several children have
        // failed, it may record a failure that the handler caught, before another one ended the
        // task.
        let is_shared = call.tag == tag::JOIN && failed_children(log, call.name) > 1;
        let is_continued = value["is_continued"] == true
            || has_call_after(end.index)
            || (is_shared && has_call_after(failure.index));
        Some(Cause { call, index: failure.index, is_continued })
    }
}

fn failed_children(log: &[StoredStep], spawn: &str) -> usize {
    let outcomes = log.iter().map(|step| &step.entry).filter(|entry| entry.kind == kind::OUTCOME);
    outcomes.filter(|outcome| outcome.is_failure && outcome.name == spawn).count()
}
