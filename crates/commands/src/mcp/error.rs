//! Converts the errors of operations to JSON-RPC errors.

use danube_ops::{ErrorKind, OpError};
use rmcp::model::ErrorData;

/// Returns -32602 if the request names something invalid or missing, and otherwise -32603, so that
/// a client does not take an outage for a deleted resource or task.
pub(super) fn protocol_error(error: OpError) -> ErrorData {
    if error.not_found || error.kind == ErrorKind::Usage {
        ErrorData::invalid_params(error.message, None)
    } else {
        ErrorData::internal_error(error.message, None)
    }
}
