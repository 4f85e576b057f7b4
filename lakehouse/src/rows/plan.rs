//! Maps the fields of a message schema version to a table's columns once, as a `Plan`, and uses
//! that mapping to write decoded payloads into the columns.

use super::column::Column;
use super::comment;
use super::fixed::Conflict;
use super::names::{self, Place};
use super::shape::{Field, Scalar, Shape};
use super::value::{Cell, Fit, Misfit, Value};
use super::version::Version;
use iceberg::spec::{NestedField, PrimitiveType, Schema, StructType, Type};
use std::collections::HashMap;

/// Maximum size, in bytes, of one row's decoded values. Even a short payload can expand to very
/// many nulls.
const ROW_SIZE_MAX: usize = 128 << 20;

/// Checks that each table column has the type of its field in the message schema `version`. A
/// message with a value in a mismatched field becomes a row with the `error` column set, unless the
/// value is a string for a string column.
pub fn check_version(table: &Schema, version: &Version) -> Result<(), Conflict> {
    let mut conflicts = Vec::new();
    Targets::new(table.as_struct(), &version.fields, None, &mut conflicts);
    if conflicts.is_empty() { Ok(()) } else { Err(Conflict(conflicts)) }
}

pub(super) struct Plan {
    targets: Targets,
    is_wrapped: bool,
}

impl Plan {
    pub(super) fn new(table: &Schema, version: &Version) -> Plan {
        let targets = Targets::new(table.as_struct(), &version.fields, None, &mut Vec::new());
        Plan { targets, is_wrapped: version.is_wrapped }
    }
}

/// Maps the name of each message field that has a column to that column's index and the conversion
/// that fills it.
struct Targets(HashMap<String, (usize, Step)>);

enum Step {
    Scalar(Scalar),
    LongAsDouble,
    /// The field allows several types, but its column holds plain strings. A value that is not a
    /// string fails with this error message.
    OnlyString(String),
    Struct(Targets),
    List(Box<Step>),
    Map(Box<Step>),
    Conflict(String),
}

impl Targets {
    fn new(
        of: &StructType,
        fields: &[Field],
        parent: Option<&str>,
        conflicts: &mut Vec<String>,
    ) -> Targets {
        let places = names::assign(of.fields(), fields, parent.is_none());
        let targets = fields.iter().zip(places).filter_map(|(field, place)| {
            let Place::Column(at) = place else { return None };
            let column = &of.fields()[at];
            let step = Step::new(column, comment::is_json(column), &field.shape, parent, conflicts);
            Some((field.name.clone(), (at, step)))
        });
        Targets(targets.collect())
    }
}

impl Step {
    fn new(
        column: &NestedField,
        is_json: bool,
        shape: &Shape,
        parent: Option<&str>,
        conflicts: &mut Vec<String>,
    ) -> Step {
        let name = names::path(parent, &column.name);
        let path = Some(name.as_str());
        let required = match &*column.field_type {
            Type::Struct(of) => of.fields().iter().find(|inner| inner.required),
            Type::List(of) => Some(&of.element_field).filter(|inner| inner.required),
            Type::Map(of) => Some(&of.value_field).filter(|inner| inner.required),
            _ => None,
        };
        let mut conflict = |why: String| {
            conflicts.push(why.clone());
            why
        };
        if let Some(inner) = required {
            let name = names::path(path, &inner.name);
            let why = format!("column `{name}` is required, but must be optional");
            return Step::Conflict(conflict(why));
        }
        let mut mismatch = |of: &Type| {
            let of = if of.is_struct() { "struct".to_owned() } else { of.to_string() };
            conflict(format!("column `{name}` is {of}, but the schema has {shape}"))
        };
        match (&*column.field_type, shape) {
            // Whether a string column holds JSON text or plain strings depends on the column's
            // `doc`, not on the message schema, so a column never holds both.
            (Type::Primitive(PrimitiveType::String), _) if is_json => Step::Scalar(Scalar::Json),
            (
                of @ Type::Primitive(PrimitiveType::String),
                Shape::Scalar(Scalar::Json) | Shape::Struct(_),
            ) => Step::OnlyString(mismatch(of)),
            (Type::Primitive(of), Shape::Scalar(scalar)) if *of == scalar.column_type() => {
                Step::Scalar(*scalar)
            }
            // The next two arms let older messages into a column that has since been widened: from
            // long to double, or to another decimal type.
            (Type::Primitive(PrimitiveType::Double), Shape::Scalar(Scalar::Long)) => {
                Step::LongAsDouble
            }
            (
                &Type::Primitive(PrimitiveType::Decimal { precision, scale }),
                Shape::Scalar(Scalar::Decimal { .. }),
            ) => Step::Scalar(Scalar::Decimal { precision, scale }),
            (Type::Struct(of), Shape::Struct(fields)) => {
                Step::Struct(Targets::new(of, fields, path, conflicts))
            }
            (Type::List(of), Shape::List(item)) => {
                Step::List(Step::new(&of.element_field, is_json, item, path, conflicts).into())
            }
            (Type::Map(of), Shape::Map(value))
                if *of.key_field.field_type == Type::Primitive(PrimitiveType::String) =>
            {
                Step::Map(Step::new(&of.value_field, is_json, value, path, conflicts).into())
            }
            (of, _) => Step::Conflict(mismatch(of)),
        }
    }
}

/// Writes one row. After a failure, the caller cuts the columns back to the previous row.
#[derive(Default)]
pub(super) struct Writer {
    /// Whether some of the payload's data was dropped or approximated in the columns.
    pub(super) is_lossy: bool,
    pub(super) size: usize,
}

impl Writer {
    pub(super) fn row(
        &mut self,
        plan: &Plan,
        value: &dyn Value,
        columns: &mut [Column],
        row: usize,
    ) -> Fit {
        if !value.is_null() {
            if !plan.is_wrapped {
                return self.fields(&plan.targets, value, columns, row);
            }
            if let Some((at, step)) = plan.targets.0.values().next() {
                columns[*at].resize(row);
                return self.value(step, value, &mut columns[*at]);
            }
        }
        self.is_lossy = true;
        Ok(())
    }

    fn fields(
        &mut self,
        targets: &Targets,
        value: &dyn Value,
        columns: &mut [Column],
        row: usize,
    ) -> Fit {
        value.entries(&mut |name, value| {
            let Some((at, step)) = targets.0.get(name) else {
                self.is_lossy = true;
                return Ok(());
            };
            let column = &mut columns[*at];
            // If a JSON object repeats a key, the last value wins, as it does in schema validation.
            self.is_lossy |= column.len() > row;
            column.resize(row);
            self.value(step, value, column).map_err(|misfit| misfit.within(name))
        })
    }

    fn value(&mut self, step: &Step, value: &dyn Value, column: &mut Column) -> Fit {
        let row = column.len();
        if value.is_null() {
            column.resize(row + 1);
            return Ok(());
        }
        match step {
            Step::Conflict(why) => return Err(Misfit::new(why)),
            Step::Scalar(scalar) => {
                let cell = value.scalar(*scalar, &mut self.is_lossy)?;
                self.spend(cell.heap_size())?;
                column.push(&cell);
            }
            Step::OnlyString(why) => {
                let cell = value
                    .scalar(Scalar::String, &mut self.is_lossy)
                    .map_err(|_| Misfit::new(why))?;
                self.is_lossy |= value.is_ambiguous();
                self.spend(cell.heap_size())?;
                column.push(&cell);
            }
            Step::LongAsDouble => {
                let Cell::Long(long) = value.scalar(Scalar::Long, &mut self.is_lossy)? else {
                    return Err(Misfit::not_a(Scalar::Long));
                };
                column.push(&super::scalars::long_as_double(long, &mut self.is_lossy));
            }
            Step::Struct(targets) => {
                self.fields(targets, value, column.children(), row)?;
                column.close();
            }
            Step::List(step) => {
                let items = &mut column.children()[0];
                let first = items.len();
                value.items(&mut |item| {
                    let index = items.len() - first;
                    self.spend(items.slot_size())?;
                    self.value(step, item, items).map_err(|misfit| misfit.within(index))
                })?;
                column.close();
            }
            Step::Map(step) => {
                let pair = column.children();
                let first = pair[0].len();
                value.entries(&mut |key, value| {
                    self.spend(key.len() + pair[0].slot_size() + pair[1].slot_size())?;
                    pair[0].push(&Cell::text(key));
                    self.value(step, value, &mut pair[1]).map_err(|misfit| misfit.within(key))
                })?;
                // Some query engines refuse to read a file in which a map has duplicate keys.
                if pair[0].has_duplicates_from(first) {
                    return Err(Misfit::new("has the same key twice"));
                }
                column.close();
            }
        }
        Ok(())
    }

    fn spend(&mut self, size: usize) -> Fit {
        self.size += size;
        if self.size > ROW_SIZE_MAX {
            return Err(Misfit::new(format!(
                "needs more than {} MiB as a row",
                ROW_SIZE_MAX >> 20
            )));
        }
        Ok(())
    }
}
