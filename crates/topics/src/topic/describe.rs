//! What `describe` and the metrics tell of a topic: plain values, made by the actor on request.

use danube_core::delivery::Failing;
use danube_core::name::ConsumerName;
use danube_core::{ConsumerId, Offset, SubscriptionName, SubscriptionType, TopicPattern};

/// A topic partition as it stands.
#[derive(Debug, Clone)]
pub struct TopicDescription {
    /// First offset that can still be read.
    pub start: Offset,
    /// Offset of the next message.
    pub next: Offset,
    pub subscriptions: Vec<SubscriptionDescription>,
    /// Producers that are there.
    pub producers: usize,
}

/// A subscription as it stands.
#[derive(Debug, Clone)]
pub struct SubscriptionDescription {
    pub name: SubscriptionName,
    pub kind: SubscriptionType,
    /// First unfinished offset.
    pub cursor: Offset,
    /// Unfinished messages.
    pub backlog: u64,
    pub in_flight: u64,
    pub waiting_redelivery: u64,
    pub blocked: u64,
    pub consumers: Vec<ConsumerDescription>,
    /// Deliveries that may be unsettled at a time; 0 where there is no such bound.
    pub window_max: u32,
    /// Messages skipped because nobody's key filter takes them.
    pub unmatched: u64,
    /// Messages dropped since the topic was loaded.
    pub dropped: u64,
    /// The first reason why nothing moves, in words.
    pub why: String,
    /// The same as a word; empty where nothing is kept.
    pub why_code: &'static str,
    /// Messages that failed and are not finished, those that block first; some of them.
    pub failing: Vec<Failing>,
}

/// A consumer as it stands.
#[derive(Debug, Clone)]
pub struct ConsumerDescription {
    pub id: ConsumerId,
    pub name: ConsumerName,
    /// Whether it has an open stream.
    pub connected: bool,
    pub in_flight: u64,
    pub key_filters: Vec<String>,
    pub pattern: Option<TopicPattern>,
}
