//! Unloads idle topics to free their memory. The next request loads them again, so clients do not
//! notice.
//!
//! One task polls [`TopicHandle::is_idle`] for the loaded topics in turn, so no topic needs a
//! timer for this.

use super::Topics;
use crate::topic::TopicHandle;
use danube_core::Tick;
use std::sync::Arc;
use std::time::Duration;

/// Interval between scans for idle topics.
const IDLE_SCAN_INTERVAL: Duration = Duration::from_secs(2);

impl Topics {
    /// Starts the task that unloads idle topics. It ends when `self` is dropped.
    pub fn start_unloading(self: &Arc<Topics>) {
        let topics = Arc::downgrade(self);
        tokio::spawn(async move {
            while let Some(topics) = topics.upgrade() {
                topics.unload_idle(topics.deps.clock.now());
                drop(topics);
                tokio::time::sleep(IDLE_SCAN_INTERVAL).await;
            }
        });
    }

    /// Starts unloading the topics that are idle at `now` and returns their number.
    pub fn unload_idle(&self, now: Tick) -> usize {
        self.surveys.drop_unused(now);
        self.table.unload_idle(|topic: &TopicHandle| topic.is_idle(now))
    }
}
