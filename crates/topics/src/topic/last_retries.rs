//! Finds out which of a lost consumer's last retries reached it first, across topics.
//!
//! A client that reports no starts has one buffer for all its partitions and topics. Each of them
//! may have sent it a last retry alone, but its application has reached only the first of those.
//! Topics on other brokers are not covered.

use danube_core::SubscriptionName;
use danube_core::name::{ConsumerName, NamespaceName};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

/// Identifies a consumer across the topics of one tenant.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct ConsumerKey {
    pub(super) namespace: NamespaceName,
    pub(super) subscription: SubscriptionName,
    pub(super) consumer: ConsumerName,
}

/// The unsettled last retries that this broker has sent to each consumer.
#[derive(Debug, Default)]
pub(crate) struct LastRetries(Mutex<Lines>);

#[derive(Debug, Default)]
struct Lines {
    last_id: u64,
    /// In the order of sending. A stream has at most one entry.
    sent: HashMap<ConsumerKey, Vec<SentRetry>>,
}

#[derive(Debug)]
struct SentRetry {
    id: u64,
    /// Set when the consumer is lost, because its topics then remove their entries one by one.
    is_behind: bool,
}

/// One last retry, which leaves its consumer's line when this is dropped.
#[derive(Debug)]
pub(super) struct LastRetry {
    all: Arc<LastRetries>,
    key: ConsumerKey,
    id: u64,
}

impl LastRetries {
    pub(super) fn register(self: &Arc<LastRetries>, key: ConsumerKey) -> LastRetry {
        let mut lines = self.0.lock();
        lines.last_id += 1;
        LastRetry { all: Arc::clone(self), key, id: lines.last_id }
    }
}

impl LastRetry {
    /// Records that the connection has taken the delivery.
    pub(super) fn on_sent(&self) {
        let entry = SentRetry { id: self.id, is_behind: false };
        self.all.0.lock().sent.entry(self.key.clone()).or_default().push(entry);
    }

    /// Records the loss of the consumer. Returns whether another retry was ahead of this one.
    pub(super) fn on_lost(&self) -> bool {
        let mut lines = self.all.0.lock();
        let Some(line) = lines.sent.get_mut(&self.key) else { return false };
        line.iter_mut().skip(1).for_each(|entry| entry.is_behind = true);
        line.iter().any(|entry| entry.id == self.id && entry.is_behind)
    }
}

impl Drop for LastRetry {
    fn drop(&mut self) {
        let mut lines = self.all.0.lock();
        if let Some(line) = lines.sent.get_mut(&self.key) {
            line.retain(|entry| entry.id != self.id);
            if line.is_empty() {
                lines.sent.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send(all: &Arc<LastRetries>, consumer: &str) -> LastRetry {
        let retry = all.register(ConsumerKey {
            namespace: NamespaceName::parse("default").unwrap(),
            subscription: SubscriptionName::parse("billing").unwrap(),
            consumer: ConsumerName::parse(consumer).unwrap(),
        });
        retry.on_sent();
        retry
    }

    #[test]
    fn only_the_oldest_unsettled_retry_of_a_lost_consumer_was_reached() {
        let all = Arc::default();
        let acked = send(&all, "a");
        let culprit = send(&all, "a");
        let buffered = send(&all, "a");
        let other = send(&all, "b");
        drop(acked);
        assert!(!culprit.on_lost());
        drop(culprit);
        assert!(buffered.on_lost());
        assert!(!other.on_lost());
        drop((buffered, other));
        assert!(all.0.lock().sent.is_empty());
    }
}
