//! What a subscription is told: the inputs of [`Subscription::step`](super::Subscription::step).
//!
//! Events come from the log, from streams and from clients, in any order and with any numbers in
//! them. What they mean is decided in the `on_*` files.
//!
//! Law: no event makes the engine panic; one that does not fit the state changes nothing.

use crate::ids::{ConsumerId, Offset};
use crate::policy::FailurePolicy;
use crate::task::{QueuePolicy, Task};
use std::sync::Arc;

/// Something happened that may move the subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The log's visible end moved.
    Tail {
        /// One past the last message.
        next: Offset,
    },
    /// No message has these offsets, and none will: a power loss took them after they were
    /// promised. They are no backlog, and reading passes over them. To be told before the tail moves
    /// past them, and again to an engine that starts anew.
    Gap {
        /// The first of them.
        first: Offset,
        /// One past the last of them.
        end: Offset,
    },
    /// The answer to [`Effect::Fetch`](super::Effect::Fetch).
    Fetched {
        /// The messages, in offset order. An offset from where the fetch began up to `next` that
        /// is not here is not in the log: it is skipped, recorded and noted as a gap.
        items: Vec<Item>,
        /// Where reading goes on.
        next: Offset,
    },
    /// The log could not be read; the engine asks again after a second.
    FetchFailed,
    /// The answer to [`Effect::Refetch`](super::Effect::Refetch).
    Refetched {
        /// Where the read began.
        from: Offset,
        /// The messages, in offset order. An offset from `from` up to `next` that is not here is
        /// not in the log any more: it is skipped, recorded and noted as a gap.
        items: Vec<Item>,
        /// One past the last offset that was read; what was wanted from there on is asked again.
        next: Offset,
    },
    /// A message could not be read again; the engine asks again after a second.
    RefetchFailed {
        /// Where the read began.
        from: Offset,
    },
    /// A consumer subscribed. The same one again refreshes its filters.
    Attached {
        /// Who.
        consumer: ConsumerId,
        /// Patterns of the keys it wants (KeyShared only); none means everything.
        key_filters: Vec<String>,
    },
    /// A consumer's stream is open. It replaces an earlier stream of this consumer, whose
    /// `Drained` and `Closed` must not be sent any more.
    Opened {
        /// Whose.
        consumer: ConsumerId,
        /// Messages that its queue takes.
        room: u32,
    },
    /// The client of a consumer whose stream is open takes messages ahead of its application and
    /// cannot say which of them the application has: what it took is an attempt, and its time
    /// runs, only when the application can have seen it.
    ReadsAhead {
        /// Whose.
        consumer: ConsumerId,
    },
    /// The consumer is a worker: it is given no more than it runs, and each delivery is a lease that outlasts stream and
    /// broker. To be told in one step with `Opened`.
    Works {
        /// Who.
        consumer: ConsumerId,
        /// Most messages that it holds.
        concurrency: u32,
    },
    /// A worker does not take what is [stranded](super::Subscription::stranded) in its queue. The driver has made all entries of
    /// that void; they are drained when the worker has room again, and until then it is given nothing.
    Busy {
        /// Who.
        consumer: ConsumerId,
    },
    /// A worker that came back has spoken of all that it holds. What else was granted to it before never arrived.
    Reclaimed {
        /// Who.
        consumer: ConsumerId,
    },
    /// The connection took messages out of the stream's queue, in delivery order.
    Drained {
        /// Whose stream.
        consumer: ConsumerId,
        /// How many.
        count: u32,
    },
    /// A consumer's stream ended.
    Closed {
        /// Whose.
        consumer: ConsumerId,
        /// Whether it said goodbye: then what it held was not an attempt.
        clean: bool,
    },
    /// A consumer is gone for good, with its stream and its key filters.
    Detached {
        /// Who.
        consumer: ConsumerId,
    },
    /// A client finished with a message.
    Acked {
        /// Which.
        offset: Offset,
        /// For which delivery, where the wire can say so.
        attempt: Option<AttemptId>,
    },
    /// A client failed on a message.
    Nacked {
        /// Which.
        offset: Offset,
        /// For which delivery, where the wire can say so.
        attempt: Option<AttemptId>,
        /// Shortest delay before it comes again, in milliseconds.
        delay_ms: Option<u64>,
        /// The client's own words.
        reason: Option<String>,
    },
    /// A client needs more time for a message that it has, or shows that it is alive.
    Extended {
        /// Which.
        offset: Offset,
        /// For which delivery, where the wire can say so.
        attempt: Option<AttemptId>,
        /// How long from now on it may hold it, in milliseconds; bounded by
        /// [`Config`](super::Config). 0 gives it back at once, and the delivery does not count.
        by_ms: u64,
    },
    /// As `Extended`, by a client that is to keep the message through a restart; it may say how far it has come.
    Reported {
        /// Which.
        offset: Offset,
        /// For which delivery, where the wire can say so.
        attempt: Option<AttemptId>,
        /// What it says.
        report: Box<Report>,
    },
    /// A task is to wait until somebody resumes it. A delivery that is out ends, and does not count.
    Parked {
        /// Which.
        offset: Offset,
        /// For which delivery, where its worker says so.
        attempt: Option<AttemptId>,
        /// For what, and how long.
        park: Box<Park>,
    },
    /// A parked task is to go on.
    Resumed {
        /// Which.
        offset: Offset,
        /// For its next deliveries.
        answer: Arc<[u8]>,
    },
    /// A tree is cancelled. Of messages that are read from now on the driver says so itself.
    Cancelled {
        /// Its name.
        root: Arc<str>,
        /// The task that has this name, if it is one of this log.
        offset: Option<Offset>,
    },
    /// The topic has messages with queue attributes, or a policy to the same effect. It stays so.
    Reorders,
    /// Clients that read ahead use leases on this topic: what they are given is recorded, as for workers. It stays so.
    UsesLeases,
    /// The topic's policy for its tasks is another one now.
    QueueChanged(Arc<QueuePolicy>),
    /// The dead-letter copy is as durable as its topic promises.
    DeadLettered {
        /// Of which message.
        offset: Offset,
    },
    /// The dead-letter copy could not be written.
    DeadLetterFailed {
        /// Of which message.
        offset: Offset,
        /// Why, for people.
        reason: String,
    },
    /// The failure policy is another one now.
    PolicyChanged(FailurePolicy),
    /// `max_unacked_messages` is another one now; 0 counts as 1. The look-ahead grows with it.
    WindowChanged(u32),
    /// `max_subscription_dispatch_rate` is another one now; 0 is no limit.
    RateChanged(u32),
    /// Everything below `to` is gone from the log, because somebody wanted it so: it counts as finished,
    /// whoever has it. What is above stays as it is.
    Purged {
        /// The first message that is left.
        to: Offset,
    },
    /// Somebody put the cursor by hand.
    Seek {
        /// The first message to deliver.
        to: Offset,
    },
    /// The moment of [`next_deadline`](super::Subscription::next_deadline) has come.
    Deadline,
}

/// What the engine needs to know of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// Where it is in the log.
    pub offset: Offset,
    /// Its routing key, else its producer's name; where the engine [is fair](super::Subscription::is_fair), its
    /// fairness key.
    pub key: Arc<str>,
    /// Bytes of its body.
    pub len: u32,
    /// What it asks of its queue, if anything.
    pub task: Option<Box<Task>>,
}

/// What a client says of a task that it is still at.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Report {
    /// How long from now on it may hold it, in milliseconds; 0 is as long as a new delivery, or as before if that is longer.
    pub by_ms: u64,
    /// Replaces the last one.
    pub checkpoint: Option<Arc<[u8]>>,
    /// The same.
    pub status: Option<Arc<str>>,
}

/// How a task is to wait.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Park {
    /// What for, for people.
    pub reason: Arc<str>,
    /// How long at most, in milliseconds.
    pub timeout_ms: Option<u64>,
    /// What it is resumed with after that.
    pub default: Arc<[u8]>,
}

/// Which delivery of a message somebody speaks of. Only the native wire can say.
///
/// The number alone would not do: a delivery that was given back uncounted has the number of the
/// next one, and a seek starts the numbers anew.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttemptId {
    /// The attempt's number, as delivered.
    pub number: u32,
    /// Who speaks.
    pub consumer: ConsumerId,
    /// [`Subscription::epoch`](super::Subscription::epoch) at the time of the delivery, or that of its lease.
    pub epoch: u32,
}

/// What became of an event. Only what clients say has more than one answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// It took effect.
    Taken,
    /// There was nothing to do: an ack or nack without an attempt, for a message that is settled,
    /// unknown or not out. The compatible wire says OK to it.
    Unchanged,
    /// The speaker holds this delivery no more, and nothing changed: lost is lost.
    Stale,
    /// The speaker holds the message for so long from now on.
    Extended {
        /// What was granted, in milliseconds; less than asked when a bound was reached.
        for_ms: u64,
    },
}
