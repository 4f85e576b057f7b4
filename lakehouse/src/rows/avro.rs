//! Maps an Avro schema to column types, and reads the Avro values that `Schema::decode_typed`
//! returns.

use super::scalars;
use super::shape::{Expansion, Field, JSON, Scalar, Shape};
use super::value::{Cell, EachEntry, EachItem, Fit, Misfit, Value};
use danube_schema::{AvroKind, AvroSchema, LogicalType};
use serde_json::Value as Json;
use std::collections::BTreeSet;

/// Iceberg's maximum decimal precision, in digits. Wider decimals are stored as strings.
const PRECISION_MAX: u64 = 38;

pub(super) fn shape(schema: &AvroSchema) -> Shape {
    of_type(schema, schema.root(), &mut Expansion::new())
}

fn of_type(schema: &AvroSchema, id: usize, expansion: &mut Expansion<usize>) -> Shape {
    let of = schema.type_of(id);
    if let Some(logical) = of.logical {
        return Shape::Scalar(match logical {
            LogicalType::Date => Scalar::Date,
            LogicalType::Timestamp(_) => Scalar::Timestamp,
            LogicalType::Decimal(of)
                if (of.scale.max(1)..=PRECISION_MAX).contains(&of.precision) =>
            {
                Scalar::Decimal { precision: of.precision as u32, scale: of.scale as u32 }
            }
            _ => Scalar::String,
        });
    }
    match &of.kind {
        AvroKind::Null => JSON,
        AvroKind::Boolean => Shape::Scalar(Scalar::Boolean),
        AvroKind::Int | AvroKind::Long => Shape::Scalar(Scalar::Long),
        AvroKind::Float | AvroKind::Double => Shape::Scalar(Scalar::Double),
        AvroKind::Bytes | AvroKind::Fixed { .. } => Shape::Scalar(Scalar::Binary),
        AvroKind::String | AvroKind::Enum { .. } => Shape::Scalar(Scalar::String),
        AvroKind::Array(item) => {
            expansion.nest(id, 1, |inner| Shape::List(of_type(schema, *item, inner).into()))
        }
        AvroKind::Map(value) => {
            expansion.nest(id, 2, |inner| Shape::Map(of_type(schema, *value, inner).into()))
        }
        AvroKind::Union(branches) => {
            let mut others =
                branches.iter().filter(|id| !matches!(schema.type_of(**id).kind, AvroKind::Null));
            match (others.next(), others.next()) {
                (Some(only), None) => of_type(schema, *only, expansion),
                _ => JSON,
            }
        }
        AvroKind::Record { fields, .. } => expansion.nest(id, fields.len(), |inner| {
            let fields = fields.iter().map(|field| Field {
                name: field.name.clone(),
                shape: of_type(schema, field.of, inner),
            });
            Shape::Struct(fields.collect())
        }),
    }
}

/// Returns whether some union has two branches that are both objects, or both strings, in JSON.
pub(super) fn has_ambiguous_union(schema: &AvroSchema) -> bool {
    let is_object = |id: &&usize| {
        matches!(schema.type_of(**id).kind, AvroKind::Record { .. } | AvroKind::Map(_))
    };
    let is_string = |id: &&usize| {
        let of = schema.type_of(**id);
        of.logical.is_some()
            || matches!(
                of.kind,
                AvroKind::String | AvroKind::Bytes | AvroKind::Enum { .. } | AvroKind::Fixed { .. }
            )
    };
    let mut pending = vec![schema.root()];
    let mut seen = BTreeSet::new();
    while let Some(id) = pending.pop() {
        match &schema.type_of(id).kind {
            _ if !seen.insert(id) => {}
            AvroKind::Array(inner) | AvroKind::Map(inner) => pending.push(*inner),
            AvroKind::Record { fields, .. } => pending.extend(fields.iter().map(|field| field.of)),
            AvroKind::Union(of) => {
                if of.iter().filter(is_object).count() > 1
                    || of.iter().filter(is_string).count() > 1
                {
                    return true;
                }
                pending.extend(of);
            }
            _ => {}
        }
    }
    false
}

/// An Avro value in JSON form. A value that plain JSON cannot hold is wrapped as
/// `{"$TYPE": "TEXT"}`, and an ordinary key that begins with `$` is escaped with a second `$`.
pub(super) struct Datum<'a> {
    pub(super) json: &'a Json,
    /// Whether the schema has a union with two branches that look alike in JSON. See
    /// [`has_ambiguous_union`].
    pub(super) is_ambiguous: bool,
}

impl Datum<'_> {
    fn cell(&self, of: Scalar, is_lossy: &mut bool) -> Option<Cell<'_>> {
        let json = self.json;
        let long = || json.as_i64().or_else(|| json["$integer"].as_str()?.parse().ok());
        match of {
            Scalar::Boolean => json.as_bool().map(Cell::Boolean),
            Scalar::Long => long().map(Cell::Long),
            // Accept integers too: the schema embedded in an Avro container file may have a
            // narrower type than the registered one.
            Scalar::Double => match long() {
                Some(long) => Some(scalars::long_as_double(long, is_lossy)),
                None => json
                    .as_f64()
                    .or_else(|| json["$float"].as_str()?.parse().ok())
                    .map(Cell::Double),
            },
            Scalar::String => json.as_str().map(Cell::text),
            Scalar::Binary => {
                Some(Cell::Bytes(json["$bytes"].as_str()?.chars().map(|byte| byte as u8).collect()))
            }
            Scalar::Date => scalars::date(json.as_str()?),
            Scalar::Timestamp => scalars::timestamp(json["$timestamp"].as_str()?, is_lossy),
            Scalar::Decimal { precision, scale } => {
                scalars::decimal(json.as_str()?, precision, scale)
            }
            Scalar::Json => {
                *is_lossy |= self.is_ambiguous;
                Some(Cell::string(plain(json).to_string()))
            }
        }
    }
}

impl Value for Datum<'_> {
    fn is_null(&self) -> bool {
        self.json.is_null()
    }

    fn is_ambiguous(&self) -> bool {
        self.is_ambiguous
    }

    fn scalar(&self, of: Scalar, is_lossy: &mut bool) -> Fit<Cell<'_>> {
        self.cell(of, is_lossy).ok_or_else(|| Misfit::not_a(of))
    }

    fn entries(&self, each: EachEntry<'_>) -> Fit {
        let entries =
            self.json.as_object().ok_or_else(|| Misfit::new("is not one record or map"))?;
        entries.iter().try_for_each(|(key, json)| each(plain_key(key), &Datum { json, ..*self }))
    }

    fn items(&self, each: EachItem<'_>) -> Fit {
        let items = self.json.as_array().ok_or_else(|| Misfit::new("is not an array"))?;
        items.iter().try_for_each(|json| each(&Datum { json, ..*self }))
    }
}

fn plain(json: &Json) -> Json {
    match json {
        Json::Array(items) => items.iter().map(plain).collect(),
        Json::Object(entries) => match entries.iter().next() {
            Some((key, Json::String(text))) if key == "$integer" => text.parse::<i64>().ok().into(),
            Some((key, text)) if key.starts_with('$') && !key.starts_with("$$") => text.clone(),
            _ => entries.iter().map(|(key, value)| (plain_key(key), plain(value))).collect(),
        },
        scalar => scalar.clone(),
    }
}

fn plain_key(key: &str) -> &str {
    key.strip_prefix('$').unwrap_or(key)
}
