//! Restores a backup onto one broker, which then owns all topics.
//!
//! Invariant: nothing is written to the backup's location, and no broker is contacted.

use super::RestoreFailed;
use super::cluster_copy::{self, INCARNATION, MergedLog};
use crate::options::BrokerOptions;
use danube_catalog::{Catalog, Topic};
use danube_core::{Incarnation, NodeId, TopicName};
use danube_store::disk::{Disk, OsDisk};
use danube_store::doctor;
use danube_tier::{BackupError, BackupManifest, BackupStore, RestoredLog};
use std::path::Path;
use std::sync::Arc;

/// The result of downloading a backup into the broker's log directory.
pub(super) struct RestoredBackup {
    pub catalog: Catalog,
    pub last_start: Incarnation,
    pub bytes: u64,
}

/// Downloads the backup into the log directory of `options`.
pub(super) async fn restore(
    options: &BrokerOptions,
    backups: &BackupStore,
    manifest: &BackupManifest,
    accepts_loss: bool,
    mut progress: impl FnMut(u64),
) -> Result<RestoredBackup, RestoreFailed> {
    let stored = Catalog::decode(&manifest.catalog_snapshot)?;
    let catalog = stored.clone().restored_from_backup(options.cluster.is_some());
    let mut download = async |broker, dir: &Path, before: u64| {
        let report = |read| progress(before + read);
        let log = backups.download_log(manifest, broker, dir, accepts_loss, report).await?;
        if let Some(damage) = &log.damage {
            tracing::warn!(damage, "restored the backup without its damaged objects");
        }
        check_intact(dir, &log, manifest.number).await.map(|()| log)
    };
    // A standalone broker's backup has a single log with only that broker's topics, so it needs no
    // merging.
    if stored.brokers().next().is_none() {
        let log = download(NodeId::STANDALONE, &options.log_dir(), 0).await?;
        return Ok(RestoredBackup { catalog, last_start: log.last_start, bytes: log.bytes });
    }
    let merged = MergedLog::create(options).await?;
    let mut bytes = 0;
    for broker in &manifest.brokers {
        let log = download(*broker, merged.empty_scratch_dir()?, bytes).await?;
        bytes += log.bytes;
        let owned = stored.topics().filter(|(_, topic)| topic.owner == *broker);
        let topics: Vec<(TopicName, Topic)> = owned
            .filter(|(_, topic)| !topic.is_stateless())
            .map(|(name, topic)| (name.clone(), topic.clone()))
            .collect();
        merged.import(log.last_start, topics, &backups.location().to_string()).await?;
    }
    merged.close().await?;
    Ok(RestoredBackup { catalog, last_start: INCARNATION, bytes })
}

/// Reads all of the downloaded log, so that a corrupt segment is found now instead of by a
/// consumer.
async fn check_intact(dir: &Path, log: &RestoredLog, number: u64) -> Result<(), RestoreFailed> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let dir = dir.to_owned();
    let report = cluster_copy::blocking(move || doctor::examine(&disk, &dir)).await??;
    let Some(problem) = report.problems.iter().find(|problem| problem.is_damage) else {
        return Ok(());
    };
    let damage = match log.segments.get(&problem.path) {
        Some(object) => format!("segment `{object}` is corrupt ({})", problem.what),
        None => problem.what.to_string(),
    };
    Err(BackupError::Damaged { number, damage }.into())
}
