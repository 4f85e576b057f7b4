//! Tracks whether the uploaded objects are enough to restore the log.

use std::ops::Range;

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
    has_checkpoint: bool,
    /// The frames of the latest WAL chunks that have no gap between them. If the next chunk starts
    /// after their end, the journal has dropped frames before they were uploaded.
    run: Option<Range<u64>>,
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

    /// Returns whether the uploader must queue an object even if the journal has no new data. A log
    /// generation becomes restorable only when an object is uploaded after its checkpoint.
    pub(super) fn is_confirming(&self) -> bool {
        self.is_confirming
    }

    pub(super) fn has_gap(&self) -> bool {
        self.gap_end.is_some()
    }

    /// Records that the uploader has read the journal. `number` is the number of the next object to
    /// be queued for upload.
    pub(super) fn on_read(&mut self, number: u64) {
        if std::mem::take(&mut self.is_confirming) {
            self.confirmed_by = Some(number);
        }
    }

    /// Records a WAL chunk with the frames `begin..end`.
    pub(super) fn on_chunk(&mut self, begin: u64, end: u64) {
        match &mut self.run {
            Some(run) if begin <= run.end => run.end = end,
            Some(_) => {
                self.gap_end = Some(begin);
                self.confirmed_by = None;
                self.run = Some(begin..end);
            }
            None => self.run = Some(begin..end),
        }
    }

    /// Returns the log sequence number up to which a checkpoint must cover the frames to be worth
    /// storing. A generation's first checkpoint must cover any gap in the uploaded frames, because
    /// it replaces the previous generation, which may have acknowledged them.
    pub(super) fn checkpoint_lsn_min(&self) -> u64 {
        self.run.as_ref().filter(|_| !self.has_checkpoint).map_or(0, |run| run.start)
    }

    /// Records an uploaded checkpoint that covers the frames below `lsn`.
    pub(super) fn on_checkpoint(&mut self, lsn: u64) {
        self.has_checkpoint = true;
        let run = self.run.get_or_insert(lsn..lsn);
        self.gap_end = Some(run.start).filter(|start| *start > lsn);
        self.is_confirming = self.confirmed_by.is_none() && self.gap_end.is_none();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_checkpoint_must_cover_a_gap() {
        let mut state = Restorability::default();
        state.on_chunk(100, 110);
        state.on_chunk(110, 120);
        assert_eq!(state.checkpoint_lsn_min(), 100);
        state.on_chunk(180, 200);
        assert_eq!(state.checkpoint_lsn_min(), 180);
        state.on_checkpoint(180);
        assert!(state.is_confirming());
        state.on_chunk(250, 260);
        assert!(state.has_gap());
        assert_eq!(state.checkpoint_lsn_min(), 0, "a later checkpoint hides nothing");
    }

    #[test]
    fn frames_between_the_checkpoint_and_the_first_chunk_are_a_gap() {
        let mut checkpoint_first = Restorability::default();
        checkpoint_first.on_checkpoint(100);
        checkpoint_first.on_read(1);
        assert!(checkpoint_first.is_restorable(1));
        checkpoint_first.on_chunk(180, 200);
        assert!(checkpoint_first.has_gap() && !checkpoint_first.is_restorable(2));

        let mut chunk_first = Restorability::default();
        chunk_first.on_chunk(180, 200);
        chunk_first.on_checkpoint(100);
        assert!(chunk_first.has_gap() && !chunk_first.is_confirming());
    }
}
