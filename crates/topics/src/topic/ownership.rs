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
    ///
    /// This method never wakes `cx` itself, because a client's stream calls it while holding the
    /// lock of its waker.
    pub(crate) fn is_confirmed(&mut self, cx: &mut Context<'_>) -> bool {
        self.renewed = None;
        if self.is_owned() {
            return true;
        }
        self.renewed = Some(wake_at_renewal(&*self.lease, cx));
        // Check again, because the lease may have been renewed just before the waker was
        // registered.
        self.is_owned()
    }

    fn is_owned(&mut self) -> bool {
        // Read the lease first, so that the catalog view is at least as recent as the renewal.
        let has_lease = self.lease.is_held();
        let view = self.catalog.view();
        if self.view.as_ptr() != Arc::as_ptr(&view) {
            let current =
                view.topic_by_id(self.topic).filter(|(_, topic)| topic.epoch == self.epoch);
            self.persistence = current.map(|(_, topic)| topic.persistence());
            self.view = Arc::downgrade(&view);
        }
        self.persistence.is_some_and(|level| has_lease || level == Persistence::Wal)
    }
}

/// Arranges for `cx` to be woken at the next renewal of `lease`.
fn wake_at_renewal(lease: &dyn BrokerLease, cx: &mut Context<'_>) -> Pin<Box<OwnedNotified>> {
    loop {
        let mut renewed = Box::pin(lease.next_renewal());
        if renewed.as_mut().poll(cx).is_pending() {
            return renewed;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
    use std::task::{Wake, Waker};
    use tokio::sync::Notify;

    /// A lease that is renewed just after the first request for its next renewal.
    #[derive(Default)]
    struct RacingLease {
        renewed: Arc<Notify>,
        is_held: AtomicBool,
    }

    impl BrokerLease for RacingLease {
        fn next_renewal(&self) -> OwnedNotified {
            let next = Arc::clone(&self.renewed).notified_owned();
            if !self.is_held.swap(true, SeqCst) {
                self.renewed.notify_waiters();
            }
            next
        }

        fn is_held(&self) -> bool {
            self.is_held.load(SeqCst)
        }
    }

    #[derive(Default)]
    struct IsWoken(AtomicBool);

    impl Wake for IsWoken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, SeqCst);
        }
    }

    #[test]
    fn a_renewal_during_the_registration_does_not_wake_the_caller_but_the_next_one_does() {
        let lease = RacingLease::default();
        let is_woken = Arc::new(IsWoken::default());
        let waker = Waker::from(Arc::clone(&is_woken));
        let _registration = wake_at_renewal(&lease, &mut Context::from_waker(&waker));
        assert!(!is_woken.0.load(SeqCst));
        lease.renewed.notify_waiters();
        assert!(is_woken.0.load(SeqCst));
    }
}
