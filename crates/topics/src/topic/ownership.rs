//! The check, before a delivery, that no other broker can have taken over the topic.

use super::TopicDeps;
use crate::cluster_hooks::BrokerLease;
use danube_broker_node::CatalogClient;
use danube_catalog::Catalog;
use danube_core::intent::Persistence;
use danube_core::{Epoch, TopicId};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::Context;
use tokio::sync::futures::OwnedNotified;

/// Checks, for one consumer stream, that this broker still owns the topic.
pub(crate) struct OwnershipCheck {
    lease: Arc<dyn BrokerLease>,
    catalog: CatalogClient,
    topic: TopicId,
    epoch: Epoch,
    /// The view in which the topic was last looked up.
    view: Weak<Catalog>,
    /// The topic's persistence in that view, or `None` if the topic is not in its epoch there.
    persistence: Option<Persistence>,
    renewed: Option<Pin<Box<OwnedNotified>>>,
}

impl OwnershipCheck {
    /// Creates the ownership check for a topic. Returns `None` on a standalone broker, which needs
    /// no check.
    pub(crate) fn of(deps: &TopicDeps, topic: TopicId, epoch: Epoch) -> Option<OwnershipCheck> {
        let lease = Arc::clone(deps.lease.as_ref()?);
        Some(OwnershipCheck {
            lease,
            catalog: deps.catalog.clone(),
            topic,
            epoch,
            view: Weak::new(),
            persistence: None,
            renewed: None,
        })
    }

    /// Returns whether the last check found the topic moved or deleted.
    pub(crate) fn has_left(&self) -> bool {
        self.persistence.is_none()
    }

    /// Returns whether this broker certainly owns the topic. If not, `cx` is woken at the next
    /// renewal of the broker's lease.
    pub(crate) fn is_confirmed(&mut self, cx: &mut Context<'_>) -> bool {
        // Read the lease first, so that the catalog view is at least as recent as the renewal.
        let has_lease = self.lease.is_held();
        let view = self.catalog.view();
        if self.view.as_ptr() != Arc::as_ptr(&view) {
            let current =
                view.topic_by_id(self.topic).filter(|(_, topic)| topic.epoch == self.epoch);
            self.persistence = current.map(|(_, topic)| topic.persistence());
            self.view = Arc::downgrade(&view);
        }
        let is_confirmed =
            self.persistence.is_some_and(|level| has_lease || level == Persistence::Wal);
        self.renewed = (!is_confirmed).then(|| Box::pin(self.lease.next_renewal()));
        if self.renewed.as_mut().is_some_and(|renewed| renewed.as_mut().poll(cx).is_ready()) {
            cx.waker().wake_by_ref();
        }
        is_confirmed
    }
}
