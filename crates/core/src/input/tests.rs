//! Tests of converting typed times and task options.

use super::*;
use crate::task::{QueuePolicy, TaskOptions, attribute};
use crate::{Offset, Position, WallMs};
use proptest::prelude::*;

/// 2026-11-30T12:00:00Z.
const NOON: u64 = 1_796_040_000_000;
const NOW: Option<WallMs> = Some(WallMs(NOON));

#[test]
fn times_parse_as_people_type_them() {
    for (text, ms) in [
        ("2026-11-30T12:00:00Z", NOON),
        ("time:2026-11-30t13:00:00.25+01:00", NOON + 250),
        ("2026-11-30 12:00 UTC", NOON),
        ("2026-11-30 17:30:00 +0530", NOON),
        ("2026-11-30T07:00-05", NOON),
        ("2026-11-30", NOON - 43_200_000),
        ("2026-11-30 9:00 -03:00", NOON),
        ("2026-11-30 13:00:00 +0100 CET", NOON),
        ("1 Hour Ago", NOON - 3_600_000),
        ("-1h", NOON - 3_600_000),
        ("time:5 min ago", NOON - 300_000),
        ("+1s", NOON + 1_000),
        ("Now", NOON),
    ] {
        assert_eq!(position(text, NOW), Ok(Position::Time(WallMs(ms))), "{text}");
    }
    assert_eq!(position("EARLIEST", None), Ok(Position::Earliest));
    assert_eq!(position("Offset: 7", None), Ok(Position::Offset(Offset(7))));
}

#[test]
fn an_ambiguous_time_is_refused_with_the_cause() {
    for (text, now, cause) in [
        ("2026-11-30T12:00:00", NOW, "without its zone"),
        ("2026-11-30 12:00 CST", NOW, "without its zone"),
        ("01/02/2026", NOW, "YYYY-MM-DD"),
        ("2026-02-30", NOW, "out of range"),
        ("7", NOW, "an offset or a time"),
        ("time:1796040000", NOW, "seconds or milliseconds"),
        ("1h", NOW, "- for the past"),
        ("-9999w", NOW, "1970 to 9999"),
        ("-1h", None, "is relative"),
    ] {
        let message = position(text, now).expect_err(text).message;
        assert!(message.contains(cause), "{message}");
    }
}

#[test]
fn a_queue_setting_is_accepted_only_after_conversion() {
    for (name, typed, stored) in [
        ("keep_finished", "2w", "14d"),
        ("expire_after", "a=2 weeks, b=60s,c=1.5h", "a=14d, b=60s,c=90m"),
        ("dedup_window", "1h30m", "90m"),
        ("lease_max", "1.5s", "1500ms"),
        ("lease_total_max", "7D", "7d"),
        ("rate_per_key", "10/min", "10/1m"),
        ("priorities", "Weighted", "weighted"),
        ("dedup_keep", "once-more", "once_more"),
    ] {
        assert_eq!(queue_setting(name, typed).as_deref(), Ok(stored));
        assert!(QueuePolicy::default().set(name, typed).is_err(), "{typed}");
        assert_eq!(QueuePolicy::default().set(name, stored), Ok(()));
    }
    assert_eq!(queue_setting("lease_max", "60s").as_deref(), Ok("60s"));
    assert_eq!(queue_setting("rate_per_key", "10/s").as_deref(), Ok("10/s"));
}

#[test]
fn an_attribute_is_accepted_only_after_conversion() {
    for (name, typed, stored) in [
        (attribute::PRIORITY, "URGENT", "urgent"),
        (attribute::RATE, "3 per hour", "3/1h"),
        (attribute::DEDUP_WINDOW, "1m", "60000"),
        (attribute::DELIVER_AT, "+1s", "1796040001000"),
    ] {
        assert_eq!(attribute_value(name, typed, NOW), stored);
        assert!(TaskOptions::default().apply_attribute(name, typed).is_err(), "{typed}");
        assert_eq!(TaskOptions::default().apply_attribute(name, stored), Ok(()));
    }
    assert_eq!(attribute_value(attribute::DEADLINE, "+1s", NOW), "1796040001000");
    assert_eq!(attribute_value("priority", "URGENT", NOW), "URGENT");
}

#[test]
fn a_warning_names_the_likely_intent() {
    for (name, value, intent) in [
        ("x-danube-priorty", "urgent", "`x-danube-priority`?"),
        ("X_Danube_Priority", "urgent", "`x-danube-priority`?"),
        ("x-danub-rate", "1/s", "`x-danube-rate`?"),
        ("x-danube-deliver-at", "1", "`x-danube-deliver-at-ms`?"),
        ("x-danube-weight", "1", "`x-danube-fairness-weight`?"),
        ("x-danube-flavour", "1", "defines no attribute"),
        (attribute::DELIVER_AT, "1796040000", "1796040000000?"),
        (attribute::DEADLINE, "5000", "a duration"),
    ] {
        let warning = attribute_warning(name, value).expect(name);
        assert!(warning.contains(intent), "{warning}");
    }
    for name in attribute::ALL.into_iter().chain(["priority", "x-trace"]) {
        assert_eq!(attribute_warning(name, "1796040000000"), None);
    }
}

proptest! {
    #[test]
    fn a_position_of_the_protocol_keeps_its_meaning(
        text in "time:20[0-9]{2}-0[1-9]-[0-3][0-9][Tt \
            é][01][0-9]:[0-5]0:[0-6]0(\\.[0-9]{1,5})?(Z|z|[+-]0[0-9]:30|.{0,6})"
    ) {
        let typed = position(&text, None);
        if let Ok(strict) = Position::parse(&text) {
            prop_assert_eq!(typed, Ok(strict));
        }
    }
}
