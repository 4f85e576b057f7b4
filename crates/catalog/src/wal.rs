//! What was set for the log on each broker's own disk, by the names of the official product.
//!
//! Law: nothing here deletes a message. That is left to the retention of its topic.

use danube_core::fault::Fault;
use serde::{Deserialize, Serialize};

const YEAR_HOURS: u64 = 365 * 24;

/// What was set. Where nothing is, a broker's own configuration holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Wal {
    /// Files that the shared store has leave the disk once their newest message is so old.
    pub retention_time_minutes: Option<u64>,
    /// And the oldest of them, until so many MiB are left.
    pub retention_size_mb: Option<u64>,
    /// How often ages are looked at.
    pub check_interval_minutes: Option<u64>,
    /// Size at which a journal file is closed.
    pub rotate_max_bytes: Option<u64>,
    /// Age at which it is.
    pub rotate_max_hours: Option<u64>,
    /// Longest time that what was acknowledged before a sync stays without one.
    pub flush_interval_ms: Option<u64>,
    /// Bytes of that at which a sync begins earlier.
    pub flush_max_batch_bytes: Option<u64>,
}

impl Wal {
    /// Whether nothing was set.
    pub(crate) fn is_default(&self) -> bool {
        *self == Wal::default()
    }

    /// Whether it can be so.
    pub(crate) fn check(&self) -> Result<(), Fault> {
        let ranges = [
            ("retention_time_minutes", self.retention_time_minutes, 1, 100 * YEAR_HOURS * 60),
            ("retention_size_mb", self.retention_size_mb, 1, 1 << 40),
            ("check_interval_minutes", self.check_interval_minutes, 1, 24 * 60),
            // Each file is reserved in full, and a restart reads the newest ones.
            ("rotate_max_bytes", self.rotate_max_bytes, 1 << 20, 1 << 30),
            ("rotate_max_hours", self.rotate_max_hours, 1, YEAR_HOURS),
            ("flush_interval_ms", self.flush_interval_ms, 1, 60_000),
            // So much is kept in memory until it is durable.
            ("flush_max_batch_bytes", self.flush_max_batch_bytes, 4 << 10, 256 << 20),
        ];
        ranges.into_iter().try_for_each(|(name, given, least, most)| match given {
            Some(given) if !(least..=most).contains(&given) => Err(Fault::invalid(format!(
                "{name} of the log cannot be {given}; give {least} to {most}, or 0 to take it back"
            ))),
            _ => Ok(()),
        })
    }
}
