//! Reads each broker's local log before replication ends.
//!
//! Invariant: the replicas are deleted only after every owner has found its own copy intact.

use super::StorageChecks;
use crate::background::blocking;
use danube_broker_node::storage::protected_topics;
use danube_core::{Fault, NodeId};
use danube_wire::peer::{Empty, LogVerification};
use danube_wire::status::STILL_VERIFYING;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// How long a request waits for the read of the log, which goes on afterwards.
const WAIT: Duration = Duration::from_secs(10);
/// How long an intact log is not read again, so that a command can be repeated until the slowest
/// broker has finished.
const RESULT_LIFETIME: Duration = Duration::from_hours(1);

#[derive(Clone)]
struct Outcome {
    damage: Result<Option<String>, Fault>,
    finished_at: Instant,
}

/// The read of this broker's log that is running, or has ended last.
#[derive(Default)]
pub(super) struct LastRead(Mutex<Option<watch::Receiver<Option<Outcome>>>>);

impl LastRead {
    /// Waits a while for the current read, and starts `read` if there is none. A read that has
    /// failed or found damage is reported once.
    async fn poll(
        &self,
        read: impl Future<Output = Result<Option<String>, Fault>> + Send + 'static,
    ) -> Result<LogVerification, Fault> {
        let mut current = {
            let mut last = self.0.lock();
            let is_expired = |outcome: &Outcome| outcome.finished_at.elapsed() >= RESULT_LIFETIME;
            last.take_if(|outcome| outcome.borrow().as_ref().is_some_and(is_expired));
            last.get_or_insert_with(|| start(read)).clone()
        };
        let Ok(outcome) = timeout(WAIT, current.wait_for(Option::is_some)).await else {
            return Ok(LogVerification::default());
        };
        let damage = outcome.ok().and_then(|outcome| outcome.clone()).map(|found| found.damage);
        let damage = damage.unwrap_or_else(|| Err(Fault::retry("the broker is stopping")));
        if !matches!(damage, Ok(None)) {
            *self.0.lock() = None;
        }
        Ok(LogVerification { is_finished: true, damage: damage? })
    }
}

fn start(
    read: impl Future<Output = Result<Option<String>, Fault>> + Send + 'static,
) -> watch::Receiver<Option<Outcome>> {
    let (tx, rx) = watch::channel(None);
    tokio::spawn(async move {
        let damage = read.await;
        tx.send_replace(Some(Outcome { damage, finished_at: Instant::now() }));
    });
    rx
}

/// Fails unless `verification` shows that the log of broker `node` is intact.
fn require_intact(node: NodeId, verification: LogVerification) -> Result<(), Fault> {
    match verification {
        LogVerification { damage: Some(damage), .. } => Err(Fault::precondition(format!(
            "the log of broker {node} is damaged, and only its replicas may be intact: {damage}; \
             restart that broker, which repairs its log from them, and run the command again"
        ))),
        LogVerification { is_finished: false, .. } => Err(Fault::precondition(format!(
            "broker {node} {STILL_VERIFYING} before the replicas are deleted; repeat the request"
        ))),
        LogVerification { is_finished: true, .. } => Ok(()),
    }
}

impl StorageChecks {
    /// Fails unless broker `node` has read its log and found it intact.
    pub(super) async fn check_local_log(&self, node: NodeId) -> Result<(), Fault> {
        if node == self.catalog.node() {
            return require_intact(node, self.verify_log().await?);
        }
        let response =
            self.peers.call(node, |mut peer| async move { peer.verify_log(Empty {}).await });
        require_intact(node, response.await?)
    }

    /// Reads the replicated topics in this broker's log, or reports that this is still going on.
    pub(crate) async fn verify_log(&self) -> Result<LogVerification, Fault> {
        let log = self.store.snapshotter();
        let protected = protected_topics(self.catalog.meta().clone());
        let stopping = self.stopping.clone();
        let check =
            move || danube_tier::find_damage_in_log(&log, &protected, || stopping.is_cancelled());
        let read = async move {
            let found = blocking(check).await?;
            found.map_err(|error| Fault::retry(format!("cannot verify the log: {error}")))
        };
        self.last_read.poll(read).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::ready;
    use tokio::time::sleep;

    async fn check(last: &LastRead, takes: Duration, damage: Option<&str>) -> Result<(), String> {
        let damage = damage.map(str::to_owned);
        let read = async move {
            sleep(takes).await;
            Ok(damage)
        };
        let verification = last.poll(read).await.unwrap();
        require_intact(NodeId(2), verification).map_err(|fault| fault.message)
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_read_goes_on_between_commands_and_counts_until_it_expires() {
        let last = LastRead::default();
        assert!(check(&last, WAIT * 2, None).await.unwrap_err().contains("still verifying"));
        sleep(WAIT * 2).await;
        assert_eq!(check(&last, Duration::ZERO, Some("rot")).await, Ok(()));
        sleep(RESULT_LIFETIME).await;
        assert!(check(&last, Duration::ZERO, Some("rot")).await.unwrap_err().contains("rot"));
    }

    #[tokio::test(start_paused = true)]
    async fn the_log_is_read_again_after_damage_or_an_error() {
        let last = LastRead::default();
        assert!(check(&last, Duration::ZERO, Some("rot")).await.unwrap_err().contains("rot"));
        assert!(last.poll(ready(Err(Fault::retry("no disk")))).await.is_err());
        assert_eq!(check(&last, Duration::ZERO, None).await, Ok(()));
    }
}
