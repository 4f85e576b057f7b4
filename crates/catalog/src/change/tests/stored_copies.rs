//! Tests of the deltas and outlines that remote logs store.

use super::failover::takeover_change;
use super::*;
use crate::{BrokerAddresses, Topic};
use danube_core::NodeId;

/// Numbers a snapshot as the first state.
const FIRST_STATE: &[u8] = b"\x1e{\"number\":1}";
const GOLDEN: &str = "../../../../../docs/formats/golden/catalog-delta.txt";

/// Asserts that the delta between two catalogs leads from one to the other.
pub(super) fn check_delta(before: &Catalog, after: &Catalog) {
    let before = Catalog { level: LEVEL, ..before.clone() };
    let after = Catalog { level: LEVEL, ..after.clone() };
    let stored = [&before.encode(), FIRST_STATE, &after.encode_delta(&before, 2).0].concat();
    assert_eq!(Catalog::decode(&stored), Ok(after));
}

/// Returns what a reader gets from `first` if the deltas from there to `before` are lost.
fn read_across_gap(first: &Catalog, before: &Catalog, after: &Catalog) -> Catalog {
    let after = Catalog { level: LEVEL, ..after.clone() };
    let stored = [&first.encode(), FIRST_STATE, &after.encode_delta(before, 3).0].concat();
    Catalog::decode(&stored).unwrap()
}

#[test]
fn a_topic_that_changes_after_a_gap_returns_with_its_namespace() {
    let [mut empty, created, subscribed, _] = states_at(LEVEL);
    let name = topic("/default/t");
    empty.namespaces.remove_mut(&name.namespace());
    let read = read_across_gap(&empty, &created, &subscribed);
    assert_eq!(read.topic(&name), subscribed.topic(&name));
    assert!(read.namespace(&name.namespace()).is_some());
}

#[test]
fn a_topic_that_was_deleted_in_a_gap_gives_way_to_its_successor() {
    let [_, created, ..] = states_at(LEVEL);
    let name = topic("/default/t");
    let deleted = then(&created, 7, DeleteTopic { name: name.clone() });
    let create = CreateTopic {
        name: name.clone(),
        partitions: Some(2),
        intent: None,
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: None,
        implicit: false,
    };
    let read = read_across_gap(&created, &deleted, &then(&deleted, 7, create));
    assert!(read.topic(&name).is_none());
    assert_eq!(read.partitions(&name).len(), 2);
}

fn then(catalog: &Catalog, node: u64, change: impl Into<Change>) -> Catalog {
    let mut next = catalog.clone();
    next.apply(&Command::new(change.into(), WallMs(5)).from_node(NodeId(node))).unwrap();
    next
}

/// Returns the states in which a topic is absent, is created on broker 7, has a subscription, and
/// has failed over to broker 8.
fn states_at(level: u32) -> [Catalog; 4] {
    let mut empty = Catalog::default();
    for node in [7, 8] {
        let [broker, admin, http, raft] = Default::default();
        let at = BrokerAddresses { broker, admin, http, raft, proxy: None };
        empty = then(&empty, node, RegisterBroker { at, level, drained: false });
    }
    let create = CreateTopic {
        name: topic("/default/t"),
        partitions: None,
        intent: None,
        delivery: Delivery::Reliable,
        schema_subject: None,
        dead_letter_topic: None,
        implicit: false,
    };
    let created = then(&empty, 7, create);
    let subscribed = then(&created, 7, attach(1, "s", "c"));
    let dead = then(&subscribed, 8, LoseBroker { broker: NodeId(7) });
    let forced = then(&dead, 8, ForceMove { broker: NodeId(7), topic: Some(topic("/default/t")) });
    let taken = then(&forced, 8, takeover_change(&forced, 8, 40));
    [empty, created, subscribed, taken]
}

#[test]
fn deltas_carry_a_failover_and_the_recovery_of_its_suffix() {
    let [.., subscribed, taken] = states_at(LEVEL);
    assert!(taken.unreplicated_suffix(NodeId(7), TopicId(1)).is_some());
    check_delta(&subscribed, &taken);
    check_delta(&taken, &then(&taken, 7, ForgetTails { topics: vec![TopicId(1)] }));
}

#[test]
fn an_outline_shows_whether_a_catalog_has_gone_back() {
    let states = states_at(LEVEL);
    for (index, state) in states.iter().enumerate() {
        let bytes = state.encode_outline(NodeId(7));
        assert!(Catalog::decode(&bytes).is_err(), "nothing may be restored from an outline");
        let outline = Catalog::decode_outline(&bytes).unwrap();
        for (other_index, other) in states.iter().enumerate() {
            assert_eq!(outline.is_ahead_of(other), index > other_index);
        }
        let ownership = |(_, topic): (&TopicName, &Topic)| (topic.owner, topic.epoch);
        assert!(outline.topics().map(ownership).eq(state.topics().map(ownership)));

        let released = Catalog { level: 20, ..state.clone() };
        assert_eq!(released.encode_outline(NodeId(7)), released.encode());
        assert!(Catalog::decode_outline(&released.encode()).is_ok());
    }
}

#[test]
fn a_delta_and_an_outline_match_the_golden_file() {
    // A later level must not change the file.
    let [.., subscribed, taken] = states_at(21);
    let delta = String::from_utf8(taken.encode_delta(&subscribed, 2).0).unwrap();
    let outline = String::from_utf8(taken.encode_outline(NodeId(7))).unwrap();
    let delta = delta.strip_prefix('\x1e').unwrap();
    expect_test::expect_file![GOLDEN].assert_eq(&format!("{delta}\n{outline}\n"));
}
