//! Acknowledgements that are deferred until their frames are in the object store or the write
//! buffer. Each is completed exactly once, in journal order.

use crate::error::AppendError;
use danube_core::intent::Persistence;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fmt;

/// Maximum number of deferred acknowledgements per destination; further writes fail as if the queue
/// were full.
const WAITING_MAX: usize = 256 << 10;

/// The callback that completes one deferred acknowledgement.
pub(crate) type Answer = Box<dyn FnOnce(Result<(), AppendError>) + Send>;
/// A callback that tells the uploader that an acknowledgement is waiting.
pub(crate) type Ring = Box<dyn Fn() + Send + Sync>;

/// The deferred acknowledgements of the log, by remote destination.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    /// Acknowledgements that wait for the object store.
    pub store: Waiting,
    /// Acknowledgements that wait for the write buffer. An upload to the object store completes
    /// them too.
    pub buffer: Waiting,
}

impl Waits {
    /// Returns the queue in which writes with persistence `level` wait, or `None` if they are
    /// acknowledged locally.
    pub(crate) fn of(&self, level: Persistence) -> Option<&Waiting> {
        match level {
            Persistence::None | Persistence::Wal | Persistence::WalShipped => None,
            Persistence::WalBuffered => Some(&self.buffer),
            Persistence::Tier => Some(&self.store),
        }
    }

    /// Fails all pending and future deferred acknowledgements.
    pub(crate) fn close(&self) {
        self.store.close();
        self.buffer.close();
    }
}

/// The acknowledgements that wait for one remote destination.
#[derive(Default)]
pub(crate) struct Waiting(Mutex<State>);

#[derive(Default)]
struct State {
    /// Pending acknowledgements, in ascending order of log sequence number.
    answers: VecDeque<(u64, Answer)>,
    /// All frames below this log sequence number are stored remotely.
    safe: u64,
    ring: Option<Ring>,
    /// If set, new writes complete at once with this result instead of waiting.
    outcome: Option<Result<(), AppendError>>,
}

impl State {
    fn is_closed(&self) -> bool {
        matches!(self.outcome, Some(Err(AppendError::Closed)))
    }
}

impl Waiting {
    /// Calls `callback` once frame `lsn` and all earlier frames are stored remotely.
    pub(crate) fn push(&self, lsn: u64, answer: Answer) {
        let mut state = self.0.lock();
        let outcome = match &state.outcome {
            _ if lsn < state.safe => Ok(()),
            Some(outcome) => outcome.clone(),
            None if state.answers.len() >= WAITING_MAX => Err(AppendError::Full),
            None => {
                state.answers.push_back((lsn, answer));
                if let Some(ring) = &state.ring {
                    ring();
                }
                return;
            }
        };
        drop(state);
        answer(outcome);
    }

    /// Sets or clears the callback that runs whenever an acknowledgement starts waiting. It runs at
    /// once if one already is.
    pub(crate) fn tell(&self, ring: Option<Ring>) {
        let mut state = self.0.lock();
        if let Some(ring) = ring.as_ref().filter(|_| !state.answers.is_empty()) {
            ring();
        }
        state.ring = ring;
    }

    /// Completes the acknowledgements of all frames below log sequence number `end`.
    pub(crate) fn safe(&self, end: u64) {
        let mut state = self.0.lock();
        state.safe = state.safe.max(end);
        let due = state.answers.partition_point(|(lsn, _)| *lsn < end);
        let due: Vec<_> = state.answers.drain(..due).collect();
        drop(state);
        due.into_iter().for_each(|(_, answer)| answer(Ok(())));
    }

    /// Fails all pending acknowledgements, because uploads have stopped.
    pub(crate) fn give_up(&self) {
        self.settle(&Err(AppendError::Unshipped));
    }

    /// Completes all pending acknowledgements with `outcome`, and future ones too until
    /// [`resume`](Self::resume) is called.
    pub(crate) fn leave(&self, outcome: &Result<(), AppendError>) {
        let mut state = self.0.lock();
        if !state.is_closed() {
            state.outcome = Some(outcome.clone());
        }
        drop(state);
        self.settle(outcome);
    }

    /// Makes new acknowledgements wait for the remote destination again.
    pub(crate) fn resume(&self) {
        let mut state = self.0.lock();
        if !state.is_closed() {
            state.outcome = None;
        }
    }

    /// Fails all pending and future acknowledgements, permanently.
    pub(crate) fn close(&self) {
        self.0.lock().outcome = Some(Err(AppendError::Closed));
        self.give_up();
    }

    fn settle(&self, outcome: &Result<(), AppendError>) {
        let answers = std::mem::take(&mut self.0.lock().answers);
        answers.into_iter().for_each(|(_, answer)| answer(outcome.clone()));
    }
}

impl fmt::Debug for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeferredAckQueue").finish_non_exhaustive()
    }
}
