//! Wakes the calls that wait for tasks to finish, to become blocked or to log something.

use danube_core::Offset;
use danube_core::delivery::records::TaskStep;
use danube_core::delivery::{ProgressRecord, ProgressStep};
use danube_core::lazy_box::LazyBox;
use std::collections::BTreeMap;
use std::sync::Weak;
use tokio::sync::Notify;

/// Maximum number of watched tasks per partition. A further call returns only at its timeout.
const WATCHED_MAX: usize = 1 << 20;
/// Number of entries up to which those of finished calls are left in place.
const SWEEP_LEN_MIN: usize = 1_024;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WakeOn {
    End,
    EndOrEntry,
}

#[derive(Default)]
pub(super) struct TaskWatchers {
    /// The waiting calls, keyed by the task, the reason to wake, and the address of the call's
    /// notifier.
    calls: LazyBox<BTreeMap<(Offset, WakeOn, usize), Weak<Notify>>>,
    len_after_sweep: usize,
}

fn wake(call: &Weak<Notify>) {
    call.upgrade().inspect(|call| call.notify_one());
}

impl TaskWatchers {
    pub(super) fn add(&mut self, offsets: &[Offset], on: WakeOn, call: &Weak<Notify>) {
        if self.calls.len() >= (2 * self.len_after_sweep).clamp(SWEEP_LEN_MIN, WATCHED_MAX) {
            self.calls.retain(|_, call| call.strong_count() > 0);
            self.len_after_sweep = self.calls.len();
        }
        if self.calls.len() < WATCHED_MAX {
            self.calls.extend(
                offsets.iter().map(|offset| ((*offset, on, call.as_ptr().addr()), call.clone())),
            );
        }
    }

    /// Wakes all waiting requests. A cancellation needs this, because it may affect tasks that no
    /// subscription has read yet.
    pub(super) fn wake_all(&self) {
        self.calls.values().for_each(wake);
    }

    pub(super) fn on_progress(&mut self, records: &[ProgressRecord]) {
        if self.calls.is_empty() {
            return;
        }
        for record in records {
            let (first, end, on) = match &record.step {
                &ProgressStep::Finished { first, end } => (first, end, WakeOn::End),
                &ProgressStep::Failed { offset, blocked: true, .. } => {
                    (offset, offset.next(), WakeOn::End)
                }
                &ProgressStep::Moved { cursor } => (Offset(0), cursor, WakeOn::End),
                ProgressStep::Task(step) => match **step {
                    TaskStep::Logged(offset, _) => (offset, offset.next(), WakeOn::EndOrEntry),
                    _ => continue,
                },
                _ => continue,
            };
            self.calls
                .extract_if((first, on, 0)..(end, WakeOn::End, 0), |_, _| true)
                .for_each(|(_, call)| wake(&call));
        }
    }
}

impl Drop for TaskWatchers {
    /// Sends the calls on to the topic's next actor or owner.
    fn drop(&mut self) {
        self.wake_all();
    }
}
