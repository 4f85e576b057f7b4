//! Write acknowledgements that are deferred until their frames are in remote storage: the object
//! store, or the write buffer (a low-latency store in front of it). Each is completed exactly once,
//! in journal order.

use crate::error::AppendError;
use crate::shared::completion::{Completions, call_guarded};
use danube_core::intent::Persistence;
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::fmt;

/// Maximum number of deferred acknowledgements per destination; further writes fail with an unknown
/// outcome, because their frames are in the journal.
const DEFERRED_ACKS_MAX: usize = 256 << 10;

/// The callback that completes one deferred acknowledgement.
pub(crate) type AckCallback = Box<dyn FnOnce(Result<(), AppendError>, &mut Completions) + Send>;
/// A callback that tells the uploader that an acknowledgement is waiting.
pub(crate) type WaiterNotifier = Box<dyn Fn() + Send + Sync>;

/// The deferred acknowledgements of the log, by remote destination.
#[derive(Debug, Default)]
pub(crate) struct DeferredAcks {
    /// Write acknowledgements that are held until their data is in the object store.
    pub object_store: DeferredAckQueue,
    /// Write acknowledgements that are held until their data is in the remote write buffer or, if
    /// that happens first, in the object store.
    pub buffer: DeferredAckQueue,
}

impl DeferredAcks {
    /// Returns the queue that holds the acknowledgements of writes with persistence `level` until
    /// they are stored remotely, or `None` if that level needs only the local log.
    pub(crate) fn queue_for(&self, level: Persistence) -> Option<&DeferredAckQueue> {
        match level {
            Persistence::None | Persistence::Wal | Persistence::WalShipped => None,
            Persistence::WalBuffered => Some(&self.buffer),
            Persistence::Tier => Some(&self.object_store),
        }
    }

    /// Fails all pending and future deferred acknowledgements.
    pub(crate) fn close(&self) {
        self.object_store.close();
        self.buffer.close();
    }
}

/// The acknowledgements that wait for one remote destination.
#[derive(Default)]
pub(crate) struct DeferredAckQueue(Mutex<State>);

#[derive(Default)]
struct State {
    /// Pending acknowledgements, in ascending order of log sequence number.
    pending: VecDeque<(u64, AckCallback)>,
    /// All frames below this log sequence number are stored remotely.
    stored_below: u64,
    /// Whether a thread is completing acknowledgements. Others leave theirs in `due` for it, so
    /// that none overtakes an earlier one.
    completing: bool,
    due: Vec<(AckCallback, Result<(), AppendError>)>,
    notifier: Option<WaiterNotifier>,
    /// If set, new writes are acknowledged at once with this result instead of waiting for remote
    /// storage.
    outcome: Option<Result<(), AppendError>>,
}

impl State {
    fn is_closed(&self) -> bool {
        matches!(self.outcome, Some(Err(AppendError::Closed)))
    }
}

impl DeferredAckQueue {
    /// Calls `callback` once frame `lsn` and all earlier frames are stored remotely.
    pub(crate) fn push(
        &self,
        lsn: u64,
        callback: impl FnOnce(Result<(), AppendError>) + Send + 'static,
    ) {
        self.push_after(&mut Completions::default(), lsn, Box::new(|stored, _| callback(stored)));
    }

    /// Works like [`push`](Self::push), for an acknowledgement that must not overtake `earlier`.
    pub(crate) fn push_after(&self, earlier: &mut Completions, lsn: u64, callback: AckCallback) {
        let mut state = self.0.lock();
        let outcome = match &state.outcome {
            _ if lsn < state.stored_below => Some(Ok(())),
            None if state.pending.len() >= DEFERRED_ACKS_MAX => Some(Err(AppendError::NotUploaded)),
            outcome => outcome.clone(),
        };
        match outcome {
            Some(outcome) if !state.completing => {
                drop(state);
                callback(outcome, earlier);
            }
            // From here on, another thread may complete it at any time.
            _ if !earlier.is_empty() => {
                drop(state);
                earlier.deliver();
                self.push_after(earlier, lsn, callback);
            }
            Some(outcome) => state.due.push((callback, outcome)),
            // The uploader already knows that it must store this frame.
            None if state.pending.back().is_some_and(|(last, _)| *last >= lsn) => {
                let at = state.pending.partition_point(|(earlier, _)| *earlier <= lsn);
                state.pending.insert(at, (lsn, callback));
            }
            None => {
                state.pending.push_back((lsn, callback));
                if let Some(notifier) = &state.notifier {
                    notifier();
                }
            }
        }
    }

    /// Returns the log sequence number below which all frames are stored remotely.
    pub(crate) fn stored_below(&self) -> u64 {
        self.0.lock().stored_below
    }

    /// Sets or clears the callback that runs whenever an acknowledgement starts waiting. It runs at
    /// once if one already is.
    pub(crate) fn set_notifier(&self, notifier: Option<WaiterNotifier>) {
        let mut state = self.0.lock();
        if let Some(notifier) = notifier.as_ref().filter(|_| !state.pending.is_empty()) {
            notifier();
        }
        state.notifier = notifier;
    }

    /// Records that all frames below log sequence number `end` are stored remotely, and
    /// acknowledges the writes that waited for them.
    pub(crate) fn mark_stored(&self, end: u64) {
        let mut state = self.0.lock();
        state.stored_below = state.stored_below.max(end);
        complete_below(state, end, &Ok(()));
    }

    /// Fails all pending acknowledgements, because uploads have stopped.
    pub(crate) fn fail_pending(&self) {
        complete_below(self.0.lock(), u64::MAX, &Err(AppendError::NotUploaded));
    }

    /// Completes all pending acknowledgements with `outcome`, and future ones too until
    /// [`resume`](Self::resume) is called.
    pub(crate) fn bypass(&self, outcome: &Result<(), AppendError>) {
        let mut state = self.0.lock();
        if !state.is_closed() {
            state.outcome = Some(outcome.clone());
        }
        complete_below(state, u64::MAX, outcome);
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
        let mut state = self.0.lock();
        state.outcome = Some(Err(AppendError::Closed));
        complete_below(state, u64::MAX, &Err(AppendError::NotUploaded));
    }
}

/// Completes the pending acknowledgements of the frames below `end` with `outcome`.
fn complete_below(mut state: MutexGuard<'_, State>, end: u64, outcome: &Result<(), AppendError>) {
    let State { pending, due, completing, .. } = &mut *state;
    let count = pending.partition_point(|(lsn, _)| *lsn < end);
    due.extend(pending.drain(..count).map(|(_, callback)| (callback, outcome.clone())));
    if std::mem::replace(completing, true) {
        return;
    }
    while !state.due.is_empty() {
        let due = std::mem::take(&mut state.due);
        MutexGuard::unlocked(&mut state, || {
            let mut completions = Completions::default();
            for (callback, outcome) in due {
                call_guarded(|| callback(outcome, &mut completions));
            }
        });
    }
    state.completing = false;
}

impl fmt::Debug for DeferredAckQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeferredAckQueue").finish_non_exhaustive()
    }
}
