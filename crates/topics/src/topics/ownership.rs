//! The checks, before a client gets a topic's state, that no other broker can have taken over the
//! topic.

use super::Topics;
use crate::topic::TopicHandle;
use danube_core::intent::Persistence;
use danube_core::{Fault, TopicName};
use futures::FutureExt;
use futures::future::select_ok;
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// How long a read waits for this broker's lease.
const LEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a producer waits for the upload that replaces the lease.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);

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
                return Err(has_another_owner(name));
            }
            if has_lease || topic.persistence() == Persistence::Wal {
                return Ok(());
            }
            if timeout_at(deadline, renewed).await.is_err() {
                return Err(may_have_failed_over(name));
            }
        }
    }

    /// Checks that a producer may continue from the sequence numbers that this broker has. If those
    /// were outdated, it would reuse one, and the successor would drop its message as a repeat.
    ///
    /// Publishing needs no lease, so an upload counts as proof too: a successor fences this
    /// broker's log before it serves the topic.
    ///
    /// # Errors
    /// As [`confirm_ownership`](Self::confirm_ownership).
    pub async fn confirm_ownership_for_producer(&self, topic: &TopicHandle) -> Result<(), Fault> {
        if self.deps.lease.is_none() || !topic.identity().persistence().needs_object_store() {
            return Ok(());
        }
        let mut by_lease = self.confirm_ownership(&topic.identity().name).boxed();
        if let Some(result) = by_lease.as_mut().now_or_never() {
            return result;
        }
        select_ok([by_lease, self.confirm_ownership_by_upload(topic).boxed()]).await.map(drop)
    }

    async fn confirm_ownership_by_upload(&self, topic: &TopicHandle) -> Result<(), Fault> {
        let identity = topic.identity();
        let uploaded = timeout(UPLOAD_TIMEOUT, topic.upload_empty_write()).await;
        uploaded.map_err(|_| may_have_failed_over(&identity.name))??;
        // After a fence, uploads work again once the view shows which topics have failed over.
        let view = self.deps.catalog.view();
        match view.topic_by_id(identity.id) {
            Some((_, current)) if current.epoch == identity.epoch => Ok(()),
            _ => Err(has_another_owner(&identity.name)),
        }
    }
}

fn has_another_owner(name: &TopicName) -> Fault {
    Fault::retry(format!("topic `{name}` has another owner; try again"))
}

fn may_have_failed_over(name: &TopicName) -> Fault {
    Fault::retry(format!(
        "topic `{name}` may have failed over, because this broker reaches no leader; try again, or \
         connect to another broker"
    ))
}
