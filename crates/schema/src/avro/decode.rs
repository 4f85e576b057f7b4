//! Decodes one Avro binary datum to JSON, using the schema it was written with or a reader's.
//!
//! [`AvroJson`] selects the form of logical types and unions. Other bytes and fixed values become
//! strings of the characters U+0000 to U+00FF, and non-finite floats become `NaN`, `Infinity` and
//! `-Infinity` strings.
//!
//! Invariant: the size of the output for a bare datum is at most proportional to its length, apart
//! from a reader's defaults, which the limit on unpacked bytes bounds.

use super::datum::DatumCursor;
use super::transcode::Transcoder;
use super::{AvroJson, AvroKind, AvroSchema, LogicalType, TypeId, container};
use crate::error::PayloadFault;
use crate::limits::PayloadLimits;
use crate::typed;
use serde_json::{Map, Value};

/// Decoding may produce one JSON value per payload byte, plus this many. The limit stops a payload
/// that declares a huge number of zero-byte values, such as nulls in an array.
const FREE_VALUES_MAX: u64 = 100_000;
/// A reader's defaults and unions may multiply the number of values by this much.
const READER_VALUES_FACTOR: u64 = 8;
/// Maximum number of values in typed JSON. A record takes several hundred bytes of memory, and a
/// compressed container of a few kilobytes can hold millions.
const TYPED_VALUES_MAX: u64 = 400_000;
/// Number of bytes of output text (field names, enum symbols, decimals) that count as one value
/// against the limit on decoded values.
const TEXT_LEN_PER_VALUE: usize = 256;

/// Decodes a datum that was written with `schema`, as a value of `reader` if that is given.
pub(super) fn decode(
    schema: &AvroSchema,
    reader: Option<&AvroSchema>,
    payload: &[u8],
    form: AvroJson,
    limits: &PayloadLimits,
) -> Result<Value, PayloadFault> {
    bare_datum(schema, payload, Output { reader, form, is_typed: false }, limits)
}

/// Decodes a datum or a container file to typed JSON.
pub(super) fn decode_typed(
    schema: &AvroSchema,
    reader: Option<&AvroSchema>,
    payload: &[u8],
    limits: &PayloadLimits,
) -> Result<Value, PayloadFault> {
    let limits = &PayloadLimits { work_max: limits.work_max.min(TYPED_VALUES_MAX), ..*limits };
    let output = Output { reader, form: AvroJson::Natural, is_typed: true };
    let bare = || bare_datum(schema, payload, output, limits);
    if !payload.starts_with(container::MAGIC) {
        return bare();
    }
    if let Err(fault) = container::validate(schema, payload, limits) {
        return bare().map_err(|_| fault);
    }
    let mut records = Vec::new();
    let mut unpacked_len_max = limits.unpacked_len_max;
    container::read(schema, payload, limits, |schema, count, data, limits| {
        let limits = PayloadLimits { unpacked_len_max, ..*limits };
        let decoded = datums(schema, data, count, output, &limits)?;
        records.extend(decoded.values);
        unpacked_len_max = unpacked_len_max.saturating_sub(decoded.rewritten_len);
        Ok(decoded.work_left)
    })?;
    Ok(if records.len() == 1 { records.remove(0) } else { Value::Array(records) })
}

/// The JSON to decode a datum to.
#[derive(Clone, Copy)]
struct Output<'a> {
    reader: Option<&'a AvroSchema>,
    form: AvroJson,
    is_typed: bool,
}

fn bare_datum(
    schema: &AvroSchema,
    payload: &[u8],
    output: Output<'_>,
    limits: &PayloadLimits,
) -> Result<Value, PayloadFault> {
    let factor = if output.reader.is_some() { READER_VALUES_FACTOR } else { 1 };
    let paid = FREE_VALUES_MAX.saturating_add(payload.len() as u64).saturating_mul(factor);
    let limits = PayloadLimits { work_max: limits.work_max.min(paid), ..*limits };
    let mut decoded = datums(schema, payload, 1, output, &limits)?;
    match decoded.unread_len {
        0 => Ok(decoded.values.remove(0)),
        _ if payload.starts_with(container::MAGIC) => {
            Err(PayloadFault::new("", "is an Avro container file, not a datum"))
        }
        left => Err(PayloadFault::new("", format!("{left} bytes are left over after the datum"))),
    }
}

struct DecodedDatums {
    values: Vec<Value>,
    /// Number of bytes that follow the last datum.
    unread_len: usize,
    /// Size in bytes of the datums in the reader's schema; 0 without a reader.
    rewritten_len: usize,
    work_left: u64,
}

/// Decodes `count` consecutive datums that were written with `schema`.
fn datums(
    schema: &AvroSchema,
    data: &[u8],
    count: i64,
    output: Output<'_>,
    limits: &PayloadLimits,
) -> Result<DecodedDatums, PayloadFault> {
    if let Some(reader) = output.reader {
        let mut transcoder = Transcoder::new(reader, schema, data, limits);
        for _ in 0..count {
            transcoder.root()?;
        }
        let output = Output { reader: None, ..output };
        let decoded = datums(reader, &transcoder.out, count, output, limits)?;
        return Ok(DecodedDatums {
            values: decoded.values,
            unread_len: transcoder.walk.rest.len(),
            rewritten_len: transcoder.out.len(),
            work_left: decoded.work_left.min(transcoder.walk.work_left),
        });
    }
    let walk = DatumCursor::new(schema, data, limits);
    let mut decoder = DatumDecoder { walk, schema, form: output.form, is_typed: output.is_typed };
    let values = (0..count).map(|_| decoder.datum(schema.root)).collect::<Result<_, _>>()?;
    Ok(DecodedDatums {
        values,
        unread_len: decoder.walk.rest.len(),
        rewritten_len: 0,
        work_left: decoder.walk.work_left,
    })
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
                let symbol = &symbols[self.walk.symbol_index(symbols)?];
                self.charge_text(symbol)?;
                symbol.as_str().into()
            }
            AvroKind::Union(branches) => {
                let branch = self.walk.branch(branches)?;
                let value = self.nested_datum(branch)?;
                if self.form == AvroJson::Spec && !value.is_null() {
                    let name = schema.branch_name(branch);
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
        self.walk.spend_many(text.len() / TEXT_LEN_PER_VALUE)
    }

    fn nested_datum(&mut self, of: TypeId) -> Result<Value, PayloadFault> {
        self.walk.enter()?;
        let value = self.datum(of);
        self.walk.leave();
        value
    }

    /// Reads the blocks of an Avro array or map up to the terminating empty block.
    fn blocks(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<(), PayloadFault>,
    ) -> Result<(), PayloadFault> {
        loop {
            let count = self.walk.block_count()?;
            if count == 0 {
                return Ok(());
            }
            for _ in 0..count {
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
