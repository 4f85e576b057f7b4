//! Assigns a content hash (its key) to each recursive part of a JSON Schema, so that a part that is
//! unchanged between two schema versions compares equal.
//!
//! Invariant: two reference targets have the same key only if they, and every target reachable from
//! them, have the same location and content.

use super::documents::SchemaLocation;
use super::node::Node;
use crate::fingerprint::hash128;
use std::collections::{BTreeMap, BTreeSet};

/// The `$ref` graph: for each reference target, the targets it refers to, in compilation order.
pub(super) type Edges = BTreeMap<SchemaLocation, Vec<SchemaLocation>>;

/// The strongly connected components of the `$ref` graph, each listed after those it refers to.
pub(super) struct Components<'a> {
    edges: &'a Edges,
    sorted: Vec<BTreeSet<&'a SchemaLocation>>,
}

impl<'a> Components<'a> {
    /// Finds the components with Tarjan's algorithm. Recursion follows the compiler's path, so the
    /// same depth limit bounds it.
    pub(super) fn find(root: &'a SchemaLocation, edges: &'a Edges) -> Components<'a> {
        let mut components = Components { edges, sorted: Vec::new() };
        components.visit(root, &mut Vec::new(), &mut BTreeMap::new());
        components
    }

    /// Visits `location` depth-first and returns the lowest stack index reachable from it.
    fn visit(
        &mut self,
        location: &'a SchemaLocation,
        stack: &mut Vec<&'a SchemaLocation>,
        indexes: &mut BTreeMap<&'a SchemaLocation, usize>,
    ) -> usize {
        if let Some(index) = indexes.get(location) {
            return *index;
        }
        let index = stack.len();
        indexes.insert(location, index);
        stack.push(location);
        let mut lowest = index;
        for next in self.successors(location) {
            lowest = lowest.min(self.visit(next, stack, indexes));
        }
        if lowest == index {
            let members: BTreeSet<&SchemaLocation> = stack.drain(index..).collect();
            indexes.extend(members.iter().map(|member| (*member, usize::MAX)));
            self.sorted.push(members);
        }
        lowest
    }

    fn successors(&self, location: &SchemaLocation) -> &'a [SchemaLocation] {
        self.edges.get(location).map_or(&[], Vec::as_slice)
    }

    fn is_cycle(&self, members: &BTreeSet<&SchemaLocation>) -> bool {
        members.len() > 1
            || members.iter().any(|location| self.successors(location).contains(location))
    }

    /// Returns a provisional hash key for each recursive `$ref` target, derived only from its
    /// location in the schema.
    pub(super) fn location_keys(&self) -> BTreeMap<SchemaLocation, u128> {
        let cycles = self.sorted.iter().filter(|members| self.is_cycle(members));
        cycles.flatten().map(|location| ((*location).clone(), location_key(location))).collect()
    }

    /// Returns the final hash key for each recursive `$ref` target, derived from its content.
    /// `nodes` must hold every target, compiled with the provisional keys of
    /// [`Self::location_keys`].
    pub(super) fn content_keys(
        &self,
        nodes: &BTreeMap<SchemaLocation, Node>,
    ) -> BTreeMap<SchemaLocation, u128> {
        let mut digests: BTreeMap<&SchemaLocation, u128> = BTreeMap::new();
        let mut keys = BTreeMap::new();
        for members in &self.sorted {
            let content: Vec<(u128, u128)> = members
                .iter()
                .map(|location| (location_key(location), nodes[*location].id))
                .collect();
            let successors = members.iter().flat_map(|location| self.successors(location));
            let reached: BTreeSet<u128> =
                successors.filter_map(|next| digests.get(next).copied()).collect();
            let digest = hash128(format!("{content:x?} {reached:x?}").as_bytes());
            digests.extend(members.iter().map(|location| (*location, digest)));
            if self.is_cycle(members) {
                keys.extend(members.iter().map(|location| {
                    let name = format!("{digest:x} {:x}", location_key(location));
                    ((*location).clone(), hash128(name.as_bytes()))
                }));
            }
        }
        keys
    }
}

pub(super) fn location_key(location: &SchemaLocation) -> u128 {
    hash128(format!("{}#{}", location.document, location.pointer).as_bytes())
}
