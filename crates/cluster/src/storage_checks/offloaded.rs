//! Checks for segments that exist only in remote storage: offloaded ones, and adopted ones that
//! have not been downloaded yet.
//!
//! Invariant: remote storage is replaced or disabled only after every broker has reported that it
//! has no such segment. The one exception is the audit log of a dead broker when replication ends.

use super::StorageChecks;
use crate::background::blocking;
use crate::reports;
use danube_core::{Fault, NodeId};
use danube_protocol::startup::holds_messages;
use futures::future::try_join_all;
use std::sync::Arc;

impl StorageChecks {
    /// Fails if any broker has segments that exist only in the current remote storage, or cannot be
    /// reached. With replication, which deletes its copies, also fails unless each log is intact.
    pub async fn check_local_copies(&self) -> Result<(), Fault> {
        let view = self.catalog.view();
        let own = self.catalog.node();
        let others = view.brokers().map(|(node, _)| node).filter(|node| *node != own);
        // A new cluster replicates before its storage is configured. A broker without topics may be
        // down meanwhile.
        let others = others.filter(|node| {
            !view.replicates() || !view.is_declared_dead(*node) || holds_messages(&view, *node)
        });
        let nodes: Vec<NodeId> = others.chain([own]).collect();
        self.check_all(&nodes).await?;
        if view.replicates() {
            let checks: Vec<_> = nodes.iter().map(|node| self.check_local_log(*node)).collect();
            try_join_all(checks).await?;
            // Segments may have been offloaded meanwhile.
            self.check_all(&nodes).await?;
        }
        Ok(())
    }

    async fn check_all(&self, nodes: &[NodeId]) -> Result<(), Fault> {
        let checks: Vec<_> = nodes.iter().map(|node| self.check(*node)).collect();
        try_join_all(checks).await.map(drop)
    }

    async fn check(&self, node: NodeId) -> Result<(), Fault> {
        let location = if self.catalog.view().replicates() {
            "the replicas"
        } else {
            "the current object store"
        };
        let count = if node == self.catalog.node() {
            self.offloaded_segments().await?
        } else {
            let response =
                self.peers.call(node, |mut peer| async move { peer.away(reports::REQUEST).await });
            let report = response.await.map_err(|fault| {
                Fault::precondition(format!(
                    "{}, and may have older messages that exist only in {location}; \
                     restart it, or remove it from the cluster",
                    fault.message
                ))
            })?;
            report.count
        };
        match count {
            0 => Ok(()),
            count => Err(Fault::precondition(format!(
                "{count} offloaded segments of broker {node} exist only in {location}; \
                 after a failover or a repair, wait until it has downloaded them. Otherwise, to \
                 restore them to local disk (space permitting), run danube \
                 ctl cluster wal --clear-retention and set storage.local_bytes_max to 0"
            ))),
        }
    }

    /// Returns the number of this broker's segments that exist only in remote storage.
    pub(crate) async fn offloaded_segments(&self) -> Result<u64, Fault> {
        let storage = Arc::clone(&self.storage);
        let dir = self.log_dir.clone();
        blocking(move || storage.offloaded_file_count(&dir)).await?.map(|count| count as u64)
    }
}
