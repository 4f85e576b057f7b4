//! Builds the initial step log of a retry from the step log of the failed task.
//!
//! Invariant: the handler's entries keep their indexes in the step log, because child outcomes and
//! pending spawns refer to them.

use super::cut::Cut;
use super::entries::{Cause, calls, fan_out, has_own_index, is_workflow};
use super::is_watched_again;
use super::signals::{UsedSignals, forgotten_from_start};
use super::strict::{marks_used_key, strict_steps};
use danube_core::Offset;
use danube_core::delivery::task_log::LogHead;
use danube_wire::proto::task::StepEntry;
use danube_wire::task_log::{RetryWait, StoredStep, kind, tag};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

const JSON: &str = "application/json";
/// The name of the `again` entry in which a worker lists the changes that an acceptance covers.
const ACCEPTED_CHANGES: &str = "accepted changes";
/// The name of the `again` entry in which a worker records what a strict step did to its inputs.
const CHANGED_INPUTS: &str = "changed inputs";

/// The content of an `again` entry that replaces an entry of the failed task.
struct Marker {
    value: Vec<u8>,
    fingerprint: String,
}

/// The `again` entries of a retry.
#[derive(Default)]
struct Markers {
    by_index: BTreeMap<u32, Marker>,
    /// The entries for strict steps that the retry need not reach. They follow all kept entries.
    used_keys: Vec<StepEntry>,
}

impl Cut {
    /// Turns the failed task's step `log`, which ends at `head`, into that of its retry `task`. The
    /// log's length changes if any entry does, which is how the engine tells an edited log from a
    /// plain copy.
    pub(crate) fn apply(
        &self,
        log: &mut Vec<StoredStep>,
        head: LogHead,
        task: Offset,
        wait: RetryWait,
    ) {
        let is_workflow = is_workflow(log);
        let joins = FailedJoins::of(log, self);
        let Markers { by_index, used_keys } = self.markers(log);
        let keys = [used_keys, self.keys(log, head, task)].concat();
        let mut remains = self.remains(log, by_index);
        if let Some(later) = &self.later {
            later.remove_repeats(log);
        }
        if self.from_start {
            let mut is_forgotten = forgotten_from_start(log, self).into_iter();
            log.retain(|_| is_forgotten.next() == Some(false));
        } else {
            UsedSignals::of(log, self).remove_from(log);
        }
        let is_kept = |entry: &StepEntry| match tag::of(entry) {
            tag::FAILED | tag::KEY | tag::VOID | tag::AGAIN => false,
            tag::PATCH if is_workflow => true,
            _ => !self.from_start && !self.drops(entry),
        };
        let last = log.iter().rfind(|step| has_own_index(&step.entry) && is_kept(&step.entry));
        let last = last.map(|step| step.entry.index).max(remains.keys().next_back().copied());
        let next_index = last.map_or(0, |index| index + 1);
        let mut has_written = !keys.is_empty();
        let mut recorded = 0;
        log.retain_mut(|step| match step.entry.kind.as_str() {
            kind::SIGNAL => true,
            kind::OUTCOME => {
                let is_final = !is_watched_again(step) || joins.tolerates(&step.entry, recorded);
                is_kept(&step.entry) && is_final
            }
            kind::SPAWNED => {
                if joins.waits_for(&step.entry) {
                    step.set_retry_wait(wait);
                } else {
                    step.clear_retry_wait();
                }
                is_kept(&step.entry)
            }
            _ => {
                let StepEntry { index, at, .. } = step.entry;
                recorded = index + 1;
                if index < next_index && !is_kept(&step.entry) {
                    let void =
                        || StoredStep::of(StepEntry { index, at, ..broker_entry(tag::VOID) });
                    *step = remains.remove(&index).unwrap_or_else(void);
                    has_written = true;
                }
                index < next_index
            }
        });
        let needs_padding = has_written && log.len() + keys.len() == head.len as usize;
        let padding = needs_padding.then(|| broker_entry(tag::VOID));
        for (index, entry) in (next_index..).zip(keys.into_iter().chain(padding)) {
            log.push(StoredStep::of(StepEntry { index, at: wait.from.0, ..entry }));
        }
        // Keep the step log marked as a workflow's, in case the retry fails before it has recorded
        // a step.
        if let Some(last) = log.iter_mut().rfind(|step| has_own_index(&step.entry))
            && last.messages.is_empty()
        {
            last.entry.is_workflow |= is_workflow;
        }
    }

    /// Returns the step log entries that replace dropped ones, by index: `again` markers for what
    /// must run again, and deferred tasks that have not run. Those are kept because the retry may
    /// end before it defers them again.
    fn remains(
        &self,
        log: &[StoredStep],
        mut markers: BTreeMap<u32, Marker>,
    ) -> BTreeMap<u32, StoredStep> {
        let mut remains = BTreeMap::new();
        for step in log.iter().filter(|step| has_own_index(&step.entry)) {
            let old = &step.entry;
            let is_cut = self.drops(old) || tag::is_from_retry(old);
            let is_armed = step.defers() && !self.has_run(old) && !self.is_withdrawn(old);
            let is_owed = (is_cut && is_armed) || self.is_inherited(step, log);
            let marker = markers.remove(&old.index);
            if marker.is_none() && !is_owed {
                continue;
            }
            let mut entry = StepEntry {
                index: old.index,
                at: old.at,
                name: old.name.clone(),
                fingerprint: old.fingerprint.clone(),
                is_workflow: old.is_workflow,
                is_inserted: old.is_inserted,
                ..broker_entry(tag::VOID)
            };
            if let Some(Marker { value, fingerprint }) = marker {
                tag::AGAIN.clone_into(&mut entry.tag);
                JSON.clone_into(&mut entry.content_type);
                entry.value = value;
                entry.fingerprint = fingerprint;
                entry.is_workflow = true;
            }
            let remaining = if is_owed {
                let StepEntry { topic, count, on, principal, .. } = old.clone();
                StoredStep {
                    entry: StepEntry { topic, count, on, principal, ..entry },
                    ..step.clone()
                }
            } else {
                StoredStep::of(entry)
            };
            remains.insert(old.index, remaining);
        }
        remains
    }

    /// Returns the `again` entries that mark the steps which a workflow's retry runs again. Such a
    /// step may already have had its effect, so the task must be put on hold if changed code no
    /// longer reaches it.
    fn markers(&self, log: &[StoredStep]) -> Markers {
        const MARKED: [&str; 5] = [tag::STEP, kind::SPAWN, tag::WAIT, tag::SLEEP, tag::DEFER];
        if !is_workflow(log) {
            return Markers::default();
        }
        let dropped = || calls(log).filter(|(_, entry)| self.drops(entry));
        // Do not require the retry to repeat the steps that handled the failure, because it never
        // reaches them if it succeeds.
        let last = match Cause::of(log) {
            Some(cause) => cause.is_continued.then_some(cause.index),
            None => dropped().rfind(|(_, entry)| entry.is_failure).map(|(_, entry)| entry.index),
        };
        let is_reached =
            |entry: &StepEntry| !self.from_start && last.is_none_or(|last| entry.index <= last);
        let mut marked = BTreeMap::new();
        for (call, entry) in dropped() {
            if MARKED.contains(&call.tag) && is_reached(entry) {
                let value = json!({"tag": call.tag}).to_string().into_bytes();
                marked.insert((&entry.name, value), entry);
            }
        }
        // A call can have several `again` entries, which mark it to be rerun, because a worker also
        // writes them at shutdown. Keep the first.
        for entry in log.iter().rev().map(|step| &step.entry) {
            // Acceptances and results stay, and would be unsafe without these entries.
            let is_guard = [ACCEPTED_CHANGES, CHANGED_INPUTS].contains(&entry.name.as_str());
            let is_kept = is_reached(entry) || (is_guard && !self.from_start);
            if tag::of(entry) == tag::AGAIN && is_kept && !marks_used_key(entry) {
                marked.insert((&entry.name, entry.value.clone()), entry);
            }
        }
        let mut markers = Markers::default();
        for ((_, value), entry) in marked {
            let fingerprint = entry.fingerprint.clone();
            markers.by_index.insert(entry.index, Marker { value, fingerprint });
        }
        self.mark_strict_steps(log, is_reached, &mut markers);
        markers
    }

    /// Adds one entry for each strict step that keeps its key: a start if the retry must reach the
    /// step, and otherwise a used key.
    fn mark_strict_steps(
        &self,
        log: &[StoredStep],
        is_reached: impl Fn(&StepEntry) -> bool,
        markers: &mut Markers,
    ) {
        let kept = calls(log).filter(|(_, entry)| entry.tag == tag::STEP && !self.drops(entry));
        let with_result: BTreeSet<&str> = kept.map(|(call, _)| call.name).collect();
        for (name, step) in strict_steps(log) {
            if self.new_keys.contains(name) {
                continue;
            }
            let fingerprint = step.fingerprint();
            match step.first_start.filter(|start| is_reached(start) || with_result.contains(name)) {
                Some(start) => {
                    let value = start.value.clone();
                    markers.by_index.insert(start.index, Marker { value, fingerprint });
                }
                None => markers.used_keys.push(StepEntry {
                    name: name.to_owned(),
                    fingerprint,
                    value: step.used_key(),
                    content_type: JSON.to_owned(),
                    is_workflow: true,
                    ..broker_entry(tag::AGAIN)
                }),
            }
        }
    }

    /// Returns the step log entries that give steps new idempotency keys, from this retry and
    /// earlier ones.
    fn keys(&self, log: &[StoredStep], head: LogHead, task: Offset) -> Vec<StepEntry> {
        let earlier = log.iter().map(|step| &step.entry).filter(|entry| tag::of(entry) == tag::KEY);
        let mut keys: BTreeMap<&str, StepEntry> =
            earlier.map(|entry| (entry.name.as_str(), entry.clone())).collect();
        // Salt the new idempotency keys with the end of the failed step log, which differs for each
        // failure. A retry that is published twice gets the same keys, unless the operator has
        // asked to repeat it.
        let salt = if self.is_repeat { format!("{head}@{task}") } else { head.to_string() };
        let value = json!({"salt": salt}).to_string();
        for name in &self.new_keys {
            let key = StepEntry {
                name: name.clone(),
                value: value.clone().into_bytes(),
                content_type: JSON.to_owned(),
                ..broker_entry(tag::KEY)
            };
            keys.insert(name, key);
        }
        keys.into_values().collect()
    }
}

fn broker_entry(tag: &str) -> StepEntry {
    StepEntry { kind: kind::STEP.to_owned(), tag: tag.to_owned(), ..StepEntry::default() }
}

/// The `join` calls in which a parent task has seen a child fail. Each is identified by the name
/// under which its first failed child was spawned.
#[derive(Default)]
struct FailedJoins {
    kept: BTreeSet<String>,
    dropped: BTreeSet<String>,
    /// The highest step log index among the handler's operations that the retry keeps.
    last_kept: u32,
    is_workflow: bool,
    /// The name of the spawn whose failed child has ended the workflow, if the retry repeats the
    /// join on that spawn.
    fatal: Option<String>,
}

impl FailedJoins {
    fn of(log: &[StoredStep], cut: &Cut) -> FailedJoins {
        let mut joins = FailedJoins { is_workflow: is_workflow(log), ..FailedJoins::default() };
        for (call, entry) in calls(log) {
            if !cut.drops(entry) {
                joins.last_kept = entry.index;
            }
            if call.tag == tag::JOIN && entry.is_failure {
                let names = if cut.drops(entry) { &mut joins.dropped } else { &mut joins.kept };
                names.insert(call.name.to_owned());
            }
        }
        joins.fatal = Cause::of(log)
            .filter(|cause| cause.call.tag == tag::JOIN && cut.dropped.contains(&cause.index))
            .map(|cause| cause.call.name.to_owned());
        joins
    }

    /// Returns whether a retry must keep a child's failed `outcome`, because the code that it
    /// replays may have seen the failure. `recorded` is the number of step log entries that workers
    /// wrote before that outcome.
    fn tolerates(&self, outcome: &StepEntry, recorded: u32) -> bool {
        for name in [outcome.name.as_str(), fan_out(&outcome.name)] {
            if self.kept.contains(name) || self.dropped.contains(name) {
                return self.kept.contains(name);
            }
        }
        !self.kept.is_empty() && recorded <= self.last_kept
    }

    /// Returns whether the retry waits for an operator to retry the dead children of a spawn.
    fn waits_for(&self, spawned: &StepEntry) -> bool {
        let name = &spawned.name;
        let has_own_join = self.kept.contains(name) || self.dropped.contains(name);
        !self.is_workflow || self.fatal.as_ref().is_some_and(|fatal| fatal == name || !has_own_join)
    }
}
