//! Explains a JSON Schema incompatibility: lists each part of the reader schema that the writer's
//! data can violate, with its location and a witness (a counterexample document). The schema is
//! split along `allOf`, references, properties and items, and each part is checked separately.
//!
//! Invariant: a witness is reported only if the writer's validator accepts it and the reader's
//! rejects it. Otherwise the part is reported as undecided.

use super::JsonSchema;
use super::documents::escape;
use super::node::{Form, Node, PropertySchemas, node, truth};
use super::solve::{Goal, Side, SolveResult, Solver};
use crate::limits::{COMPARE_WORK_MAX, FAULTS_MAX};
use crate::verdict::Findings;
use danube_core::schema::JsonLevel;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of subschemas of the reader schema that are checked one by one to locate an
/// incompatibility.
const PARTS_MAX: usize = 1_500;
/// Solver steps allowed for checking one subschema of the reader schema while locating an
/// incompatibility.
const PART_WORK_MAX: u64 = COMPARE_WORK_MAX / 4;
/// Solver steps allowed in total for locating the incompatibilities in one reader schema.
const PARTS_WORK_MAX: u64 = COMPARE_WORK_MAX;

pub(crate) fn check_can_read(
    reader: &JsonSchema,
    writer: &JsonSchema,
    level: JsonLevel,
    findings: &mut Findings<'_>,
) {
    let targets = vec![&reader.targets, &writer.targets];
    let mut solver = Solver::new(targets.clone(), level == JsonLevel::Lenient);
    let allowed = COMPARE_WORK_MAX.min(*findings.work_left());
    solver.set_budget(allowed);
    let whole = solver.solve(vec![
        Goal::new(&writer.root, true, Side::Writer),
        Goal::new(&reader.root, false, Side::Reader),
    ]);
    *findings.work_left() -= allowed - solver.budget_left();
    if whole.is_no() {
        return;
    }
    let work_left = PARTS_WORK_MAX.min(*findings.work_left());
    let mut parts = Explainer {
        reader,
        writer,
        targets,
        solver,
        findings,
        steps: Vec::new(),
        followed: BTreeSet::new(),
        checked: 0,
        work_left,
        reported: 0,
    };
    if !parts.part(&reader.root, "#") {
        parts.report(&whole, "#", "");
    }
}

/// One segment of a path into a JSON value.
#[derive(Clone)]
enum PathSegment {
    Property(String),
    Item(usize),
    ItemsFrom(usize),
}

struct Explainer<'a, 'f> {
    reader: &'a JsonSchema,
    writer: &'a JsonSchema,
    targets: Vec<&'a BTreeMap<u128, Node>>,
    solver: Solver<'a>,
    findings: &'a mut Findings<'f>,
    steps: Vec<PathSegment>,
    /// Hash keys of the recursive `$ref` targets on the current path, so that none is entered
    /// twice.
    followed: BTreeSet<u128>,
    checked: usize,
    work_left: u64,
    reported: usize,
}

impl Explainer<'_, '_> {
    /// Checks one subschema of the reader schema against the writer schema, and returns whether an
    /// incompatibility was reported.
    fn part(&mut self, part: &Node, location: &str) -> bool {
        if matches!(part.form, Form::True) {
            return false;
        }
        let found = self.find_violation(part);
        if found.is_no() {
            return false;
        }
        let before = self.reported;
        match &part.form {
            Form::All(parts) => {
                for (step, inner) in parts {
                    self.part(inner, &format!("{location}{step}"));
                }
            }
            Form::Ref(key) => {
                let target = self.targets.iter().find_map(|table| table.get(key)).cloned();
                if let Some(target) = target
                    && self.followed.insert(*key)
                {
                    self.part(&target, location);
                    self.followed.remove(key);
                }
            }
            Form::Props(props) => self.properties(props, location),
            Form::Items { prefix, rest } => self.items(prefix, rest, location),
            _ => {}
        }
        if self.reported == before {
            let detail = match &part.form {
                Form::Required(name) => name.as_str(),
                _ => "",
            };
            self.report(&found, location, detail);
        }
        true
    }

    fn properties(&mut self, props: &PropertySchemas, location: &str) {
        let base = location.strip_suffix("/properties").unwrap_or(location).to_owned();
        for (name, inner) in &props.named {
            self.steps.push(PathSegment::Property(name.clone()));
            self.part(inner, &format!("{base}/properties/{}", escape(name)));
            self.steps.pop();
        }
        for (pattern, inner) in &props.patterns {
            let alone = PropertySchemas {
                named: Vec::new(),
                patterns: vec![(pattern.clone(), inner.clone())],
                rest: truth(true),
            };
            self.leaf(alone, &format!("{base}/patternProperties/{}", escape(&pattern.text)));
        }
        let open = |nodes: &[(String, Node)]| {
            nodes.iter().map(|(name, _)| (name.clone(), truth(true))).collect()
        };
        let rest = PropertySchemas {
            named: open(&props.named),
            patterns: props
                .patterns
                .iter()
                .map(|(pattern, _)| (pattern.clone(), truth(true)))
                .collect(),
            rest: props.rest.clone(),
        };
        if !matches!(rest.rest.form, Form::True) {
            self.leaf(rest, &format!("{base}/additionalProperties"));
        }
    }

    fn leaf(&mut self, props: PropertySchemas, location: &str) {
        let found = self.find_violation(&node(Form::Props(props)));
        if !found.is_no() {
            self.report(&found, location, "");
        }
    }

    fn items(&mut self, prefix: &[Node], rest: &Node, location: &str) {
        let listed = match location.strip_suffix("/additionalItems") {
            Some(base) => format!("{base}/items"),
            None => format!("{}/prefixItems", location.strip_suffix("/items").unwrap_or(location)),
        };
        for (at, inner) in prefix.iter().enumerate() {
            self.steps.push(PathSegment::Item(at));
            self.part(inner, &format!("{listed}/{at}"));
            self.steps.pop();
        }
        self.steps.push(PathSegment::ItemsFrom(prefix.len()));
        self.part(rest, location);
        self.steps.pop();
    }

    /// Searches for a document that the writer schema allows and whose value at the current path
    /// violates the reader's subschema `part`.
    fn find_violation(&mut self, part: &Node) -> SolveResult {
        self.checked += 1;
        if self.checked > PARTS_MAX || self.reported >= FAULTS_MAX || self.work_left == 0 {
            return SolveResult::No;
        }
        let mut wrapped = part.clone();
        for step in self.steps.iter().rev() {
            wrapped = node(match step {
                PathSegment::Property(name) => Form::Props(PropertySchemas {
                    named: vec![(name.clone(), wrapped)],
                    patterns: Vec::new(),
                    rest: truth(true),
                }),
                PathSegment::Item(at) => {
                    let mut prefix = vec![truth(true); *at];
                    prefix.push(wrapped);
                    Form::Items { prefix, rest: truth(true) }
                }
                PathSegment::ItemsFrom(at) => {
                    Form::Items { prefix: vec![truth(true); *at], rest: wrapped }
                }
            });
        }
        let allowed = PART_WORK_MAX.min(self.work_left);
        self.solver.set_budget(allowed);
        let found = self.solver.solve(vec![
            Goal::new(&self.writer.root, true, Side::Writer),
            Goal::new(&wrapped, false, Side::Reader),
        ]);
        let spent = allowed - self.solver.budget_left();
        self.work_left -= spent;
        *self.findings.work_left() -= spent;
        found
    }

    fn report(&mut self, found: &SolveResult, location: &str, detail: &str) {
        self.reported += 1;
        let (candidate, reason) = match found {
            SolveResult::Yes(value) => (Some(value), "the comparison and the validators disagree"),
            SolveResult::Unsure(reason, value) => (value.as_ref(), *reason),
            SolveResult::No => (None, ""),
        };
        let witness = candidate
            .filter(|value| self.writer.accepts(value) && !self.reader.accepts(value))
            .cloned();
        let keyword = keyword(location);
        let (rule, why) = match &witness {
            Some(_) => (keyword.to_owned(), explanation(keyword, detail)),
            None => (
                "undecided".to_owned(),
                format!(
                    "could not determine whether the reader accepts every value that the writer \
                     allows: {reason}"
                ),
            ),
        };
        let show = |schema: &JsonSchema| {
            lookup(&schema.definition, location)
                .map(|value| shorten(&value.to_string()))
                .unwrap_or_default()
        };
        let reader = show(self.reader);
        let writer = show(self.writer);
        self.findings.report_reader_writer(location, &rule, reader, writer, why, witness);
    }
}

/// Returns the keyword at the end of a schema location.
fn keyword(location: &str) -> &str {
    let mut steps = location.rsplit('/');
    let last = steps.next().unwrap_or("");
    match steps.next() {
        Some(
            map @ ("properties" | "patternProperties" | "$defs" | "definitions" | "prefixItems"
            | "allOf"),
        ) => map,
        Some("dependentRequired" | "dependentSchemas" | "dependencies") => "dependencies",
        _ if last == "#" => "schema",
        _ => last,
    }
}

fn explanation(keyword: &str, detail: &str) -> String {
    match keyword {
        "required" => format!(
            "the reader requires property `{detail}`, which the writer may leave out; make it \
             optional"
        ),
        "additionalProperties" => {
            "the reader refuses properties that the writer allows; leave its objects \
                                   open, or stop writing such properties first"
                .to_owned()
        }
        "type" => "the writer allows types that the reader refuses; keep them".to_owned(),
        "enum" | "const" => {
            "the writer allows values that the reader does not list; keep them".to_owned()
        }
        "properties" | "schema" => "the reader refuses values that the writer allows".to_owned(),
        other => format!(
            "the writer allows values that the reader's `{other}` refuses; do not tighten this \
             constraint"
        ),
    }
}

/// Returns the JSON value at a keyword location, following local references.
fn lookup<'v>(definition: &'v Value, location: &str) -> Option<&'v Value> {
    let mut at = definition;
    for step in location.split('/').skip(1) {
        let step = step.replace("~1", "/").replace("~0", "~");
        at = match (step.as_str(), at) {
            ("$ref", Value::Object(object)) => {
                let reference = object.get("$ref")?.as_str()?.strip_prefix('#')?;
                definition.pointer(reference)?
            }
            (step, Value::Array(items)) => items.get(step.parse::<usize>().ok()?)?,
            (step, value) => value.get(step)?,
        };
    }
    Some(at)
}

fn shorten(text: &str) -> String {
    if text.chars().count() <= 160 {
        return text.to_owned();
    }
    text.chars().take(160).chain(['…']).collect()
}
