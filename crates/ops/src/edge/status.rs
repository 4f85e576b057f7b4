//! `edge status`: shows the state of forwarding and of the MQTT listener.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Output, Spec};
use crate::view;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::DescribeEdgeRequest;
use schemars::JsonSchema;
use serde::Serialize;

/// Show an edge's connection to its cluster, its backlog, and the MQTT listener of any broker
#[derive(Debug, clap::Args)]
pub struct Status {}

/// The state of an edge. Counts of past events begin at the broker's start.
#[derive(Debug, Serialize, JsonSchema)]
pub struct EdgeStatus {
    /// Null if the broker is not an edge. Only `mqtt` has a meaning then.
    edge_name: Option<String>,
    cluster_url: String,
    /// Whether a session with the cluster is open.
    connected: bool,
    /// Messages that the cluster has not acknowledged.
    backlog: u64,
    backlog_bytes: u64,
    /// The limit of `backlog_bytes`.
    max_bytes: u64,
    /// The age of the oldest message in the backlog, or 0.
    oldest_ms: u64,
    /// Why forwarding is failing; null once it has recovered.
    last_error: Option<String>,
    forwarded: u64,
    /// Messages that were removed before they could be forwarded.
    dropped: u64,
    /// Messages that the cluster refused as invalid.
    dead_lettered: u64,
    /// Null if the broker has no MQTT listener.
    mqtt: Option<MqttStatus>,
}

#[derive(Debug, Serialize, JsonSchema)]
struct MqttStatus {
    address: String,
    connections: u64,
    stored: u64,
    /// Messages that matched no mapping.
    unmapped: u64,
    /// Messages that were invalid, were not authorized or could not be stored.
    refused: u64,
    /// Why a message was last refused.
    last_error: Option<String>,
}

impl Operation for Status {
    type Output = EdgeStatus;
    const SPEC: Spec = Spec {
        path: ("edge", "status"),
        access: access::of("/danube.control.v1.Control/DescribeEdge"),
        effect: Effect::Read,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<EdgeStatus, OpError> {
        let mut control = admin.control().await?;
        let response = call(control.describe_edge(DescribeEdgeRequest {})).await;
        let response =
            response.map_err(|status| channel::error("failed to get the edge status", &status))?;
        let is_edge = response.forwarding.is_some();
        let edge = response.forwarding.unwrap_or_default();
        Ok(EdgeStatus {
            edge_name: is_edge.then_some(edge.edge_name),
            cluster_url: edge.cluster_url,
            connected: edge.connected,
            backlog: edge.backlog,
            backlog_bytes: edge.backlog_bytes,
            max_bytes: edge.max_bytes,
            oldest_ms: edge.oldest_ms,
            last_error: edge.last_error,
            forwarded: edge.forwarded,
            dropped: edge.dropped,
            dead_lettered: edge.dead_lettered,
            mqtt: response.mqtt.map(|mqtt| MqttStatus {
                address: mqtt.address,
                connections: mqtt.connections,
                stored: mqtt.stored,
                unmapped: mqtt.unmapped,
                refused: mqtt.refused,
                last_error: mqtt.last_error,
            }),
        })
    }
}

impl Output for EdgeStatus {
    fn text(&self) -> String {
        let EdgeStatus {
            backlog, backlog_bytes, max_bytes, forwarded, dropped, dead_lettered, ..
        } = self;
        let mut lines = match &self.edge_name {
            None => vec!["Edge: none (this broker was not started with --mode edge)".to_owned()],
            Some(name) => vec![
                format!("Edge: {name}"),
                format!("Cluster: {}", self.cluster_url),
                format!("Connected: {}", if self.connected { "yes" } else { "no" }),
                format!("Backlog: {backlog} ({backlog_bytes} of {max_bytes} bytes)"),
                format!("Oldest: {} ms", self.oldest_ms),
                format!(
                    "Since the start: {forwarded} forwarded, {dropped} dropped, {dead_lettered} \
                     dead-lettered"
                ),
                format!("Last error: {}", self.last_error.as_deref().unwrap_or("none")),
            ],
        };
        match &self.mqtt {
            None => lines.push("MQTT: off".to_owned()),
            Some(MqttStatus { address, connections, stored, unmapped, refused, last_error }) => {
                lines.push(format!("MQTT: {address}, {connections} connected"));
                lines.push(format!(
                    "MQTT messages: {stored} stored, {unmapped} unmapped, {refused} refused"
                ));
                lines.extend(last_error.iter().map(|why| format!("Last refusal: {why}")));
            }
        }
        view::lines(&lines)
    }
}
