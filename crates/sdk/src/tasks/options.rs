//! What a message may ask of its queue. Each of these is an attribute that any client can set.

use crate::message::{NewMessage, millis, now_ms};
use danube_core::task::{Keep, Priority, attribute};
use std::time::Duration;

impl NewMessage {
    /// It is not delivered before so much time has passed, by this machine's clock.
    #[must_use]
    pub fn delay(self, delay: Duration) -> NewMessage {
        self.deliver_at_ms(now_ms().saturating_add(millis(delay)).saturating_add(1))
    }

    /// It is not delivered before this time, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn deliver_at_ms(self, at_ms: u64) -> NewMessage {
        self.attribute(attribute::DELIVER_AT, at_ms.to_string())
    }

    /// How soon it goes, in a shared subscription.
    #[must_use]
    pub fn priority(self, priority: Priority) -> NewMessage {
        self.attribute(attribute::PRIORITY, priority.as_str())
    }

    /// Whose work it is: keys take turns, in a shared subscription. It is the routing key as well, unless there is one.
    #[must_use]
    pub fn fairness_key(self, key: impl Into<String>) -> NewMessage {
        let key = key.into();
        let routed = if self.key_ref().is_none() { self.key(&key) } else { self };
        routed.attribute(attribute::FAIRNESS_KEY, key)
    }

    /// The share of its key; others have 1. For this and the limits of a key, the topic's word counts first.
    #[must_use]
    pub fn weight(self, weight: u32) -> NewMessage {
        self.attribute(attribute::WEIGHT, weight.to_string())
    }

    /// Most tasks of its key that run at a time.
    #[must_use]
    pub fn concurrency(self, max: u32) -> NewMessage {
        self.attribute(attribute::CONCURRENCY, max.to_string())
    }

    /// Most cost units of its key that start in a period.
    #[must_use]
    pub fn rate(self, units: u32, period: Duration) -> NewMessage {
        self.attribute(attribute::RATE, format!("{units}/{}ms", millis(period)))
    }

    /// What it counts for in fairness and rates (default 1).
    #[must_use]
    pub fn cost(self, units: u32) -> NewMessage {
        self.attribute(attribute::COST, units.to_string())
    }

    /// Messages with this key are the same job; `keep` says which of them runs. Where the topic has partitions they need one
    /// routing key, too.
    #[must_use]
    pub fn dedup(self, key: impl Into<String>, keep: Keep) -> NewMessage {
        self.attribute(attribute::DEDUP_KEY, key).attribute(attribute::DEDUP_KEEP, keep.as_str())
    }

    /// How long the first submit of a job keeps out others (default: as the topic says).
    #[must_use]
    pub fn dedup_window(self, window: Duration) -> NewMessage {
        self.attribute(attribute::DEDUP_WINDOW, millis(window).to_string())
    }

    /// The tree that it belongs to, and is cancelled with.
    #[must_use]
    pub fn root(self, root: impl Into<String>) -> NewMessage {
        self.attribute(attribute::ROOT, root)
    }
}
