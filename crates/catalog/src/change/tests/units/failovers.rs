//! Tests that units fail over whole, in changes of bounded size.

use super::*;

fn claim(catalog: &mut Catalog, successor: u64) -> u32 {
    let change = takeover_change(catalog, successor, 40);
    commit(catalog, successor, change)
}

/// Gives broker 7 more topics than one change covers, and returns how many it then has.
fn fill(catalog: &mut Catalog, template: fn(&str) -> CreateTopic) -> usize {
    commit(catalog, 7, lose(8));
    commit(catalog, 7, lose(9));
    while catalog.topic_count() < OWNER_CHANGES_MAX + 100 {
        let name = format!("/default/q{}", catalog.topic_count());
        apply_from(catalog, 7, template(&name));
    }
    apply_from(catalog, 8, registration(LEVEL));
    apply_from(catalog, 9, registration(LEVEL));
    catalog.topic_count()
}

/// Checks that `change` covers `total` topics in two rounds, the first of which asks for more.
fn check_two_rounds(catalog: &mut Catalog, change: impl Into<Change> + Clone, total: usize) {
    let before = catalog.clone();
    let first = commit(catalog, 9, change.clone()) as usize;
    assert!((LOSE_TOPICS_MAX..=OWNER_CHANGES_MAX).contains(&first), "{first}");
    assert_eq!(catalog.affected_since(&before).len(), first);
    assert_eq!(commit(catalog, 9, change) as usize, total - first);
}

#[test]
fn a_claim_that_lacks_a_member_transfers_none_from_the_upgrade_on() {
    for (mut catalog, transferred) in [(before_upgrade(), 2), (cluster(), 0)] {
        commit(&mut catalog, 9, lose(7));
        let mut partial = takeover_change(&catalog, 8, 40);
        partial.topics.pop();
        assert_eq!(commit(&mut catalog, 8, partial), transferred);
        assert_eq!(claim(&mut catalog, 8), 3 - transferred);
    }
}

#[test]
fn a_member_that_is_created_during_a_failover_joins_it() {
    for mut catalog in [before_upgrade(), cluster()] {
        commit(&mut catalog, 9, lose(7));
        let late = takeover_change(&catalog, 8, 40);
        commit(&mut catalog, 9, UpdateQueue::KeepSteps { topic: TopicId(1) });
        assert_eq!(record(&catalog, STEPS).failover.is_some(), catalog.moves_groups());
        commit(&mut catalog, 9, FinalizeUpgrade {});
        assert!(!catalog.has_topics_awaiting_failover(NodeId(7)));
        assert_eq!(commit(&mut catalog, 8, late), 0);
        assert_eq!(claim(&mut catalog, 8), 4);
    }
}

#[test]
fn a_deleted_member_neither_blocks_a_claim_nor_revives_one() {
    let mut catalog = cluster();
    commit(&mut catalog, 9, lose(7));
    let first = takeover_change(&catalog, 8, 40);
    commit(&mut catalog, 9, delete(DLQ));
    commit(&mut catalog, 9, create(DLQ));
    let second = takeover_change(&catalog, 8, 40);
    commit(&mut catalog, 9, delete(DLQ));
    assert_eq!(commit(&mut catalog, 8, first), 0);
    assert_eq!(commit(&mut catalog, 8, second), 2);
}

#[test]
fn a_large_failover_is_planned_in_rounds_and_cancelled_at_once() {
    let mut catalog = before_upgrade();
    let total = fill(&mut catalog, queue);
    assert_eq!(commit(&mut catalog.clone(), 9, lose(7)) as usize, total, "below the level");
    apply_from(&mut catalog, 9, FinalizeUpgrade {});

    let mut halfway = catalog.clone();
    apply_from(&mut halfway, 9, lose(7));
    assert!(halfway.has_topics_awaiting_failover(NodeId(7)));
    assert!(halfway.topics().all(|(_, topic)| halfway.is_failing_over(topic)));

    check_two_rounds(&mut catalog, lose(7), total);
    assert!(!catalog.has_topics_awaiting_failover(NodeId(7)));
    let share = |node| catalog.failovers_to(NodeId(node)).count();
    assert_eq!(share(8).abs_diff(share(9)), 1);
    commit(&mut catalog, 7, registration(LEVEL));
    assert!(catalog.topics().all(|(_, topic)| !catalog.is_failing_over(topic)));

    let queues = catalog.topics().filter(|(name, _)| !name.is_dead_letter());
    let moves = queues.map(|(name, _)| assignment(&catalog, name.as_str(), 8)).collect();
    apply_from(&mut catalog, 7, AssignTopics { moves });
    check_two_rounds(&mut catalog, lose(8), total);
    assert_eq!(catalog.topics_leaving(NodeId(7)).count(), 0);
}

#[test]
fn pinned_topics_wait_for_a_forced_move_which_is_planned_in_rounds() {
    let mut catalog = cluster();
    let total = fill(&mut catalog, create);
    let local = catalog.topics().filter(|(name, _)| name.as_str().starts_with("/default/q"));
    for name in local.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
        let persistence = Some(danube_core::intent::Persistence::Wal);
        let set = TopicOverrides { persistence, ..TopicOverrides::default() };
        apply_from(&mut catalog, 7, ConfigureTopic { topic: name, set, clear: Vec::new() });
    }
    assert_eq!(commit(&mut catalog, 9, lose(7)), 3);
    assert_eq!(catalog.pinned_count(NodeId(7)), total - 3);
    assert!(!catalog.has_topics_awaiting_failover(NodeId(7)));
    assert!(!catalog.is_failing_over(record(&catalog, "/default/q5")));
    let broker = NodeId(7);
    assert_eq!(commit(&mut catalog, 9, ForceMove { broker, topic: Some(topic("/default/q5")) }), 1);
    check_two_rounds(&mut catalog, ForceMove { broker, topic: None }, total - 1);
    assert_eq!(catalog.pinned_count(broker), 0);
}
