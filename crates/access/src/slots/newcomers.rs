//! Orders the connections that are not established yet for eviction. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// A listener's connections that have had no admitted call yet, by network and by order of arrival.
pub(super) struct Newcomers<T> {
    networks: BTreeMap<IpAddr, BTreeMap<u64, T>>,
    /// The order of eviction, with one entry for each of `networks`.
    ranks: BTreeSet<Rank>,
    len: usize,
}

/// The network with the greatest rank loses a connection first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    connections: usize,
    /// Grows with the age of the network's oldest connection.
    age: u64,
    network: IpAddr,
}

impl Rank {
    fn of<T>(network: IpAddr, connections: &BTreeMap<u64, T>) -> Option<Rank> {
        let (oldest, _) = connections.first_key_value()?;
        Some(Rank { connections: connections.len(), age: u64::MAX - oldest, network })
    }
}

impl<T> Default for Newcomers<T> {
    fn default() -> Newcomers<T> {
        Newcomers { networks: BTreeMap::new(), ranks: BTreeSet::new(), len: 0 }
    }
}

impl<T> Newcomers<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Adds a connection. `number` is unique, and rises with the time of arrival.
    pub(super) fn insert(&mut self, network: IpAddr, number: u64, connection: T) {
        self.update(network, |connections| connections.insert(number, connection));
    }

    pub(super) fn remove(&mut self, network: IpAddr, number: u64) {
        self.update(network, |connections| connections.remove(&number));
    }

    /// Removes the oldest connection of the network that has the most.
    pub(super) fn evict(&mut self) -> Option<T> {
        let network = self.ranks.last()?.network;
        self.update(network, BTreeMap::pop_first).map(|(_, connection)| connection)
    }

    fn update<R>(&mut self, network: IpAddr, change: impl FnOnce(&mut BTreeMap<u64, T>) -> R) -> R {
        let mut connections = self.networks.remove(&network).unwrap_or_default();
        if let Some(rank) = Rank::of(network, &connections) {
            self.ranks.remove(&rank);
        }
        self.len -= connections.len();
        let result = change(&mut connections);
        self.len += connections.len();
        if let Some(rank) = Rank::of(network, &connections) {
            self.ranks.insert(rank);
            self.networks.insert(network, connections);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_network_with_the_most_newcomers_loses_its_oldest() {
        let [quiet, busy] = ["10.0.0.1", "10.0.0.2"].map(|text| text.parse().unwrap());
        let mut newcomers = Newcomers::default();
        for (number, network) in (0..).zip([quiet, busy, busy, busy, busy]) {
            newcomers.insert(network, number, number);
        }
        newcomers.remove(busy, 2);
        newcomers.remove(busy, 2);
        assert_eq!(newcomers.len(), 4);
        assert_eq!(std::iter::from_fn(|| newcomers.evict()).collect::<Vec<_>>(), [1, 3, 0, 4]);
        assert!(newcomers.networks.is_empty());
    }
}
