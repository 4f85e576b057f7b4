//! Imports the logs of a restore from the backup, one broker's log at a time.

use super::{Restore, interrupted};
use crate::background::{RETRY_DELAY, blocking};
use crate::backup::failed_at;
use crate::failover::branches;
use crate::transfer::{read_frames, read_state};
use danube_broker_node::data_dir;
use danube_catalog::{PlannedLog, Topic};
use danube_core::{Fault, FaultKind, NodeId, Offset, WalSyncMode};
use danube_store::{ExportedFrames, Store, TopicLog, relabel_frames};
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use tokio::runtime::Handle;

/// Bytes that are read from one topic in a single step.
const PART_BYTES: usize = 4 << 20;
/// Topics that are imported concurrently, so that they share fsyncs.
const CONCURRENT_IMPORTS: usize = 8;
/// How often a part is read while the backup's location is slow or fails.
const READ_ATTEMPTS: u32 = 10;

impl Restore {
    pub(super) async fn copy_logs(&self, logs: &[PlannedLog]) -> Result<(), Fault> {
        let mut by_owner: BTreeMap<NodeId, Vec<&PlannedLog>> = BTreeMap::new();
        for log in logs {
            by_owner.entry(log.stored.owner).or_default().push(log);
        }
        for (owner, logs) in by_owner {
            let copied = self.copy_from(owner, &logs).await;
            self.restorer.remove_scratch_dir().await;
            copied.map_err(failed_at(&self.request.location))?;
        }
        Ok(())
    }

    async fn copy_from(&self, owner: NodeId, logs: &[&PlannedLog]) -> Result<(), Fault> {
        self.restorer.storage.space().check_watermark()?;
        let topics = logs.iter().map(|log| log.stored.clone()).collect();
        let source = self.open_source(owner, topics).await?;
        let copies: Vec<_> = logs.iter().map(|log| self.copy(&source, log).boxed()).collect();
        let copies = futures::stream::iter(copies)
            .buffer_unordered(CONCURRENT_IMPORTS)
            .try_collect::<()>()
            .boxed();
        let copied = self.unless_cancelled(copies).await;
        blocking(move || drop(source)).await?;
        copied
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
        if let Some(damage) = from.damage() {
            return Err(Fault::precondition(format!("the backup is damaged: {damage}")));
        }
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
        for _ in 1..READ_ATTEMPTS {
            match read_frames(from, at, bytes).await {
                Err(fault) if fault.kind == FaultKind::Retry => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                read => return read,
            }
        }
        read_frames(from, at, bytes).await
    }

    async fn append(&self, to: &TopicLog, mut frames: Vec<u8>) -> Result<(), Fault> {
        relabel_frames(&mut frames, to.id());
        self.restorer.transfers.wait_for_space(frames.len() as u64).await?;
        self.restorer.transfers.append_frames(to, frames.into()).await
    }
}
