//! Verifies the segments that a failover has adopted, once the former owner is back with its copy.
//!
//! A failover does not wait for that read. The former owner asks the topic's current owner for it,
//! part by part, and the current owner repairs what is corrupt from the former owner's log.
//!
//! Invariant: a verification ends only once every repair is in the current owner's remote log,
//! because the former owner then deletes its copy.

use super::Transfers;
use super::frames::read_frames;
use crate::background::blocking;
use danube_broker_node::fault_points;
use danube_catalog::Topic;
use danube_core::{Epoch, Fault, NodeId, Offset, TopicId};
use danube_protocol::takeover::not_uploading;
use danube_store::{ExportedFrames, TopicLog, UnreadableMessages};
use danube_wire::peer::{AdoptedPart, FormerCopyPart, FormerCopyRequest, VerifiedPart};
use std::io;
use std::sync::Arc;
use tokio::runtime::Handle;

/// How much one request verifies.
const VERIFIED_PART_BYTES: usize = 8 << 20;
/// How much of the former owner's log one request reads for a repair.
const REPAIR_PART_BYTES: usize = 1 << 20;

/// The state of the verifications on this broker, which take turns.
#[derive(Default)]
pub(super) struct Verifier {
    /// Whether a remote checkpoint has all repairs. Unset at first, because an earlier start of
    /// this broker may have made one.
    are_repairs_uploaded: bool,
}

/// Verification on the broker that the topic has failed over from.
impl Transfers {
    /// Asks the owner of `topic` to verify a part of its adopted segments. Returns where to
    /// continue, or `None` once the copy on this broker is no longer needed for a repair.
    pub(crate) async fn request_verification(
        &self,
        topic: &Topic,
        from: Offset,
    ) -> Result<Option<Offset>, Fault> {
        let part = AdoptedPart {
            former_owner: self.catalog.node().0,
            topic: topic.id.0,
            epoch: topic.epoch.0,
            from: from.0,
        };
        let verified =
            self.peers.call(topic.owner, |mut peer| async move { peer.verify_adopted(part).await });
        Ok(verified.await?.next.map(Offset))
    }

    /// Reads messages of a topic that has failed over from this broker.
    pub(crate) async fn read_former_copy(
        &self,
        request: FormerCopyRequest,
    ) -> Result<FormerCopyPart, Fault> {
        let id = TopicId(request.topic);
        let view = self.catalog.view();
        let kept = view.unreplicated_suffix(self.catalog.node(), id).and(view.topic_by_id(id));
        let Some((_, topic)) = kept else {
            return Err(Fault::retry(format!("this broker keeps no copy of topic number {id}")));
        };
        let log = self.store.topic(id, topic.epoch);
        let read = read_frames(&log, Offset(request.from), REPAIR_PART_BYTES).await?;
        Ok(FormerCopyPart { frames: read.frames.into(), next: read.next.0 })
    }
}

/// Verification on the broker that owns the topic.
impl Transfers {
    /// Verifies a part of a topic's adopted segments, and repairs it if necessary.
    pub(crate) async fn verify_adopted(
        self: Arc<Self>,
        part: AdoptedPart,
    ) -> Result<VerifiedPart, Fault> {
        let mut verifier = Arc::clone(&self.verifier).lock_owned().await;
        // Spawn a task, so that a long repair goes on if the RPC times out.
        let verification = tokio::spawn(async move {
            let verified = self.stopping.run_until_cancelled(self.verify_part(part, &mut verifier));
            verified.await.unwrap_or_else(|| Err(Fault::retry("the broker is stopping")))
        });
        let next = verification.await.map_err(|error| Fault::internal(error.to_string()))??;
        Ok(VerifiedPart { next: next.map(|offset| offset.0) })
    }

    async fn verify_part(
        self: &Arc<Self>,
        part: AdoptedPart,
        verifier: &mut Verifier,
    ) -> Result<Option<Offset>, Fault> {
        fault_points::reach("failover.before_verification").await;
        let log = self.owned_log(TopicId(part.topic), Epoch(part.epoch))?;
        let checked = log.clone();
        let verify = move || checked.verify_adopted(Offset(part.from), VERIFIED_PART_BYTES);
        match blocking(verify).await? {
            Ok(Some(next)) => Ok(Some(next)),
            Ok(None) => {
                if !verifier.are_repairs_uploaded {
                    let checkpoints = self.storage.states().ok_or_else(not_uploading)?;
                    checkpoints.begin_adoption().await.publish().await.ok_or_else(not_uploading)?;
                    verifier.are_repairs_uploaded = true;
                }
                Ok(None)
            }
            // A read also fails during an outage of remote storage. The scrub tells that from the
            // loss of an object.
            Err(found) if found.is_corrupt || self.storage.is_remote_log_damaged() => {
                verifier.are_repairs_uploaded = false;
                self.repair(log, &found, NodeId(part.former_owner)).await?;
                Ok(Some(found.offset))
            }
            Err(found) => Err(Fault::retry(found.to_string())),
        }
    }

    fn owned_log(&self, id: TopicId, epoch: Epoch) -> Result<TopicLog, Fault> {
        let view = self.catalog.view();
        match view.topic_by_id(id) {
            Some((_, topic)) if topic.owner == self.catalog.node() && topic.epoch == epoch => {
                Ok(self.store.topic(id, epoch))
            }
            _ => Err(Fault::retry(format!("this broker does not own topic number {id}"))),
        }
    }

    /// Replaces the segment's messages with those of the broker `former_owner`.
    async fn repair(
        self: &Arc<Self>,
        log: TopicLog,
        found: &UnreadableMessages,
        former_owner: NodeId,
    ) -> Result<(), Fault> {
        let id = log.id();
        let offset = found.offset;
        let transfers = Arc::clone(self);
        let replaced = blocking(move || {
            let fetch = |from| transfers.fetch_former_copy(former_owner, id, from);
            transfers.store.replace_extent(&log, offset, fetch)
        });
        replaced.await?.map_err(|error| Fault::retry(format!("{found}; {error}")))?;
        tracing::warn!(
            topic_id = %id,
            broker = %former_owner,
            damage = %found,
            "repaired an adopted segment from the topic's former owner"
        );
        Ok(())
    }

    /// Reads messages from the log of the broker `former_owner`. Blocks on that call.
    fn fetch_former_copy(
        &self,
        former_owner: NodeId,
        id: TopicId,
        from: Offset,
    ) -> io::Result<ExportedFrames> {
        let request = FormerCopyRequest { topic: id.0, from: from.0 };
        let call =
            self.peers.call_with_messages(former_owner, REPAIR_PART_BYTES, |mut peer| async move {
                peer.read_former_copy(request).await
            });
        let response = Handle::current().block_on(self.stopping.run_until_cancelled(call));
        let part = response.ok_or(io::ErrorKind::Interrupted)?;
        let part = part.map_err(|fault| io::Error::other(fault.message))?;
        Ok(ExportedFrames { frames: part.frames.into(), next: Offset(part.next) })
    }
}
