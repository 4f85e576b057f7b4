//! Schedules work fairly among its owners, such as callers or namespaces, where only a few jobs may
//! run at a time. A *turn* is the permit to run one job.
//!
//! Each owner may have at most as many jobs in the shared queue as can run at once. So an owner
//! with a large backlog delays the others by only that many jobs.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limits concurrent work, and lets its owners, such as callers or namespaces, take turns.
pub struct Turns<Owner> {
    at_once: usize,
    running: Arc<Semaphore>,
    /// A semaphore for each owner, which limits how many of its jobs hold or wait for a `running`
    /// permit.
    owners: Mutex<HashMap<Owner, Weak<Semaphore>>>,
}

/// The right to run one piece of work.
pub struct Turn {
    _running: OwnedSemaphorePermit,
    _admission: OwnedSemaphorePermit,
}

fn semaphore(permits: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(permits))
}

impl<Owner: Eq + Hash> Turns<Owner> {
    pub fn new(at_once: usize) -> Self {
        Turns { at_once, running: semaphore(at_once), owners: Mutex::default() }
    }

    pub async fn wait(&self, owner: Owner) -> Turn {
        let admission = self.queue_of(owner).acquire_owned().await;
        let admission = admission.expect("the semaphore is never closed");
        let running = Arc::clone(&self.running).acquire_owned().await;
        Turn { _running: running.expect("the semaphore is never closed"), _admission: admission }
    }

    fn queue_of(&self, owner: Owner) -> Arc<Semaphore> {
        let mut owners = self.owners.lock();
        if let Some(queue) = owners.get(&owner).and_then(Weak::upgrade) {
            return queue;
        }
        owners.retain(|_, queue| queue.strong_count() > 0);
        let queue = semaphore(self.at_once);
        owners.insert(owner, Arc::downgrade(&queue));
        queue
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    fn poll(wait: &mut Pin<Box<impl Future<Output = Turn>>>) -> Poll<Turn> {
        wait.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn work_does_not_wait_for_the_queue_of_another_owner() {
        let turns = Turns::new(2);
        let wait = |owner: u8| Box::pin(turns.wait(owner));
        let mut greedy: Vec<_> = (0..100).map(|_| wait(1)).collect();
        let mut running: Vec<_> = greedy.iter_mut().map(poll).filter(Poll::is_ready).collect();
        assert_eq!(running.len(), 2, "a lone owner gets all turns");
        let mut quiet = wait(2);
        assert!(poll(&mut quiet).is_pending());
        drop(running.pop());
        assert!(greedy[2..].iter_mut().all(|wait| poll(wait).is_pending()));
        assert!(poll(&mut quiet).is_ready());
    }
}
