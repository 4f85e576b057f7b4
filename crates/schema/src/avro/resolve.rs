//! Checks Avro schema resolution statically: whether the reader schema can read all data that the
//! writer schema can write.
//!
//! Each pair of types is visited once. A pair reached again through recursion is assumed to match,
//! because the first visit finds any mismatch.

use super::{AvroField, AvroKind, AvroName, AvroSchema, AvroType, LogicalType, TypeId, simple};
use crate::verdict::{Direction, Findings};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum steps in one schema comparison, counting type pairs, fields, symbols and path bytes.
const STEPS_MAX: usize = 2_000_000;
/// Maximum nesting depth followed in a comparison; named types can form a chain of any length.
const DEPTH_MAX: usize = 200;

pub(super) fn resolve(reader: &AvroSchema, writer: &AvroSchema, findings: &mut Findings<'_>) {
    let mut walk = Resolver { reader, writer, findings, seen: BTreeSet::new(), steps: 0, depth: 0 };
    walk.pair(reader.root, writer.root, "");
    if walk.steps > STEPS_MAX {
        let why = "the schemas are too large or nest too deeply to compare";
        findings.report_reader_writer("the top", "undecided", "", "", why, None);
    }
}

struct Resolver<'a, 'f> {
    reader: &'a AvroSchema,
    writer: &'a AvroSchema,
    findings: &'a mut Findings<'f>,
    seen: BTreeSet<(TypeId, TypeId)>,
    steps: usize,
    depth: usize,
}

/// How closely a writer type matches a reader type by kind and name, from worst to best.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum MatchQuality {
    Promoted,
    SameSimpleName,
    Exact,
}

impl<'a> Resolver<'a, '_> {
    /// Charges `steps` to the comparison's budget and returns whether it is still within the limit.
    fn spend(&mut self, steps: usize, path: &str) -> bool {
        self.steps = self.steps.saturating_add(steps + path.len() / 256);
        self.steps <= STEPS_MAX
    }

    fn pair(&mut self, reader_id: TypeId, writer_id: TypeId, path: &str) {
        if self.depth == DEPTH_MAX {
            self.steps = usize::MAX;
        }
        if self.spend(1, path) && self.seen.insert((reader_id, writer_id)) {
            self.depth += 1;
            self.new_pair(reader_id, writer_id, path);
            self.depth -= 1;
        }
    }

    fn new_pair(&mut self, reader_id: TypeId, writer_id: TypeId, path: &str) {
        let readers = self.reader;
        let writers = self.writer;
        match (&readers.type_of(reader_id).kind, &writers.type_of(writer_id).kind) {
            (_, AvroKind::Union(branches)) => {
                for branch in branches {
                    if !self.spend(1, path) {
                        return;
                    }
                    let path = format!("{path}<{}>", writers.short_label(*branch));
                    if let AvroKind::Union(_) = readers.type_of(reader_id).kind {
                        self.union_of_reader(reader_id, *branch, &path);
                    } else if fit(readers, reader_id, writers, *branch).is_some() {
                        self.compare_members(reader_id, *branch, &path);
                    } else {
                        self.no_match(reader_id, *branch, &path);
                    }
                }
            }
            (AvroKind::Union(_), _) => self.union_of_reader(reader_id, writer_id, path),
            _ if fit(readers, reader_id, writers, writer_id).is_some() => {
                self.compare_members(reader_id, writer_id, path);
            }
            _ => self.no_match(reader_id, writer_id, path),
        }
    }

    /// Selects the reader's union branch that best matches the writer type by kind and name, then
    /// compares the two.
    fn union_of_reader(&mut self, reader_id: TypeId, writer_id: TypeId, path: &str) {
        let AvroKind::Union(branches) = &self.reader.type_of(reader_id).kind else { return };
        if !self.spend(match_cost(self.reader, reader_id), path) {
            return;
        }
        match best_branch(self.reader, branches, self.writer, writer_id) {
            Some(at) => {
                let branch = branches[at];
                if self.seen.insert((branch, writer_id)) {
                    self.compare_members(branch, writer_id, path);
                }
            }
            None => self.findings.report_reader_writer(
                path,
                "union_branch_missing",
                self.reader.label(reader_id),
                self.writer.label(writer_id),
                format!(
                    "the reader's union has no branch for {}; add one",
                    self.writer.label(writer_id)
                ),
                None,
            ),
        }
    }

    /// Compares the fields, items or symbols of two types that already match by kind and name.
    fn compare_members(&mut self, reader_id: TypeId, writer_id: TypeId, path: &str) {
        let readers = self.reader;
        let writers = self.writer;
        let reader = readers.type_of(reader_id);
        let writer = writers.type_of(writer_id);
        if !self.spend(member_count(&reader.kind) + member_count(&writer.kind), path) {
            return;
        }
        if decimals_differ(reader, writer) {
            self.findings.report_reader_writer(
                path,
                "decimal_changed",
                readers.label(reader_id),
                writers.label(writer_id),
                "the precision and scale of a decimal cannot change; add a new field instead",
                None,
            );
        }
        if time_units_differ(reader, writer) {
            let why = "the unit of a time changes, so a producer that sends a plain number without \
                       a pinned version stores another time, and other Avro libraries read old \
                       data as another time; add a new field instead";
            self.findings.warn(path, "time_unit_changed", why);
        }
        match (&reader.kind, &writer.kind) {
            (AvroKind::Array(reader_side), AvroKind::Array(writer_side)) => {
                self.pair(*reader_side, *writer_side, &format!("{path}[]"));
            }
            (AvroKind::Map(reader_side), AvroKind::Map(writer_side)) => {
                self.pair(*reader_side, *writer_side, &format!("{path}{{}}"));
            }
            (
                AvroKind::Enum { symbols: reader_side, default, .. },
                AvroKind::Enum { symbols: writer_side, .. },
            ) => {
                let known: BTreeSet<&String> = reader_side.iter().collect();
                let missing: Vec<&str> = writer_side
                    .iter()
                    .filter(|symbol| !known.contains(symbol))
                    .map(String::as_str)
                    .collect();
                if !missing.is_empty() && default.is_none() {
                    self.findings.report_reader_writer(
                        path,
                        "enum_symbols_missing",
                        format!("{} {:?}", readers.label(reader_id), reader_side),
                        format!("{} {:?}", writers.label(writer_id), writer_side),
                        format!(
                            "the reader's enum lacks {missing:?} and has no default; add the \
                             symbols, or a default to the enum itself"
                        ),
                        None,
                    );
                }
            }
            (
                AvroKind::Record { name, fields: reader_side },
                AvroKind::Record { fields: writer_side, .. },
            ) => {
                self.fields(name, reader_side, writer_side, path);
            }
            _ => {}
        }
    }

    fn fields(
        &mut self,
        name: &AvroName,
        reader_side: &[AvroField],
        writer_side: &[AvroField],
        path: &str,
    ) {
        let here = if path.is_empty() { name.simple() } else { path };
        let sources = written_fields(reader_side, writer_side);
        let read: BTreeSet<usize> = sources.iter().flatten().copied().collect();
        let skipped = (0..writer_side.len()).find(|at| !read.contains(at));
        for (field, written) in reader_side.iter().zip(sources) {
            if !self.spend(0, here) {
                return;
            }
            let path = format!("{here}.{}", field.name);
            match written {
                Some(written) => self.pair(field.of, writer_side[written].of, &path),
                None if field.default.is_some() => {
                    if let Some(skipped) = skipped {
                        self.warn_of_missing_alias(field, &writer_side[skipped], &path);
                    }
                }
                None => {
                    let label = self.reader.label(field.of);
                    self.findings.report_reader_writer(
                        &path,
                        "field_without_default",
                        format!("{label}, no default"),
                        "",
                        format!(
                            "field `{}` is not in the writer's schema and has no default; give it \
                             a default, or an alias of the field that it replaces",
                            field.name
                        ),
                        None,
                    );
                }
            }
        }
    }

    /// Warns that a renamed `field` gets its default, although the writer's field `skipped` may be
    /// the same one under a still earlier name.
    fn warn_of_missing_alias(&mut self, field: &AvroField, skipped: &AvroField, path: &str) {
        if field.aliases.is_empty() || self.findings.direction() != Direction::NewReadsOld {
            return;
        }
        let why = format!(
            "data of this version gets the default of `{}`, and its field `{}` is skipped; if the \
             field has had an earlier name, keep that name among its aliases",
            field.name, skipped.name
        );
        self.findings.warn(path, "alias_missing", why);
    }

    fn no_match(&mut self, reader_id: TypeId, writer_id: TypeId, path: &str) {
        let readers = self.reader;
        let writers = self.writer;
        let (rule, why) = match (&readers.type_of(reader_id).kind, &writers.type_of(writer_id).kind)
        {
            (
                AvroKind::Fixed { size: reader_side, .. },
                AvroKind::Fixed { size: writer_side, .. },
            ) if reader_side != writer_side => (
                "fixed_size_changed",
                "the size of a fixed type cannot change; add a new type instead",
            ),
            (AvroKind::Record { .. }, AvroKind::Record { .. })
            | (AvroKind::Enum { .. }, AvroKind::Enum { .. })
            | (AvroKind::Fixed { .. }, AvroKind::Fixed { .. }) => (
                "name_changed",
                "the names differ and the reader's type has no alias of the writer's name; add the \
                 alias",
            ),
            _ => ("type_changed", "the writer's type cannot be promoted to the reader's type"),
        };
        let path = if path.is_empty() { "the top" } else { path };
        let reader_side = readers.label(reader_id);
        let writer_side = writers.label(writer_id);
        self.findings.report_reader_writer(path, rule, reader_side, writer_side, why, None);
    }
}

fn time_units_differ(reader: &AvroType, writer: &AvroType) -> bool {
    let unit = |of: &AvroType| match of.logical? {
        LogicalType::Time(unit)
        | LogicalType::Timestamp(unit)
        | LogicalType::LocalTimestamp(unit) => Some(unit),
        _ => None,
    };
    unit(reader).zip(unit(writer)).is_some_and(|(read, written)| read != written)
}

/// Returns the number of steps that it takes to match a type's name, members or branches.
pub(super) fn match_cost(schema: &AvroSchema, of: TypeId) -> usize {
    let alias_count = |of: TypeId| match &schema.type_of(of).kind {
        AvroKind::Record { name, .. }
        | AvroKind::Enum { name, .. }
        | AvroKind::Fixed { name, .. } => name.aliases.len(),
        _ => 0,
    };
    match &schema.type_of(of).kind {
        AvroKind::Union(branches) => branches.iter().map(|branch| 1 + alias_count(*branch)).sum(),
        kind => alias_count(of) + member_count(kind),
    }
}

fn member_count(kind: &AvroKind) -> usize {
    match kind {
        AvroKind::Record { fields, .. } => fields.iter().map(|field| 1 + field.aliases.len()).sum(),
        AvroKind::Enum { symbols, .. } => symbols.len(),
        _ => 0,
    }
}

/// Returns the index of the first of the reader's `branches` that matches the writer's type best.
pub(super) fn best_branch(
    readers: &AvroSchema,
    branches: &[TypeId],
    writers: &AvroSchema,
    writer: TypeId,
) -> Option<usize> {
    let rated = branches.iter().enumerate().filter_map(|(at, branch)| {
        fit(readers, *branch, writers, writer).map(|quality| (Reverse(quality), at))
    });
    rated.min().map(|(_, at)| at)
}

/// Returns, for each of the reader's fields, the index of the writer's field that has its name, or
/// else one of its aliases.
pub(super) fn written_fields(reader: &[AvroField], writer: &[AvroField]) -> Vec<Option<usize>> {
    let by_name: BTreeMap<&String, usize> =
        writer.iter().map(|field| &field.name).zip(0..).collect();
    let written = |field: &AvroField| {
        [&field.name].into_iter().chain(&field.aliases).find_map(|name| by_name.get(name).copied())
    };
    reader.iter().map(written).collect()
}

/// Returns whether two types that are not unions match, without examining their members.
pub(super) fn can_match(
    readers: &AvroSchema,
    reader: TypeId,
    writers: &AvroSchema,
    writer: TypeId,
) -> bool {
    fit(readers, reader, writers, writer).is_some()
        && !decimals_differ(readers.type_of(reader), writers.type_of(writer))
}

fn decimals_differ(reader: &AvroType, writer: &AvroType) -> bool {
    reader.decimal.zip(writer.decimal).is_some_and(|(reader, writer)| reader != writer)
}

/// Rates how well an Avro writer type matches a reader type by kind and name alone, without
/// examining union branches or nested types.
fn fit(
    readers: &AvroSchema,
    reader: TypeId,
    writers: &AvroSchema,
    writer: TypeId,
) -> Option<MatchQuality> {
    let reader = &readers.type_of(reader).kind;
    let writer = &writers.type_of(writer).kind;
    match (reader, writer) {
        (AvroKind::Null, AvroKind::Null)
        | (AvroKind::Boolean, AvroKind::Boolean)
        | (AvroKind::Int, AvroKind::Int)
        | (AvroKind::Long, AvroKind::Long)
        | (AvroKind::Float, AvroKind::Float)
        | (AvroKind::Double, AvroKind::Double)
        | (AvroKind::Bytes, AvroKind::Bytes)
        | (AvroKind::String, AvroKind::String)
        | (AvroKind::Array(_), AvroKind::Array(_))
        | (AvroKind::Map(_), AvroKind::Map(_)) => Some(MatchQuality::Exact),
        (AvroKind::Long, AvroKind::Int)
        | (AvroKind::Float, AvroKind::Int | AvroKind::Long)
        | (AvroKind::Double, AvroKind::Int | AvroKind::Long | AvroKind::Float)
        | (AvroKind::String, AvroKind::Bytes)
        | (AvroKind::Bytes, AvroKind::String) => Some(MatchQuality::Promoted),
        (
            AvroKind::Record { name: reader_side, .. },
            AvroKind::Record { name: writer_side, .. },
        )
        | (AvroKind::Enum { name: reader_side, .. }, AvroKind::Enum { name: writer_side, .. }) => {
            same_name(reader_side, writer_side)
        }
        (
            AvroKind::Fixed { name: reader_side, size },
            AvroKind::Fixed { name: writer_side, size: written },
        ) => same_name(reader_side, writer_side).filter(|_| size == written),
        _ => None,
    }
}

/// Matches two type names by full name, by unqualified name (Avro 1.12), or through an alias of the
/// reader type.
fn same_name(reader: &AvroName, writer: &AvroName) -> Option<MatchQuality> {
    if reader.full == writer.full || reader.aliases.contains(&writer.full) {
        return Some(MatchQuality::Exact);
    }
    let simple_alias = reader.aliases.iter().any(|alias| simple(alias) == writer.simple());
    (reader.simple() == writer.simple() || simple_alias).then_some(MatchQuality::SameSimpleName)
}
