//! Tests of parsing task attributes and queue settings.

use super::*;
use expect_test::expect;

#[test]
fn a_wrong_attribute_is_refused_with_what_it_may_be() {
    let wrong = [
        (attribute::DELIVER_AT, "tomorrow"),
        (attribute::PRIORITY, "1"),
        (attribute::CONCURRENCY, "0"),
        (attribute::RATE, "5/0s"),
        (attribute::DEDUP_KEY, ""),
        (attribute::DEDUP_KEEP, "all"),
    ];
    let mut task = Task::default();
    let told = wrong.map(|(name, value)| task.read(name, value).expect_err(name).message);
    expect![[r#"
        attribute `x-danube-deliver-at-ms`: `tomorrow` is not a whole number of milliseconds
        attribute `x-danube-priority`: `1` is not urgent, high, normal or bulk
        attribute `x-danube-concurrency`: `0` is not a whole number from 1 on
        attribute `x-danube-rate`: `5/0s` is not a rate, such as 10/s, 500/m or 1/5s
        attribute `x-danube-dedup-key`: it is empty; leave it out
        attribute `x-danube-dedup-keep`: `all` is not first, latest or once_more"#]]
    .assert_eq(&told.join("\n"));
    task.read(attribute::COST, "a lot").expect("upstream attributes are free text");
    assert_eq!(task, Task::default());
}

#[test]
fn the_defaults_that_people_are_told_are_those_that_hold() {
    let mut told = QueuePolicy::default();
    for (name, default, _) in &QUEUE_SETTINGS[5..] {
        told.set(name, default).expect(name);
    }
    assert_eq!(told, QueuePolicy { uses_leases: true, ..QueuePolicy::default() });
}

#[test]
fn rates_and_weights_are_read() {
    assert_eq!("10/s".parse(), Ok(Rate { count: 10, period_ms: 1_000 }));
    assert_eq!("1/5m".parse(), Ok(Rate { count: 1, period_ms: 300_000 }));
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
