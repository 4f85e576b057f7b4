//! The subscriptions of one topic, indexed by id and by name.
//!
//! Most topics have one subscription and every actor iteration visits all of them, so they are
//! stored in a compact vector.

use super::subscription::ReliableSubscription;
use danube_core::small_map::SmallMap;
use danube_core::{SubscriptionId, SubscriptionName};

/// The subscriptions of a reliable topic, indexed by id and by name.
#[derive(Default)]
pub(super) struct SubscriptionSet {
    /// Sorted by subscription id.
    all: Vec<ReliableSubscription>,
    ids: SmallMap<SubscriptionName, SubscriptionId>,
}

impl SubscriptionSet {
    pub(super) fn all(&self) -> &[ReliableSubscription] {
        &self.all
    }

    pub(super) fn all_mut(&mut self) -> &mut [ReliableSubscription] {
        &mut self.all
    }

    /// Iterates over the subscriptions in name order.
    pub(super) fn by_name(&self) -> impl Iterator<Item = &ReliableSubscription> {
        self.ids.keys().filter_map(|name| self.get(name))
    }

    pub(super) fn id(&self, name: &SubscriptionName) -> Option<SubscriptionId> {
        self.ids.get(name).copied()
    }

    pub(super) fn get(&self, name: &SubscriptionName) -> Option<&ReliableSubscription> {
        Some(&self.all[self.position(self.id(name)?).ok()?])
    }

    pub(super) fn get_by_id(&self, id: SubscriptionId) -> Option<&ReliableSubscription> {
        self.position(id).ok().map(|at| &self.all[at])
    }

    pub(super) fn get_mut(&mut self, id: SubscriptionId) -> Option<&mut ReliableSubscription> {
        self.position(id).ok().map(|at| &mut self.all[at])
    }

    /// Adds a subscription. Its name and id must not be in use.
    pub(super) fn insert(&mut self, new: ReliableSubscription) {
        self.ids.insert(new.name.clone(), new.id);
        self.all.reserve_exact(self.all.is_empty().into());
        let (Ok(at) | Err(at)) = self.position(new.id);
        self.all.insert(at, new);
    }

    pub(super) fn remove(&mut self, name: &SubscriptionName) -> Option<ReliableSubscription> {
        let id = self.ids.remove(name)?;
        Some(self.all.remove(self.position(id).ok()?))
    }

    fn position(&self, id: SubscriptionId) -> Result<usize, usize> {
        self.all.binary_search_by_key(&id, |sub| sub.id)
    }
}
