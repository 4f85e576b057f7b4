//! Constructs a JSON object that satisfies constraints on properties, names and size.
//!
//! Property names that the schemas list are tried one by one. All other names are grouped into
//! classes by the patterns they match, and a concrete name is generated only for a class that can
//! have a value.

use super::{BUDGET_EXCEEDED, DeclaredProperties, Goal, Side, SolveResult, Solver, merge_unsure};
use crate::json::node::{Form, Node, PropertySchemas, TypeSet, node};
use crate::json::pattern::{COMPARE_MATCH_STEPS_MAX, Pattern};
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of constraints on one object that each require at least one property to violate a
/// schema. With more, the result is undecided.
const NEEDS_MAX: usize = 5;
/// Maximum number of property name patterns on one object; the search tries every combination of
/// them.
const PATTERNS_MAX: usize = 6;
/// Number of cheap property comparisons or regex steps charged as one solver step.
const COMPARISONS_PER_STEP: u64 = 32;
/// Largest `minProperties` for which the solver builds an object.
const FILL_MAX: u64 = 100;

struct ObjectConstraints<'n> {
    property_schemas: Vec<(&'n PropertySchemas, Side)>,
    name_goals: Vec<Goal>,
    required: BTreeSet<&'n str>,
    forbidden: BTreeSet<&'n str>,
    min: u64,
    max: Option<u64>,
    needs: Vec<PropertyRequirement<'n>>,
    /// Every property name that the constraints mention explicitly.
    listed_names: BTreeSet<&'n str>,
    patterns: Vec<&'n Pattern>,
    writer_declares: Vec<Arc<DeclaredProperties>>,
    reader_declares: Vec<Arc<DeclaredProperties>>,
}

#[derive(Clone, Copy)]
enum PropertyRequirement<'n> {
    /// Some property must violate these property schemas.
    Breaks(&'n PropertySchemas, Side),
    /// Some property name must violate this `propertyNames` schema.
    BadName(&'n Node, Side),
}

/// The properties that the solver has chosen to include in an object so far. Maps each name to the
/// constraints on its value beyond those of the object's property schemas.
type ChosenProperties = BTreeMap<String, Vec<Goal>>;

/// A concrete property name, or a class of names that no schema lists, identified by which
/// `patternProperties` regexes they match.
enum PropertyKey<'s> {
    Named(&'s str),
    Class(&'s [bool]),
}

impl Solver<'_> {
    pub(super) fn object(&mut self, literals: &[Goal], location: &[Goal]) -> SolveResult {
        let Some(mut shape) = ObjectConstraints::gather(literals) else { return SolveResult::No };
        if !self.can_match_names(&shape) {
            return SolveResult::Unsure(
                "a property name takes too long to match against a pattern",
                None,
            );
        }
        if self.lenient {
            shape.writer_declares = self.declared(location, Side::Writer);
            shape.reader_declares = self.declared(location, Side::Reader);
        }
        if shape.required.iter().any(|name| shape.forbidden.contains(name) || shape.is_unused(name))
        {
            return SolveResult::No;
        }
        if shape.max.is_some_and(|max| shape.min.max(shape.required.len() as u64) > max) {
            return SolveResult::No;
        }
        if shape.needs.len() > NEEDS_MAX {
            return SolveResult::Unsure("the objects are too complex to compare", None);
        }
        let mut placed = ChosenProperties::new();
        self.place_property(&shape, 0, &mut placed, literals)
    }

    /// Returns whether every backtracking pattern can be matched against every listed property name
    /// within the step limit.
    fn can_match_names(&mut self, shape: &ObjectConstraints<'_>) -> bool {
        shape.patterns.iter().filter(|pattern| pattern.backtracks()).all(|pattern| {
            shape.listed_names.iter().all(|name| {
                let mut left = COMPARE_MATCH_STEPS_MAX;
                let found = pattern.is_match(name, &mut left);
                self.spend((COMPARE_MATCH_STEPS_MAX - left) / COMPARISONS_PER_STEP)
                    && found.is_some()
            })
        })
    }

    /// Assigns the property requirements from index `at` on to property names by backtracking
    /// search, then constructs the object.
    fn place_property(
        &mut self,
        shape: &ObjectConstraints<'_>,
        at: usize,
        placed: &mut ChosenProperties,
        literals: &[Goal],
    ) -> SolveResult {
        let Some(need) = shape.needs.get(at) else {
            return self.fill_properties(shape, placed, literals);
        };
        let mut answer = SolveResult::No;
        // Most properties are identical in both versions and are skipped cheaply.
        if let PropertyRequirement::Breaks(props, _) = need
            && !self.spend(props.named.len() as u64 / COMPARISONS_PER_STEP)
        {
            return BUDGET_EXCEEDED;
        }
        let mut names: BTreeSet<String> = match need {
            // Without patterns or `additionalProperties`, only a listed name can violate the
            // schema.
            PropertyRequirement::Breaks(props, _)
                if props.patterns.is_empty() && matches!(props.rest.form, Form::True) =>
            {
                let named = props.named.iter().map(|(name, _)| name);
                named.filter(|name| !shape.implies_property(props, name)).cloned().collect()
            }
            _ => shape
                .listed_names
                .iter()
                .map(|name| (*name).to_owned())
                .chain(placed.keys().cloned())
                .collect(),
        };
        names.retain(|name| !shape.forbidden.contains(name.as_str()) && !shape.is_unused(name));
        for name in names {
            if !self.spend(1) {
                return BUDGET_EXCEEDED;
            }
            let found = match self.need_at(shape, need, &name) {
                Some(alternatives) => {
                    self.try_name(shape, at, placed, &name, alternatives, literals)
                }
                None => continue,
            };
            match found {
                SolveResult::Yes(value) => return SolveResult::Yes(value),
                SolveResult::Unsure(why, value) => answer = merge_unsure(answer, why, value),
                SolveResult::No => {}
            }
        }
        if let PropertyRequirement::Breaks(props, _) = need
            && props.patterns.is_empty()
            && matches!(props.rest.form, Form::True)
        {
            return answer;
        }
        match self.try_unlisted_names(shape, need, at, placed, literals) {
            SolveResult::Yes(value) => SolveResult::Yes(value),
            SolveResult::Unsure(why, value) => merge_unsure(answer, why, value),
            SolveResult::No => answer,
        }
    }

    /// Returns the alternative constraints under which the value of property `name` would satisfy a
    /// requirement on the object, or `None` if this property cannot satisfy it.
    fn need_at(
        &mut self,
        shape: &ObjectConstraints<'_>,
        need: &PropertyRequirement<'_>,
        name: &str,
    ) -> Option<Vec<Goal>> {
        match need {
            PropertyRequirement::Breaks(props, side) => Some(
                props.of_name(name).iter().map(|inner| Goal::new(inner, false, *side)).collect(),
            ),
            PropertyRequirement::BadName(inner, side) => {
                let value = Value::String(name.to_owned());
                let bad = self.meets(&value, &[Goal::new(inner, false, *side)]) != Some(false);
                let _ = shape;
                bad.then(|| vec![Goal { node: node(Form::True), positive: true, side: *side }])
            }
        }
    }

    fn try_name(
        &mut self,
        shape: &ObjectConstraints<'_>,
        at: usize,
        placed: &mut ChosenProperties,
        name: &str,
        alternatives: Vec<Goal>,
        literals: &[Goal],
    ) -> SolveResult {
        let mut answer = SolveResult::No;
        for goal in alternatives {
            let before = placed.get(name).cloned();
            let goals = placed.entry(name.to_owned()).or_default();
            goals.push(goal);
            let mut wanted = goals.clone();
            wanted.extend(shape.goals_of(&PropertyKey::Named(name)));
            // Solve this property alone first: most fail regardless of the other properties.
            let alone = self.solve(wanted);
            let found = if alone.is_no() {
                SolveResult::No
            } else {
                self.place_property(shape, at + 1, placed, literals)
            };
            match before {
                Some(before) => placed.insert(name.to_owned(), before),
                None => placed.remove(name),
            };
            match found {
                SolveResult::Yes(value) => return SolveResult::Yes(value),
                SolveResult::Unsure(why, value) => answer = merge_unsure(answer, why, value),
                SolveResult::No => {}
            }
        }
        answer
    }

    /// Tries to meet the requirement with a property name that no schema lists.
    fn try_unlisted_names(
        &mut self,
        shape: &ObjectConstraints<'_>,
        need: &PropertyRequirement<'_>,
        at: usize,
        placed: &mut ChosenProperties,
        literals: &[Goal],
    ) -> SolveResult {
        if matches!(need, PropertyRequirement::Breaks(props, _) if shape.implies_unlisted(props)) {
            return SolveResult::No;
        }
        if shape.patterns.len() > PATTERNS_MAX {
            return SolveResult::Unsure("too many patterns of property names to compare", None);
        }
        let mut answer = SolveResult::No;
        for bits in 0..1_usize << shape.patterns.len() {
            if !self.spend(1) {
                return BUDGET_EXCEEDED;
            }
            let class: Vec<bool> =
                (0..shape.patterns.len()).map(|at| bits >> at & 1 == 1).collect();
            if shape.is_class_unused(&class) {
                continue;
            }
            let alternatives: Vec<Goal> = match need {
                PropertyRequirement::Breaks(props, side) => shape
                    .of_class(props, &class)
                    .into_iter()
                    .map(|inner| Goal::new(inner, false, *side))
                    .collect(),
                PropertyRequirement::BadName(_, side) => {
                    vec![Goal { node: node(Form::True), positive: true, side: *side }]
                }
            };
            // Does any alternative have a value in this class at all?
            let mut alive = Vec::new();
            for goal in alternatives {
                let mut wanted = shape.goals_of(&PropertyKey::Class(&class));
                wanted.push(goal.clone());
                if !self.solve(wanted).is_no() {
                    alive.push(goal);
                }
            }
            if alive.is_empty() {
                continue;
            }
            let bad_name = match need {
                PropertyRequirement::BadName(inner, side) => Some(Goal::new(inner, false, *side)),
                PropertyRequirement::Breaks(..) => None,
            };
            let found = match self.fresh_name(shape, &class, bad_name, placed) {
                SolveResult::Yes(Value::String(name)) => {
                    self.try_name(shape, at, placed, &name, alive, literals)
                }
                SolveResult::No => SolveResult::No,
                SolveResult::Unsure(why, _) => SolveResult::Unsure(why, None),
                SolveResult::Yes(_) => {
                    SolveResult::Unsure("a property name could not be found", None)
                }
            };
            match found {
                SolveResult::Yes(value) => return SolveResult::Yes(value),
                SolveResult::Unsure(why, value) => answer = merge_unsure(answer, why, value),
                SolveResult::No => {}
            }
        }
        answer
    }

    /// Generates a new property name that matches exactly the regexes selected by `class`, and that
    /// is neither listed in a schema nor already used.
    fn fresh_name(
        &mut self,
        shape: &ObjectConstraints<'_>,
        class: &[bool],
        extra: Option<Goal>,
        placed: &ChosenProperties,
    ) -> SolveResult {
        let mut goals: Vec<Goal> = shape.name_goals.clone();
        goals.extend(extra);
        let mut add = |form: Form, positive: bool| {
            goals.push(Goal { node: node(form), positive, side: Side::Writer });
        };
        add(Form::Types(TypeSet::STRING), true);
        for (pattern, matches) in shape.patterns.iter().zip(class) {
            add(Form::Pattern((*pattern).clone()), *matches);
        }
        let taken: BTreeSet<&str> =
            shape.listed_names.iter().copied().chain(placed.keys().map(String::as_str)).collect();
        let mut taken: Vec<Value> = taken.into_iter().map(Value::from).collect();
        // "z" reads better in a witness than "a".
        if class.iter().all(|matches| !matches) && goals.len() == shape.patterns.len() + 1 {
            for name in ["z", "y", "x", "w", "v", "u"] {
                let value = Value::from(name);
                if !taken.contains(&value) && self.meets(&value, &goals) == Some(true) {
                    return SolveResult::Yes(value);
                }
            }
        }
        let last = Form::Values(std::mem::take(&mut taken));
        goals.push(Goal { node: node(last), positive: false, side: Side::Writer });
        self.solve(goals)
    }

    /// Builds an object with values for all chosen and required properties, adding more to reach
    /// `minProperties`.
    fn fill_properties(
        &mut self,
        shape: &ObjectConstraints<'_>,
        placed: &ChosenProperties,
        literals: &[Goal],
    ) -> SolveResult {
        let mut wanted = placed.clone();
        for name in &shape.required {
            wanted.entry((*name).to_owned()).or_default();
        }
        if shape.max.is_some_and(|max| wanted.len() as u64 > max) {
            return SolveResult::No;
        }
        let mut unsure = None;
        let mut entries = Map::new();
        for (name, mut goals) in wanted {
            match self.name_allowed(shape, &name) {
                Some(true) => {}
                Some(false) => return SolveResult::No,
                None => unsure = Some("a property name could not be checked"),
            }
            goals.extend(shape.goals_of(&PropertyKey::Named(&name)));
            match self.solve(goals) {
                SolveResult::No => return SolveResult::No,
                SolveResult::Yes(value) => {
                    entries.insert(name, value);
                }
                SolveResult::Unsure(why, value) => {
                    unsure = Some(why);
                    entries.insert(name, value.unwrap_or(Value::Null));
                }
            }
        }
        if (entries.len() as u64) < shape.min {
            match self.add_more(shape, &mut entries) {
                SolveResult::Yes(_) => {}
                other => return other,
            }
        }
        let value = Value::Object(entries);
        match (unsure, self.meets(&value, literals)) {
            (None, Some(true)) => SolveResult::Yes(value),
            (Some(why), _) => SolveResult::Unsure(why, Some(value)),
            (None, _) => self.retry_with_extra_property(shape, value, literals),
        }
    }

    /// Tries again with one more property when the object that the solver built equals a value that
    /// it must avoid (from a negated `enum` or `const`).
    fn retry_with_extra_property(
        &mut self,
        shape: &ObjectConstraints<'_>,
        value: Value,
        literals: &[Goal],
    ) -> SolveResult {
        let Value::Object(mut entries) = value else { return SolveResult::No };
        let more = ObjectConstraints {
            min: entries.len() as u64 + 1,
            ..shape.clone_for(entries.len() as u64 + 1)
        };
        if let SolveResult::Yes(_) = self.add_more(&more, &mut entries) {
            let value = Value::Object(entries);
            if self.meets(&value, literals) == Some(true) {
                return SolveResult::Yes(value);
            }
        }
        SolveResult::Unsure("a schema excludes specific object values", None)
    }

    fn add_more(
        &mut self,
        shape: &ObjectConstraints<'_>,
        entries: &mut Map<String, Value>,
    ) -> SolveResult {
        if shape.min > FILL_MAX {
            return SolveResult::Unsure(
                "the example document would have too many properties",
                None,
            );
        }
        if shape.max.is_some_and(|max| shape.min > max) {
            return SolveResult::No;
        }
        let mut unsure = false;
        for name in shape.listed_names.clone() {
            if entries.len() as u64 >= shape.min {
                return SolveResult::Yes(Value::Null);
            }
            if entries.contains_key(name) || shape.forbidden.contains(name) || shape.is_unused(name)
            {
                continue;
            }
            if self.name_allowed(shape, name) != Some(true) {
                continue;
            }
            match self.solve(shape.goals_of(&PropertyKey::Named(name))) {
                SolveResult::Yes(value) => {
                    entries.insert(name.to_owned(), value);
                }
                SolveResult::Unsure(..) => unsure = true,
                SolveResult::No => {}
            }
        }
        for bits in 0..1_usize << shape.patterns.len().min(PATTERNS_MAX) {
            let class: Vec<bool> =
                (0..shape.patterns.len()).map(|at| bits >> at & 1 == 1).collect();
            let value = match self.solve(shape.goals_of(&PropertyKey::Class(&class))) {
                SolveResult::Yes(value) => value,
                SolveResult::No => continue,
                SolveResult::Unsure(..) => {
                    unsure = true;
                    continue;
                }
            };
            while (entries.len() as u64) < shape.min {
                let taken: ChosenProperties =
                    entries.keys().map(|name| (name.clone(), Vec::new())).collect();
                match self.fresh_name(shape, &class, None, &taken) {
                    SolveResult::Yes(Value::String(name)) => {
                        entries.insert(name, value.clone());
                    }
                    SolveResult::No => break,
                    _ => {
                        unsure = true;
                        break;
                    }
                }
            }
        }
        match (entries.len() as u64 >= shape.min, unsure || shape.patterns.len() > PATTERNS_MAX) {
            (true, _) => SolveResult::Yes(Value::Null),
            (false, true) => {
                SolveResult::Unsure("the number of properties could not be compared", None)
            }
            (false, false) => SolveResult::No,
        }
    }

    fn name_allowed(&mut self, shape: &ObjectConstraints<'_>, name: &str) -> Option<bool> {
        self.meets(&Value::String(name.to_owned()), &shape.name_goals)
    }
}

impl<'n> ObjectConstraints<'n> {
    /// Collects the object constraints from `literals`. Returns `None` if no object can satisfy
    /// them.
    fn gather(literals: &'n [Goal]) -> Option<ObjectConstraints<'n>> {
        let mut shape = ObjectConstraints {
            property_schemas: Vec::new(),
            name_goals: Vec::new(),
            required: BTreeSet::new(),
            forbidden: BTreeSet::new(),
            min: 0,
            max: None,
            needs: Vec::new(),
            listed_names: BTreeSet::new(),
            patterns: Vec::new(),
            writer_declares: Vec::new(),
            reader_declares: Vec::new(),
        };
        for goal in literals {
            match (&goal.node.form, goal.positive) {
                (Form::MinProps(len), true) => shape.min = shape.min.max(*len),
                (Form::MinProps(len), false) => shape.lower(len.checked_sub(1)?),
                (Form::MaxProps(len), true) => shape.lower(*len),
                (Form::MaxProps(len), false) => shape.min = shape.min.max(len.saturating_add(1)),
                (Form::Required(name), positive) => {
                    shape.listed_names.insert(name);
                    let set = if positive { &mut shape.required } else { &mut shape.forbidden };
                    set.insert(name.as_str());
                }
                (Form::Props(props), true) => {
                    shape.mention(props);
                    shape.property_schemas.push((props, goal.side));
                }
                (Form::Props(props), false) => {
                    shape.mention(props);
                    shape.needs.push(PropertyRequirement::Breaks(props, goal.side));
                }
                (Form::Names(inner), true) => {
                    shape.name_goals.push(Goal::new(inner, true, goal.side))
                }
                (Form::Names(inner), false) => {
                    shape.needs.push(PropertyRequirement::BadName(inner, goal.side))
                }
                _ => {}
            }
        }
        Some(shape)
    }

    fn lower(&mut self, len: u64) {
        self.max = Some(self.max.map_or(len, |known| known.min(len)));
    }

    fn mention(&mut self, props: &'n PropertySchemas) {
        self.listed_names.extend(props.named.iter().map(|(name, _)| name.as_str()));
        for (pattern, _) in &props.patterns {
            if !self.patterns.iter().any(|known| known.text == pattern.text) {
                self.patterns.push(pattern);
            }
        }
    }

    fn clone_for(&self, min: u64) -> ObjectConstraints<'n> {
        ObjectConstraints {
            property_schemas: self.property_schemas.clone(),
            name_goals: self.name_goals.clone(),
            required: self.required.clone(),
            forbidden: self.forbidden.clone(),
            min,
            max: self.max,
            needs: Vec::new(),
            listed_names: self.listed_names.clone(),
            patterns: self.patterns.clone(),
            writer_declares: self.writer_declares.clone(),
            reader_declares: self.reader_declares.clone(),
        }
    }

    /// Returns the goals that the object's property schemas impose on the value of one property.
    fn goals_of(&self, kind: &PropertyKey<'_>) -> Vec<Goal> {
        let mut goals = Vec::new();
        for (props, side) in &self.property_schemas {
            match kind {
                PropertyKey::Named(name) => {
                    goals.extend(
                        props.of_name(name).iter().map(|inner| Goal::new(inner, true, *side)),
                    );
                }
                PropertyKey::Class(class) => {
                    goals.extend(
                        self.of_class(props, class)
                            .into_iter()
                            .map(|inner| Goal::new(inner, true, *side)),
                    );
                }
            }
        }
        goals
    }

    /// Returns whether the object's existing constraints already give property `name` the same
    /// schema as `props` does, so that this property cannot violate `props`.
    fn implies_property(&self, props: &PropertySchemas, name: &str) -> bool {
        let Some(wanted) = props.named(name) else { return false };
        self.property_schemas.iter().any(|(known, _)| match known.named(name) {
            Some(inner) => inner.id == wanted.id,
            None => known.patterns.is_empty() && known.rest.id == wanted.id,
        })
    }

    /// Returns whether the object's existing constraints already include the `patternProperties`
    /// and `additionalProperties` of `props`, so that no unlisted property can violate `props`.
    fn implies_unlisted(&self, props: &PropertySchemas) -> bool {
        let key = |(pattern, inner): &(Pattern, Node)| (Arc::clone(&pattern.text), inner.id);
        self.property_schemas.iter().any(|(known, _)| {
            known.rest.id == props.rest.id
                && known.patterns.iter().map(key).eq(props.patterns.iter().map(key))
        })
    }

    fn of_class<'p>(&self, props: &'p PropertySchemas, class: &[bool]) -> Vec<&'p Node> {
        let mut nodes: Vec<&Node> = Vec::new();
        for (pattern, inner) in &props.patterns {
            let at = self.patterns.iter().position(|known| known.text == pattern.text);
            if at.is_some_and(|at| class[at]) {
                nodes.push(inner);
            }
        }
        if nodes.is_empty() {
            nodes.push(&props.rest);
        }
        nodes
    }

    /// Returns whether the lenient compatibility level assumes that the writer never sends property
    /// `name`: only the reader declares it, and the writer allows additional properties.
    fn is_unused(&self, name: &str) -> bool {
        self.reader_declares.iter().any(|declared| declared.has(name))
            && !self.writer_declares.iter().any(|declared| declared.has(name))
            && self.writer_is_open()
    }

    fn is_class_unused(&self, class: &[bool]) -> bool {
        let declared_by = |by: &[Arc<DeclaredProperties>]| {
            self.patterns.iter().zip(class).any(|(pattern, matches)| {
                *matches
                    && by.iter().any(|declared| {
                        declared.patterns.iter().any(|known| known.text == pattern.text)
                    })
            })
        };
        declared_by(&self.reader_declares)
            && !declared_by(&self.writer_declares)
            && self.writer_is_open()
    }

    /// Returns whether the writer schema leaves undeclared properties unconstrained.
    fn writer_is_open(&self) -> bool {
        self.property_schemas
            .iter()
            .filter(|(_, side)| *side == Side::Writer)
            .all(|(props, _)| matches!(props.rest.form, Form::True))
            && self.name_goals.iter().all(|goal| goal.side != Side::Writer)
    }
}
