//! Converts Avro logical types to and from their natural (human-readable) JSON form, such as
//! `"12.50"`, `"2026-03-01"` and `"2026-03-01T12:00:00Z"`.
//!
//! A logical type declared on an unsuitable underlying type is ignored, as the specification
//! requires. A value that has no natural form, such as a date after the year 9999, is shown as its
//! underlying type.

pub(super) mod decimal;
mod duration;
mod range;
mod time;

use super::{AvroKind, Decimal};
use serde_json::Value;
use std::fmt;
use std::str::FromStr;
use time::TimeUnit;

/// How an Avro value is written as JSON.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AvroJson {
    /// Logical types are strings: decimals, dates, times, UUIDs and durations. Union values are not
    /// wrapped.
    #[default]
    Natural,
    /// Logical types use their underlying types: numbers, and bytes as the characters U+0000 to
    /// U+00FF. Union values are not wrapped.
    Underlying,
    /// The JSON encoding of the Avro specification: like `Underlying`, but each union value is
    /// wrapped in an object that names its branch.
    Spec,
}

impl FromStr for AvroJson {
    type Err = String;

    fn from_str(text: &str) -> Result<AvroJson, String> {
        match text.to_ascii_lowercase().as_str() {
            "natural" => Ok(AvroJson::Natural),
            "underlying" => Ok(AvroJson::Underlying),
            "spec" => Ok(AvroJson::Spec),
            _ => Err("use `natural`, `underlying` or `spec`".to_owned()),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogicalType {
    Decimal(Decimal),
    /// A decimal that carries its scale with each value.
    BigDecimal,
    Uuid,
    Date,
    Time(TimeUnit),
    Timestamp(TimeUnit),
    LocalTimestamp(TimeUnit),
    Duration,
}

impl LogicalType {
    /// Returns the Avro logical type called `name`, or `None` if it is unknown or not allowed on
    /// the underlying type `kind`.
    pub(super) fn of(name: &str, kind: &AvroKind, decimal: Option<Decimal>) -> Option<LogicalType> {
        Some(match (name, kind) {
            ("decimal", AvroKind::Bytes | AvroKind::Fixed { size: 1..=decimal::LEN_MAX, .. }) => {
                LogicalType::Decimal(
                    decimal.filter(|decimal| decimal.scale <= decimal::DIGITS_MAX)?,
                )
            }
            ("big-decimal", AvroKind::Bytes) => LogicalType::BigDecimal,
            ("uuid", AvroKind::String | AvroKind::Fixed { size: 16, .. }) => LogicalType::Uuid,
            ("date", AvroKind::Int) => LogicalType::Date,
            ("time-millis", AvroKind::Int) => LogicalType::Time(TimeUnit::Millis),
            ("time-micros", AvroKind::Long) => LogicalType::Time(TimeUnit::Micros),
            ("timestamp-millis", AvroKind::Long) => LogicalType::Timestamp(TimeUnit::Millis),
            ("timestamp-micros", AvroKind::Long) => LogicalType::Timestamp(TimeUnit::Micros),
            ("timestamp-nanos", AvroKind::Long) => LogicalType::Timestamp(TimeUnit::Nanos),
            ("local-timestamp-millis", AvroKind::Long) => {
                LogicalType::LocalTimestamp(TimeUnit::Millis)
            }
            ("local-timestamp-micros", AvroKind::Long) => {
                LogicalType::LocalTimestamp(TimeUnit::Micros)
            }
            ("local-timestamp-nanos", AvroKind::Long) => {
                LogicalType::LocalTimestamp(TimeUnit::Nanos)
            }
            ("duration", AvroKind::Fixed { size: 12, .. }) => LogicalType::Duration,
            _ => return None,
        })
    }

    /// Parses a date, time or timestamp string into the `int` or `long` that Avro stores for this
    /// logical type.
    pub(super) fn parse_number(self, text: &str) -> Option<i64> {
        let text = text.trim();
        match self {
            LogicalType::Date => time::parse_date(text),
            LogicalType::Time(unit) => time::parse_time(text, unit),
            LogicalType::Timestamp(unit) => time::parse_timestamp(text, unit),
            LogicalType::LocalTimestamp(unit) => time::parse_local_timestamp(text, unit),
            _ => None,
        }
    }

    pub(super) fn format_number(self, number: i64) -> Option<String> {
        match self {
            LogicalType::Date => time::show_date(number),
            LogicalType::Time(unit) => time::show_time(number, unit),
            LogicalType::Timestamp(unit) => {
                time::show_datetime(number, unit).map(|text| text + "Z")
            }
            LogicalType::LocalTimestamp(unit) => time::show_datetime(number, unit),
            _ => None,
        }
    }

    /// Converts a count of this type's unit to the unit of `reader`, so that it stays the same
    /// time. Other numbers are unchanged. Returns `None` if the result does not fit a `long`.
    pub(super) fn convert_unit(self, number: i64, reader: LogicalType) -> Option<i64> {
        use LogicalType::{Date, LocalTimestamp, Time, Timestamp};
        match (self, reader) {
            (Time(from), Time(to))
            | (Timestamp(from) | LocalTimestamp(from), Timestamp(to) | LocalTimestamp(to)) => {
                to.count(i128::from(number) * from.nanos())
            }
            (Date, Timestamp(to) | LocalTimestamp(to)) => {
                to.count(i128::from(number) * time::NANOS_PER_DAY)
            }
            _ => Some(number),
        }
    }

    /// Converts the human-readable JSON form of a decimal, UUID or duration into the bytes that
    /// Avro stores. Returns `Ok(None)` if `value` is not in that form.
    pub(super) fn parse_bytes(
        self,
        value: &Value,
        size: Option<usize>,
    ) -> Result<Option<Vec<u8>>, String> {
        let text = value.as_str().map(str::trim);
        match self {
            LogicalType::Decimal(of) => decimal::encode(value, of, size),
            LogicalType::BigDecimal => decimal::encode_big(value),
            LogicalType::Uuid => {
                Ok(text.and_then(parse_uuid).map(|uuid| uuid.to_be_bytes().into()))
            }
            LogicalType::Duration => Ok(text.and_then(duration::parse)),
            _ => Ok(None),
        }
    }

    pub(super) fn format_bytes(self, bytes: &[u8]) -> Option<String> {
        match self {
            LogicalType::Decimal(of) => decimal::show(bytes, i64::try_from(of.scale).ok()?),
            LogicalType::BigDecimal => decimal::show_big(bytes),
            LogicalType::Uuid => {
                let hex = format!("{:032x}", u128::from_be_bytes(bytes.try_into().ok()?));
                Some([&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
            }
            LogicalType::Duration => duration::show(bytes),
            _ => None,
        }
    }

    /// Returns whether a string that does not parse as this logical type should be accepted as its
    /// raw underlying bytes. Typos such as `12,50` or `£12` must be rejected instead of being
    /// stored as characters.
    pub(super) fn is_underlying(self, text: &str, bytes: &[u8]) -> bool {
        let is_binary = text.chars().any(|char| char.is_control() && !char.is_whitespace())
            || !text.is_ascii() && !text.contains(|char: char| char.is_ascii_digit());
        match self {
            LogicalType::Decimal(of) => is_binary && decimal::fits(bytes, of),
            LogicalType::BigDecimal => decimal::show_big(bytes).is_some(),
            // Any sixteen bytes are a UUID, and no other spelling of one has that length.
            LogicalType::Uuid => true,
            _ => is_binary,
        }
    }
}

impl fmt::Display for LogicalType {
    /// Writes a description of the logical type with an example value, for error messages.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LogicalType::Decimal(_) | LogicalType::BigDecimal => r#"a decimal such as "12.50""#,
            LogicalType::Uuid => r#"a UUID such as "123e4567-e89b-12d3-a456-426614174000""#,
            LogicalType::Date => r#"a date such as "2026-03-01""#,
            LogicalType::Time(_) => r#"a time such as "12:30:00""#,
            LogicalType::Timestamp(_) => {
                r#"a timestamp with an offset, such as "2026-03-01T12:30:00Z""#
            }
            LogicalType::LocalTimestamp(_) => {
                r#"a timestamp without an offset, such as "2026-03-01T12:30:00""#
            }
            LogicalType::Duration => r#"an ISO 8601 duration such as "P1M2DT3.5S""#,
        })
    }
}

/// Parses a UUID written as 32 hexadecimal digits, with or without the four hyphens.
pub(super) fn parse_uuid(text: &str) -> Option<u128> {
    let lens: Vec<usize> = text.split('-').take(6).map(str::len).collect();
    let digits = text.replace('-', "");
    let is_uuid = matches!(lens[..], [32] | [8, 4, 4, 4, 12])
        && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    u128::from_str_radix(&digits, 16).ok().filter(|_| is_uuid)
}
