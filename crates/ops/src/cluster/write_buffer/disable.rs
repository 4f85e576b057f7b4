//! `cluster write-buffer disable`: turns the write buffer off.

use super::{WriteBufferConfigured, configure};
use crate::admin_client::AdminClient;
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use danube_catalog::access::{self, Effect};
use danube_wire::proto::danube_admin::ConfigureWriteBufferRequest;

/// Disable the write buffer; topics that used it then wait for shared storage (persistence tier)
#[derive(Debug, clap::Args)]
pub struct Disable {}

impl Operation for Disable {
    type Output = WriteBufferConfigured;
    const SPEC: Spec = Spec {
        path: ("cluster write-buffer", "disable"),
        access: access::of("/danube_admin.ClusterAdmin/ConfigureWriteBuffer"),
        effect: Effect::Write,
        example: "",
    };

    async fn run(self, admin: &AdminClient) -> Result<WriteBufferConfigured, OpError> {
        configure(admin, ConfigureWriteBufferRequest::default()).await
    }
}
