//! Releases what revoked tokens still hold at this broker once their calls have ended: leases,
//! messages that were read ahead for them, the slots of their producers and consumers, and entries
//! in the list of workers.

use super::Topics;
use danube_catalog::Catalog;
use danube_core::WallMs;
use danube_core::name::PrincipalName;
use std::sync::Arc;

impl Topics {
    /// Spawns the task that releases the resources of each revoked token. It runs until the catalog
    /// shuts down.
    pub(crate) fn start_releasing_revoked(self: &Arc<Topics>) {
        let mut changes = self.deps.catalog.meta().watch_security();
        let mut handled = revocations(&self.deps.catalog.view());
        let topics = Arc::downgrade(self);
        tokio::spawn(async move {
            while changes.changed().await.is_ok() {
                let Some(topics) = topics.upgrade() else { return };
                // Changes of roles and bindings must not wake every topic.
                let current = revocations(&topics.deps.catalog.view());
                if current != handled {
                    handled = current;
                    topics.release_revoked().await;
                }
            }
        });
    }

    async fn release_revoked(&self) {
        self.deps.access.workers().forget_revoked(&self.deps.catalog.view());
        // An unloaded topic checks its leases and stored consumers when it is loaded.
        for id in self.table.ids() {
            if let Some(handle) = self.if_served(id).await {
                handle.release_revoked().await;
            }
        }
    }
}

fn revocations(view: &Catalog) -> Vec<(PrincipalName, WallMs)> {
    view.revoked().map(|(subject, at)| (subject.clone(), at)).collect()
}
