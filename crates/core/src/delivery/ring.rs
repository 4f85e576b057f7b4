//! The consistent hash ring that assigns keys to the consumers of a `KeyShared` subscription.
//!
//! Each consumer has [`POINTS`] points on a ring of 2^32 positions. A key belongs to the consumer
//! with the first point at or after the key's hash. The hash follows the specification of the
//! compatible API: 64-bit FNV-1a, folded to 32 bits, then the murmur3 finalizer.
//!
//! Invariant: when a consumer joins or leaves, only its own keys move. The assignment does not
//! depend on the order in which consumers joined.

use crate::ids::{ConsumerId, FNV_OFFSET_BASIS, fnv1a_64};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// Number of points (virtual nodes) per consumer on the hash ring.
pub const POINTS: u32 = 100;

/// A consistent hash ring of consumers.
#[derive(Debug, Clone, Default)]
pub struct HashRing {
    points: BTreeSet<(u32, ConsumerId)>,
}

impl HashRing {
    /// Adds a consumer's points to the hash ring.
    pub fn insert(&mut self, consumer: ConsumerId) {
        self.points.extend(points_of(consumer));
    }

    /// Removes a consumer's points from the hash ring.
    pub fn remove(&mut self, consumer: ConsumerId) {
        for point in points_of(consumer) {
            self.points.remove(&point);
        }
    }

    /// Returns the consumer that owns `key`, ignoring the points of consumers that are not
    /// `allowed`.
    pub fn owner(&self, key: &str, allowed: impl Fn(ConsumerId) -> bool) -> Option<ConsumerId> {
        self.next_point(hash(key.as_bytes()), allowed).map(|(_, consumer)| consumer)
    }

    /// Returns the first point of an `allowed` consumer at or after `position`.
    pub(super) fn next_point(
        &self,
        position: u32,
        allowed: impl Fn(ConsumerId) -> bool,
    ) -> Option<(u32, ConsumerId)> {
        let start = (position, ConsumerId(0));
        let is_allowed = |(_, consumer): &&(u32, ConsumerId)| allowed(*consumer);
        // Wrapping around is rare, so the second search is done lazily.
        let next = self.points.range(start..).find(is_allowed);
        next.or_else(|| self.points.range(..start).find(is_allowed)).copied()
    }

    /// Returns ranges that cover the positions which `consumer` owns among the `allowed` consumers.
    pub(super) fn arcs(
        &self,
        consumer: ConsumerId,
        allowed: impl Fn(ConsumerId) -> bool,
    ) -> Vec<RangeInclusive<u32>> {
        let is_allowed = |(_, consumer): &&(u32, ConsumerId)| allowed(*consumer);
        let mut arcs = Vec::new();
        for point @ (end, _) in points_of(consumer) {
            if let Some((start, _)) = self.points.range(..point).rfind(is_allowed) {
                arcs.push(*start..=end);
            } else {
                arcs.push(0..=end);
                arcs.extend(self.points.iter().rfind(is_allowed).map(|(last, _)| *last..=u32::MAX));
            }
        }
        arcs
    }
}

pub(super) fn positions_of(consumer: ConsumerId) -> impl Iterator<Item = u32> {
    (0..POINTS).map(move |i| hash(format!("{consumer}-{i}").as_bytes()))
}

fn points_of(consumer: ConsumerId) -> impl Iterator<Item = (u32, ConsumerId)> {
    positions_of(consumer).map(move |position| (position, consumer))
}

/// Returns the position of `bytes` on the hash ring.
pub fn hash(bytes: &[u8]) -> u32 {
    let wide = fnv1a_64(FNV_OFFSET_BASIS, bytes);
    let [.., b4, b5, b6, b7] = (wide ^ (wide >> 32)).to_be_bytes();
    let mut h = u32::from_be_bytes([b4, b5, b6, b7]);
    h ^= h >> 16;
    h = h.wrapping_mul(0x85eb_ca6b);
    h ^= h >> 13;
    h = h.wrapping_mul(0xc2b2_ae35);
    h ^ (h >> 16)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn ring(consumers: &[u64]) -> HashRing {
        let mut ring = HashRing::default();
        consumers.iter().for_each(|c| ring.insert(ConsumerId(*c)));
        ring
    }

    fn owners(ring: &HashRing, allowed: &[u64]) -> Vec<u64> {
        (0..16)
            .filter_map(|i| ring.owner(&format!("k{i}"), |c| allowed.contains(&c.0)))
            .map(|c| c.0)
            .collect()
    }

    /// The expected hashes were computed with an independent implementation of the specification.
    #[test]
    fn hashes_are_pinned() {
        for (text, position) in HASHES {
            assert_eq!(hash(text.as_bytes()), *position, "`{text}`");
        }
    }

    const HASHES: &[(&str, u32)] = &[
        ("", 0xc610_ff71),
        ("a", 0x767d_5927),
        ("orders", 0xb8d0_7e83),
        ("eu-7", 0xfbcf_e63f),
        ("1-0", 0x457b_844a),
        ("1-99", 0x7c3d_fa6a),
        ("15407054124-42", 0xdaa7_f059),
    ];

    /// Keys must keep their consumers across broker restarts, so the ring's assignment must never
    /// change.
    #[test]
    fn owners_are_pinned() {
        let all = ring(&[1, 2, 3]);
        assert_eq!(owners(&all, &[1, 2, 3]), [2, 2, 1, 1, 1, 1, 1, 1, 1, 2, 3, 1, 3, 2, 2, 3]);
        assert_eq!(owners(&all, &[1, 3]), [3, 3, 1, 1, 1, 1, 1, 1, 1, 3, 3, 1, 3, 1, 1, 3]);
        assert_eq!(
            owners(&ring(&[2, 1]), &[1, 2]),
            [2, 2, 1, 1, 1, 1, 1, 1, 1, 2, 2, 1, 1, 2, 2, 1]
        );
    }

    #[test]
    fn an_empty_ring_owns_nothing() {
        assert_eq!(HashRing::default().owner("k", |_| true), None);
        assert_eq!(ring(&[1]).owner("k", |_| false), None);
    }

    proptest! {
        #[test]
        fn adding_a_consumer_moves_keys_only_to_that_consumer(
            old in prop::collection::btree_set(1_u64..50, 1..8), new in 50_u64..60, key in ".*",
        ) {
            let consumers: Vec<u64> = old.into_iter().collect();
            let mut ring = ring(&consumers);
            let before = ring.owner(&key, |_| true);
            ring.insert(ConsumerId(new));
            let with = ring.owner(&key, |_| true);
            prop_assert!(with == before || with == Some(ConsumerId(new)));
            let without = ring.owner(&key, |c| c.0 != new);
            prop_assert_eq!(without, before, "excluding a consumer equals removing it");
            ring.remove(ConsumerId(new));
            prop_assert_eq!(ring.owner(&key, |_| true), before);
        }
    }
}
