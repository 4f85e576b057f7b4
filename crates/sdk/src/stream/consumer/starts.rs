//! Reports *starts*: which messages the application has received. If the consumer is lost, the
//! broker counts an attempt only for those.
//!
//! A start travels with its queue's next settlement, or alone after [`REPORT_DELAY`]. It is left
//! out if its message is settled by then, which is the usual case and costs the broker nothing.

use super::ranges::{DeliveryRanges, Range, subtract};
use super::stream_consumer::DeliveryQueue;
use danube_wire::proto::stream::Settle;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;

/// The longest time for which a start waits for a settlement to travel with.
const REPORT_DELAY: Duration = Duration::from_millis(100);

/// The starts of one delivery queue that have not been sent. Its lock is taken last.
#[derive(Debug, Default)]
pub(super) struct UnsentStarts(Mutex<UnsentState>);

#[derive(Debug, Default)]
struct UnsentState {
    ranges: DeliveryRanges,
    /// Whether the [`StartTimer`] lists the queue.
    is_scheduled: bool,
}

impl UnsentStarts {
    /// Adds a start. Returns true if the caller must [schedule](StartTimer::schedule) the queue.
    pub(super) fn push(&self, range: Range) -> bool {
        let mut state = self.0.lock();
        state.ranges.push(range);
        !std::mem::replace(&mut state.is_scheduled, true)
    }

    /// Removes the starts when the timer fires.
    pub(super) fn take_due(&self) -> DeliveryRanges {
        std::mem::take(&mut *self.0.lock()).ranges
    }

    /// Moves the starts into `settle`, except those of the messages that it settles. Its acks must
    /// be sorted.
    pub(super) fn add_to(&self, settle: &mut Settle) {
        let unsent = std::mem::take(&mut self.0.lock().ranges);
        settle.starts = subtract(settle.starts.iter().chain(unsent.iter()), &settle.acks);
        if settle.starts.is_empty() {
            return;
        }
        let nacked = settle.nacks.iter().filter_map(|nack| nack.range);
        let releases = settle.extensions.iter().filter(|extension| extension.by_ms == 0);
        let ended: DeliveryRanges =
            nacked.chain(releases.filter_map(|release| release.range)).collect();
        if !ended.is_empty() {
            settle.starts = subtract(&settle.starts, &ended.into_sorted());
        }
    }
}

/// One timer for the unsent starts of all queues of a consumer. It runs only while there are some.
#[derive(Debug, Default)]
pub(super) struct StartTimer {
    queues: Mutex<Vec<Weak<DeliveryQueue>>>,
    scheduled: Notify,
}

impl StartTimer {
    pub(super) fn schedule(&self, queue: &Arc<DeliveryQueue>) {
        let mut queues = self.queues.lock();
        if queues.is_empty() {
            self.scheduled.notify_one();
        }
        queues.push(Arc::downgrade(queue));
    }

    /// Waits until the starts of some queues are due, and returns those queues.
    pub(super) async fn due(&self) -> Vec<Arc<DeliveryQueue>> {
        self.scheduled.notified().await;
        tokio::time::sleep(REPORT_DELAY).await;
        let queues = std::mem::take(&mut *self.queues.lock());
        queues.iter().filter_map(Weak::upgrade).collect()
    }
}
