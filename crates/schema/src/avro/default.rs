//! Checks that the default of a field is a value of the field's type.
//!
//! A union's default may match any branch (Avro 1.12; up to 1.11 it had to match the first). Trying
//! the branches of nested unions multiplies, so the steps are counted.

use super::{AvroKind, AvroSchema, TypeId};
use crate::error::excerpt;
use crate::json::text::whole_numbers;
use serde_json::Value;

/// Maximum number of steps for checking all field defaults of one definition.
const STEPS_MAX: u64 = 2_000_000;

pub(super) struct DefaultChecker<'a> {
    schema: &'a AvroSchema,
    steps_left: u64,
}

/// The innermost part of a default that does not match its type, and the field names that lead to
/// it, innermost first.
struct DefaultMismatch<'a> {
    of: TypeId,
    value: &'a Value,
    missing_field: Option<&'a str>,
    fields: Vec<&'a str>,
}

impl<'a> DefaultChecker<'a> {
    pub(super) fn new(schema: &'a AvroSchema) -> DefaultChecker<'a> {
        DefaultChecker { schema, steps_left: STEPS_MAX }
    }

    /// Checks that `value` is a valid default for the type `of`. The error text omits the field
    /// name.
    pub(super) fn check(&mut self, of: TypeId, value: &'a Value) -> Result<(), String> {
        let Err(mismatch) = self.fits(of, value) else { return Ok(()) };
        if self.steps_left == 0 {
            return Err(format!("the defaults take more than {STEPS_MAX} steps to check"));
        }
        let label = self.schema.label(mismatch.of);
        let why = match (&self.schema.type_of(mismatch.of).kind, mismatch.missing_field) {
            (_, Some(field)) => format!("lacks field `{field}` of {label}, which has no default"),
            (AvroKind::Enum { .. }, _) => format!("is not a symbol of {label}"),
            (AvroKind::Union(_), _) => {
                format!("fits no branch of the union {label}; give a value of one of the branches")
            }
            _ => format!("is not a value of type {label}"),
        };
        let fields = mismatch.fields.iter().rev();
        let within: String = fields.map(|field| format!("(in field `{field}` of it) ")).collect();
        Err(format!("{within}default `{}` {why}", excerpt(&mismatch.value.to_string())))
    }

    fn fits(&mut self, of: TypeId, value: &'a Value) -> Result<(), DefaultMismatch<'a>> {
        let mismatch =
            |missing_field| DefaultMismatch { of, value, missing_field, fields: Vec::new() };
        let kind = &self.schema.type_of(of).kind;
        let steps = match kind {
            AvroKind::Union(branches) => branches.len(),
            AvroKind::Record { fields, .. } => fields.len(),
            AvroKind::Enum { symbols, .. } => symbols.len() / 16,
            _ => value.as_str().map_or(0, str::len) / 16,
        };
        self.steps_left = self.steps_left.saturating_sub(1 + steps as u64);
        let fits = match (kind, value) {
            _ if self.steps_left == 0 => false,
            (AvroKind::Null, Value::Null)
            | (AvroKind::Boolean, Value::Bool(_))
            | (AvroKind::Float | AvroKind::Double, Value::Number(_))
            | (AvroKind::String, Value::String(_)) => true,
            (AvroKind::Int, Value::Number(_)) => {
                whole_numbers(value).as_i64().is_some_and(|number| i32::try_from(number).is_ok())
            }
            (AvroKind::Long, Value::Number(_)) => whole_numbers(value).is_i64(),
            // Avro's Java library writes non-finite floats as strings, and readers accept them.
            (AvroKind::Float | AvroKind::Double, Value::String(text)) => {
                matches!(text.as_str(), "NaN" | "Infinity" | "-Infinity" | "INF" | "-INF")
            }
            (AvroKind::Bytes, Value::String(text)) => is_bytes(text),
            (AvroKind::Fixed { size, .. }, Value::String(text)) => {
                is_bytes(text) && text.chars().count() == *size
            }
            (AvroKind::Enum { symbols, .. }, Value::String(symbol)) => symbols.contains(symbol),
            (AvroKind::Array(items), Value::Array(listed)) => {
                return listed.iter().try_for_each(|item| self.fits(*items, item));
            }
            (AvroKind::Map(values), Value::Object(entries)) => {
                return entries.values().try_for_each(|item| self.fits(*values, item));
            }
            (AvroKind::Union(branches), _) => {
                branches.iter().any(|branch| self.fits(*branch, value).is_ok())
            }
            (AvroKind::Record { fields, .. }, Value::Object(entries)) => {
                return fields.iter().try_for_each(|field| match entries.get(&field.name) {
                    Some(inner) => self.fits(field.of, inner).map_err(|mut inner| {
                        inner.fields.push(&field.name);
                        inner
                    }),
                    None if field.default.is_some() => Ok(()),
                    None => Err(mismatch(Some(&field.name))),
                });
            }
            _ => false,
        };
        if fits { Ok(()) } else { Err(mismatch(None)) }
    }
}

/// Returns whether `text` is a valid Avro bytes default: only the characters U+0000 to U+00FF.
fn is_bytes(text: &str) -> bool {
    text.chars().all(|char| u32::from(char) <= 0xFF)
}
