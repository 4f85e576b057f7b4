//! Converts Avro dates, times and timestamps between ISO 8601 text and a count of units since the
//! Unix epoch or since midnight.
//!
//! Digits that are finer than the type's unit are dropped, as Avro libraries do. A UTC offset is
//! never guessed and never dropped.

use jiff::SignedDuration;
use jiff::civil::{DateTime, Time, datetime};
use jiff::fmt::temporal::Pieces;

const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);
const NANOS_PER_SECOND: i128 = 1_000_000_000;
pub(super) const NANOS_PER_DAY: i128 = 86_400 * NANOS_PER_SECOND;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TimeUnit {
    Millis,
    Micros,
    Nanos,
}

impl TimeUnit {
    pub(super) fn nanos(self) -> i128 {
        match self {
            TimeUnit::Millis => 1_000_000,
            TimeUnit::Micros => 1_000,
            TimeUnit::Nanos => 1,
        }
    }

    pub(super) fn count(self, nanos: i128) -> Option<i64> {
        nanos.div_euclid(self.nanos()).try_into().ok()
    }
}

pub(super) fn parse_date(text: &str) -> Option<i64> {
    let pieces = pieces(text).filter(|pieces| pieces.time().is_none())?;
    (nanos_since_epoch(&pieces) / NANOS_PER_DAY).try_into().ok()
}

pub(super) fn parse_time(text: &str, unit: TimeUnit) -> Option<i64> {
    text.contains(':').then(|| parse_local_timestamp(&format!("1970-01-01T{text}"), unit))?
}

pub(super) fn parse_timestamp(text: &str, unit: TimeUnit) -> Option<i64> {
    let pieces = pieces(text)?;
    let offset = i128::from(pieces.to_numeric_offset()?.seconds()) * NANOS_PER_SECOND;
    unit.count(nanos_since_epoch(&pieces) - offset)
}

pub(super) fn parse_local_timestamp(text: &str, unit: TimeUnit) -> Option<i64> {
    unit.count(nanos_since_epoch(&pieces(text).filter(|pieces| pieces.offset().is_none())?))
}

/// Parses an ISO 8601 date or timestamp. Hyphens are required, because `20260301` could also be a
/// quoted number.
fn pieces(text: &str) -> Option<Pieces<'_>> {
    text.contains('-').then(|| Pieces::parse(text).ok())?
}

fn nanos_since_epoch(pieces: &Pieces<'_>) -> i128 {
    let time = pieces.time().unwrap_or(Time::midnight());
    pieces.date().to_datetime(time).duration_since(EPOCH).as_nanos()
}

pub(super) fn show_date(days: i64) -> Option<String> {
    Some(after_epoch(i128::from(days) * NANOS_PER_DAY)?.date().to_string())
}

pub(super) fn show_time(count: i64, unit: TimeUnit) -> Option<String> {
    let nanos = i128::from(count) * unit.nanos();
    Some(after_epoch(nanos).filter(|at| at.date() == EPOCH.date())?.time().to_string())
}

pub(super) fn show_datetime(count: i64, unit: TimeUnit) -> Option<String> {
    Some(after_epoch(i128::from(count) * unit.nanos())?.to_string())
}

/// Returns whether the time `nanos` after the Unix epoch is within the years 1 to 9999, which are
/// those of Python's `datetime` and of SQL.
pub(super) fn is_in_common_years(nanos: i128) -> bool {
    after_epoch(nanos).is_some_and(|at| at.year() >= 1)
}

/// Returns the date and time `nanos` after the Unix epoch, or `None` outside the years 0 to 9999.
fn after_epoch(nanos: i128) -> Option<DateTime> {
    let seconds = nanos.div_euclid(NANOS_PER_SECOND).try_into().ok()?;
    let rest = nanos.rem_euclid(NANOS_PER_SECOND).try_into().ok()?;
    EPOCH.checked_add(SignedDuration::new(seconds, rest)).ok().filter(|at| at.year() >= 0)
}
