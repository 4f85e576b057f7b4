//! Keeps data from crossing between brokers while they take the snapshots of a backup.
//!
//! The snapshots are taken at slightly different times, so one could have an effect whose cause
//! another lacks, such as a parent's confirmed spawn without the child task, or the reverse. From
//! its own snapshot until all are taken, a broker therefore sends no request and no response to
//! another broker. It also completes no topic move, so that moves cannot defeat every attempt.
//!
//! The transport applies the pause, so it covers every call that is not explicitly exempt.
//!
//! Invariant: a pause never waits for the storage that receives the backup, and ends by itself.

use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The longest time for which a backup pauses calls between brokers.
pub(crate) const PAUSE_LIMIT: Duration = Duration::from_secs(10);
/// How long topic moves stay paused after a failed attempt to take snapshots, so that they do not
/// disturb the next attempt.
const BETWEEN_ATTEMPTS: Duration = Duration::from_secs(2);
/// The peer RPCs that are answered during a pause: the one that ends the pause, and status
/// requests, for which a missing response would count as a broker failure.
const UNPAUSED_METHODS: [&str; 4] = ["BackUp", "Ping", "Load", "CheckStorage"];

/// Identifies one attempt to take the snapshots of a backup. Later attempts compare greater.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AttemptId {
    pub backup: u64,
    pub attempt: u32,
}

/// Pauses one broker's peer calls and topic moves while a backup takes its snapshots.
#[derive(Default)]
pub struct SnapshotPause(watch::Sender<PauseState>);

#[derive(Default)]
struct PauseState {
    id: AttemptId,
    calls_until: Option<Instant>,
    moves_until: Option<Instant>,
}

impl SnapshotPause {
    /// Begins the pause for an attempt. Returns `false` if that or a later attempt has been seen.
    pub(crate) fn begin(&self, id: AttemptId) -> bool {
        let until = Some(Instant::now() + PAUSE_LIMIT);
        self.0.send_if_modified(|state| {
            let is_new = id > state.id;
            if is_new {
                *state = PauseState { id, calls_until: until, moves_until: until };
            }
            is_new
        })
    }

    /// Ends the pause once all snapshots are taken. Returns `false` if it had ended before.
    pub(crate) fn finish(&self, id: AttemptId) -> bool {
        self.0.send_if_modified(|state| {
            let has_lasted = state.id == id && state.calls_until > Some(Instant::now());
            if has_lasted {
                *state = PauseState { id, ..PauseState::default() };
            }
            has_lasted
        })
    }

    /// Ends the pause of an attempt that has failed.
    pub(crate) fn abandon(&self, id: AttemptId) {
        self.0.send_modify(|state| {
            if id >= state.id {
                let moves_until = state.moves_until.min(Some(Instant::now() + BETWEEN_ATTEMPTS));
                *state = PauseState { id, calls_until: None, moves_until };
            }
        });
    }

    /// Holds back the responses of the peer service's `routes` during a pause.
    pub(crate) fn hold_responses(self: Arc<Self>, routes: axum::Router) -> axum::Router {
        routes.route_layer(from_fn(move |request: Request, next: Next| {
            let pause = Arc::clone(&self);
            let method = request.uri().path().rsplit('/').next().unwrap_or_default();
            let is_exempt = UNPAUSED_METHODS.contains(&method);
            async move {
                let response = next.run(request).await;
                if !is_exempt {
                    pause.until_calls_resume().await;
                }
                response
            }
        }))
    }

    /// Waits until this broker may send a request or a response to another broker.
    pub(crate) async fn until_calls_resume(&self) {
        self.wait(|state| state.calls_until).await;
    }

    /// Waits until this broker may begin the last step of a topic move.
    pub(crate) async fn until_moves_resume(&self) {
        self.wait(|state| state.moves_until).await;
    }

    async fn wait(&self, deadline: fn(&PauseState) -> Option<Instant>) {
        let mut states = self.0.subscribe();
        loop {
            let until = deadline(&states.borrow_and_update());
            let Some(until) = until.filter(|until| *until > Instant::now()) else { return };
            let _ = timeout_at(until, states.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn only_the_latest_attempt_ends_the_pause_and_a_pause_with_a_hole_does_not_count() {
        let pause = SnapshotPause::default();
        let [first, second, third] = [1, 2, 3].map(|attempt| AttemptId { backup: 7, attempt });
        let flows = || {
            [pause.until_calls_resume().now_or_never(), pause.until_moves_resume().now_or_never()]
                .map(|resumed| resumed.is_some())
        };
        assert!(pause.begin(second) && !pause.begin(first));
        pause.abandon(first);
        assert!(!pause.finish(first));
        assert_eq!(flows(), [false, false]);
        pause.abandon(second);
        assert!(flows()[0] && !pause.finish(second) && !pause.begin(second));
        assert!(pause.begin(third) && pause.finish(third));
        assert_eq!(flows(), [true, true]);
    }
}
