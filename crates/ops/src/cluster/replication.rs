//! `cluster replication`: shows replication between brokers, or turns it on or off.

use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::describe_cluster::describe;
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use crate::replication_status::ClusterReplication;
use danube_catalog::access::{self, Effect};
use danube_wire::proto::control::ConfigureReplicationRequest;

/// Show whether the brokers replicate their logs and where the copies are, or turn replication on
/// or off
#[derive(Debug, clap::Args)]
pub struct Replication {
    /// Turn replication on; each broker then stores three replicas, and topics are replicated
    /// unless they name persistence wal
    #[arg(long, conflicts_with = "disable")]
    enable: bool,
    /// Turn replication off and delete the replicas
    #[arg(long)]
    disable: bool,
    /// Turn it off even if topics are replicated; they get persistence wal and no longer fail over
    #[arg(long, requires = "disable")]
    force: bool,
}

impl Operation for Replication {
    type Output = ClusterReplication;
    const SPEC: Spec = Spec {
        path: ("cluster", "replication"),
        access: access::of("/danube.control.v1.Control/ConfigureReplication"),
        effect: Effect::Write,
        example: "",
    };

    fn warning(&self) -> Option<String> {
        self.disable
            .then(|| "all replicas will be deleted, which leaves one copy of each log".into())
    }

    async fn run(self, admin: &AdminClient) -> Result<ClusterReplication, OpError> {
        let replication = if self.enable || self.disable {
            let request =
                ConfigureReplicationRequest { enabled: Some(self.enable), force: self.force };
            let control = admin.control().await?;
            let response = channel::until_verified(|| {
                let mut control = control.clone();
                async move { call(control.configure_replication(admin.request(request))).await }
            });
            let response = response.await;
            response
                .map_err(|status| channel::error("failed to configure replication", &status))?
                .replication
        } else {
            describe(admin).await?.replication
        };
        let unsupported = || OpError::refused("the broker runs a version without replication");
        replication.map(Into::into).ok_or_else(unsupported)
    }
}
