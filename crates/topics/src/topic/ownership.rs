//! The check, before a delivery, that no other broker can have taken over the topic.

use super::TopicDeps;
use crate::cluster_hooks::BrokerLease;
use danube_broker_node::CatalogClient;
use danube_core::intent::Persistence;
use danube_core::{Epoch, TopicId};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use tokio::sync::futures::OwnedNotified;

/// Tells one consumer's stream whether its topic is surely this broker's.
pub(crate) struct Ownership {
    lease: Arc<dyn BrokerLease>,
    catalog: CatalogClient,
    topic: (TopicId, Epoch),
    renewed: Option<Pin<Box<OwnedNotified>>>,
}

impl Ownership {
    /// `None` for a broker that is alone.
    pub(crate) fn of(deps: &TopicDeps, topic: (TopicId, Epoch)) -> Option<Ownership> {
        let lease = Arc::clone(deps.lease.as_ref()?);
        Some(Ownership { lease, catalog: deps.catalog.clone(), topic, renewed: None })
    }

    /// If it is not, `cx` is woken when that may have changed.
    pub(crate) fn is_sure(&mut self, cx: &mut Context<'_>) -> bool {
        // The lease first: the catalog is at least as new as the renewal then.
        let (holds, view) = (self.lease.is_held(), self.catalog.view());
        let is_sure = view.topic_by_id(self.topic.0).is_some_and(|(_, topic)| {
            topic.epoch == self.topic.1 && (holds || topic.persistence() == Persistence::Wal)
        });
        self.renewed = (!is_sure).then(|| Box::pin(self.lease.next_renewal()));
        if self.renewed.as_mut().is_some_and(|renewed| renewed.as_mut().poll(cx).is_ready()) {
            cx.waker().wake_by_ref();
        }
        is_sure
    }
}
