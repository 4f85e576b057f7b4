//! Tracks whether the uploaded objects are enough to restore the log.

/// A generation is restorable once it has a checkpoint, that checkpoint covers every gap in the
/// uploaded frames, and an object written after it is committed.
#[derive(Default)]
pub(super) struct Restorability {
    /// Number of the first object written after this generation's first checkpoint. No write is
    /// acknowledged until that object is stored, because a successor that missed the checkpoint
    /// would have fenced the log before it.
    confirmed_by: Option<u64>,
    /// Whether a checkpoint has been uploaded and the object that confirms it (`confirmed_by`) is
    /// still to be queued.
    is_confirming: bool,
    /// Log sequence number at which the next WAL chunk should start. A later start means that the
    /// journal dropped frames before they were uploaded.
    chunk_end: Option<u64>,
    /// Log sequence number after a gap in the uploaded frames. The log is not restorable until a
    /// checkpoint covers the gap.
    gap_end: Option<u64>,
}

impl Restorability {
    /// Returns whether the log can be restored when the objects up to number `stored` are
    /// committed.
    pub(super) fn is_restorable(&self, stored: u64) -> bool {
        self.confirmed_by.is_some_and(|number| number <= stored)
    }

    /// Returns whether the next read of the journal must queue an object, to confirm a checkpoint.
    pub(super) fn is_confirming(&self) -> bool {
        self.is_confirming
    }

    pub(super) fn has_gap(&self) -> bool {
        self.gap_end.is_some()
    }

    /// Records a read of the journal whose first object, if any, gets `number`.
    pub(super) fn on_read(&mut self, number: u64) {
        if std::mem::take(&mut self.is_confirming) {
            self.confirmed_by = Some(number);
        }
    }

    /// Records a WAL chunk with the frames `begin..end`.
    pub(super) fn on_chunk(&mut self, begin: u64, end: u64) {
        if self.chunk_end.is_some_and(|previous_end| previous_end < begin) {
            self.gap_end = Some(begin);
            self.confirmed_by = None;
        }
        self.chunk_end = Some(end);
    }

    /// Records an uploaded checkpoint that covers the frames below `lsn`.
    pub(super) fn on_checkpoint(&mut self, lsn: u64) {
        self.gap_end = self.gap_end.filter(|gap_end| *gap_end > lsn);
        self.is_confirming = self.confirmed_by.is_none() && self.gap_end.is_none();
    }
}
