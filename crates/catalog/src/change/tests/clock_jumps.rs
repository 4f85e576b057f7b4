//! Tests of changes whose proposer's time is wrong, and of those after its correction.

use super::*;
use crate::{ORDER_LEVEL, Schedule};
use danube_core::name::PrincipalName;

const NOW: u64 = 1_800_000_000_000;
const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;

fn apply_at(catalog: &mut Catalog, at: u64, change: impl Into<Change>) {
    catalog.apply(&Command::new(change.into(), WallMs(at))).expect("the change is accepted");
}

/// The proposer sets `keeps_expired` for one retention time after its clock has gained time.
#[test]
fn no_tombstone_is_dropped_early_and_none_stays_for_longer_than_the_jump() {
    let cancel = |root: &str, keeps_expired| CancelTree {
        topic: topic("/default/t"),
        root: root.to_owned(),
        reason: String::new(),
        keeps_expired,
        by: String::new(),
        covers_namespace: false,
    };
    let kept = |catalog: &Catalog| {
        let tombstones = &catalog.topic(&topic("/default/t")).unwrap().cancelled;
        ["before", "during"].map(|root| tombstones.get(root).is_some())
    };
    for wrong in [NOW + DAY, NOW - DAY] {
        let is_ahead = wrong > NOW;
        let set = TopicOverrides { retention_time_ms: Some(HOUR), ..TopicOverrides::default() };
        let configure = ConfigureTopic { topic: topic("/default/t"), set, clear: Vec::new() };
        let mut catalog = after(vec![queue("/default/t").into(), configure.into()]);
        apply_at(&mut catalog, NOW, cancel("before", false));
        apply_at(&mut catalog, wrong, cancel("during", is_ahead));
        assert_eq!(kept(&catalog), [true, true]);
        apply_at(&mut catalog, NOW + HOUR, cancel("corrected", !is_ahead));
        assert_eq!(kept(&catalog), [true, true]);
        apply_at(&mut catalog, NOW + HOUR + 1, cancel("later", false));
        assert_eq!(kept(&catalog), [false, is_ahead]);
        apply_at(&mut catalog, NOW + DAY + HOUR + 1, cancel("last", false));
        assert_eq!(kept(&catalog), [false, false]);
    }
}

#[test]
fn a_revocation_covers_the_tokens_up_to_its_time_until_the_next_one_replaces_that() {
    let subject = PrincipalName::parse("ann").unwrap();
    let mut catalog = Catalog::default();
    let mut revoke_at = |at| {
        let revoke = RevokeSubject { subject: subject.clone(), super_admins: Vec::new() };
        apply_at(&mut catalog, at, revoke);
        [NOW - 2 * DAY, NOW - HOUR, NOW + HOUR]
            .map(|issued| catalog.is_revoked(&subject, Some(WallMs(issued))))
    };
    assert_eq!(revoke_at(NOW + DAY), [true, true, true]);
    assert_eq!(revoke_at(NOW), [true, true, false]);
    assert_eq!(revoke_at(NOW - DAY), [true, false, false]);
    assert_eq!(revoke_at(NOW), [true, true, false]);
}

/// Creates a topic, a pattern's subscription on another one, and a third topic, at these times and
/// at format `level`. Returns whether the first and the third topic are new to the pattern `now`.
fn new_to_pattern(level: u32, [first, subscribed, third]: [u64; 3], now: u64) -> [bool; 2] {
    let mut catalog = Catalog { level, ..Catalog::default() };
    apply_at(&mut catalog, first, queue("/default/first"));
    apply_at(&mut catalog, first, queue("/default/followed"));
    apply_at(&mut catalog, subscribed, patterns::subscribe("/default/followed"));
    apply_at(&mut catalog, third, queue("/default/third"));
    let first_new = patterns::followed("/default/*").first_new_topic(&catalog, WallMs(now));
    ["/default/first", "/default/third"]
        .map(|name| catalog.topic(&topic(name)).unwrap().id >= first_new)
}

#[test]
fn no_clock_changes_which_topics_are_new_to_a_pattern() {
    let times = [NOW - DAY, NOW, NOW + DAY];
    for first in times {
        for subscribed in times {
            for third in times {
                for now in times {
                    let created = [first, subscribed, third];
                    let found = new_to_pattern(ORDER_LEVEL, created, now);
                    assert_eq!(found, [false, true], "{created:?} at {now}");
                }
            }
        }
    }
}

#[test]
fn a_subscription_of_an_earlier_level_is_compared_with_topics_by_time() {
    let level = ORDER_LEVEL - 1;
    let ahead = NOW + DAY;
    assert_eq!(new_to_pattern(level, [NOW, NOW + 1, ahead], NOW + HOUR), [false, true]);
    assert_eq!(new_to_pattern(level, [NOW, ahead, ahead + 1], ahead + 1), [false, true]);
    let behind = [NOW, NOW + 1, NOW - DAY];
    assert_eq!(new_to_pattern(level, behind, NOW - DAY), [true, true]);
    assert_eq!(new_to_pattern(level, behind, NOW + HOUR), [false, false]);
}

#[test]
fn a_record_ends_the_comparison_by_time() {
    let mut catalog = Catalog::default();
    apply_at(&mut catalog, NOW, queue("/default/followed"));
    apply_at(&mut catalog, NOW + 1, patterns::subscribe("/default/followed"));
    let followed = patterns::followed("/default/*");
    assert!(!followed.is_stored(&catalog));
    let record = RecordPattern::of(&catalog, &followed, WallMs(NOW + 2)).expect("allowed");
    apply_at(&mut catalog, NOW + 2, record);
    apply_at(&mut catalog, NOW - DAY, queue("/default/later"));
    let later = catalog.topic(&topic("/default/later")).unwrap().id;
    assert_eq!(followed.first_new_topic(&catalog, WallMs(NOW + HOUR)), later);
}

#[test]
fn a_schedule_fires_once_for_a_jump_ahead_and_continues_after_a_jump_back() {
    let hourly = Schedule { every: Some("1h".into()), ..Schedule::default() };
    let now = WallMs(NOW);
    let ahead = WallMs(NOW + DAY);
    let behind = WallMs(NOW - DAY);
    assert!(!hourly.restarts(now, ahead));
    assert_eq!(hourly.due(now, ahead), Some(ahead));
    assert_eq!(hourly.due(ahead, ahead), None);
    assert!(hourly.restarts(ahead, now), "after the correction");

    assert!(hourly.restarts(now, behind));
    let repeated = WallMs(behind.0 + HOUR);
    assert_eq!(hourly.due(behind, repeated), Some(repeated));
    assert_eq!(hourly.due(repeated, now), Some(now), "after the correction");
}
