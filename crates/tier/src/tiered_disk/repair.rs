//! Compares the local segments with their replicas in the background, and rewrites what differs.
//!
//! The replicas are right, because they verify their own checksums and a segment is checked before
//! it is uploaded. An object store is not used this way: it may be the one that is wrong.

use super::retention::UploadedSegment;
use super::{BLOCK_BYTES, TieredDisk, fetch_block};
use crate::remote_store::RemoteStore;
use danube_core::scrub::{CHECK_INTERVAL, ScrubSchedule, ScrubbedData};
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// Pause after each block, which limits the comparison to 32 MiB/s.
const BLOCK_PAUSE: Duration = Duration::from_millis(31);

impl TieredDisk {
    /// Repeats the comparison until the sender of `files` is dropped.
    pub(crate) async fn run_repair(
        self: Arc<Self>,
        store: RemoteStore,
        mut files: watch::Receiver<Vec<UploadedSegment>>,
    ) {
        let _ = files.changed().await;
        let mut schedule = ScrubSchedule::default();
        let mut last_pass = Instant::now();
        while files.has_changed().is_ok() {
            let bytes = files.borrow().iter().map(|segment| segment.len).sum();
            let data = ScrubbedData { bytes, version: files.borrow().len() as u64 };
            if !schedule.is_due(data, last_pass.elapsed()) {
                sleep(CHECK_INTERVAL).await;
                continue;
            }
            let segments = files.borrow().clone();
            for segment in segments.iter().take_while(|_| files.has_changed().is_ok()) {
                // Most errors mean that the segment has been deleted or offloaded meanwhile.
                if let Err(error) = self.repair(&store, segment).await {
                    tracing::debug!(
                        path = %segment.path.display(),
                        %error,
                        "cannot compare a segment with its replica"
                    );
                }
            }
            schedule.on_pass(data);
            last_pass = Instant::now();
        }
    }

    /// Rewrites the blocks of `segment` that differ from its replicas.
    pub(super) async fn repair(
        self: &Arc<Self>,
        store: &RemoteStore,
        segment: &UploadedSegment,
    ) -> io::Result<()> {
        for number in 0..segment.len.div_ceil(BLOCK_BYTES) {
            let good = fetch_block(store, &(segment.object.clone(), number), segment.len)
                .await
                .map_err(io::Error::other)?;
            let disk = Arc::clone(self);
            let path = segment.path.clone();
            let repaired = tokio::task::spawn_blocking(move || {
                disk.repair_block(&path, number * BLOCK_BYTES, &good)
            })
            .await;
            sleep(BLOCK_PAUSE).await;
            repaired??;
        }
        Ok(())
    }

    fn repair_block(&self, path: &Path, at: u64, good: &[u8]) -> io::Result<()> {
        if self.disk.open(path)?.read_new(at, good.len()).is_ok_and(|local| local == good) {
            return Ok(());
        }
        // A file is renamed before it is reused, which this lock prevents.
        let _moving = self.moving.lock();
        let file = self.disk.open(path)?;
        file.write_at(at, &mut [IoSlice::new(good)])?;
        file.sync_data()?;
        tracing::warn!(path = %path.display(), at, "repaired a damaged segment from its replica");
        Ok(())
    }
}
