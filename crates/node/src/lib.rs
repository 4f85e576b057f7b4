//! Broker-local services that the other parts of the broker build on: the catalog client, remote
//! storage of the log, and this broker's availability. None of them depends on topics or clients.

// The print macros panic if stdout or stderr cannot be written.
#![cfg_attr(not(test), warn(clippy::print_stdout, clippy::print_stderr))]

mod addresses;
mod availability;
mod catalog;
mod change_turns;
pub mod data_dir;
mod expired_reasons;
pub mod fault_points;
mod options;
mod proposal;
mod rejoin;
pub mod set_aside;
mod shared_read;
pub mod storage;
mod topic_changes;
pub mod tuning;
pub mod watchdog;

pub use addresses::Addresses;
pub use availability::Availability;
pub use catalog::CatalogClient;
pub use expired_reasons::erase_expired_reasons;
pub use options::StorageOptions;
pub use proposal::Hold;
pub use rejoin::mark_alive;
pub use topic_changes::{AffectedTopics, TopicChanges};

use std::time::Duration;
#[cfg(test)]
use test_limit as _;

/// How long a request waits for a topic before it fails with a retryable error. The upstream
/// clients set no deadline, so the broker must bound every call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(20);
