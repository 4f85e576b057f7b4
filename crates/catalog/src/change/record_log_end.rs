//! Records how far a cluster broker's message log is known to be fsynced and uploaded.

use super::set_broker_state::unknown_broker;
use super::{Outcome, Stamp};
use crate::Catalog;
use danube_core::fault::Fault;
use danube_core::ids::Incarnation;
use serde::{Deserialize, Serialize};

/// The format level of [`RecordLogEnd`].
pub const LOG_END_LEVEL: u32 = 16;
/// The format level of [`RecordLogEnd::uploaded`] and
/// [`TakeOver::log_end`](super::TakeOver::log_end).
pub const UPLOADED_END_LEVEL: u32 = 20;

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] =
    &["recorded", "another incarnation", "unknown broker: not_found"];

/// Records the fsynced end of the proposing broker's log. A log that ends earlier at the next start
/// is an older copy. [`OpenLog`](super::OpenLog) cannot reveal that if the copy was taken during
/// the same incarnation (process start).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordLogEnd {
    /// The change is ignored unless this incarnation is the last one that opened the log.
    pub incarnation: Incarnation,
    /// All frames below this log sequence number are fsynced.
    pub end: u64,
    /// All frames below this log sequence number can be restored from the remote log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uploaded: Option<u64>,
}

impl RecordLogEnd {
    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        let is_current = self.incarnation == catalog.log_opened_by(stamp.node);
        let broker =
            catalog.brokers.get_mut(&stamp.node).ok_or_else(|| unknown_broker(stamp.node))?;
        if is_current {
            // A proposal that timed out can still be applied after a later one.
            broker.log_end = broker.log_end.max(self.end);
            broker.uploaded_end = broker.uploaded_end.max(self.uploaded.unwrap_or(0));
        }
        Ok(Outcome::LogEndRecorded { end: broker.log_end })
    }
}
