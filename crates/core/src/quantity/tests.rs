//! Tests of parsing durations, sizes and rates.

use super::*;
use proptest::prelude::*;

#[test]
fn durations_parse_as_people_type_them() {
    for (text, ms) in [
        ("500ms", 500),
        ("5 min", 300_000),
        ("1h30m", 5_400_000),
        ("1H 30M", 5_400_000),
        ("1 hour, 30 minutes", 5_400_000),
        ("1 hour and 30 minutes", 5_400_000),
        ("1.5h", 5_400_000),
        (".5s", 500),
        ("2w", 1_209_600_000),
        ("7D", 604_800_000),
        (" 7\u{a0}days ", 604_800_000),
        ("PT30S", 30_000),
        ("PT5M", 300_000),
        ("P1DT0.5H", 88_200_000),
        ("Forever", 0),
    ] {
        assert_eq!(duration_ms(text), Ok(ms), "{text}");
    }
    assert_eq!(["90", "4w", "1 day"].map(lifetime_s), [Ok(90), Ok(2_419_200), Ok(86_400)]);
}

#[test]
fn sizes_parse_as_people_type_them() {
    for (text, bytes) in [
        ("1024", 1_024),
        ("1_024 bytes", 1_024),
        ("1gb", 1_000_000_000),
        ("1G", 1_000_000_000),
        ("1.5GB", 1_500_000_000),
        ("2 Gigabytes", 2_000_000_000),
        ("1kB", 1_000),
        ("512Mi", 512 << 20),
        ("10 GiB", 10 << 30),
        ("0.0001KiB", 1),
        ("UNLIMITED", 0),
    ] {
        assert_eq!(size(text), Ok(bytes), "{text}");
    }
}

#[test]
fn rates_parse_as_people_type_them() {
    for (text, count, period_ms) in [
        ("10/min", 10, 60_000),
        ("10 / S", 10, 1_000),
        ("500 per 2 hours", 500, 7_200_000),
        ("0.5/s", 1, 2_000),
    ] {
        assert_eq!(rate(text), Ok(Rate { count, period_ms }), "{text}");
    }
}

#[test]
fn a_key_names_the_unit_of_its_value() {
    for (key, text, value) in [
        ("storage.flush_interval_ms", "1s", 1_000_u64),
        ("cooldown_seconds", "2m", 120),
        ("cooldown_seconds", "2", 2),
        ("local_bytes_max", "1KiB", 1_024),
        ("max_publish_rate", "600/min", 10),
        ("topics_max", "1_000", 1_000),
    ] {
        assert_eq!(Unit::of_key(key).parse(text), Ok(value), "{key}");
    }
}

#[test]
fn an_error_names_its_cause() {
    for (result, cause) in [
        (duration_ms("7"), "without a unit"),
        (duration_ms("1h30"), "without a unit"),
        (duration_ms("3M"), "minutes or months"),
        (duration_ms("P1M"), "length varies"),
        (duration_ms("1 year"), "length varies"),
        (duration_ms("1,5h"), "comma"),
        (duration_ms("0.1ms"), "whole number of milliseconds"),
        (duration_ms("9999999999999999d"), "too large"),
        (duration_ms("1m1d"), "not a duration"),
        (duration_ms("-1d"), "not a duration"),
        (duration_ms(""), "not a duration"),
        (size("1,000MB"), "comma"),
        (size("1.000"), "not a size"),
        (size("1ib"), "not a size"),
        (size("99999PB"), "too large"),
        (lifetime_s("0s"), "lifetime"),
        (Unit::Seconds.parse("1500ms"), "whole number of seconds"),
        (Unit::PerSecond.parse("10/min"), "whole number of messages per second"),
        (Unit::PerSecond.parse("5/0s"), "not a rate"),
        // For these settings, 0 does not mean that there is no limit.
        (Unit::Milliseconds.parse("forever"), "not a duration"),
        (Unit::Bytes.parse("unlimited"), "not a size"),
    ] {
        let message = result.expect_err(cause).message;
        assert!(message.contains(cause), "{message}");
    }
}

proptest! {
    #[test]
    fn a_stored_duration_has_the_same_value_when_typed(text in "[0-9]{1,20} ?(ms|s|m|h|d) ?") {
        prop_assert_eq!(duration_ms(&text).ok(), stored_duration_ms(&text));
    }

    #[test]
    fn the_stored_form_round_trips(seconds: u32, ms in 0..2_u64) {
        let ms = u64::from(seconds) * 1_000 + ms;
        prop_assert_eq!(stored_duration_ms(&to_stored_duration(ms)), Some(ms));
    }

    #[test]
    fn parsing_never_panics(text in "P?([0-9._]{0,22}[ TwdhmsMPiBé/,]{0,3}){0,3}") {
        let _ = (duration_ms(&text), size(&text), Unit::PerSecond.parse::<u32>(&text));
    }
}
