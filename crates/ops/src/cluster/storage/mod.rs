//! Operations that configure remote storage for the log: an object store, a shared file system, or
//! none.

mod local;
mod object_store;
mod shared_fs;
mod status;

pub use local::Local;
pub use object_store::ObjectStore;
pub use shared_fs::SharedFs;
pub use status::Status;

use crate::admin_client::AdminClient;
use crate::channel::{self, call_within};
use crate::error::OpError;
use crate::operation::Output;
use danube_wire::proto::danube_admin::ConfigureClusterStorageRequest;
use schemars::JsonSchema;
use serde::Serialize;
use std::time::Duration;

/// RPC timeout. It is long because the broker tests the remote storage before it accepts the
/// change.
const CONFIGURE_TIMEOUT: Duration = Duration::from_mins(1);

/// The storage mode now in effect.
#[derive(Debug, Serialize, JsonSchema)]
pub struct StorageConfigured {
    /// Storage mode: `local`, `shared_fs` or `object_store`.
    mode: String,
    /// A description of the new storage configuration.
    message: String,
}

impl Output for StorageConfigured {
    fn text(&self) -> String {
        self.message.clone()
    }
}

/// Converts `--persistence` into the storage option that sets the level of the topics that name
/// none.
fn persistence_option(persistence: Option<String>) -> impl Iterator<Item = (String, String)> {
    persistence.into_iter().map(|level| ("persistence".to_owned(), level))
}

async fn configure(
    admin: &AdminClient,
    request: ConfigureClusterStorageRequest,
) -> Result<StorageConfigured, OpError> {
    let cluster = admin.cluster().await?;
    let response = channel::until_verified(|| {
        let mut cluster = cluster.clone();
        let request = admin.request(request.clone());
        async move {
            let rpc = cluster.configure_cluster_storage(request);
            call_within(CONFIGURE_TIMEOUT, rpc).await
        }
    });
    let response = response
        .await
        .map_err(|status| channel::error("storage of the cluster cannot be configured", &status))?;
    Ok(StorageConfigured { mode: response.active_mode, message: response.message })
}
