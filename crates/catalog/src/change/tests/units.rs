//! Test cases and samples for the changes that move whole units, and tests of such moves.

mod failovers;
mod histories;
mod reunion;

use super::brokers::{apply_from, lose, owner, register};
use super::failover::{cluster_with_storage, takeover_change};
use super::*;
use crate::{Companion, GROUP_MOVE_LEVEL, OWNER_CHANGES_MAX, Topic};

const QUEUE: &str = "/default/t";
const DLQ: &str = "/default/t-dlq";
const HISTORY: &str = "/system/tasks/1";
const STEPS: &str = "/system/steps/1";
const NODES: [u64; 3] = [7, 8, 9];

fn sample_release(count: usize) -> Change {
    let listed = ReleasedTopic { topic: TopicId(1), epoch: Epoch(1), assigned_at: Some(WallMs(1)) };
    let groups = vec![vec![listed]; count];
    ReleaseTopics { to: NodeId(2), incarnation: Incarnation(0), groups }.into()
}

fn sample_assignment(count: usize) -> Change {
    AssignTopics { moves: vec![assign(2); count] }.into()
}

pub(super) fn rows() -> Vec<Row> {
    vec![
        ("assigned or skipped", vec![queue(QUEUE).into()], sample_assignment(OWNER_CHANGES_MAX)),
        ("too many: invalid", vec![], sample_assignment(OWNER_CHANGES_MAX + 1)),
        (
            "released or skipped",
            vec![create(QUEUE).into(), sample_assignment(1)],
            sample_release(OWNER_CHANGES_MAX),
        ),
        ("too many: invalid", vec![], sample_release(OWNER_CHANGES_MAX + 1)),
    ]
}

pub(super) fn samples() -> [Change; 2] {
    [sample_assignment(1), sample_release(1)]
}

/// Applies a change, checks the indexes against rebuilt ones, and returns the number of topics that
/// the change reports as moved.
fn commit(catalog: &mut Catalog, node: u64, change: impl Into<Change>) -> u32 {
    let outcome = apply_from(catalog, node, change);
    assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(&*catalog));
    if let Outcome::BrokerChanged { moved } = outcome { moved } else { 0 }
}

fn registration(level: u32) -> RegisterBroker {
    RegisterBroker { level, ..register("a") }
}

/// Returns three brokers that support units, in a cluster whose level lacks them. Broker 7 owns a
/// queue with its dead-letter topic and its history.
fn before_upgrade() -> Catalog {
    let mut catalog = cluster_with_storage();
    for node in NODES {
        commit(&mut catalog, node, registration(LEVEL));
    }
    catalog.level = GROUP_MOVE_LEVEL - 1;
    commit(&mut catalog, 7, UpdateQueue::KeepHistory { topic: TopicId(1) });
    catalog
}

fn cluster() -> Catalog {
    let mut catalog = before_upgrade();
    commit(&mut catalog, 7, FinalizeUpgrade {});
    catalog
}

fn record<'a>(catalog: &'a Catalog, name: &str) -> &'a Topic {
    catalog.topic(&topic(name)).expect(name)
}

fn names<'a>(topics: impl IntoIterator<Item = (&'a TopicName, &'a Topic)>) -> Vec<&'a str> {
    topics.into_iter().map(|(name, _)| name.as_str()).collect()
}

fn unit<'a>(catalog: &'a Catalog, name: &str) -> Vec<&'a str> {
    names(catalog.move_unit(record(catalog, name).id))
}

fn assignment(catalog: &Catalog, name: &str, to: u64) -> AssignTopic {
    let Topic { id, epoch, .. } = *record(catalog, name);
    AssignTopic { topic: id, epoch, to: NodeId(to), is_free: false }
}

fn schedule(catalog: &mut Catalog, name: &str, to: u64) {
    let change = assignment(catalog, name, to);
    commit(catalog, 7, change);
}

/// Gives one member to another broker, as an earlier version could.
fn split_off(catalog: &mut Catalog, name: &str, to: u64) {
    let change = AssignTopic { is_free: true, ..assignment(catalog, name, to) };
    commit(catalog, 7, change);
}

/// Builds the change that the owner proposes once it has sent the unit of `name`.
fn release_of(catalog: &Catalog, name: &str) -> ReleaseTopics {
    let named = record(catalog, name);
    let group = catalog.move_unit(named.id).into_iter().map(|(_, member)| ReleasedTopic {
        topic: member.id,
        epoch: member.epoch,
        assigned_at: member.assigned_at,
    });
    let incarnation = catalog.log_opened_by(named.owner);
    ReleaseTopics { to: named.eventual_owner(), incarnation, groups: vec![group.collect()] }
}

fn complete_move(catalog: &mut Catalog, name: &str) -> u32 {
    let change = release_of(catalog, name);
    let node = owner(catalog, name);
    commit(catalog, node, change)
}

#[test]
fn naming_any_member_schedules_or_cancels_the_move_of_all() {
    for name in [QUEUE, DLQ, HISTORY] {
        let mut catalog = cluster();
        assert_eq!(unit(&catalog, name), [QUEUE, DLQ, HISTORY]);
        schedule(&mut catalog, name, 9);
        assert_eq!(names(catalog.topics_leaving(NodeId(7))), [QUEUE, DLQ, HISTORY]);
        schedule(&mut catalog, name, 7);
        assert_eq!(catalog.topics_leaving(NodeId(7)).count(), 0);
        schedule(&mut catalog, name, 8);
        let release = release_of(&catalog, name);
        schedule(&mut catalog, QUEUE, 8);
        assert_eq!(commit(&mut catalog, 7, release), 3, "a repeated assignment is the same move");
        assert_eq!(names(catalog.topics_owned_by(NodeId(8))), [QUEUE, DLQ, HISTORY]);
    }
    assert_eq!(cluster().move_unit(TopicId(99)), []);
}

#[test]
fn a_batch_skips_only_the_entries_that_cannot_apply() {
    let mut catalog = cluster();
    let valid = assignment(&catalog, QUEUE, 8);
    let stale = AssignTopic { epoch: Epoch(9), to: NodeId(9), ..valid };
    let moves = vec![AssignTopic { topic: TopicId(99), ..valid }, valid, stale];
    assert_eq!(commit(&mut catalog, 7, AssignTopics { moves }), 3);

    let mut release = release_of(&catalog, QUEUE);
    let mut stale = release.groups[0].clone();
    stale[2].epoch = Epoch(9);
    for wrong in [
        ReleaseTopics { groups: vec![stale.clone()], ..release.clone() },
        ReleaseTopics { to: NodeId(9), ..release.clone() },
        ReleaseTopics { incarnation: Incarnation(5), ..release.clone() },
    ] {
        assert_eq!(commit(&mut catalog, 7, wrong), 0);
    }
    assert_eq!(commit(&mut catalog, 9, release.clone()), 0, "only the owner releases");
    release.groups.insert(0, stale);
    assert_eq!(commit(&mut catalog, 7, release), 3);
}

#[test]
fn a_member_that_is_created_during_a_move_joins_it() {
    let mut catalog = cluster();
    schedule(&mut catalog, QUEUE, 8);
    let late = release_of(&catalog, QUEUE);
    commit(&mut catalog, 7, UpdateQueue::KeepSteps { topic: TopicId(1) });
    assert_eq!(names(catalog.topics_leaving(NodeId(7))), [QUEUE, DLQ, HISTORY, STEPS]);
    assert_eq!(commit(&mut catalog, 7, late), 0);
    assert_eq!(complete_move(&mut catalog, QUEUE), 4);
}

#[test]
fn a_release_stays_void_after_the_new_member_is_deleted() {
    let mut catalog = cluster();
    commit(&mut catalog, 7, delete(DLQ));
    schedule(&mut catalog, QUEUE, 8);
    let late = release_of(&catalog, QUEUE);
    let before = catalog.clone();
    commit(&mut catalog, 9, queue("/default/other"));
    assert!(!catalog.has_regrouped_since(&before));
    commit(&mut catalog, 9, create(DLQ));
    assert!(catalog.has_regrouped_since(&before));
    assert_eq!(unit(&catalog, QUEUE), [QUEUE, DLQ, HISTORY]);
    commit(&mut catalog, 7, delete(DLQ));
    assert_eq!(commit(&mut catalog, 7, late), 0);
}

#[test]
fn the_rest_of_a_unit_is_released_after_a_member_is_deleted() {
    for (deleted, rest) in [(DLQ, 2), (QUEUE, 1)] {
        let mut catalog = cluster();
        schedule(&mut catalog, QUEUE, 8);
        let release = release_of(&catalog, QUEUE);
        commit(&mut catalog, 7, delete(deleted));
        assert_eq!(commit(&mut catalog, 7, release), rest);
    }
}

#[test]
fn a_delayed_duplicate_of_a_release_never_applies() {
    let mut catalog = cluster();
    schedule(&mut catalog, QUEUE, 8);
    let cancelled = release_of(&catalog, QUEUE);
    schedule(&mut catalog, QUEUE, 7);
    schedule(&mut catalog, QUEUE, 8);
    assert_eq!(commit(&mut catalog, 7, cancelled), 0);

    let applied = release_of(&catalog, QUEUE);
    assert_eq!(commit(&mut catalog, 7, applied.clone()), 3);
    schedule(&mut catalog, QUEUE, 7);
    complete_move(&mut catalog, QUEUE);
    schedule(&mut catalog, QUEUE, 8);
    assert_eq!(commit(&mut catalog, 7, applied), 0);

    let mut without_dlq = release_of(&catalog, QUEUE);
    without_dlq.groups[0].remove(1);
    assert_eq!(commit(&mut catalog, 7, without_dlq.clone()), 0);
    commit(&mut catalog, 7, delete(DLQ));
    assert_eq!(commit(&mut catalog, 7, without_dlq), 0);
}

#[test]
fn a_release_stays_void_after_a_member_has_left_alone_and_is_deleted() {
    let mut catalog = cluster();
    schedule(&mut catalog, QUEUE, 8);
    let late = release_of(&catalog, QUEUE);
    split_off(&mut catalog, DLQ, 8);
    commit(&mut catalog, 7, delete(DLQ));
    assert_eq!(commit(&mut catalog, 7, late), 0);
}

#[test]
fn a_release_to_a_dead_broker_cancels_the_move() {
    let mut catalog = cluster();
    commit(&mut catalog, 7, lose(8));
    schedule(&mut catalog, QUEUE, 8);
    assert_eq!(complete_move(&mut catalog, QUEUE), 0);
    assert_eq!(catalog.topics_leaving(NodeId(7)).count(), 0);
}

#[test]
fn topics_move_separately_until_the_upgrade_unites_their_moves() {
    let mut catalog = before_upgrade();
    assert_eq!(unit(&catalog, DLQ), [DLQ]);
    schedule(&mut catalog, QUEUE, 8);
    schedule(&mut catalog, HISTORY, 9);
    commit(&mut catalog, 7, UpdateQueue::KeepSteps { topic: TopicId(1) });
    assert_eq!(names(catalog.topics_leaving(NodeId(7))), [QUEUE, HISTORY]);
    assert_eq!(owner(&catalog, STEPS), 8);
    for change in samples() {
        catalog.check_level(&Command::new(change, WallMs(1))).expect_err("the level is too low");
    }
    let assigned_at = record(&catalog, QUEUE).assigned_at;
    let move_id = Some(MoveId { assigned_at, incarnation: Incarnation(0) });
    let single = ReleaseTopic { to: Some(NodeId(8)), move_id, ..release(1) };

    commit(&mut catalog, 7, FinalizeUpgrade {});
    let late = Command::new(single.into(), WallMs(2)).from_node(NodeId(7));
    catalog.apply(&late).expect_err("the move has started anew");
    assert_eq!(complete_move(&mut catalog, QUEUE), 3);
    assert_eq!(catalog.topics_owned(NodeId(8)), 4);
}

#[test]
fn only_the_first_partitions_of_a_queue_and_its_dead_letter_topic_form_a_unit() {
    let mut catalog = cluster();
    for name in ["/default/p-dlq", "/default/p"] {
        commit(&mut catalog, 7, CreateTopic { partitions: Some(2), ..create(name) });
    }
    let second = record(&catalog, "/default/p-part-1").id;
    commit(&mut catalog, 7, UpdateQueue::KeepSteps { topic: second });
    let steps = Companion::Steps.topic(second);
    assert_eq!(unit(&catalog, "/default/p-part-0"), ["/default/p-part-0", "/default/p-dlq-part-0"]);
    assert_eq!(unit(&catalog, steps.as_str()), ["/default/p-part-1", steps.as_str()]);
    assert_eq!(unit(&catalog, "/default/p-dlq-part-1"), ["/default/p-dlq-part-1"]);
}

#[test]
fn a_branch_is_a_unit_of_its_own_at_the_present_owner() {
    let mut catalog = cluster();
    schedule(&mut catalog, QUEUE, 8);
    let release = release_of(&catalog, QUEUE);
    let target = topic("/default/b");
    commit(&mut catalog, 7, BranchTopic { source: topic(QUEUE), target, ends: vec![Offset(3)] });
    assert_eq!(commit(&mut catalog, 7, release), 3);
    assert_eq!(unit(&catalog, "/default/b"), ["/default/b", "/default/b-dlq"]);
    assert_eq!(owner(&catalog, "/default/b"), 7);
}

#[test]
fn a_catalog_that_is_restored_from_a_backup_has_current_indexes() {
    let mut catalog = cluster();
    schedule(&mut catalog, QUEUE, 8);
    for (starts_cluster, pinned) in [(true, 0), (false, 3)] {
        let restored = catalog.clone().restored_from_backup(starts_cluster);
        assert_eq!(restored.pinned_count(NodeId::STANDALONE), pinned);
        assert_eq!(Catalog::decode(&restored.encode()), Ok(restored));
    }
}
