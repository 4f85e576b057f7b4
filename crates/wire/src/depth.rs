//! Converts a [`Depth`] to and from its protobuf message.

use crate::proto::task;
use danube_core::delivery::Depth;

impl From<Depth> for task::Depth {
    fn from(depth: Depth) -> task::Depth {
        task::Depth {
            ready: depth.ready,
            running: depth.running,
            delayed: depth.delayed,
            parked: depth.parked,
            blocked: depth.blocked,
            paused: depth.paused,
            retrying: depth.retrying,
            self_resuming: depth.self_resuming,
            needs_answer: depth.needs_answer,
            held: depth.held,
            unattended: depth.unattended,
            oldest_ready_ms: depth.oldest_ready_ms,
            is_estimate: depth.is_estimate,
        }
    }
}

impl From<task::Depth> for Depth {
    fn from(depth: task::Depth) -> Depth {
        Depth {
            ready: depth.ready,
            running: depth.running,
            delayed: depth.delayed,
            parked: depth.parked,
            blocked: depth.blocked,
            paused: depth.paused,
            retrying: depth.retrying,
            self_resuming: depth.self_resuming,
            needs_answer: depth.needs_answer,
            held: depth.held,
            unattended: depth.unattended,
            oldest_ready_ms: depth.oldest_ready_ms,
            is_estimate: depth.is_estimate,
        }
    }
}
