//! Maps the storage settings in the catalog to the location of each broker's log.

use danube_catalog::{OnWaitTimeout, Storage, WriteBuffer};
use danube_core::NodeId;
use danube_tier::{Backend, Buffer, Place, PlaceError};
use std::io::ErrorKind;
use std::time::Duration;

/// The write buffer that the catalog names.
pub fn buffer(config: &WriteBuffer) -> Buffer {
    Buffer {
        endpoints: config.endpoints.clone(),
        replicas: config.wait_replicas,
        patience: Duration::from_millis(config.wait_timeout_ms),
        refuses: config.on_wait_timeout == OnWaitTimeout::Fail,
    }
}

/// The place that the catalog names, for the log of `node`. Each broker of a cluster has one of its own below it, but for
/// the one that was there first.
///
/// # Errors
/// [`PlaceError`]: it can be none.
pub fn place(storage: &Storage, node: NodeId) -> Result<Place, PlaceError> {
    let root = match node.is_alone() {
        true => storage.root.clone(),
        false => format!("{}/{}", storage.root.trim_end_matches('/'), prefix(node)),
    };
    Place::new(storage.backend.parse()?, &root, storage.options.clone())
}

/// Where the log of `node` is below the root.
pub fn prefix(node: NodeId) -> String {
    if node.is_alone() { String::new() } else { format!("broker-{node}") }
}

/// The brokers whose logs are below these prefixes.
pub fn brokers(prefixes: &[String]) -> Vec<NodeId> {
    prefixes.iter().filter_map(|it| it.strip_prefix("broker-")?.parse().ok()).map(NodeId).collect()
}

/// As [`place`], with the broker's own directory where that is below a shared one.
///
/// # Errors
/// As [`place`].
pub fn place_made(storage: &Storage, node: NodeId) -> Result<Place, PlaceError> {
    let place = place(storage, node)?;
    if place.backend() == Backend::Filesystem && !node.is_alone() {
        // Never the shared one, whose volume may not be mounted. Who opens the place is told what is missing.
        if let Err(error) = std::fs::create_dir(place.root())
            && !matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound)
        {
            let why = format!("cannot create the directory: {error}");
            return Err(PlaceError::Closed { place: place.to_string(), why });
        }
    }
    Ok(place)
}
