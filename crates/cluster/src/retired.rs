//! Cleans up the logs that removed brokers leave in remote storage. A log is marked when its broker
//! is removed, and the leader deletes it later.
//!
//! Invariant: the log of a broker that is still in the catalog is never deleted.

use danube_broker_node::CatalogClient;
use danube_broker_node::storage;
use danube_broker_telemetry::Clock;
use danube_catalog::Storage;
use danube_core::NodeId;
use danube_tier::RemoteStore;
use std::time::{Duration, UNIX_EPOCH};

/// Interval between scans for retired logs.
const SCAN_INTERVAL: Duration = Duration::from_mins(10);
/// How long a broker removal waits for remote storage to accept the retirement marker.
const MARK_TIMEOUT: Duration = Duration::from_secs(3);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

fn object_store_of(storage: &Storage, broker: NodeId) -> Result<RemoteStore, BoxError> {
    Ok(storage::log_location(storage, broker)?.open()?)
}

/// Marks the log of a just-removed broker for deletion. Returns a warning for the operator if
/// marking fails.
pub async fn mark(catalog: &CatalogClient, broker: NodeId) -> Option<String> {
    let storage = catalog.view().storage()?.clone();
    let marked = async {
        Ok::<_, BoxError>(danube_tier::retire(&object_store_of(&storage, broker)?).await?)
    };
    let marked = tokio::time::timeout(MARK_TIMEOUT, marked).await;
    let why = marked.unwrap_or_else(|elapsed| Err(elapsed.into())).err()?;
    Some(format!(
        "the broker's log in remote storage could not be marked for deletion; delete it \
         manually: {why}"
    ))
}

/// Periodically deletes the logs of removed brokers while this broker is the leader. Never returns.
pub async fn run(catalog: CatalogClient) {
    loop {
        tokio::time::sleep(SCAN_INTERVAL).await;
        if catalog.meta().stats().is_leader
            && let Err(why) = delete(&catalog).await
        {
            tracing::warn!(
                %why, "cannot delete the logs of removed brokers; the next scan will retry"
            );
        }
    }
}

async fn delete(catalog: &CatalogClient) -> Result<(), BoxError> {
    let view = catalog.view();
    let Some(storage) = view.storage() else { return Ok(()) };
    let prefixes = danube_tier::prefixes(&object_store_of(storage, NodeId::STANDALONE)?).await?;
    let brokers = storage::brokers(&prefixes).into_iter().chain([NodeId::STANDALONE]);
    for broker in brokers.filter(|broker| view.broker(*broker).is_none()) {
        let store = object_store_of(storage, broker)?;
        let now = Clock::horizon().confirmed().min(Clock::earliest());
        let now = UNIX_EPOCH + Duration::from_millis(now.0);
        let objects = danube_tier::delete_retired(&store, now).await?;
        if objects > 0 {
            tracing::info!(%broker, objects, "deleted the log of a removed broker");
        }
    }
    Ok(())
}
