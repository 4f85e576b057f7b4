//! The check, after a read, that no other broker can have taken over the topic.

use super::Topics;
use danube_core::intent::Persistence;
use danube_core::{Fault, TopicName};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// How long a read waits for this broker's lease.
const LEASE_TIMEOUT: Duration = Duration::from_secs(2);

impl Topics {
    /// Checks that what was just read from the topic `name` is its latest state. A broker that was
    /// paused or is cut off may not know of a failover, and lacks all that has happened since. It
    /// costs no I/O while the broker holds its lease.
    ///
    /// # Errors
    /// `Retry` if another broker owns the topic, or may have taken it over.
    pub async fn confirm_ownership(&self, name: &TopicName) -> Result<(), Fault> {
        let Some(lease) = &self.deps.lease else { return Ok(()) };
        let deadline = Instant::now() + LEASE_TIMEOUT;
        loop {
            let renewed = lease.next_renewal();
            // Read the lease first, so that the catalog view is at least as recent as the renewal.
            let has_lease = lease.is_held();
            let view = self.deps.catalog.view();
            let Some(topic) = view.topic(name) else { return Ok(()) };
            if topic.owner != self.deps.catalog.node() {
                return Err(Fault::retry(format!("topic `{name}` has another owner; try again")));
            }
            if has_lease || topic.persistence() == Persistence::Wal {
                return Ok(());
            }
            if timeout_at(deadline, renewed).await.is_err() {
                return Err(Fault::retry(format!(
                    "topic `{name}` may have failed over, because this broker reaches no leader; \
                     try again, or connect to another broker"
                )));
            }
        }
    }
}
