//! Regression tests for bugs around topic moves that the cluster simulation found.

use crate::takeover::{self, Assignment, FailoverTopic, RestoredLog, Takeover};
use crate::upload::affects_topics_of;
use danube_catalog::change::{AssignTopic, Change, Command, CreateTopic, ReleaseTopic};
use danube_catalog::{Catalog, Failover};
use danube_core::{Delivery, Epoch, Incarnation, NodeId, TopicId, TopicName, WallMs};

const TOPIC: TopicId = TopicId(1);
const OWNER: NodeId = NodeId::STANDALONE;
const TARGET: NodeId = NodeId(7);
const MOVE: AssignTopic = AssignTopic { topic: TOPIC, epoch: Epoch(1), to: TARGET, is_free: false };

fn after(catalog: &Catalog, change: impl Into<Change>) -> Catalog {
    let mut catalog = catalog.clone();
    catalog.apply(&Command::new(change.into(), WallMs(1))).unwrap();
    catalog
}

fn with_topic() -> Catalog {
    let create = CreateTopic {
        name: TopicName::parse("/default/a").unwrap(),
        partitions: None,
        intent: None,
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: None,
        implicit: false,
    };
    after(&Catalog::default(), create)
}

#[test]
fn the_target_of_a_move_uploads_the_catalog_before_the_topics_frames() {
    let before = with_topic();
    let moving = after(&before, MOVE);
    assert!(affects_topics_of(TARGET, &before, &moving));
    assert!(!affects_topics_of(NodeId(8), &before, &moving));
}

#[test]
fn a_topic_is_not_taken_from_a_log_whose_catalog_has_moved_it_away() {
    let view = with_topic();
    let release = ReleaseTopic { topic: TOPIC, epoch: Epoch(1), to: Some(TARGET), move_id: None };
    let moved = after(&after(&view, MOVE), release);
    let topic = view.topic_by_id(TOPIC).unwrap().1.clone();
    let failover = Failover { successor: NodeId(8), attempt: 1, accepts_loss: false };
    let assignment =
        Assignment { owner: OWNER, groups: vec![vec![FailoverTopic { topic, failover }]] };
    for (stored, expected) in [(&view, vec![takeover::Effect::Copy(vec![0])]), (&moved, vec![])] {
        let (mut takeover, _) =
            Takeover::start(&assignment, Incarnation(1), 1 << 20, true, &view).unwrap();
        let log = RestoredLog { catalog: Some(stored.clone()), ..RestoredLog::default() };
        assert_eq!(takeover.on(takeover::Event::Restored(Ok(log)), &view), expected);
        assert_eq!(takeover.finish().is_err(), expected.is_empty());
    }
}
