//! The synchronization primitives that the topic table uses. `tests/table.rs` replaces this module
//! with versions that explore thread interleavings.

pub(crate) use parking_lot::RwLock;
pub(crate) use tokio::sync::Notify;

/// Spawns `task` on the tokio runtime.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(task);
}
