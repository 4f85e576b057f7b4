//! Tests of parsing task attributes and queue settings.

use super::*;
use expect_test::expect;

#[test]
fn an_invalid_attribute_is_rejected_with_the_accepted_values() {
    let wrong = [
        (attribute::DELIVER_AT, "tomorrow"),
        (attribute::PRIORITY, "1"),
        (attribute::CONCURRENCY, "0"),
        (attribute::RATE, "5/0s"),
        (attribute::DEDUP_KEY, ""),
        (attribute::DEDUP_KEEP, "all"),
    ];
    let mut task = TaskOptions::default();
    let errors =
        wrong.map(|(name, value)| task.apply_attribute(name, value).expect_err(name).message);
    expect![[r#"
        attribute `x-danube-deliver-at-ms`: `tomorrow` is not a whole number of milliseconds
        attribute `x-danube-priority`: `1` is not urgent, high, normal or bulk
        attribute `x-danube-concurrency`: `0` is not a positive whole number
        attribute `x-danube-rate`: `5/0s` is not a rate, such as 10/s, 500/m or 1/5s
        attribute `x-danube-dedup-key`: the value is empty; omit the attribute instead
        attribute `x-danube-dedup-keep`: `all` is not first, latest or once_more"#]]
    .assert_eq(&errors.join("\n"));
    task.apply_attribute(attribute::COST, "a lot").expect("upstream attributes are free text");
    assert_eq!(task, TaskOptions::default());
}

#[test]
fn documented_defaults_match_the_actual_defaults() {
    let mut policy = QueuePolicy::default();
    for (name, default, _) in &QUEUE_SETTINGS[6..] {
        policy.set(name, default).expect(name);
    }
    let expected = QueuePolicy {
        uses_leases: true,
        sqs_dedup_window_ms: policy.dedup_window_ms,
        sqs_lease_ms_max: policy.lease_ms_max,
        ..QueuePolicy::default()
    };
    assert_eq!(policy, expected);
}

#[test]
fn rates_and_weights_parse() {
    assert_eq!("10/s".parse(), Ok(KeyRate { count: 10, period_ms: 1_000 }));
    assert_eq!("1/5m".parse(), Ok(KeyRate { count: 1, period_ms: 300_000 }));
    let mut policy = QueuePolicy::default();
    policy.set("weights", "gold=6, *=2").expect("well formed");
    assert_eq!(["gold", "tin"].map(|key| policy.limits(key).weight), [Some(6), Some(2)]);
}

/// Key hashes are stored in journals and must not change. The test vector is from
/// draft-eastlake-fnv.
#[test]
fn the_hash_of_a_key_is_fnv1a() {
    assert_eq!(KeyHash::of("a").0, 0xd228_cb69_6f1a_8caf_7891_2b70_4e4a_8964_u128.to_le_bytes());
}

#[test]
fn expiry_is_set_for_each_subscription() {
    let mut policy = QueuePolicy::default();
    policy.set(EXPIRE_AFTER, "sqs=60s, audit=4d").expect("well formed");
    let expected = [("audit".to_owned(), 345_600_000), ("sqs".to_owned(), 60_000)];
    assert_eq!(policy.expire_after_ms, expected.into());
    for malformed in ["", "60s", "sqs=0s", "sqs=soon", "=60s", "sqs=60s,"] {
        assert!(policy.set(EXPIRE_AFTER, malformed).is_err(), "{malformed}");
    }
}
