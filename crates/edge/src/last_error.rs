//! The most recent error of an operation that is retried indefinitely.

use parking_lot::Mutex;

/// Holds the most recent error for status reports, and logs it only when it changes.
#[derive(Debug, Default)]
pub(crate) struct LastError(Mutex<Option<String>>);

impl LastError {
    pub(crate) fn set(&self, error: String) {
        if self.0.lock().replace(error.clone()).as_ref() != Some(&error) {
            tracing::warn!(?error, "the edge will try again");
        }
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }

    pub(crate) fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }
}
