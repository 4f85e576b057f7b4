//! Rows and samples of the changes about the brokers of a cluster, and who gets which topic.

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
    let copied = CopiedTopic { topic: TopicId(1), epoch: Epoch(1), attempt: 1, end: Offset(40) };
    TakeOver { incarnation: Incarnation(incarnation), topics: vec![copied] }
}

fn manage(strategy: &str, seconds: u64) -> ConfigureLoadManager {
    let (assignment_strategy, check_interval_seconds) = (Some(strategy.into()), Some(seconds));
    ConfigureLoadManager {
        set: LoadManager { assignment_strategy, check_interval_seconds, ..LoadManager::default() },
    }
}

const BUSY: SetBrokerBusy = SetBrokerBusy { broker: NodeId::STANDALONE, is_busy: true };
/// The host of a second broker.
const OTHER: &str = "other";

/// Who proposes a change of a row's set-up: the broker that was alone, but where the second one says where it is.
pub(super) fn proposer(change: &Change) -> NodeId {
    match change {
        Change::RegisterBroker(it) if it.at.raft.starts_with(OTHER) => NodeId(2),
        _ => NodeId::STANDALONE,
    }
}

pub(super) fn rows() -> Vec<Row> {
    let there = || vec![register("a").into()];
    let away = || {
        vec![
            register("a").into(),
            create("/default/t").into(),
            register(OTHER).into(),
            lose(1).into(),
        ]
    };
    vec![
        ("registered", vec![], register("a").into()),
        ("is back", there(), register("b").into()),
        ("too long: invalid", vec![], register(&"x".repeat(600)).into()),
        ("set", there(), state(1, BrokerState::Drained).into()),
        (
            "too long: invalid",
            there(),
            SetBrokerState { reason: "x".repeat(600), ..state(1, BrokerState::Drained) }.into(),
        ),
        ("unknown broker: not_found", there(), state(2, BrokerState::Active).into()),
        ("away", there(), lose(1).into()),
        ("unknown broker: not_found", vec![], lose(1).into()),
        ("removed", there(), remove(1).into()),
        (
            "has topics: precondition",
            vec![register("a").into(), create("/default/t").into()],
            remove(1).into(),
        ),
        ("unknown broker: not_found", vec![], remove(1).into()),
        ("too old: precondition", there(), RegisterBroker { level: 10, ..register("a") }.into()),
        ("taken, or called off", there(), take_over(0).into()),
        ("of an earlier start: precondition", there(), take_over(3).into()),
        ("forgotten", there(), ForgetTails { topics: vec![TopicId(1)] }.into()),
        ("unknown broker: not_found", vec![], ForgetTails { topics: vec![] }.into()),
        ("it is there: precondition", there(), force(1).into()),
        ("no heir: precondition", vec![register("a").into(), lose(1).into()], force(1).into()),
        ("unknown broker: not_found", vec![], force(1).into()),
        ("begun", away(), force(1).into()),
        ("fails over: retry", [away(), vec![force(1).into()]].concat(), assign(2).into()),
        ("set", vec![], manage("fair", 30).into()),
        ("unknown strategy: invalid", vec![], manage("fast", 30).into()),
        ("no interval: invalid", vec![], manage("fair", 0).into()),
        ("set", there(), BUSY.into()),
        ("unknown broker: not_found", vec![], BUSY.into()),
        ("raised", there(), FinalizeUpgrade {}.into()),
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

/// A catalog that three brokers have, and a way for one of them to change it.
pub(super) fn three() -> Catalog {
    let mut catalog = Catalog::default();
    for node in [7, 8, 9] {
        take(&mut catalog, node, register("a"));
    }
    catalog
}

pub(super) fn take(catalog: &mut Catalog, node: u64, change: impl Into<Change>) -> Outcome {
    let command = Command::new(change.into(), WallMs(1_000)).from_node(NodeId(node));
    catalog.apply(&command).expect("taken")
}

pub(super) fn owner(catalog: &Catalog, name: &str) -> u64 {
    catalog.topic(&topic(name)).expect(name).owner.0
}

#[test]
fn topics_are_spread_and_stay_with_their_dead_letters_and_partitions() {
    let mut catalog = three();
    for at in 0..6 {
        take(&mut catalog, 7, queue(&format!("/default/t{at}")));
    }
    let owned = [7, 8, 9].map(|node| catalog.topics_owned(NodeId(node)));
    assert_eq!(owned, [4, 4, 4], "each with its dead letters");
    for at in 0..6 {
        let name = format!("/default/t{at}");
        assert_eq!(owner(&catalog, &name), owner(&catalog, &format!("{name}-dlq")));
    }
    take(&mut catalog, 7, CreateTopic { partitions: Some(3), ..queue("/default/p") });
    let owners: BTreeSet<u64> =
        (0..3).map(|at| owner(&catalog, &format!("/default/p-part-{at}"))).collect();
    assert_eq!(owners.len(), 1);
    take(&mut catalog, 7, delete("/default/p"));
    let read = Catalog::decode(&catalog.encode()).expect("just written");
    assert_eq!(read, catalog, "also who owns how many");
}

/// Moves what is planned; how many topics that were.
fn balance(catalog: &mut Catalog, moves_max: usize) -> usize {
    let plan = |catalog: &Catalog, most| -> Vec<AssignTopic> {
        let idle = catalog.brokers().map(|(node, _)| (node, BrokerLoadReport::default())).collect();
        let moves = LoadModel::new(catalog, &idle).plan(most, |_| true);
        moves.into_iter().flat_map(|it| it.topics).map(|(_, assign)| assign).collect()
    };
    let planned = plan(catalog, moves_max);
    for assign @ AssignTopic { topic, epoch, to, .. } in planned.clone() {
        take(catalog, 7, assign);
        assert!(!plan(catalog, 99).iter().any(|next| next.topic == topic), "it moves");
        take(catalog, 7, ReleaseTopic { topic, epoch, to: Some(to), handover: None });
    }
    planned.len()
}

#[test]
fn a_plan_makes_loads_even_keeps_partitions_together_and_comes_to_an_end() {
    let mut catalog = three();
    take(&mut catalog, 7, state(8, BrokerState::Drained));
    take(&mut catalog, 7, state(9, BrokerState::Drained));
    (0..7).for_each(|at| drop(take(&mut catalog, 7, queue(&format!("/default/t{at}")))));
    take(&mut catalog, 7, CreateTopic { partitions: Some(5), ..queue("/default/p") });
    assert_eq!(balance(&mut catalog, 99), 0, "nobody else takes any");
    take(&mut catalog, 7, state(8, BrokerState::Active));
    assert_eq!(balance(&mut catalog, 5), 4, "two with their dead letters");
    assert_eq!(balance(&mut catalog, 7), 6, "five partitions and their dead letters");
    take(&mut catalog, 7, state(9, BrokerState::Active));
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
fn a_broker_that_is_away_or_drained_gets_nothing_and_its_disk_is_waited_for() {
    let mut catalog = three();
    take(&mut catalog, 7, state(8, BrokerState::Draining));
    let live = |at| CreateTopic {
        delivery: Delivery::NonReliable,
        ..create(&format!("/default/live{at}"))
    };
    for at in 0..4 {
        take(&mut catalog, 7, live(at));
        take(&mut catalog, 7, create(&format!("/default/kept{at}")));
    }
    assert_eq!([7, 8, 9].map(|node| catalog.topics_owned(NodeId(node))), [4, 0, 4]);
    let kept = || (0..4).map(|at| format!("/default/kept{at}"));
    let before: Vec<u64> = kept().map(|name| owner(&catalog, &name)).collect();
    let Outcome::BrokerChanged { moved } = take(&mut catalog, 9, lose(7)) else { panic!() };
    let after: Vec<u64> = kept().map(|name| owner(&catalog, &name)).collect();
    assert_eq!(before, after, "the only copy is there");
    assert!((0..4).all(|at| owner(&catalog, &format!("/default/live{at}")) == 9), "{moved}");
    let waits = kept().find(|name| owner(&catalog, name) == 7);
    if let Some(name) = waits {
        let known = catalog.topic(&topic(&name)).expect("it is there");
        let why = catalog.unavailability_reason(known, WallMs(13_000)).expect("its owner is away");
        assert_eq!(why, "broker 7 has been unreachable for 12 s, and its disk has the only copy");
    }
    take(&mut catalog, 7, register("b"));
    assert!(catalog.broker(NodeId(7)).is_some_and(|broker| broker.accepts_topics()));
}
