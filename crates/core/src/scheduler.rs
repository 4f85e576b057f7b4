//! Round-robin scheduling of the consumers and topics that share one connection.
//!
//! A consumer has one queue per topic that it receives from, and its queues share its flow-control
//! credit. Consumers with pending messages and credit take turns, as do the queues within a
//! consumer. The caller must not reuse consumer or queue ids.
//!
//! Invariant: a ready queue gets a turn before any other queue of its consumer gets two. The same
//! holds among consumers that have credit.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A two-level round-robin scheduler that picks which consumer, and which of its queues, sends next
/// on a connection.
#[derive(Debug, Default)]
pub struct FairScheduler {
    consumers: BTreeMap<u32, ScheduledConsumer>,
    queues: BTreeMap<u32, ScheduledQueue>,
    /// Consumers that have both pending messages and credit, in turn order and without duplicates.
    ready_consumers: VecDeque<u32>,
    /// The consumers that have pending messages and no credit, and want to be notified of that.
    /// There are no duplicates.
    starved_consumers: Vec<u32>,
}

#[derive(Debug, Default)]
struct ScheduledConsumer {
    messages: u64,
    bytes: u64,
    queues: BTreeSet<u32>,
    /// The consumer's queues that have pending messages, in turn order and without duplicates.
    ready_queues: VecDeque<u32>,
    is_scheduled: bool,
    watch: Watch,
}

impl ScheduledConsumer {
    fn has_credit(&self) -> bool {
        self.messages > 0 && self.bytes > 0
    }
}

/// Whether a consumer wants to be notified when a message is ready for it but it has no credit.
#[derive(Debug, Default, PartialEq, Eq)]
enum Watch {
    #[default]
    Off,
    On,
    /// The consumer is in [`FairScheduler::starved_consumers`].
    Listed,
}

#[derive(Debug)]
struct ScheduledQueue {
    consumer: u32,
    is_scheduled: bool,
}

/// How many messages and bytes one queue may send on a shared connection in its round-robin turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SendQuota {
    /// The id of the queue whose turn it is.
    pub queue: u32,
    /// Maximum number of messages to send in this turn; at least 1.
    pub messages: u64,
    /// Byte budget of this turn; at least 1. The last message sent may exceed it.
    pub bytes: u64,
}

impl FairScheduler {
    /// Registers a consumer. Returns `false` if its id is already registered.
    pub fn add_consumer(&mut self, consumer: u32) -> bool {
        let is_new = !self.consumers.contains_key(&consumer);
        self.consumers.entry(consumer).or_default();
        is_new
    }

    /// Removes a consumer and its queues, and returns the ids of those queues.
    pub fn remove_consumer(&mut self, consumer: u32) -> BTreeSet<u32> {
        let queues = self.consumers.remove(&consumer).map(|entry| entry.queues).unwrap_or_default();
        for queue in &queues {
            self.queues.remove(queue);
        }
        self.starved_consumers.retain(|other| *other != consumer);
        queues
    }

    /// Registers one of a consumer's per-topic queues and schedules it to send. Returns `false` if
    /// the consumer is unknown.
    pub fn add_queue(&mut self, consumer: u32, queue: u32) -> bool {
        let Some(entry) = self.consumers.get_mut(&consumer) else { return false };
        entry.queues.insert(queue);
        self.queues.insert(queue, ScheduledQueue { consumer, is_scheduled: false });
        self.mark_ready(queue);
        true
    }

    /// Removes a queue from the schedule.
    pub fn remove_queue(&mut self, queue: u32) {
        self.mark_idle(queue);
        if let Some(ScheduledQueue { consumer, .. }) = self.queues.remove(&queue)
            && let Some(entry) = self.consumers.get_mut(&consumer)
        {
            entry.queues.remove(&queue);
        }
    }

    /// Marks a queue as having nothing to send, and removes it from the round robin.
    pub fn mark_idle(&mut self, queue: u32) {
        let Some(entry) = self.queues.get_mut(&queue) else { return };
        let consumer = entry.consumer;
        if std::mem::take(&mut entry.is_scheduled)
            && let Some(entry) = self.consumers.get_mut(&consumer)
        {
            entry.ready_queues.retain(|other| *other != queue);
        }
        self.schedule_if_ready(consumer);
    }

    /// Adds flow-control credit, in messages and bytes, that a consumer has granted.
    pub fn add_credit(&mut self, consumer: u32, messages: u64, bytes: u64) {
        // Credit for a closed consumer is ignored.
        let Some(entry) = self.consumers.get_mut(&consumer) else { return };
        entry.messages = entry.messages.saturating_add(messages);
        entry.bytes = entry.bytes.saturating_add(bytes);
        self.schedule_if_ready(consumer);
    }

    /// Takes back a consumer's unused message credit, and returns its amount.
    pub fn withdraw_credit(&mut self, consumer: u32) -> u64 {
        let Some(entry) = self.consumers.get_mut(&consumer) else { return 0 };
        let unused = std::mem::take(&mut entry.messages);
        self.schedule_if_ready(consumer);
        unused
    }

    /// Makes [`next_demand`](Self::next_demand) report the consumer once, when a message waits for
    /// its credit.
    pub fn watch(&mut self, consumer: u32) {
        if let Some(entry) = self.consumers.get_mut(&consumer)
            && entry.watch == Watch::Off
        {
            entry.watch = Watch::On;
            self.schedule_if_ready(consumer);
        }
    }

    /// Returns a watched consumer that has a message waiting but no credit, and stops watching it.
    /// `has_message` tests its ready queues: an empty queue is no longer marked ready, and one with
    /// a message keeps its position in the round robin.
    pub fn next_demand(&mut self, mut has_message: impl FnMut(u32) -> bool) -> Option<u32> {
        while let Some(consumer) = self.starved_consumers.pop() {
            let Some(entry) = self.consumers.get_mut(&consumer) else { continue };
            entry.watch = Watch::On;
            while !entry.has_credit()
                && let Some(queue) = entry.ready_queues.front().copied()
            {
                if has_message(queue) {
                    entry.watch = Watch::Off;
                    return Some(consumer);
                }
                entry.ready_queues.pop_front();
                if let Some(queue) = self.queues.get_mut(&queue) {
                    queue.is_scheduled = false;
                }
            }
        }
        None
    }

    /// Marks a queue as having messages to send. Idempotent.
    pub fn mark_ready(&mut self, queue: u32) {
        let Some(entry) = self.queues.get_mut(&queue) else { return };
        if std::mem::replace(&mut entry.is_scheduled, true) {
            return;
        }
        let consumer = entry.consumer;
        if let Some(entry) = self.consumers.get_mut(&consumer) {
            entry.ready_queues.push_back(queue);
        }
        self.schedule_if_ready(consumer);
    }

    fn schedule_if_ready(&mut self, consumer: u32) {
        let Some(entry) = self.consumers.get_mut(&consumer) else { return };
        if entry.ready_queues.is_empty() {
            return;
        }
        if entry.has_credit() {
            if !std::mem::replace(&mut entry.is_scheduled, true) {
                self.ready_consumers.push_back(consumer);
            }
        } else if entry.watch == Watch::On {
            entry.watch = Watch::Listed;
            self.starved_consumers.push(consumer);
        }
    }

    /// Picks the queue that sends next, and limits it to a fair share of the `capacity` messages
    /// that the connection can take. The caller must then call [`finish_turn`](Self::finish_turn)
    /// or [`remove_queue`](Self::remove_queue).
    pub fn next(&mut self, capacity: u64) -> Option<SendQuota> {
        loop {
            let consumer = self.ready_consumers.pop_front()?;
            // The consumer may have closed, or its ready queue may have been removed.
            let Some(entry) = self.consumers.get_mut(&consumer) else { continue };
            entry.is_scheduled = false;
            if !entry.has_credit() {
                // The consumer's credit was withdrawn after it was scheduled.
                continue;
            }
            let Some(queue) = entry.ready_queues.pop_front() else { continue };
            if let Some(queue) = self.queues.get_mut(&queue) {
                queue.is_scheduled = false;
            }
            let capacity = capacity / (self.ready_consumers.len() as u64 + 1);
            let messages = capacity.min(entry.messages) / (entry.ready_queues.len() as u64 + 1);
            return Some(SendQuota { queue, messages: messages.max(1), bytes: entry.bytes });
        }
    }

    /// Ends a queue's turn: deducts what it sent from the consumer's credit, and reschedules the
    /// queue if it has more.
    pub fn finish_turn(&mut self, queue: u32, messages: u64, bytes: u64, has_more: bool) {
        let Some(consumer) = self.queues.get(&queue).map(|entry| entry.consumer) else { return };
        if let Some(entry) = self.consumers.get_mut(&consumer) {
            entry.messages = entry.messages.saturating_sub(messages);
            entry.bytes = entry.bytes.saturating_sub(bytes);
        }
        if has_more { self.mark_ready(queue) } else { self.schedule_if_ready(consumer) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A random input to the scheduler.
    #[derive(Debug, Clone)]
    enum SchedulerInput {
        /// A number of messages arrive in a queue.
        Arrive(u32, u64),
        /// The consumer grants credit.
        Grant(u64),
        /// The connection sends a frame of up to this many messages.
        Fill(u64),
        Leave(u32),
    }

    fn input() -> impl Strategy<Value = SchedulerInput> {
        prop_oneof![
            4 => (1_u32..8, 1_u64..40).prop_map(
                |(queue, count)| SchedulerInput::Arrive(queue, count)
            ),
            2 => (0_u64..30).prop_map(SchedulerInput::Grant),
            4 => (1_u64..20).prop_map(SchedulerInput::Fill),
            1 => (1_u32..8).prop_map(SchedulerInput::Leave),
        ]
    }

    proptest! {
        #[test]
        fn no_queue_gets_two_turns_before_another_gets_one(
            inputs in prop::collection::vec(input(), 1..200),
        ) {
            let mut scheduler = FairScheduler::default();
            prop_assert!(scheduler.add_consumer(1) && !scheduler.add_consumer(1));
            let mut work: BTreeMap<u32, u64> = BTreeMap::new();
            // For each ready queue, the turns that other queues have had while it waited.
            let mut passed: BTreeMap<u32, BTreeMap<u32, u32>> = BTreeMap::new();
            let mut credit = 0;
            for queue in 1..8 {
                prop_assert!(scheduler.add_queue(1, queue));
                work.insert(queue, 0);
            }
            for input in inputs {
                match input {
                    SchedulerInput::Arrive(queue, count) => {
                        if let Some(waiting) = work.get_mut(&queue) {
                            *waiting += count;
                            scheduler.mark_ready(queue);
                        }
                    }
                    SchedulerInput::Grant(messages) => {
                        credit += messages;
                        scheduler.add_credit(1, messages, messages * 100);
                    }
                    SchedulerInput::Leave(queue) => {
                        scheduler.remove_queue(queue);
                        work.remove(&queue);
                        passed.remove(&queue);
                    }
                    SchedulerInput::Fill(mut capacity) => {
                        while capacity > 0 && let Some(quota) = scheduler.next(capacity) {
                            prop_assert!((1..=capacity.min(credit)).contains(&quota.messages));
                            let waiting = work.get_mut(&quota.queue).expect("the queue exists");
                            let sent = quota.messages.min(*waiting);
                            *waiting -= sent;
                            scheduler.finish_turn(quota.queue, sent, sent, *waiting > 0);
                            capacity -= sent;
                            credit -= sent;
                            passed.remove(&quota.queue);
                            for (queue, _) in work.iter().filter(
                                |(q, left)| **q != quota.queue && **left > 0
                            ) {
                                let times = passed.entry(*queue).or_default();
                                let times = times.entry(quota.queue).or_default();
                                *times += u32::from(sent > 0);
                                prop_assert!(
                                    *times < 2,
                                    "queue {queue} waits while {} has two turns",
                                    quota.queue
                                );
                            }
                        }
                        let left: u64 = work.values().sum();
                        prop_assert!(
                            capacity == 0 || credit == 0 || left == 0,
                            "{left} messages were left despite free capacity and credit"
                        );
                    }
                }
            }
        }
    }

    #[test]
    fn consumers_alternate_regardless_of_their_queue_count() {
        let mut scheduler = FairScheduler::default();
        for (consumer, queues) in [(1, 1..1_001), (2, 2_000..2_001)] {
            scheduler.add_consumer(consumer);
            queues.for_each(|queue| assert!(scheduler.add_queue(consumer, queue)));
            scheduler.add_credit(consumer, 10_000, 10_000);
        }
        let order = [0; 4].map(|_| {
            let quota = scheduler.next(512).expect("both have work");
            scheduler.finish_turn(quota.queue, 1, 1, true);
            quota.queue
        });
        assert_eq!(order, [1, 2_000, 2, 2_000]);
    }

    #[test]
    fn withdrawn_credit_is_not_used_and_a_watch_reports_one_waiting_message() {
        let mut scheduler = FairScheduler::default();
        scheduler.add_consumer(1);
        (10..13).for_each(|queue| assert!(scheduler.add_queue(1, queue)));
        scheduler.add_credit(1, 3, 1_000);
        scheduler.watch(1);
        assert_eq!(scheduler.next_demand(|_| true), None, "the consumer has credit");
        assert_eq!([1, 1, 2].map(|consumer| scheduler.withdraw_credit(consumer)), [3, 0, 0]);
        assert_eq!(scheduler.next(512), None);
        assert_eq!(scheduler.next_demand(|_| false), None, "the queues are empty");
        scheduler.mark_ready(12);
        scheduler.mark_ready(11);
        assert_eq!(scheduler.next_demand(|_| true), Some(1), "the watch has stood");
        scheduler.mark_ready(10);
        assert_eq!(scheduler.next_demand(|_| true), None, "the watch has ended");
        scheduler.watch(1);
        scheduler.add_credit(1, 1, 0);
        assert_eq!(scheduler.next_demand(|_| true), None);
        assert_eq!(scheduler.next(512), Some(SendQuota { queue: 12, messages: 1, bytes: 1_000 }));
        scheduler.finish_turn(12, 1, 1, false);
        assert_eq!(scheduler.next_demand(|queue| queue == 10), Some(1));
    }

    #[test]
    fn a_single_queue_gets_all_credit_and_several_share_it() {
        let mut scheduler = FairScheduler::default();
        scheduler.add_consumer(1);
        scheduler.add_queue(1, 10);
        assert_eq!(scheduler.next(512), None, "no credit was granted");
        scheduler.add_credit(1, 100, 1_000);
        assert_eq!(scheduler.next(512), Some(SendQuota { queue: 10, messages: 100, bytes: 1_000 }));
        scheduler.finish_turn(10, 20, 2_000, true);
        assert_eq!(scheduler.next(512), None, "the last message used up the byte credit");
        (11..14).for_each(|queue| assert!(scheduler.add_queue(1, queue)));
        scheduler.add_credit(1, 0, 1_000);
        assert_eq!(scheduler.next(512), Some(SendQuota { queue: 10, messages: 20, bytes: 1_000 }));
        assert_eq!(scheduler.remove_consumer(1), BTreeSet::from([10, 11, 12, 13]));
        assert_eq!((scheduler.next(512), scheduler.add_queue(1, 14)), (None, false));
    }
}
