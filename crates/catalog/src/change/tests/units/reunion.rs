//! Tests that the parts of a split group come together, and that no other plan undoes that.

use super::*;
use crate::balance::{BrokerLoadReport, LoadModel};

fn reunite(catalog: &mut Catalog, node: u64) -> u32 {
    let moves = catalog.plan_reunion(NodeId(node));
    commit(catalog, node, AssignTopics { moves })
}

#[test]
fn a_group_that_an_earlier_version_has_split_comes_together_after_the_upgrade() {
    let mut catalog = before_upgrade();
    split_off(&mut catalog, QUEUE, 8);
    assert_eq!(names(catalog.separated_topics()), [DLQ, HISTORY]);
    assert_eq!(catalog.plan_reunion(NodeId(7)), []);
    commit(&mut catalog, 7, FinalizeUpgrade {});
    assert_eq!(catalog.plan_reunion(NodeId(8)), [], "the queue stays");
    assert_eq!(reunite(&mut catalog, 7), 2);
    assert_eq!(catalog.plan_reunion(NodeId(7)), [], "the move is pending");
    complete_move(&mut catalog, HISTORY);
    assert_eq!(unit(&catalog, QUEUE), [QUEUE, DLQ, HISTORY]);
    assert_eq!(catalog.separated_topics().count(), 0);
}

#[test]
fn a_reunion_waits_while_the_queue_moves_or_its_broker_drains() {
    let mut catalog = cluster();
    split_off(&mut catalog, HISTORY, 9);
    schedule(&mut catalog, QUEUE, 8);
    assert_eq!(catalog.plan_reunion(NodeId(9)), []);
    complete_move(&mut catalog, QUEUE);
    assert_eq!(catalog.plan_reunion(NodeId(9)), [assignment(&catalog, HISTORY, 8)]);
    let state = crate::BrokerState::Draining;
    commit(&mut catalog, 7, SetBrokerState { broker: NodeId(8), state, reason: String::new() });
    assert_eq!(catalog.plan_reunion(NodeId(9)), []);
}

#[test]
fn a_member_that_arrives_during_a_move_joins_it() {
    let mut catalog = cluster();
    split_off(&mut catalog, HISTORY, 9);
    reunite(&mut catalog, 9);
    schedule(&mut catalog, QUEUE, 8);
    let late = release_of(&catalog, QUEUE);
    assert_eq!(complete_move(&mut catalog, HISTORY), 1);
    assert_eq!(commit(&mut catalog, 7, late), 0);
    assert_eq!(complete_move(&mut catalog, QUEUE), 3);
}

#[test]
fn a_drain_or_failover_sends_a_separated_member_to_its_queue() {
    let mut catalog = cluster();
    split_off(&mut catalog, HISTORY, 9);
    let successors = catalog.choose_successors(NodeId(9), [&topic(HISTORY)].into_iter());
    assert_eq!(successors, Some(vec![NodeId(7)]), "although broker 8 has fewer topics");
    commit(&mut catalog, 7, lose(9));
    assert_eq!(names(catalog.failovers_to(NodeId(7))), [HISTORY]);
}

#[test]
fn the_balancer_leaves_a_split_group_alone() {
    let mut catalog = cluster();
    split_off(&mut catalog, HISTORY, 9);
    for name in ["/default/a", "/default/b", "/default/c"] {
        commit(&mut catalog, 7, create(name));
        split_off(&mut catalog, name, 9);
    }
    let reports = NODES.map(|node| (NodeId(node), BrokerLoadReport::default())).into();
    let plan_for = |name| {
        let id = record(&catalog, name).id;
        LoadModel::new(&catalog, &reports).plan(10, |topic| topic.id == id)
    };
    assert_eq!(plan_for("/default/a").len(), 1);
    assert_eq!(plan_for(HISTORY), []);
}

#[test]
fn a_companion_that_is_gathered_first_is_not_sent_back() {
    const SECOND: &str = "/default/p-part-1";
    let mut catalog = cluster();
    commit(&mut catalog, 7, CreateTopic { partitions: Some(2), ..queue("/default/p") });
    let id = record(&catalog, SECOND).id;
    commit(&mut catalog, 7, UpdateQueue::KeepHistory { topic: id });
    commit(&mut catalog, 7, UpdateQueue::KeepSteps { topic: id });
    let steps = Companion::Steps.topic(id);
    split_off(&mut catalog, steps.as_str(), 7);
    let moves = catalog.plan_gather(&topic("/default/p"));
    assert_eq!(moves.len(), 2, "one for each unit");
    commit(&mut catalog, 8, AssignTopics { moves });
    for name in [steps.as_str(), SECOND] {
        complete_move(&mut catalog, name);
        assert!(NODES.iter().all(|node| catalog.plan_reunion(NodeId(*node)).is_empty()));
    }
    assert_eq!(catalog.plan_gather(&topic("/default/p")), []);
}

#[test]
fn a_restored_queue_has_its_companions_and_draws_its_dead_letter_topic() {
    // This name sorts after those of the companions, which are therefore added first.
    let name = topic("/zoo/t");
    let mut catalog = cluster();
    commit(&mut catalog, 7, CreateNamespace { name: namespace("zoo") });
    commit(&mut catalog, 7, queue(name.as_str()));
    let id = catalog.next_topic();
    let names = [name.clone()].into();
    let incarnation = Incarnation(0);
    commit(&mut catalog, 9, RestoreTopics::Begin { number: 1, incarnation, names, count: 2 });
    let blank = |id| Topic::new(id, WallMs(1), Delivery::Reliable, None, None);
    let steps = Companion::Steps.topic(id);
    let topics = [(name.clone(), blank(id)), (steps.clone(), blank(TopicId(id.0 + 1)))].into();
    let content = Box::new(RestoredContent { topics, ..RestoredContent::default() });
    commit(&mut catalog, 9, RestoreTopics::Finish { number: 1, topic: name, content });
    assert_eq!(unit(&catalog, "/zoo/t"), ["/zoo/t", steps.as_str()]);
    assert_eq!(catalog.plan_reunion(NodeId(8)), [assignment(&catalog, "/zoo/t-dlq", 9)]);
}
