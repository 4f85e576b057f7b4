//! The signals in a task's step log, and which of them the task has taken (consumed).

use super::result::TaskResult;
use super::steps::{Step, StepLog};
use danube_wire::proto::stream;
use danube_wire::task_log::{kind, tag};
use serde_json::{Value, json};
use std::collections::{BTreeSet, HashMap, HashSet};

/// Maximum number of bytes of a signal's name that go into a step's name, so that the signal's
/// number still fits.
const STEP_NAME_LEN: usize = 248;

/// A signal that a task has received. Returned by [`StepLog::signals`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Signal {
    /// The signal's name.
    pub name: String,
    /// The signal's number among the task's signals of that name, from 1.
    pub number: u32,
    /// The signal's value.
    pub value: TaskResult,
    /// Whether the step log has a step that [takes](Step::take) (consumes) this signal.
    pub is_taken: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SignalKey {
    name: String,
    number: u32,
}

impl SignalKey {
    /// Returns the signal that a step with this tag and value consumes, if any.
    fn taken_by(step_tag: &str, value: &[u8]) -> Option<SignalKey> {
        if step_tag != tag::WAIT {
            return None;
        }
        let value: Value = serde_json::from_slice(value).ok()?;
        let number = value["number"].as_u64()?.try_into().ok()?;
        Some(SignalKey { name: value["signal"].as_str()?.to_owned(), number })
    }
}

impl StepLog {
    /// Returns the signals from clients, oldest first, without those that repeat an id.
    pub fn signals(&self) -> Vec<Signal> {
        let taken = self.taken_signals();
        let mut ids = HashSet::new();
        let mut counts = HashMap::<&str, u32>::new();
        let mut signals = Vec::new();
        for entry in &self.entries {
            if entry.kind != kind::SIGNAL || !entry.tag.is_empty() {
                continue;
            }
            if !entry.id.is_empty() && !ids.insert((&entry.name, &entry.id)) {
                continue;
            }
            let count = counts.entry(&entry.name).or_default();
            *count += 1;
            let key = SignalKey { name: entry.name.clone(), number: *count };
            signals.push(Signal {
                is_taken: taken.contains(&key),
                name: key.name,
                number: key.number,
                value: entry.value.clone(),
            });
        }
        signals
    }

    fn taken_signals(&self) -> BTreeSet<SignalKey> {
        let mut undone = HashSet::new();
        let mut taken = BTreeSet::new();
        for entry in self.entries.iter().rev() {
            if entry.tag == tag::UNWAIT {
                undone.insert(&entry.name);
            } else if !undone.contains(&entry.name) {
                taken.extend(SignalKey::taken_by(&entry.tag, &entry.value.payload()));
            }
        }
        taken
    }
}

impl Step {
    /// Creates the step that takes (consumes) `signal`. A signal that no step takes goes to the
    /// task's [successor](Step::continue_with), or is [reported](crate::TaskInfo::untaken_signals).
    pub fn take(signal: &Signal) -> Step {
        let Signal { name, number, .. } = signal;
        let value = json!({"signal": name, "number": number}).to_string();
        let name = format!("{}#{number}", &name[..name.floor_char_boundary(STEP_NAME_LEN)]);
        Step::new(name, TaskResult::new(value, "application/json")).tag(tag::WAIT)
    }
}

/// The signals that one delivery of a task has read from its step log, and those that it has
/// consumed.
#[derive(Debug, Default)]
pub(super) struct SeenSignals {
    seen: BTreeSet<SignalKey>,
    taken: BTreeSet<SignalKey>,
}

impl SeenSignals {
    pub(super) fn read(&mut self, log: &StepLog) {
        let open = log.signals().into_iter().filter(|signal| !signal.is_taken);
        self.seen = open.map(|Signal { name, number, .. }| SignalKey { name, number }).collect();
    }

    pub(super) fn recorded(&mut self, step: &stream::Step) {
        self.taken.extend(SignalKey::taken_by(&step.tag, &step.value));
    }

    /// Logs a warning if the task is ending with signals that it has read but not consumed.
    pub(super) fn warn(&self) {
        let mut untaken = self.seen.difference(&self.taken);
        if let Some(first) = untaken.next() {
            let count = untaken.count() + 1;
            tracing::warn!(count, signal = ?first.name, "the task ends with untaken signals");
        }
    }
}
