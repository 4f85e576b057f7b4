//! Handles `:depth`, which an autoscaler polls.

use super::call::Call;
use super::response::json_response;
use axum::response::Response;
use danube_core::Fault;
use danube_wire::proto::task::{GetDepthRequest, GetDepthResponse};
use schemars::JsonSchema;
use serde::Serialize;

#[derive(Serialize, JsonSchema)]
pub(super) struct Depth {
    /// Tasks that are due, and wait for a worker or for their turn.
    ready: u64,
    /// Tasks that a worker holds.
    running: u64,
    /// Tasks that wait for their delivery time or for a retry.
    delayed: u64,
    /// Tasks that wait for an answer.
    parked: u64,
    /// Tasks whose replay has left its recorded path. They are `parked` between their rechecks.
    held: u64,
    /// The longest time for which one of the ready tasks has been ready; 0 if there is none.
    oldest_ready_ms: u64,
    /// Tasks that have no retries left.
    blocked: u64,
    /// Tasks that would be ready if delivery were not paused.
    paused: u64,
    /// The sum of `ready` and `running`, for an autoscaler that reads one field.
    demand: u64,
    /// Whether a part of the backlog has not been examined yet, and counts as ready.
    is_estimate: bool,
    /// Partitions left out because they are damaged, or are down and do not fail over.
    unavailable_partitions: u64,
}

pub(super) async fn get(call: Call) -> Result<Response, Fault> {
    let subscription = call.query.text("subscription");
    let request = GetDepthRequest { topic: call.name.clone(), subscription };
    let response = call.backend.tasks.get_depth(&call.credentials, request).await?;
    if !is_usable(&response) {
        return Err(Fault::retry(format!(
            "{} of the {} partitions of `{}` cannot be counted, because their broker does not \
             respond, or their log is damaged; try again",
            response.unknown_partitions, response.partitions, call.name
        )));
    }
    let depth = response.depth.unwrap_or_default();
    Ok(json_response(&Depth {
        ready: depth.ready,
        running: depth.running,
        delayed: depth.delayed,
        parked: depth.parked,
        held: depth.held,
        oldest_ready_ms: depth.oldest_ready_ms,
        blocked: depth.blocked,
        paused: depth.paused,
        demand: depth.ready + depth.running,
        is_estimate: depth.is_estimate,
        unavailable_partitions: response.unavailable_partitions,
    }))
}

/// Returns whether an autoscaler may act on the queue depth. If the count lacked partitions that
/// workers can reach, the autoscaler would stop workers that are needed. It may lack those of a
/// broker that is down, so that workers are still started for the other partitions.
fn is_usable(response: &GetDepthResponse) -> bool {
    let unknown = response.unknown_partitions;
    unknown == 0 || (unknown == response.unavailable_partitions && unknown < response.partitions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_may_lack_only_partitions_that_no_worker_can_reach() {
        let of_three = |unknown_partitions, unavailable_partitions| {
            is_usable(&GetDepthResponse {
                depth: None,
                partitions: 3,
                unknown_partitions,
                unavailable_partitions,
            })
        };
        assert!(is_usable(&GetDepthResponse::default()));
        assert!(of_three(0, 0) && of_three(2, 2));
        assert!(!of_three(1, 0) && !of_three(2, 1) && !of_three(3, 3));
    }
}
