//! Logical types in their natural JSON form: `"12.50"`, `"2026-03-01"`, `"2026-03-01T12:00:00Z"`.
//!
//! A logical type on an underlying type that it does not annotate is ignored, as the specification
//! says. A value that has no natural form, such as a date after the year 9999, is shown as its
//! underlying type.

pub(super) mod decimal;
mod duration;
mod time;

use super::{Decimal, Kind};
use serde_json::Value;
use std::fmt;
use std::str::FromStr;
use time::Unit;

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
    /// The JSON encoding of the specification: as `Underlying`, and a union's value is wrapped in an
    /// object that names its branch.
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
pub(super) enum Logical {
    Decimal(Decimal),
    /// A decimal that carries its scale with each value.
    BigDecimal,
    Uuid,
    Date,
    Time(Unit),
    Timestamp(Unit),
    LocalTimestamp(Unit),
    Duration,
}

impl Logical {
    /// Returns the logical type called `name`, if it may annotate `kind`.
    pub(super) fn of(name: &str, kind: &Kind, decimal: Option<Decimal>) -> Option<Logical> {
        Some(match (name, kind) {
            ("decimal", Kind::Bytes | Kind::Fixed { size: 1..=decimal::LEN_MAX, .. }) => {
                Logical::Decimal(decimal.filter(|decimal| decimal.scale <= decimal::DIGITS_MAX)?)
            }
            ("big-decimal", Kind::Bytes) => Logical::BigDecimal,
            ("uuid", Kind::String | Kind::Fixed { size: 16, .. }) => Logical::Uuid,
            ("date", Kind::Int) => Logical::Date,
            ("time-millis", Kind::Int) => Logical::Time(Unit::Millis),
            ("time-micros", Kind::Long) => Logical::Time(Unit::Micros),
            ("timestamp-millis", Kind::Long) => Logical::Timestamp(Unit::Millis),
            ("timestamp-micros", Kind::Long) => Logical::Timestamp(Unit::Micros),
            ("timestamp-nanos", Kind::Long) => Logical::Timestamp(Unit::Nanos),
            ("local-timestamp-millis", Kind::Long) => Logical::LocalTimestamp(Unit::Millis),
            ("local-timestamp-micros", Kind::Long) => Logical::LocalTimestamp(Unit::Micros),
            ("local-timestamp-nanos", Kind::Long) => Logical::LocalTimestamp(Unit::Nanos),
            ("duration", Kind::Fixed { size: 12, .. }) => Logical::Duration,
            _ => return None,
        })
    }

    /// Returns the number that `text` stands for, for the types that annotate `int` and `long`.
    pub(super) fn parse_number(self, text: &str) -> Option<i64> {
        let text = text.trim();
        match self {
            Logical::Date => time::parse_date(text),
            Logical::Time(unit) => time::parse_time(text, unit),
            Logical::Timestamp(unit) => time::parse_timestamp(text, unit),
            Logical::LocalTimestamp(unit) => time::parse_local_timestamp(text, unit),
            _ => None,
        }
    }

    pub(super) fn show_number(self, number: i64) -> Option<String> {
        match self {
            Logical::Date => time::show_date(number),
            Logical::Time(unit) => time::show_time(number, unit),
            Logical::Timestamp(unit) => time::show_datetime(number, unit).map(|text| text + "Z"),
            Logical::LocalTimestamp(unit) => time::show_datetime(number, unit),
            _ => None,
        }
    }

    /// Returns the bytes that `value` stands for, for the types that annotate `bytes` and `fixed`.
    /// `Ok(None)` means that `value` is not in the natural form.
    pub(super) fn parse_bytes(
        self,
        value: &Value,
        size: Option<usize>,
    ) -> Result<Option<Vec<u8>>, String> {
        let text = value.as_str().map(str::trim);
        match self {
            Logical::Decimal(of) => decimal::encode(value, of, size),
            Logical::BigDecimal => decimal::encode_big(value),
            Logical::Uuid => Ok(text.and_then(parse_uuid).map(|uuid| uuid.to_be_bytes().into())),
            Logical::Duration => Ok(text.and_then(duration::parse)),
            _ => Ok(None),
        }
    }

    pub(super) fn show_bytes(self, bytes: &[u8]) -> Option<String> {
        match self {
            Logical::Decimal(of) => decimal::show(bytes, i64::try_from(of.scale).ok()?),
            Logical::BigDecimal => decimal::show_big(bytes),
            Logical::Uuid => {
                let hex = format!("{:032x}", u128::from_be_bytes(bytes.try_into().ok()?));
                Some([&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
            }
            Logical::Duration => duration::show(bytes),
            _ => None,
        }
    }

    /// Returns whether `text`, which is not in the natural form, can only be meant as the underlying
    /// `bytes`. Mistyped text such as `12,50` or `£12` must not be stored as its characters.
    pub(super) fn is_underlying(self, text: &str, bytes: &[u8]) -> bool {
        let is_binary = text.chars().any(|char| char.is_control() && !char.is_whitespace())
            || !text.is_ascii() && !text.contains(|char: char| char.is_ascii_digit());
        match self {
            Logical::Decimal(of) => is_binary && decimal::fits(bytes, of),
            Logical::BigDecimal => decimal::show_big(bytes).is_some(),
            // Any sixteen bytes are a UUID, and no other spelling of one has that length.
            Logical::Uuid => true,
            _ => is_binary,
        }
    }
}

impl fmt::Display for Logical {
    /// Writes what the type is, with an example.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Logical::Decimal(_) | Logical::BigDecimal => r#"a decimal such as "12.50""#,
            Logical::Uuid => r#"a UUID such as "123e4567-e89b-12d3-a456-426614174000""#,
            Logical::Date => r#"a date such as "2026-03-01""#,
            Logical::Time(_) => r#"a time such as "12:30:00""#,
            Logical::Timestamp(_) => {
                r#"a timestamp with an offset, such as "2026-03-01T12:30:00Z""#
            }
            Logical::LocalTimestamp(_) => {
                r#"a timestamp without an offset, such as "2026-03-01T12:30:00""#
            }
            Logical::Duration => r#"an ISO 8601 duration such as "P1M2DT3.5S""#,
        })
    }
}

/// Reads 32 hexadecimal digits, with or without the four hyphens.
pub(super) fn parse_uuid(text: &str) -> Option<u128> {
    let lens: Vec<usize> = text.split('-').take(6).map(str::len).collect();
    let digits = text.replace('-', "");
    let is_uuid = matches!(lens[..], [32] | [8, 4, 4, 4, 12])
        && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
    u128::from_str_radix(&digits, 16).ok().filter(|_| is_uuid)
}
