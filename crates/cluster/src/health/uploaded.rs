//! Confirms that brokers have uploaded everything in their logs.

use super::HealthMonitor;
use danube_broker_node::CALL_TIMEOUT;
use danube_broker_node::storage::wait_until_uploaded;
use danube_core::{Fault, NodeId};
use danube_wire::peer::WaitForUploadRequest;
use futures::future::try_join_all;
use std::collections::BTreeSet;
use tokio::time::{Instant, timeout, timeout_at};

impl HealthMonitor {
    /// Waits until each of `owners` has applied the current catalog and then uploaded its log.
    ///
    /// # Errors
    /// Returns a broker that has not confirmed this by `deadline`.
    pub async fn wait_for_uploads(
        &self,
        owners: &BTreeSet<NodeId>,
        deadline: Instant,
    ) -> Result<(), NodeId> {
        let request = WaitForUploadRequest { revision: *self.catalog.watch().borrow() };
        let wait = |node| async move {
            match timeout_at(deadline, self.wait_for_upload(node, request)).await {
                Ok(Ok(())) => Ok(()),
                Ok(Err(_)) | Err(_) => Err(node),
            }
        };
        let waits: Vec<_> = owners.iter().copied().map(wait).collect();
        try_join_all(waits).await.map(drop)
    }

    async fn wait_for_upload(
        &self,
        node: NodeId,
        request: WaitForUploadRequest,
    ) -> Result<(), Fault> {
        if node == self.catalog.node() {
            return self.wait_for_own_upload(request).await;
        }
        self.peers
            .call(node, |mut peer| async move { peer.wait_for_upload(request).await })
            .await
            .map(drop)
    }

    pub(crate) async fn wait_for_own_upload(
        &self,
        request: WaitForUploadRequest,
    ) -> Result<(), Fault> {
        let is_uploading = async {
            self.catalog.until_reconciled(request.revision).await;
            self.storage.wait_for_initial_upload().await
        };
        match timeout(CALL_TIMEOUT, is_uploading).await {
            Ok(true) => wait_until_uploaded(&self.store).await,
            Ok(false) | Err(_) => {
                Err(Fault::retry("the initial upload of the log has not finished"))
            }
        }
    }
}
