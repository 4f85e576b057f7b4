//! Parses points in time, and positions in a topic, as people type them.

use crate::choice;
use crate::fault::Fault;
use crate::ids::WallMs;
use crate::position::{Position, parse_rfc3339};
use crate::quantity::finite_duration_ms;
use crate::text::excerpt;

const EXAMPLES: &str = "a time such as 2026-11-30T12:00:00Z, 2026-11-30 (midnight UTC) or -1h";

/// Parses a time with its zone, a date (midnight UTC), or a time relative to `now` such as `-1h`.
/// Without `now`, a relative time is refused.
///
/// # Errors
/// Returns [`Invalid`](crate::FaultKind::Invalid), with the cause and the accepted forms.
pub fn time(text: &str, now: Option<WallMs>) -> Result<WallMs, Fault> {
    parse(text, now)
        .map_err(|why| Fault::invalid(format!("`{}` {why}; use {EXAMPLES}", excerpt(text, 80))))
}

/// Parses `earliest`, `latest`, `offset:N` or a [`time`].
///
/// # Errors
/// Returns [`Invalid`](crate::FaultKind::Invalid), with the cause and the accepted forms.
pub fn position(text: &str, now: Option<WallMs>) -> Result<Position, Fault> {
    let lower = text.trim().to_ascii_lowercase();
    let parsed = match (lower.as_str(), lower.strip_prefix("offset:")) {
        ("earliest" | "latest", _) => return Position::parse(&lower),
        (_, Some(number)) => return Position::parse(&format!("offset:{}", number.trim())),
        _ if lower.parse::<u64>().is_ok() => Err("could be an offset or a time".to_owned()),
        _ => parse(text, now),
    };
    parsed.map(Position::Time).map_err(|why| {
        let text = excerpt(text, 80);
        Fault::invalid(format!(
            "position `{text}` {why}; use earliest, latest, offset:N, or {EXAMPLES}"
        ))
    })
}

/// Parses a time. The error is a phrase that follows the quoted input.
fn parse(text: &str, now: Option<WallMs>) -> Result<WallMs, String> {
    let text = match text.split_once(':') {
        Some((prefix, rest)) if choice::matches(prefix, "time") => rest.trim(),
        _ => text.trim(),
    };
    let span = |text| {
        let ms = finite_duration_ms(text).map(i128::from);
        ms.map_err(|fault| format!("is not a time: {}", fault.message))
    };
    let ago = text.rsplit_once(' ').filter(|(_, word)| choice::matches(word, "ago"));
    let shift = if let Some(past) = text.strip_prefix('-').or(ago.map(|(past, _)| past)) {
        -span(past)?
    } else if let Some(future) = text.strip_prefix('+') {
        span(future)?
    } else if choice::matches(text, "now") {
        0
    } else {
        return absolute(text).map_err(str::to_owned);
    };
    let now = now.ok_or("is relative, which only a command's argument may be")?;
    // RFC 3339, in which a position is sent, ends with the year 9999.
    let at = u64::try_from(i128::from(now.0) + shift).ok().filter(|ms| *ms < 253_402_300_800_000);
    at.map(WallMs).ok_or_else(|| "is not within the years 1970 to 9999".to_owned())
}

/// Completes a date or a shortened time to RFC 3339, and parses it.
fn absolute(text: &str) -> Result<WallMs, &'static str> {
    if text.parse::<u64>().is_ok() {
        return Err("could count seconds or milliseconds");
    }
    if finite_duration_ms(text).is_ok() {
        return Err("is a duration, which needs - for the past or + for the future");
    }
    if !text.starts_with(|c: char| c.is_ascii_digit()) {
        return Err("is not recognized");
    }
    let text = text.to_ascii_uppercase();
    let (date, rest) = text.split_once(['T', ' ']).unwrap_or((&text, "00:00Z"));
    if !matches!(date.as_bytes(), [_, _, _, _, b'-', _, _, b'-', _, _]) {
        return Err("does not begin with a date of the form YYYY-MM-DD");
    }
    let end = rest.find(|c| !matches!(c, '0'..='9' | ':' | '.')).unwrap_or(rest.len());
    let clock = &rest[..end];
    let zone = rest[end..].trim();
    let clock = if clock.find(':') == Some(1) { format!("0{clock}") } else { clock.to_owned() };
    // Go prints the zone's name after its offset.
    let zone = match zone.split_once(' ') {
        Some((offset, name))
            if offset.starts_with(['+', '-'])
                && name.len() > 2
                && name.chars().all(char::is_alphabetic) =>
        {
            offset
        }
        _ => zone,
    };
    let seconds = if clock.len() == "12:00".len() { ":00" } else { "" };
    let zone = match zone.split_at_checked(3) {
        Some(("UTC" | "GMT", "")) => "Z".to_owned(),
        Some((hours, "")) => format!("{hours}:00"),
        Some((hours, minutes)) if minutes.len() == 2 => format!("{hours}:{minutes}"),
        _ => zone.to_owned(),
    };
    parse_rfc3339(&format!("{date}T{clock}{seconds}{zone}"))
}
