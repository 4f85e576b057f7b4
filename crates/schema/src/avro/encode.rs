//! Encodes a JSON value as one Avro binary datum that [`AvroSchema::validate`] accepts.
//!
//! Bytes and fixed values are strings of the characters U+0000 to U+00FF, as in the specification.
//! A union value either names its branch (`{"string": "x"}`) or is bare and takes the first branch
//! that accepts it.
//!
//! Some values can be converted: a date for an int, `1.0` for a long, a JSON number for a decimal.
//! A value is converted only if it does not fit as it is, so `1.0` in `["long", "double"]` is a
//! double.

use super::logical::parse_uuid;
use super::{AvroJson, AvroKind, AvroSchema, LogicalType, TypeId};
use crate::error::{PayloadFault, excerpt};
use crate::json::text::whole_numbers;
use crate::limits::PayloadLimits;
use crate::typed;
use serde_json::{Map, Value};

pub(super) fn encode(
    schema: &AvroSchema,
    value: &Value,
    form: AvroJson,
    limits: &PayloadLimits,
) -> Result<Vec<u8>, PayloadFault> {
    let write = |converts| {
        let mut writer = DatumEncoder { converts, ..DatumEncoder::new(schema, form, limits) };
        writer.datum(schema.root, value).map(|()| writer.out)
    };
    write(false).or_else(|_| write(true))
}

/// Encodes the JSON of a client that marks its bytes with [`typed::BYTES`].
pub(super) fn encode_typed(
    schema: &AvroSchema,
    value: &Value,
    limits: &PayloadLimits,
) -> Result<Vec<u8>, PayloadFault> {
    let write = |converts| {
        let natural = DatumEncoder::new(schema, AvroJson::Natural, limits);
        let mut writer = DatumEncoder { converts, marks_bytes: true, ..natural };
        writer.datum(schema.root, value).map(|()| writer.out)
    };
    write(false).or_else(|_| write(true))
}

/// Encodes the default of a field of type `of`, and subtracts its steps from `work_left`.
pub(super) fn encode_default(
    schema: &AvroSchema,
    of: TypeId,
    default: &Value,
    limits: &PayloadLimits,
    work_left: &mut u64,
) -> Result<Vec<u8>, PayloadFault> {
    let limits = PayloadLimits { work_max: *work_left, ..*limits };
    let mut writer =
        DatumEncoder { converts: true, ..DatumEncoder::new(schema, AvroJson::Underlying, &limits) };
    writer.default(of, default)?;
    *work_left = writer.work_left;
    Ok(writer.out)
}

struct DatumEncoder<'a> {
    schema: &'a AvroSchema,
    form: AvroJson,
    /// Whether lossless conversions are allowed, such as `1.0` to a long or a date string to an
    /// int.
    converts: bool,
    /// Whether the client marks its bytes. In a union, a string then prefers any branch to raw
    /// bytes, and marked bytes prefer those to a map.
    marks_bytes: bool,
    /// True while the encoder is testing which union branch accepts a value. Errors are expected
    /// then, so their text is not built.
    is_probing: bool,
    /// True within a field's default, where a union value never names its branch and a record's
    /// unknown keys are ignored.
    is_default: bool,
    out: Vec<u8>,
    /// Maximum output size in bytes. Field defaults can make the datum much longer than the input.
    len_max: usize,
    /// Remaining work budget. Trying the branches of nested unions can take exponential time.
    work_left: u64,
    depth_left: u32,
}

type EncodeResult = Result<(), PayloadFault>;

impl<'a> DatumEncoder<'a> {
    fn new(schema: &'a AvroSchema, form: AvroJson, limits: &PayloadLimits) -> DatumEncoder<'a> {
        DatumEncoder {
            schema,
            form,
            converts: false,
            marks_bytes: false,
            is_probing: false,
            is_default: false,
            out: Vec::new(),
            len_max: limits.unpacked_len_max,
            work_left: limits.work_max,
            depth_left: limits.depth_max,
        }
    }

    fn datum(&mut self, of: TypeId, value: &Value) -> EncodeResult {
        let work_left = self.work_left.checked_sub(1).filter(|_| self.out.len() <= self.len_max);
        self.work_left = work_left.ok_or_else(|| {
            PayloadFault::new("", "takes more work to encode than the limit allows")
        })?;
        let schema = self.schema;
        let is_probing = self.is_probing;
        let logical = schema.type_of(of).logical.filter(|_| self.form == AvroJson::Natural);
        let wrong = || match logical {
            _ if is_probing => PayloadFault::new("", ""),
            Some(logical) => invalid_value(value, &format!("is not {logical}")),
            None => invalid_value(value, &format!("is not a value of type {}", schema.label(of))),
        };
        match &schema.type_of(of).kind {
            AvroKind::Null => value.is_null().then_some(()).ok_or_else(wrong)?,
            AvroKind::Boolean => self.out.push(u8::from(value.as_bool().ok_or_else(wrong)?)),
            AvroKind::Int => {
                let number =
                    self.integer(value, logical).filter(|number| i32::try_from(*number).is_ok());
                self.long(number.ok_or_else(wrong)?);
            }
            AvroKind::Long => self.long(self.integer(value, logical).ok_or_else(wrong)?),
            AvroKind::Float => {
                let number = float(value).ok_or_else(wrong)?;
                #[expect(
                    clippy::cast_possible_truncation,
                    reason = "rounding to the nearest float is intended"
                )]
                self.out.extend((number as f32).to_le_bytes());
            }
            AvroKind::Double => self.out.extend(float(value).ok_or_else(wrong)?.to_le_bytes()),
            AvroKind::Bytes => {
                let bytes = self.binary(value, logical, None)?.ok_or_else(wrong)?;
                self.bytes(&bytes);
            }
            AvroKind::String => {
                let text =
                    value.as_str().filter(|text| logical.is_none() || parse_uuid(text).is_some());
                self.bytes(text.ok_or_else(wrong)?.as_bytes());
            }
            AvroKind::Fixed { size, .. } => {
                let bytes = self.binary(value, logical, Some(*size))?;
                self.out.extend(bytes.ok_or_else(wrong)?);
            }
            AvroKind::Enum { symbols, .. } => {
                let symbol = value.as_str().ok_or_else(wrong)?;
                let at = symbols.iter().position(|known| known == symbol).ok_or_else(wrong)?;
                self.len(at);
            }
            AvroKind::Union(branches) => {
                self.is_probing = true;
                let taken = self.union(branches, value);
                self.is_probing = is_probing;
                taken
                    .ok_or_else(|| self.fault_of_optional(branches, value).unwrap_or_else(wrong))?;
            }
            AvroKind::Array(items) => self.array(*items, value.as_array().ok_or_else(wrong)?)?,
            AvroKind::Map(values) => self.map(*values, value.as_object().ok_or_else(wrong)?)?,
            AvroKind::Record { .. } => self.record(of, value.as_object().ok_or_else(wrong)?)?,
        }
        Ok(())
    }

    fn integer(&self, value: &Value, logical: Option<LogicalType>) -> Option<i64> {
        match value {
            _ if value.is_i64() || !self.converts => value.as_i64(),
            Value::String(text) => logical?.parse_number(text),
            Value::Number(_) => whole_numbers(value).as_i64(),
            _ => None,
        }
    }

    /// Converts a JSON value to the content of an Avro `bytes`, or of a `fixed` of `size` bytes.
    /// Returns `None` if the value cannot represent that type.
    fn binary(
        &self,
        value: &Value,
        logical: Option<LogicalType>,
        size: Option<usize>,
    ) -> Result<Option<Vec<u8>>, PayloadFault> {
        // Unlike a string, this form cannot be taken for a union's `string` or for a logical type.
        if (self.converts || self.marks_bytes)
            && !self.is_default
            && let Some((typed::BYTES, Value::String(text))) =
                value.as_object().and_then(single_entry)
        {
            return Ok(
                latin1_bytes(text).filter(|bytes| size.is_none_or(|size| bytes.len() == size))
            );
        }
        let text = value.as_str();
        let raw =
            text.and_then(latin1_bytes).filter(|bytes| size.is_none_or(|size| bytes.len() == size));
        let Some(logical) = logical else { return Ok(raw) };
        // Text that is also valid as raw bytes is parsed as the logical type even when conversions
        // are off.
        if raw.is_none() && !self.converts {
            return Ok(None);
        }
        let natural = logical.parse_bytes(value, size).map_err(|why| invalid_value(value, &why))?;
        Ok(natural.or(raw.filter(|bytes| logical.is_underlying(text.unwrap_or_default(), bytes))))
    }

    /// Returns the encoding error of `value` for the non-null branch of an optional type such as
    /// `["null", T]`, which is more specific than an error about the union.
    fn fault_of_optional(&mut self, branches: &[TypeId], value: &Value) -> Option<PayloadFault> {
        let schema = self.schema;
        let mut others =
            branches.iter().filter(|of| !matches!(schema.type_of(**of).kind, AvroKind::Null));
        match (others.next(), others.next()) {
            (Some(only), None) if !self.is_probing => self.nested_datum(*only, value).err(),
            _ => None,
        }
    }

    fn nested_datum(&mut self, of: TypeId, value: &Value) -> EncodeResult {
        let deeper = self.depth_left.checked_sub(1);
        self.depth_left = deeper
            .ok_or_else(|| PayloadFault::new("", "is nested deeper than the limit allows"))?;
        let done = self.datum(of, value);
        self.depth_left += 1;
        done
    }

    /// Encodes `value` with the union branch it names, or else with the first branch that accepts
    /// it. Returns `None` if no branch does.
    fn union(&mut self, branches: &[TypeId], value: &Value) -> Option<()> {
        let schema = self.schema;
        if !self.is_default
            && let Some((name, inner)) = value.as_object().and_then(single_entry)
        {
            let named = |branch: &&TypeId| schema.branch_name(**branch) == name;
            let at = branches.iter().position(|branch| named(&branch));
            if let Some(at) = at
                && self.branch(at, branches[at], inner)
            {
                return Some(());
            }
        }
        let is_typed = self.marks_bytes && !self.is_default;
        let entry = value.as_object().and_then(single_entry);
        let is_marked = matches!(entry, Some((typed::BYTES, Value::String(_))));
        let comes_last = |at: &usize| {
            let branch = schema.type_of(branches[*at]);
            let is_binary = matches!(branch.kind, AvroKind::Bytes | AvroKind::Fixed { .. });
            let is_raw = is_binary && branch.logical.is_none();
            is_typed && ((value.is_string() && is_raw) || (is_marked && !is_binary))
        };
        let first = |writer: &mut Self| {
            let preferred = (0..branches.len()).filter(|at| !comes_last(at));
            let last = (0..branches.len()).filter(|at| comes_last(at));
            preferred.chain(last).find(|at| writer.branch(*at, branches[*at], value)).map(drop)
        };
        if self.converts && (value.is_number() || value.is_string()) {
            self.converts = false;
            let taken = first(self);
            self.converts = true;
            return taken.or_else(|| first(self));
        }
        first(self)
    }

    /// Tries to encode `value` as the union branch at index `at`. On failure, writes nothing and
    /// returns false.
    fn branch(&mut self, at: usize, of: TypeId, value: &Value) -> bool {
        let before = self.out.len();
        self.len(at);
        let taken = self.nested_datum(of, value).is_ok();
        if !taken {
            self.out.truncate(before);
        }
        taken
    }

    fn array(&mut self, items: TypeId, listed: &[Value]) -> EncodeResult {
        if !listed.is_empty() {
            self.len(listed.len());
            for (at, item) in listed.iter().enumerate() {
                self.nested_datum(items, item)
                    .map_err(|fault| fault.with_path_prefix(&format!("[{at}]")))?;
            }
        }
        self.out.push(0);
        Ok(())
    }

    fn map(&mut self, values: TypeId, entries: &Map<String, Value>) -> EncodeResult {
        if !entries.is_empty() {
            self.len(entries.len());
            for (key, value) in entries {
                self.bytes(key.as_bytes());
                self.nested_datum(values, value)
                    .map_err(|fault| fault.with_path_prefix(&format!("{{{key}}}")))?;
            }
        }
        self.out.push(0);
        Ok(())
    }

    fn record(&mut self, of: TypeId, entries: &Map<String, Value>) -> EncodeResult {
        let AvroKind::Record { name, fields } = &self.schema.type_of(of).kind else {
            return Ok(());
        };
        let under =
            |field: &str, fault: PayloadFault| fault.with_path_prefix(field).with_path_prefix(".");
        let is_unknown = |key: &&String| fields.iter().all(|field| field.name != **key);
        if !self.is_default
            && let Some(unknown) = entries.keys().find(is_unknown)
        {
            let why = format!("record {} has no field `{}`", name.full, excerpt(unknown));
            return Err(PayloadFault::new("", why));
        }
        for field in fields {
            let written = match (entries.get(&field.name), &field.default) {
                (Some(value), _) => self.nested_datum(field.of, value),
                (None, Some(default)) => self.default(field.of, default),
                (None, None) => Err(PayloadFault::new("", "is missing and has no default")),
            };
            written.map_err(|fault| under(&field.name, fault))?;
        }
        Ok(())
    }

    fn default(&mut self, of: TypeId, default: &Value) -> EncodeResult {
        // A default is written in the schema as its underlying type.
        let form = std::mem::replace(&mut self.form, AvroJson::Underlying);
        let was_default = std::mem::replace(&mut self.is_default, true);
        let written = self.nested_datum(of, default);
        self.form = form;
        self.is_default = was_default;
        written
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.len(bytes.len());
        self.out.extend(bytes);
    }

    fn len(&mut self, len: usize) {
        write_len(&mut self.out, len);
    }

    fn long(&mut self, number: i64) {
        write_long(&mut self.out, number);
    }
}

pub(super) fn write_len(out: &mut Vec<u8>, len: usize) {
    write_long(out, i64::try_from(len).expect("an in-memory length fits in i64"));
}

/// Appends a number in zigzag encoding: seven bits to a byte, the lowest first.
pub(super) fn write_long(out: &mut Vec<u8>, number: i64) {
    let mut rest = (number.cast_unsigned() << 1) ^ (number >> 63).cast_unsigned();
    while rest > 0x7F {
        out.push(rest.to_le_bytes()[0] | 0x80);
        rest >>= 7;
    }
    out.push(rest.to_le_bytes()[0]);
}

fn invalid_value(value: &Value, why: &str) -> PayloadFault {
    PayloadFault::new("", format!("`{}` {why}", excerpt(&value.to_string())))
}

impl AvroSchema {
    /// Returns the name of a union branch in the Avro specification's JSON encoding.
    pub(super) fn branch_name(&self, of: TypeId) -> &str {
        match &self.type_of(of).kind {
            AvroKind::Null => "null",
            AvroKind::Boolean => "boolean",
            AvroKind::Int => "int",
            AvroKind::Long => "long",
            AvroKind::Float => "float",
            AvroKind::Double => "double",
            AvroKind::Bytes => "bytes",
            AvroKind::String => "string",
            AvroKind::Array(_) => "array",
            AvroKind::Map(_) => "map",
            AvroKind::Union(_) => "union",
            AvroKind::Record { name, .. }
            | AvroKind::Enum { name, .. }
            | AvroKind::Fixed { name, .. } => &name.full,
        }
    }
}

/// Returns the key and value of a JSON object that has exactly one entry, and `None` for any other
/// object.
fn single_entry(entries: &Map<String, Value>) -> Option<(&str, &Value)> {
    let mut each = entries.iter();
    let first = each.next()?;
    each.next().is_none().then_some((first.0.as_str(), first.1))
}

/// Reads a JSON number, or a string that spells NaN or an infinity.
fn float(value: &Value) -> Option<f64> {
    match value.as_str() {
        Some("NaN") => Some(f64::NAN),
        Some("Infinity" | "INF") => Some(f64::INFINITY),
        Some("-Infinity" | "-INF") => Some(f64::NEG_INFINITY),
        Some(_) => None,
        None => value.as_f64(),
    }
}

/// Converts each character to one byte (Latin-1). Returns `None` if a character is above U+00FF.
fn latin1_bytes(text: &str) -> Option<Vec<u8>> {
    text.chars().map(|char| u8::try_from(u32::from(char)).ok()).collect()
}
