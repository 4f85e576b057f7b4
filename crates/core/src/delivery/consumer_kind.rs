//! The kinds of consumer, which differ in when the application gets a message that was sent.

/// How a consumer's client treats the messages that it receives. It is fixed for each stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumerKind {
    /// The application gets each message as soon as it is sent.
    Unbuffered,
    /// The client library prefetches messages and cannot report which of them the application has
    /// received. A delivery counts as an attempt, and its ack timeout starts, only once the
    /// application could have seen it.
    ReadsAhead,
    /// The client library buffers deliveries, and identifies them when it settles them.
    Buffers {
        /// Whether it reports the deliveries that reach the application, by ending their
        /// [standby](super::Extension::Standby).
        reports_starts: bool,
        /// Whether its application gets a suspect only while it holds no other message. Needs
        /// `reports_starts`.
        isolates_suspects: bool,
        /// Whether its application also gets the messages of other topics or partitions.
        has_other_topics: bool,
    },
    /// A task worker. It receives no more messages than it can run at once, and each delivery is a
    /// lease that survives reconnects and broker restarts.
    Worker {
        /// Maximum number of messages that the worker may hold at once.
        concurrency: u32,
        /// Whether it runs each task that is suspected of crashing workers alone in its process.
        /// Until such a task starts, losing the worker costs it no attempt.
        isolates_suspects: bool,
    },
}

impl ConsumerKind {
    pub fn is_worker(self) -> bool {
        matches!(self, ConsumerKind::Worker { .. })
    }
}
