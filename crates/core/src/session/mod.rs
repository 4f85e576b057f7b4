//! The rules for sessions: named tasks, signals that can start a task, and tasks that continue as a
//! new task. See `docs/design/sessions.md`.

mod names;
mod signals;

pub use names::{Ask, Decision, NAMES_MAX, NameEntry, NameHolder};
pub use signals::{RECENT_SIGNALS_MAX, SentSignal, SignalFates, SignalLedger};
