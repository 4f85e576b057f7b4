//! Local retention: decides which uploaded segments stay on the local disk.
//!
//! Invariant: a segment is offloaded only if the newest remote checkpoint references it and the
//! object store has just returned the same bytes. Replicas, which verify their own checksums, only
//! confirm that it is stored.

use super::{TieredDisk, must_stay_local};
use crate::objects::REQUEST_TIMEOUT;
use danube_core::WallMs;
use danube_store::LogSnapshotter;
use object_store::ObjectStoreExt;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// Delay between a new remote checkpoint and downloading its offloaded segments. The checkpoint may
/// come from a failover, which needs the disk and network bandwidth first.
const FETCH_BACK_DELAY: Duration = Duration::from_secs(5);

/// Limits on the uploaded segments that are kept on the local disk. With no limit set, all are kept
/// and offloaded segments are downloaded again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LocalRetention {
    /// Maximum total size of uploaded segments kept on the local disk.
    pub bytes_max: Option<u64>,
    /// Segments whose newest message is older than this time are offloaded.
    pub since: Option<WallMs>,
}

impl LocalRetention {
    /// Returns whether a size or age limit is set.
    pub fn is_limited(&self) -> bool {
        *self != LocalRetention::default()
    }

    /// Selects the local segments to offload: first those past the age limit, then others until the
    /// size limit is met. Compacted segments go before journal files because they are older.
    fn select_for_offload(self, mut local: Vec<UploadedSegment>) -> Vec<UploadedSegment> {
        let is_old = |file: &UploadedSegment| self.since.is_some_and(|since| file.newest < since);
        local.retain(|file| !must_stay_local(&file.path));
        local.sort_by(|a, b| (!is_old(a), &a.path).cmp(&(!is_old(b), &b.path)));
        let mut bytes: u64 = local.iter().map(|file| file.len).sum();
        local.retain(|file| {
            let offloads = is_old(file) || self.bytes_max.is_some_and(|limit| bytes > limit);
            bytes -= file.len;
            offloads
        });
        local
    }
}

/// What is checked before a segment is offloaded.
pub(crate) enum OffloadCheck {
    /// The object's size.
    Size,
    /// The object's content. If that differs, a snapshot of the log shows which copy is damaged.
    Content(Weak<LogSnapshotter>),
}

/// A sealed log file that is fully uploaded to the object store.
#[derive(Debug, Clone)]
pub(crate) struct UploadedSegment {
    pub path: PathBuf,
    /// Name of the segment's object in the object store.
    pub object: String,
    pub len: u64,
    /// Write time of the newest message in the segment.
    pub newest: WallMs,
}

impl TieredDisk {
    /// Applies local retention each time `files` or `retention` changes. Returns when either sender
    /// is dropped.
    pub(crate) async fn run_retention(
        self: Arc<Self>,
        mut files: watch::Receiver<Vec<UploadedSegment>>,
        mut retention: watch::Receiver<LocalRetention>,
        check: OffloadCheck,
    ) {
        loop {
            let changed = tokio::select! {
                changed = files.changed() => changed.map(|()| !retention.borrow().is_limited()),
                changed = retention.changed() => changed.map(|()| false),
            };
            let Ok(should_delay) = changed else { return };
            if should_delay {
                let _ = tokio::time::timeout(FETCH_BACK_DELAY, retention.changed()).await;
            }
            let files = files.borrow_and_update().clone();
            let retention = *retention.borrow_and_update();
            if let Err(error) = self.apply_retention(files, retention, &check).await {
                tracing::warn!(
                    %error,
                    "failed to offload or download a segment while applying local retention"
                );
            }
        }
    }

    async fn apply_retention(
        self: &Arc<Self>,
        mut files: Vec<UploadedSegment>,
        retention: LocalRetention,
        check: &OffloadCheck,
    ) -> io::Result<()> {
        let disk = Arc::clone(self);
        if !retention.is_limited() {
            return tokio::task::spawn_blocking(move || disk.fetch_all_back(&files)).await?;
        }
        let local = tokio::task::spawn_blocking(move || {
            files.retain(|file| disk.disk.open(&file.path).is_ok());
            files
        });
        for file in retention.select_for_offload(local.await?) {
            if self.is_stored(&file, check).await? {
                let disk = Arc::clone(self);
                tokio::task::spawn_blocking(move || disk.offload(&file.path, &file.object))
                    .await??;
            }
        }
        Ok(())
    }

    /// Downloads every offloaded segment that can be read, and returns the first error.
    fn fetch_all_back(&self, files: &[UploadedSegment]) -> io::Result<()> {
        let Some(_guard) = self.applying_retention.try_lock() else { return Ok(()) };
        let mut outcome = Ok(());
        // `download_bytes_max` lags behind the free disk space, so read it once and subtract each
        // download from it here.
        let mut allowed = self.download_bytes_max.load(Relaxed);
        for file in files {
            if file.len > allowed {
                continue;
            }
            match self.fetch_back(&file.path) {
                Ok(true) => allowed -= file.len,
                Ok(false) => {}
                // Every other segment would wait as long.
                Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(error),
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome
    }

    /// Returns whether the object store has the whole segment. If not, the scrub uploads it again.
    async fn is_stored(&self, file: &UploadedSegment, check: &OffloadCheck) -> io::Result<bool> {
        let Some(store) = self.blocks.store.lock().clone() else { return Ok(false) };
        match tokio::time::timeout(REQUEST_TIMEOUT, store.head(&(*file.object).into())).await? {
            Ok(found) if found.size != file.len => Ok(false),
            Ok(_) => match check {
                OffloadCheck::Size => Ok(true),
                OffloadCheck::Content(log) => self.verify_object(&store, file, log).await,
            },
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            Err(error) => Err(io::Error::other(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offloads_by_age_first_and_then_by_size() {
        let file = |(name, newest): (&str, u64)| UploadedSegment {
            path: name.into(),
            object: name.into(),
            len: 10,
            newest: WallMs(newest),
        };
        let local =
            [("d", 40), ("a", 30), ("c", 10), ("b", 20), ("progress-00000000000000000001.log", 0)]
                .map(file);
        for (bytes_max, since, expected) in [
            (Some(40), None, ""),
            (Some(39), None, "a"),
            (Some(10), None, "abc"),
            (None, Some(20), "c"),
            (None, Some(41), "abcd"),
            (Some(30), Some(20), "c"),
            (Some(20), Some(20), "ca"),
        ] {
            let retention = LocalRetention { bytes_max, since: since.map(WallMs) };
            let offloaded =
                retention.select_for_offload(local.to_vec()).into_iter().map(|file| file.object);
            assert_eq!(offloaded.collect::<String>(), expected, "{retention:?}");
        }
    }

    #[test]
    fn a_clock_jump_shifts_the_offloading_of_a_segment_by_its_size() {
        const HOUR: u64 = 3_600_000;
        const DAY: u64 = 24 * HOUR;
        const NOW: u64 = 100 * DAY;
        let is_offloaded = |stamp: u64, now: u64| {
            let newest = WallMs(stamp);
            let file = UploadedSegment { path: "a".into(), object: "a".into(), len: 10, newest };
            let retention = LocalRetention { bytes_max: None, since: Some(WallMs(now - HOUR)) };
            !retention.select_for_offload(vec![file]).is_empty()
        };
        assert!(is_offloaded(NOW, NOW + DAY));
        assert!(!is_offloaded(NOW, NOW - DAY + 2 * HOUR));
        assert!(is_offloaded(NOW - DAY, NOW));
        assert!(!is_offloaded(NOW + DAY, NOW + DAY + HOUR));
        assert!(is_offloaded(NOW + DAY, NOW + DAY + HOUR + 1));
    }
}
