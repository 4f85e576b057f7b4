//! Parses durations, sizes and rates as people type them. `docs/reference/input.md` lists the
//! forms.
//!
//! Arithmetic is exact: no value passes through a floating-point number.

mod duration;
#[cfg(test)]
mod tests;

pub use duration::{
    duration_ms, finite_duration_ms, lifetime_s, stored_duration_ms, to_stored_duration,
};

use crate::choice;
use crate::fault::Fault;
use crate::text::excerpt;

/// The unit in which a numeric setting is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    Count,
    Milliseconds,
    Seconds,
    Minutes,
    Hours,
    Bytes,
    Mebibytes,
    PerSecond,
}

impl Unit {
    /// Returns the unit that the name of a configuration key, manifest key or limit states.
    pub fn of_key(name: &str) -> Unit {
        match name
            .trim_end_matches("_max")
            .trim_end_matches("_per_second")
            .rsplit(['_', '.'])
            .next()
        {
            Some("ms") => Unit::Milliseconds,
            Some("seconds" | "secs") => Unit::Seconds,
            Some("bytes" | "size") => Unit::Bytes,
            Some("rate") => Unit::PerSecond,
            _ => Unit::Count,
        }
    }

    /// Parses a bare number of this unit, or converts a quantity that has its own, such as `2m`.
    ///
    /// # Errors
    /// Returns [`Invalid`](crate::FaultKind::Invalid) if the result is not whole or does not fit
    /// `T`.
    pub fn parse<T: TryFrom<u64>>(self, text: &str) -> Result<T, Fault> {
        let value = text.trim().replace('_', "").parse::<u64>().or_else(|_| self.convert(text))?;
        T::try_from(value).map_err(|_| invalid(text, TOO_LARGE))
    }

    fn convert(self, text: &str) -> Result<u64, Fault> {
        let (amount, divisor, name) = match self {
            Unit::Count => {
                return Err(invalid(text, "is not a number, is negative, or is too large"));
            }
            Unit::Milliseconds => return finite_duration_ms(text),
            Unit::Bytes => return finite_size(text),
            Unit::Seconds => (finite_duration_ms(text)?, 1_000, "seconds"),
            Unit::Minutes => (finite_duration_ms(text)?, 60_000, "minutes"),
            Unit::Hours => (finite_duration_ms(text)?, 3_600_000, "hours"),
            Unit::Mebibytes => (finite_size(text)?, 1 << 20, "MiB"),
            Unit::PerSecond => {
                let Rate { count, period_ms } = rate(text)?;
                (u64::from(count) * 1_000, period_ms, "messages per second")
            }
        };
        match amount % divisor {
            0 => Ok(amount / divisor),
            _ => Err(invalid(
                text,
                &format!("is not a whole number of {name}, which this setting counts"),
            )),
        }
    }
}

/// Parses a size such as `10GiB`, `1.5 gb`, `512Mi` or `1024` into bytes. Returns 0 for
/// `unlimited`.
///
/// # Errors
/// Returns [`Invalid`](crate::FaultKind::Invalid), with the cause or with examples of the syntax.
pub fn size(text: &str) -> Result<u64, Fault> {
    if choice::matches(text, "unlimited") { Ok(0) } else { finite_size(text) }
}

fn finite_size(text: &str) -> Result<u64, Fault> {
    let malformed = || malformed(text, "is not a size; write for example 10GiB, 500MB or 1048576");
    let (number, unit) = Decimal::split(text.trim()).ok_or_else(malformed)?;
    let unit = unit.to_ascii_lowercase();
    let prefix =
        ["bytes", "byte", "b"].iter().find_map(|end| unit.strip_suffix(end)).unwrap_or(&unit);
    let (letter, base) =
        prefix.strip_suffix('i').map_or((prefix, 1_000_u64), |letter| (letter, 1_024));
    let power = match letter {
        "" if prefix.is_empty() && number.scale == 1 => 0,
        "k" | "kilo" => 1,
        "m" | "mega" => 2,
        "g" | "giga" => 3,
        "t" | "tera" => 4,
        "p" | "peta" => 5,
        _ => return Err(malformed()),
    };
    // Rounding down could give 0, which means unlimited.
    let bytes =
        (u128::from(number.digits) * u128::from(base.pow(power))).div_ceil(number.scale.into());
    u64::try_from(bytes).map_err(|_| invalid(text, TOO_LARGE))
}

/// A number of events per period. Both are at least 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    pub count: u32,
    pub period_ms: u64,
}

/// Parses a rate such as `10/s`, `10/min`, `500 per 2 hours` or `0.5/s`.
///
/// # Errors
/// Returns [`Invalid`](crate::FaultKind::Invalid), with examples of the syntax.
pub fn rate(text: &str) -> Result<Rate, Fault> {
    let parsed = Decimal::split(text.trim()).and_then(|(Decimal { digits, scale }, rest)| {
        let period =
            ["/", "per ", "Per ", "PER "].iter().find_map(|word| rest.strip_prefix(word))?;
        let period = period.trim();
        let implicit = if period.starts_with(char::is_alphabetic) { "1" } else { "" };
        let period_ms = finite_duration_ms(&format!("{implicit}{period}")).ok()?;
        // The count is also the burst, so a fraction gets the shortest period that makes it whole.
        let common = greatest_common_divisor(digits, scale);
        Some(Rate {
            count: u32::try_from(digits / common).ok()?,
            period_ms: period_ms.checked_mul(scale / common)?,
        })
    });
    let positive = parsed.filter(|rate| rate.count > 0 && rate.period_ms > 0);
    positive.ok_or_else(|| malformed(text, "is not a rate, such as 10/s, 500/m or 1/5s"))
}

fn greatest_common_divisor(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { greatest_common_divisor(b, a % b) }
}

/// The number `digits / scale`, where `scale` is a power of ten.
#[derive(Clone, Copy)]
struct Decimal {
    digits: u64,
    scale: u64,
}

impl Decimal {
    /// Splits `text` into its leading number and the rest, without the white space between them.
    fn split(text: &str) -> Option<(Decimal, &str)> {
        let end = text.find(|c| !matches!(c, '0'..='9' | '.' | '_')).unwrap_or(text.len());
        let number = text[..end].replace('_', "");
        let (whole, fraction) = number.split_once('.').unwrap_or((&number, ""));
        let digits = format!("{whole}{fraction}").parse().ok()?;
        let scale = 10_u64.checked_pow(u32::try_from(fraction.len()).ok()?)?;
        Some((Decimal { digits, scale }, text[end..].trim_start()))
    }
}

const TOO_LARGE: &str = "is too large";

fn invalid(text: &str, why: &str) -> Fault {
    Fault::invalid(format!("`{}` {why}", excerpt(text, 80)))
}

/// Returns the error for text in no known form: a common cause if there is one, or else `why`.
fn malformed(text: &str, why: &str) -> Fault {
    let has_comma = text.as_bytes().windows(2).any(|pair| matches!(pair, [b'0'..=b'9', b',']));
    if has_comma {
        invalid(text, "has a comma, which could mark decimals or thousands; write 1.5 or 1500")
    } else {
        invalid(text, why)
    }
}
