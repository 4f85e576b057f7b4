//! Operations on the audit log, which records changes and denied requests in a hash chain.

mod tail;
mod verify;

pub use tail::Tail;
pub use verify::Verify;

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use danube_catalog::audit_topic;
use danube_core::NodeId;
use danube_wire::proto::danube_admin::Empty;
use tonic::{Code, Status};

/// Message shown when the audit log is empty.
const EMPTY_LOG: &str = "the audit log is empty; a broker records every change when authentication \
    is on: `danube start --auth-mode auto-tls`";

/// Returns the name of the topic that holds a broker's audit log. Defaults to the connected broker.
async fn audit_log_topic(admin: &AdminClient, broker: Option<u64>) -> Result<String, OpError> {
    let broker = match broker {
        Some(broker) => broker,
        // `ClusterStatus` fails on a standalone broker, and for a caller who may only read the
        // audit log. Assume a standalone broker in both cases.
        None => match call(admin.cluster().await?.cluster_status(Empty {})).await {
            Ok(status) => status.self_node_id,
            Err(_) => NodeId::STANDALONE.0,
        },
    };
    Ok(audit_topic(NodeId(broker)))
}

/// Returns the response of an RPC that reads the audit log, or `None` if the log does not exist
/// yet.
///
/// # Errors
/// Any RPC failure other than `NOT_FOUND`.
fn response_if_exists<T>(response: Result<T, Status>) -> Result<Option<T>, OpError> {
    match response {
        Err(status) if status.code() == Code::NotFound => Ok(None),
        response => response
            .map(Some)
            .map_err(|status| channel::error("the audit log cannot be read", &status)),
    }
}
