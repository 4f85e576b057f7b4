//! Task options of a message: delay, priority, fairness, limits and deduplication. Each option is
//! an attribute that any client can set.

use crate::message::{NewMessage, millis, now_ms};
use danube_core::task::{Keep, Priority, attribute};
use std::time::Duration;

impl NewMessage {
    /// Delays delivery by `delay`, measured from now on the local clock.
    #[must_use]
    pub fn delay(self, delay: Duration) -> NewMessage {
        self.deliver_at_ms(now_ms().saturating_add(millis(delay)).saturating_add(1))
    }

    /// Delays delivery until the given time, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn deliver_at_ms(self, at_ms: u64) -> NewMessage {
        self.attribute(attribute::DELIVER_AT, at_ms.to_string())
    }

    /// Sets the dispatch priority of the message in a shared subscription.
    #[must_use]
    pub fn priority(self, priority: Priority) -> NewMessage {
        self.attribute(attribute::PRIORITY, priority.as_str())
    }

    /// Sets the fairness key, such as a tenant id. A shared subscription takes turns between keys.
    /// The key also becomes the routing key if none is set.
    #[must_use]
    pub fn fairness_key(self, key: impl Into<String>) -> NewMessage {
        let key = key.into();
        let routed = if self.key_ref().is_none() { self.key(&key) } else { self };
        routed.attribute(attribute::FAIRNESS_KEY, key)
    }

    /// Sets the relative dispatch share of the message's fairness key (default 1). The topic's
    /// configuration takes precedence for the weight and for the other per-key limits.
    #[must_use]
    pub fn weight(self, weight: u32) -> NewMessage {
        self.attribute(attribute::WEIGHT, weight.to_string())
    }

    /// Limits how many tasks with this message's fairness key run at the same time.
    #[must_use]
    pub fn concurrency(self, max: u32) -> NewMessage {
        self.attribute(attribute::CONCURRENCY, max.to_string())
    }

    /// Limits how many cost units with this message's fairness key start per `period`.
    #[must_use]
    pub fn rate(self, units: u32, period: Duration) -> NewMessage {
        self.attribute(attribute::RATE, format!("{units}/{}ms", millis(period)))
    }

    /// Sets how many units the message counts for in fair dispatch and rate limits (default 1).
    #[must_use]
    pub fn cost(self, units: u32) -> NewMessage {
        self.attribute(attribute::COST, units.to_string())
    }

    /// Sets the deduplication key. Messages with the same key are one job, and `keep` selects which
    /// of them runs. On a partitioned topic they must also share a routing key.
    #[must_use]
    pub fn dedup(self, key: impl Into<String>, keep: Keep) -> NewMessage {
        self.attribute(attribute::DEDUP_KEY, key).attribute(attribute::DEDUP_KEEP, keep.as_str())
    }

    /// Sets how long the first submission of a job suppresses duplicates. The default is the
    /// topic's setting.
    #[must_use]
    pub fn dedup_window(self, window: Duration) -> NewMessage {
        self.attribute(attribute::DEDUP_WINDOW, millis(window).to_string())
    }

    /// Assigns the message to a task tree. Cancelling the tree cancels the message.
    #[must_use]
    pub fn root(self, root: impl Into<String>) -> NewMessage {
        self.attribute(attribute::ROOT, root)
    }
}
