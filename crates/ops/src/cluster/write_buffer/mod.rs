//! Operations on the write buffer, a Valkey server that holds published messages until they reach
//! remote storage.

mod disable;
mod enable;
mod status;

pub use disable::Disable;
pub use enable::Enable;
pub use status::Status;

use crate::admin_client::AdminClient;
use crate::channel::{self, call_within};
use crate::error::OpError;
use crate::operation::Output;
use danube_wire::proto::danube_admin::ConfigureWriteBufferRequest;
use schemars::JsonSchema;
use serde::Serialize;
use std::time::Duration;

/// RPC timeout. It is long because the broker tests the Valkey servers before it accepts the
/// change.
const CONFIGURE_TIMEOUT: Duration = Duration::from_secs(30);

/// The write buffer configuration now in effect.
#[derive(Debug, Serialize, JsonSchema)]
pub struct WriteBufferConfigured {
    enabled: bool,
    /// Replication profile: `ha`, `dev` or `custom`. Empty if the write buffer is disabled.
    profile: String,
    message: String,
}

impl Output for WriteBufferConfigured {
    fn text(&self) -> String {
        self.message.clone()
    }
}

async fn configure(
    admin: &AdminClient,
    request: ConfigureWriteBufferRequest,
) -> Result<WriteBufferConfigured, OpError> {
    let mut cluster = admin.cluster().await?;
    let rpc = cluster.configure_write_buffer(admin.request(request));
    let response = call_within(CONFIGURE_TIMEOUT, rpc).await;
    let response = response
        .map_err(|status| channel::error("the write buffer cannot be configured", &status))?;
    Ok(WriteBufferConfigured {
        enabled: response.enabled,
        profile: response.effective_profile,
        message: response.message,
    })
}
