//! Tests of a large takeover against a real catalog. The cluster simulation adds faults.

use crate::batch::LogSize;
use crate::takeover::{Assignment, Effect, Event, RestoredLog, Takeover};
use danube_catalog::change::{
    Change, Command, CreateTopic, ForceMove, LEVEL, LoseBroker, RegisterBroker, UpdateQueue,
};
use danube_catalog::{BrokerAddresses, Catalog, Companion, OWNER_CHANGES_MAX};
use danube_core::{Delivery, Fault, Incarnation, Intent, NodeId, Offset, TopicName, WallMs};
use std::collections::VecDeque;

const OWNER: NodeId = NodeId(7);
const SUCCESSOR: NodeId = NodeId(8);
/// A queue, its dead letters and its history. The bound of a claim is no multiple of this.
const GROUP_LEN: usize = 3;
const QUEUES: usize = 1_500;

fn apply(view: &mut Catalog, node: NodeId, change: impl Into<Change>) {
    view.apply(&Command::new(change.into(), WallMs(1)).from_node(node)).unwrap();
}

fn register(view: &mut Catalog, node: NodeId) {
    let [broker, admin, http, raft] = Default::default();
    let at = BrokerAddresses { broker, admin, http, raft, proxy: None };
    apply(view, node, RegisterBroker { at, level: LEVEL, drained: false });
}

fn with_pending_failovers() -> Catalog {
    let mut view = Catalog::default();
    register(&mut view, OWNER);
    for number in 0..QUEUES {
        let name = TopicName::parse(&format!("/default/jobs{number}")).unwrap();
        let create = CreateTopic {
            name: name.clone(),
            partitions: None,
            intent: Some(Intent::TaskQueue),
            delivery: Delivery::Reliable,
            schema_subject: None,
            dead_letter_topic: None,
            implicit: false,
        };
        apply(&mut view, OWNER, create);
        let history = UpdateQueue::keep(Companion::History, view.topic(&name).unwrap().id);
        apply(&mut view, OWNER, history);
    }
    register(&mut view, SUCCESSOR);
    apply(&mut view, SUCCESSOR, LoseBroker { broker: OWNER });
    for _ in 0..(QUEUES * GROUP_LEN).div_ceil(OWNER_CHANGES_MAX) {
        apply(&mut view, SUCCESSOR, ForceMove { broker: OWNER, topic: None });
    }
    view
}

#[test]
fn more_topics_than_a_claim_holds_are_claimed_in_whole_groups() {
    const UNREADABLE: usize = 700;
    let mut view = with_pending_failovers();
    let assignment = Assignment::pending(&view, SUCCESSOR).remove(0);
    assert_eq!(assignment.groups.len(), QUEUES);
    let (mut takeover, first) =
        Takeover::start(&assignment, Incarnation(0), 1 << 20, true, &view).unwrap();
    let copy = |group| match group {
        UNREADABLE => (group, Err(Fault::internal("it is damaged"))),
        _ => (group, Ok(vec![Offset(0); GROUP_LEN])),
    };
    let mut claims = Vec::new();
    let mut running = VecDeque::from([first]);
    while let Some(effect) = running.pop_front() {
        let event = match effect {
            Effect::Restore { .. } => Event::Restored(Ok(RestoredLog::default())),
            Effect::Seal | Effect::Adopt(_) => panic!("empty topics have no segments"),
            Effect::Copy(groups) => Event::Copied(groups.into_iter().map(copy).collect()),
            Effect::Upload => Event::Uploaded(Ok(())),
            Effect::Claim { is_retry: false, .. } => Event::Claimed(Err(Fault::retry("no leader"))),
            Effect::Claim { change, .. } => {
                claims.push(change.topics.len());
                apply(&mut view, SUCCESSOR, change);
                Event::Claimed(Ok(()))
            }
        };
        running.extend(takeover.on(event, &view));
    }
    assert!(takeover.finish().is_err());
    assert_eq!(claims, [2_046, 2_046, 405]);
    let left = view.topics_owned_by(OWNER).map(|(_, topic)| topic.id);
    assert!(left.eq(assignment.groups[UNREADABLE].iter().map(|pending| pending.topic.id)));
}

#[test]
fn only_the_former_owner_of_adopted_segments_needs_a_verification() {
    const ADOPTED: usize = 3;
    let mut view = with_pending_failovers();
    let assignment = Assignment::pending(&view, SUCCESSOR).remove(0);
    let (mut takeover, first) =
        Takeover::start(&assignment, Incarnation(0), 1 << 20, true, &view).unwrap();
    let mut restored =
        RestoredLog { sizes: vec![LogSize::default(); QUEUES], ..RestoredLog::default() };
    restored.sizes[ADOPTED].adoptable = 1 << 20;
    let copy = |group| (group, Ok(vec![Offset(0); GROUP_LEN]));
    let mut running = VecDeque::from([first]);
    while let Some(effect) = running.pop_front() {
        let event = match effect {
            Effect::Restore { .. } => Event::Restored(Ok(restored.clone())),
            Effect::Seal => panic!("the journal is empty"),
            Effect::Adopt(groups) => Event::Adopted(groups, Ok(())),
            Effect::Copy(groups) => Event::Copied(groups.into_iter().map(copy).collect()),
            Effect::Upload => Event::Uploaded(Ok(())),
            Effect::Claim { change, .. } => {
                apply(&mut view, SUCCESSOR, change);
                Event::Claimed(Ok(()))
            }
        };
        running.extend(takeover.on(event, &view));
    }
    for (index, group) in assignment.groups.iter().enumerate() {
        for pending in group {
            let suffix = view.unreplicated_suffix(OWNER, pending.topic.id).unwrap();
            assert_eq!(suffix.is_verified, index != ADOPTED, "group {index}");
        }
    }
}
