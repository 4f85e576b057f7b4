//! Topics that nobody needs any more are unloaded, so that they cost what they cost after a restart.
//!
//! One task looks at all of them together; none has a task or a timer for it. Whether a topic is needed
//! it knows itself ([`TopicHandle::is_idle`]), and the next call loads it again.
//!
//! Law: no client notices, and what a restart would load stays.

use super::Topics;
use crate::topic::TopicHandle;
use danube_core::Tick;
use std::sync::Arc;
use std::time::Duration;

/// Pause between two looks at all topics.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

impl Topics {
    /// Unloads what is idle, for as long as there is a broker.
    pub fn start_unloading(self: &Arc<Topics>) {
        let topics = Arc::downgrade(self);
        tokio::spawn(async move {
            // What the start itself needed is to be given back, too.
            let mut unloaded_before = 1;
            while let Some(topics) = topics.upgrade() {
                let unloaded = topics.unload_idle(topics.deps.clock.now());
                drop(topics);
                tokio::time::sleep(LOOK_INTERVAL).await;
                // An actor may have ended only after the look that followed.
                if unloaded + unloaded_before > 0 {
                    give_memory_back();
                }
                unloaded_before = unloaded;
            }
        });
    }

    /// Begins to unload the topics that are idle at `now`; answers how many.
    pub fn unload_idle(&self, now: Tick) -> usize {
        self.table.unload_idle(|topic: &TopicHandle| topic.is_idle(now))
    }
}

/// Has the allocator give back to the system what was freed. It does that when a thread ends; otherwise it
/// waits until somebody asks for more, and after 20,000 topics it would keep 200 MB.
fn give_memory_back() {
    // Without a thread it stays as it is for now.
    let _ = std::thread::Builder::new().name("memory".to_owned()).spawn(|| ());
}
