//! Sends the steps and the output of one delivery of a task.
//!
//! Invariant: only one command with steps or output is in flight at a time, so a refusal by the
//! broker concerns that command.

use super::signals::SeenSignals;
use super::steps::Step;
use crate::Error;
use crate::stream::consumer::{Entries, TaskCommand, TaskLease};
use danube_core::delivery::task_log::{ENTRY_NAME_LEN_MAX, OUTPUT_RECORD_BYTES_MAX};
use danube_wire::proto::stream as proto;
use std::collections::BTreeSet;

/// Maximum size of the steps in one request, which keeps the request below the broker's limit.
const REQUEST_LEN: usize = 2 << 20;
/// Maximum size of the steps in one request if a step's value may be as large as a message.
const LARGE_REQUEST_LEN: usize = 6 << 20;

#[derive(Debug, Default)]
pub(super) struct LogWriter {
    /// Whether this delivery has sent a step.
    pub(super) has_recorded: bool,
    pub(super) signals: SeenSignals,
    /// The steps to store atomically with the task's ack, and their size.
    with_ack: Vec<proto::Step>,
    with_ack_len: usize,
    /// The number of output records that the broker has confirmed, and the names of the output
    /// parts that they belong to.
    emitted: u32,
    begun: BTreeSet<String>,
    /// The output record in flight. If the call that sends it is cancelled, the broker may or may
    /// not have it.
    unconfirmed: Option<proto::Output>,
}

impl LogWriter {
    pub(super) async fn record(
        &mut self,
        lease: &TaskLease,
        index: u32,
        step: Step,
    ) -> Result<(), Error> {
        let len = step.size();
        check_len(lease, len, step.is_large())?;
        self.has_recorded = true;
        let step = step.into_proto(index, lease.message.topic());
        self.signals.recorded(&step);
        let entries = Entries { steps: vec![step], len, acks: false, result: None };
        lease.send(&TaskCommand::Record(Box::new(entries))).await.map(drop)
    }

    pub(super) fn record_with_ack(
        &mut self,
        lease: &TaskLease,
        index: u32,
        step: Step,
    ) -> Result<(), Error> {
        let len = self.with_ack_len + step.size();
        let is_large = step.is_large() || self.with_ack.iter().any(|step| step.allow_large);
        check_len(lease, len, is_large)?;
        self.with_ack_len = len;
        let step = step.into_proto(index, lease.message.topic());
        self.signals.recorded(&step);
        self.with_ack.push(step);
        Ok(())
    }

    /// Returns whether the ack will start a successor, a new task that continues this one.
    pub(super) fn continues(&self) -> bool {
        self.with_ack.iter().filter_map(|step| step.spawn.as_ref()).any(|spawn| spawn.is_successor)
    }

    /// Returns `command`. If it is an ack, adds the steps that must be stored atomically with it.
    pub(super) fn add_steps(&mut self, command: TaskCommand) -> TaskCommand {
        let result = match command {
            TaskCommand::Ack if !self.with_ack.is_empty() => None,
            TaskCommand::AckWithResult(result) if !self.with_ack.is_empty() => Some(result),
            other => return other,
        };
        let steps = std::mem::take(&mut self.with_ack);
        TaskCommand::Record(Box::new(Entries { steps, len: self.with_ack_len, acks: true, result }))
    }

    pub(super) async fn emit(
        &mut self,
        lease: &TaskLease,
        part: &str,
        chunks: Vec<String>,
    ) -> Result<(), Error> {
        if part.len() > ENTRY_NAME_LEN_MAX {
            let why = format!("the name of a part has at most {ENTRY_NAME_LEN_MAX} bytes");
            return Err(lease.refused("Invalid", &why));
        }
        let len: usize = chunks.iter().map(String::len).sum();
        if len > OUTPUT_RECORD_BYTES_MAX {
            let why = format!(
                "the chunks have {len} bytes; at most {OUTPUT_RECORD_BYTES_MAX} are allowed"
            );
            return Err(lease.refused("OutputTooLarge", &why));
        }
        self.confirm(lease).await?;
        let part = if part.is_empty() { "main" } else { part };
        let begin = !self.begun.contains(part);
        self.unconfirmed = Some(proto::Output {
            index: self.emitted,
            part: part.to_owned(),
            begin,
            chunks,
            is_workflow: false,
        });
        self.confirm(lease).await
    }

    /// Sends the output record that the broker has not confirmed, if any. A resend is harmless,
    /// because the broker recognizes the record by its index.
    async fn confirm(&mut self, lease: &TaskLease) -> Result<(), Error> {
        let Some(output) = self.unconfirmed.clone() else { return Ok(()) };
        let part = output.part.clone();
        let sent = lease.send(&TaskCommand::Emit(output)).await;
        self.unconfirmed = None;
        sent?;
        self.emitted += 1;
        self.begun.insert(part);
        Ok(())
    }
}

fn check_len(lease: &TaskLease, len: usize, is_large: bool) -> Result<(), Error> {
    let len_max = if is_large { LARGE_REQUEST_LEN } else { REQUEST_LEN };
    if len <= len_max {
        return Ok(());
    }
    let limits = if is_large {
        "a step may be as large as a message, and those of an ack may have 6 MiB"
    } else {
        "a step may have 1 MiB, and those of an ack 2 MiB"
    };
    let why = format!("it has about {len} bytes; {limits}");
    Err(lease.refused("StepTooLarge", &why))
}
