//! Detects partitions that are added to a topic, by polling.

use super::cluster::ClusterConnections;
use std::time::Duration;

/// Interval between lookups of a partitioned topic's partitions.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A partitioned topic, and the partitions that a producer or consumer uses.
#[derive(Debug, Clone)]
pub(crate) struct FollowedTopic {
    pub(crate) name: String,
    pub(crate) partitions: Vec<String>,
}

impl FollowedTopic {
    /// Returns `None` for a topic without partitions, which never gets any.
    pub(crate) fn new(name: &str, partitions: &[String]) -> Option<FollowedTopic> {
        let is_partitioned = partitions.first().is_some_and(|first| first != name);
        is_partitioned
            .then(|| FollowedTopic { name: name.to_owned(), partitions: partitions.to_vec() })
    }

    /// Waits until the topic has more partitions than `self`, and returns all of them.
    pub(crate) async fn grown(&self, cluster: &ClusterConnections) -> Vec<String> {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(partitions) = self.look_up_growth(cluster).await {
                return partitions;
            }
        }
    }

    /// Returns all partitions if the topic has more than `self` now.
    pub(crate) async fn look_up_growth(&self, cluster: &ClusterConnections) -> Option<Vec<String>> {
        let found = cluster.partitions(&self.name).await.inspect_err(|error| {
            tracing::debug!(%error, topic = self.name, "cannot check for added partitions");
        });
        found.ok().filter(|partitions| partitions.len() > self.partitions.len())
    }
}
