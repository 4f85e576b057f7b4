//! Rewrites a datum of a writer's schema as a datum of a reader's schema, by Avro's schema
//! resolution. The result is then decoded like any other datum.
//!
//! Types, union branches and fields are matched by the functions of the compatibility check in
//! [`super::resolve`], so every pair of versions that the check accepts can be read. A pair that
//! it rejects fails only on the values that do not resolve.

use super::datum::DatumCursor;
use super::encode::{encode_default, write_len, write_long};
use super::resolve::{best_branch, can_match, match_cost, written_fields};
use super::{AvroField, AvroKind, AvroSchema, TypeId};
use crate::error::{PayloadFault, excerpt};
use crate::limits::PayloadLimits;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

/// Number of bytes that count as one step when the fields of a record are reordered.
const REORDERED_LEN_PER_STEP: usize = 1_024;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TypePair {
    reader: TypeId,
    writer: TypeId,
}

/// How the values of a writer's type become values of a reader's type.
enum Plan {
    /// The types have no members to match.
    Direct,
    /// The reader's type is a union, and the values belong to the branch at this index.
    Branch(usize),
    /// For each of the writer's symbols, the index of the reader's.
    Symbols(Vec<Option<usize>>),
    /// For each of the writer's fields, the indexes of the reader's fields that take its value.
    Fields(Vec<Vec<usize>>),
}

pub(super) struct Transcoder<'a> {
    reader: &'a AvroSchema,
    writer: &'a AvroSchema,
    pub(super) walk: DatumCursor<'a>,
    pub(super) out: Vec<u8>,
    limits: PayloadLimits,
    /// Each entry costs steps, which bounds their number.
    plans: BTreeMap<TypePair, Rc<Plan>>,
    /// Encoded defaults by record and field index. Each is also in `out`, which bounds their size.
    defaults: BTreeMap<(TypeId, usize), Vec<u8>>,
}

type TranscodeResult = Result<(), PayloadFault>;

impl<'a> Transcoder<'a> {
    pub(super) fn new(
        reader: &'a AvroSchema,
        writer: &'a AvroSchema,
        payload: &'a [u8],
        limits: &PayloadLimits,
    ) -> Transcoder<'a> {
        Transcoder {
            reader,
            writer,
            walk: DatumCursor::new(writer, payload, limits),
            out: Vec::new(),
            limits: *limits,
            plans: BTreeMap::new(),
            defaults: BTreeMap::new(),
        }
    }

    /// Rewrites one datum of the writer's root type, and appends it to `out`.
    pub(super) fn root(&mut self) -> TranscodeResult {
        self.datum(TypePair { reader: self.reader.root, writer: self.writer.root })
    }

    fn datum(&mut self, pair: TypePair) -> TranscodeResult {
        self.walk.spend()?;
        let reader = &self.reader.type_of(pair.reader).kind;
        let writer = &self.writer.type_of(pair.writer).kind;
        if let AvroKind::Union(branches) = writer {
            let branch = self.walk.branch(branches)?;
            return self.nested_datum(TypePair { writer: branch, ..pair });
        }
        let plan = self.plan(pair)?;
        match (&*plan, reader, writer) {
            (Plan::Branch(at), AvroKind::Union(branches), _) => {
                write_len(&mut self.out, *at);
                self.datum(TypePair { reader: branches[*at], ..pair })
            }
            (Plan::Symbols(indexes), _, AvroKind::Enum { symbols, .. }) => {
                let written = self.walk.symbol_index(symbols)?;
                let at = indexes[written].ok_or_else(|| {
                    let why = format!(
                        "the reader's {} has no symbol `{}` and no default",
                        self.reader.label(pair.reader),
                        excerpt(&symbols[written])
                    );
                    PayloadFault::new("", why)
                })?;
                write_len(&mut self.out, at);
                Ok(())
            }
            (
                Plan::Fields(targets),
                AvroKind::Record { fields, .. },
                AvroKind::Record { fields: written, .. },
            ) => self.record(pair.reader, fields, written, targets),
            (_, AvroKind::Array(reader), AvroKind::Array(writer)) => {
                let items = TypePair { reader: *reader, writer: *writer };
                self.blocks("[]", |transcoder| transcoder.nested_datum(items))
            }
            (_, AvroKind::Map(reader), AvroKind::Map(writer)) => {
                let values = TypePair { reader: *reader, writer: *writer };
                self.blocks("{}", |transcoder| {
                    let key = transcoder.walk.bytes()?;
                    write_len(&mut transcoder.out, key.len());
                    transcoder.out.extend(key);
                    transcoder.nested_datum(values)
                })
            }
            _ => self.scalar(pair),
        }
    }

    fn nested_datum(&mut self, pair: TypePair) -> TranscodeResult {
        self.walk.enter()?;
        let done = self.datum(pair);
        self.walk.leave();
        done?;
        self.check_len()
    }

    fn check_len(&self) -> TranscodeResult {
        if self.out.len() > self.limits.unpacked_len_max {
            return Err(PayloadFault::new("", "is larger than the limit allows for the reader"));
        }
        Ok(())
    }

    /// Returns the plan for two types, of which the writer's is not a union.
    fn plan(&mut self, pair: TypePair) -> Result<Rc<Plan>, PayloadFault> {
        if let Some(plan) = self.plans.get(&pair) {
            return Ok(Rc::clone(plan));
        }
        self.walk.spend_many(match_cost(self.reader, pair.reader))?;
        self.walk.spend_many(match_cost(self.writer, pair.writer))?;
        let plan = Rc::new(self.new_plan(pair).ok_or_else(|| {
            let why = format!(
                "was written as {}, which cannot be read as {}",
                self.writer.label(pair.writer),
                self.reader.label(pair.reader)
            );
            PayloadFault::new("", why)
        })?);
        self.plans.insert(pair, Rc::clone(&plan));
        Ok(plan)
    }

    fn new_plan(&self, pair: TypePair) -> Option<Plan> {
        let reader = &self.reader.type_of(pair.reader).kind;
        if let AvroKind::Union(branches) = reader {
            return best_branch(self.reader, branches, self.writer, pair.writer).map(Plan::Branch);
        }
        if !can_match(self.reader, pair.reader, self.writer, pair.writer) {
            return None;
        }
        Some(match (reader, &self.writer.type_of(pair.writer).kind) {
            (AvroKind::Enum { symbols, default, .. }, AvroKind::Enum { symbols: written, .. }) => {
                let indexes: BTreeMap<&String, usize> = symbols.iter().zip(0..).collect();
                let index = |symbol: &String| indexes.get(symbol).copied();
                let default = default.as_ref().and_then(index);
                Plan::Symbols(written.iter().map(|symbol| index(symbol).or(default)).collect())
            }
            (AvroKind::Record { fields, .. }, AvroKind::Record { fields: written, .. }) => {
                let mut targets = vec![Vec::new(); written.len()];
                for (at, source) in written_fields(fields, written).into_iter().enumerate() {
                    if let Some(source) = source {
                        targets[source].push(at);
                    }
                }
                Plan::Fields(targets)
            }
            _ => Plan::Direct,
        })
    }

    #[expect(clippy::cast_precision_loss, reason = "Avro promotes an integer to the nearest float")]
    fn scalar(&mut self, pair: TypePair) -> TranscodeResult {
        let reader = self.reader.type_of(pair.reader);
        let writer = self.writer.type_of(pair.writer);
        match (&reader.kind, &writer.kind) {
            (_, AvroKind::Int | AvroKind::Long) => {
                let number = match writer.kind {
                    AvroKind::Int => self.walk.int()?.into(),
                    _ => self.walk.long()?,
                };
                let number = match (writer.logical, reader.logical) {
                    (Some(from), Some(to)) => from.convert_unit(number, to).ok_or_else(|| {
                        PayloadFault::new("", format!("`{number}` overflows the reader's unit"))
                    })?,
                    _ => number,
                };
                match reader.kind {
                    AvroKind::Float => self.out.extend((number as f32).to_le_bytes()),
                    AvroKind::Double => self.out.extend((number as f64).to_le_bytes()),
                    _ => write_long(&mut self.out, number),
                }
            }
            (AvroKind::Double, AvroKind::Float) => {
                let bytes = self.walk.take(4)?.try_into().expect("four were taken");
                self.out.extend(f64::from(f32::from_le_bytes(bytes)).to_le_bytes());
            }
            // The other pairs, including `string` and `bytes`, have the same encoding.
            _ => {
                let before = self.walk.rest;
                self.walk.datum(pair.writer)?;
                self.out.extend(&before[..before.len() - self.walk.rest.len()]);
            }
        }
        Ok(())
    }

    /// Rewrites the blocks of an array or map. `mark` stands for an item in the path of a fault.
    fn blocks(
        &mut self,
        mark: &str,
        mut item: impl FnMut(&mut Self) -> TranscodeResult,
    ) -> TranscodeResult {
        loop {
            let count = self.walk.block_count()?;
            // The step limit ends the loop long before a count that is cut off here.
            write_long(&mut self.out, i64::try_from(count).unwrap_or(i64::MAX));
            if count == 0 {
                return Ok(());
            }
            for _ in 0..count {
                item(self).map_err(|fault| fault.with_path_prefix(mark))?;
            }
        }
    }

    fn record(
        &mut self,
        record: TypeId,
        fields: &[AvroField],
        written: &[AvroField],
        targets: &[Vec<usize>],
    ) -> TranscodeResult {
        let under = |field: &AvroField, fault: PayloadFault| {
            fault.with_path_prefix(&field.name).with_path_prefix(".")
        };
        // The values are appended in the writer's order, then the defaults.
        let start = self.out.len();
        let mut parts: Vec<Option<Range<usize>>> = vec![None; fields.len()];
        for (source, targets) in written.iter().zip(targets) {
            if targets.is_empty() {
                self.walk.nested_datum(source.of).map_err(|fault| under(source, fault))?;
            }
            let value = self.walk.rest;
            for at in targets {
                self.walk.rest = value;
                let begin = self.out.len() - start;
                self.nested_datum(TypePair { reader: fields[*at].of, writer: source.of })
                    .map_err(|fault| under(&fields[*at], fault))?;
                parts[*at] = Some(begin..self.out.len() - start);
            }
        }
        for (at, field) in fields.iter().enumerate() {
            if parts[at].is_none() {
                let begin = self.out.len() - start;
                self.default(record, at, field).map_err(|fault| under(field, fault))?;
                parts[at] = Some(begin..self.out.len() - start);
            }
        }
        if !parts.iter().flatten().is_sorted_by_key(|part| part.start) {
            let unordered = self.out.split_off(start);
            self.walk.spend_many(unordered.len() / REORDERED_LEN_PER_STEP)?;
            for part in parts.into_iter().flatten() {
                self.out.extend(&unordered[part]);
            }
        }
        Ok(())
    }

    /// Appends the default of `field`, which has the index `at` in the reader's type `record`.
    fn default(&mut self, record: TypeId, at: usize, field: &AvroField) -> TranscodeResult {
        self.walk.spend()?;
        if !self.defaults.contains_key(&(record, at)) {
            let value = field.default.as_ref().ok_or_else(|| {
                PayloadFault::new("", "is not in the writer's schema and has no default")
            })?;
            let work_left = &mut self.walk.work_left;
            let encoded = encode_default(self.reader, field.of, value, &self.limits, work_left)?;
            self.defaults.insert((record, at), encoded);
        }
        self.out.extend(&self.defaults[&(record, at)]);
        self.check_len()
    }
}
