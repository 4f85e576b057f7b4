//! The ready queue: busy topics that have new messages and wait for their actor to be woken.
//!
//! An actor turn for one message costs nearly as much as a turn for ten, for both broker and
//! consumer. Busy topics are therefore woken a few at a time, yielding to the runtime in between. A
//! lightly loaded broker drains the queue at once; under load, messages accumulate in the queued
//! topics, so batches grow and throughput rises.
//!
//! Invariant: a quiet topic is woken immediately. A busy topic is queued at most once, for no
//! longer than [`WAIT_MS_MAX`] plus one scheduler round.

use super::stream::ActorSignals;
use danube_broker_telemetry::Clock;
use danube_core::Tick;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

/// Number of topics woken per scheduler round, per runtime worker thread.
const WAKES_PER_WORKER: usize = 8;
/// Maximum time from the arrival of a message until its topic's actor is woken, regardless of load.
const WAIT_MS_MAX: u64 = 50;
/// Cap on how long a topic counts as busy after its last batch. Each batch adds [`WAIT_MS_MAX`], so
/// bursty topics also benefit from batching.
const BUSY_MS_MAX: u64 = 500;

/// Wakes the actors of topics that have new messages, pacing busy topics so that their messages are
/// batched.
pub(crate) struct ReadyQueue {
    queue: Arc<ReadyTopics>,
    _waker_task: AbortOnDropHandle<()>,
}

/// Per-topic state of the ready queue.
#[derive(Debug, Default)]
pub(super) struct ReadyQueueSlot {
    /// Before this tick, a new message queues the topic's wake-up, so that messages are handled in
    /// batches. From this tick on, it wakes the topic's actor at once.
    quiet_at: AtomicU64,
    is_queued: AtomicBool,
}

#[derive(Default)]
struct ReadyTopics {
    /// Queued topics, each with the deadline by which it must be woken.
    topics: Mutex<VecDeque<(Arc<ActorSignals>, Tick)>>,
    /// Notified when the queue becomes non-empty.
    non_empty: Notify,
}

impl ReadyQueue {
    /// Creates an empty ready queue and spawns the task that drains it.
    pub(crate) fn start(clock: Clock) -> ReadyQueue {
        let queue = Arc::<ReadyTopics>::default();
        let task = tokio::spawn(Arc::clone(&queue).run(clock));
        ReadyQueue { queue, _waker_task: AbortOnDropHandle::new(task) }
    }

    /// Schedules a wake-up for a topic whose log has grown. `arrived` is when the messages reached
    /// the broker.
    pub(super) fn add(&self, topic: &Arc<ActorSignals>, arrived: Tick) {
        if topic.wakes_on_append() && self.queue.add(topic, arrived) {
            self.queue.non_empty.notify_one();
        }
    }
}

impl ReadyTopics {
    /// Wakes a quiet topic or enqueues a busy one. Returns whether this made the queue non-empty.
    fn add(&self, topic: &Arc<ActorSignals>, arrived: Tick) -> bool {
        let ReadyQueueSlot { quiet_at, is_queued } = &topic.ready_slot;
        let wake_by = arrived.after_ms(WAIT_MS_MAX);
        let busy_ms = quiet_at.load(Ordering::Relaxed).saturating_sub(arrived.0);
        quiet_at.store(arrived.0 + (busy_ms + WAIT_MS_MAX).min(BUSY_MS_MAX), Ordering::Relaxed);
        if busy_ms == 0 {
            topic.wake();
            return false;
        }
        if is_queued.swap(true, Ordering::SeqCst) {
            return false;
        }
        let mut topics = self.topics.lock();
        topics.push_back((Arc::clone(topic), wake_by));
        topics.len() == 1
    }

    async fn run(self: Arc<ReadyTopics>, clock: Clock) {
        let wakes_per_round =
            WAKES_PER_WORKER * tokio::runtime::Handle::current().metrics().num_workers();
        loop {
            self.non_empty.notified().await;
            while self.wake(wakes_per_round, clock.now()) {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Wakes the first `count` queued topics and all overdue ones. Returns whether any topics
    /// remain queued.
    fn wake(&self, count: usize, now: Tick) -> bool {
        let mut topics = self.topics.lock();
        let overdue = topics.iter().take_while(|(_, wake_by)| *wake_by <= now).count();
        let count = count.max(overdue).min(topics.len());
        let due: Vec<_> = topics.drain(..count).collect();
        let has_more = !topics.is_empty();
        drop(topics);
        for (topic, _) in due {
            // Clear the flag before waking, so that a message that the turn misses enqueues the
            // topic again.
            topic.ready_slot.is_queued.store(false, Ordering::SeqCst);
            topic.wake();
        }
        has_more
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::task::{Context, Waker};

    /// Returns the indexes of the topics woken since the last call.
    fn woken(topics: &[Arc<ActorSignals>]) -> Vec<usize> {
        let cx = Context::from_waker(Waker::noop());
        (0..topics.len()).filter(|at| topics[*at].poll_woken(&cx).is_ready()).collect()
    }

    #[test]
    fn busy_topics_wake_once_in_order_and_quiet_topics_skip_the_queue() {
        let queue = ReadyTopics::default();
        let topics = [(); 4].map(|()| Arc::<ActorSignals>::default());
        for (topic, arrived) in topics.iter().zip([0, 30, 30, 30]) {
            assert!(!queue.add(topic, Tick(arrived)));
        }
        assert_eq!(woken(&topics), [0, 1, 2, 3], "all were quiet");
        let first = [3, 1, 3, 2, 0].map(|at| queue.add(&topics[at], Tick(WAIT_MS_MAX)));
        assert_eq!((first, woken(&topics)), ([true, false, false, false, false], vec![0]));
        assert!(queue.wake(2, Tick(WAIT_MS_MAX)));
        assert_eq!(woken(&topics), [1, 3]);
        queue.add(&topics[3], Tick(WAIT_MS_MAX));
        assert!(!queue.wake(2, Tick(WAIT_MS_MAX)));
        assert_eq!(woken(&topics), [2, 3], "a topic that was just woken can be queued again");
    }

    #[test]
    fn topic_counts_as_busy_for_a_bounded_time_after_a_burst() {
        for (pause_ms, is_quiet) in [(BUSY_MS_MAX - 1, false), (BUSY_MS_MAX, true)] {
            let queue = ReadyTopics::default();
            let topics = [Arc::<ActorSignals>::default()];
            (0..1_000).for_each(|_| _ = queue.add(&topics[0], Tick(0)));
            queue.wake(1, Tick(0));
            woken(&topics);
            queue.add(&topics[0], Tick(pause_ms));
            assert_eq!(woken(&topics) == [0], is_quiet);
        }
    }

    #[test]
    fn all_overdue_topics_are_woken_in_one_round() {
        let queue = ReadyTopics::default();
        let topics = [(); 4].map(|()| Arc::<ActorSignals>::default());
        for (topic, arrived) in topics.iter().zip(0..) {
            queue.add(topic, Tick(0));
            queue.add(topic, Tick(arrived));
        }
        woken(&topics);
        assert!(queue.wake(1, Tick(2 + WAIT_MS_MAX)));
        assert_eq!(woken(&topics), [0, 1, 2]);
    }

    #[tokio::test]
    async fn queue_longer_than_one_round_drains_without_new_messages() {
        let queue = ReadyQueue::start(Clock::start());
        let topics = [(); 3 * WAKES_PER_WORKER].map(|()| Arc::<ActorSignals>::default());
        for topic in &topics {
            topic.set_wakes_on_append(true);
            (0..2).for_each(|_| queue.add(topic, Tick(1 << 40)));
        }
        woken(&topics);
        let all = futures::future::join_all(
            topics.iter().map(|topic| poll_fn(|cx| topic.poll_woken(cx))),
        );
        tokio::time::timeout(danube_broker_node::CALL_TIMEOUT, all).await.expect("all are woken");
    }
}
