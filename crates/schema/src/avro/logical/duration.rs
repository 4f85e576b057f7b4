//! Avro durations (months, days and milliseconds, each 32 bits) as ISO 8601 text.
//!
//! `jiff::Span` is not used because it holds at most 239,976 months and 7,304,484 days.

/// Parses an ISO 8601 duration such as `P1Y2M3W4DT5H6M7.5S` into Avro's 12-byte form.
pub(super) fn parse(text: &str) -> Option<Vec<u8>> {
    let text = text.to_ascii_uppercase();
    let text =
        text.strip_prefix('P').filter(|rest| rest.ends_with(['Y', 'M', 'W', 'D', 'H', 'S']))?;
    let (mut date, mut time) = text.split_once('T').unwrap_or((text, ""));
    let months = take(&mut date, 'Y')? * 12 + take(&mut date, 'M')?;
    let days = take(&mut date, 'W')? * 7 + take(&mut date, 'D')?;
    let mut millis = take(&mut time, 'H')? * 3_600_000 + take(&mut time, 'M')? * 60_000;
    if !time.is_empty() {
        let seconds = time.strip_suffix('S')?;
        let (whole, fraction) = seconds.split_once('.').unwrap_or((seconds, "0"));
        number(fraction)?;
        millis += number(whole)? * 1_000 + number(&format!("{fraction:0<3.3}"))?;
    }
    let parts = [months, days, millis].map(|part| u32::try_from(part).ok().map(u32::to_le_bytes));
    date.is_empty().then_some([parts[0]?, parts[1]?, parts[2]?].concat())
}

/// Consumes one component of an ISO 8601 duration, such as `3D`, from the front of `text` and
/// returns its number. Returns 0 if the next component does not have the letter `unit`.
fn take(text: &mut &str, unit: char) -> Option<u64> {
    let Some((digits, rest)) = text.split_once(unit) else { return Some(0) };
    *text = rest;
    number(digits)
}

fn number(digits: &str) -> Option<u64> {
    digits.parse::<u32>().ok().map(u64::from)
}

pub(super) fn show(bytes: &[u8]) -> Option<String> {
    let (&[months, days, millis], []) = bytes.as_chunks::<4>() else { return None };
    let [months, days, millis] = [months, days, millis].map(u32::from_le_bytes);
    let part =
        |count: u32, unit: &str| if count == 0 { String::new() } else { format!("{count}{unit}") };
    let date = part(months, "M") + &part(days, "D");
    let mut time = part(millis / 3_600_000, "H") + &part(millis / 60_000 % 60, "M");
    if millis % 60_000 != 0 || date.is_empty() && time.is_empty() {
        let seconds = format!("{}.{:03}", millis / 1_000 % 60, millis % 1_000);
        time = format!("{time}{}S", seconds.trim_end_matches('0').trim_end_matches('.'));
    }
    Some(if time.is_empty() { format!("P{date}") } else { format!("P{date}T{time}") })
}
