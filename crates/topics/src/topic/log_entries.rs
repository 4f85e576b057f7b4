//! Stateless validation of the steps, output and signals that clients send.

use super::settlement::ClientDisposition;
use danube_core::Fault;
use danube_core::delivery::task_log::{
    ENTRY_BYTES_MAX, ENTRY_NAME_LEN_MAX, ENTRY_TAG_LEN_MAX, EndSet, FINGERPRINT_LEN_MAX,
    LogRefusal, OUTPUT_RECORD_BYTES_MAX, RefusalKind, SPAWN_CHILDREN_MAX,
};
use danube_core::task::LARGE_VALUE_LEN_MAX;
use danube_core::task::attribute::{DEDUP_KEY, EXPIRES_AT};
use danube_core::text::truncate;
use danube_wire::proto::stream::{Output, Spawn, Step};
use danube_wire::proto::task::StepEntry;
use danube_wire::task_log::{StoredStep, kind};
use danube_wire::unary::Message;
use std::collections::BTreeMap;

/// Builds the settlement with which the principal `by` records a step. If the step spawns tasks,
/// the caller must have authorized that and checked their messages.
pub fn record(step: Step, by: &str) -> ClientDisposition {
    let Step {
        index,
        name,
        value,
        content_type,
        is_failure,
        tag,
        ran_ms,
        spawn,
        fingerprint,
        is_workflow,
        is_inserted,
        allow_large,
        withdraws,
    } = step;
    let kind = kind::STEP.to_owned();
    let mut stored = StoredStep::of(StepEntry {
        kind,
        index,
        name,
        value,
        content_type,
        is_failure,
        tag,
        ran_ms,
        fingerprint,
        is_workflow,
        is_inserted,
        withdraws,
        ..StepEntry::default()
    });
    if let Some(spawn) = spawn {
        if let Err(fault) = check_spawn(&spawn, is_workflow) {
            let refusal = LogRefusal::new(RefusalKind::Invalid, fault.message);
            return ClientDisposition::Refuse(Box::new(of_step(&stored.entry.name, refusal)));
        }
        stored.is_successor = spawn.is_successor;
        if spawn.on.is_empty() && !spawn.is_successor {
            kind::SPAWN.clone_into(&mut stored.entry.kind);
        }
        for end in spawn.on {
            if !stored.entry.on.contains(&end) {
                stored.entry.on.push(end);
            }
        }
        stored.entry.topic = spawn.topic;
        stored.entry.count = spawn.messages.len() as u32;
        stored.entry.principal = by.to_owned();
        stored.messages = spawn.messages.iter().map(|child| child.encode_to_vec().into()).collect();
    }
    match check(&stored, allow_large || is_workflow) {
        Ok(()) => ClientDisposition::Record(Box::new(stored)),
        Err(refusal) => ClientDisposition::Refuse(Box::new(of_step(&stored.entry.name, refusal))),
    }
}

/// Builds the disposition that appends a record to a task's output. The caller must have checked
/// that the chunks are JSON.
pub fn emit(output: Output) -> ClientDisposition {
    let bytes: usize = output.chunks.iter().map(String::len).sum();
    if let Err(refusal) = check_len("the part's name", &output.part, ENTRY_NAME_LEN_MAX) {
        return ClientDisposition::Refuse(Box::new(refusal));
    }
    if bytes > OUTPUT_RECORD_BYTES_MAX {
        let message = format!(
            "the chunks have {bytes} bytes, and at most {OUTPUT_RECORD_BYTES_MAX} are allowed in \
             one record; split them"
        );
        return refuse(RefusalKind::OutputTooLarge, message);
    }
    ClientDisposition::Emit(Box::new(output))
}

/// Builds the settlement that stands in for a refused step or output entry. It keeps the request's
/// other settlements, such as an ack, from affecting the same task.
pub fn refuse(kind: RefusalKind, message: String) -> ClientDisposition {
    ClientDisposition::Refuse(Box::new(LogRefusal::new(kind, message)))
}

/// Prefixes the message of a refusal with the name of the refused step.
pub(super) fn of_step(name: &str, refusal: LogRefusal) -> LogRefusal {
    let name = truncate(name, ENTRY_NAME_LEN_MAX);
    LogRefusal::new(refusal.kind, format!("step {name:?}: {}", refusal.message))
}

/// Returns a signal as it is stored.
///
/// # Errors
/// `Invalid` if it breaks a limit.
pub(super) fn signal(entry: StepEntry, allow_large: bool) -> Result<StoredStep, Fault> {
    let stored = StoredStep::of(StepEntry { kind: kind::SIGNAL.to_owned(), ..entry });
    check(&stored, allow_large)
        .map_err(|refusal| Fault::invalid(format!("the signal is refused: {}", refusal.message)))?;
    Ok(stored)
}

fn check_spawn(spawn: &Spawn, is_workflow: bool) -> Result<(), Fault> {
    EndSet::parse(&spawn.on)?;
    if spawn.is_successor {
        return match &spawn.messages[..] {
            [one] if spawn.on.is_empty() && !one.attributes.contains_key(DEDUP_KEY) => Ok(()),
            _ => Err(Fault::invalid("a successor is one message, without `on` and a dedup key")),
        };
    }
    let expires = spawn.messages.iter().any(|task| task.attributes.contains_key(EXPIRES_AT));
    if expires && !spawn.on.is_empty() {
        return Err(Fault::invalid(format!(
            "a deferred task could expire before its parent ends; remove `{EXPIRES_AT}`"
        )));
    }
    // Children of a task that is not a workflow may share a deduplication key. Only one of them
    // runs, and the others get its outcome.
    if !is_workflow && spawn.on.is_empty() {
        return Ok(());
    }
    let mut numbers = BTreeMap::new();
    for (number, child) in spawn.messages.iter().enumerate() {
        if let Some(key) = child.attributes.get(DEDUP_KEY)
            && let Some(first) = numbers.insert(key, number)
        {
            return Err(Fault::invalid(format!(
                "children {first} and {number} have the same dedup key, so only one of them would \
                 run; give each its own key, or none"
            )));
        }
    }
    Ok(())
}

fn check(step: &StoredStep, allow_large: bool) -> Result<(), LogRefusal> {
    let StoredStep { entry, messages, .. } = step;
    let invalid = |message: String| Err(LogRefusal::new(RefusalKind::Invalid, message));
    if entry.name.is_empty() {
        return invalid("its name is empty".to_owned());
    }
    check_len("its name", &entry.name, ENTRY_NAME_LEN_MAX)?;
    check_len("its id", &entry.id, ENTRY_NAME_LEN_MAX)?;
    check_len("its content type", &entry.content_type, ENTRY_NAME_LEN_MAX)?;
    check_len("its tag", &entry.tag, ENTRY_TAG_LEN_MAX)?;
    check_len("its fingerprint", &entry.fingerprint, FINGERPRINT_LEN_MAX)?;
    for name in &entry.withdraws {
        check_len("a name that it withdraws", name, ENTRY_NAME_LEN_MAX)?;
    }
    if !entry.withdraws.is_empty() && (entry.kind == kind::SPAWN || !messages.is_empty()) {
        return invalid("it has both `spawn` and `withdraws`".to_owned());
    }
    if entry.kind == kind::SPAWN || !entry.on.is_empty() {
        if !entry.value.is_empty() {
            return invalid("it has both a value and children".to_owned());
        }
        if !(1..=SPAWN_CHILDREN_MAX).contains(&messages.len()) {
            let count = messages.len();
            return invalid(format!("it has {count} children; give 1 to {SPAWN_CHILDREN_MAX}"));
        }
    }
    let bytes = entry.value.len()
        + messages.iter().map(|message| message.len()).sum::<usize>()
        + entry.withdraws.iter().map(String::len).sum::<usize>();
    let is_value = messages.is_empty();
    let is_large = step.is_successor || (is_value && allow_large);
    let bytes_max = if is_large { LARGE_VALUE_LEN_MAX } else { ENTRY_BYTES_MAX };
    if bytes > bytes_max {
        let would_fit = is_value && bytes <= LARGE_VALUE_LEN_MAX;
        let option = if would_fit { ", or set `allow_large`" } else { "" };
        let message = format!(
            "it has {bytes} bytes, and at most {bytes_max} are allowed; store the data \
             elsewhere and pass a reference{option}"
        );
        return Err(LogRefusal::new(RefusalKind::StepTooLarge, message));
    }
    Ok(())
}

fn check_len(what: &str, text: &str, len_max: usize) -> Result<(), LogRefusal> {
    if text.len() <= len_max {
        return Ok(());
    }
    let message = format!("{what} has {} bytes, and at most {len_max} are allowed", text.len());
    Err(LogRefusal::new(RefusalKind::Invalid, message))
}
