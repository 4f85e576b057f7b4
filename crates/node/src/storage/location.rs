//! Maps the storage settings in the catalog to the location of each broker's log.

use danube_catalog::{OnWaitTimeout, Storage, StorageMode, WriteBuffer};
use danube_core::NodeId;
use danube_tier::{RemoteBackend, StorageLocation, StorageLocationError, ValkeyBuffer};
use std::time::Duration;

/// Converts the catalog's write buffer settings into connection settings for the buffer.
pub fn buffer(config: &WriteBuffer) -> ValkeyBuffer {
    ValkeyBuffer {
        endpoints: config.endpoints.clone(),
        replicas: config.wait_replicas,
        replication_timeout: Duration::from_millis(config.wait_timeout_ms),
        fails_closed: config.on_wait_timeout == OnWaitTimeout::Fail,
    }
}

/// Returns the remote storage location of the log of `node`. Each broker in a cluster has its own
/// prefix below the root, except one that began as a standalone broker.
///
/// # Errors
/// Fails if the storage settings do not describe a valid location.
pub fn log_location(
    storage: &Storage,
    node: NodeId,
) -> Result<StorageLocation, StorageLocationError> {
    let root = if node.is_alone() {
        storage.root.clone()
    } else {
        format!("{}/{}", storage.root.trim_end_matches('/'), prefix(node))
    };
    StorageLocation::new(storage.backend.parse()?, &root, storage.options.clone())
}

/// Converts a location into the settings that the catalog stores.
pub fn storage_at(location: &StorageLocation) -> Storage {
    let backend = location.backend();
    Storage {
        mode: match backend {
            RemoteBackend::Filesystem => StorageMode::SharedFs,
            _ => StorageMode::ObjectStore,
        },
        backend: backend.as_str().to_owned(),
        root: location.root().to_owned(),
        options: location.options().clone(),
    }
}

/// Returns the prefix of the log of `node`, relative to the storage root.
pub fn prefix(node: NodeId) -> String {
    if node.is_alone() { String::new() } else { format!("broker-{node}") }
}

/// Extracts the broker ids from storage prefixes of the form `broker-<id>`.
pub fn brokers(prefixes: &[String]) -> Vec<NodeId> {
    prefixes
        .iter()
        .filter_map(|prefix| prefix.strip_prefix("broker-")?.parse().ok())
        .map(NodeId)
        .collect()
}

/// Returns the remote storage location of the log of `node`, and creates the broker's subdirectory
/// if the backend is a file system.
///
/// # Errors
/// As [`log_location`], or if the subdirectory cannot be created.
pub async fn prepare_log_location(
    storage: &Storage,
    node: NodeId,
) -> Result<StorageLocation, StorageLocationError> {
    let location = log_location(storage, node)?;
    location.create_directory().await?;
    Ok(location)
}
