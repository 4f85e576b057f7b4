//! Imports the logs of a restore from the backup, one broker's log at a time.

use super::{Restore, interrupted};
use crate::background::{RETRY_DELAY, blocking};
use crate::backup::failed_at;
use crate::failover::branches;
use crate::transfer::{read_frames, read_state};
use danube_broker_node::data_dir;
use danube_catalog::{PlannedLog, Topic};
use danube_core::{Fault, FaultKind, NodeId, Offset, TopicId, WalSyncMode};
use danube_store::{ExportedFrames, Store, TopicLog, relabel_frames};
use danube_tier::LONG_RETRY_TIMEOUT;
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// Bytes that are read from one topic in a single step.
const PART_BYTES: usize = 4 << 20;
/// Topics that are imported concurrently, so that they share fsyncs.
const CONCURRENT_IMPORTS: usize = 8;
/// A restore leaves this much of the disk to the other topics, or a tenth of a small disk.
const SPARE_BYTES: u64 = 1 << 30;

/// The end offset of each topic in a backup, by the topic's id in that backup.
pub(super) type LogEnds = BTreeMap<TopicId, Offset>;

impl Restore {
    /// Copies `logs` from the backup, and returns their end offsets. Also returns the end offsets
    /// of the topics in `measured`, without copying those.
    pub(super) async fn copy_logs(
        &self,
        logs: &[PlannedLog],
        measured: &[Topic],
    ) -> Result<LogEnds, Fault> {
        let mut by_owner: BTreeMap<NodeId, Vec<Topic>> = BTreeMap::new();
        for topic in logs.iter().map(|log| &log.stored).chain(measured) {
            by_owner.entry(topic.owner).or_default().push(topic.clone());
        }
        let mut ends = LogEnds::new();
        for (owner, topics) in by_owner {
            let logs: Vec<_> = logs.iter().filter(|log| log.stored.owner == owner).collect();
            let copied = self.copy_from(owner, &topics, &logs).await;
            self.restorer.remove_scratch_dir().await;
            ends.extend(copied.map_err(failed_at(&self.request.location))?);
        }
        Ok(ends)
    }

    async fn copy_from(
        &self,
        owner: NodeId,
        topics: &[Topic],
        logs: &[&PlannedLog],
    ) -> Result<LogEnds, Fault> {
        self.restorer.storage.space().check_watermark()?;
        let source = self.open_source(owner, topics.to_vec()).await?;
        let ends = topics
            .iter()
            .map(|topic| (topic.id, source.topic(topic.id, topic.epoch).end()))
            .collect();
        let copied = self.unless_cancelled(self.copy_all(&source, logs)).await;
        blocking(move || drop(source)).await?;
        copied.map(|()| ends)
    }

    async fn copy_all(&self, source: &Store, logs: &[&PlannedLog]) -> Result<(), Fault> {
        let mut bytes = 0;
        for log in logs {
            let from = source.topic(log.stored.id, log.stored.epoch);
            self.check_intact(&from)?;
            bytes += from.bytes_in(from.bounds().start..from.bounds().next);
        }
        self.check_space(bytes).await?;
        let copies: Vec<_> = logs.iter().map(|log| self.copy(source, log).boxed()).collect();
        futures::stream::iter(copies)
            .buffer_unordered(CONCURRENT_IMPORTS)
            .try_collect::<()>()
            .boxed()
            .await
    }

    /// Checks that the disk has `bytes` of free space. The disk usage watermark is not enough,
    /// because only a replicated log has one.
    async fn check_space(&self, bytes: u64) -> Result<(), Fault> {
        let dir = self.restorer.scratch_dir.clone();
        let Ok(disk) = blocking(move || rustix::fs::statvfs(&dir)).await? else { return Ok(()) };
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        let spare = SPARE_BYTES.min(disk.f_blocks.saturating_mul(disk.f_frsize) / 10);
        if bytes.saturating_add(spare) <= free {
            return Ok(());
        }
        Err(Fault::precondition(format!(
            "it needs {bytes} more bytes and leaves {spare} to other topics, but the broker's \
             disk has {free} free; free some space, or enlarge the disk"
        )))
    }

    /// Fails if the topic is damaged in the backup. The error omits the log's own repair advice,
    /// which is meant for a broker's disk.
    fn check_intact(&self, from: &TopicLog) -> Result<(), Fault> {
        if from.damage().is_none() {
            return Ok(());
        }
        let number = self.manifest.number;
        Err(Fault::precondition(format!(
            "backup {number} is damaged: an object with messages of this topic is missing or \
             corrupt. Check it with danube tier verify URL --backup {number}, and put the object \
             back or choose another backup"
        )))
    }

    async fn open_source(&self, owner: NodeId, topics: Vec<Topic>) -> Result<Store, Fault> {
        let dir = self.restorer.scratch_dir.clone();
        let backups = self.backups.clone();
        let manifest = self.manifest.clone();
        let catalog = self.plan.backup().clone();
        let cancelled = self.cancelled.clone();
        blocking(move || {
            data_dir::create_private(&dir).map_err(|error| {
                Fault::internal(format!("cannot create {}: {error}", dir.display()))
            })?;
            let opened = cancelled.run_until_cancelled(backups.open_log(&manifest, owner, &dir));
            let opened = Handle::current().block_on(opened).ok_or_else(interrupted)?;
            let source = opened.map_err(|error| Fault::precondition(error.to_string()))?;
            source.register_topics(topics.iter().map(|topic| topic.id));
            for topic in &topics {
                branches::complete(&source, &catalog, topic, false)?;
            }
            Ok(source)
        })
        .await?
    }

    async fn copy(&self, source: &Store, planned: &PlannedLog) -> Result<(), Fault> {
        let PlannedLog { stored, restored, .. } = planned;
        let from = source.topic(stored.id, stored.epoch);
        let to = self.restorer.store.topic(restored.id, restored.epoch);
        let mut at = from.bounds().start;
        while at < from.bounds().next {
            let ExportedFrames { frames, next } = self.read_part(&from, at).await?;
            self.append(&to, frames).await?;
            at = next;
        }
        source.set_min_offsets([(stored.id, restored.first_offset)]);
        self.append(&to, read_state(&from, WalSyncMode::FsyncBatch).await?).await
    }

    async fn read_part(&self, from: &TopicLog, at: Offset) -> Result<ExportedFrames, Fault> {
        let bytes = PART_BYTES.min(self.restorer.storage.write_bytes_max().unwrap_or(usize::MAX));
        let deadline = Instant::now() + LONG_RETRY_TIMEOUT;
        while Instant::now() < deadline {
            let read = read_frames(from, at, bytes).await;
            self.check_intact(from)?;
            match read {
                Err(fault) if fault.kind == FaultKind::Retry => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                read => return read,
            }
        }
        Err(Fault::precondition(format!(
            "reads from the backup's location have failed or timed out for {} s; check it with \
             danube tier verify, and run the command again",
            LONG_RETRY_TIMEOUT.as_secs()
        )))
    }

    async fn append(&self, to: &TopicLog, mut frames: Vec<u8>) -> Result<(), Fault> {
        relabel_frames(&mut frames, to.id());
        self.check_space(frames.len() as u64).await?;
        self.restorer.transfers.wait_for_space(frames.len() as u64).await?;
        self.restorer.transfers.append_frames(to, frames.into()).await
    }
}
