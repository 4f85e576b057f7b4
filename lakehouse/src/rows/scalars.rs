//! Converts numbers, dates and times to cells, and detects what the conversion loses.

use super::value::Cell;
use chrono::{DateTime, NaiveDate, NaiveTime};
use std::ops::Range;

const MICROS_PER_DAY: i64 = 86_400_000_000;
/// The years 1 to 9999 in microseconds since 1970. Many readers fail on a table with other years.
pub(super) const TIMESTAMPS: Range<i64> = -62_135_596_800_000_000..253_402_300_800_000_000;

pub(super) fn date(text: &str) -> Option<Cell<'static>> {
    let date: NaiveDate = text.parse().ok()?;
    let micros = date.and_time(NaiveTime::MIN).and_utc().timestamp_micros();
    // Require the full `YYYY-MM-DD`: the parser also accepts `01-02-03`, which need not mean the
    // year 1.
    let is_valid = text.len() == 10 && TIMESTAMPS.contains(&micros);
    is_valid.then_some(Cell::Days((micros / MICROS_PER_DAY) as i32))
}

pub(super) fn timestamp(text: &str, is_lossy: &mut bool) -> Option<Cell<'static>> {
    let at = DateTime::parse_from_rfc3339(text).ok()?;
    // The parser drops the digits after the ninth.
    let fraction = text.bytes().skip("2026-01-01T00:00:00.".len()).take_while(u8::is_ascii_digit);
    *is_lossy |= fraction.skip(9).any(|digit| digit != b'0');
    instant(at.timestamp(), at.timestamp_subsec_nanos(), is_lossy)
}

/// Converts a Unix time to a timestamp in microseconds. Sets `is_lossy` if that drops nanoseconds,
/// or during a leap second, when `nanos` is a second or more.
pub(super) fn instant(seconds: i64, nanos: u32, is_lossy: &mut bool) -> Option<Cell<'static>> {
    *is_lossy |= !nanos.is_multiple_of(1000) || nanos >= 1_000_000_000;
    let micros = seconds.checked_mul(1_000_000)?.checked_add((nanos / 1000).into())?;
    TIMESTAMPS.contains(&micros).then_some(Cell::Long(micros))
}

/// Parses a 64-bit integer. Also accepts `1.0` and `1e3`, which are integers in JSON Schema.
pub(super) fn long(text: &str) -> Option<Cell<'static>> {
    text.parse().ok().or_else(|| unscaled(text, 0)?.try_into().ok()).map(Cell::Long)
}

pub(super) fn decimal(text: &str, precision: u32, scale: u32) -> Option<Cell<'static>> {
    let unscaled = unscaled(text, scale)?;
    (unscaled.unsigned_abs() < 10_u128.checked_pow(precision)?).then_some(Cell::Unscaled(unscaled))
}

/// Parses a finite double. Sets `is_lossy` unless the double can be printed with the same digits as
/// `text`.
pub(super) fn double(text: &str, is_lossy: &mut bool) -> Option<Cell<'static>> {
    let number = text.parse().ok().filter(|number: &f64| number.is_finite())?;
    if text.len() > f64::DIGITS as usize || !number.is_normal() {
        let is_exact = significand(text).is_some_and(|written| {
            let Some(places) = written.0.checked_ilog10() else { return true };
            let prints_as = |text: String| significand(&text) == Some(written);
            prints_as(format!("{number:e}")) || prints_as(format!("{number:.0$e}", places as usize))
        });
        *is_lossy |= !is_exact || text.parse().is_ok_and(|whole: i128| whole != number as i128);
    }
    Some(Cell::Double(number))
}

pub(super) fn long_as_double(long: i64, is_lossy: &mut bool) -> Cell<'static> {
    let double = long as f64;
    *is_lossy |= double as i128 != i128::from(long);
    Cell::Double(double)
}

/// Returns the number times 10^`scale`, if that is an integer.
fn unscaled(text: &str, scale: u32) -> Option<i128> {
    let (digits, exponent) = significand(text)?;
    let zeros = u32::try_from(exponent + i64::from(scale)).ok()?;
    let magnitude = digits.checked_mul(10_i128.checked_pow(zeros)?)?;
    Some(if text.starts_with('-') { -magnitude } else { magnitude })
}

/// Splits a number's magnitude into digits without trailing zeros and a power of ten.
fn significand(text: &str) -> Option<(i128, i64)> {
    let text = text.strip_prefix('-').unwrap_or(text);
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let places = mantissa.split_once('.').map_or(0, |(_, fraction)| fraction.len());
    let significant = mantissa.trim_end_matches(['0', '.']);
    let zeros = mantissa[significant.len()..].matches('0').count();
    let mut digits = 0_i128;
    for digit in significant.chars().filter(|digit| *digit != '.') {
        digits = digits.checked_mul(10)?.checked_add(digit.to_digit(10)?.into())?;
    }
    let exponent = i64::from(exponent.parse::<i32>().ok()?) + zeros as i64 - places as i64;
    (!mantissa.is_empty()).then_some((digits, if digits == 0 { 0 } else { exponent }))
}
