//! The labels and severities of task states.

use crate::display::{StatusLevel, chip};
use maud::Markup;

pub(super) fn state_chip(state: &str) -> Markup {
    chip(level(state), &label(state))
}

pub(super) fn label(state: &str) -> String {
    state.replace('_', "-")
}

pub(super) fn level(state: &str) -> StatusLevel {
    match state {
        "running" | "done" => StatusLevel::Good,
        "parked" | "retrying" => StatusLevel::Warn,
        "blocked" | "dead_lettered" | "dropped" => StatusLevel::Bad,
        _ => StatusLevel::Info,
    }
}
