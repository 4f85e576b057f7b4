//! `cluster write-buffer enable`.

use super::{Configured, configure};
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use crate::secret::SecretUrl;
use crate::session::Session;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::ConfigureWriteBufferRequest;

/// Have a Valkey server keep what was published until the shared store has it; what is not said stays as it is
#[derive(Debug, clap::Args)]
pub struct Enable {
    /// A server, such as redis://buffer.example:6379, or rediss:// with TLS; the primary among several is written to
    #[arg(long = "endpoints", value_name = "URL", value_delimiter = ',')]
    endpoints: Vec<SecretUrl>,
    /// ha: a replica has each publish within 100 ms, or it is refused; dev: no replica is waited for
    #[arg(long, value_name = "PROFILE", value_parser = ["ha", "dev"])]
    profile: Option<String>,
    /// How many replicas must have a publish before it is answered
    #[arg(long, value_name = "N")]
    wait_replicas: Option<u32>,
    /// How long they may take, in milliseconds
    #[arg(long, value_name = "MS")]
    wait_timeout_ms: Option<u64>,
    /// What becomes of a publish that they did not have by then: fail refuses it, ack accepts it
    #[arg(long, value_name = "WORD", value_parser = ["fail", "ack"])]
    on_wait_timeout: Option<String>,
    /// Of the official product, where a buffer keeps closed files; here it keeps what the store lacks
    #[arg(long, value_name = "N")]
    max_cached_segments: Option<u32>,
}

impl Operation for Enable {
    type Output = Configured;
    const SPEC: Spec = Spec {
        path: ("cluster write-buffer", "enable"),
        access: access::of("/danube_admin.ClusterAdmin/ConfigureWriteBuffer"),
        effect: Effect::Write,
        example: "--endpoints redis://buffer.example:6379 --profile ha",
    };

    async fn run(self, session: &Session) -> Result<Configured, OpError> {
        let request = ConfigureWriteBufferRequest {
            enabled: true,
            endpoints: self.endpoints.iter().map(|url| url.expose().to_owned()).collect(),
            profile: self.profile,
            wait_replicas: self.wait_replicas,
            wait_timeout_ms: self.wait_timeout_ms,
            on_wait_timeout: self.on_wait_timeout,
            max_cached_closed_segments: self.max_cached_segments,
        };
        configure(session, request).await
    }
}
