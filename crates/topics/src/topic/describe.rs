//! Snapshots of a topic's state for `describe` and metrics, built by the topic's actor on request.

use danube_catalog::{Catalog, Companion};
use danube_core::delivery::{FailingMessage, Holdup};
use danube_core::name::ConsumerName;
use danube_core::{ConsumerId, Offset, SubscriptionName, SubscriptionType, TopicId, TopicPattern};

/// A snapshot of a topic partition's state.
#[derive(Debug, Clone)]
pub struct TopicDescription {
    /// First offset that can still be read.
    pub start: Offset,
    /// Offset of the next message.
    pub next: Offset,
    pub subscriptions: Vec<SubscriptionDescription>,
    /// Number of active producers.
    pub producers: usize,
}

/// A snapshot of a subscription's state.
#[derive(Debug, Clone)]
pub struct SubscriptionDescription {
    pub name: SubscriptionName,
    pub kind: SubscriptionType,
    /// Whether one message of the partition is in flight at a time.
    pub is_ordered: bool,
    /// Offset of the subscription's first unacknowledged message.
    pub cursor: Offset,
    /// Number of messages that the subscription has not finished processing.
    pub backlog: u64,
    pub in_flight: u64,
    pub waiting_redelivery: u64,
    pub blocked: u64,
    pub consumers: Vec<ConsumerDescription>,
    /// Maximum number of in-flight deliveries; 0 means unlimited.
    pub window_max: u32,
    /// Number of messages skipped because they match no consumer's key filter.
    pub unmatched: u64,
    /// Messages dropped since the topic was loaded.
    pub dropped: u64,
    /// Human-readable primary reason why the subscription is not making progress.
    pub why: String,
    /// Machine-readable code for why the subscription is not making progress; empty for a
    /// non-reliable topic.
    pub why_code: &'static str,
    /// The message that holds later ones back, if there is one.
    pub holdup: Option<Holdup>,
    /// A sample of messages that failed and are still unfinished. Those that block the subscription
    /// come first.
    pub failing: Vec<FailingMessage>,
}

impl SubscriptionDescription {
    /// Corrects an explanation of the backlog that blames the workers, if the cause is that the
    /// queue's history, steps or output topic is on another broker.
    pub(super) fn explain_separation(&mut self, view: &Catalog, queue: TopicId) {
        let blames_workers = matches!(
            self.why_code,
            "no_consumer" | "consumers_full" | "awaiting_ack" | "window_full" | "awaiting_retry"
        ) && self.backlog > 0;
        let Some((_, queue)) = view.topic_by_id(queue).filter(|_| blames_workers) else { return };
        let separated = view.companions(queue.id).find(|(kind, companion)| {
            companion.owner != queue.owner
                && matches!(kind, Companion::History | Companion::Steps | Companion::Output)
        });
        if let Some((kind, companion)) = separated {
            self.why_code = "companion_elsewhere";
            self.why = format!(
                "the queue's {kind} (`{}`) is on broker {}; tasks that need it cannot finish until \
                 it has moved to broker {}",
                kind.topic(queue.id),
                companion.owner,
                queue.owner
            );
        }
    }
}

/// A snapshot of a consumer's state.
#[derive(Debug, Clone)]
pub struct ConsumerDescription {
    pub id: ConsumerId,
    pub name: ConsumerName,
    /// Whether the consumer has an open stream, or is a live worker that fetches tasks with pull
    /// requests.
    pub connected: bool,
    pub pulls: bool,
    pub in_flight: u64,
    pub key_filters: Vec<String>,
    pub pattern: Option<TopicPattern>,
}
