//! Checks that one Avro schema can encode every value of another. Fields are matched by name only,
//! and the names of types do not matter, because a value has none.

use super::{DEPTH_MAX, STEPS_MAX};
use crate::avro::{AvroField, AvroKind, AvroSchema, LogicalType, TypeId};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

pub(super) fn refusal(old: &AvroSchema, new: &AvroSchema) -> Option<String> {
    let mut comparison = Comparison { old, new, results: BTreeMap::new(), steps: 0, depth: 0 };
    let refusal = comparison.pair(old.root(), new.root()).err()?;
    let place = refusal.field.map_or("the value".to_owned(), |name| format!("field `{name}`"));
    Some(match refusal.reason {
        Reason::Removed => format!("{place} is removed or renamed"),
        Reason::Required => format!("{place} must now be given"),
        Reason::Symbol(symbol) => format!("{place} can no longer be `{symbol}`"),
        Reason::Type => format!("{place} has another type"),
    })
}

#[derive(Clone, Copy)]
struct Refusal<'a> {
    /// The innermost field around the refused value.
    field: Option<&'a str>,
    reason: Reason<'a>,
}

#[derive(Clone, Copy)]
enum Reason<'a> {
    Removed,
    Required,
    Symbol(&'a str),
    Type,
}

const OTHER_TYPE: Refusal<'static> = Refusal { field: None, reason: Reason::Type };

struct Comparison<'a> {
    old: &'a AvroSchema,
    new: &'a AvroSchema,
    /// The result for each pair of an old and a new type. A pair that is still being compared
    /// counts as fitting, which ends recursion.
    results: BTreeMap<(TypeId, TypeId), Result<(), Refusal<'a>>>,
    steps: usize,
    depth: usize,
}

impl<'a> Comparison<'a> {
    fn pair(&mut self, old: TypeId, new: TypeId) -> Result<(), Refusal<'a>> {
        self.steps += 1;
        if self.steps > STEPS_MAX || self.depth == DEPTH_MAX {
            return Ok(());
        }
        if let Some(result) = self.results.get(&(old, new)) {
            return *result;
        }
        self.results.insert((old, new), Ok(()));
        self.depth += 1;
        let result = self.compare(old, new);
        self.depth -= 1;
        self.results.insert((old, new), result);
        result
    }

    fn compare(&mut self, old_id: TypeId, new_id: TypeId) -> Result<(), Refusal<'a>> {
        let old = self.old.type_of(old_id);
        let new = self.new.type_of(new_id);
        match (&old.kind, &new.kind) {
            (AvroKind::Union(branches), _) => {
                branches.iter().try_for_each(|branch| self.pair(*branch, new_id))
            }
            (_, AvroKind::Union(branches)) => self.any_branch(old_id, branches),
            (AvroKind::Array(old), AvroKind::Array(new))
            | (AvroKind::Map(old), AvroKind::Map(new)) => self.pair(*old, *new),
            (AvroKind::Record { fields: old, .. }, AvroKind::Record { fields: new, .. }) => {
                self.fields(old, new)
            }
            (AvroKind::Enum { symbols: old, .. }, AvroKind::Enum { symbols: new, .. }) => {
                self.symbols(old, new)
            }
            (old_kind, new_kind) => {
                let fits = match (old.logical, new.logical) {
                    (Some(old), Some(new)) => logical_fits(old, new),
                    (Some(LogicalType::Uuid), None) => matches!(new_kind, AvroKind::String),
                    (Some(_), None) | (None, Some(LogicalType::Uuid)) => false,
                    (None, _) => scalar_fits(old_kind, new_kind),
                };
                if fits { Ok(()) } else { Err(OTHER_TYPE) }
            }
        }
    }

    /// Succeeds if a branch takes the old type. Otherwise returns the most specific refusal.
    fn any_branch(&mut self, old: TypeId, branches: &[TypeId]) -> Result<(), Refusal<'a>> {
        let mut best = OTHER_TYPE;
        for branch in branches {
            let Err(refusal) = self.pair(old, *branch) else { return Ok(()) };
            if refusal.field.is_some() || !matches!(refusal.reason, Reason::Type) {
                best = refusal;
            }
        }
        Err(best)
    }

    fn fields(&mut self, old: &'a [AvroField], new: &'a [AvroField]) -> Result<(), Refusal<'a>> {
        self.steps += old.len() + new.len();
        let mut unmatched: BTreeMap<&str, &AvroField> =
            new.iter().map(|field| (field.name.as_str(), field)).collect();
        for old_field in old {
            let field = Some(old_field.name.as_str());
            let Some(new_field) = unmatched.remove(old_field.name.as_str()) else {
                return Err(Refusal { field, reason: Reason::Removed });
            };
            if old_field.default.is_some() && new_field.default.is_none() {
                return Err(Refusal { field, reason: Reason::Required });
            }
            self.pair(old_field.of, new_field.of)
                .map_err(|refusal| Refusal { field: refusal.field.or(field), ..refusal })?;
        }
        match unmatched.into_iter().find(|(_, field)| field.default.is_none()) {
            Some((name, _)) => Err(Refusal { field: Some(name), reason: Reason::Required }),
            None => Ok(()),
        }
    }

    fn symbols(&mut self, old: &'a [String], new: &[String]) -> Result<(), Refusal<'a>> {
        self.steps += old.len() + new.len();
        let kept: BTreeSet<&String> = new.iter().collect();
        match old.iter().find(|symbol| !kept.contains(symbol)) {
            Some(symbol) => Err(Refusal { field: None, reason: Reason::Symbol(symbol) }),
            None => Ok(()),
        }
    }
}

fn scalar_fits(old: &AvroKind, new: &AvroKind) -> bool {
    use AvroKind::{Boolean, Bytes, Double, Enum, Fixed, Float, Int, Long, Null, String};
    match (old, new) {
        (Null, Null)
        | (Boolean, Boolean)
        | (Int, Int)
        | (Int | Long, Long)
        | (Int | Long | Float | Double, Float | Double)
        | (String | Enum { .. }, String)
        | (Bytes | Fixed { .. }, Bytes) => true,
        (Fixed { size: old, .. }, Fixed { size: new, .. }) => old == new,
        _ => false,
    }
}

/// Returns whether the values of one logical type fit another. The unit of a time does not matter.
fn logical_fits(old: LogicalType, new: LogicalType) -> bool {
    match (old, new) {
        (LogicalType::Decimal(old), LogicalType::Decimal(new)) => {
            new.scale >= old.scale
                && new.precision.saturating_sub(new.scale)
                    >= old.precision.saturating_sub(old.scale)
        }
        (LogicalType::Decimal(_), LogicalType::BigDecimal) => true,
        _ => discriminant(&old) == discriminant(&new),
    }
}
