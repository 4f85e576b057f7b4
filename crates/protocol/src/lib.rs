//! The procedures of a cluster as pure state machines.
//!
//! Each machine takes an event and this broker's replica of the catalog, and returns effects. The
//! broker carries them out against its disk, its peers and remote storage. `danube-sim` carries out
//! the same effects in a simulated world, which is where these machines are tested together.
//!
//! Invariant: this crate does no I/O, reads no clock and draws no random numbers.

pub mod admission;
pub mod adoption;
pub mod backup;
pub mod batch;
pub mod claim;
pub mod detector;
pub mod drain;
pub mod evacuation;
pub mod incoming;
pub mod outgoing;
pub mod replica_group;
pub mod space;
pub mod startup;
pub mod suffix;
pub mod takeover;
#[cfg(test)]
mod takeover_tests;
pub mod upload;
pub mod watchdog;

#[cfg(test)]
mod regressions;

#[cfg(test)]
use test_limit as _;
