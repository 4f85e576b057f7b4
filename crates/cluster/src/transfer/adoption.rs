//! Lets the target of a move adopt the owner's sealed segments from remote storage.
//!
//! The topics' owner uploads a checkpoint and tells the target broker, which looks up the topics'
//! segments in it. Those segments give the target a partial copy, and the move transfers the rest.
//!
//! Invariant: a move can resume from adopted segments only once they are verified and a remote
//! checkpoint of the target lists them, because the owner is about to delete its own copies.

use super::Transfers;
use super::frames::read_frames;
use super::receive::attempt_of;
use super::send::empty_part;
use crate::background::blocking;
use danube_broker_node::fault_points;
use danube_broker_node::storage::{self, Destination, wait_until_uploaded};
use danube_core::{Fault, NodeId};
use danube_protocol::adoption::is_worth_adopting;
use danube_protocol::outgoing::{Adoption, MovingGroup};
use danube_protocol::takeover::not_uploading;
use danube_store::{SealedTopics, TopicLog};
use danube_tier::{ObjectCopier, OfferedCheckpoint, RemoteCheckpoints, SegmentAdoption};
use danube_wire::peer::{SegmentOffer, SegmentsAdopted};
use futures::FutureExt;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

/// How long the owner waits for its remote checkpoint before it copies the messages instead. A
/// stopping broker must have time left for that.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long either broker in a move waits for the upload of its own log to start, for example at
/// the end of a rolling restart.
const UPLOAD_START_TIMEOUT: Duration = Duration::from_secs(3);
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The adoption's timeout assumes that a copy within remote storage is this many times faster than
/// the slowest link between brokers.
const COPY_SPEEDUP: u64 = 1_024;
const VERIFIED_PART_BYTES: usize = 4 << 20;

fn retry(error: impl std::fmt::Display) -> Fault {
    Fault::retry(error.to_string())
}

/// Reads all messages of `logs`, which verifies their checksums.
async fn verify(logs: &[TopicLog]) -> Result<(), Fault> {
    for log in logs {
        let mut next = log.bounds().start;
        while next < log.end() {
            next = read_frames(log, next, VERIFIED_PART_BYTES).await?.next;
        }
    }
    Ok(())
}

/// Segment adoption on the broker that the topics are leaving.
impl Transfers {
    /// Asks the move's target to adopt the topics' sealed segments, and returns whether it has done
    /// so.
    pub(super) async fn offer_segments(&self, adoption: &Adoption) -> bool {
        self.try_offer(adoption).await.unwrap_or_else(|fault| {
            tracing::info!(
                to = %adoption.to,
                %fault,
                "the target of a move has not adopted its segments; copying the messages"
            );
            false
        })
    }

    async fn try_offer(&self, adoption: &Adoption) -> Result<bool, Fault> {
        let checkpoints = self.running_upload().await?;
        let prepared = async {
            // Send an empty request first, to avoid storing a remote checkpoint if the target would
            // refuse.
            let probe = SegmentOffer::default();
            self.peers.call(adoption.to, |mut peer| async move { peer.adopt(probe).await }).await?;
            // Pause the garbage collection of remote storage, which would delete the segments that
            // compaction replaces meanwhile.
            let kept = checkpoints.begin_adoption().await;
            if adoption.seals {
                self.seal_journal().await?;
            }
            let checkpoint = kept.publish().await.ok_or_else(not_uploading)?;
            Ok((kept, checkpoint))
        };
        let (_kept, checkpoint) = tokio::select! {
            biased;
            fault = self.until_adoption_is_futile(adoption.to) => Err(fault),
            prepared = prepared => prepared,
        }?;
        let logs = adoption.groups.iter().flat_map(MovingGroup::logs);
        let topics = logs.map(|topic| empty_part(topic, adoption.attempt)).collect();
        let offer = SegmentOffer { owner: self.catalog.node().0, checkpoint, topics };
        if self.storage.is_remote_log_damaged() {
            return Err(Fault::retry("this broker's remote log is damaged"));
        }
        let bytes: u64 = adoption.groups.iter().map(|group| group.size.messages()).sum();
        let like_bytes = usize::try_from(bytes / COPY_SPEEDUP).unwrap_or(usize::MAX);
        let response =
            self.peers.call_with_messages(adoption.to, like_bytes, |mut peer| async move {
                peer.adopt(offer).await
            });
        Ok(response.await?.is_adopted)
    }

    async fn running_upload(&self) -> Result<RemoteCheckpoints, Fault> {
        let deadline = Instant::now() + UPLOAD_START_TIMEOUT;
        loop {
            match self.storage.states().filter(|_| self.storage.is_log_current()) {
                Some(checkpoints) => return Ok(checkpoints),
                None if Instant::now() >= deadline => return Err(not_uploading()),
                None => sleep(HEALTH_CHECK_INTERVAL).await,
            }
        }
    }

    async fn seal_journal(&self) -> Result<(), Fault> {
        let store = Arc::clone(&self.store);
        blocking(move || store.rotate_and_wait()).await?.map_err(retry)?;
        // Wait for the upload first, because a journal file cannot be sealed until it is uploaded.
        wait_until_uploaded(&self.store).await?;
        let store = Arc::clone(&self.store);
        blocking(move || store.seal()).await?.map_err(retry)
    }

    async fn until_adoption_is_futile(&self, target: NodeId) -> Fault {
        let deadline = Instant::now() + CHECKPOINT_TIMEOUT;
        loop {
            if self.catalog.view().is_declared_dead(target) {
                return Fault::retry("the target is unreachable");
            }
            if self.storage.phase().is_broken() || Instant::now() >= deadline {
                return Fault::retry("this broker cannot store a remote checkpoint in time");
            }
            sleep(HEALTH_CHECK_INTERVAL).await;
        }
    }
}

/// Segment adoption on the broker that the topics are moving to.
impl Transfers {
    /// Begins the local copies of the topics in `offer` by adopting the owner's sealed segments.
    /// Copies that already have messages stay as they are.
    pub(crate) async fn adopt_offered(
        self: Arc<Self>,
        offer: SegmentOffer,
    ) -> Result<SegmentsAdopted, Fault> {
        self.storage.space().check_watermark()?;
        if offer.topics.is_empty() {
            self.running_upload().await?;
            return Ok(SegmentsAdopted { verifies_buckets: true, ..SegmentsAdopted::default() });
        }
        let begun = self.begin_moves(&offer.topics).await?;
        let mut attempts = Vec::new();
        let mut logs = Vec::new();
        for (attempt, log) in offer.topics.iter().map(attempt_of).zip(begun) {
            if log.is_ok_and(|log| !log.is_recorded())
                && let Ok(write) = self.incoming.lock().begin_write(attempt, &self.catalog.view())
            {
                attempts.push(attempt);
                logs.push(write.log);
            }
        }
        // Adopt the segments in a spawned task, so that `end_write` runs even if the RPC times out.
        // The topic move cannot continue until it has.
        let adoption = tokio::spawn(async move {
            let adopted = self.stopping.run_until_cancelled(self.adopt(&offer, logs)).await;
            let adopted = adopted.unwrap_or_else(|| Err(Fault::retry("the broker is stopping")));
            let mut incoming = self.incoming.lock();
            for attempt in attempts {
                incoming.end_write(attempt, adopted.is_ok());
            }
            adopted
        });
        let is_adopted = adoption.await.map_err(retry)??;
        Ok(SegmentsAdopted { is_adopted, ..SegmentsAdopted::default() })
    }

    async fn adopt(
        self: &Arc<Self>,
        offer: &SegmentOffer,
        logs: Vec<TopicLog>,
    ) -> Result<bool, Fault> {
        let owner = NodeId(offer.owner);
        let source = Destination::of(&self.catalog.view(), owner).ok_or_else(not_uploading)?;
        let redacted = |fault: Fault| Fault::retry(source.redact(&fault.message));
        let remote = source.open(owner, self.storage.replicas()).map_err(retry)?;
        let checkpoint = OfferedCheckpoint::read(&remote, &offer.checkpoint).await;
        let checkpoint = checkpoint.map_err(retry).map_err(redacted)?;
        let adoption = self.running_upload().await?.begin_adoption().await;
        fault_points::reach("move.before_adoption").await;
        let transfers = Arc::clone(self);
        let adopted = blocking(move || {
            let is_adopted = transfers.adopt_from(owner, &checkpoint, &logs, &adoption)?;
            Ok(is_adopted.then_some((adoption, logs)))
        });
        let Some((adoption, logs)) = adopted.await?.map_err(redacted)? else { return Ok(false) };
        // Replicas check a segment before its upload, and on every read. A bucket's checksums only
        // preserve what it has received, which may be corrupt.
        if matches!(source, Destination::Storage(_)) {
            verify(&logs).await?;
        }
        fault_points::reach("move.after_adoption").await;
        adoption.publish().await.map(|_| true).ok_or_else(not_uploading)
    }

    /// Adopts the owner's sealed segments if that is worthwhile, and returns whether it was. Blocks
    /// on disk and remote storage I/O.
    fn adopt_from(
        &self,
        owner: NodeId,
        checkpoint: &OfferedCheckpoint,
        logs: &[TopicLog],
        adoption: &SegmentAdoption,
    ) -> Result<bool, Fault> {
        let sealed =
            SealedTopics::in_checkpoint(checkpoint.encoded(), logs.iter().map(TopicLog::id))
                .ok_or_else(|| Fault::retry("the owner's remote checkpoint is damaged"))?;
        let bytes = sealed.topic_bytes();
        if !is_worth_adopting(bytes, sealed.segment_bytes()) {
            return Ok(false);
        }
        let view = self.catalog.view();
        let replicas = view.replica_set(self.catalog.node()).zip(view.replica_set(owner));
        // Check disk space only if some replica of this broker's log does not also replicate the
        // owner's log. A broker that replicates both just hard-links the segments.
        if replicas.is_some_and(|(own, other)| !own.members.is_subset(&other.members)) {
            self.storage.space().admit_publish(sealed.segment_bytes())?;
        }
        let copier = self.object_copier(owner)?;
        let adopted = self.store.adopt_sealed(sealed, logs, |files| {
            self.block_on_copy(adoption.copy_offered(&copier, checkpoint, files))
        });
        adopted.map_err(retry)?;
        tracing::info!(broker = %owner, bytes, "adopted the sealed segments of moving topics");
        Ok(true)
    }

    /// Returns the function that copies an object from the remote log of `owner` to this broker's.
    pub(crate) fn object_copier(&self, owner: NodeId) -> Result<ObjectCopier<'_>, Fault> {
        if let Some(shared) = self.catalog.view().storage() {
            let root = storage::log_location(shared, NodeId::STANDALONE).map_err(retry)?;
            let [former, own] = [owner, self.catalog.node()].map(storage::prefix);
            return Ok(danube_tier::copier_within(root.open().map_err(retry)?, former, own));
        }
        let replicas = self.storage.replicas().ok_or_else(not_uploading)?;
        Ok(Box::new(move |from, to| {
            async move { replicas.copy_from(owner, &from, &to).await }.boxed_local()
        }))
    }

    /// Runs a copy of segments on this blocking thread, unless the broker stops first.
    pub(crate) fn block_on_copy(
        &self,
        copy: impl Future<Output = Result<(), danube_tier::RestoreError>>,
    ) -> io::Result<()> {
        let copied = Handle::current().block_on(self.stopping.run_until_cancelled(copy));
        copied.ok_or(io::ErrorKind::Interrupted)?.map_err(io::Error::other)
    }
}
