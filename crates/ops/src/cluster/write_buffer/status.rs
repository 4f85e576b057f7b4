//! `cluster write-buffer status`: shows the state of the write buffer.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::DescribeStorageRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Show whether a write buffer is enabled and whether it is accepting writes
#[derive(Debug, clap::Args)]
pub struct Status {}

/// The status of the write buffer.
#[derive(Debug, Serialize, JsonSchema)]
pub struct WriteBufferReport {
    enabled: bool,
    /// Replication profile: `ha`, `dev` or `custom`.
    profile: Option<String>,
    endpoints: Vec<String>,
    /// Why the buffer is not accepting writes; absent while it is healthy.
    why: Option<String>,
}

impl Operation for Status {
    type Output = WriteBufferReport;
    const SPEC: Spec = Spec {
        path: ("cluster write-buffer", "status"),
        access: access::of("/danube.control.v1.Control/DescribeStorage"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<WriteBufferReport, OpError> {
        let mut control = admin.control().await?;
        let response = call(control.describe_storage(DescribeStorageRequest { costs: 0 })).await;
        let response = response
            .map_err(|status| channel::error("the write buffer cannot be read", &status))?;
        let buffer = response.write_buffer;
        Ok(WriteBufferReport {
            enabled: buffer.is_some(),
            profile: buffer.as_ref().map(|buffer| buffer.profile.clone()),
            endpoints: buffer.as_ref().map(|buffer| buffer.endpoints.clone()).unwrap_or_default(),
            why: buffer.and_then(|buffer| buffer.why),
        })
    }
}

impl Output for WriteBufferReport {
    fn text(&self) -> String {
        let Some(profile) = &self.profile else {
            return "there is no write buffer".to_owned();
        };
        let state = match &self.why {
            None => "holding published messages until they reach remote storage".to_owned(),
            Some(why) => format!("not accepting writes: {why}"),
        };
        format!("Profile: {profile}\nEndpoints: {}\nState: {state}", self.endpoints.join(", "))
    }
}
