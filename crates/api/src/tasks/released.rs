//! Adapts `GetResults` for the command line, the MCP server and the Rust SDK of release 829d86ec.
//!
//! Old clients are recognised by their user agent, and by requests without the flag `exact_states`,
//! which later versions always set.

use danube_broker_access::guard::CallContext;
use danube_broker_access::workers::user_agent;
use danube_core::task::TaskState;
use danube_wire::proto::task::{GetResultsRequest, GetResultsResponse};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ResultsClient {
    ReleasedSdk,
    ReleasedCommandLine,
    Other,
}

impl ResultsClient {
    pub(super) fn of(context: &CallContext, request: &GetResultsRequest) -> ResultsClient {
        match user_agent(&context.headers).split('/').next() {
            Some("danube-sdk") if !request.exact_states => ResultsClient::ReleasedSdk,
            Some("danube-admin") if !request.exact_states => ResultsClient::ReleasedCommandLine,
            _ => ResultsClient::Other,
        }
    }

    /// Makes `Client::task` of the old Rust SDK get the requested task instead of its retry. That
    /// method is the SDK's only one that sends a `wait_ms` of 0.
    pub(super) fn adapt_request(self, mut request: GetResultsRequest) -> GetResultsRequest {
        request.ignores_retries |= self == ResultsClient::ReleasedSdk && request.wait_ms == 0;
        request
    }

    /// Reports the task state `discarded` as `dropped` to the old CLI. That CLI treats an unknown
    /// state as unfinished, and would poll in a busy loop.
    pub(super) fn adapt_response(self, mut response: GetResultsResponse) -> GetResultsResponse {
        if self == ResultsClient::ReleasedCommandLine {
            for task in
                response.tasks.iter_mut().filter(|task| task.state() == TaskState::Discarded)
            {
                task.set_state(TaskState::Dropped);
            }
        }
        response
    }
}
