//! Parses the `Retry-After` header: a number of seconds, or an HTTP date.

use danube_core::WallMs;
use danube_core::clock::is_in_future;
use std::time::UNIX_EPOCH;

/// Returns the delay, in milliseconds, that a `Retry-After` header requests, or `None` if the value
/// is malformed.
pub(super) fn delay_ms(value: &str, now: WallMs) -> Option<u64> {
    let value = value.trim();
    if !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(value.parse().unwrap_or(u64::MAX).saturating_mul(1_000));
    }
    Some(parse_date(value)?.0.saturating_sub(now.0))
}

/// Returns the time from which a date in `Retry-After` counts. If the response's `Date` is far from
/// `now`, one of the two clocks is wrong, and only the endpoint's gives the delay that it meant.
pub(super) fn response_time(date: Option<&str>, now: WallMs) -> WallMs {
    let sent = date.and_then(parse_date);
    sent.filter(|sent| is_in_future(*sent, now) || is_in_future(now, *sent)).unwrap_or(now)
}

fn parse_date(value: &str) -> Option<WallMs> {
    let date = httpdate::parse_http_date(value).ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(WallMs(date.as_secs().saturating_mul(1_000)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::time::Duration;

    #[test]
    fn a_clock_jump_does_not_change_the_delay_of_a_dated_response() {
        const NOW: u64 = 1_800_000_000_000;
        const DAY: u64 = 86_400_000;
        let date = |ms| httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(ms));
        let delay = |sent: Option<&str>, now| {
            delay_ms(&date(NOW + 30_000), response_time(sent, WallMs(now))).unwrap()
        };
        let times = [NOW + DAY, NOW - DAY, NOW + 400];
        assert_eq!(times.map(|now| delay(Some(&date(NOW)), now)), [30_000, 30_000, 29_600]);
        for sent in [None, Some("today")] {
            assert_eq!(times.map(|now| delay(sent, now)), [0, DAY + 30_000, 29_600]);
        }
    }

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
