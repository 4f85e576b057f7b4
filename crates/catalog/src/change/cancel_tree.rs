//! Cancels a tree of tasks on a topic.

use super::{Outcome, Stamp, TopicRef};
use crate::{Catalog, Tombstones, Topic};
use danube_core::fault::Fault;
use danube_core::task::KEY_LEN_MAX;
use danube_core::{Retention, TopicName, WallMs};
use serde::{Deserialize, Serialize};

/// Labels for the possible outcomes of this change. Tests check that each one is reached.
pub(super) const OUTCOMES: &[&str] =
    &["cancelled", "already cancelled", "unknown topic: not_found", "no root: invalid"];

/// Records a cancellation tombstone for a task tree on a topic or all its partitions. Also removes
/// tombstones older than the topic's retention time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CancelTree {
    /// Name of a plain topic, of one partition, or of a partitioned topic (all its partitions).
    pub topic: TopicName,
    /// Root ID of the task tree.
    pub root: String,
    /// Human-readable reason for the cancellation.
    pub reason: String,
    /// Whether to keep tombstones older than the topic's retention time, because the topic still
    /// has unfinished messages of that age. Requires format level 14.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_expired: bool,
    /// Who cancels the tree, or empty. Requires format level 20.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub by: String,
    /// Whether to cancel the descendants of the task `root` on every task queue of the namespace.
    /// The proposer checks that the caller may. Requires format level 20.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub covers_namespace: bool,
}

impl CancelTree {
    /// Validates the root ID before the change is proposed.
    ///
    /// # Errors
    /// `Invalid` if it is empty or too long.
    pub fn check(&self) -> Result<(), Fault> {
        if (1..=KEY_LEN_MAX).contains(&self.root.len()) {
            return Ok(());
        }
        Err(Fault::invalid(format!(
            "topic `{}`: the root to cancel has {} bytes; it must have 1 to {KEY_LEN_MAX}",
            self.topic,
            self.root.len()
        )))
    }

    /// Returns the tombstones that the partition `name` has after this change is applied at the
    /// time `at`.
    pub(super) fn tombstones_after(
        &self,
        name: &TopicName,
        topic: &Topic,
        at: WallMs,
    ) -> Tombstones {
        let by_default = Retention::by_default(name, topic.settings.as_ref()).time_ms;
        let kept_ms = topic
            .overrides
            .retention_time_ms
            .or(by_default)
            .filter(|ms| *ms > 0 && !self.keeps_expired);
        let kept_from = WallMs(kept_ms.map_or(0, |ms| at.0.saturating_sub(ms)));
        let mut tombstones = topic.cancelled.clone();
        tombstones.add(&self.root, &self.reason, &self.by, self.covers_namespace, at, kept_from);
        tombstones
    }

    pub(super) fn apply(&self, catalog: &mut Catalog, stamp: Stamp) -> Result<Outcome, Fault> {
        self.check()?;
        let mut topics = Vec::new();
        for name in catalog.partitions(&self.topic) {
            let topic = catalog.topic_mut(&name).expect("the catalog listed it");
            let before = topic.cancelled.bytes();
            topic.cancelled = self.tombstones_after(&name, topic, stamp.at);
            let after = topic.cancelled.bytes();
            let id = topic.id;
            catalog.footprints.resize_cancellations(&name, before, after);
            topics.push(TopicRef { id, name });
        }
        if topics.is_empty() {
            return Err(Fault::not_found(format!("topic `{}` does not exist", self.topic)));
        }
        Ok(Outcome::TopicConfigured { topics, created: Vec::new() })
    }
}
