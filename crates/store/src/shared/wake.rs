//! The signal that wakes the maintenance thread.

use parking_lot::{Condvar, Mutex};
use std::time::{Duration, Instant};

/// A wake-up signal. Any number of [`notify`](WakeSignal::notify) calls before a wait cause one
/// wake-up.
#[derive(Debug, Default)]
pub(crate) struct WakeSignal {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    set: bool,
    closed: bool,
}

impl WakeSignal {
    /// Wakes the maintenance thread.
    pub(crate) fn notify(&self) {
        self.state.lock().set = true;
        self.changed.notify_one();
    }

    /// Tells the maintenance thread to exit.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.changed.notify_all();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    /// Sleeps for `time`, ignoring notifications. Returns early only if the signal is closed.
    pub(crate) fn sleep(&self, time: Duration) {
        let until = Instant::now() + time;
        let mut state = self.state.lock();
        while !state.closed && !self.changed.wait_until(&mut state, until).timed_out() {}
    }

    /// Waits for a notification or for `timeout`. Returns `false` once the signal is closed.
    pub(crate) fn wait(&self, timeout: Duration) -> bool {
        let mut state = self.state.lock();
        if !state.set && !state.closed {
            self.changed.wait_for(&mut state, timeout);
        }
        state.set = false;
        !state.closed
    }
}
