//! Parses durations: the forms that people type, and the narrower form that is stored.

use super::{Decimal, TOO_LARGE, Unit, invalid, malformed};
use crate::choice;
use crate::fault::Fault;

/// The length of each unit in milliseconds, and its names.
const UNITS: [(u64, &[&str]); 6] = [
    (604_800_000, &["w", "wk", "wks", "week", "weeks"]),
    (86_400_000, &["d", "day", "days"]),
    (3_600_000, &["h", "hr", "hrs", "hour", "hours"]),
    (60_000, &["m", "min", "mins", "minute", "minutes"]),
    (1_000, &["s", "sec", "secs", "second", "seconds"]),
    (1, &["ms", "msec", "msecs", "millis", "millisecond", "milliseconds"]),
];
const CALENDAR_UNITS: [&str; 8] = ["mo", "mon", "month", "months", "y", "yr", "year", "years"];
const STORED_UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

const NOT_A_DURATION: &str = "is not a duration; write for example 7d, 1h30m, 45s or 500ms";
const NO_FIXED_LENGTH: &str = "has months or years, whose length varies; write days, such as 30d";

/// Parses a duration like [`finite_duration_ms`], and returns 0 for `forever`.
///
/// # Errors
/// As [`finite_duration_ms`].
pub fn duration_ms(text: &str) -> Result<u64, Fault> {
    if choice::matches(text, "forever") { Ok(0) } else { finite_duration_ms(text) }
}

/// Parses a duration such as `7d`, `5 min`, `1h30m`, `1.5h` or `PT30S` into milliseconds.
///
/// # Errors
/// Returns [`Invalid`](crate::FaultKind::Invalid), with the cause or with examples of the syntax.
pub fn finite_duration_ms(text: &str) -> Result<u64, Fault> {
    if let Some((_, "M")) = Decimal::split(text.trim()) {
        return Err(invalid(text, "could mean minutes or months; write min, or days such as 30d"));
    }
    let lower = text.trim().to_ascii_lowercase();
    let total = match lower.strip_prefix('p').filter(|iso| iso.contains(char::is_numeric)) {
        None => sum_terms(&lower),
        // In ISO 8601, an M before the T counts months.
        Some(iso) => match iso.split_once('t').unwrap_or((iso, "")) {
            (date, _) if date.contains('m') => Err(NO_FIXED_LENGTH),
            (date, time) => sum_terms(format!("{date} {time}").trim()),
        },
    };
    total.map_err(|why| malformed(text, why))
}

/// Adds up terms such as `1h 30m`, whose units must descend.
fn sum_terms(mut rest: &str) -> Result<u64, &'static str> {
    let mut total = 0_u128;
    let mut previous_unit = u64::MAX;
    loop {
        let (number, after) = Decimal::split(rest).ok_or(NOT_A_DURATION)?;
        let end = after.find(|c: char| !c.is_alphabetic()).unwrap_or(after.len());
        let name = &after[..end];
        let unit = match UNITS.iter().find(|(_, names)| names.contains(&name)) {
            Some((unit, _)) if *unit < previous_unit => *unit,
            None if after.is_empty() => {
                return Err("has a number without a unit; add ms, s, m, h, d or w");
            }
            None if CALENDAR_UNITS.contains(&name) => return Err(NO_FIXED_LENGTH),
            _ => return Err(NOT_A_DURATION),
        };
        let scaled = u128::from(number.digits) * u128::from(unit);
        let scale = u128::from(number.scale);
        if !scaled.is_multiple_of(scale) {
            return Err("is not a whole number of milliseconds");
        }
        total += scaled / scale;
        previous_unit = unit;
        rest = after[end..].trim_start();
        if rest.is_empty() {
            return u64::try_from(total).map_err(|_| TOO_LARGE);
        }
        rest = rest.strip_prefix(',').unwrap_or(rest).trim_start();
        rest = rest.strip_prefix("and ").unwrap_or(rest);
    }
}

/// Parses a positive lifetime such as `8760h`, `30d` or `4w` into seconds. A bare number is
/// seconds.
///
/// # Errors
/// Returns [`Invalid`](crate::FaultKind::Invalid), with the cause or with examples of the syntax.
pub fn lifetime_s(text: &str) -> Result<u64, Fault> {
    match Unit::Seconds.parse::<u64>(text)? {
        0 => Err(invalid(text, "is not a valid lifetime; write for example 30m, 24h, 30d or 4w")),
        seconds => Ok(seconds),
    }
}

/// Parses a duration that is stored in the catalog or in a message: one whole number and one unit.
///
/// Invariant: the accepted texts never change. Brokers of different versions apply the same Raft
/// entries, and must all accept or all reject each one.
pub fn stored_duration_ms(text: &str) -> Option<u64> {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let (_, factor) = STORED_UNITS.iter().find(|(name, _)| *name == unit.trim())?;
    number.parse::<u64>().ok()?.checked_mul(*factor)
}

/// Formats `ms` for [`stored_duration_ms`], in the largest unit that is exact.
pub fn to_stored_duration(ms: u64) -> String {
    let exact = STORED_UNITS.into_iter().find(|(_, factor)| ms.is_multiple_of(*factor));
    let (name, factor) = exact.unwrap_or(("ms", 1));
    format!("{}{name}", ms / factor)
}
