//! Parses the `Retry-After` header: a number of seconds, or an HTTP date.

use danube_core::WallMs;
use std::time::UNIX_EPOCH;

/// Returns the delay, in milliseconds, that a `Retry-After` header requests, or `None` if the value
/// is malformed.
pub(super) fn delay_ms(value: &str, now: WallMs) -> Option<u64> {
    let value = value.trim();
    if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(value.parse().unwrap_or(u64::MAX).saturating_mul(1_000));
    }
    let date = httpdate::parse_http_date(value).ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(date.as_secs().saturating_mul(1_000).saturating_sub(now.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::time::Duration;

    proptest! {
        #[test]
        fn seconds_saturate(digits in "[0-9]{1,30}") {
            let exact = digits.parse::<u128>().unwrap() * 1_000;
            prop_assert_eq!(
                delay_ms(&digits, WallMs(7)), Some(u64::try_from(exact).unwrap_or(u64::MAX))
            );
        }

        #[test]
        fn a_date_counts_from_now(
            seconds in 0..4_000_000_000_u64, now in 0..4_000_000_000_000_u64
        ) {
            let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds));
            prop_assert_eq!(
                delay_ms(&date, WallMs(now)), Some((seconds * 1_000).saturating_sub(now))
            );
        }

        #[test]
        fn other_values_are_ignored(
            value in r" *|[+-][0-9]{1,5}|[0-9]\.[0-9]|[^0-9]{0,40}|Mon, (00|[4-9][0-9]) Feb [0-9]{4} [0-9]{2}:00:00 GMT",
        ) {
            prop_assert_eq!(delay_ms(&value, WallMs(7)), None);
        }
    }
}
