//! Tells an operator what a retry does.

use super::cut::{Cut, labels, listed};
use super::entries::{Call, Cause, calls, fan_out, is_workflow, withdrawn_indexes};
use super::signals::{missing_names, repeated_names};
use danube_core::task::attribute::DEDUP_KEY;
use danube_wire::proto::stream::Message;
use danube_wire::proto::task::RetryPlan;
use danube_wire::task_log::{StoredStep, kind, tag};
use danube_wire::unary::Message as _;
use std::collections::BTreeSet;

/// Maximum number of names in each list of a retry's report.
const REPORTED_STEPS_MAX: usize = 50;

impl Cut {
    /// Describes the retry to its operator.
    pub(crate) fn report(&self, log: &[StoredStep]) -> RetryPlan {
        let kept = || calls(log).filter(|(_, entry)| !self.drops(entry));
        let ended: BTreeSet<Call<'_>> =
            kept().filter(|(_, entry)| entry.tag != tag::TRY).map(|(call, _)| call).collect();
        let repeated =
            calls(log).filter(|(call, entry)| self.drops(entry) || !ended.contains(call));
        let repeated = labels(repeated.map(|(call, _)| call));
        let failures = kept().filter(|(_, entry)| entry.is_failure).map(|(call, _)| call.label());
        let deferred =
            kept().filter(|(_, entry)| self.has_run(entry)).map(|(call, _)| call.name.to_owned());
        let inherited =
            log.iter().filter(|step| self.is_inherited(step, log) && self.has_run(&step.entry));
        let deferred = inherited.map(|step| step.entry.name.clone()).chain(deferred);
        RetryPlan {
            warnings: self.warnings(log),
            repeated_count: repeated.len() as u32,
            repeated: repeated.into_iter().take(REPORTED_STEPS_MAX).collect(),
            kept_failures: failures.take(REPORTED_STEPS_MAX).collect(),
            deferred_again: deferred.take(REPORTED_STEPS_MAX).collect(),
        }
    }

    fn warnings(&self, log: &[StoredStep]) -> Vec<String> {
        let mut warnings = Vec::new();
        let mut warn = |names: Vec<String>, text: &str| {
            if !names.is_empty() {
                warnings.push(format!("{text}: {}", listed(&names)));
            }
        };
        if self.may_repeat_undone_steps(log) {
            let repeated = calls(log).filter(|(_, entry)| self.drops(entry)).map(|(call, _)| call);
            let unchanged =
                repeated.filter(|call| call.has_key() && !self.new_keys.contains(call.name));
            let mut text = "keeps its key, so its provider may ignore the repeat".to_owned();
            if log.iter().any(|step| self.has_run(&step.entry)) {
                text += ", whereas a deferred task would undo it again under a new key";
            }
            warn(labels(unchanged), &text);
        }
        warn(
            self.spawns_with_old_keys(log),
            "its children run again with their old keys, so a provider ignores each step that a \
             child has undone; --new-key renews the keys of all children of a spawn",
        );
        warn(missing_names(log, self), "needs its signal again");
        warn(repeated_names(log, self), "takes the same signals again");
        let deduplicated =
            log.iter().filter(|step| self.has_run(&step.entry) && has_dedup_key(step));
        warn(
            deduplicated.map(|step| step.entry.name.clone()).collect(),
            "has a dedup key, and does not run again within that key's window",
        );
        warn(
            self.armed_again(log),
            "was withdrawn, and is armed until the retry withdraws it again",
        );
        warnings.extend(self.later.iter().flat_map(|later| later.warnings(log)));
        if self.from_start && is_workflow(log) {
            warnings.push(
                "--from-start holds no changed code except strict steps, so a renamed step has its \
                 effect again, and so does an agent's tool call, which gets another name and key"
                    .to_owned(),
            );
        }
        if self.is_repeat && is_workflow(log) {
            warnings.push("this copy lacks the steps and new keys of earlier retries".to_owned());
        }
        warnings
    }

    /// Returns the names of the deferred tasks that the retry keeps without their withdrawal.
    fn armed_again(&self, log: &[StoredStep]) -> Vec<String> {
        let kept = log.iter().filter(|step| match Call::of(&step.entry) {
            Some(_) => !self.drops(&step.entry),
            None => self.is_inherited(step, log),
        });
        let still_withdrawn = withdrawn_indexes(kept.clone());
        let entries = kept.map(|step| &step.entry);
        entries
            .filter(|entry| self.is_withdrawn(entry) && !still_withdrawn.contains(&entry.index))
            .map(|entry| entry.name.clone())
            .collect()
    }

    fn may_repeat_undone_steps(&self, log: &[StoredStep]) -> bool {
        !self.new_keys.is_empty()
            || Cause::of(log).is_some_and(|cause| cause.is_continued)
            || log.iter().any(|step| self.has_run(&step.entry))
    }

    /// Returns the spawns that the retry repeats with their children's old idempotency keys. That
    /// includes spawns whose children succeeded, because a child may have undone its work without
    /// the parent knowing.
    fn spawns_with_old_keys(&self, log: &[StoredStep]) -> Vec<String> {
        let spawns = calls(log).filter(|(_, entry)| entry.kind == kind::SPAWN && entry.is_workflow);
        let unchanged =
            spawns.filter(|(call, entry)| self.drops(entry) && !self.new_keys.contains(call.name));
        labels(unchanged.map(|(call, _)| Call { name: fan_out(call.name), ..call }))
    }
}

fn has_dedup_key(step: &StoredStep) -> bool {
    let mut tasks = step.messages.iter().cloned().flat_map(Message::decode);
    tasks.any(|task| task.attributes.contains_key(DEDUP_KEY))
}
