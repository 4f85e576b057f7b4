//! The rules for named tasks, signals with start and successors. See `docs/design/sessions.md`.

mod names;
mod signals;

pub use names::{Ask, Decision, NAMES_MAX, NameEntry, NameHolder};
pub use signals::{RECENT_SIGNALS_MAX, SentSignal, SignalFates, SignalLedger};
