//! The bounded request queue of a topic's actor.
//!
//! A channel would allocate kilobytes per topic and cycle through that memory. The sender must wake
//! the actor separately.
//!
//! Invariant: a request is either taken by the actor, in order, or returned to its sender.

use crate::Few;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// A bounded FIFO request queue with a small memory footprint, drained all at once by its actor.
pub(super) struct Mailbox<T> {
    capacity: Semaphore,
    len_max: usize,
    /// The queued requests; `None` once the mailbox is closed.
    queued: Mutex<Option<Few<T>>>,
}

impl<T> Mailbox<T> {
    pub(super) fn new(len_max: usize) -> Mailbox<T> {
        Mailbox { capacity: Semaphore::new(len_max), len_max, queued: Mutex::new(Some(Few::new())) }
    }

    /// Queues a request, waiting while the mailbox is full.
    ///
    /// # Errors
    /// Returns the request if the mailbox is closed.
    pub(super) async fn put(&self, request: T) -> Result<(), T> {
        let Ok(permit) = self.capacity.acquire().await else { return Err(request) };
        let Some(queued) = &mut *self.queued.lock() else { return Err(request) };
        permit.forget();
        queued.push(request);
        Ok(())
    }

    /// Removes and returns all queued requests.
    pub(super) fn take(&self) -> Few<T> {
        // Every queued request holds a permit, so the mailbox is empty if all permits are free.
        if self.capacity.available_permits() == self.len_max {
            return Few::new();
        }
        let taken = self.queued.lock().as_mut().map(std::mem::take).unwrap_or_default();
        if !taken.is_empty() {
            self.capacity.add_permits(taken.len());
        }
        taken
    }

    /// Closes the mailbox and returns the requests that were still queued.
    pub(super) fn close(&self) -> Few<T> {
        self.capacity.close();
        self.queued.lock().take().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::pin::pin;

    #[test]
    fn sender_waits_while_full_and_gets_its_request_back_on_close() {
        let mailbox = Mailbox::new(1);
        let [mut first, mut second, mut third] =
            [pin!(mailbox.put(1)), pin!(mailbox.put(2)), pin!(mailbox.put(3))];
        assert_eq!(first.as_mut().now_or_never(), Some(Ok(())));
        assert_eq!((second.as_mut().now_or_never(), third.as_mut().now_or_never()), (None, None));
        assert_eq!(*mailbox.take(), [1]);
        assert_eq!((second.now_or_never(), third.as_mut().now_or_never()), (Some(Ok(())), None));
        assert_eq!(*mailbox.close(), [2]);
        assert_eq!(third.now_or_never(), Some(Err(3)));
    }
}
