//! The name table of a queue, and the publishing of tasks that have a name, a predecessor or a
//! first log. See `docs/design/sessions.md`.
//!
//! Invariant: the queue's log is the only owner of the table. An entry is written under a
//! [claim](claims) on its key, and only together with the task to which it leads.

mod claims;
mod seeks;
mod signal;
mod start;
mod successor;
mod table;

pub(super) use claims::SessionState;
pub(super) use seeks::check_seek;
pub use signal::Signal;
pub use start::{Start, Starter};
pub(crate) use table::{EntryChange, first_logs, has_work};
pub use table::{has_names, last_link, latest_of, name_entry};
