//! The mutex and condition variable of the work queue. They are imported from here so that
//! `tests/queue.rs` can substitute versions with a controlled scheduler.

pub(crate) use parking_lot::{Condvar, Mutex};
