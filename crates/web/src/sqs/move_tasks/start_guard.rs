//! Lets a broker start only one move task of a queue at a time.
//!
//! Starting a move task reads the queue's task records from the topic's labels and then writes a
//! new one, and labels have no conditional write. Two concurrent requests would therefore both
//! succeed, and one would overwrite the other's record.

use crate::backend::Backend;
use danube_core::TopicName;
use std::collections::BTreeSet;
use std::sync::{Arc, MutexGuard, PoisonError};

/// Keeps this broker from starting another move task for the same queue until it is dropped.
pub(super) struct StartGuard {
    backend: Arc<Backend>,
    source: TopicName,
}

impl StartGuard {
    /// Takes the guard, or returns `None` if another move task for `source` is being started.
    pub(super) fn acquire(backend: &Arc<Backend>, source: &TopicName) -> Option<StartGuard> {
        let is_first = starting_moves(backend).insert(source.clone());
        is_first.then(|| StartGuard { backend: Arc::clone(backend), source: source.clone() })
    }
}

impl Drop for StartGuard {
    fn drop(&mut self) {
        starting_moves(&self.backend).remove(&self.source);
    }
}

fn starting_moves(backend: &Backend) -> MutexGuard<'_, BTreeSet<TopicName>> {
    backend.starting_moves.lock().unwrap_or_else(PoisonError::into_inner)
}
