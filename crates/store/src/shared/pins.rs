//! Tracks the files that open snapshots are reading.

use parking_lot::Mutex;

/// File numbers, with one entry for each snapshot that reads the file. A pinned file may be
/// deleted, but must not be overwritten for reuse.
#[derive(Default)]
pub(crate) struct PinnedFiles(Mutex<Vec<u64>>);

impl PinnedFiles {
    pub(crate) fn pin(&self, numbers: impl IntoIterator<Item = u64>) {
        self.0.lock().extend(numbers);
    }

    pub(crate) fn unpin(&self, numbers: impl IntoIterator<Item = u64>) {
        let mut pinned = self.0.lock();
        for number in numbers {
            // Remove only one entry: another snapshot may have pinned the same file.
            if let Some(at) = pinned.iter().rposition(|pinned| *pinned == number) {
                pinned.swap_remove(at);
            }
        }
    }

    pub(crate) fn contains(&self, number: u64) -> bool {
        self.0.lock().contains(&number)
    }
}
