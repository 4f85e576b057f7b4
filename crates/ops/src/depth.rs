//! The depth of queues, as `overview` and `tasks depth` show it.

use danube_wire::proto::task as wire;
use schemars::JsonSchema;
use serde::Serialize;
use std::fmt;

/// Unfinished tasks or messages by state. Each counts once for each subscription.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(crate) struct Depth {
    /// Those that are due, and wait for a worker or for their turn.
    pub(crate) ready: u64,
    /// Those that a worker holds.
    pub(crate) running: u64,
    /// Those that wait for their delivery time or for a retry.
    pub(crate) delayed: u64,
    /// Those that wait for an answer.
    pub(crate) parked: u64,
    /// Those whose code has left their recorded steps. They also count in their state.
    held: u64,
    /// Those that have no retries left.
    blocked: u64,
    /// Those that would be ready if delivery were not paused.
    pub(crate) paused: u64,
    /// The part of `delayed` that waits for a retry.
    retrying: u64,
    /// The part of `ready` whose subscription has no worker.
    unattended: u64,
    /// The longest time for which one of the ready ones has been ready; 0 if there is none.
    oldest_ready_ms: u64,
    /// Whether a part of the backlog has not been examined yet, and counts as ready.
    pub(crate) is_estimate: bool,
}

impl From<wire::Depth> for Depth {
    fn from(depth: wire::Depth) -> Depth {
        Depth {
            ready: depth.ready,
            running: depth.running,
            delayed: depth.delayed,
            parked: depth.parked,
            held: depth.held,
            blocked: depth.blocked,
            paused: depth.paused,
            retrying: depth.retrying,
            unattended: depth.unattended,
            oldest_ready_ms: depth.oldest_ready_ms,
            is_estimate: depth.is_estimate,
        }
    }
}

impl fmt::Display for Depth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Depth { ready, running, delayed, parked, blocked, paused, .. } = self;
        write!(f, "Ready: {ready}  Running: {running}  Delayed: {delayed}  Parked: {parked}")?;
        write!(f, "  Blocked: {blocked}")?;
        if self.held > 0 {
            write!(f, "  Held: {}", self.held)?;
        }
        if *paused > 0 {
            write!(f, "  Paused: {paused}")?;
        }
        if *ready > 0 {
            write!(f, "  Oldest ready: {} s", self.oldest_ready_ms / 1_000)?;
        }
        Ok(())
    }
}
