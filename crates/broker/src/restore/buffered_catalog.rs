//! Brings the catalog of a restored cluster up to date from the write buffer.
//!
//! A `wal_buffered` publish is acknowledged once the buffer has the message and a catalog snapshot
//! with its topic. Remote storage may have neither, and a failover recovers only topics that the
//! catalog knows.

use super::{NO_BUFFER, RestoreFailed, storage_at, with_endpoint_override};
use danube_broker_node::storage;
use danube_catalog::{Catalog, Topic, WriteBuffer};
use danube_core::NodeId;
use danube_core::intent::Persistence;
use danube_tier::{RemoteLogEnd, RestoreError, StorageLocation, ValkeyBuffer};

/// Fences the `logs` below `root` in the write buffer, and returns the latest of `stored` and the
/// buffered catalogs. The logs must already be fenced in remote storage. `url` overrides the
/// buffer's address, or discards its content.
pub(super) async fn recover(
    stored: Catalog,
    root: &StorageLocation,
    logs: &[NodeId],
    url: Option<&str>,
) -> Result<Catalog, RestoreFailed> {
    let buffer = match (stored.write_buffer(), url) {
        (Some(configured), _) => Some(with_endpoint_override(configured, url)),
        (None, Some(url)) => Some(WriteBuffer::of_profile(vec![url.to_owned()], Some("dev"))?),
        (None, None) => None,
    };
    let mut latest = stored.clone();
    for (node, broker) in stored.brokers().filter(|(node, _)| logs.contains(node)) {
        let location = storage::log_location(&storage_at(root), node)?;
        let store = location.open_with_unlimited_retries()?;
        let location = location.to_string();
        let found = danube_tier::remote_log_end(&store).await.map_err(RestoreError::from)?;
        let Some(RemoteLogEnd { generation, end, .. }) = found else { continue };
        if url == Some(NO_BUFFER) {
            ValkeyBuffer::discard(&store, generation).await.map_err(RestoreError::from)?;
            continue;
        }
        // The catalog that declares a broker dead is later than any in that broker's buffer, whose
        // keys may have expired long ago.
        if broker.unreachable_since.is_some() {
            continue;
        }
        let Some(buffer) = buffer.as_ref().map(storage::buffer) else {
            match ValkeyBuffer::is_needed(&store, generation, end).await {
                Ok(false) => continue,
                Ok(true) => return Err(RestoreFailed::UnknownBuffer(location)),
                Err(error) => return Err(RestoreError::from(error).into()),
            }
        };
        let snapshot = buffer.recover_catalog_snapshot(&store, &location, generation, end).await;
        if let Some(snapshot) = snapshot.map_err(RestoreError::from)? {
            let buffered = Catalog::decode(&snapshot)?;
            if replaces(&buffered, node, &latest) {
                latest = buffered;
            }
        }
    }
    Ok(latest)
}

/// Returns whether the catalog in the buffer of `node` replaces `current`. If neither is ahead, it
/// does so only if a failover by `current` would not read that broker's buffered messages.
fn replaces(buffered: &Catalog, node: NodeId, current: &Catalog) -> bool {
    let is_buffered = |topic: &Topic| topic.persistence() == Persistence::WalBuffered;
    let is_overlooked = |topic: &Topic| {
        current.topic_by_id(topic.id).is_some_and(|(_, current_topic)| {
            !is_buffered(current_topic) || current.write_buffer().is_none()
        })
    };
    let mut own = buffered.topics().map(|(_, topic)| topic).filter(|topic| topic.owner == node);
    !current.is_ahead_of(buffered)
        && (buffered.is_ahead_of(current)
            || own.any(|topic| is_buffered(topic) && is_overlooked(topic)))
}
