//! Constructs a JSON array that satisfies constraints on items, length, `contains` and uniqueness.

use super::{BUDGET_EXCEEDED, Goal, Side, SolveResult, Solver, merge_unsure};
use crate::json::node::{Form, Node, node};
use serde_json::Value;

/// Maximum length of an array built as a counterexample.
const LEN_MAX: u64 = 130;
/// Maximum number of constraints on one array that each require at least one matching item, such as
/// `contains`. With more, the result is undecided.
const NEEDS_MAX: usize = 6;

#[derive(Default)]
struct ArrayConstraints<'n> {
    len_min: u64,
    len_max: Option<u64>,
    /// The `items` constraints that the array must satisfy, as (prefix schemas, schema of the rest,
    /// side).
    item_schemas: Vec<(&'n [Node], &'n Node, Side)>,
    /// Goals that every array item must satisfy.
    everywhere: Vec<Goal>,
    /// Requirements that must each be satisfied by at least one array item.
    needs: Vec<ItemRequirement<'n>>,
    unique: bool,
    /// Whether the array must contain two equal items.
    repeats: bool,
    /// Whether some `contains` count can be checked only on the finished array, so that a failed
    /// search proves nothing.
    needs_final_check: bool,
}

#[derive(Clone)]
enum ItemRequirement<'n> {
    /// Some item must violate this `items` constraint, either within its prefix or after it.
    Breaks(&'n [Node], &'n Node, Side),
    /// Some item must satisfy this goal.
    Has(Goal),
}

impl Solver<'_> {
    pub(super) fn array(&mut self, literals: &[Goal]) -> SolveResult {
        let mut shape = ArrayConstraints::default();
        for goal in literals {
            if !shape.add(goal) {
                return SolveResult::No;
            }
        }
        if shape.len_max.is_some_and(|max| shape.len_min > max) {
            return SolveResult::No;
        }
        if shape.needs.len() > NEEDS_MAX || shape.len_min > LEN_MAX {
            return SolveResult::Unsure("the arrays are too large to compare", None);
        }
        let mut position_goals: Vec<Vec<Goal>> = Vec::new();
        let found = self.place_item(&shape, 0, &mut position_goals, literals);
        match found {
            SolveResult::No if shape.needs_final_check => {
                SolveResult::Unsure("counts of array items could not be compared", None)
            }
            found => found,
        }
    }

    /// Assigns the item requirements from index `at` on to array positions by backtracking search,
    /// then constructs the array.
    fn place_item(
        &mut self,
        shape: &ArrayConstraints<'_>,
        at: usize,
        position_goals: &mut Vec<Vec<Goal>>,
        literals: &[Goal],
    ) -> SolveResult {
        if !self.spend(1) {
            return BUDGET_EXCEEDED;
        }
        let Some(need) = shape.needs.get(at) else {
            return if shape.repeats {
                self.with_repeat(shape, position_goals, literals)
            } else {
                self.fill_items(shape, position_goals, None, literals)
            };
        };
        let prefix_len =
            shape.item_schemas.iter().map(|(prefix, ..)| prefix.len()).max().unwrap_or(0);
        let own_len = match need {
            ItemRequirement::Breaks(prefix, ..) => prefix.len(),
            ItemRequirement::Has(_) => 0,
        };
        let mut answer = SolveResult::No;
        for position in 0..prefix_len.max(own_len) + shape.needs.len() {
            if shape.len_max.is_some_and(|max| position as u64 >= max) {
                break;
            }
            let goal = match need {
                ItemRequirement::Breaks(prefix, rest, side) => {
                    Goal::new(prefix.get(position).unwrap_or(rest), false, *side)
                }
                ItemRequirement::Has(goal) => goal.clone(),
            };
            let before = position_goals.clone();
            if position_goals.len() <= position {
                position_goals.resize(position + 1, Vec::new());
            }
            position_goals[position].push(goal);
            // Solve this item alone first: most positions fail regardless of the other items.
            let alone = self.solve(self.goals_at(shape, position, &position_goals[position]));
            let found = if alone.is_no() {
                SolveResult::No
            } else {
                self.place_item(shape, at + 1, position_goals, literals)
            };
            *position_goals = before;
            match found {
                SolveResult::Yes(value) => return SolveResult::Yes(value),
                SolveResult::Unsure(why, value) => answer = merge_unsure(answer, why, value),
                SolveResult::No => {}
            }
        }
        answer
    }

    /// Builds an array that violates `uniqueItems`, by searching for two positions whose
    /// constraints one value can satisfy.
    fn with_repeat(
        &mut self,
        shape: &ArrayConstraints<'_>,
        position_goals: &[Vec<Goal>],
        literals: &[Goal],
    ) -> SolveResult {
        let prefix_len =
            shape.item_schemas.iter().map(|(prefix, ..)| prefix.len()).max().unwrap_or(0);
        let span = prefix_len.max(position_goals.len()) + 2;
        let mut answer = SolveResult::No;
        for first in 0..span {
            for second in first + 1..span {
                if shape.len_max.is_some_and(|max| second as u64 >= max) {
                    continue;
                }
                if !self.spend(1) {
                    return BUDGET_EXCEEDED;
                }
                let mut placed = position_goals.to_vec();
                placed.resize(placed.len().max(second + 1), Vec::new());
                let mut both = self.goals_at(shape, first, &placed[first]);
                both.extend(self.goals_at(shape, second, &placed[second]));
                placed[first] = both;
                match self.fill_items(shape, &placed, Some((first, second)), literals) {
                    SolveResult::Yes(value) => return SolveResult::Yes(value),
                    SolveResult::Unsure(why, value) => answer = merge_unsure(answer, why, value),
                    SolveResult::No => {}
                }
            }
        }
        if shape.unique { SolveResult::No } else { answer }
    }

    /// Builds the shortest array that satisfies the goals assigned to its positions.
    fn fill_items(
        &mut self,
        shape: &ArrayConstraints<'_>,
        position_goals: &[Vec<Goal>],
        same: Option<(usize, usize)>,
        literals: &[Goal],
    ) -> SolveResult {
        let len = (position_goals.len() as u64).max(shape.len_min);
        if shape.len_max.is_some_and(|max| len > max) {
            return SolveResult::No;
        }
        let len = usize::try_from(len).expect("checked against LEN_MAX");
        let mut items: Vec<Value> = Vec::with_capacity(len);
        let mut unsure = None;
        let mut excluded_some = false;
        for position in 0..len {
            if let Some((first, _)) = same.filter(|(_, second)| *second == position) {
                items.push(items[first].clone());
                continue;
            }
            let empty = Vec::new();
            let mut goals =
                self.goals_at(shape, position, position_goals.get(position).unwrap_or(&empty));
            if shape.unique && !items.is_empty() {
                excluded_some = true;
                let taken = node(Form::Values(items.clone()));
                goals.push(Goal { node: taken, positive: false, side: Side::Writer });
            }
            match self.solve(goals) {
                SolveResult::Yes(value) => items.push(value),
                SolveResult::Unsure(why, value) => {
                    unsure = Some(why);
                    items.push(value.unwrap_or(Value::Null));
                }
                // Different earlier items might have left a value for this position.
                SolveResult::No if excluded_some && !shape.is_uniform(position_goals) => {
                    return SolveResult::Unsure("unique items could not be compared", None);
                }
                SolveResult::No => return SolveResult::No,
            }
        }
        let value = Value::Array(items);
        match (unsure, self.meets(&value, literals)) {
            (None, Some(true)) => SolveResult::Yes(value),
            (Some(why), _) => SolveResult::Unsure(why, Some(value)),
            _ => SolveResult::Unsure("arrays could not be compared", Some(value)),
        }
    }

    fn goals_at(
        &self,
        shape: &ArrayConstraints<'_>,
        position: usize,
        placed: &[Goal],
    ) -> Vec<Goal> {
        let mut goals = placed.to_vec();
        goals.extend(shape.everywhere.iter().cloned());
        for (prefix, rest, side) in &shape.item_schemas {
            goals.push(Goal::new(prefix.get(position).unwrap_or(rest), true, *side));
        }
        goals
    }
}

impl<'n> ArrayConstraints<'n> {
    /// Adds `goal` to the array constraints. Returns false if no array can satisfy it.
    fn add(&mut self, goal: &'n Goal) -> bool {
        let lower =
            |max: &mut Option<u64>, len: u64| *max = Some(max.map_or(len, |known| known.min(len)));
        match (&goal.node.form, goal.positive) {
            (Form::MinItems(len), true) => self.len_min = self.len_min.max(*len),
            (Form::MinItems(len), false) => match len.checked_sub(1) {
                Some(len) => lower(&mut self.len_max, len),
                None => return false,
            },
            (Form::MaxItems(len), true) => lower(&mut self.len_max, *len),
            (Form::MaxItems(len), false) => self.len_min = self.len_min.max(len.saturating_add(1)),
            (Form::Unique, true) => self.unique = true,
            (Form::Unique, false) => self.repeats = true,
            (Form::Items { prefix, rest }, true) => {
                self.item_schemas.push((prefix, rest, goal.side))
            }
            (Form::Items { prefix, rest }, false) => {
                self.needs.push(ItemRequirement::Breaks(prefix, rest, goal.side));
            }
            (Form::Contains { of, min, max }, true) => {
                for _ in 0..(*min).min(NEEDS_MAX as u64 + 1) {
                    self.needs.push(ItemRequirement::Has(Goal::new(of, true, goal.side)));
                }
                // Requirements may share a position and filler items may match, so check the
                // finished array.
                self.needs_final_check |= *min > 1 || max.is_some();
            }
            (Form::Contains { of, min: 1, max: None }, false) => {
                self.everywhere.push(Goal::new(of, false, goal.side));
            }
            (Form::Contains { of, min, max }, false) => {
                self.needs_final_check = true;
                if let Some(max) = max {
                    for _ in 0..=(*max).min(NEEDS_MAX as u64 + 1) {
                        self.needs.push(ItemRequirement::Has(Goal::new(of, true, goal.side)));
                    }
                } else if *min > 0 {
                    self.everywhere.push(Goal::new(of, false, goal.side));
                }
            }
            _ => {}
        }
        true
    }

    /// Returns whether all array positions have the same constraints, so that item order does not
    /// matter.
    fn is_uniform(&self, position_goals: &[Vec<Goal>]) -> bool {
        position_goals.iter().all(Vec::is_empty)
            && self.item_schemas.iter().all(|(prefix, ..)| prefix.is_empty())
    }
}
