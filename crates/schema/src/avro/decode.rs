//! Decodes one Avro binary datum to JSON, using the schema it was written with.
//!
//! [`AvroJson`] selects the form of logical types and unions. Other bytes and fixed values become
//! strings of the characters U+0000 to U+00FF, and non-finite floats become `NaN`, `Infinity` and
//! `-Infinity` strings.
//!
//! Invariant: the size of the output for a bare datum is at most proportional to its length.

use super::datum::DatumCursor;
use super::{AvroJson, AvroKind, AvroSchema, LogicalType, TypeId, container};
use crate::error::PayloadFault;
use crate::limits::PayloadLimits;
use crate::typed;
use serde_json::{Map, Value};

/// Decoding may produce one JSON value per payload byte, plus this many. The limit stops a payload
/// that declares a huge number of zero-byte values, such as nulls in an array.
const FREE_VALUES_MAX: u64 = 100_000;
/// Maximum number of values in typed JSON. A record takes several hundred bytes of memory, and a
/// compressed container of a few kilobytes can hold millions.
const TYPED_VALUES_MAX: u64 = 400_000;
/// Number of bytes of output text (field names, enum symbols, decimals) that count as one value
/// against the limit on decoded values.
const TEXT_LEN_PER_VALUE: usize = 256;

pub(super) fn decode(
    schema: &AvroSchema,
    payload: &[u8],
    form: AvroJson,
    limits: &PayloadLimits,
) -> Result<Value, PayloadFault> {
    bare_datum(schema, payload, form, false, limits)
}

/// Decodes a datum or a container file to typed JSON.
pub(super) fn decode_typed(
    schema: &AvroSchema,
    payload: &[u8],
    limits: &PayloadLimits,
) -> Result<Value, PayloadFault> {
    let limits = &PayloadLimits { work_max: limits.work_max.min(TYPED_VALUES_MAX), ..*limits };
    let bare = || bare_datum(schema, payload, AvroJson::Natural, true, limits);
    if !payload.starts_with(container::MAGIC) {
        return bare();
    }
    if let Err(fault) = container::validate(schema, payload, limits) {
        return bare().map_err(|_| fault);
    }
    let mut records = Vec::new();
    container::read(schema, payload, limits, |schema, count, data, limits| {
        let walk = DatumCursor::new(schema, data, limits);
        let mut reader = DatumDecoder { walk, schema, form: AvroJson::Natural, is_typed: true };
        for _ in 0..count {
            records.push(reader.datum(schema.root)?);
        }
        Ok(reader.walk.work_left)
    })?;
    Ok(if records.len() == 1 { records.remove(0) } else { Value::Array(records) })
}

fn bare_datum(
    schema: &AvroSchema,
    payload: &[u8],
    form: AvroJson,
    is_typed: bool,
    limits: &PayloadLimits,
) -> Result<Value, PayloadFault> {
    let paid = FREE_VALUES_MAX.saturating_add(payload.len() as u64);
    let limits = PayloadLimits { work_max: limits.work_max.min(paid), ..*limits };
    let mut reader =
        DatumDecoder { walk: DatumCursor::new(schema, payload, &limits), schema, form, is_typed };
    let value = reader.datum(schema.root)?;
    match reader.walk.rest.len() {
        0 => Ok(value),
        _ if payload.starts_with(container::MAGIC) => {
            Err(PayloadFault::new("", "is an Avro container file, not a datum"))
        }
        left => Err(PayloadFault::new("", format!("{left} bytes are left over after the datum"))),
    }
}

struct DatumDecoder<'a> {
    walk: DatumCursor<'a>,
    schema: &'a AvroSchema,
    form: AvroJson,
    /// Whether the output is typed JSON.
    is_typed: bool,
}

impl DatumDecoder<'_> {
    fn datum(&mut self, of: TypeId) -> Result<Value, PayloadFault> {
        self.walk.spend()?;
        let schema = self.schema;
        let is_typed = self.is_typed;
        let float = |number| if is_typed { typed::float(number) } else { float(number) };
        let logical = schema.type_of(of).logical.filter(|_| self.form == AvroJson::Natural);
        let number = |number: i64| match logical.and_then(|logical| logical.format_number(number)) {
            Some(text) if is_typed && matches!(logical, Some(LogicalType::Timestamp(_))) => {
                typed::timestamp(&text)
            }
            Some(text) => Value::String(text),
            None if is_typed => typed::integer(number),
            None => number.into(),
        };
        let binary = |reader: &mut Self, bytes: &[u8]| match logical
            .and_then(|logical| logical.format_bytes(bytes))
        {
            Some(text) => reader.charge_text(&text).map(|()| Value::String(text)),
            None if is_typed => Ok(typed::bytes(bytes)),
            None => Ok(latin1_string(bytes)),
        };
        Ok(match &schema.type_of(of).kind {
            AvroKind::Null => Value::Null,
            AvroKind::Boolean => Value::Bool(self.walk.boolean()?),
            AvroKind::Int => number(self.walk.int()?.into()),
            AvroKind::Long => number(self.walk.long()?),
            AvroKind::Float => {
                let bytes = self.walk.take(4)?.try_into().expect("four were taken");
                let number = f32::from_le_bytes(bytes);
                // By way of text, so that 0.1 does not become 0.10000000149011612.
                let shortest = number.to_string().parse().unwrap_or_else(|_| f64::from(number));
                float(shortest)
            }
            AvroKind::Double => {
                let bytes = self.walk.take(8)?.try_into().expect("eight were taken");
                float(f64::from_le_bytes(bytes))
            }
            AvroKind::Bytes => self.walk.bytes().and_then(|bytes| binary(self, bytes))?,
            AvroKind::String => text(self.walk.bytes()?)?.into(),
            AvroKind::Fixed { size, .. } => {
                self.walk.take(*size).and_then(|bytes| binary(self, bytes))?
            }
            AvroKind::Enum { symbols, .. } => {
                let at = self.walk.int()?;
                let symbol = usize::try_from(at).ok().and_then(|at| symbols.get(at));
                let symbol = symbol.ok_or_else(|| {
                    let why = format!("enum index `{at}` is not below {}", symbols.len());
                    PayloadFault::new("", why)
                })?;
                self.charge_text(symbol)?;
                symbol.as_str().into()
            }
            AvroKind::Union(branches) => {
                let at = self.walk.long()?;
                let branch = usize::try_from(at).ok().and_then(|at| branches.get(at));
                let branch = branch.ok_or_else(|| {
                    let why = format!("union index `{at}` is not below {}", branches.len());
                    PayloadFault::new("", why)
                })?;
                let value = self.nested_datum(*branch)?;
                if self.form == AvroJson::Spec && !value.is_null() {
                    let name = schema.branch_name(*branch);
                    self.charge_text(name)?;
                    Value::Object(Map::from_iter([(name.to_owned(), value)]))
                } else {
                    value
                }
            }
            AvroKind::Array(items) => {
                let mut listed = Vec::new();
                self.blocks(|reader| {
                    listed.push(
                        reader
                            .nested_datum(*items)
                            .map_err(|fault| fault.with_path_prefix("[]"))?,
                    );
                    Ok(())
                })?;
                Value::Array(listed)
            }
            AvroKind::Map(values) => {
                let mut entries = Map::new();
                self.blocks(|reader| {
                    let key = text(reader.walk.bytes()?)?;
                    let key = if is_typed { typed::key(key) } else { key.to_owned() };
                    entries.insert(
                        key,
                        reader
                            .nested_datum(*values)
                            .map_err(|fault| fault.with_path_prefix("{}"))?,
                    );
                    Ok(())
                })?;
                Value::Object(entries)
            }
            AvroKind::Record { fields, .. } => {
                let mut entries = Map::new();
                for field in fields {
                    let value = self.nested_datum(field.of);
                    let value = value.map_err(|fault| {
                        fault.with_path_prefix(&field.name).with_path_prefix(".")
                    })?;
                    self.charge_text(&field.name)?;
                    entries.insert(field.name.clone(), value);
                }
                Value::Object(entries)
            }
        })
    }

    /// Counts output text that does not come from the payload, such as field names, against the
    /// limit on decoded values.
    fn charge_text(&mut self, text: &str) -> Result<(), PayloadFault> {
        (0..text.len() / TEXT_LEN_PER_VALUE).try_for_each(|_| self.walk.spend())
    }

    fn nested_datum(&mut self, of: TypeId) -> Result<Value, PayloadFault> {
        self.walk.enter()?;
        let value = self.datum(of);
        self.walk.leave();
        value
    }

    /// Reads the blocks of an Avro array or map up to the terminating empty block. A block's
    /// optional byte size is ignored, because it is needed only to skip the block.
    fn blocks(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<(), PayloadFault>,
    ) -> Result<(), PayloadFault> {
        loop {
            let count = self.walk.long()?;
            if count == 0 {
                return Ok(());
            }
            if count < 0 {
                self.walk.long()?;
            }
            for _ in 0..count.unsigned_abs() {
                item(self)?;
            }
        }
    }
}

fn text(bytes: &[u8]) -> Result<&str, PayloadFault> {
    std::str::from_utf8(bytes).map_err(|_| PayloadFault::new("", "string is not UTF-8"))
}

fn latin1_string(bytes: &[u8]) -> Value {
    bytes.iter().copied().map(char::from).collect::<String>().into()
}

fn float(number: f64) -> Value {
    if number.is_nan() {
        return "NaN".into();
    }
    match serde_json::Number::from_f64(number) {
        Some(number) => Value::Number(number),
        None if number > 0.0 => "Infinity".into(),
        None => "-Infinity".into(),
    }
}
