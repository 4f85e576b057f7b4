//! Unloads idle topics to free their memory. The next request loads them again, so clients do not
//! notice.
//!
//! One task polls [`TopicHandle::is_idle`] for all topics, so no topic needs a timer for this.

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
            // Start at 1 so that memory freed after startup is released too.
            let mut unloaded_before = 1;
            while let Some(topics) = topics.upgrade() {
                let unloaded = topics.unload_idle(topics.deps.clock.now());
                drop(topics);
                tokio::time::sleep(IDLE_SCAN_INTERVAL).await;
                // An actor may end only after the next scan, so release memory in two consecutive
                // rounds.
                if unloaded + unloaded_before > 0 {
                    release_free_memory();
                }
                unloaded_before = unloaded;
            }
        });
    }

    /// Starts unloading the topics that are idle at `now` and returns their number.
    pub fn unload_idle(&self, now: Tick) -> usize {
        self.table.unload_idle(|topic: &TopicHandle| topic.is_idle(now))
    }
}

/// Makes the allocator return freed memory to the operating system, which it does when a thread
/// exits. Otherwise it would keep about 200 MB after 20,000 topics are unloaded.
fn release_free_memory() {
    // Best effort: if the thread cannot be spawned, the memory stays with the allocator.
    let _ = std::thread::Builder::new().name("memory".to_owned()).spawn(|| ());
}
