//! Finds the consumer that owns a key in a `KeyShared` subscription.
//!
//! Among the connected consumers whose filters match the key, the owner is the one with the next
//! point on the [hash ring](super::ring). If there is none, it is the next one without filters.

use super::filter_map::FilterMap;
use super::ring::{self, HashRing};
use crate::ids::ConsumerId;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// Up to this many consumers of one filter, a new one looks at all keys that match the filter.
/// With more, few of those keys move, and it looks at its own parts of the ring instead.
const FEW_CONSUMERS: usize = 32;

#[derive(Debug, Clone, Default)]
pub(super) struct KeyOwners {
    /// The hash ring of the connected consumers that have no key filters.
    unfiltered: HashRing,
    /// The number of attached consumers that have no key filters.
    unfiltered_attached: usize,
    /// The hash ring of the connected consumers that have key filters.
    filtered: HashRing,
    /// The sorted positions of each consumer in `filtered`.
    positions: BTreeMap<ConsumerId, Box<[u32]>>,
    filters: FilterMap<FilterUsers>,
}

/// The consumers that have one key filter.
#[derive(Debug, Clone, Default)]
struct FilterUsers {
    attached: BTreeSet<ConsumerId>,
    connected: BTreeSet<ConsumerId>,
}

/// A set of keys, some of which may have moved to a new consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum KeySelection<'a> {
    /// The keys at these positions of the hash ring.
    Positions(RangeInclusive<u32>),
    Matching(&'a str),
}

impl KeyOwners {
    pub fn attach(&mut self, consumer: ConsumerId, filters: &[String]) {
        self.unfiltered_attached += usize::from(filters.is_empty());
        for filter in filters {
            self.users(filter).attached.insert(consumer);
        }
    }

    /// Forgets a consumer that is not connected.
    pub fn detach(&mut self, consumer: ConsumerId, filters: &[String]) {
        self.unfiltered_attached -= usize::from(filters.is_empty());
        for filter in filters {
            let users = self.users(filter);
            users.attached.remove(&consumer);
            if users.attached.is_empty() {
                self.filters.remove(filter);
            }
        }
    }

    /// Lets an attached consumer own keys.
    pub fn connect(&mut self, consumer: ConsumerId, filters: &[String]) {
        if filters.is_empty() {
            return self.unfiltered.insert(consumer);
        }
        self.filtered.insert(consumer);
        let mut positions: Box<[u32]> = ring::positions_of(consumer).collect();
        positions.sort_unstable();
        self.positions.insert(consumer, positions);
        for filter in filters {
            self.users(filter).connected.insert(consumer);
        }
    }

    pub fn disconnect(&mut self, consumer: ConsumerId, filters: &[String]) {
        if filters.is_empty() {
            return self.unfiltered.remove(consumer);
        }
        self.filtered.remove(consumer);
        self.positions.remove(&consumer);
        for filter in filters {
            self.users(filter).connected.remove(&consumer);
        }
    }

    fn users(&mut self, filter: &str) -> &mut FilterUsers {
        self.filters.get_or_insert_with(filter, FilterUsers::default)
    }

    pub fn owner(&self, key: &str) -> Option<ConsumerId> {
        #[cfg(test)]
        super::tests::work::count();
        if !self.positions.is_empty() {
            let position = ring::hash(key.as_bytes());
            let candidates = self.filters.matching(key);
            let nearest = candidates
                .filter_map(|(_, users)| self.next_point(&users.connected, position))
                .min_by_key(|(point, consumer)| (point.wrapping_sub(position), *consumer));
            if let Some((_, consumer)) = nearest {
                return Some(consumer);
            }
        }
        self.unfiltered.owner(key, |_| true)
    }

    /// Returns the first point of any of `consumers` at or after `position`. It asks each of them
    /// if they are few, and otherwise walks along the ring, where it soon meets one.
    fn next_point(
        &self,
        consumers: &BTreeSet<ConsumerId>,
        position: u32,
    ) -> Option<(u32, ConsumerId)> {
        if consumers.len().saturating_pow(2) > self.positions.len() {
            return self.filtered.next_point(position, |consumer| consumers.contains(&consumer));
        }
        let points = consumers.iter().filter_map(|consumer| {
            let own = self.positions.get(consumer)?;
            let next = own.get(own.partition_point(|point| *point < position)).or(own.first())?;
            Some((*next, *consumer))
        });
        points.min_by_key(|(point, consumer)| (point.wrapping_sub(position), *consumer))
    }

    /// Returns whether any attached consumer, connected or not, accepts `key`.
    pub fn is_wanted(&self, key: &str) -> bool {
        self.unfiltered_attached > 0 || self.filters.matching(key).next().is_some()
    }

    /// Returns sets of keys that together include all that a connected consumer owns.
    pub fn keys_of<'a>(
        &self,
        consumer: ConsumerId,
        filters: &'a [String],
    ) -> Vec<KeySelection<'a>> {
        if filters.is_empty() {
            let arcs = self.unfiltered.arcs(consumer, |_| true);
            return arcs.into_iter().map(KeySelection::Positions).collect();
        }
        let mut selections = Vec::new();
        for filter in filters {
            match self.filters.get(filter).filter(|users| users.connected.len() > FEW_CONSUMERS) {
                Some(users) => {
                    let arcs = self.filtered.arcs(consumer, |id| users.connected.contains(&id));
                    selections.extend(arcs.into_iter().map(KeySelection::Positions));
                }
                None => selections.push(KeySelection::Matching(filter)),
            }
        }
        selections
    }
}

#[cfg(test)]
mod tests {
    use super::super::glob;
    use super::*;
    use proptest::prelude::*;

    fn selects(selection: &KeySelection<'_>, key: &str) -> bool {
        match selection {
            KeySelection::Positions(arc) => arc.contains(&ring::hash(key.as_bytes())),
            KeySelection::Matching(filter) => glob::matches(filter, key),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        /// Two filters are common enough to have more than `FEW_CONSUMERS`.
        #[test]
        fn the_owner_is_that_of_a_ring_with_only_the_matching_consumers(
            all_filters in prop::collection::vec(
                prop::collection::vec("a\\*|\\*b|[ab*?]{1,3}", 0..3), 1..120,
            ),
            keys in prop::collection::vec("[abc]{0,5}", 20),
        ) {
            let mut owners = KeyOwners::default();
            let mut ring = HashRing::default();
            for (filters, consumer) in all_filters.iter().zip((0..).map(ConsumerId)) {
                owners.attach(consumer, filters);
                owners.connect(consumer, filters);
                ring.insert(consumer);
            }
            let filters_of = |consumer: ConsumerId| &all_filters[consumer.0 as usize];
            for key in &keys {
                let matches = |id| filters_of(id).iter().any(|filter| glob::matches(filter, key));
                let expected = ring
                    .owner(key, matches)
                    .or_else(|| ring.owner(key, |id| filters_of(id).is_empty()));
                prop_assert_eq!(owners.owner(key), expected);
                if let Some(owner) = expected {
                    let selections = owners.keys_of(owner, filters_of(owner));
                    prop_assert!(selections.iter().any(|selection| selects(selection, key)));
                }
            }
        }
    }
}
