//! The requests that wait for a topic's actor.
//!
//! A channel would keep kilobytes for each topic, and go round in them. What this leaves to others: waking the actor.
//!
//! Law: a request is taken by the actor, in order, or comes back to its sender.

use crate::Few;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// See the module documentation.
pub(super) struct Mailbox<T> {
    room: Semaphore,
    /// `None` once it is closed.
    waiting: Mutex<Option<Few<T>>>,
}

impl<T> Mailbox<T> {
    pub(super) fn new(len_max: usize) -> Mailbox<T> {
        Mailbox { room: Semaphore::new(len_max), waiting: Mutex::new(Some(Few::new())) }
    }

    /// Adds a request once there is room.
    ///
    /// # Errors
    /// The request, if it is closed by then.
    pub(super) async fn put(&self, request: T) -> Result<(), T> {
        let Ok(room) = self.room.acquire().await else { return Err(request) };
        let Some(waiting) = &mut *self.waiting.lock() else { return Err(request) };
        room.forget();
        waiting.push(request);
        Ok(())
    }

    /// All that wait.
    pub(super) fn take(&self) -> Few<T> {
        let taken = self.waiting.lock().as_mut().map(std::mem::take).unwrap_or_default();
        self.room.add_permits(taken.len());
        taken
    }

    /// The same, and no more come.
    pub(super) fn close(&self) -> Few<T> {
        self.room.close();
        self.waiting.lock().take().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::pin::pin;

    #[test]
    fn who_finds_it_full_waits_and_gets_his_request_back_when_it_closes() {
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
