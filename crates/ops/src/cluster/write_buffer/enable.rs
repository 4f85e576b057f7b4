//! `cluster write-buffer enable`: turns the write buffer on or changes its settings.

use super::{WriteBufferConfigured, configure};
use crate::admin_client::AdminClient;
use crate::error::OpError;
use crate::flags::{self, Unit};
use crate::operation::{Operation, Spec};
use crate::secret::SecretUrl;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::ConfigureWriteBufferRequest;

/// Use a Valkey server to hold published messages until they reach remote storage; omitted options
/// stay unchanged
#[derive(Debug, clap::Args)]
pub struct Enable {
    /// Server URLs, such as redis://buffer.example:6379, or rediss:// for TLS; writes go to the
    /// primary among them
    #[arg(long = "endpoints", value_name = "URL", value_delimiter = ',')]
    endpoints: Vec<SecretUrl>,
    /// ha: reject a publish unless a replica has it within 100 ms; dev: do not wait for replicas
    #[arg(long, value_name = "PROFILE", value_parser = flags::one_of(["ha", "dev"]))]
    profile: Option<String>,
    /// Number of Valkey replicas that must have a publish before it is acknowledged
    #[arg(long, value_name = "N")]
    wait_replicas: Option<u32>,
    /// How long to wait for the replicas, in milliseconds
    #[arg(
        long,
        value_name = "MS",
        value_parser = flags::quantity(Unit::Milliseconds, clap::value_parser!(u64))
    )]
    wait_timeout_ms: Option<u64>,
    /// What to do with a publish when the replicas time out: fail rejects it, ack accepts it
    #[arg(long, value_name = "WORD", value_parser = flags::one_of(["fail", "ack"]))]
    on_wait_timeout: Option<String>,
    /// Has no effect; accepted for compatibility with the upstream Danube project
    #[arg(long, value_name = "N")]
    max_cached_segments: Option<u32>,
}

impl Operation for Enable {
    type Output = WriteBufferConfigured;
    const SPEC: Spec = Spec {
        path: ("cluster write-buffer", "enable"),
        access: access::of("/danube_admin.ClusterAdmin/ConfigureWriteBuffer"),
        effect: Effect::Write,
        example: "--endpoints redis://buffer.example:6379 --profile ha",
    };

    async fn run(self, admin: &AdminClient) -> Result<WriteBufferConfigured, OpError> {
        let request = ConfigureWriteBufferRequest {
            enabled: true,
            endpoints: self.endpoints.iter().map(|url| url.expose().to_owned()).collect(),
            profile: self.profile,
            wait_replicas: self.wait_replicas,
            wait_timeout_ms: self.wait_timeout_ms,
            on_wait_timeout: self.on_wait_timeout,
            max_cached_closed_segments: self.max_cached_segments,
        };
        configure(admin, request).await
    }
}
