//! What threads meet at in the table of topics: its lock, its bell, its tasks.
//!
//! They come from here so that a test can put others in their place, which try one order of events
//! after the other (`tests/table.rs`).

pub(crate) use parking_lot::RwLock;
pub(crate) use tokio::sync::Notify;

/// Runs `task` until it ends.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(task);
}
