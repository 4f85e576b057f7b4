//! Copies a workflow's output to the end of its topic, so that retention can delete the old part of
//! that topic.
//!
//! Invariant: a copy has each entry at its original position, and replaces only the output that it
//! was made from.

use super::{Chain, LogHead, RecordLinks, TaskLog};
use crate::ids::Offset;

/// A copy of a workflow's output whose records are being written. It changes nothing until it is
/// committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutputCopy {
    task: Offset,
    source: Chain,
    chain: Option<Chain>,
    /// The number of leading entries of the original output that are no longer retained, and that
    /// the copy skips.
    skipped: u32,
}

impl OutputCopy {
    pub fn new(task: Offset, source: Chain) -> OutputCopy {
        OutputCopy { task, source, chain: None, skipped: 0 }
    }

    pub fn task(&self) -> Offset {
        self.task
    }

    pub fn source(&self) -> LogHead {
        self.source.head()
    }

    pub fn first_record(&self) -> Option<Offset> {
        self.chain.map(|chain| chain.oldest)
    }

    /// Returns the position of the last entry that is copied or skipped.
    pub fn position(&self) -> u32 {
        self.chain.map_or(self.skipped, |chain| chain.len)
    }

    /// Extends the copy's source to `current`, which includes what the task has emitted meanwhile.
    /// Returns false if `current` does not continue that source.
    pub fn follow(&mut self, current: Chain) -> bool {
        let is_same = current.oldest == self.source.oldest && current.len >= self.source.len;
        if is_same {
            self.source = current;
        }
        is_same
    }

    /// Restarts the copy after the output entry at `position`, which retention has deleted.
    pub fn skip_to(&mut self, position: u32) {
        self.chain = None;
        self.skipped = position;
    }

    /// Returns the position of the copy's next output record, and its links to earlier records.
    pub fn links(&self) -> RecordLinks {
        RecordLinks { first: self.position() + 1, ..RecordLinks::after(self.chain.as_ref()) }
    }

    /// Adds the record that was written at `record`, with this many entries and bytes.
    pub fn add_record(&mut self, record: Offset, entries: u32, bytes: u32) {
        let last = self.links().at(record);
        let len = self.position() + entries;
        let extended = Chain::extended(self.chain.as_ref(), record, entries, bytes);
        self.chain = Some(Chain { last, len, ..extended });
    }

    /// Returns the task's log state with the copy in place of its output, or `None` if the copy
    /// lacks entries of the current output.
    pub fn commit(&self, current: &TaskLog) -> Option<TaskLog> {
        if current.output != Some(self.source) || self.position() != self.source.len {
            return None;
        }
        Some(match self.chain {
            Some(chain) => TaskLog { output: Some(chain), ..*current },
            // All of this task's output is lost. Stop protecting it from retention, which would
            // also keep other tasks' output from being deleted.
            None => TaskLog { keeps_output: false, ..*current },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_of(output: Chain) -> TaskLog {
        TaskLog { output: Some(output), keeps_output: true, ..TaskLog::default() }
    }

    #[test]
    fn a_copy_replaces_an_output_only_once_it_has_caught_up() {
        let source = Chain::extended(None, Offset(3), 2, 20);
        let grown = Chain::extended(Some(&source), Offset(8), 1, 10);
        let mut copy = OutputCopy::new(Offset(0), source);
        copy.add_record(Offset(7), 2, 20);
        assert_eq!(copy.commit(&log_of(grown)), None);
        assert!(!copy.follow(Chain::extended(None, Offset(8), 3, 30)));
        assert!(copy.follow(grown));
        assert_eq!(copy.commit(&log_of(grown)), None);
        copy.add_record(Offset(9), 1, 10);
        let copied = copy.commit(&log_of(grown)).and_then(|log| log.output).unwrap();
        assert_eq!((copied.oldest, copied.len, copied.bytes), (Offset(7), 3, 30));
    }

    #[test]
    fn entries_keep_their_positions_after_lost_ones() {
        let source = Chain::extended(None, Offset(3), 5, 50);
        let mut copy = OutputCopy::new(Offset(0), source);
        copy.skip_to(3);
        copy.add_record(Offset(7), 2, 20);
        let copied = copy.commit(&log_of(source)).and_then(|log| log.output).unwrap();
        assert_eq!((copied.last.first, copied.len), (4, 5));
        copy.skip_to(5);
        assert!(!copy.commit(&log_of(source)).unwrap().keeps_output);
    }
}
