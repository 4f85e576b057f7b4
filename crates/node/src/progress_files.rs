//! Lets the log keep large subscription progress in separate files, once no earlier release may
//! have to read the log.

use crate::CatalogClient;
use danube_catalog::WORKFLOWS_LEVEL;
use danube_catalog::change::AssignTopics;
use danube_store::Store;
use std::sync::Arc;
use std::time::Duration;

/// A standalone broker raises its catalog's format level, to allow progress files, when one
/// subscription's progress exceeds this many bytes. That is twice the saved state that earlier
/// releases allow.
const RAISING_BYTES: u64 = 32 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Allows progress files now, or as soon as the catalog reaches the format level that they need.
/// `parts` returns `None` once the broker has stopped.
pub(crate) fn allow_at_level(
    parts: impl Fn() -> Option<(CatalogClient, Arc<Store>)> + Send + 'static,
) {
    if parts().is_none_or(|(catalog, store)| allow(&catalog, &store)) {
        return;
    }
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let Some((catalog, store)) = parts() else { return };
            if !catalog.in_cluster() && store.largest_progress() > RAISING_BYTES {
                // An empty `AssignTopics` raises the catalog to the format level of progress files,
                // and has no other effect.
                if let Err(error) = catalog.commit(AssignTopics { moves: Vec::new() }).await {
                    tracing::debug!(%error, "failed to raise the catalog's level; will retry");
                }
            }
            if allow(&catalog, &store) {
                return;
            }
        }
    });
}

fn allow(catalog: &CatalogClient, store: &Store) -> bool {
    let has_level = catalog.view().level() >= WORKFLOWS_LEVEL;
    if has_level {
        store.allow_progress_files();
    }
    has_level
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::settings::BrokerDefaults;
    use danube_core::delivery::{ProgressRecord, ProgressStep};
    use danube_core::{Epoch, Incarnation, Offset, SubscriptionId, TopicId, WalSyncMode};
    use danube_meta::{Meta, MetaOptions};
    use danube_store::StoreOptions;

    #[tokio::test]
    async fn a_standalone_broker_raises_its_level_before_it_writes_a_progress_file() {
        let dir = tempfile::tempdir().unwrap();
        let meta = Meta::open(MetaOptions::new(dir.path().join("raft"))).await.unwrap();
        let defaults = BrokerDefaults {
            limits: Default::default(),
            max_unacked_messages: 1,
            max_unacked_messages_native: 1,
            message_len_max: 1,
        };
        let catalog = CatalogClient::new(meta, false, defaults);
        let options = StoreOptions::new(dir.path().join("wal"), Incarnation(1));
        let store = Arc::new(Store::open(options, &mut |_| {}).unwrap());
        let log = store.topic(TopicId(1), Epoch(1));
        for offset in (0..=RAISING_BYTES >> 20).map(Offset) {
            let reason = "x".repeat(1 << 20);
            let step = ProgressStep::Failed { offset, attempt: 1, blocked: false, reason };
            let record = ProgressRecord { subscription: SubscriptionId(1), step };
            log.record(vec![record], WalSyncMode::OsCacheFlush, drop);
        }
        store.sync().unwrap();
        assert!(!allow(&catalog, &store));
        store.snapshotter().take().unwrap();
        assert!(!log.has_large_progress());

        let parts = (catalog.clone(), Arc::clone(&store));
        allow_at_level(move || Some(parts.clone()));
        let raised = catalog.until(|view| view.level() >= WORKFLOWS_LEVEL);
        tokio::time::timeout(Duration::from_mins(1), raised).await.unwrap();
        assert!(allow(&catalog, &store));
        store.snapshotter().take().unwrap();
        assert!(log.has_large_progress());
    }
}
