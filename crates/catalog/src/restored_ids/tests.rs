//! Tests that restores give out different ids, within the range of every client.

use super::*;
use crate::change::{AcceptLog, BranchTopic, Change, Command, CreateNamespace, CreateTopic};
use danube_core::intent::Intent;
use danube_core::{Incarnation, NamespaceName};
use proptest::prelude::*;
use std::collections::BTreeMap;

const NOW_MS: u64 = 1_800_000_000_000;
const JOBS: &str = "/default/jobs";

fn name(text: &str) -> TopicName {
    TopicName::parse(text).unwrap()
}

fn apply(catalog: &mut Catalog, change: impl Into<Change>) {
    catalog.apply(&Command::new(change.into(), WallMs(1))).unwrap();
}

fn accept_log(catalog: &mut Catalog) {
    apply(catalog, AcceptLog { last_start: Incarnation(1), is_empty: false, is_complete: false });
}

fn restore(backup: &Catalog, now_ms: u64) -> Result<Catalog, Fault> {
    let mut catalog = backup.clone();
    catalog.skip_ids_of_other_restores(WallMs(now_ms))?;
    catalog.skip_predictable_numbers(WallMs(now_ms))?;
    let mut catalog = Catalog::decode(&catalog.encode())?;
    accept_log(&mut catalog);
    Ok(catalog)
}

/// Creates a topic unless it exists, and returns its next offset.
fn next_offset(catalog: &mut Catalog, topic: &str, intent: Option<Intent>) -> u64 {
    let name = name(topic);
    let namespace: NamespaceName = name.namespace();
    if catalog.namespace(&namespace).is_none() {
        apply(catalog, CreateNamespace { name: namespace });
    }
    if catalog.topic(&name).is_none() {
        let create = CreateTopic {
            name: name.clone(),
            partitions: None,
            intent,
            delivery: Delivery::Reliable,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        };
        apply(catalog, create);
    }
    catalog.topic(&name).unwrap().first_offset.0
}

proptest! {
    /// Each deployment publishes a million messages a second until the next restore.
    #[test]
    fn no_series_of_restores_repeats_an_offset(
        steps in prop::collection::vec((any::<prop::sample::Index>(), 1..3_600_000_u64), 1..12),
    ) {
        let queue = Some(Intent::TaskQueue);
        let mut backups = vec![Catalog::default()];
        let mut catalog = Catalog::default();
        let mut used = BTreeMap::<&str, Vec<std::ops::Range<u64>>>::new();
        let mut now_ms = NOW_MS;
        for (choice, lifetime_ms) in steps {
            for (topic, intent) in [(JOBS, queue), ("/shop/jobs", queue), ("/shop/plain", None)] {
                let first = next_offset(&mut catalog, topic, intent);
                let end = first + lifetime_ms * 1_000;
                let earlier = used.entry(topic).or_default();
                prop_assert!(earlier.iter().all(|other| end <= other.start || other.end <= first));
                earlier.push(first..end);
                backups.push(catalog.clone());
            }
            now_ms += lifetime_ms;
            catalog = restore(choice.get(&backups), now_ms).unwrap();
        }
    }
}

#[test]
fn a_chain_of_restores_stays_in_range_until_it_is_refused() {
    let mut catalog = Catalog::default();
    next_offset(&mut catalog, JOBS, None);
    catalog.insert_subject(&SubjectName::parse("order").unwrap()).unwrap();
    let mut restores = 0;
    // At this interval, each restore skips the most ids.
    while let Ok(next) = restore(&catalog, NOW_MS + restores * u64::from(LOST_LOG_ID_GAP - 1)) {
        assert!(next.next_topic > catalog.next_topic);
        catalog = next;
        restores += 1;
    }
    assert!(restores > 800, "{restores}");
    assert!(next_offset(&mut catalog, JOBS, None) < 1 << 53);
    assert!(next_offset(&mut catalog, "/shop/jobs", None) < 1 << 53);
    assert!(catalog.next_schema.0 < 1 << 53);
    assert!(i32::try_from(catalog.subject_record("order").unwrap().next_version).is_ok());
}

#[test]
fn a_clock_that_would_leave_the_range_is_refused() {
    assert!(check_restore_clock(WallMs(0)).is_err());
    assert!(check_restore_clock(WallMs(END_MS)).is_err());
    assert!(check_restore_clock(WallMs(NOW_MS)).is_ok());
    let last = offset_after_restore(Offset(0), WallMs(END_MS));
    assert!(last.0 + 500 * LOST_LOG_OFFSET_GAP < 1 << 53);
}

#[test]
fn a_lost_log_skips_the_offsets_of_a_branch_of_a_topic_that_is_far_ahead() {
    let mut catalog = restore(&Catalog::default(), NOW_MS).unwrap();
    let end = Offset(next_offset(&mut catalog, JOBS, None) + 3 * LOST_LOG_OFFSET_GAP);
    let target = name("/default/trial");
    apply(&mut catalog, BranchTopic { source: name(JOBS), target, ends: vec![end] });
    accept_log(&mut catalog);
    assert_eq!(next_offset(&mut catalog, "/default/trial", None), end.0 + LOST_LOG_OFFSET_GAP);
}

#[test]
fn a_takeover_skips_the_task_ids_of_a_namespace_that_was_not_uploaded() {
    let mut catalog = Catalog { level: crate::QUEUE_ENDS_LEVEL, ..Catalog::default() };
    catalog.skip_ids_of_lost_objects(WallMs(NOW_MS));
    assert!(next_offset(&mut catalog, "/shop/jobs", Some(Intent::TaskQueue)) > 1 << 40);
    assert_eq!(catalog.level, crate::QUEUE_ENDS_LEVEL);
}

#[test]
fn output_that_the_backup_lacks_repeats_no_offset() {
    let first_of_output = |catalog: &mut Catalog| {
        let queue = catalog.topic(&name(JOBS)).unwrap().id;
        apply(catalog, crate::change::UpdateQueue::KeepOutput { topic: queue });
        let output = Companion::Output.topic(queue);
        catalog.first_unused_offset(&output, catalog.topic(&output).unwrap()).0
    };
    let mut original = Catalog::default();
    next_offset(&mut original, JOBS, Some(Intent::TaskQueue));
    let mut first = restore(&original, NOW_MS).unwrap();
    let mut second = restore(&original, NOW_MS + 1_000).unwrap();
    assert_eq!(first_of_output(&mut original), 0);
    let after_first = first_of_output(&mut first);
    assert!(after_first >= LOST_LOG_OFFSET_GAP);
    assert!(first_of_output(&mut second) > after_first + 1_000_000);
    let mut chained = restore(&first, NOW_MS + 2_000).unwrap();
    assert!(first_of_output(&mut chained) >= after_first + LOST_LOG_OFFSET_GAP);
}

#[test]
fn a_clock_jump_shifts_the_ids_of_a_restore_but_repeats_none_of_its_backup() {
    const DAY_MS: u64 = 24 * 3_600_000;
    let queue = Some(Intent::TaskQueue);
    let mut backup = Catalog::default();
    next_offset(&mut backup, JOBS, queue);
    let right = next_offset(&mut restore(&backup, NOW_MS).unwrap(), JOBS, queue);
    for wrong in [NOW_MS + DAY_MS, NOW_MS - DAY_MS] {
        assert!(check_restore_clock(WallMs(wrong)).is_ok());
        let mut restored = restore(&backup, wrong).unwrap();
        let first = next_offset(&mut restored, JOBS, queue);
        assert!(first >= LOST_LOG_OFFSET_GAP && restored.next_topic > backup.next_topic);
        assert_eq!(first.abs_diff(right), DAY_MS * OFFSETS_PER_MS);

        let mut corrected = restore(&restored, NOW_MS).unwrap();
        assert!(next_offset(&mut corrected, JOBS, queue) >= first + LOST_LOG_OFFSET_GAP);
        assert!(corrected.next_topic > restored.next_topic);
    }
}
