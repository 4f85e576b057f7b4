//! Assigns content-based keys to the recursive parts of a JSON Schema, so that a part shared by two
//! versions is the same node in both.
//!
//! Invariant: two reference targets have the same key only if they, and every target reachable from
//! them, have the same location and content.

use super::documents::Place;
use super::node::Node;
use crate::fingerprint::short;
use std::collections::{BTreeMap, BTreeSet};

/// The `$ref` graph: for each reference target, the targets it refers to, in compilation order.
pub(super) type Edges = BTreeMap<Place, Vec<Place>>;

/// The strongly connected components of the `$ref` graph, each listed after those it refers to.
pub(super) struct Components<'a> {
    edges: &'a Edges,
    sorted: Vec<BTreeSet<&'a Place>>,
}

impl<'a> Components<'a> {
    /// Finds the components with Tarjan's algorithm. Recursion follows the compiler's path, so the
    /// same depth limit bounds it.
    pub(super) fn find(root: &'a Place, edges: &'a Edges) -> Components<'a> {
        let mut components = Components { edges, sorted: Vec::new() };
        components.visit(root, &mut Vec::new(), &mut BTreeMap::new());
        components
    }

    /// Visits `location` depth-first and returns the lowest stack index reachable from it.
    fn visit(
        &mut self,
        place: &'a Place,
        stack: &mut Vec<&'a Place>,
        indexes: &mut BTreeMap<&'a Place, usize>,
    ) -> usize {
        if let Some(index) = indexes.get(place) {
            return *index;
        }
        let index = stack.len();
        indexes.insert(place, index);
        stack.push(place);
        let mut lowest = index;
        for next in self.successors(place) {
            lowest = lowest.min(self.visit(next, stack, indexes));
        }
        if lowest == index {
            let members: BTreeSet<&Place> = stack.drain(index..).collect();
            indexes.extend(members.iter().map(|member| (*member, usize::MAX)));
            self.sorted.push(members);
        }
        lowest
    }

    fn successors(&self, place: &Place) -> &'a [Place] {
        self.edges.get(place).map_or(&[], Vec::as_slice)
    }

    fn is_cycle(&self, members: &BTreeSet<&Place>) -> bool {
        members.len() > 1 || members.iter().any(|place| self.successors(place).contains(place))
    }

    /// Returns a key for each recursive reference target, derived only from its location.
    pub(super) fn location_keys(&self) -> BTreeMap<Place, u128> {
        let cycles = self.sorted.iter().filter(|members| self.is_cycle(members));
        cycles.flatten().map(|place| ((*place).clone(), location_key(place))).collect()
    }

    /// Returns a content-based key for each recursive reference target. `nodes` must hold every
    /// target, compiled with [`Self::location_keys`].
    pub(super) fn content_keys(&self, nodes: &BTreeMap<Place, Node>) -> BTreeMap<Place, u128> {
        let mut digests: BTreeMap<&Place, u128> = BTreeMap::new();
        let mut keys = BTreeMap::new();
        for members in &self.sorted {
            let content: Vec<(u128, u128)> =
                members.iter().map(|place| (location_key(place), nodes[*place].id)).collect();
            let successors = members.iter().flat_map(|place| self.successors(place));
            let reached: BTreeSet<u128> =
                successors.filter_map(|next| digests.get(next).copied()).collect();
            let digest = short(format!("{content:x?} {reached:x?}").as_bytes());
            digests.extend(members.iter().map(|place| (*place, digest)));
            if self.is_cycle(members) {
                keys.extend(members.iter().map(|place| {
                    let name = format!("{digest:x} {:x}", location_key(place));
                    ((*place).clone(), short(name.as_bytes()))
                }));
            }
        }
        keys
    }
}

pub(super) fn location_key(place: &Place) -> u128 {
    short(format!("{}#{}", place.document, place.pointer).as_bytes())
}
