//! Limits what each namespace keeps in the catalog.
//!
//! Current use is read from the catalog, so only changes in progress need permits. Limits are
//! checked before a change is proposed, and never when one is applied: brokers can have different
//! limits, and a catalog that exceeds them still opens.

use super::pool::Stored;
use super::{Holder, Permit, PoolStatus, Resource, Shares};
use danube_broker_telemetry::Clock;
use danube_catalog::change::Change;
use danube_catalog::{Catalog, Footprint};
use danube_core::Fault;
use danube_core::name::NamespaceName;

/// Returns the amount of `resource` in `footprint`, or 0 if the catalog does not keep it.
pub(super) fn amount(footprint: Footprint, resource: Resource) -> u64 {
    match resource {
        Resource::Topics => footprint.topics,
        Resource::SubscriptionBytes => footprint.subscription_bytes,
        Resource::StateBytes => footprint.state_bytes,
        Resource::SchemaSubjects => footprint.subjects,
        Resource::SchemaBytes => footprint.schema_bytes,
        Resource::CancellationBytes => footprint.cancellation_bytes,
        _ => 0,
    }
}

impl Shares {
    /// Reserves what `change` adds to its namespace. Keep the permits until it has been applied.
    ///
    /// # Errors
    /// `Exhausted`, with the names of the limit and its setting, if the namespace has its share.
    pub(crate) fn reserve(&self, view: &Catalog, change: &Change) -> Result<Vec<Permit>, Fault> {
        let take = |namespace: &NamespaceName, resource, added| {
            let total = amount(view.footprint(), resource);
            let stored = Stored { total, own: amount(view.footprint_of(namespace), resource) };
            let holder = Holder::Namespace(namespace.clone());
            self.pool(resource).account(&holder).try_take_beside(stored, added)
        };
        let growth = view.growth(change, Clock::wall());
        // A further subscription needs free `StateBytes`, because each keeps its own state for the
        // stored messages. A partition's first subscription is exempt, so that its backlog can be
        // consumed.
        if let Some(growth) = &growth
            && view.adds_further_subscription(change)
        {
            drop(take(&growth.namespace, Resource::StateBytes, 1)?);
        }
        let mut permits = Vec::new();
        for growth in growth.into_iter().chain(view.dead_letter_growth(change)) {
            for resource in Resource::ALL {
                let added = amount(growth.added, resource);
                if added > 0 {
                    permits.push(take(&growth.namespace, resource, added)?);
                }
            }
        }
        Ok(permits)
    }

    /// Returns the statistics of the quota pool for `resource`. What is stored in the catalog
    /// `view` counts as used.
    pub fn status(&self, resource: Resource, view: &Catalog) -> PoolStatus {
        let status = self.pool(resource).status();
        PoolStatus { used: status.used + amount(view.footprint(), resource), ..status }
    }
}
