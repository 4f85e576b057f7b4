//! Displays the events of a task: when it was parked, resumed with an answer, cancelled or retried.

use super::history::{at, text};
use crate::questions::shown_event;
use crate::view::{Table, time};
use danube_wire::proto::task as wire;
use schemars::JsonSchema;
use serde::Serialize;

/// Something that has happened to a task and is not an attempt.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Event {
    /// parked, answered, timed_out, cancelled, unblocked or retried.
    kind: String,
    at: u64,
    /// Who did it.
    principal: Option<String>,
    /// The question, the answer, the reason, or the ID of the retry.
    detail: Option<String>,
    /// The worker whose run a park has ended.
    worker: Option<String>,
    /// When that run began.
    started: Option<u64>,
}

impl From<wire::Event> for Event {
    fn from(event: wire::Event) -> Event {
        Event {
            kind: event.kind,
            at: event.at,
            principal: text(event.principal),
            detail: text(event.detail),
            worker: text(event.worker),
            started: at(event.started),
        }
    }
}

/// Builds a table with a row for each task event. Where a running task was parked, an extra row
/// shows when that run started.
pub(super) fn events_table(events: &[Event]) -> Table {
    let mut table = Table::new(&["TIME", "EVENT", "BY", "DETAIL"]);
    let cell = |text: &Option<String>| text.clone().unwrap_or_else(|| "-".to_owned());
    for event in events {
        if let Some(started) = event.started {
            table.row([time(started), "started".to_owned(), cell(&event.worker), cell(&None)]);
        }
        let kind = event.kind.clone();
        let detail = shown_event(&kind, &cell(&event.detail));
        table.row([time(event.at), kind, cell(&event.principal), detail]);
    }
    table
}
