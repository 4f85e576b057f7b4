//! The *name table* of a queue, which maps each task name and each chain of successors to its
//! latest task, and the publishing of tasks that have a name, a predecessor or an initial step log.
//! See `docs/design/sessions.md`.
//!
//! Invariant: the name table is stored only in the queue's log. An entry is written under a
//! [lock](claims) on its key, and only together with the task to which it points.

mod answer;
mod claims;
mod mark;
mod seeks;
mod signal;
mod start;
mod successor;
mod table;

pub use answer::SignalOutcome;
pub(super) use claims::SessionState;
pub(crate) use mark::MarkLocks;
pub use mark::SessionPermit;
pub(super) use seeks::check_seek;
pub(crate) use seeks::finished_end;
pub use signal::Signal;
pub use start::{Start, Starter};
pub(crate) use table::{EntryChange, first_logs, has_work};
pub use table::{has_names, last_link, latest_of, name_entry};
