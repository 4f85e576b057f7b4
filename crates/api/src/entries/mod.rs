//! Checks and charges the *entries* (steps and output) in a worker's settlement request, on both
//! protocols.
//!
//! Invariant: the topic is told of each step or output entry that is refused here. It then skips
//! everything else that the request asks for the same task.

mod spawn;

use crate::new_message::PUBLISHED_MAX;
use danube_broker_access::AccessControl;
use danube_broker_access::guard::StreamAuthorization;
use danube_broker_access::shares::{Account, Permit, Resource};
use danube_broker_node::CatalogClient;
use danube_broker_registry::Schemas;
use danube_broker_topics::Topics;
use danube_broker_topics::topic::{self, ClientDisposition};
use danube_core::delivery::task_log::RefusalKind;
use danube_core::{Fault, FaultKind};
use danube_wire::proto::stream::{Output, Step};
use danube_wire::task_log::kind;
use danube_wire::unary::Message as _;
use serde_json::value::RawValue;

/// What a worker appends to one of its task's logs.
pub(crate) enum Entry {
    Step(Step),
    Output(Output),
}

impl Entry {
    /// Returns how many messages the entry counts as under the publish quota.
    fn weight(&self) -> u64 {
        match self {
            Entry::Step(Step { spawn: Some(spawn), .. }) => {
                spawn.messages.len().clamp(1, PUBLISHED_MAX) as u64
            }
            Entry::Step(_) | Entry::Output(_) => 1,
        }
    }

    /// Returns whether this entry alone exceeds the worker's memory limit, `share`.
    fn is_too_large_for(&self, share: u64) -> bool {
        self.encoded_len() as u64 > share
    }

    /// Returns a permanent refusal if the entry alone exceeds its worker's whole `share` of memory.
    fn refusal_beyond(&self, share: u64) -> Option<ClientDisposition> {
        let len = self.is_too_large_for(share).then(|| self.encoded_len())?;
        let (kind, what) = match self {
            Entry::Step(step) => (RefusalKind::StepTooLarge, format!("step {:?}", step.name)),
            Entry::Output(_) => (RefusalKind::OutputTooLarge, "the output".to_owned()),
        };
        let message = format!(
            "{what} has {len} bytes, and the worker's whole share of {} is {share}; make it \
             smaller, or raise that setting",
            Resource::PublishBytes.setting()
        );
        Some(topic::refuse(kind, message))
    }

    fn encoded_len(&self) -> usize {
        match self {
            Entry::Step(step) => step.encoded_len(),
            Entry::Output(output) => output.encoded_len(),
        }
    }
}

/// What is needed to check a worker's step and output entries: the worker's authorization, and
/// handles to the broker's services.
pub(crate) struct EntryAdmission<'a> {
    pub catalog: &'a CatalogClient,
    pub topics: &'a Topics,
    pub access: &'a AccessControl,
    pub schemas: &'a Schemas,
    pub auth: &'a StreamAuthorization,
}

/// A request's step and output entries, checked and ready to be passed to their topic.
#[derive(Default)]
pub(crate) struct AdmittedEntries {
    /// For each step or output entry of the request, in order: the entry to store, or its refusal.
    pub dispositions: Vec<ClientDisposition>,
    /// The memory reserved for the entries. Keep it until the topic has responded.
    pub memory: Option<Permit>,
}

impl EntryAdmission<'_> {
    pub(crate) async fn admit(&self, entries: Vec<Entry>) -> AdmittedEntries {
        let account =
            self.access.shares().pool(Resource::PublishBytes).account(&self.auth.holder());
        let share = account.largest_share();
        let memory = match self.charge(&entries, &account, share) {
            Ok(memory) => Some(memory),
            Err(fault) => {
                let dispositions = vec![refusal(fault); entries.len()];
                return AdmittedEntries { dispositions, memory: None };
            }
        };
        let principal = self.auth.principal();
        let mut dispositions = Vec::with_capacity(entries.len());
        for entry in entries {
            if let Some(refused) = entry.refusal_beyond(share) {
                dispositions.push(refused);
                continue;
            }
            dispositions.push(match entry {
                Entry::Step(step) if step.spawn.is_some() => self.spawn(step, &principal).await,
                Entry::Step(step) => topic::record(step, &principal),
                Entry::Output(output) => with_json_lines(output).map_or_else(refusal, topic::emit),
            });
        }
        AdmittedEntries { dispositions, memory }
    }

    /// Charges the memory and quota of all entries at once, because a task's entries are stored
    /// only together. If they were charged one by one, the first could use up the quota in every
    /// attempt. An entry larger than the whole `share` is refused later.
    fn charge(&self, entries: &[Entry], account: &Account, share: u64) -> Result<Permit, Fault> {
        let charged = entries.iter().filter(|entry| !entry.is_too_large_for(share));
        let memory = account.try_take(charged.map(|entry| entry.encoded_len() as u64).sum())?;
        self.auth.publish(self.access, entries.iter().map(Entry::weight).sum())?;
        Ok(memory)
    }

    async fn spawn(&self, mut step: Step, principal: &str) -> ClientDisposition {
        // A step that is malformed or too large must not create its children's topic.
        if let refused @ ClientDisposition::Refuse(..) = topic::record(step.clone(), principal) {
            return refused;
        }
        if let Some(spawn) = &mut step.spawn
            && let Err(fault) = self.admit_children(spawn, step.tag == kind::SPAWN).await
        {
            return refusal(fault.reworded(format!("step {:?}: {fault}", step.name)));
        }
        topic::record(step, principal)
    }
}

/// Checks that each chunk is a JSON text, and puts it on one line, so that a server-sent event can
/// carry it. In JSON, a line break is always insignificant whitespace.
fn with_json_lines(mut output: Output) -> Result<Output, Fault> {
    for (index, chunk) in output.chunks.iter_mut().enumerate() {
        serde_json::from_str::<&RawValue>(chunk)
            .map_err(|error| Fault::invalid(format!("chunk {index} is not JSON: {error}")))?;
        if chunk.contains(['\r', '\n']) {
            *chunk = chunk.replace(['\r', '\n'], " ");
        }
    }
    Ok(output)
}

fn refusal(Fault { kind, message, .. }: Fault) -> ClientDisposition {
    let kind = match kind {
        FaultKind::Unauthenticated | FaultKind::Denied => RefusalKind::PermissionDenied,
        FaultKind::Exhausted | FaultKind::Retry | FaultKind::Internal => RefusalKind::Busy,
        FaultKind::Unsupported => RefusalKind::Unsupported,
        FaultKind::Invalid
        | FaultKind::NotFound
        | FaultKind::AlreadyExists
        | FaultKind::Precondition => RefusalKind::Invalid,
    };
    topic::refuse(kind, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(chunk: &str) -> Option<String> {
        let output = Output { chunks: vec![chunk.to_owned()], ..Output::default() };
        with_json_lines(output).ok()?.chunks.pop()
    }

    #[test]
    fn a_chunk_is_one_json_value_on_one_line() {
        assert_eq!(checked("{\r\n\"a\\n\": 1e400}").as_deref(), Some("{  \"a\\n\": 1e400}"));
        for malformed in ["", "a", "1,2", "1],\"part\":[2", "\"a\nb\""] {
            assert_eq!(checked(malformed), None, "{malformed}");
        }
    }
}
