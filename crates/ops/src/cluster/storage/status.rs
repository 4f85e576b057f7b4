//! `cluster storage status`: shows the state of uploads to remote storage.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::replication_status::ClusterReplication;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::{DescribeStorageRequest, DescribeStorageResponse};
use schemars::JsonSchema;
use serde::Serialize;

/// Show where the log is stored, and how much would be lost if the broker's machine failed now
#[derive(Debug, clap::Args)]
pub struct Status {}

/// The status of the broker's remote storage.
#[derive(Debug, Serialize, JsonSchema)]
pub struct RemoteStorageStatus {
    /// Storage mode: `local`, `shared_fs` or `object_store`. It is `local` while the brokers
    /// replicate, and the other fields then describe the upload to this broker's replicas.
    mode: String,
    /// Location of the remote storage, such as `s3://bucket/prefix`.
    place: Option<String>,
    /// Upload state: `local` (no other copy), `opening`, `filling` (initial upload), `shipping`
    /// (up to date), `behind` or `ended` (uploads stopped).
    state: String,
    /// Upper bound on the age of the oldest write that has not been uploaded, in milliseconds.
    /// Absent while remote storage holds nothing to restore from.
    behind_ms: Option<u64>,
    /// The current remote storage error, if any.
    why: Option<String>,
    /// Number of topics that require remote persistence.
    topics: u64,
    /// Bytes uploaded since the broker opened the remote storage.
    bytes: u64,
    /// Write and list requests since the broker opened the remote storage.
    writes: u64,
    /// Read requests since the broker opened the remote storage.
    reads: u64,
    /// Replication between brokers, with the copies of each log.
    replication: Option<ClusterReplication>,
}

impl Operation for Status {
    type Output = RemoteStorageStatus;
    const SPEC: Spec = Spec {
        path: ("cluster storage", "status"),
        access: access::of("/danube.control.v1.Control/DescribeStorage"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<RemoteStorageStatus, OpError> {
        let mut control = admin.control().await?;
        let response = call(control.describe_storage(DescribeStorageRequest { costs: 0 })).await;
        let response = response
            .map_err(|status| channel::error("storage of the cluster cannot be read", &status))?;
        let DescribeStorageResponse { mode, place, state, behind_ms, why, topics, .. } = response;
        let DescribeStorageResponse { bytes, writes, reads, .. } = response;
        let replication = response.replication.map(Into::into);
        Ok(RemoteStorageStatus {
            mode,
            place,
            state,
            behind_ms,
            why,
            topics,
            bytes,
            writes,
            reads,
            replication,
        })
    }
}

impl RemoteStorageStatus {
    /// Explains the upload state in terms of what would be lost if the machine failed.
    fn describe_risk(&self) -> String {
        let behind = self.behind_ms.unwrap_or(0).div_ceil(1000);
        match &*self.state {
            "local" => {
                "messages are only on the broker's local disk and are lost if its machine is \
                 lost"
                    .to_owned()
            }
            "opening" if self.replication.as_ref().is_some_and(|state| state.active) => {
                "the replicas are being set up; nothing is being replicated yet".to_owned()
            }
            "opening" => "remote storage is being opened; nothing is being uploaded yet".to_owned(),
            "filling" => "the existing log is being uploaded; until that finishes, a restore has \
                 nothing newer than the broker's last start"
                .to_owned(),
            "shipping" => {
                format!(
                    "losing the machine would lose at most the last {behind} s of writes, \
                     and no acknowledged write of a topic with persistence tier"
                )
            }
            "behind" => format!(
                "losing the machine would lose the last {behind} s of writes; topics with a \
                 stricter guarantee are rejecting publishes"
            ),
            _ => "uploads have stopped".to_owned(),
        }
    }
}

impl Output for RemoteStorageStatus {
    fn text(&self) -> String {
        let mut lines = vec![format!("Mode: {}", self.mode)];
        lines.extend(self.place.iter().map(|place| format!("Location: {place}")));
        lines.push(format!("State: {}, {}", self.state, self.describe_risk()));
        lines.extend(self.why.iter().map(|why| format!("Fault: {why}")));
        if self.place.is_some() {
            lines.push(format!("Topics: {} require remote persistence", self.topics));
            lines.push(format!(
                "Stored: {:.1} MB, with {} writes and {} reads since it was opened",
                self.bytes as f64 / 1e6,
                self.writes,
                self.reads
            ));
        } else {
            lines.extend(self.replication.iter().map(Output::text));
        }
        lines.join("\n")
    }
}
