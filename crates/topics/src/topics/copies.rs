//! Publishes copies of messages, such as dead letters and replays, and forwards them if another
//! broker owns the target topic.
//!
//! The caller handles authorization and retries. After an error the copies may still have been
//! written.

use super::{CopyKind, Topics};
use crate::topic::{Candidate, ReplayedCopy, check_target};
use bytes::Bytes;
use danube_broker_access::shares::Holder;
use danube_broker_node::storage::{wait_until_uploaded, wait_while_uploading};
use danube_core::intent::Persistence;
use danube_core::name::ProducerName;
use danube_core::{Fault, ProducerId, TopicId};
use danube_wire::peer::{Copies, CopiesStored};
use danube_wire::record::Record;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::timeout;

/// Copied messages that must be uploaded before they are confirmed are refused while the log's
/// upload lags by more than this. The request could otherwise time out after the write, and each
/// retry would store them again.
const UPLOAD_LAG_MAX: Duration = Duration::from_secs(5);

impl Topics {
    /// Throttles the copying of a topic from another broker until the log's uploader can take
    /// `bytes` more. This applies even before the uploader falls behind, because many copies start
    /// at once.
    pub async fn pace_copy(&self, bytes: usize) {
        self.deps.pace(bytes).await;
    }

    /// Publishes copies through the target topic's owner. Returns once they are as durable as that
    /// topic promises.
    pub async fn publish_copies(&self, copies: Copies) -> Result<CopiesStored, Fault> {
        let owner = self
            .deps
            .catalog
            .view()
            .topic_by_id(TopicId(copies.topic))
            .map(|(_, topic)| topic.owner);
        match (owner.filter(|owner| *owner != self.deps.catalog.node()), &self.remote) {
            (Some(owner), Some(remote)) => remote.publish(owner, copies).await,
            (Some(owner), None) => {
                Err(Fault::retry(format!("the address of broker {owner} is unknown")))
            }
            (None, _) => self.publish_local_copies(copies).await,
        }
    }

    /// Publishes copies of messages to a topic that this broker owns.
    pub fn publish_local_copies(
        &self,
        mut copies: Copies,
    ) -> BoxFuture<'_, Result<CopiesStored, Fault>> {
        Box::pin(async move {
            let id = TopicId(copies.topic);
            let deleted = || Fault::not_found(format!("topic number {id} was deleted"));
            let handle = self.get_by_id(id).await?.ok_or_else(deleted)?;
            if danube_catalog::is_companion_topic(&handle.identity().name)
                && copies.producer.is_none()
            {
                // Discard task results, steps and output recovered from a former owner. They are
                // useless, because the queue state that referred to them was lost.
                return Ok(CopiesStored::default());
            }
            check_target(&handle.identity().name)?;
            let mut of_session = None;
            for stored in &copies.records {
                let record = Record::parse(Bytes::clone(stored));
                let record = record.map_err(|error| Fault::invalid(error.to_string()))?;
                if copies.is_edited {
                    handle.message_rules().admit(Candidate::EditedCopy(&record))?;
                }
                if record.is_in_session() {
                    of_session = Some(record);
                }
            }
            if of_session.is_some() && copies.records.len() > 1 {
                return Err(Fault::invalid("a named or continued task must be copied alone"));
            }
            let holder = Holder::Namespace(handle.identity().name.namespace());
            let Some(name) = copies.producer else {
                let waits_for_upload = copies.waits_for_upload
                    && handle.identity().persistence() == Persistence::WalShipped;
                if waits_for_upload {
                    let caught_up = timeout(UPLOAD_LAG_MAX, wait_until_uploaded(&self.deps.store));
                    caught_up
                        .await
                        .map_err(|_| Fault::retry("the new owner's upload is behind"))??;
                }
                if let Some(copy) = of_session {
                    self.publish_session_copy(&handle, &holder, &copy, CopyKind::Recovery, None)
                        .await?;
                    // The message is already published, so empty the batch. The append below is
                    // still needed to fsync the log before the topic's former owner discards its
                    // copy.
                    copies.records.clear();
                }
                handle.append_copies(copies).await?;
                if waits_for_upload {
                    wait_while_uploading(&self.deps.store, &self.deps.storage).await?;
                }
                return Ok(CopiesStored::default());
            };
            let producer = ProducerId::derive(id, &name);
            let name = ProducerName::parse(&name)?;
            let replay = copies.replay.as_ref();
            let first = match (of_session, replay, &copies.records[..]) {
                (Some(copy), ..) => {
                    let replay = replay.map(|origin| (&name, origin));
                    self.publish_session_copy(&handle, &holder, &copy, CopyKind::Retry, replay)
                        .await?
                }
                (None, Some(origin), [record]) => {
                    let copy = ReplayedCopy { record: record.clone(), origin: Some(*origin) };
                    handle.publish_replayed(&holder, &name, &[copy]).await?[0]
                }
                (None, _, records) => handle.publish(&holder, producer, name, records).await?,
            };
            let has_expired_steps =
                self.record_retries(&handle, first, &copies.records, &copies.principal).await;
            Ok(CopiesStored { first_offset: Some(first.0), has_expired_steps })
        })
    }
}
