//! Tests of the plan of a drain and of its pace.

use super::*;
use danube_catalog::change::{
    Command, ConfigureTopic, CreateTopic, LEVEL, RegisterBroker, UpdateQueue,
};
use danube_catalog::{BrokerAddresses, TopicOverrides};
use danube_core::intent::Persistence;
use danube_core::{Delivery, WallMs};

const DRAINED: NodeId = NodeId(7);

fn apply(view: &mut Catalog, node: u64, change: impl Into<Change>) {
    view.apply(&Command::new(change.into(), WallMs(1)).from_node(NodeId(node))).unwrap();
}

/// Returns a catalog of three brokers and `count` replicated queues.
pub(crate) fn queues(count: usize) -> Catalog {
    let mut view = Catalog::default();
    for node in 7..10 {
        let [broker, admin, http, raft] = Default::default();
        let at = BrokerAddresses { broker, admin, http, raft, proxy: None };
        apply(&mut view, node, RegisterBroker { at, level: LEVEL, drained: false });
    }
    for number in 0..count {
        let name = TopicName::parse(&format!("/default/jobs{number}")).unwrap();
        let create = CreateTopic {
            name: name.clone(),
            partitions: None,
            intent: Some(danube_core::Intent::TaskQueue),
            delivery: Delivery::Reliable,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        };
        apply(&mut view, 7, create);
        let topic = view.topic(&name).unwrap().id;
        let set =
            TopicOverrides { persistence: Some(Persistence::Tier), ..TopicOverrides::default() };
        apply(&mut view, 7, ConfigureTopic { topic: name, set, clear: Vec::new() });
        apply(&mut view, 7, UpdateQueue::KeepHistory { topic });
    }
    view
}

fn request(view: &mut Catalog, moves: &[AssignTopic]) {
    for change in changes(view, moves) {
        apply(view, 7, change);
    }
}

/// Drains a broker. Returns how many topics moved in each step.
fn steps(mut view: Catalog, pace: Pace) -> Vec<usize> {
    let mut queue = PacedMoves::new(&plan(&view, DRAINED, |_, _| true).unwrap(), pace);
    let mut steps = Vec::new();
    loop {
        let moves = queue.advance(&view);
        if queue.is_done() {
            assert_eq!(view.topics_owned(DRAINED), 0);
            return steps;
        }
        request(&mut view, &moves);
        assert!(queue.advance(&view).is_empty() && !queue.is_done());
        let leaving = view.topics_leaving(DRAINED);
        let leaving: Vec<_> =
            leaving.map(|(_, topic)| assign(topic, topic.moving_to.unwrap())).collect();
        steps.push(leaving.len());
        for moved in leaving {
            apply(&mut view, 7, AssignTopic { is_free: true, ..moved });
        }
    }
}

#[test]
fn the_pace_counts_topics_and_keeps_units_whole() {
    let view = queues(120);
    assert_eq!(steps(view.clone(), Pace::AllAtOnce), [120]);
    assert_eq!(steps(view.clone(), Pace::Fixed(1)), [3; 40]);
    assert_eq!(steps(view, Pace::Fixed(8)), [6; 20]);
}

#[test]
fn one_change_schedules_a_bounded_number_of_topics() {
    let mut view = queues(2_100);
    let mut scheduled = Vec::new();
    for change in changes(&view, &plan(&view, DRAINED, |_, _| true).unwrap()) {
        apply(&mut view, 7, change);
        scheduled.push(view.topics_leaving(DRAINED).count());
    }
    assert_eq!(scheduled, [2_046, 2_100]);
}

#[test]
fn companions_are_selected_and_listed_with_their_queue() {
    let view = queues(6);
    let of = |namespace| plan(&view, DRAINED, |name, _| name.namespace().as_str() == namespace);
    assert_eq!(of("system"), Some(Vec::new()));
    let moves = of("default").unwrap();
    let kinds = moves.iter().map(|planned| is_companion_topic(unmoved(&view, planned).unwrap().0));
    assert_eq!(kinds.collect::<Vec<_>>(), [false, false, true].repeat(2));
}

#[test]
fn a_move_keeps_its_target_until_that_broker_is_drained_too() {
    let mut view = queues(6);
    let target = NodeId(9);
    let owned = view.topics_owned_by(DRAINED);
    let moves: Vec<_> = owned.map(|(_, topic)| assign(topic, target)).collect();
    request(&mut view, &moves);
    assert!(plan(&view, DRAINED, |_, _| true).unwrap().iter().all(|again| again.to == target));
    let refusals = refuse_arrivals(&view, target, |_| true);
    request(&mut view, &refusals);
    assert_eq!(view.topics_leaving(DRAINED).count(), 0);
}
