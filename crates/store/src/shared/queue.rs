//! A bounded FIFO queue from many producer threads to the log's worker threads. Pushing never
//! blocks: a full queue rejects the item.

use crate::sync::{Condvar, Mutex};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Queue capacity retained while idle; about the number of items that one client request produces.
const ITEMS_KEEP: usize = 512;

/// The reason why the queue rejected an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refused {
    /// The queue has reached its item limit or its byte limit.
    Full,
    /// The queue is closed.
    Closed,
}

/// Identifies an item that was pushed while the queue was empty and its worker asleep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LoneTicket(u64);

/// Keeps the worker thread from taking items or exiting while another thread does its work.
pub(crate) struct Loan<'a, T>(&'a Queue<T>);

impl<T> Drop for Loan<'_, T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.lent = false;
        if state.closed || !state.items.is_empty() {
            self.0.ready.notify_one();
        }
        self.0.idled.notify_all();
    }
}

/// A FIFO queue that is bounded by both item count and total bytes.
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
    /// Whether the worker thread that drains the queue is waiting for items.
    idle: bool,
    /// Whether the worker thread has found the queue closed and empty, and so will take no more
    /// items.
    ended: bool,
    /// Whether a [`Loan`] exists.
    lent: bool,
    /// Number of items pushed so far.
    pushed: u64,
}

impl<T> Queue<T> {
    /// Creates a queue limited to `count_max` items and `bytes_max` bytes.
    pub(crate) fn new(count_max: usize, bytes_max: usize) -> Queue<T> {
        let state = State {
            items: VecDeque::new(),
            bytes: 0,
            closed: false,
            idle: false,
            ended: false,
            lent: false,
            pushed: 0,
        };
        let ready = Condvar::new();
        let idled = Condvar::new();
        Queue { state: Mutex::new(state), ready, idled, count_max, bytes_max }
    }

    /// Adds an item of size `bytes` and wakes the worker thread. If the queue is full or closed,
    /// returns the item with the reason.
    pub(crate) fn push(&self, item: T, bytes: usize) -> Result<(), (Refused, T)> {
        let mut state = self.state.lock();
        self.add_within_bounds(&mut state, item, bytes)?;
        self.ready.notify_one();
        Ok(())
    }

    /// Adds an item without waking the worker thread. Returns whether the caller must call
    /// [`wake`](Self::wake) later, which is the case if the worker is asleep and this is the first
    /// item.
    pub(crate) fn push_quietly(&self, item: T, bytes: usize) -> Result<bool, (Refused, T)> {
        let mut state = self.state.lock();
        self.add_within_bounds(&mut state, item, bytes)?;
        Ok(state.idle && state.items.len() == 1)
    }

    /// Works like [`push`](Self::push), but lets the worker sleep if it has nothing else to do. The
    /// caller then gets a ticket, and must [take the item](Self::take_lone) or call
    /// [`wake`](Self::wake). For queues with one worker only.
    pub(crate) fn push_lone(
        &self,
        item: T,
        bytes: usize,
    ) -> Result<Option<LoneTicket>, (Refused, T)> {
        let mut state = self.state.lock();
        self.add_within_bounds(&mut state, item, bytes)?;
        let ticket = state.lone();
        if ticket.is_none() {
            self.ready.notify_one();
        }
        Ok(ticket)
    }

    /// Returns whether the item of `ticket` is still the only one, and the worker still sleeps.
    pub(crate) fn is_lone(&self, ticket: LoneTicket) -> bool {
        self.state.lock().lone() == Some(ticket)
    }

    /// Takes the item of `ticket` if it [is lone](Self::is_lone). The caller must process it before
    /// it drops the loan.
    pub(crate) fn take_lone(&self, ticket: LoneTicket) -> Option<(T, Loan<'_, T>)> {
        let mut state = self.state.lock();
        if state.lone() != Some(ticket) {
            return None;
        }
        let (item, _) = state.items.pop_front()?;
        state.bytes = 0;
        state.lent = true;
        Some((item, Loan(self)))
    }

    /// Wakes the worker thread after [`push_quietly`](Self::push_quietly).
    pub(crate) fn wake(&self) {
        self.ready.notify_one();
    }

    /// Adds several items with their sizes under one lock and wakes the worker thread once. Returns
    /// the rejected items.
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

    /// Adds an item regardless of the limits, for rare commands that must not be rejected (about
    /// one per topic). Fails, returning the item, only if the worker thread has already exited.
    pub(crate) fn push_always(&self, item: T) -> Result<(), T> {
        let mut state = self.state.lock();
        if state.ended {
            return Err(item);
        }
        state.add(item, 0);
        self.ready.notify_one();
        Ok(())
    }

    /// Works like [`push_always`](Self::push_always) for several items, which the worker thread
    /// finds together.
    pub(crate) fn push_all_always(&self, items: Vec<T>) -> Result<(), Vec<T>> {
        let mut state = self.state.lock();
        if state.ended {
            return Err(items);
        }
        items.into_iter().for_each(|item| state.add(item, 0));
        self.ready.notify_one();
        Ok(())
    }

    /// Blocks until there are items, then takes items with a total size of up to `bytes_max`, but
    /// at least one. Returns `None` once the queue is closed and empty.
    pub(crate) fn drain(&self, bytes_max: usize) -> Option<Vec<T>> {
        self.drain_with(bytes_max, Duration::ZERO)
    }

    /// Works like [`drain`](Self::drain), but if several items are queued, waits up to `linger` for
    /// `bytes_max` to accumulate. A single item is returned at once.
    pub(crate) fn drain_with(&self, bytes_max: usize, linger: Duration) -> Option<Vec<T>> {
        let mut state = self.state.lock();
        while state.items.is_empty() || state.lent {
            state.idle = true;
            self.idled.notify_all();
            if state.closed && !state.lent {
                state.ended = true;
                return None;
            }
            // Free the memory of a past burst before sleeping.
            state.items.shrink_to(ITEMS_KEEP);
            self.ready.wait(&mut state);
        }
        state.idle = false;
        if !linger.is_zero() && state.items.len() > 1 {
            let begun = Instant::now();
            while state.bytes < bytes_max && !state.closed {
                let left = linger.saturating_sub(begun.elapsed());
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

    /// Takes the items at the front of the queue that fit in `bytes_max`, without blocking. Takes
    /// none if `accepts` rejects any of them.
    pub(crate) fn take_if_all(&self, bytes_max: usize, accepts: impl Fn(&T) -> bool) -> Vec<T> {
        let mut state = self.state.lock();
        let mut count = 0;
        let mut bytes = 0;
        for (item, size) in &state.items {
            if bytes + size > bytes_max {
                break;
            }
            if !accepts(item) {
                return Vec::new();
            }
            count += 1;
            bytes += size;
        }
        state.bytes -= bytes;
        state.items.drain(..count).map(|(item, _)| item).collect()
    }

    /// Returns the last items that the worker took to the front of the queue, regardless of the
    /// limits.
    pub(crate) fn put_back(&self, items: Vec<T>, size_of: impl Fn(&T) -> usize) {
        if items.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        for item in items.into_iter().rev() {
            let bytes = size_of(&item);
            state.items.push_front((item, bytes));
            state.bytes += bytes;
        }
    }

    /// Rejects further pushes. Queued items are still delivered.
    pub(crate) fn close(&self) {
        self.state.lock().closed = true;
        self.ready.notify_all();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    /// Blocks until the queue is empty and the worker thread has finished processing the last item.
    pub(crate) fn wait_idle(&self) {
        let mut state = self.state.lock();
        while !state.idle || state.lent || !state.items.is_empty() {
            self.idled.wait(&mut state);
        }
    }

    /// Returns the number of queued items and their total bytes.
    pub(crate) fn load(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.items.len(), state.bytes)
    }
}

impl<T> State<T> {
    fn add(&mut self, item: T, bytes: usize) {
        self.items.push_back((item, bytes));
        self.bytes += bytes;
        self.pushed += 1;
    }

    fn lone(&self) -> Option<LoneTicket> {
        let is_lone = self.idle && !self.lent && !self.closed && self.items.len() == 1;
        is_lone.then_some(LoneTicket(self.pushed))
    }
}
