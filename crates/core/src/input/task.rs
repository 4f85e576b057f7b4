//! Converts typed queue settings and task attributes to their stored form, and detects attributes
//! that are valid but probably mistaken. Text that is already in the stored form is not changed.

use super::time::time;
use crate::choice;
use crate::fault::Fault;
use crate::ids::WallMs;
use crate::quantity::{
    Rate, Unit, finite_duration_ms, rate, stored_duration_ms, to_stored_duration,
};
use crate::task::{EXPIRE_AFTER, Keep, KeyRate, Priority, attribute};
use crate::text::excerpt;

/// Converts a duration to its stored form, such as `90m` for `1.5h`.
///
/// # Errors
/// As [`finite_duration_ms`].
pub fn stored_duration(text: &str) -> Result<String, Fault> {
    match stored_duration_ms(text) {
        Some(_) => Ok(text.to_owned()),
        None => finite_duration_ms(text).map(to_stored_duration),
    }
}

fn stored_rate(text: &str) -> Result<String, Fault> {
    if text.parse::<KeyRate>().is_ok() {
        return Ok(text.to_owned());
    }
    let Rate { count, period_ms } = rate(text)?;
    Ok(format!("{count}/{}", to_stored_duration(period_ms)))
}

/// Converts the durations in a list of `SUBSCRIPTION=DURATION`.
fn stored_expiries(text: &str) -> Result<String, Fault> {
    let convert = |pair: &str| match pair.rsplit_once('=') {
        Some((name, age)) => stored_duration(age).map(|age| format!("{name}={age}")),
        None => Ok(pair.to_owned()),
    };
    let pairs = text.split(',').map(convert).collect::<Result<Vec<_>, Fault>>()?;
    Ok(pairs.join(","))
}

fn stored_keep(text: &str) -> String {
    choice::canonical(text, &[Keep::First, Keep::Latest, Keep::OnceMore].map(Keep::as_str))
        .to_owned()
}

/// Converts the value of the queue setting `name` to its stored form, which
/// [`QueuePolicy`](crate::task::QueuePolicy) must still check.
///
/// # Errors
/// Returns [`Invalid`](crate::FaultKind::Invalid) for a malformed duration or rate.
pub fn queue_setting(name: &str, text: &str) -> Result<String, Fault> {
    match name {
        "priorities" => Ok(choice::canonical(text, &["strict", "weighted"]).to_owned()),
        "read_ahead" => Ok(choice::canonical(text, &["with_workers", "always"]).to_owned()),
        "dedup_scope" => Ok(choice::canonical(text, &["topic", "routing_key"]).to_owned()),
        "dedup_keep" => Ok(stored_keep(text)),
        EXPIRE_AFTER => stored_expiries(text),
        "rate_per_key" => stored_rate(text),
        "keep_finished" | "keep_output" | "dedup_window" | "lease_max" | "lease_total_max" => {
            stored_duration(text)
        }
        _ => Ok(text.to_owned()),
    }
}

/// Converts the value of the message attribute `name` to its stored form. A value in no known form
/// is returned unchanged, for the broker to judge.
pub fn attribute_value(name: &str, text: &str, now: Option<WallMs>) -> String {
    let converted = match name {
        _ if text.parse::<u64>().is_ok() => None,
        attribute::PRIORITY => {
            Some(choice::canonical(text, &Priority::ALL.map(Priority::as_str)).to_owned())
        }
        attribute::DEDUP_KEEP => Some(stored_keep(text)),
        attribute::RATE => stored_rate(text).ok(),
        attribute::DEDUP_WINDOW => {
            Unit::Milliseconds.parse::<u64>(text).ok().map(|ms| ms.to_string())
        }
        attribute::DELIVER_AT | attribute::EXPIRES_AT | attribute::DEADLINE => {
            time(text, now).ok().map(|at| at.0.to_string())
        }
        _ => None,
    };
    converted.unwrap_or_else(|| text.to_owned())
}

/// Returns a warning if `name` looks like a misspelt task attribute, or `value` like a time in the
/// wrong unit.
pub fn attribute_warning(name: &str, value: &str) -> Option<String> {
    if let attribute::DELIVER_AT | attribute::EXPIRES_AT | attribute::DEADLINE = name {
        let number: u64 = value.parse().ok()?;
        let intent = match number {
            1..1_000_000_000 => "it looks like a duration, so add the current time".to_owned(),
            1_000_000_000..100_000_000_000 => {
                format!("it looks like seconds, so did you mean {number}000?")
            }
            _ => return None,
        };
        return Some(format!(
            "attribute `{name}` counts milliseconds since 1970, and {number} is long past; {intent}"
        ));
    }
    if attribute::ALL.contains(&name) {
        return None;
    }
    let folded = name.trim().to_ascii_lowercase().replace('_', "-");
    let stem = folded.strip_prefix(attribute::PREFIX);
    let containing = || {
        let stem = stem.filter(|stem| stem.len() > 3)?;
        attribute::ALL.into_iter().find(|known| known[attribute::PREFIX.len()..].contains(stem))
    };
    let unknown = format!("attribute `{}` has no effect on delivery", excerpt(name, 80));
    match choice::nearest(&folded, &attribute::ALL).or_else(containing) {
        Some(known) => Some(format!("{unknown}; did you mean `{known}`?")),
        None => stem.map(|_| format!("{unknown}: Danube defines no attribute of that name")),
    }
}
