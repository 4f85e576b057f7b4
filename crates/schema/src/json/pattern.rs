//! The regular expressions of a JSON Schema: each is compiled once, within a budget for the whole
//! definition.
//!
//! A pattern runs as an automaton, in linear time, if it is regular and the automaton fits the
//! budget. Any other runs on the matcher in `backtrack`, which is small and counts its steps.

mod backtrack;
#[cfg(test)]
mod tests;
mod translate;

pub(crate) use translate::translate;

use crate::error::{SchemaError, excerpt};
use crate::limits::DefinitionOrigin;
use backtrack::{Classes, Program};
use danube_core::schema::SchemaType;
use fancy_regex::Expr;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum size in bytes of the automaton for one regex pattern.
pub(crate) const AUTOMATON_LEN_MAX: usize = 1 << 20;
/// Budget in estimated bytes for all regex automata of one definition. Patterns beyond it use the
/// backtracking matcher.
const AUTOMATA_LEN_MAX: usize = 8 << 20;
/// Maximum estimated bytes of the `patternProperties` regexes, which the validator compiles itself.
const NAME_PATTERNS_LEN_MAX: usize = 8 << 20;
/// Maximum estimated bytes of the distinct regex character classes of one definition.
const CLASSES_LEN_MAX: usize = 32 << 20;
/// Maximum estimated automaton size in bytes of a regex that a compatibility check will compare
/// with a different regex.
const COMPARED_LEN_MAX: usize = 4 << 20;
/// Maximum number of distinct regex patterns in one definition.
const PATTERNS_MAX: usize = 1_024;
/// Maximum steps for one match on the backtracking regex matcher.
pub(crate) const MATCH_STEPS_MAX: u64 = 5_000_000;
/// Maximum steps for one backtracking regex match during a compatibility check.
pub(crate) const COMPARE_MATCH_STEPS_MAX: u64 = 20_000;

/// Estimated bytes that a Unicode property such as `\p{L}` adds to a compiled regex automaton.
const PROPERTY_LEN: usize = 45_000;
/// Estimated bytes that a character class spanning all of Unicode, such as `.` or `[^a]`, adds to a
/// compiled regex automaton.
const WIDE_CLASS_LEN: usize = 1_000;
/// Estimated bytes that each byte of literal pattern text adds to a compiled regex automaton.
const LITERAL_LEN: usize = 32;

/// A compiled JSON Schema regex pattern. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Pattern {
    pub(crate) text: Arc<str>,
    compiled: Arc<CompiledPattern>,
}

struct CompiledPattern {
    engine: Engine,
    estimated_len: usize,
    regular: RegularForm,
}

enum Engine {
    Automaton(regex::Regex),
    Backtracking(Program),
}

/// An approximation of a JSON Schema pattern without look-around or back-references, in Rust regex
/// syntax. It matches every string that the original matches, and possibly more.
pub(crate) struct RegularForm {
    pub(crate) syntax: String,
    /// Whether `syntax` matches exactly the pattern's strings rather than a superset.
    pub(crate) is_exact: bool,
}

impl Pattern {
    /// Returns whether the pattern matches anywhere in `text`, or `None` if `steps_left` runs out.
    /// Subtracts the steps taken.
    pub(crate) fn is_match(&self, text: &str, steps_left: &mut u64) -> Option<bool> {
        match &self.compiled.engine {
            Engine::Automaton(regex) => {
                *steps_left = steps_left.checked_sub(text.len() as u64 / 16)?;
                Some(regex.is_match(text))
            }
            Engine::Backtracking(program) => {
                let allowed = MATCH_STEPS_MAX.min(*steps_left);
                let mut left = allowed;
                let found = program.is_match(text, &mut left);
                *steps_left -= allowed - left;
                found
            }
        }
    }

    /// Returns whether the regex matches a property name, during a compatibility check. The caller
    /// must have checked that [`COMPARE_MATCH_STEPS_MAX`] steps are enough for this name.
    pub(crate) fn matches_name(&self, name: &str) -> bool {
        match &self.compiled.engine {
            Engine::Automaton(regex) => regex.is_match(name),
            Engine::Backtracking(program) => {
                program.is_match(name, &mut { COMPARE_MATCH_STEPS_MAX }) == Some(true)
            }
        }
    }

    pub(crate) fn backtracks(&self) -> bool {
        matches!(self.compiled.engine, Engine::Backtracking(_))
    }

    /// Returns the pattern's approximation without look-around or back-references, for
    /// compatibility checks. Returns `None` if it is too large to compare.
    pub(crate) fn regular(&self) -> Option<&RegularForm> {
        (self.compiled.estimated_len <= COMPARED_LEN_MAX).then_some(&self.compiled.regular)
    }
}

/// Compiles and caches the regex patterns of one definition, and enforces their size limits.
pub(crate) struct PatternCache {
    origin: DefinitionOrigin,
    by_text: BTreeMap<String, Pattern>,
    classes: Classes,
    counted_classes: BTreeSet<(String, bool)>,
    classes_len: usize,
    automata_len: usize,
    name_patterns: BTreeSet<Arc<str>>,
    name_patterns_len: usize,
}

impl PatternCache {
    pub(crate) fn new(origin: DefinitionOrigin) -> PatternCache {
        PatternCache {
            origin,
            by_text: BTreeMap::new(),
            classes: Classes::new(),
            counted_classes: BTreeSet::new(),
            classes_len: 0,
            automata_len: 0,
            name_patterns: BTreeSet::new(),
            name_patterns_len: 0,
        }
    }

    /// Returns the compiled pattern. `pointer` is its location, for errors.
    pub(crate) fn get(&mut self, text: &str, pointer: &str) -> Result<Pattern, SchemaError> {
        if let Some(pattern) = self.by_text.get(text) {
            return Ok(pattern.clone());
        }
        self.limit("its number of patterns", self.by_text.len() + 1, PATTERNS_MAX)?;
        let invalid = |why: String| {
            let why = format!("pattern `{}` is not valid: {why}", excerpt(text));
            SchemaError::invalid(SchemaType::JsonSchema, format!("#{pointer}"), why)
        };
        let syntax = translate(text).map_err(invalid)?;
        let expr =
            Expr::parse_tree(&syntax).map(|tree| tree.expr).map_err(|error| error.to_string());
        let classes_len = match &expr {
            Ok(expr) => self.new_classes_len(expr),
            Err(_) => class_len(&syntax, false),
        };
        self.classes_len = self.classes_len.saturating_add(classes_len);
        let what = "the estimated size of its character classes in bytes";
        self.limit(what, self.classes_len, CLASSES_LEN_MAX)?;
        let compiled = Arc::new(self.compile(syntax, expr).map_err(invalid)?);
        let pattern = Pattern { text: text.into(), compiled };
        self.by_text.insert(text.to_owned(), pattern.clone());
        Ok(pattern)
    }

    /// Compiles a regex that is a key of `patternProperties`, charging it to the size limit for
    /// such keys.
    pub(crate) fn get_for_names(
        &mut self,
        text: &str,
        pointer: &str,
    ) -> Result<Pattern, SchemaError> {
        let pattern = self.get(text, pointer)?;
        if self.name_patterns.insert(Arc::clone(&pattern.text)) {
            self.count_name_pattern(&pattern)?;
        }
        Ok(pattern)
    }

    /// Counts one more compiled copy of `pattern` against the size limit for `patternProperties`
    /// regexes, and fails if the limit is exceeded.
    pub(crate) fn count_name_pattern(&mut self, pattern: &Pattern) -> Result<(), SchemaError> {
        self.name_patterns_len =
            self.name_patterns_len.saturating_add(pattern.compiled.estimated_len);
        let what = "the estimated size of its compiled `patternProperties` in bytes";
        self.limit(what, self.name_patterns_len, NAME_PATTERNS_LEN_MAX)
    }

    /// Returns whether a key of `patternProperties` has look-around or a back-reference.
    pub(crate) fn has_irregular_names(&self) -> bool {
        let mut names = self.name_patterns.iter().filter_map(|text| self.by_text.get(&**text));
        names.any(|pattern| !pattern.compiled.regular.is_exact)
    }

    fn limit(&self, what: &'static str, got: usize, max: usize) -> Result<(), SchemaError> {
        self.origin.limit(SchemaType::JsonSchema, what, got, max)
    }

    fn new_classes_len(&mut self, expr: &Expr) -> usize {
        match expr {
            Expr::Delegate { inner, casei }
                if self.counted_classes.insert((inner.clone(), *casei)) =>
            {
                class_len(inner, *casei)
            }
            _ => expr.children_iter().map(|child| self.new_classes_len(child)).sum(),
        }
    }

    fn compile(
        &mut self,
        syntax: String,
        expr: Result<Expr, String>,
    ) -> Result<CompiledPattern, String> {
        let estimated_len = expr.as_ref().map_or(AUTOMATON_LEN_MAX, automaton_len);
        let is_irregular =
            |expr: &Expr| matches!(expr, Expr::LookAround(..) | Expr::Backref { .. });
        if let Ok(expr) = &expr
            && (is_irregular(expr) || expr.has_descendant(is_irregular))
        {
            let engine = Engine::Backtracking(Program::compile(expr, &mut self.classes)?);
            let regular = RegularForm { syntax: without_look_around(expr), is_exact: false };
            return Ok(CompiledPattern { engine, estimated_len, regular });
        }
        let fits = estimated_len <= AUTOMATON_LEN_MAX
            && self.automata_len.saturating_add(estimated_len) <= AUTOMATA_LEN_MAX;
        let program = |classes: &mut Classes| {
            expr.as_ref().map_err(Clone::clone).and_then(|expr| Program::compile(expr, classes))
        };
        let engine = if fits {
            match self.automaton(&syntax, estimated_len) {
                Err(regex::Error::CompiledTooBig(_)) => {
                    self.automata_len += AUTOMATON_LEN_MAX;
                    Engine::Backtracking(program(&mut self.classes)?)
                }
                built => built.map_err(|error| expr.clone().err().unwrap_or(last_line(&error)))?,
            }
        } else {
            match program(&mut self.classes) {
                // A stored pattern may have syntax that only the `regex` crate knows.
                Err(_) if self.origin == DefinitionOrigin::Stored => {
                    self.automaton(&syntax, estimated_len).map_err(|error| last_line(&error))?
                }
                program => Engine::Backtracking(program?),
            }
        };
        Ok(CompiledPattern {
            engine,
            estimated_len,
            regular: RegularForm { syntax, is_exact: true },
        })
    }

    fn automaton(&mut self, syntax: &str, estimated_len: usize) -> Result<Engine, regex::Error> {
        self.automata_len = self.automata_len.saturating_add(estimated_len);
        regex::RegexBuilder::new(syntax)
            .size_limit(AUTOMATON_LEN_MAX)
            .dfa_size_limit(AUTOMATON_LEN_MAX)
            .build()
            .map(Engine::Automaton)
    }
}

/// Returns the last line of a regex error; the lines before it repeat the whole pattern.
fn last_line(error: &dyn std::error::Error) -> String {
    let text = error.to_string();
    text.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
}

/// Estimates the bytes of the automaton for `expr` without building it.
fn automaton_len(expr: &Expr) -> usize {
    match expr {
        Expr::Any { .. } => WIDE_CLASS_LEN,
        Expr::Delegate { inner, casei } => class_len(inner, *casei),
        Expr::Repeat { child, lo, hi, .. } => {
            let copies = if *hi == usize::MAX { *lo } else { *hi };
            automaton_len(child).saturating_mul(copies.max(1))
        }
        _ => expr.children_iter().map(automaton_len).fold(LITERAL_LEN, usize::saturating_add),
    }
}

fn class_len(class: &str, case_insensitive: bool) -> usize {
    let is_wide = class.contains("[^") || class.contains(r"\x{") || !class.is_ascii();
    // Folding the case of a wide class takes about as long as compiling a property.
    let properties = class.matches(r"\p").count()
        + class.matches(r"\P").count()
        + usize::from(is_wide && case_insensitive);
    properties * PROPERTY_LEN + usize::from(is_wide) * WIDE_CLASS_LEN + class.len() * LITERAL_LEN
}

/// Returns a regex without look-around or back-references that matches every string that `expr`
/// matches, and possibly more.
fn without_look_around(expr: &Expr) -> String {
    let each = |parts: &[Expr]| parts.iter().map(without_look_around).collect::<Vec<_>>();
    match expr {
        Expr::Any { .. }
        | Expr::Literal { .. }
        | Expr::Delegate { .. }
        | Expr::Assertion(fancy_regex::Assertion::StartText | fancy_regex::Assertion::EndText) => {
            let mut syntax = String::new();
            expr.to_str(&mut syntax, 0);
            syntax
        }
        Expr::Concat(parts) => each(parts).concat(),
        Expr::Alt(parts) => format!("(?:{})", each(parts).join("|")),
        Expr::Group(inner) => without_look_around(inner),
        Expr::Repeat { child, lo, hi, .. } => {
            let hi = if *hi == usize::MAX { String::new() } else { hi.to_string() };
            format!("(?:{}){{{lo},{hi}}}", without_look_around(child))
        }
        Expr::Backref { .. } => "(?s:.*)".to_owned(),
        _ => String::new(),
    }
}
