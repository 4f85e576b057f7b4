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
pub struct Turns {
    consumers: BTreeMap<u32, Consumer>,
    queues: BTreeMap<u32, Queue>,
    /// Consumers that have both pending messages and credit, in turn order and without duplicates.
    line: VecDeque<u32>,
}

#[derive(Debug, Default)]
struct Consumer {
    messages: u64,
    bytes: u64,
    queues: BTreeSet<u32>,
    /// The consumer's queues that have pending messages, in turn order and without duplicates.
    line: VecDeque<u32>,
    is_in_line: bool,
}

#[derive(Debug)]
struct Queue {
    consumer: u32,
    is_in_line: bool,
}

/// The amount that one queue may send in its turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    /// The id of the queue whose turn it is.
    pub queue: u32,
    /// Maximum number of messages to send in this turn; at least 1.
    pub messages: u64,
    /// Byte budget of this turn; at least 1. The last message sent may exceed it.
    pub bytes: u64,
}

impl Turns {
    /// Registers a consumer. Returns `false` if its id is already registered.
    pub fn open(&mut self, consumer: u32) -> bool {
        let is_new = !self.consumers.contains_key(&consumer);
        self.consumers.entry(consumer).or_default();
        is_new
    }

    /// Removes a consumer and its queues, and returns the ids of those queues.
    pub fn close(&mut self, consumer: u32) -> BTreeSet<u32> {
        let queues = self.consumers.remove(&consumer).map(|known| known.queues).unwrap_or_default();
        for queue in &queues {
            self.queues.remove(queue);
        }
        queues
    }

    /// Adds a queue to a consumer and marks it ready. Returns `false` if the consumer is unknown.
    pub fn join(&mut self, consumer: u32, queue: u32) -> bool {
        let Some(known) = self.consumers.get_mut(&consumer) else { return false };
        known.queues.insert(queue);
        self.queues.insert(queue, Queue { consumer, is_in_line: false });
        self.ready(queue);
        true
    }

    /// Removes a queue from the schedule.
    pub fn leave(&mut self, queue: u32) {
        let Some(Queue { consumer, is_in_line }) = self.queues.remove(&queue) else { return };
        if let Some(known) = self.consumers.get_mut(&consumer) {
            known.queues.remove(&queue);
            if is_in_line {
                known.line.retain(|other| *other != queue);
            }
        }
        self.line_up(consumer);
    }

    /// Adds message and byte credit to a consumer.
    pub fn give(&mut self, consumer: u32, messages: u64, bytes: u64) {
        // Credit for a closed consumer is ignored.
        let Some(known) = self.consumers.get_mut(&consumer) else { return };
        known.messages = known.messages.saturating_add(messages);
        known.bytes = known.bytes.saturating_add(bytes);
        self.line_up(consumer);
    }

    /// Marks a queue as having messages to send. Idempotent.
    pub fn ready(&mut self, queue: u32) {
        let Some(known) = self.queues.get_mut(&queue) else { return };
        if std::mem::replace(&mut known.is_in_line, true) {
            return;
        }
        let consumer = known.consumer;
        if let Some(known) = self.consumers.get_mut(&consumer) {
            known.line.push_back(queue);
        }
        self.line_up(consumer);
    }

    fn line_up(&mut self, consumer: u32) {
        let Some(known) = self.consumers.get_mut(&consumer) else { return };
        let may_send = !known.line.is_empty() && known.messages > 0 && known.bytes > 0;
        if may_send && !std::mem::replace(&mut known.is_in_line, true) {
            self.line.push_back(consumer);
        }
    }

    /// Returns the next queue to send and its fair share of `capacity` messages. The caller must
    /// then call [`finish_turn`](Self::finish_turn) or [`remove_queue`](Self::remove_queue).
    pub fn next(&mut self, room: u64) -> Option<Share> {
        loop {
            let consumer = self.line.pop_front()?;
            // The consumer may have closed, or its ready queue may have been removed.
            let Some(known) = self.consumers.get_mut(&consumer) else { continue };
            known.is_in_line = false;
            let Some(queue) = known.line.pop_front() else { continue };
            if let Some(queue) = self.queues.get_mut(&queue) {
                queue.is_in_line = false;
            }
            let room = room / (self.line.len() as u64 + 1);
            let messages = room.min(known.messages) / (known.line.len() as u64 + 1);
            return Some(Share { queue, messages: messages.max(1), bytes: known.bytes });
        }
    }

    /// Ends a queue's turn: deducts what it sent from the consumer's credit, and reschedules the
    /// queue if it has more.
    pub fn took(&mut self, queue: u32, messages: u64, bytes: u64, has_more: bool) {
        let Some(consumer) = self.queues.get(&queue).map(|known| known.consumer) else { return };
        if let Some(known) = self.consumers.get_mut(&consumer) {
            known.messages = known.messages.saturating_sub(messages);
            known.bytes = known.bytes.saturating_sub(bytes);
        }
        match has_more {
            true => self.ready(queue),
            false => self.line_up(consumer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A random input to the scheduler.
    #[derive(Debug, Clone)]
    enum Happening {
        /// A number of messages arrive in a queue.
        Come(u32, u64),
        /// The consumer grants credit.
        Give(u64),
        /// A frame with capacity for this many messages is filled.
        Fill(u64),
        Leave(u32),
    }

    fn happening() -> impl Strategy<Value = Happening> {
        prop_oneof![
            4 => (1_u32..8, 1_u64..40).prop_map(|(queue, count)| Happening::Come(queue, count)),
            2 => (0_u64..30).prop_map(Happening::Give),
            4 => (1_u64..20).prop_map(Happening::Fill),
            1 => (1_u32..8).prop_map(Happening::Leave),
        ]
    }

    proptest! {
        #[test]
        fn nobody_gets_two_turns_before_another_gets_one(
            happenings in prop::collection::vec(happening(), 1..200),
        ) {
            let mut turns = Turns::default();
            prop_assert!(turns.open(1) && !turns.open(1));
            let mut work: BTreeMap<u32, u64> = BTreeMap::new();
            // For each ready queue, the turns that other queues have had while it waited.
            let mut passed: BTreeMap<u32, BTreeMap<u32, u32>> = BTreeMap::new();
            let mut credit = 0;
            for queue in 1..8 {
                prop_assert!(turns.join(1, queue));
                work.insert(queue, 0);
            }
            for happening in happenings {
                match happening {
                    Happening::Come(queue, count) => {
                        if let Some(waiting) = work.get_mut(&queue) {
                            *waiting += count;
                            turns.ready(queue);
                        }
                    }
                    Happening::Give(messages) => {
                        credit += messages;
                        turns.give(1, messages, messages * 100);
                    }
                    Happening::Leave(queue) => {
                        turns.leave(queue);
                        work.remove(&queue);
                        passed.remove(&queue);
                    }
                    Happening::Fill(mut room) => {
                        while room > 0 && let Some(share) = turns.next(room) {
                            prop_assert!((1..=room.min(credit)).contains(&share.messages));
                            let waiting = work.get_mut(&share.queue).expect("it has not left");
                            let sent = share.messages.min(*waiting);
                            *waiting -= sent;
                            turns.took(share.queue, sent, sent, *waiting > 0);
                            (room, credit) = (room - sent, credit - sent);
                            passed.remove(&share.queue);
                            for (queue, _) in work.iter().filter(|(q, left)| **q != share.queue && **left > 0) {
                                let times = passed.entry(*queue).or_default();
                                let times = times.entry(share.queue).or_default();
                                *times += u32::from(sent > 0);
                                prop_assert!(*times < 2, "queue {queue} waits while {} has two turns", share.queue);
                            }
                        }
                        let left: u64 = work.values().sum();
                        prop_assert!(room == 0 || credit == 0 || left == 0, "{left} messages were left despite free capacity and credit");
                    }
                }
            }
        }
    }

    #[test]
    fn a_consumer_with_one_queue_is_not_behind_one_with_a_thousand() {
        let mut turns = Turns::default();
        for (consumer, queues) in [(1, 1..1_001), (2, 2_000..2_001)] {
            turns.open(consumer);
            queues.for_each(|queue| assert!(turns.join(consumer, queue)));
            turns.give(consumer, 10_000, 10_000);
        }
        let order = [0; 4].map(|_| {
            let share = turns.next(512).expect("both have work");
            turns.took(share.queue, 1, 1, true);
            share.queue
        });
        assert_eq!(order, [1, 2_000, 2, 2_000]);
    }

    #[test]
    fn a_queue_alone_gets_everything_and_many_get_a_share() {
        let mut turns = Turns::default();
        turns.open(1);
        turns.join(1, 10);
        assert_eq!(turns.next(512), None, "no credit was granted");
        turns.give(1, 100, 1_000);
        assert_eq!(turns.next(512), Some(Share { queue: 10, messages: 100, bytes: 1_000 }));
        turns.took(10, 20, 2_000, true);
        assert_eq!(turns.next(512), None, "the last message used up the byte credit");
        (11..14).for_each(|queue| assert!(turns.join(1, queue)));
        turns.give(1, 0, 1_000);
        assert_eq!(turns.next(512), Some(Share { queue: 10, messages: 20, bytes: 1_000 }));
        assert_eq!(turns.close(1), BTreeSet::from([10, 11, 12, 13]));
        assert_eq!((turns.next(512), turns.join(1, 14)), (None, false));
    }
}
