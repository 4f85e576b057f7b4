//! Lets one replay at a time work on a dead-letter topic.

use crate::deps::AdminDeps;
use danube_core::{Fault, TopicId, TopicName};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long the replay of a single dead letter waits for other replays of its topic.
const GUARD_TIMEOUT: Duration = Duration::from_secs(3);

/// A guard that excludes concurrent replays of one dead-letter topic until it is dropped.
pub(super) struct ReplayGuard {
    deps: Arc<AdminDeps>,
    topic: TopicId,
}

impl ReplayGuard {
    pub(super) fn acquire(
        deps: &Arc<AdminDeps>,
        name: &TopicName,
        topic: TopicId,
    ) -> Result<ReplayGuard, Fault> {
        if !deps.state.replaying.lock().insert(topic) {
            return Err(Fault::retry(format!(
                "another replay of `{name}` is in progress; try again in a moment"
            )));
        }
        Ok(ReplayGuard { deps: Arc::clone(deps), topic })
    }

    /// Like [`Self::acquire`], but first waits for the replays in progress.
    pub(super) async fn wait(
        deps: &Arc<AdminDeps>,
        name: &TopicName,
        topic: TopicId,
    ) -> Result<ReplayGuard, Fault> {
        let deadline = Instant::now() + GUARD_TIMEOUT;
        loop {
            let ended = deps.state.replay_ended.notified();
            let acquired = ReplayGuard::acquire(deps, name, topic);
            if acquired.is_ok() || timeout_at(deadline, ended).await.is_err() {
                return acquired;
            }
        }
    }
}

impl Drop for ReplayGuard {
    fn drop(&mut self) {
        self.deps.state.replaying.lock().remove(&self.topic);
        self.deps.state.replay_ended.notify_waiters();
    }
}
