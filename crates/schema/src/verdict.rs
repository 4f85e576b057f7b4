//! The result of a schema compatibility check: incompatibilities and warnings, each with its
//! version and path.

use crate::error::truncate;
use crate::limits::FAULTS_MAX;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The direction of a compatibility check: which schema reads data written with the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// Backward: readers with the new schema, data written with the existing version.
    NewReadsOld,
    /// Forward: readers with the existing version, data written with the new schema.
    OldReadsNew,
}

impl Direction {
    /// Describes an incompatibility in this direction, for error messages.
    pub fn sentence(self) -> &'static str {
        match self {
            Direction::NewReadsOld => "readers of the new schema cannot read existing data",
            Direction::OldReadsNew => "existing readers cannot read data of the new schema",
        }
    }
}

/// One incompatibility between a new schema and an existing version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Break {
    /// The existing version that the new schema is incompatible with.
    pub version: u32,
    /// Whether backward or forward compatibility is broken.
    pub direction: Direction,
    /// Field path (Avro, Protobuf) or JSON pointer into the reader's schema (JSON Schema).
    pub path: String,
    /// Stable `snake_case` identifier of the violated rule.
    pub rule: String,
    /// The existing version's definition at `path`; empty if absent.
    pub old: String,
    /// The new schema's definition at `path`; empty if absent.
    pub new: String,
    /// Explanation of the incompatibility and how to avoid it.
    pub why: String,
    /// A counterexample that the writer schema accepts and the reader schema rejects (JSON Schema
    /// only).
    pub witness: Option<serde_json::Value>,
}

impl fmt::Display for Break {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {}, `{}`, {}: {}", self.version, self.path, self.rule, self.why)?;
        if !(self.old.is_empty() && self.new.is_empty()) {
            write!(f, " (old: {}; new: {})", or_absent(&self.old), or_absent(&self.new))?;
        }
        if let Some(witness) = &self.witness {
            write!(f, "; for example {witness}")?;
        }
        write!(f, "; {}", self.direction.sentence())
    }
}

fn or_absent(text: &str) -> &str {
    if text.is_empty() { "absent" } else { text }
}

/// A schema change that is allowed but risky, reported to the client that registers it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    /// The existing version that the new schema was compared with.
    pub version: u32,
    /// Field path or JSON pointer of the change.
    pub path: String,
    /// `snake_case` identifier of the rule that raised the warning.
    pub rule: String,
    /// Explanation of the risk.
    pub why: String,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "version {}, `{}`, {}: {}", self.version, self.path, self.rule, self.why)
    }
}

/// The result of a compatibility [`check`](crate::check). The schema is compatible if `breaks` is
/// empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// The incompatibilities, ordered by version and then by position in the schema.
    pub breaks: Vec<Break>,
    /// Changes that are allowed but risky.
    pub warnings: Vec<Warning>,
    /// Whether incompatibilities or warnings beyond [`FAULTS_MAX`] were omitted.
    pub truncated: bool,
}

impl Verdict {
    /// Returns whether the check found no incompatibility, so that the new schema may be
    /// registered.
    pub fn is_compatible(&self) -> bool {
        self.breaks.is_empty()
    }

    pub(crate) fn add_break(&mut self, mut found: Break) {
        if self.breaks.len() < FAULTS_MAX {
            for text in [&mut found.path, &mut found.old, &mut found.new, &mut found.why] {
                *text = truncate(std::mem::take(text));
            }
            self.breaks.push(found);
        } else {
            self.truncated = true;
        }
    }

    pub(crate) fn warn(&mut self, warning: Warning) {
        if self.warnings.len() < FAULTS_MAX {
            self.warnings.push(warning);
        } else {
            self.truncated = true;
        }
    }
}

/// Collects the results of comparing a new schema with one existing version in one direction.
pub(crate) struct Findings<'a> {
    version: u32,
    direction: Direction,
    verdict: &'a mut Verdict,
    work_left: &'a mut u64,
}

impl<'a> Findings<'a> {
    pub(crate) fn new(
        version: u32,
        direction: Direction,
        verdict: &'a mut Verdict,
        work_left: &'a mut u64,
    ) -> Findings<'a> {
        Findings { version, direction, verdict, work_left }
    }

    /// Returns the remaining work budget, shared by all comparisons of one compatibility check.
    pub(crate) fn work_left(&mut self) -> &mut u64 {
        self.work_left
    }

    pub(crate) fn direction(&self) -> Direction {
        self.direction
    }

    /// Records an incompatibility, given the relevant parts of the reader and writer schemas. The
    /// direction of the check decides which of them is reported as old and which as new.
    pub(crate) fn report_reader_writer(
        &mut self,
        path: &str,
        rule: &str,
        reader: impl Into<String>,
        writer: impl Into<String>,
        why: impl Into<String>,
        witness: Option<serde_json::Value>,
    ) {
        let (old, new) = match self.direction {
            Direction::NewReadsOld => (writer.into(), reader.into()),
            Direction::OldReadsNew => (reader.into(), writer.into()),
        };
        self.verdict.add_break(Break {
            version: self.version,
            direction: self.direction,
            path: path.to_owned(),
            rule: rule.to_owned(),
            old,
            new,
            why: why.into(),
            witness,
        });
    }

    /// Records an incompatibility, given the relevant parts of the existing and the new schema.
    pub(crate) fn report_old_new(
        &mut self,
        path: &str,
        rule: &str,
        old: impl Into<String>,
        new: impl Into<String>,
        why: impl Into<String>,
    ) {
        self.verdict.add_break(Break {
            version: self.version,
            direction: self.direction,
            path: path.to_owned(),
            rule: rule.to_owned(),
            old: old.into(),
            new: new.into(),
            why: why.into(),
            witness: None,
        });
    }

    pub(crate) fn warn(&mut self, path: &str, rule: &str, why: impl Into<String>) {
        self.verdict.warn(Warning {
            version: self.version,
            path: path.to_owned(),
            rule: rule.to_owned(),
            why: why.into(),
        });
    }
}
