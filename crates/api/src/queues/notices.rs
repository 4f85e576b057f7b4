//! Collects what a pull from several topics reports to its client besides messages.

use danube_core::Fault;
use parking_lot::Mutex;

/// The most topics that one response reports as left out.
const LEFT_OUT_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Notices {
    warning: Mutex<Option<String>>,
    left_out: Mutex<Vec<String>>,
}

impl Notices {
    /// Keeps `warning`, unless there is an earlier one.
    pub(super) fn warn(&self, warning: Option<String>) {
        if let Some(warning) = warning {
            self.warning.lock().get_or_insert(warning);
        }
    }

    pub(super) fn leave_out(&self, topic: &str, fault: &Fault) {
        self.add_left_out([format!("topic `{topic}` is left out for now: {}", fault.message)]);
    }

    pub(super) fn add_left_out(&self, texts: impl IntoIterator<Item = String>) {
        for text in texts {
            let mut left_out = self.left_out.lock();
            if left_out.len() < LEFT_OUT_MAX && !left_out.contains(&text) {
                left_out.push(text);
            }
        }
    }

    pub(super) fn take_warning(&self) -> Option<String> {
        self.warning.lock().take()
    }

    pub(super) fn take_left_out(&self) -> Vec<String> {
        std::mem::take(&mut self.left_out.lock())
    }
}
