//! A tableau solver that decides whether any JSON value satisfies a set of goals, where a goal is a
//! [`node`](super::node) that must or must not match. A value that matches the writer schema but
//! not the reader schema is a witness of incompatibility.
//!
//! Goals are expanded into literals, branching on alternatives. `scalar`, `array` and `object` then
//! construct a value of each type that remains possible. Values are finite, so a query that recurs
//! inside itself is assumed unsatisfiable; results that rely on this are provisional until the
//! outer query is unsatisfiable too.
//!
//! Invariant: `No` is a proof, `Yes` carries a value, and anything else is `Unsure` with a reason.
//! Work is bounded.

mod array;
mod choice;
mod object;
mod scalar;

use super::eval::Evaluator;
use super::node::{Form, Node, TypeSet};
use super::overlap::Outlines;
use super::pattern::Pattern;
use crate::limits::COMPARE_WORK_MAX;
use choice::Choice;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum nesting depth of a value that the solver constructs.
const DEPTH_MAX: usize = 40;

/// Whether a JSON value exists that satisfies the solver's goals.
#[derive(Clone, Debug)]
pub(crate) enum SolveResult {
    No,
    Yes(Value),
    /// The solver could not decide. Holds the reason and possibly an unconfirmed candidate value.
    Unsure(&'static str, Option<Value>),
}

impl SolveResult {
    pub(crate) fn is_no(&self) -> bool {
        matches!(self, SolveResult::No)
    }
}

/// Whether a solver constraint comes from the reader schema or the writer schema. The lenient
/// compatibility level treats the two differently.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Side {
    Writer,
    Reader,
}

/// A constraint that the value must match (`positive`) or must not match.
#[derive(Clone)]
pub(crate) struct Goal {
    pub(crate) node: Node,
    pub(crate) positive: bool,
    pub(crate) side: Side,
}

impl Goal {
    pub(crate) fn new(node: &Node, positive: bool, side: Side) -> Goal {
        Goal { node: node.clone(), positive, side }
    }

    fn key(&self) -> Key {
        (self.node.id, self.positive, self.side)
    }
}

type Key = (u128, bool, Side);

pub(crate) struct Solver<'a> {
    targets: Vec<&'a BTreeMap<u128, Node>>,
    lenient: bool,
    work_left: u64,
    cache: BTreeMap<Vec<Key>, SolveResult>,
    /// Stack of the satisfiability queries that the solver is currently working on, outermost
    /// first.
    open: Vec<Vec<Key>>,
    /// Stack index of the outermost unfinished query that the solver assumed to be unsatisfiable,
    /// to cut off recursion, while computing the current result.
    assumed_query: usize,
    /// Cached "unsatisfiable" results that hold only if an unfinished outer query also turns out
    /// unsatisfiable. Maps each query to the stack index of that outer query.
    provisional: BTreeMap<Vec<Key>, usize>,
    /// The queries in `provisional` (results that depend on an unfinished outer query), in
    /// insertion order.
    provisional_order: Vec<Vec<Key>>,
    outlines: Outlines,
    declared: BTreeMap<u128, std::sync::Arc<DeclaredProperties>>,
}

/// The property names and patterns that a schema declares for an object, excluding nested objects.
#[derive(Default)]
struct DeclaredProperties {
    names: BTreeSet<String>,
    patterns: Vec<Pattern>,
}

/// One branch of the solver's search: the single-keyword constraints collected so far, and the
/// disjunctions that are not yet resolved.
#[derive(Clone)]
struct Branch {
    types: TypeSet,
    signs: BTreeMap<u128, (bool, Side)>,
    literals: Vec<Goal>,
    /// The conjunctions (whole schemas or `allOf`) that the value must match in this search branch.
    within: Vec<Node>,
    choices: Vec<Choice>,
}

impl<'a> Solver<'a> {
    pub(crate) fn new(targets: Vec<&'a BTreeMap<u128, Node>>, lenient: bool) -> Solver<'a> {
        Solver {
            targets,
            lenient,
            work_left: COMPARE_WORK_MAX,
            cache: BTreeMap::new(),
            open: Vec::new(),
            assumed_query: usize::MAX,
            provisional: BTreeMap::new(),
            provisional_order: Vec::new(),
            outlines: Outlines::default(),
            declared: BTreeMap::new(),
        }
    }

    /// Searches for a JSON value that satisfies all `goals`.
    pub(crate) fn solve(&mut self, mut goals: Vec<Goal>) -> SolveResult {
        goals.sort_by_key(Goal::key);
        goals.dedup_by_key(|goal| goal.key());
        let mut trivial = false;
        goals.retain(|goal| match (&goal.node.form, goal.positive) {
            (Form::True, true) | (Form::False, false) => false,
            (Form::False, true) | (Form::True, false) => {
                trivial = true;
                true
            }
            _ => true,
        });
        if trivial || contradicts(&goals) {
            return SolveResult::No;
        }
        let key: Vec<Key> = goals.iter().map(Goal::key).collect();
        if let Some(cached) = self.cache.get(&key) {
            return cached.clone();
        }
        let assumed = self.open.iter().position(|open| *open == key);
        if let Some(at) = assumed.or_else(|| self.provisional.get(&key).copied()) {
            self.assumed_query = self.assumed_query.min(at);
            return SolveResult::No;
        }
        if self.open.len() >= DEPTH_MAX {
            return SolveResult::Unsure("the schemas nest too deeply to compare", None);
        }
        let own = self.open.len();
        let provisional_from = self.provisional_order.len();
        self.open.push(key);
        let outer = std::mem::replace(&mut self.assumed_query, usize::MAX);
        let branch = Branch {
            types: TypeSet::ALL,
            signs: BTreeMap::new(),
            literals: Vec::new(),
            within: Vec::new(),
            choices: Vec::new(),
        };
        let found = self.expand(goals.clone(), branch, &goals);
        let key = self.open.pop().expect("pushed above");
        let leaned_on = std::mem::replace(&mut self.assumed_query, outer);
        if leaned_on < own {
            self.assumed_query = self.assumed_query.min(leaned_on);
        }
        if found.is_no() && leaned_on < own {
            self.provisional_order.push(key);
            for key in &self.provisional_order[provisional_from..] {
                self.provisional.insert(key.clone(), leaned_on);
            }
            return found;
        }
        for inner in self.provisional_order.split_off(provisional_from) {
            self.provisional.remove(&inner);
            if found.is_no() {
                self.cache.insert(inner, SolveResult::No);
            }
        }
        self.cache.insert(key, found.clone());
        found
    }

    /// Resets the solver's work budget for the next query.
    pub(crate) fn set_budget(&mut self, work: u64) {
        self.work_left = work;
    }

    /// Returns the solver's remaining work budget.
    pub(crate) fn budget_left(&self) -> u64 {
        self.work_left
    }

    fn spend(&mut self, work: u64) -> bool {
        match self.work_left.checked_sub(work) {
            Some(left) => {
                self.work_left = left;
                true
            }
            None => {
                self.work_left = 0;
                false
            }
        }
    }

    /// Breaks the `pending` constraints down into single keywords and disjunctions and adds them to
    /// the search `branch`. Then resolves the disjunctions and searches for a satisfying value.
    fn expand(
        &mut self,
        mut pending: Vec<Goal>,
        mut branch: Branch,
        location: &[Goal],
    ) -> SolveResult {
        while let Some(goal) = pending.pop() {
            if !self.spend(1) {
                return BUDGET_EXCEEDED;
            }
            if !branch.enter(&goal) {
                return SolveResult::No;
            }
            self.decompose(goal, &mut pending, &mut branch);
            if branch.types.is_empty() {
                return SolveResult::No;
            }
        }
        self.choose(branch, location)
    }

    fn decompose(&self, goal: Goal, pending: &mut Vec<Goal>, branch: &mut Branch) {
        let Goal { node, positive, side } = goal;
        let part = |inner: &Node, positive: bool| Goal::new(inner, positive, side);
        match (&node.form, positive) {
            (Form::True, true) | (Form::False, false) => {}
            (Form::True, false) | (Form::False, true) => branch.types = TypeSet(0),
            (Form::All(parts), true) => {
                pending.extend(parts.iter().map(|(_, inner)| part(inner, true)));
                branch.within.push(node.clone());
            }
            (Form::All(_), false) | (Form::Any(_), true) | (Form::One(_), _) => {
                branch.choices.push(Choice::new(Goal { node, positive, side }));
            }
            (Form::Any(nodes), false) => {
                pending.extend(nodes.iter().map(|inner| part(inner, false)))
            }
            (Form::Unevaluated { model, .. }, _) => pending.push(part(model, positive)),
            (Form::Not(inner), _) => pending.push(part(inner, !positive)),
            (Form::Ref(key), _) => match self.targets.iter().find_map(|table| table.get(key)) {
                Some(target) => pending.push(part(target, positive)),
                None => branch.literals.push(Goal { node, positive, side }),
            },
            (Form::Types(types), _) => {
                branch.types = branch.types.and(if positive { *types } else { types.not() });
            }
            (form, _) => {
                if !positive {
                    branch.types = branch.types.and(form.constrained_types());
                }
                branch.literals.push(Goal { node, positive, side });
            }
        }
    }

    /// Searches for a value that satisfies a search branch in which only single-keyword constraints
    /// remain.
    fn solve_literals(&mut self, branch: &Branch, location: &[Goal]) -> SolveResult {
        let opaque = branch
            .literals
            .iter()
            .any(|goal| matches!(goal.node.form, Form::Opaque { .. } | Form::Ref(_)));
        let listed = branch.literals.iter().find_map(|goal| match &goal.node.form {
            Form::Values(values) if goal.positive => Some(values.clone()),
            _ => None,
        });
        let answer = match listed {
            Some(values) => self.among(&values, branch),
            None => self.of_some_type(branch, location),
        };
        match answer {
            SolveResult::Yes(value) if opaque => SolveResult::Unsure(OPAQUE_REASON, Some(value)),
            answer => answer,
        }
    }

    /// Returns the first of the `enum` or `const` values that satisfies all constraints of the
    /// search branch.
    fn among(&mut self, values: &[Value], branch: &Branch) -> SolveResult {
        let mut answer = SolveResult::No;
        for value in values {
            if TypeSet::of(value).and(branch.types).is_empty() {
                continue;
            }
            match self.meets(value, &branch.literals) {
                Some(true) => return SolveResult::Yes(value.clone()),
                Some(false) => {}
                None => answer = merge_unsure(answer, OPAQUE_REASON, Some(value.clone())),
            }
        }
        answer
    }

    fn of_some_type(&mut self, branch: &Branch, location: &[Goal]) -> SolveResult {
        let mut answer = SolveResult::No;
        for one in TypeSet::EACH {
            if branch.types.and(one).is_empty() {
                continue;
            }
            let literals: Vec<Goal> = branch
                .literals
                .iter()
                .filter(|goal| !goal.node.form.constrained_types().and(one).is_empty())
                .cloned()
                .collect();
            let found = match one {
                TypeSet::OBJECT => self.object(&literals, location),
                TypeSet::ARRAY => self.array(&literals),
                TypeSet::STRING => self.string(&literals),
                TypeSet::INTEGER => self.integer(&literals),
                TypeSet::FRACTION => self.fraction(&literals),
                TypeSet::BOOLEAN => {
                    self.first_of(&[Value::Bool(true), Value::Bool(false)], &literals)
                }
                _ => self.first_of(&[Value::Null], &literals),
            };
            match found {
                SolveResult::Yes(value) => return SolveResult::Yes(value),
                SolveResult::Unsure(why, value) => answer = merge_unsure(answer, why, value),
                SolveResult::No => {}
            }
        }
        answer
    }

    /// Returns the first candidate value that satisfies the constraints in `literals`. `candidates`
    /// must list every possible value, because no match counts as unsatisfiable.
    fn first_of(&mut self, candidates: &[Value], literals: &[Goal]) -> SolveResult {
        let mut answer = SolveResult::No;
        for value in candidates {
            match self.meets(value, literals) {
                Some(true) => return SolveResult::Yes(value.clone()),
                Some(false) => {}
                None => answer = merge_unsure(answer, OPAQUE_REASON, Some(value.clone())),
            }
        }
        answer
    }

    /// Returns whether `value` satisfies the constraints in `literals`, ignoring keywords that the
    /// solver does not model. Returns `None` if that cannot be determined.
    fn meets(&mut self, value: &Value, literals: &[Goal]) -> Option<bool> {
        let mut eval = Evaluator { targets: &self.targets, work_left: self.work_left.min(20_000) };
        let before = eval.work_left;
        let mut all = Some(true);
        for goal in literals {
            if matches!(goal.node.form, Form::Opaque { .. }) {
                continue;
            }
            match eval.holds(&goal.node, value) {
                Some(holds) if holds == goal.positive => {}
                Some(_) => {
                    all = Some(false);
                    break;
                }
                None => all = None,
            }
        }
        let spent = before - eval.work_left;
        self.spend(spent);
        all
    }

    fn declared(&mut self, goals: &[Goal], side: Side) -> Vec<std::sync::Arc<DeclaredProperties>> {
        goals
            .iter()
            .filter(|goal| goal.side == side)
            .map(|goal| {
                if let Some(cached) = self.declared.get(&goal.node.id) {
                    return cached.clone();
                }
                let mut declared = DeclaredProperties::default();
                declare(&goal.node, &self.targets, &mut BTreeSet::new(), &mut declared);
                let declared = std::sync::Arc::new(declared);
                self.declared.insert(goal.node.id, declared.clone());
                declared
            })
            .collect()
    }
}

impl DeclaredProperties {
    fn has(&self, name: &str) -> bool {
        self.names.contains(name) || self.patterns.iter().any(|pattern| pattern.matches_name(name))
    }
}

fn declare(
    node: &Node,
    targets: &[&BTreeMap<u128, Node>],
    seen: &mut BTreeSet<u128>,
    declared: &mut DeclaredProperties,
) {
    if !seen.insert(node.id) {
        return;
    }
    match &node.form {
        Form::All(parts) => {
            parts.iter().for_each(|(_, inner)| declare(inner, targets, seen, declared))
        }
        Form::Any(nodes) | Form::One(nodes) => {
            nodes.iter().for_each(|inner| declare(inner, targets, seen, declared));
        }
        Form::Not(inner) | Form::Unevaluated { model: inner, .. } => {
            declare(inner, targets, seen, declared);
        }
        Form::Ref(key) => {
            if let Some(target) = targets.iter().find_map(|table| table.get(key)) {
                declare(target, targets, seen, declared);
            }
        }
        Form::Required(name) => {
            declared.names.insert(name.clone());
        }
        Form::Props(props) => {
            declared.names.extend(props.named.iter().map(|(name, _)| name.clone()));
            declared.patterns.extend(props.patterns.iter().map(|(pattern, _)| pattern.clone()));
        }
        _ => {}
    }
}

const BUDGET_EXCEEDED_REASON: &str = "the comparison takes more work than the limit allows";
const BUDGET_EXCEEDED: SolveResult = SolveResult::Unsure(BUDGET_EXCEEDED_REASON, None);
const OPAQUE_REASON: &str = "the schemas use a keyword whose meaning depends on other keywords";

/// Combines the solver's result so far (`answer`) with a new undecided result. Keeps the earlier
/// result only if it is undecided and has a candidate value.
fn merge_unsure(answer: SolveResult, why: &'static str, value: Option<Value>) -> SolveResult {
    match answer {
        SolveResult::Unsure(first, Some(known)) => SolveResult::Unsure(first, Some(known)),
        _ => SolveResult::Unsure(why, value),
    }
}

/// Returns whether the sorted `goals` require the same node both to match and not to match.
fn contradicts(goals: &[Goal]) -> bool {
    goals
        .windows(2)
        .any(|pair| pair[0].node.id == pair[1].node.id && pair[0].positive != pair[1].positive)
}

impl Branch {
    /// Records `goal` in the branch. Returns false if the branch already holds its negation.
    fn enter(&mut self, goal: &Goal) -> bool {
        match self.signs.insert(goal.node.id, (goal.positive, goal.side)) {
            Some((positive, _)) => positive == goal.positive,
            None => true,
        }
    }

    /// Returns false if a cheap check shows that `goal` contradicts the branch.
    fn allows(&self, goal: &Goal) -> bool {
        if self.signs.get(&goal.node.id).is_some_and(|(positive, _)| *positive != goal.positive) {
            return false;
        }
        match (&goal.node.form, goal.positive) {
            (Form::Types(types), true) => !self.types.and(*types).is_empty(),
            (Form::Types(types), false) => !self.types.and(types.not()).is_empty(),
            (Form::True, positive) => positive,
            (Form::False, positive) => !positive,
            (form, false) => !self.types.and(form.constrained_types()).is_empty(),
            _ => true,
        }
    }
}
