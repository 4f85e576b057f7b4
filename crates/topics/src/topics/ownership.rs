//! The checks, before a client gets a topic's state, that no other broker can have taken over the
//! topic.
//!
//! The broker's lease does not prove ownership: a broker behind a firewall that rejects connections
//! looks like one that has exited, and is declared dead before its lease expires.

use super::Topics;
use crate::topic::TopicHandle;
use danube_core::intent::Persistence;
use danube_core::{Fault, TopicName};
use futures::FutureExt;
use futures::future::select_ok;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long a read waits for the Raft leader to confirm that this broker owns the topic. The longer
/// timeout applies if this broker has just heard from a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
const LEADER_TIMEOUT_WITH_LEASE: Duration = Duration::from_secs(5);
/// How long a producer waits for the leader before the broker also tries to prove its ownership by
/// an upload.
const UPLOAD_DELAY: Duration = Duration::from_millis(100);
/// How long a producer waits for the upload that proves this broker's ownership.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(5);

impl Topics {
    /// Checks that what was just read from the topic `name` is its latest state. A broker that was
    /// paused or is cut off may not know of a failover, and lacks all that has happened since. It
    /// costs a request to the leader, which concurrent calls share.
    ///
    /// # Errors
    /// `Retry` if another broker owns the topic, or may have taken it over.
    pub async fn confirm_ownership(&self, name: &TopicName) -> Result<(), Fault> {
        let Some(lease) = &self.deps.lease else { return Ok(()) };
        let epoch = match self.deps.catalog.view().topic(name) {
            Some(topic) if topic.owner != self.deps.catalog.node() => {
                return Err(has_another_owner(name));
            }
            Some(topic) if topic.persistence() != Persistence::Wal => topic.epoch,
            _ => return Ok(()),
        };
        let limit = if lease.is_held() { LEADER_TIMEOUT_WITH_LEASE } else { LEADER_TIMEOUT };
        let Ok(Ok(view)) = timeout(limit, self.deps.catalog.current_view()).await else {
            return Err(may_have_failed_over(name));
        };
        match view.topic(name) {
            Some(topic) if topic.epoch != epoch => Err(has_another_owner(name)),
            _ => Ok(()),
        }
    }

    /// Waits until this broker holds its lease, which shows that its catalog is recent.
    pub async fn until_lease_is_held(&self) {
        let Some(lease) = &self.deps.lease else { return };
        loop {
            let renewal = lease.next_renewal();
            if lease.is_held() {
                return;
            }
            renewal.await;
        }
    }

    /// Checks that this broker still owns the topic, before a producer continues from the sequence
    /// numbers stored here. If those were outdated, it would reuse one, and the new owner would
    /// drop its message as a duplicate.
    ///
    /// Publishing must work without a Raft leader, so a successful upload of the log also proves
    /// ownership: a new owner fences this broker's log before it serves the topic.
    ///
    /// # Errors
    /// As [`confirm_ownership`](Self::confirm_ownership).
    pub async fn confirm_ownership_for_producer(&self, topic: &TopicHandle) -> Result<(), Fault> {
        if self.deps.lease.is_none() || !topic.identity().persistence().needs_object_store() {
            return Ok(());
        }
        let name = &topic.identity().name;
        let by_leader = self.confirm_ownership(name).boxed();
        select_ok([by_leader, self.confirm_ownership_by_upload(topic).boxed()]).await.map(drop)
    }

    async fn confirm_ownership_by_upload(&self, topic: &TopicHandle) -> Result<(), Fault> {
        sleep(UPLOAD_DELAY).await;
        let identity = topic.identity();
        let uploaded = timeout(UPLOAD_TIMEOUT, topic.upload_empty_write()).await;
        uploaded.map_err(|_| may_have_failed_over(&identity.name))??;
        // Check the topic's ownership epoch too, because a fenced broker resumes uploading once it
        // has learned which of its topics have failed over.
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
