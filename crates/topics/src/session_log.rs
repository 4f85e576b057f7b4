//! Extracts from a finished task's step log the message, signals and deferred tasks with which the
//! next task of its session begins.

use danube_core::session::{SentSignal, SignalLedger};
use danube_core::task::KeyHash;
use danube_wire::session::signal_hash;
use danube_wire::task_log::{StoredStep, kind, tag};
use danube_wire::unary::Message;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of names in a finished task's list of the signals that it did not take.
const UNTAKEN_NAMES_MAX: usize = 20;

/// What a finished task's step log says about its signals and its successor, without the entries'
/// values.
#[derive(Default)]
pub(crate) struct LogSummary {
    pub(crate) signals: SignalLedger,
    /// The step log positions of the entries that defer or withdraw tasks, or declare the task's
    /// successor.
    pub(crate) for_successor: BTreeSet<u32>,
    pub(crate) bytes: usize,
}

impl LogSummary {
    pub(crate) fn add(&mut self, position: u32, step: StoredStep) {
        self.bytes += step.encoded_len();
        let entry = &step.entry;
        if step.defers() || step.is_successor || !entry.withdraws.is_empty() {
            self.for_successor.insert(position);
        }
        match (entry.kind.as_str(), entry.tag.as_str()) {
            (kind::SIGNAL, tag::ORIGIN) => self.signals.inherit(step.recent_signals),
            (kind::SIGNAL, "") => self.signals.add(SentSignal {
                position,
                name: entry.name.clone(),
                id: signal_hash(entry),
                can_start: step.start.is_some(),
            }),
            (kind::STEP, tag::WAIT) => {
                let value: Value = serde_json::from_slice(&entry.value).unwrap_or_default();
                if let Some((name, number)) = value["signal"].as_str().zip(value["number"].as_u64())
                {
                    self.signals.take(&entry.name, name, number as usize);
                }
            }
            (kind::STEP, tag::UNWAIT) => self.signals.give_back(&entry.name),
            _ => {}
        }
    }
}

/// The next task of a session: its message, and the initial entries of its step log after the
/// `origin` entry.
pub(crate) struct NextTask {
    pub(crate) message: danube_wire::proto::stream::Message,
    pub(crate) log: Vec<StoredStep>,
}

impl NextTask {
    /// Builds a session's next task from the step log `entries` that the finished task passes on.
    /// Without a declared successor, it takes the task message that the first signal carries. That
    /// message is removed, so that the signal starts only one task.
    pub(crate) fn of(entries: Vec<StoredStep>) -> Option<NextTask> {
        let (mut signals, mut others): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|step| step.entry.kind == kind::SIGNAL);
        let Some(successor) = others.iter().rposition(|step| step.is_successor) else {
            let message = signals.first_mut()?.start.take()?;
            return Some(NextTask { message: Message::decode(message).ok()?, log: signals });
        };
        let StoredStep { mut messages, detached, .. } = others.remove(successor);
        // Keep only the last of identical deferred tasks, so that they do not pile up if every task
        // of a session defers the same one.
        let mut by_digest: BTreeMap<KeyHash, StoredStep> = BTreeMap::new();
        for step in detached.into_iter().chain(others) {
            step.withdrawn().for_each(|digest| drop(by_digest.remove(&digest)));
            if let Some(terms) = step.deferral() {
                by_digest.insert(terms.digest, step);
            }
        }
        let deferrals = (0..).zip(by_digest.into_values());
        let log = deferrals.map(|(index, step)| step.inherited_at(index)).chain(signals).collect();
        Some(NextTask { message: Message::decode(messages.pop()?).ok()?, log })
    }
}

/// Counts signals by name, for `Task.untaken_signals`. Names beyond the limit are counted under the
/// empty name.
pub(crate) fn count_by_name(signals: &[&SentSignal]) -> BTreeMap<String, u32> {
    let mut counts = BTreeMap::new();
    for SentSignal { name, .. } in signals {
        let is_listed = counts.len() < UNTAKEN_NAMES_MAX || counts.contains_key(name);
        *counts.entry(if is_listed { name.clone() } else { String::new() }).or_default() += 1;
    }
    counts
}
