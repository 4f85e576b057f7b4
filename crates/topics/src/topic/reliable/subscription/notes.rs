//! Records who has parked, answered or unblocked a task as a *note*, in the same journal frame as
//! the change. Clients see notes as the task's events.

use super::{ReliableSubscription, Turn};
use crate::topic::{ClientDisposition, ClientSettlement, OperatorCommand, SettlementOutcome};
use danube_broker_telemetry::Clock;
use danube_core::Offset;
use danube_core::delivery::notes::{self, NoteKind, TaskNote};
use danube_core::delivery::records::SavedTaskState;
use danube_core::delivery::{EngineEvent, Settlement};
use danube_core::task::answer;
use danube_core::text::truncate;
use std::sync::Arc;

/// Maximum length of an answer in a task's events, in bytes.
const SHOWN_ANSWER_LEN_MAX: usize = 1_024;

impl ReliableSubscription {
    /// Like [`settle`](Self::settle), and also records a park, an answer or an unblock as a
    /// `TaskNote`. `bytes_elsewhere` is the size of the other subscriptions' notes, or `None` if
    /// nothing is to be recorded.
    #[inline]
    pub(in crate::topic::reliable) fn settle_noted(
        &mut self,
        turn: &mut Turn<'_>,
        settlement: &ClientSettlement,
        bytes_elsewhere: Option<usize>,
    ) -> SettlementOutcome {
        match bytes_elsewhere {
            Some(bytes) if settlement.principal().is_some() => {
                self.settle_and_note(turn, settlement, bytes)
            }
            _ => self.settle(turn, settlement),
        }
    }

    fn settle_and_note(
        &mut self,
        turn: &mut Turn<'_>,
        settlement: &ClientSettlement,
        bytes_elsewhere: usize,
    ) -> SettlementOutcome {
        let offset = settlement.first;
        let mut notes = self.engine.notes(offset);
        let mut note = self.begin_note(settlement);
        let was_waiting = self.engine.is_waiting(offset);
        let hold_before = self.engine.hold(offset).cloned();
        let outcome = self.settle(turn, settlement);
        // A task that is on hold because its code has changed is redelivered and parked again
        // periodically. Recording that each time would displace all its other events.
        let is_still_held =
            hold_before.is_some() && hold_before.as_ref() == self.engine.hold(offset);
        if !outcome.stale.is_empty() || is_still_held {
            return outcome;
        }
        if note.kind == NoteKind::Answered && !was_waiting {
            note.detail = self.shown_answer(offset);
        }
        let timeout = self.timeout_note(offset).filter(|_| note.kind == NoteKind::Parked);
        if let Some(timeout) = &timeout {
            // The park's timeout counts from the start of the actor's iteration, so it may already
            // have passed. Events are sorted by time, and the park must not be dated after its
            // timeout.
            note.at = note.at.min(timeout.at);
        }
        // A task does not stay parked if the signal or child outcome that it waits for has already
        // arrived.
        let is_over = note.kind == NoteKind::Parked
            && self.engine.progress().tasks().parked(offset).is_none();
        let end = is_over.then(|| TaskNote {
            kind: NoteKind::Answered,
            at: note.at,
            ..TaskNote::default()
        });
        notes::append(&mut notes, note);
        notes.extend(timeout.or(end));
        self.step(turn, EngineEvent::Noted { offset, notes, bytes_elsewhere });
        turn.history.prepare();
        outcome
    }

    /// Builds the task event for a settlement, from the task's state before the settlement is
    /// applied.
    fn begin_note(&self, settlement: &ClientSettlement) -> TaskNote {
        let offset = settlement.first;
        let principal = settlement.principal().cloned().unwrap_or_default();
        let mut note = TaskNote { at: Clock::wall(), principal, ..TaskNote::default() };
        match &settlement.disposition {
            ClientDisposition::Settle(Settlement::Park(options), _) => {
                note.kind = NoteKind::Parked;
                note.detail = Arc::clone(&options.reason);
                if let Some(lease) = self.engine.lease(offset) {
                    let puller = self.puller(lease.consumer, offset);
                    let worker = puller.or_else(|| self.names.get(&lease.consumer));
                    note.worker = worker.map(ToString::to_string).unwrap_or_default().into();
                    note.started = lease.since;
                }
            }
            ClientDisposition::Command { command: OperatorCommand::Unblock, .. } => {
                let failed = self.engine.progress().attempts(offset);
                note.kind = NoteKind::Unblocked;
                note.detail = failed.map_or("", |failed| failed.reason.as_str()).into();
            }
            _ => note.kind = NoteKind::Answered,
        }
        note
    }

    fn timeout_note(&self, offset: Offset) -> Option<TaskNote> {
        if self.engine.hold(offset).is_some() {
            return None;
        }
        Some(TaskNote {
            kind: NoteKind::TimedOut,
            at: self.engine.progress().tasks().parked(offset)?.until?,
            detail: self.shown_answer(offset),
            ..TaskNote::default()
        })
    }

    /// Returns the task's answer as text, or while it is parked its default answer.
    fn shown_answer(&self, offset: Offset) -> Arc<str> {
        let saved = self.engine.progress().tasks().saved.get(&offset);
        // Show no answer while the task waits for a signal or its children. A stored one, such as
        // an approval, is left over from when it was parked before.
        let saved = saved.filter(|_| !self.engine.is_waiting(offset));
        let Some(SavedTaskState { answer: Some(given), is_yes_or_no, .. }) = &saved else {
            return Arc::default();
        };
        match (answer::decode(given).filter(|_| *is_yes_or_no), str::from_utf8(given)) {
            (Some(true), _) => "yes".into(),
            (Some(false), _) => "no".into(),
            (None, Ok(text)) => truncate(text, SHOWN_ANSWER_LEN_MAX).into(),
            (None, Err(_)) => format!("{} bytes of binary data", given.len()).into(),
        }
    }
}
