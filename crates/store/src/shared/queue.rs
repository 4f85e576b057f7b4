//! A bounded queue between many threads and the one that works it off.
//!
//! Law: pushing never waits and never grows the queue beyond its bounds; it is refused instead. The
//! work is done in the order in which it came.

use crate::sync::{Condvar, Mutex};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Items for which room is kept while there are none: what one frame of a client brings.
const ITEMS_KEEP: usize = 512;

/// Why an item was not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refused {
    /// One of the bounds is reached.
    Full,
    /// Nobody works it off any more.
    Closed,
}

/// The queue; items have a size in bytes.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    state: Mutex<State<T>>,
    ready: Condvar,
    idled: Condvar,
    count_max: usize,
    bytes_max: usize,
}

#[derive(Debug)]
struct State<T> {
    items: VecDeque<(T, usize)>,
    bytes: usize,
    closed: bool,
    /// Whoever works it off waits for something to do.
    idle: bool,
    /// Whoever worked it off was told that there will be nothing more.
    ended: bool,
}

impl<T> Queue<T> {
    /// An empty queue of at most `count_max` items with at most `bytes_max` bytes.
    pub(crate) fn new(count_max: usize, bytes_max: usize) -> Queue<T> {
        let state =
            State { items: VecDeque::new(), bytes: 0, closed: false, idle: false, ended: false };
        let (ready, idled) = (Condvar::new(), Condvar::new());
        Queue { state: Mutex::new(state), ready, idled, count_max, bytes_max }
    }

    /// Adds an item of `bytes`, or gives it back.
    pub(crate) fn push(&self, item: T, bytes: usize) -> Result<(), (Refused, T)> {
        let mut state = self.state.lock();
        self.add_within_bounds(&mut state, item, bytes)?;
        self.ready.notify_one();
        Ok(())
    }

    /// As [`push`](Self::push), but wakes nobody. Answers whether the caller has to [`wake`](Self::wake): whoever works the
    /// queue off sleeps, and nobody was first.
    pub(crate) fn push_quietly(&self, item: T, bytes: usize) -> Result<bool, (Refused, T)> {
        let mut state = self.state.lock();
        self.add_within_bounds(&mut state, item, bytes)?;
        Ok(state.idle && state.items.len() == 1)
    }

    /// Has what was pushed quietly worked off.
    pub(crate) fn wake(&self) {
        self.ready.notify_one();
    }

    /// Adds items with their bytes, all at once for whoever works them off; gives back those that are
    /// refused.
    pub(crate) fn push_all(
        &self,
        items: impl IntoIterator<Item = (T, usize)>,
    ) -> Vec<(Refused, T)> {
        let mut state = self.state.lock();
        let added =
            items.into_iter().map(|(item, bytes)| self.add_within_bounds(&mut state, item, bytes));
        let refused = added.filter_map(Result::err).collect();
        self.ready.notify_one();
        refused
    }

    fn add_within_bounds(
        &self,
        state: &mut State<T>,
        item: T,
        bytes: usize,
    ) -> Result<(), (Refused, T)> {
        if state.closed {
            return Err((Refused::Closed, item));
        }
        if state.items.len() >= self.count_max || state.bytes + bytes > self.bytes_max {
            return Err((Refused::Full, item));
        }
        state.add(item, bytes);
        Ok(())
    }

    /// Adds an item whatever the bounds say, for the few that cannot be refused: as many as there
    /// are topics. A closed queue takes it as long as somebody works it off; then it is given back.
    pub(crate) fn push_always(&self, item: T) -> Result<(), T> {
        let mut state = self.state.lock();
        if state.ended {
            return Err(item);
        }
        state.add(item, 0);
        self.ready.notify_one();
        Ok(())
    }

    /// Waits for items and takes them in order, up to `bytes_max` but at least one; `None` once
    /// the queue is closed and empty.
    pub(crate) fn drain(&self, bytes_max: usize) -> Option<Vec<T>> {
        self.drain_with(bytes_max, Duration::ZERO)
    }

    /// As [`drain`](Self::drain), but where there is more than one item, it waits up to `patience`
    /// for `bytes_max`. One alone never waits.
    pub(crate) fn drain_with(&self, bytes_max: usize, patience: Duration) -> Option<Vec<T>> {
        let mut state = self.state.lock();
        while state.items.is_empty() {
            state.idle = true;
            self.idled.notify_all();
            if state.closed {
                state.ended = true;
                return None;
            }
            // What a burst took is given back before the long wait.
            state.items.shrink_to(ITEMS_KEEP);
            self.ready.wait(&mut state);
        }
        state.idle = false;
        if !patience.is_zero() && state.items.len() > 1 {
            let begun = Instant::now();
            while state.bytes < bytes_max && !state.closed {
                let left = patience.saturating_sub(begun.elapsed());
                if left.is_zero() || self.ready.wait_for(&mut state, left).timed_out() {
                    break;
                }
            }
        }
        let mut taken = Vec::with_capacity(state.items.len().min(ITEMS_KEEP));
        let mut bytes = 0;
        while let Some((item, size)) = state.items.pop_front() {
            if !taken.is_empty() && bytes + size > bytes_max {
                state.items.push_front((item, size));
                break;
            }
            bytes += size;
            taken.push(item);
        }
        state.bytes -= bytes;
        Some(taken)
    }

    /// Refuses everything from now on; what is in it is still worked off.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.ready.notify_all();
    }

    /// Whether it refuses everything.
    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    /// Waits until everything in it is worked off, and whatever came of that is done.
    pub(crate) fn wait_idle(&self) {
        let mut state = self.state.lock();
        while !(state.idle && state.items.is_empty()) {
            self.idled.wait(&mut state);
        }
    }

    /// Items and bytes waiting.
    pub(crate) fn load(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.items.len(), state.bytes)
    }
}

impl<T> State<T> {
    fn add(&mut self, item: T, bytes: usize) {
        self.items.push_back((item, bytes));
        self.bytes += bytes;
    }
}
