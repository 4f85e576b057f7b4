//! Passes sealed segments from one broker's log to another's.

use super::Store;
use super::topic_log::TopicLog;
use crate::compact::adopt::{AdoptedSegment, SealedTopics};
use crate::compact::snapshot::SnapshotSegment;
use crate::error::MaintenanceError;
use crate::topic::export::ExportedFrames;
use danube_core::Offset;
use std::io;

impl Store {
    /// Starts a new journal file like [`rotate`](Self::rotate), and blocks until the previous one
    /// counts as full and can be sealed.
    ///
    /// # Errors
    /// Returns [`MaintenanceError`] if the journal cannot be synced.
    pub fn rotate_and_wait(&self) -> Result<(), MaintenanceError> {
        self.rotate();
        // The first sync may share a group commit with the file rotation, and then completes before
        // it. Only the second is sure to follow the rotation.
        self.sync()?;
        self.sync().map(drop)
    }

    /// Seals all full journal files, so that another broker's log can [take them
    /// over](Self::adopt_segments) as segments. Right after opening, every journal file counts as
    /// full.
    ///
    /// # Errors
    /// Returns [`MaintenanceError`] if a disk operation fails.
    pub fn seal(&self) -> Result<(), MaintenanceError> {
        self.shared.files.release_uploaded();
        self.compactor.lock().seal_all()
    }

    /// Moves topics from another broker's log `former` into empty topics of this log by taking over
    /// their sealed segment files. Each pair in `topics` is (topic in `former`, topic in this log).
    /// `transfer` receives (source, target) pairs of files and must durably create each target. The
    /// caller then [exports](TopicLog::export_messages) and imports the unsealed messages.
    ///
    /// # Errors
    /// Returns [`MaintenanceError`] if a disk operation or `transfer` fails. The caller must then
    /// delete the topics here and start over.
    pub fn adopt_segments(
        &self,
        former: &Store,
        topics: &[(TopicLog, TopicLog)],
        transfer: impl FnOnce(&[(SnapshotSegment, SnapshotSegment)]) -> io::Result<()>,
    ) -> Result<(), MaintenanceError> {
        let topics: Vec<_> = topics.iter().map(|(from, to)| (&*from.topic, &*to.topic)).collect();
        self.compactor.lock().adopt_segments(&former.compactor.lock(), &topics, transfer)
    }

    /// Like [`adopt_segments`](Self::adopt_segments), from a log that is not open here. `transfer`
    /// must durably create each file.
    ///
    /// # Errors
    /// As [`adopt_segments`](Self::adopt_segments).
    pub fn adopt_sealed(
        &self,
        sealed: SealedTopics,
        topics: &[TopicLog],
        transfer: impl FnOnce(&[AdoptedSegment]) -> io::Result<()>,
    ) -> Result<(), MaintenanceError> {
        self.compactor.lock().adopt(sealed, topics.iter().map(|log| &*log.topic), transfer)
    }

    /// Writes the topic's messages in the segment that has `offset` to a new segment, taking them
    /// from another log. `fetch` returns what that log [exports](TopicLog::export_messages) from an
    /// offset on. A topic that damage in the old segment has stopped is usable again afterwards.
    ///
    /// # Errors
    /// Returns [`MaintenanceError`] if a disk operation or `fetch` fails, or the other log lacks
    /// one of the messages.
    pub fn replace_extent(
        &self,
        log: &TopicLog,
        offset: Offset,
        fetch: impl FnMut(Offset) -> io::Result<ExportedFrames>,
    ) -> Result<(), MaintenanceError> {
        self.compactor.lock().replace_extent(&log.topic, offset.0, fetch)
    }
}
