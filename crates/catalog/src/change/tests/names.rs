//! Tests of the mark that fixes the partitions of a queue with task names.

use super::*;
use danube_core::FaultKind;

const JOBS: &str = "/default/t";

pub(super) fn sample() -> Change {
    keep(1)
}

fn keep(partition: u32) -> Change {
    UpdateQueue::KeepNames { topic: TopicId(partition) }.into()
}

pub(super) fn release(partition: u32, epoch: u32) -> Change {
    let chains_end = Offset(0);
    UpdateQueue::ReleaseNames { topic: TopicId(partition), epoch: Epoch(epoch), chains_end }.into()
}

fn release_after_chains(end: u64) -> Change {
    UpdateQueue::ReleaseNames { topic: TopicId(1), epoch: Epoch(1), chains_end: Offset(end) }.into()
}

fn subscribe_at(name: &str, start: u64) -> Change {
    let starts = [(topic(JOBS), Offset(start))].into();
    let kind = SubscriptionType::Shared;
    CreateSubscription { topic: topic(JOBS), subscription: subscription(name), kind, starts }.into()
}

/// Returns whether a queue of two partitions refuses a third after it was marked, and `changes`.
fn is_fixed_after(changes: Vec<Change>) -> bool {
    let jobs = CreateTopic { partitions: Some(2), ..queue(JOBS) };
    let catalog = after([vec![jobs.into(), keep(1)], changes].concat());
    let is_fixed = refusal(&catalog, grow(3)).is_some();
    for partition in catalog.partitions(&topic(JOBS)) {
        assert_eq!(catalog.topic(&partition).unwrap().has_names, is_fixed);
    }
    is_fixed
}

fn grow(partitions: u32) -> Change {
    AddPartitions { topic: topic(JOBS), partitions }.into()
}

fn refusal(catalog: &Catalog, change: Change) -> Option<FaultKind> {
    catalog.clone().apply(&Command::new(change, WallMs(1))).err().map(|fault| fault.kind)
}

#[test]
fn the_mark_covers_the_partitions_that_came_first_and_refuses_later_ones() {
    let jobs = CreateTopic { partitions: Some(2), ..queue(JOBS) };
    let catalog = after(vec![jobs.into(), grow(3), sample()]);
    let partitions = catalog.partitions(&topic(JOBS));
    let marks: Vec<_> = partitions.iter().map(|p| catalog.topic(p).unwrap().has_names).collect();
    assert_eq!(marks, [true; 3]);
    assert_eq!(refusal(&catalog, grow(3)), None);
    assert_eq!(refusal(&catalog, grow(4)), Some(FaultKind::Precondition));
    let restored = catalog.restored_from_backup(false);
    assert_eq!(refusal(&restored, grow(4)), Some(FaultKind::Precondition));
}

#[test]
fn partitions_that_producers_have_created_are_fixed_too() {
    let partition = |name| Change::from(CreateTopic { implicit: true, ..queue(name) });
    let catalog =
        after(vec![partition("/default/t-part-0"), partition("/default/t-part-2"), sample()]);
    let delete_one = DeleteTopic { name: topic("/default/t-part-2") };
    for change in [partition("/default/t-part-1"), grow(3), delete_one.into()] {
        assert_eq!(refusal(&catalog, change), Some(FaultKind::Precondition));
    }
    assert_eq!(refusal(&catalog, DeleteTopic { name: topic(JOBS) }.into()), None);
}

#[test]
fn the_mark_ends_when_every_partition_has_released_it() {
    assert!(is_fixed_after(vec![release(1, 1)]));
    assert!(is_fixed_after(vec![release(2, 1), release(2, 1)]));
    assert!(!is_fixed_after(vec![release(1, 1), release(2, 1)]));
    assert!(!is_fixed_after(vec![release(2, 1), keep(1), release(1, 1)]));
}

#[test]
fn a_new_name_takes_back_the_release_of_its_partition() {
    assert!(is_fixed_after(vec![release(1, 1), keep(1), release(2, 1)]));
    assert!(is_fixed_after(vec![release(1, 1), release(2, 1), keep(2)]));
    assert!(is_fixed_after(vec![release(1, 1), release(2, 1), keep(2), release(1, 1)]));
}

#[test]
fn a_release_by_another_owner_or_before_the_mark_has_no_effect() {
    assert!(is_fixed_after(vec![release(1, 1), release(2, 0)]));
    let ended = [release(1, 1), release(2, 1)];
    let repeated = [release(2, 1), keep(1), release(1, 1)];
    assert!(is_fixed_after([&ended[..], &repeated[..]].concat()));
    assert!(release(1, 1).needs_fence());
}

#[test]
fn no_second_subscription_starts_among_finished_chains() {
    let mut changes = vec![queue(JOBS).into(), subscribe_at("workers", 0)];
    changes.extend([keep(1), release_after_chains(4), keep(1), release(1, 1)]);
    let catalog = after(changes);
    assert_eq!(refusal(&catalog, subscribe_at("audit", 3)), Some(FaultKind::Precondition));
    assert_eq!(refusal(&catalog, subscribe_at("audit", 4)), None);
}

#[test]
fn a_new_first_subscription_skips_finished_chains() {
    let ends = [(topic(JOBS), Offset(9))].into();
    let delete = DeleteSubscription { topic: topic(JOBS), subscription: subscription("old"), ends };
    let mut changes = vec![queue(JOBS).into(), subscribe_at("old", 0)];
    changes.extend([keep(1), release_after_chains(4), delete.into()]);
    for (requested, expected) in [(0, 9), (3, 9), (4, 4)] {
        let catalog = after([changes.clone(), vec![subscribe_at("new", requested)]].concat());
        let created = catalog.subscription(&topic(JOBS), &subscription("new")).unwrap();
        assert_eq!(created.start, Offset(expected));
    }
}

#[test]
fn no_pattern_adds_the_second_subscription_of_a_queue_that_had_names() {
    let joinable = |changes: &[Change], name: &str| {
        let catalog = after(changes.to_vec());
        let partitions = catalog.partitions(&topic(JOBS));
        let may_join =
            |one: &&TopicName| catalog.check_pattern_may_join(one, &subscription(name)).is_ok();
        partitions.iter().filter(may_join).count()
    };
    let jobs = CreateTopic { partitions: Some(2), ..queue(JOBS) };
    let mut changes = vec![jobs.into(), keep(1), release(1, 1), release(2, 1), grow(3)];
    assert_eq!(joinable(&changes, "audit"), 3);
    changes.insert(1, subscribe_at("workers", 0));
    assert_eq!(joinable(&changes[..2], "audit"), 2);
    assert_eq!(joinable(&changes[..3], "audit"), 0);
    assert_eq!(joinable(&changes, "audit"), 0);
    assert_eq!(joinable(&changes, "workers"), 3);
    changes.push(subscribe_at("analytics", 0));
    assert_eq!(joinable(&changes, "audit"), 3);
}
