//! Counts the lookups of key owners and the tries of key filters, so that tests can bound them.

use std::cell::Cell;

thread_local! {
    static WORK: Cell<u64> = const { Cell::new(0) };
}

pub(in crate::delivery) fn count() {
    WORK.set(WORK.get() + 1);
}

/// Returns the work that this thread does in `act`.
pub(super) fn measure(act: impl FnOnce()) -> u64 {
    let before = WORK.get();
    act();
    WORK.get() - before
}
