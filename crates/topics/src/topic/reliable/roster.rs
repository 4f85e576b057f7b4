//! The subscriptions of one topic, by number and by name.
//!
//! Most topics have one, and a turn walks over all of them: so they lie side by side, and take no more room than they need.
//!
//! Law: numbers and names find the same subscriptions.

use super::subscription::ReliableSubscription;
use danube_core::small_map::SmallMap;
use danube_core::{SubscriptionId, SubscriptionName};

/// See the module documentation.
#[derive(Default)]
pub(super) struct Roster {
    /// In the order of their numbers.
    all: Vec<ReliableSubscription>,
    ids: SmallMap<SubscriptionName, SubscriptionId>,
}

impl Roster {
    pub(super) fn all(&self) -> &[ReliableSubscription] {
        &self.all
    }

    pub(super) fn all_mut(&mut self) -> &mut [ReliableSubscription] {
        &mut self.all
    }

    /// All of them, in the order of their names.
    pub(super) fn by_name(&self) -> impl Iterator<Item = &ReliableSubscription> {
        self.ids.keys().filter_map(|name| self.get(name))
    }

    pub(super) fn id(&self, name: &SubscriptionName) -> Option<SubscriptionId> {
        self.ids.get(name).copied()
    }

    pub(super) fn get(&self, name: &SubscriptionName) -> Option<&ReliableSubscription> {
        Some(&self.all[self.place(self.id(name)?).ok()?])
    }

    pub(super) fn get_mut(&mut self, id: SubscriptionId) -> Option<&mut ReliableSubscription> {
        self.place(id).ok().map(|at| &mut self.all[at])
    }

    /// Takes in one whose name and number none has.
    pub(super) fn insert(&mut self, new: ReliableSubscription) {
        self.ids.insert(new.name.clone(), new.id);
        self.all.reserve_exact(self.all.is_empty().into());
        let (Ok(at) | Err(at)) = self.place(new.id);
        self.all.insert(at, new);
    }

    pub(super) fn remove(&mut self, name: &SubscriptionName) -> Option<ReliableSubscription> {
        let id = self.ids.remove(name)?;
        Some(self.all.remove(self.place(id).ok()?))
    }

    fn place(&self, id: SubscriptionId) -> Result<usize, usize> {
        self.all.binary_search_by_key(&id, |known| known.id)
    }
}
