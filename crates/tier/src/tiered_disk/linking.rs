//! Replaces the segment copies in this broker's replica of its own log with hard links to the log's
//! local segments.
//!
//! Hard-linking changes only the local replica, on which the log never depends. All segments are
//! checked periodically, because a replica can lag or be rebuilt, and a segment that is downloaded
//! again is a new file.

use super::TieredDisk;
use super::retention::UploadedSegment;
use crate::remote_store::RemoteStore;
use futures::future::BoxFuture;
use std::io::{self, ErrorKind};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// How long to wait for a new remote checkpoint before checking the segments' hard links anyway.
const PASS_INTERVAL: Duration = Duration::from_secs(2);
/// After checking all hard links, pause this long per segment, which limits the rate of checks on a
/// large log.
const PAUSE_PER_SEGMENT: Duration = Duration::from_millis(10);

/// Replaces the local replica's copy of the named object with a hard link to the given file.
/// Returns whether there was anything to do. `InvalidData` means that the file is damaged.
pub type SegmentLinker =
    Arc<dyn Fn(String, PathBuf) -> BoxFuture<'static, io::Result<bool>> + Send + Sync>;

impl TieredDisk {
    /// Links the uploaded segments until the sender of `files` is dropped.
    pub(crate) async fn run_linking(
        self: Arc<Self>,
        store: RemoteStore,
        linker: SegmentLinker,
        mut files: watch::Receiver<Vec<UploadedSegment>>,
    ) {
        while !matches!(timeout(PASS_INTERVAL, files.changed()).await, Ok(Err(_))) {
            let segments = files.borrow_and_update().clone();
            for segment in segments.iter().take_while(|_| files.has_changed().is_ok()) {
                if self.link_segment(&store, &linker, segment).await.is_break() {
                    return;
                }
            }
            sleep(PAUSE_PER_SEGMENT * segments.len() as u32).await;
        }
    }

    /// Hard-links one segment into the local replica or, if it is damaged, repairs it for the next
    /// pass. Returns `Break` if no segment can be linked.
    async fn link_segment(
        self: &Arc<Self>,
        store: &RemoteStore,
        linker: &SegmentLinker,
        segment: &UploadedSegment,
    ) -> ControlFlow<()> {
        let path = segment.path.display();
        let begun = Instant::now();
        let error = match linker(segment.object.clone(), segment.path.clone()).await {
            Ok(false) => return ControlFlow::Continue(()),
            Ok(true) => {
                // Linking reads the segment. Sleep as long as it took, so that linking uses the
                // disk at most half of the time.
                sleep(begun.elapsed()).await;
                return ControlFlow::Continue(());
            }
            Err(error) => error,
        };
        match error.kind() {
            // The segment has been deleted or offloaded.
            ErrorKind::NotFound => {}
            ErrorKind::CrossesDevices | ErrorKind::PermissionDenied | ErrorKind::Unsupported => {
                tracing::info!(
                    %error,
                    "cannot hard-link the log's segments into this broker's replica of it; they \
                     are stored twice"
                );
                return ControlFlow::Break(());
            }
            ErrorKind::InvalidData => {
                if let Err(error) = self.repair(store, segment).await {
                    tracing::debug!(%path, %error, "cannot repair a segment from its replicas");
                }
            }
            _ => {
                tracing::debug!(%path, %error, "cannot link a segment into this broker's replica");
                sleep(begun.elapsed()).await;
            }
        }
        ControlFlow::Continue(())
    }
}
