//! Task options of a message: delay, priority, fairness, limits and deduplication. Each option is
//! an attribute that any client can set.

use crate::message::{NewMessage, millis, now_ms};
use danube_core::task::{Keep, Priority, attribute};
use std::time::Duration;

impl NewMessage {
    /// Delays delivery by `delay`, which the broker counts from the publish.
    #[must_use]
    pub fn delay(self, delay: Duration) -> NewMessage {
        self.deliver_at_ms(now_ms().saturating_add(millis(delay)).saturating_add(1))
            .attribute(attribute::DELAY, millis(delay).to_string())
    }

    /// Delays delivery until the given time, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn deliver_at_ms(self, at_ms: u64) -> NewMessage {
        self.without_attribute(attribute::DELAY).attribute(attribute::DELIVER_AT, at_ms.to_string())
    }

    /// Discards the task unless it starts within `duration`, which the broker counts from the
    /// publish.
    #[must_use]
    pub fn expires(self, duration: Duration) -> NewMessage {
        self.expires_at_ms(now_ms().saturating_add(millis(duration)))
            .attribute(attribute::EXPIRES_IN, millis(duration).to_string())
    }

    /// Discards the task unless it starts before the given time, in milliseconds since the Unix
    /// epoch.
    #[must_use]
    pub fn expires_at_ms(self, at_ms: u64) -> NewMessage {
        self.without_attribute(attribute::EXPIRES_IN)
            .attribute(attribute::EXPIRES_AT, at_ms.to_string())
    }

    /// Sets the dispatch priority of the message in a shared subscription.
    #[must_use]
    pub fn priority(self, priority: Priority) -> NewMessage {
        self.attribute(attribute::PRIORITY, priority.as_str())
    }

    /// Sets the fairness key, such as a tenant id. A shared subscription dispatches round-robin
    /// across fairness keys, so that one key cannot starve the others. The key also becomes the
    /// routing key if none is set.
    #[must_use]
    pub fn fairness_key(self, key: impl Into<String>) -> NewMessage {
        let key = key.into();
        let routed = if self.key_ref().is_none() { self.key(&key) } else { self };
        routed.attribute(attribute::FAIRNESS_KEY, key)
    }

    /// Sets the weight of the message's fairness key (default 1), which determines its share of
    /// dispatches relative to other keys. A weight, concurrency limit or rate limit in the topic's
    /// configuration overrides the one on the message.
    #[must_use]
    pub fn weight(self, weight: u32) -> NewMessage {
        self.attribute(attribute::WEIGHT, weight.to_string())
    }

    /// Limits how many tasks with this message's fairness key run at the same time.
    #[must_use]
    pub fn concurrency(self, max: u32) -> NewMessage {
        self.attribute(attribute::CONCURRENCY, max.to_string())
    }

    /// Rate-limits the tasks with this message's fairness key: those that start within each
    /// `period` may have a total [`cost`](Self::cost) of at most `units`. By default a task costs
    /// one unit.
    #[must_use]
    pub fn rate(self, units: u32, period: Duration) -> NewMessage {
        self.attribute(attribute::RATE, format!("{units}/{}ms", millis(period)))
    }

    /// Sets how many units the message counts for in fair dispatch and rate limits (default 1).
    #[must_use]
    pub fn cost(self, units: u32) -> NewMessage {
        self.attribute(attribute::COST, units.to_string())
    }

    /// Sets the deduplication key. Messages with the same key are duplicates of one job, and `keep`
    /// selects which of them runs. On a partitioned topic, duplicates are detected only if they
    /// also have the same routing key.
    #[must_use]
    pub fn dedup(self, key: impl Into<String>, keep: Keep) -> NewMessage {
        self.attribute(attribute::DEDUP_KEY, key).attribute(attribute::DEDUP_KEEP, keep.as_str())
    }

    /// Sets for how long after this message later messages with the same deduplication key are
    /// treated as duplicates. The default is the topic's setting.
    #[must_use]
    pub fn dedup_window(self, window: Duration) -> NewMessage {
        self.attribute(attribute::DEDUP_WINDOW, millis(window).to_string())
    }

    /// Names the subscription that replies to this [request](crate::Client::request). The default
    /// is `workers`, or else the only one. To the others, the request is a plain task.
    #[must_use]
    pub fn reply_from(self, subscription: impl Into<String>) -> NewMessage {
        self.attribute(danube_core::task::REPLY_FROM, subscription)
    }

    /// Adds the task to the task tree named `root`: a group of related tasks that can be cancelled
    /// together.
    #[must_use]
    pub fn root(self, root: impl Into<String>) -> NewMessage {
        self.attribute(attribute::ROOT, root)
    }
}
