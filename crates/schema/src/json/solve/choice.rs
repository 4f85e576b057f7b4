//! Resolves the solver's disjunctions: drops those already satisfied, prunes impossible
//! alternatives and orders the rest for the search.

use super::{
    BUDGET_EXCEEDED, BUDGET_EXCEEDED_REASON, Branch, Goal, SolveResult, Solver, merge_unsure,
};
use crate::json::node::{Form, Node, TypeSet, node, not};

/// Number of disjointness tests between two schemas that count as one solver step.
const PAIRS_PER_STEP: usize = 8;

/// A disjunction in the solver's search: a constraint that is satisfied if any one of its
/// alternatives is.
#[derive(Clone)]
pub(super) struct Choice {
    goal: Goal,
    /// The alternatives that have not been ruled out; `None` until they are first needed.
    alternatives: Option<Vec<Goal>>,
}

impl Choice {
    pub(super) fn new(goal: Goal) -> Choice {
        Choice { goal, alternatives: None }
    }

    fn len(&self) -> usize {
        self.alternatives.as_ref().map_or(usize::MAX, Vec::len)
    }
}

impl Solver<'_> {
    /// Searches for a satisfying value by trying the alternatives of each unresolved disjunction in
    /// `branch`. Alternatives that are unsatisfiable on their own are pruned first.
    pub(super) fn choose(&mut self, mut branch: Branch, location: &[Goal]) -> SolveResult {
        let mut choices = std::mem::take(&mut branch.choices);
        choices.retain(|choice| !self.is_met(&choice.goal, &branch));
        if choices.is_empty() {
            return self.solve_literals(&branch, location);
        }
        // Check negative goals first: they are the most likely to have no alternative, which ends
        // the search.
        let mut order: Vec<usize> = (0..choices.len()).collect();
        order.sort_by_key(|at| choices[*at].goal.positive);
        let lookahead = choices.len() > 1;
        let mut unsure = None;
        for at in order {
            let choice = &mut choices[at];
            let known = choice.alternatives.take();
            let Some(mut left) = known.or_else(|| self.alternatives(&choice.goal, branch.types))
            else {
                return BUDGET_EXCEEDED;
            };
            left.retain(|alternative| {
                branch.allows(alternative)
                    && !(lookahead && self.fails(alternative, &branch, location, &mut unsure))
            });
            if left.is_empty() {
                return SolveResult::No;
            }
            choice.alternatives = Some(left);
        }
        // Choosing a branch of a union usually meets the goals that exclude other schemas, so it
        // goes before them unless they leave no choice.
        choices.sort_by_key(|choice| (choice.len() > 1, !choice.goal.positive, choice.len()));
        let first = choices.remove(0);
        let mut answer = SolveResult::No;
        for alternative in first.alternatives.unwrap_or_default() {
            let mut next = branch.clone();
            next.choices = choices.clone();
            match self.expand(vec![alternative], next, location) {
                SolveResult::Yes(value) => return SolveResult::Yes(value),
                SolveResult::Unsure(why, value) => answer = merge_unsure(answer, why, value),
                SolveResult::No => {}
            }
            if self.work_left == 0 {
                return merge_unsure(answer, unsure.unwrap_or(BUDGET_EXCEEDED_REASON), None);
            }
        }
        answer
    }

    fn fails(
        &mut self,
        alternative: &Goal,
        branch: &Branch,
        location: &[Goal],
        unsure: &mut Option<&'static str>,
    ) -> bool {
        let found = self.expand(vec![alternative.clone()], branch.clone(), location);
        if let SolveResult::Unsure(why, _) = found {
            *unsure = Some(why);
        }
        found.is_no()
    }

    /// Returns whether `goal` is a "must not match" constraint that already holds, because its
    /// schema is disjoint from the constraints in `branch`.
    fn is_met(&mut self, goal: &Goal, branch: &Branch) -> bool {
        !goal.positive
            && self.spend((branch.within.len() / PAIRS_PER_STEP) as u64)
            && branch.within.iter().any(|known| {
                self.outlines.overlap(known, &goal.node, &self.targets).and(branch.types).is_empty()
            })
    }

    /// Splits the disjunction `goal` into its alternatives, for a value of one of `types`. Returns
    /// `None` if the step limit is reached.
    fn alternatives(&mut self, goal: &Goal, types: TypeSet) -> Option<Vec<Goal>> {
        let part = |inner: &Node, positive: bool| Goal::new(inner, positive, goal.side);
        let every = |nodes: Vec<Node>| {
            let parts = nodes.into_iter().map(|inner| (String::new(), inner));
            part(&node(Form::All(parts.collect())), true)
        };
        Some(match &goal.node.form {
            Form::All(parts) => parts.iter().map(|(_, inner)| part(inner, false)).collect(),
            Form::Any(nodes) => nodes.iter().map(|inner| part(inner, true)).collect(),
            // Exactly one: each branch, without those that overlap it.
            Form::One(nodes) if goal.positive => {
                let mut conjunctions: Vec<Vec<Node>> =
                    nodes.iter().map(|inner| vec![inner.clone()]).collect();
                for (first, second) in self.overlapping(nodes, types)? {
                    conjunctions[first].push(not(nodes[second].clone()));
                    conjunctions[second].push(not(nodes[first].clone()));
                }
                conjunctions.into_iter().map(every).collect()
            }
            // Not exactly one: none, or some two.
            Form::One(nodes) => {
                let pairs = self.overlapping(nodes, types)?.into_iter();
                let both = pairs.map(|(a, b)| every(vec![nodes[a].clone(), nodes[b].clone()]));
                [part(&node(Form::Any(nodes.clone())), false)].into_iter().chain(both).collect()
            }
            _ => unreachable!("only intersections and unions are choices"),
        })
    }

    /// Returns the index pairs of those `nodes` that may both match a value of one of `types`.
    fn overlapping(&mut self, nodes: &[Node], types: TypeSet) -> Option<Vec<(usize, usize)>> {
        let mut pairs = Vec::new();
        for (first, a) in nodes.iter().enumerate() {
            let before = pairs.len();
            for (second, b) in nodes.iter().enumerate().skip(first + 1) {
                if !self.outlines.overlap(a, b, &self.targets).and(types).is_empty() {
                    pairs.push((first, second));
                }
            }
            let work = (nodes.len() - first) / PAIRS_PER_STEP + pairs.len() - before;
            self.spend(work as u64).then_some(())?;
        }
        Some(pairs)
    }
}
