//! Decides which step log entries a retry drops, so that their calls run again, or why the retry is
//! refused.

use super::entries::{
    Call, Cause, calls, fan_out, has_own_index, is_workflow, runs_on_failure, withdrawn_indexes,
};
use super::strict::strict_steps;
use super::taken_name::LaterTask;
use danube_core::Fault;
use danube_core::text::shell_word;
use danube_wire::proto::task::StepEntry;
use danube_wire::record::Record;
use danube_wire::record::header::{NEEDS_STEPS, ORIGINAL_DEFERRED};
use danube_wire::retry_options::RetryOptions;
use danube_wire::task_log::{StoredStep, kind, tag};
use std::collections::BTreeSet;

/// Maximum number of step names in the error message of a refused retry.
const NAMES_IN_ADVICE: usize = 10;
/// The `--from-step` value that keeps all recorded steps, unless a step has this name.
const HANDLER: &str = "handler";

/// What has become of the task that is retried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    DeadLettered,
    /// The failed task is blocked instead of dead-lettered. It has not ended, so the tasks that it
    /// deferred until its end have not run.
    Blocked,
}

/// What a retry changes in a step log: the entries that it drops, and the steps that get new
/// idempotency keys.
#[derive(Debug)]
pub(crate) struct Cut {
    /// The indexes of the step log entries that the retry drops, so that their steps, waits or
    /// spawns run again.
    pub(super) dropped: BTreeSet<u32>,
    pub(super) new_keys: BTreeSet<String>,
    pub(super) from_start: bool,
    pub(super) is_repeat: bool,
    pub(super) is_in_session: bool,
    /// The task from which the retry takes its name back.
    pub(super) later: Option<LaterTask>,
    /// The indexes of the entries whose deferred tasks the failed task has withdrawn.
    withdrawn: BTreeSet<u32>,
    ending: Ending,
}

impl Cut {
    /// Decides what the retry `message` drops, given the step log of its dead task if that is still
    /// kept.
    pub(crate) fn of_retry(
        log: Option<&[StoredStep]>,
        message: &Record,
        options: &RetryOptions,
    ) -> Result<Cut, Fault> {
        let has_deferred = message.attribute(ORIGINAL_DEFERRED).is_some();
        let Some(log) = log else {
            let is_guarded = has_deferred || message.attribute(NEEDS_STEPS).is_some();
            return Cut::without_log(options, is_guarded);
        };
        let cut = Cut::decide(log, options, Ending::DeadLettered)?;
        // The retry's message says whether the failure started a deferred task. The step log cannot
        // tell: a deferred task still runs if a seek or an earlier retry has removed its entry.
        if has_deferred && !options.from_start && options.from_step.is_none() {
            let failure = Cause::of(log).map(|cause| cause.call);
            return Err(may_be_undone("its failure has started a deferred task", failure));
        }
        Ok(cut.in_session(message.is_in_session()))
    }

    /// Sets whether the task belongs to a session, that is, it has a task name or continues an
    /// earlier task.
    pub(crate) fn in_session(self, is_in_session: bool) -> Cut {
        Cut { is_in_session, ..self }
    }

    /// Sets the task from which the retry takes its name back, if there is one.
    pub(crate) fn after(self, later: Option<LaterTask>) -> Cut {
        Cut { later, ..self }
    }

    /// Decides which entries a retry drops, from the step log and the options, without the task's
    /// message.
    ///
    /// # Errors
    /// `Precondition`, with advice, if the retry needs other options.
    pub(crate) fn decide(
        log: &[StoredStep],
        options: &RetryOptions,
        ending: Ending,
    ) -> Result<Cut, Fault> {
        let dropped = if options.from_start {
            indexes(log, |_, _| true)
        } else if let Some(name) = &options.from_step {
            from_step(log, name)?
        } else {
            from_failure(log, ending)?
        };
        let mut cut = Cut {
            dropped,
            new_keys: BTreeSet::new(),
            from_start: options.from_start,
            is_repeat: options.is_repeat,
            is_in_session: false,
            later: None,
            withdrawn: withdrawn_indexes(log.iter()),
            ending,
        };
        for name in &options.new_keys {
            cut.add_key(log, name)?;
        }
        Ok(cut)
    }

    /// Plans the retry of a task whose step log is no longer kept. The step names given with
    /// `--new-key` cannot be checked.
    ///
    /// # Errors
    /// `Precondition` if the task would start over although the operator has not asked for that.
    pub(crate) fn without_log(options: &RetryOptions, is_guarded: bool) -> Result<Cut, Fault> {
        if !options.from_start && (is_guarded || options.names_steps()) {
            return Err(Fault::precondition(
                "its recorded steps have expired, were lost or are in another queue, so all steps \
                 would run again; if that is safe, retry it with --from-start, and with --new-key \
                 NAME for each step or spawn that was undone",
            ));
        }
        let new_keys = options.new_keys.iter().cloned().collect();
        Ok(Cut {
            dropped: BTreeSet::new(),
            new_keys,
            from_start: true,
            is_repeat: options.is_repeat,
            is_in_session: false,
            later: None,
            withdrawn: BTreeSet::new(),
            ending: Ending::DeadLettered,
        })
    }

    fn add_key(&mut self, log: &[StoredStep], name: &str) -> Result<(), Fault> {
        let is_named = |entry: &StepEntry| {
            entry.name == name || (entry.kind == kind::SPAWN && fan_out(&entry.name) == name)
        };
        let named = calls(log).filter(|(call, entry)| call.has_key() && is_named(entry));
        let entries: Vec<&StepEntry> = named.map(|(_, entry)| entry).collect();
        let has_key =
            log.iter().any(|step| tag::of(&step.entry) == tag::KEY && step.entry.name == name);
        if entries.is_empty() && !has_key && !strict_steps(log).contains_key(name) {
            let known = calls(log).map(|(call, _)| call).filter(|call| call.has_key());
            return Err(unknown_step("--new-key", name, known));
        }
        if entries.iter().any(|entry| entry.tag != tag::TRY && !self.drops(entry)) {
            return Err(Fault::precondition(format!(
                "`{name}` would not run again, so it cannot get a new key; use --from-step {}",
                shell_word(name)
            )));
        }
        self.new_keys.insert(name.to_owned());
        self.new_keys.extend(entries.into_iter().map(|entry| entry.name.clone()));
        Ok(())
    }

    /// Returns whether the retry drops this step log entry, because the step, wait or spawn that it
    /// belongs to runs again.
    pub(super) fn drops(&self, entry: &StepEntry) -> bool {
        self.dropped.contains(&entry.index)
    }

    /// Returns whether the step log entry may hold a deferred task that an earlier task of the
    /// session has registered. The retry's handler would not register it again.
    pub(super) fn is_inherited(&self, step: &StoredStep, log: &[StoredStep]) -> bool {
        let has_origin = log.first().is_some_and(|first| first.entry.tag == tag::ORIGIN);
        self.is_in_session && has_origin && step.defers() && tag::of(&step.entry) == tag::VOID
    }

    /// Returns whether the tasks that this step log entry defers were published when their parent
    /// was dead-lettered.
    pub(super) fn has_run(&self, entry: &StepEntry) -> bool {
        self.ending == Ending::DeadLettered && runs_on_failure(entry) && !self.is_withdrawn(entry)
    }

    pub(super) fn is_withdrawn(&self, entry: &StepEntry) -> bool {
        self.withdrawn.contains(&entry.index)
    }
}

fn indexes(log: &[StoredStep], selects: impl Fn(Call<'_>, &StepEntry) -> bool) -> BTreeSet<u32> {
    calls(log).filter(|(call, entry)| selects(*call, entry)).map(|(_, entry)| entry.index).collect()
}

/// Returns the indexes of the step log entries that `selects` accepts, and of the other entries of
/// the same steps or waits.
fn whole_calls(log: &[StoredStep], selects: impl Fn(&StepEntry) -> bool) -> BTreeSet<u32> {
    let selected: BTreeSet<Call<'_>> =
        calls(log).filter(|(_, entry)| selects(entry)).map(|(call, _)| call).collect();
    // Do not match a step's final entry by its name alone: a client that uses no worker library may
    // give several steps the same name.
    indexes(log, |call, entry| selects(entry) || (!ends_call(entry) && selected.contains(&call)))
}

fn ends_call(entry: &StepEntry) -> bool {
    ![tag::TRY, tag::TIMER, tag::BEGIN].contains(&tag::of(entry))
}

/// Returns the step log entries that a retry must drop, so that the call whose failure ended the
/// workflow runs again. Concurrent calls lose their failures too, but keep their results.
fn failures_from(log: &[StoredStep], cause: Cause<'_>) -> BTreeSet<u32> {
    whole_calls(log, |entry| entry.is_failure && entry.index >= cause.index)
}

fn from_failure(log: &[StoredStep], ending: Ending) -> Result<BTreeSet<u32>, Fault> {
    if !is_workflow(log) {
        let first = log.iter().find(|step| has_own_index(&step.entry) && step.entry.is_failure);
        check_no_deferred_task_ran(log, ending, first.and_then(|step| Call::of(&step.entry)))?;
        let end = first.map_or(u32::MAX, |step| step.entry.index);
        return Ok(indexes(log, |_, entry| entry.index >= end));
    }
    let cause = Cause::of(log);
    check_no_deferred_task_ran(log, ending, cause.map(|cause| cause.call))?;
    // If no failure is recorded as fatal, the handler has tolerated all of them or has not yet
    // reacted, so nothing is dropped.
    let Some(cause) = cause else { return Ok(BTreeSet::new()) };
    if cause.is_continued {
        let later = calls(log).filter(|(_, entry)| entry.index > cause.index);
        let later = listed(&labels(later.map(|(call, _)| call)));
        let why = format!("it recorded {later} after `{}` had failed", cause.call.label());
        return Err(may_be_undone(&why, Some(cause.call)));
    }
    Ok(failures_from(log, cause))
}

fn check_no_deferred_task_ran(
    log: &[StoredStep],
    ending: Ending,
    failure: Option<Call<'_>>,
) -> Result<(), Fault> {
    let withdrawn = withdrawn_indexes(log.iter());
    let deferred =
        calls(log).filter(|(_, entry)| runs_on_failure(entry) && !withdrawn.contains(&entry.index));
    let names: Vec<String> = deferred.map(|(call, _)| call.name.to_owned()).collect();
    if ending == Ending::Blocked || names.is_empty() {
        return Ok(());
    }
    let why = format!("its failure has started the deferred {}", listed(&names));
    Err(may_be_undone(&why, failure))
}

fn from_step(log: &[StoredStep], name: &str) -> Result<BTreeSet<u32>, Fault> {
    let all = || calls(log).map(|(call, _)| call);
    let found = all()
        .find(|call| call.label() == name)
        .or_else(|| all().find(|call| call.name == name || call.tagged() == name));
    let Some(found) = found else {
        if name == HANDLER {
            return Ok(BTreeSet::new());
        }
        return Err(unknown_step("--from-step", name, all()));
    };
    if let Some(cause) = Cause::of(log).filter(|cause| cause.call == found && !cause.is_continued) {
        return Ok(failures_from(log, cause));
    }
    // Keep the entries that were recorded before the step named by `--from-step` ended, because
    // they cannot depend on its result.
    let end = calls(log).find(|(call, entry)| *call == found && ends_call(entry));
    let end = end.or_else(|| calls(log).rfind(|(call, _)| *call == found));
    Ok(whole_calls(log, |entry| end.is_some_and(|(_, end)| entry.index >= end.index)))
}

fn may_be_undone(why: &str, failure: Option<Call<'_>>) -> Fault {
    let place = failure.map_or_else(|| HANDLER.to_owned(), Call::label);
    Fault::precondition(format!(
        "{why}, so earlier steps may have been undone; retry it with --from-step NAME or \
         --from-start, and with --new-key NAME for each step that was undone, each that undid \
         one, and each spawn whose children undid their steps; if none was, use --from-step {}",
        shell_word(&place)
    ))
}

fn unknown_step<'a>(flag: &str, name: &str, known: impl Iterator<Item = Call<'a>>) -> Fault {
    let known = listed(&labels(known));
    Fault::precondition(format!("it has no recorded step `{name}` for {flag}; it has {known}"))
}

/// Returns the display names of a handler's steps, waits and other `calls`, in order and without
/// repeats. A race is left out, because the calls that compete in it are listed.
pub(super) fn labels<'a>(calls: impl Iterator<Item = Call<'a>>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    calls.filter(|call| call.tag != tag::RACE && seen.insert(*call)).map(Call::label).collect()
}

pub(super) fn listed(names: &[String]) -> String {
    let shown = Vec::from_iter(names.iter().take(NAMES_IN_ADVICE).map(|name| format!("`{name}`")));
    match names.len() - shown.len() {
        0 if shown.is_empty() => "none".to_owned(),
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}
