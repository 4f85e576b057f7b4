//! Limits the rate of the listener's warnings, which devices can cause at will.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_secs(10);

/// The kinds of warnings. Each has its own interval, so that a frequent one hides no other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Warning {
    Failed,
    InDoubt,
    Refused,
    Dropped,
    Unmapped,
    AcceptedInvalid,
    Subscription,
    BadPacket,
    BadConnect,
    Connection,
}

#[derive(Default)]
pub(crate) struct Warnings(Mutex<BTreeMap<Warning, Instant>>);

impl Warnings {
    /// Returns whether the caller should log a warning of this kind now.
    pub(crate) fn is_due(&self, kind: Warning) -> bool {
        let mut logged_at = self.0.lock();
        let is_due = logged_at.get(&kind).is_none_or(|at| at.elapsed() >= INTERVAL);
        if is_due {
            logged_at.insert(kind, Instant::now());
        }
        is_due
    }
}
