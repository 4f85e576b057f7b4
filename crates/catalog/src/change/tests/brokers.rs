//! Test cases and samples for broker membership changes, and tests of topic placement.

use super::*;
use crate::balance::{BrokerLoadReport, LoadModel};
use crate::{BrokerAddresses, BrokerState, LoadManager};
use danube_core::ids::NodeId;

pub(super) fn register(host: &str) -> RegisterBroker {
    let at = |port| format!("http://{host}:{port}");
    let raft = format!("{host}:7650");
    let at =
        BrokerAddresses { broker: at(6650), admin: at(6650), http: at(8080), raft, proxy: None };
    RegisterBroker { at, level: 11, drained: false }
}

fn state(broker: u64, state: BrokerState) -> SetBrokerState {
    SetBrokerState { broker: NodeId(broker), state, reason: "a new disk".into() }
}

pub(super) fn lost_offsets(first: u64, end: u64) -> RecordLostOffsets {
    let lost = crate::LostOffsets { first: Offset(first), end: Offset(end) };
    RecordLostOffsets { topic: TopicId(1), lost }
}

pub(super) fn lose(broker: u64) -> LoseBroker {
    LoseBroker { broker: NodeId(broker) }
}

fn remove(broker: u64) -> RemoveBroker {
    RemoveBroker { broker: NodeId(broker) }
}

fn force(broker: u64) -> ForceMove {
    ForceMove { broker: NodeId(broker), topic: Some(topic("/default/t")) }
}

fn take_over(incarnation: u32) -> TakeOver {
    let copied = CopiedTopic {
        topic: TopicId(1),
        epoch: Epoch(1),
        attempt: 1,
        end: Offset(40),
        lost: None,
        is_verified: false,
    };
    TakeOver { incarnation: Incarnation(incarnation), topics: vec![copied], log_end: None }
}

pub(super) fn verified_takeover() -> TakeOver {
    let mut change = take_over(3);
    change.topics[0].is_verified = true;
    change
}

fn manage(strategy: &str, seconds: u64) -> ConfigureLoadManager {
    let assignment_strategy = Some(strategy.into());
    let check_interval_seconds = Some(seconds);
    ConfigureLoadManager {
        set: LoadManager { assignment_strategy, check_interval_seconds, ..LoadManager::default() },
    }
}

const BUSY: SetBrokerBusy = SetBrokerBusy { broker: NodeId::STANDALONE, is_busy: true };
/// The host of a second broker.
const OTHER: &str = "other";

/// Returns the broker that proposes a setup change: node 2 for its own registration, and the
/// formerly standalone broker for everything else.
pub(super) fn proposer(change: &Change) -> NodeId {
    match change {
        Change::RegisterBroker(registration) if registration.at.raft.starts_with(OTHER) => {
            NodeId(2)
        }
        _ => NodeId::STANDALONE,
    }
}

pub(super) fn rows() -> Vec<Row> {
    let registered = || vec![register("a").into()];
    let with_unreachable_owner = || {
        vec![
            register("a").into(),
            create("/default/t").into(),
            register(OTHER).into(),
            lose(1).into(),
        ]
    };
    vec![
        ("registered", vec![], register("a").into()),
        ("registered again", registered(), register("b").into()),
        ("too long: invalid", vec![], register(&"x".repeat(600)).into()),
        ("set", registered(), state(1, BrokerState::Drained).into()),
        (
            "too long: invalid",
            registered(),
            SetBrokerState { reason: "x".repeat(600), ..state(1, BrokerState::Drained) }.into(),
        ),
        ("unknown broker: not_found", registered(), state(2, BrokerState::Active).into()),
        ("marked unreachable", registered(), lose(1).into()),
        ("unknown broker: not_found", vec![], lose(1).into()),
        ("removed", registered(), remove(1).into()),
        (
            "has topics: precondition",
            vec![register("a").into(), create("/default/t").into()],
            remove(1).into(),
        ),
        ("unknown broker: not_found", vec![], remove(1).into()),
        (
            "too old: precondition",
            registered(),
            RegisterBroker { level: 10, ..register("a") }.into(),
        ),
        ("taken over or skipped", registered(), take_over(0).into()),
        ("stale incarnation: precondition", registered(), take_over(3).into()),
        ("forgotten", registered(), ForgetTails { topics: vec![TopicId(1)] }.into()),
        ("unknown broker: not_found", vec![], ForgetTails { topics: vec![] }.into()),
        ("recorded or skipped", registered(), lost_offsets(3, 5).into()),
        ("broker reachable: precondition", registered(), force(1).into()),
        ("no successor: precondition", vec![register("a").into(), lose(1).into()], force(1).into()),
        ("unknown broker: not_found", vec![], force(1).into()),
        ("failover started", with_unreachable_owner(), force(1).into()),
        (
            "failover in progress: retry",
            [with_unreachable_owner(), vec![force(1).into()]].concat(),
            assign(2).into(),
        ),
        ("set", vec![], manage("fair", 30).into()),
        ("unknown strategy: invalid", vec![], manage("fast", 30).into()),
        ("no interval: invalid", vec![], manage("fair", 0).into()),
        ("set", registered(), BUSY.into()),
        ("unknown broker: not_found", vec![], BUSY.into()),
        ("raised", registered(), FinalizeUpgrade {}.into()),
        (
            "a broker is older: precondition",
            vec![register("a").into(), RegisterBroker { level: 99, ..register(OTHER) }.into()],
            FinalizeUpgrade {}.into(),
        ),
    ]
}

pub(super) fn samples() -> Vec<Change> {
    vec![
        register("a.example").into(),
        state(7, BrokerState::Draining).into(),
        lose(7).into(),
        remove(7).into(),
        take_over(3).into(),
        ForgetTails { topics: vec![TopicId(1)] }.into(),
        force(7).into(),
        FinalizeUpgrade {}.into(),
        manage("fair", 30).into(),
        BUSY.into(),
    ]
}

/// Returns a catalog with three registered brokers: nodes 7, 8 and 9.
pub(super) fn three_brokers() -> Catalog {
    let mut catalog = Catalog::default();
    for node in [7, 8, 9] {
        apply_from(&mut catalog, node, register("a"));
    }
    catalog
}

pub(super) fn apply_from(catalog: &mut Catalog, node: u64, change: impl Into<Change>) -> Outcome {
    let command = Command::new(change.into(), WallMs(1_000)).from_node(NodeId(node));
    catalog.apply(&command).expect("the change is accepted")
}

pub(super) fn owner(catalog: &Catalog, name: &str) -> u64 {
    catalog.topic(&topic(name)).expect(name).owner.0
}

#[test]
fn topics_are_spread_and_stay_with_their_dead_letters_and_partitions() {
    let mut catalog = three_brokers();
    for at in 0..6 {
        apply_from(&mut catalog, 7, queue(&format!("/default/t{at}")));
    }
    let owned = [7, 8, 9].map(|node| catalog.topics_owned(NodeId(node)));
    assert_eq!(owned, [4, 4, 4], "two queues and their dead-letter topics each");
    for at in 0..6 {
        let name = format!("/default/t{at}");
        assert_eq!(owner(&catalog, &name), owner(&catalog, &format!("{name}-dlq")));
    }
    apply_from(&mut catalog, 7, CreateTopic { partitions: Some(3), ..queue("/default/p") });
    let owners: BTreeSet<u64> =
        (0..3).map(|at| owner(&catalog, &format!("/default/p-part-{at}"))).collect();
    assert_eq!(owners.len(), 1);
    apply_from(&mut catalog, 7, delete("/default/p"));
    let read = Catalog::decode(&catalog.encode()).expect("the snapshot decodes");
    assert_eq!(read, catalog, "the topic counts per broker are restored too");
}

/// Plans and executes a rebalancing, and returns the number of topics moved.
fn balance(catalog: &mut Catalog, moves_max: usize) -> usize {
    let plan = |catalog: &Catalog, most| -> Vec<AssignTopic> {
        let idle = catalog.brokers().map(|(node, _)| (node, BrokerLoadReport::default())).collect();
        let moves = LoadModel::new(catalog, &idle).plan(most, |_| true);
        moves
            .into_iter()
            .flat_map(|planned_move| planned_move.topics)
            .map(|(_, assign)| assign)
            .collect()
    };
    let planned = plan(catalog, moves_max);
    for assign @ AssignTopic { topic, epoch, to, .. } in planned.clone() {
        apply_from(catalog, 7, assign);
        assert!(
            !plan(catalog, 99).iter().any(|next| next.topic == topic),
            "a topic that is moving is not planned again"
        );
        apply_from(catalog, 7, ReleaseTopic { topic, epoch, to: Some(to), move_id: None });
    }
    planned.len()
}

#[test]
fn rebalancing_evens_out_load_keeps_partitions_together_and_terminates() {
    let mut catalog = three_brokers();
    apply_from(&mut catalog, 7, state(8, BrokerState::Drained));
    apply_from(&mut catalog, 7, state(9, BrokerState::Drained));
    (0..7).for_each(|at| drop(apply_from(&mut catalog, 7, queue(&format!("/default/t{at}")))));
    apply_from(&mut catalog, 7, CreateTopic { partitions: Some(5), ..queue("/default/p") });
    assert_eq!(balance(&mut catalog, 99), 0, "no other broker accepts topics");
    apply_from(&mut catalog, 7, state(8, BrokerState::Active));
    assert_eq!(balance(&mut catalog, 5), 4, "two queues and their dead-letter topics");
    assert_eq!(balance(&mut catalog, 7), 6, "five partitions and their dead letters");
    apply_from(&mut catalog, 7, state(9, BrokerState::Active));
    assert!(balance(&mut catalog, 99) > 0);
    let loads = [7, 8, 9].map(|node| catalog.topics_owned(NodeId(node)));
    assert_eq!(loads.iter().sum::<u64>(), 20);
    assert!(loads.iter().all(|load| (6..=8).contains(load)), "{loads:?}");
    assert_eq!(balance(&mut catalog, 99), 0);
    for at in 0..7 {
        let name = format!("/default/t{at}");
        assert_eq!(owner(&catalog, &name), owner(&catalog, &format!("{name}-dlq")));
    }
}

#[test]
fn unavailable_brokers_get_no_topics_and_local_only_topics_do_not_fail_over() {
    let mut catalog = three_brokers();
    apply_from(&mut catalog, 7, state(8, BrokerState::Draining));
    let live = |at| CreateTopic {
        delivery: Delivery::NonReliable,
        ..create(&format!("/default/live{at}"))
    };
    for at in 0..4 {
        apply_from(&mut catalog, 7, live(at));
        apply_from(&mut catalog, 7, create(&format!("/default/kept{at}")));
    }
    assert_eq!([7, 8, 9].map(|node| catalog.topics_owned(NodeId(node))), [4, 0, 4]);
    let kept = || (0..4).map(|at| format!("/default/kept{at}"));
    let before: Vec<u64> = kept().map(|name| owner(&catalog, &name)).collect();
    let Outcome::BrokerChanged { moved } = apply_from(&mut catalog, 9, lose(7)) else { panic!() };
    let after: Vec<u64> = kept().map(|name| owner(&catalog, &name)).collect();
    assert_eq!(before, after, "topics stored only on the lost broker's disk stay there");
    assert!((0..4).all(|at| owner(&catalog, &format!("/default/live{at}")) == 9), "{moved}");
    let waits = kept().find(|name| owner(&catalog, name) == 7);
    if let Some(name) = waits {
        let record = catalog.topic(&topic(&name)).expect("it exists");
        let why = catalog
            .unavailability_reason(record, WallMs(13_000))
            .expect("the owner is unreachable");
        assert_eq!(
            why,
            "broker 7 has been unreachable or out of service for 12 s, and its disk has the only \
             copy"
        );
    }
    apply_from(&mut catalog, 7, register("b"));
    assert!(catalog.broker(NodeId(7)).is_some_and(|broker| broker.accepts_topics()));
}
