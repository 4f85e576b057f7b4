//! Maps the storage settings in the catalog to the location of each broker's log.

use danube_catalog::{OnWaitTimeout, Storage, WriteBuffer};
use danube_core::NodeId;
use danube_tier::{Backend, Buffer, Place, PlaceError};
use std::io::ErrorKind;
use std::time::Duration;

/// Converts the catalog's write buffer settings into connection settings for the buffer.
pub fn buffer(config: &WriteBuffer) -> Buffer {
    Buffer {
        endpoints: config.endpoints.clone(),
        replicas: config.wait_replicas,
        patience: Duration::from_millis(config.wait_timeout_ms),
        refuses: config.on_wait_timeout == OnWaitTimeout::Fail,
    }
}

/// Returns the remote storage location of the log of `node`. Each broker in a cluster has its own
/// prefix below the root, except one that began as a standalone broker.
///
/// # Errors
/// Fails if the storage settings do not describe a valid location.
pub fn place(storage: &Storage, node: NodeId) -> Result<Place, PlaceError> {
    let root = match node.is_alone() {
        true => storage.root.clone(),
        false => format!("{}/{}", storage.root.trim_end_matches('/'), prefix(node)),
    };
    Place::new(storage.backend.parse()?, &root, storage.options.clone())
}

/// Returns the prefix of the log of `node`, relative to the storage root.
pub fn prefix(node: NodeId) -> String {
    if node.is_alone() { String::new() } else { format!("broker-{node}") }
}

/// Extracts the broker ids from storage prefixes of the form `broker-<id>`.
pub fn brokers(prefixes: &[String]) -> Vec<NodeId> {
    prefixes.iter().filter_map(|it| it.strip_prefix("broker-")?.parse().ok()).map(NodeId).collect()
}

/// Like [`log_location`], but also creates the broker's subdirectory if the backend is a file
/// system.
///
/// # Errors
/// As [`log_location`], or if the subdirectory cannot be created.
pub fn place_made(storage: &Storage, node: NodeId) -> Result<Place, PlaceError> {
    let place = place(storage, node)?;
    if place.backend() == Backend::Filesystem && !node.is_alone() {
        // Never create the shared root: its volume may not be mounted. Opening the location reports
        // a missing root.
        if let Err(error) = std::fs::create_dir(place.root())
            && !matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound)
        {
            let why = format!("cannot create the directory: {error}");
            return Err(PlaceError::Closed { place: place.to_string(), why });
        }
    }
    Ok(place)
}
