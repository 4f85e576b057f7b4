//! Brings the partitions of an idle topic to one broker, which can then block publishes to all of
//! them and delete them.
//!
//! The first partition's owner asks the other owners whether their partitions are idle, and moves
//! none while any is in use. An outdated response can cause a needless move, but no deletion.

use super::{EXPIRY_CHECK_INTERVAL, Topics};
use danube_catalog::{Broker, Catalog};
use danube_core::{Fault, NodeId, Tick, TopicName};
use std::collections::BTreeMap;

impl Topics {
    /// Moves the partitions of `base` here if this broker has the first one and all are idle, and
    /// schedules the next check.
    pub(super) async fn gather_if_idle(&self, now: Tick, base: &TopicName) {
        let view = self.deps.catalog.view();
        let expiry = view.source_template(base).zip(view.unpaused_expiry_ms(base));
        let Some((template, timeout_ms)) = expiry else { return };
        let is_to_here =
            view.plan_gather(base).iter().any(|assign| assign.to == self.deps.catalog.node());
        if !is_to_here {
            return;
        }
        let wait_ms = match tokio::time::timeout(
            EXPIRY_CHECK_INTERVAL,
            self.gather(&view, now, base),
        )
        .await
        {
            Ok(Ok(wait_ms)) => wait_ms,
            outcome => {
                tracing::debug!(topic = %base, ?outcome, "cannot expire a partitioned topic yet");
                timeout_ms
            }
        };
        self.unused.lock().postpone(template, base, now.after_ms(wait_ms.max(1)));
    }

    /// Returns the time until the topic can have expired, or 0 once its partitions are moving here.
    async fn gather(&self, view: &Catalog, now: Tick, base: &TopicName) -> Result<u64, Fault> {
        let node = self.deps.catalog.node();
        let names = view.partitions(base);
        let owners: BTreeMap<NodeId, &TopicName> =
            names.iter().filter_map(|name| Some((view.topic(name)?.owner, name))).collect();
        if !view.broker(node).is_some_and(Broker::accepts_topics)
            || owners.keys().any(|owner| view.is_declared_dead(*owner))
        {
            return Err(Fault::retry("one of its brokers is drained or unreachable"));
        }
        for (owner, partition) in owners {
            let wait_ms = match self.remote.as_ref().filter(|_| owner != node) {
                Some(remote) => remote.time_to_expiry(owner, partition.clone()).await?,
                None => self.time_to_expiry_at(now, base).await?,
            };
            if wait_ms > 0 {
                return Ok(wait_ms);
            }
        }
        for assign in view.plan_gather(base) {
            self.deps.catalog.commit(assign).await?;
        }
        Ok(0)
    }

    /// Returns the least time, in milliseconds, until this broker's partitions of `base` can have
    /// expired.
    ///
    /// # Errors
    /// `Precondition` if the topic does not expire.
    pub async fn time_to_expiry(&self, base: &TopicName) -> Result<u64, Fault> {
        self.time_to_expiry_at(self.deps.clock.now(), base).await
    }

    async fn time_to_expiry_at(&self, now: Tick, base: &TopicName) -> Result<u64, Fault> {
        let view = self.deps.catalog.view();
        let node = self.deps.catalog.node();
        let expiry = view.source_template(base).zip(view.unpaused_expiry_ms(base));
        let (template, timeout_ms) =
            expiry.ok_or_else(|| Fault::precondition(format!("topic `{base}` does not expire")))?;
        for name in view.partitions(base) {
            let Some(topic) = view.topic(&name).filter(|topic| topic.owner == node) else {
                continue;
            };
            if self.table.serving(topic.id).is_some() || !self.can_expire(&view, &name).await {
                return Ok(timeout_ms);
            }
        }
        Ok(self.unused.lock().remaining_ms(now, template, base))
    }
}
