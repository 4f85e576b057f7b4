//! Bounds the number of step logs that a broker holds in memory to rewrite them. A *turn* is the
//! permit for one rewrite.
//!
//! Invariant: one namespace never holds all permits. Its further requests wait on its own
//! semaphore, so that they delay no other namespace.

use danube_core::name::NamespaceName;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// Maximum number of step logs that a broker rewrites at once.
const REWRITES_MAX: usize = 4;
const NEVER_CLOSED: &str = "the semaphore is never closed";

pub(super) struct RewriteTurns {
    all: Semaphore,
    lines: Mutex<HashMap<NamespaceName, Weak<Semaphore>>>,
}

/// Allows one rewrite until it is dropped.
pub(super) struct RewriteTurn<'a> {
    _of_broker: SemaphorePermit<'a>,
    _of_namespace: OwnedSemaphorePermit,
}

impl RewriteTurns {
    pub(super) fn new() -> RewriteTurns {
        RewriteTurns { all: Semaphore::new(REWRITES_MAX), lines: Mutex::default() }
    }

    pub(super) async fn take(&self, namespace: NamespaceName) -> RewriteTurn<'_> {
        let of_namespace = self.line_of(namespace).acquire_owned().await.expect(NEVER_CLOSED);
        let of_broker = self.all.acquire().await.expect(NEVER_CLOSED);
        RewriteTurn { _of_broker: of_broker, _of_namespace: of_namespace }
    }

    fn line_of(&self, namespace: NamespaceName) -> Arc<Semaphore> {
        let mut lines = self.lines.lock();
        if let Some(line) = lines.get(&namespace).and_then(Weak::upgrade) {
            return line;
        }
        lines.retain(|_, line| line.strong_count() > 0);
        let line = Arc::new(Semaphore::new(REWRITES_MAX - 1));
        lines.insert(namespace, Arc::downgrade(&line));
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_namespace_leaves_a_turn_to_others_and_is_forgotten() {
        let turns = RewriteTurns::new();
        let take = |name| turns.take(NamespaceName::parse(name).unwrap()).now_or_never();
        let greedy: Vec<_> = (0..10).filter_map(|_| take("greedy")).collect();
        assert_eq!(greedy.len(), REWRITES_MAX - 1);
        let quiet = take("quiet");
        assert!(quiet.is_some() && take("third").is_none());
        drop((greedy, quiet));
        assert!(take("later").is_some());
        assert_eq!(turns.lines.lock().len(), 1);
    }

    #[test]
    fn a_rewrite_does_not_wait_for_the_line_of_another_namespace() {
        let turns = RewriteTurns::new();
        let take = |name| Box::pin(turns.take(NamespaceName::parse(name).unwrap()));
        let mut greedy: Vec<_> = (0..100).map(|_| take("greedy")).collect();
        let mut running: Vec<_> = greedy.iter_mut().filter_map(FutureExt::now_or_never).collect();
        let waiting = &mut greedy[running.len()..];
        let _last_turn = take("second").now_or_never().expect("the line holds no turn");
        let mut quiet = take("quiet");
        assert!(quiet.as_mut().now_or_never().is_none());
        drop(running.pop());
        assert!(waiting.iter_mut().all(|take| take.now_or_never().is_none()));
        assert!(quiet.now_or_never().is_some());
    }
}
