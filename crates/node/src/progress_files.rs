//! Lets the log use progress files once no earlier release may have to read it.

use crate::CatalogClient;
use danube_catalog::WORKFLOWS_LEVEL;
use danube_catalog::change::AssignTopics;
use danube_store::Store;
use std::sync::Arc;
use std::time::Duration;

/// A standalone broker raises its catalog's level when one subscription has this much progress.
/// That is twice the saved state that earlier releases allow.
const RAISING_BYTES: u64 = 32 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Allows progress files now, or as soon as the catalog has their level. `parts` returns `None`
/// once the broker has stopped.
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
                // This change has that level, and no other effect.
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
