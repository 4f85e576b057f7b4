//! Writes the topics that arrive by a move, a failover or a restore into this broker's log.

use super::Transfers;
use super::frames::into_imports;
use crate::background::blocking;
use bytes::Bytes;
use danube_broker_node::fault_points;
use danube_broker_node::storage::wait_until_uploaded;
use danube_catalog::{OWNER_CHANGES_MAX, Topic};
use danube_core::{Epoch, Fault, Offset, TopicId};
use danube_protocol::incoming::Attempt;
use danube_store::{Store, TopicLog};
use danube_wire::peer::{LogPart, LogParts, PartTaken, PartsTaken};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// How many times, and at what interval, the receiver checks for disk space for a chunk of a moving
/// topic.
const SPACE_ATTEMPTS: u32 = 30;
const SPACE_RETRY_DELAY: Duration = Duration::from_millis(100);
/// Bounds the imports that are written at once. Each blocks a thread until its fsync, and the
/// publishes of other topics queue behind its frames.
pub(super) const IMPORT_PERMITS: usize = 64;
/// An import of many topics takes one of the `IMPORT_PERMITS` for every this many topics.
const TOPICS_PER_PERMIT: usize = 128;

pub(super) fn attempt_of(part: &LogPart) -> Attempt {
    Attempt { topic: TopicId(part.topic), epoch: Epoch(part.epoch), number: part.attempt }
}

/// Imports the frames of distinct topics with one sync. Blocks on disk I/O.
fn import(store: &Store, parts: &[(TopicLog, Bytes)]) -> Vec<Result<Offset, Fault>> {
    let results = store.import_all(parts).into_iter().zip(parts);
    let ends = results.map(|(imported, (log, _))| imported.map(|()| log.end()));
    ends.map(|end| end.map_err(|error| Fault::retry(error.to_string()))).collect()
}

impl Transfers {
    /// Stores one part of a topic that another broker is moving here.
    pub(crate) async fn receive_part(&self, part: LogPart) -> Result<PartTaken, Fault> {
        let mut taken = self.receive_parts(LogParts { parts: vec![part] }).await?.parts.remove(0);
        taken.refusal.take().map_or(Ok(taken), |cause| Err(Fault::retry(cause)))
    }

    /// Stores one part of the log of each of several topics that another broker is moving here.
    pub(crate) async fn receive_parts(&self, request: LogParts) -> Result<PartsTaken, Fault> {
        let parts = request.parts;
        let are_first = parts.iter().any(|part| part.is_first);
        if parts.len() > OWNER_CHANGES_MAX || parts.iter().any(|part| part.is_first != are_first) {
            return Err(Fault::invalid(format!(
                "a request may have up to {OWNER_CHANGES_MAX} parts, all or none of them first ones"
            )));
        }
        self.wait_for_space(parts.iter().map(|part| part.frames.len() as u64).sum()).await?;
        let results = if are_first {
            let logs = self.begin_moves(&parts).await?;
            logs.into_iter().map(|log| Ok(log?.end())).collect()
        } else {
            self.write_parts(parts).await?
        };
        let part_bytes_max = self.storage.write_bytes_max().unwrap_or(0) as u64;
        let taken = results.into_iter().map(|result| match result {
            Ok(Offset(next)) => PartTaken { next, part_bytes_max, refusal: None },
            Err(fault) => PartTaken { next: 0, part_bytes_max, refusal: Some(fault.message) },
        });
        Ok(PartsTaken { parts: taken.collect() })
    }

    /// Begins or resumes the local copies of the moving topics that `parts` name, and returns their
    /// logs.
    pub(super) async fn begin_moves(
        &self,
        parts: &[LogPart],
    ) -> Result<Vec<Result<TopicLog, Fault>>, Fault> {
        self.catalog.current_view().await?;
        let mut incoming = self.incoming.lock();
        let view = self.catalog.view();
        let logs = parts.iter().map(attempt_of).map(|attempt| {
            incoming.begin_move(attempt, &view, |epoch| self.empty_log(attempt.topic, epoch))
        });
        Ok(logs.collect())
    }

    async fn write_parts(&self, parts: Vec<LogPart>) -> Result<Vec<Result<Offset, Fault>>, Fault> {
        // The last part of a move is not throttled: it has only the topic's state, and the topic is
        // stopped meanwhile.
        if parts.iter().any(|part| !part.is_last) {
            self.topics.pace_copy(parts.iter().map(|part| part.frames.len()).sum()).await;
        }
        let permit = self.import_permit(parts.len()).await;
        let writes: Vec<_> = {
            let mut incoming = self.incoming.lock();
            let view = self.catalog.view();
            parts.iter().map(|part| incoming.begin_write(attempt_of(part), &view)).collect()
        };
        let waits_for_upload = writes.iter().flatten().any(|write| write.waits_for_upload);
        let completes_copy = parts.iter().any(|part| part.is_last);
        let incoming = Arc::clone(&self.incoming);
        let store = Arc::clone(&self.store);
        // Call `end_write` inside the blocking closure, which keeps running even if the RPC is
        // cancelled.
        let results = blocking(move || {
            let admitted = writes.iter().zip(&parts).filter_map(|(write, part)| {
                Some((write.as_ref().ok()?.log.clone(), part.frames.clone()))
            });
            let mut ends = import(&store, &Vec::from_iter(admitted)).into_iter();
            drop(permit);
            let mut incoming = incoming.lock();
            let results = writes.into_iter().zip(&parts).map(|(write, part)| {
                write?;
                let end = ends.next().expect("each admitted part has a result");
                incoming.end_write(attempt_of(part), end.is_ok() && !part.is_last);
                end
            });
            results.collect()
        });
        let results = results.await?;
        if waits_for_upload {
            fault_points::reach("move.before_upload").await;
            wait_until_uploaded(&self.store).await?;
        }
        if completes_copy {
            self.log_end().record_import(waits_for_upload).await?;
        }
        Ok(results)
    }

    async fn import_permit(&self, topics: usize) -> Option<OwnedSemaphorePermit> {
        let count = topics.div_ceil(TOPICS_PER_PERMIT).min(IMPORT_PERMITS);
        Arc::clone(&self.import_permits).acquire_many_owned(u32::try_from(count).ok()?).await.ok()
    }

    /// Waits for disk space for `bytes` of a moving topic, under the same backpressure as a
    /// publish. Fails at the disk usage watermark, and the topic then stays with its owner.
    pub(crate) async fn wait_for_space(&self, bytes: u64) -> Result<(), Fault> {
        let space = self.storage.space();
        for _ in 0..SPACE_ATTEMPTS {
            space.check_watermark()?;
            if space.admit_copy(bytes).is_ok() {
                return Ok(());
            }
            tokio::time::sleep(SPACE_RETRY_DELAY).await;
        }
        space.admit_publish(bytes)
    }

    /// Appends frames copied from another log, throttled so that the upload of this broker's log
    /// keeps up.
    pub(crate) async fn append_frames(&self, log: &TopicLog, frames: Bytes) -> Result<(), Fault> {
        let mut failures = self.append_all(vec![(log.clone(), frames)]).await?;
        failures.pop_first().map_or(Ok(()), |(_, fault)| Err(fault))
    }

    /// Appends frames to many topics, as [`append_frames`](Self::append_frames) does for one.
    /// Returns the topics that failed.
    pub(crate) async fn append_all(
        &self,
        frames: Vec<(TopicLog, Bytes)>,
    ) -> Result<BTreeMap<TopicId, Fault>, Fault> {
        let mut failures = BTreeMap::new();
        for mut parts in into_imports(frames) {
            parts.retain(|(log, _)| !failures.contains_key(&log.id()));
            let ids: Vec<TopicId> = parts.iter().map(|(log, _)| log.id()).collect();
            self.topics.pace_copy(parts.iter().map(|(_, frames)| frames.len()).sum()).await;
            let _permit = self.import_permit(parts.len()).await;
            let store = Arc::clone(&self.store);
            let results = ids.into_iter().zip(blocking(move || import(&store, &parts)).await?);
            failures.extend(results.filter_map(|(id, result)| Some((id, result.err()?))));
        }
        Ok(failures)
    }

    /// Returns an empty local log for the failover that the catalog entry `planned` records.
    pub(crate) fn begin_failover(&self, planned: &Topic) -> Result<TopicLog, Fault> {
        let mut incoming = self.incoming.lock();
        let empty_log = |epoch| self.empty_log(planned.id, epoch);
        incoming.begin_failover(planned, &self.catalog.view(), empty_log)
    }

    fn empty_log(&self, id: TopicId, epoch: Epoch) -> TopicLog {
        self.store.delete_topic(id);
        self.store.topic(id, epoch)
    }

    /// Discards the local log of a topic that another broker owns, unless the topic is coming to
    /// this broker or has an unreplicated suffix to recover.
    pub(crate) async fn forget_foreign_log(&self, id: TopicId) -> Result<(), Fault> {
        if self.store.has_topic(id) {
            // Existing branches share this log's data, so complete them first.
            self.topics.finish_branches_of(id).await?;
        }
        // Also cancel an incoming transfer of the topic that has written nothing yet. Otherwise it
        // would continue, and leave its data on this broker.
        let mut incoming = self.incoming.lock();
        if incoming.discard_if_foreign(id, &self.catalog.view()) {
            self.store.delete_topic(id);
        }
        Ok(())
    }
}
