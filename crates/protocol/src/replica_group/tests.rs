//! Tests of single decisions. The broker `n` has the replica `100 + n`, and broker 2 is the owner.

use super::*;
use danube_catalog::BrokerAddresses;
use danube_catalog::change::{Change, Command, LEVEL, LoseBroker, RegisterBroker, RemoveBroker};

const OWNER: NodeId = NodeId(2);

struct Scene {
    view: Catalog,
    reports: BTreeMap<u64, Report>,
}

fn at(index: u64) -> Option<Position> {
    Some(Position { ballot: Ballot { term: 1, replica: 102 }, index })
}

impl Scene {
    /// Returns a settled group on the brokers 2, 3 and 4.
    fn new() -> Scene {
        let mut scene = Scene { view: Catalog::default(), reports: BTreeMap::new() };
        for node in 2..5 {
            scene.register(node, node);
            let report = Report {
                replica: 100 + node,
                ballot: Ballot { term: 1, replica: 102 },
                is_leader: node == 2,
                last: at(9),
                applied: at(9),
                voters: vec![[102, 103, 104].into()],
                nodes: (2..5).map(|node| (100 + node, NodeId(node))).collect(),
                membership_at: at(3),
                has_all_content: true,
                reaches_majority: true,
                ..Report::default()
            };
            scene.reports.insert(node, report);
        }
        let after =
            ReplicaSet { epoch: 1, members: (2..5).map(NodeId).collect(), ..ReplicaSet::default() };
        scene.apply(
            2,
            UpdateReplication::Replicas { owner: OWNER, before: ReplicaSet::default(), after },
        );
        scene
    }

    fn apply(&mut self, node: u64, change: impl Into<Change>) {
        self.view.apply(&Command::new(change.into(), WallMs(1)).from_node(NodeId(node))).unwrap();
    }

    fn register(&mut self, node: u64, address: u64) {
        let [broker, admin, http, raft] = [(); 4].map(|()| address.to_string());
        let addresses = BrokerAddresses { broker, admin, http, raft, proxy: None };
        self.apply(node, RegisterBroker { at: addresses, level: LEVEL, drained: false });
    }

    fn record(&mut self, change: impl FnOnce(&mut ReplicaSet)) {
        let before = self.view.recorded_replica_set(OWNER);
        let mut after = before.clone();
        change(&mut after);
        self.apply(2, UpdateReplication::Replicas { owner: OWNER, before, after });
    }

    fn kill(&mut self, node: u64) {
        self.reports.remove(&node);
        self.apply(node, LoseBroker { broker: NodeId(node) });
    }

    fn report(&mut self, node: u64) -> &mut Report {
        self.reports.get_mut(&node).unwrap()
    }

    fn actions(&self) -> Vec<(u64, Action)> {
        let responses = || {
            self.reports.iter().map(|(node, report)| (NodeId(*node), Ok(report.clone()))).collect()
        };
        let decide =
            |node| Poll::new(&self.view, NodeId(node), OWNER, 1, responses(), WallMs(1))?.decide();
        self.reports.keys().filter_map(|node| Some((*node, decide(*node)?))).collect()
    }
}

#[test]
fn the_longest_log_campaigns_when_it_sees_no_leader() {
    let mut scene = Scene::new();
    assert_eq!(scene.actions(), []);
    scene.reports.remove(&2);
    scene.report(3).last = at(10);
    assert_eq!(scene.actions(), [(3, Action::Campaign)]);
    scene.report(4).may_be_outdated = true;
    assert_eq!(scene.actions(), [], "the owner may have what broker 4 has forgotten");
}

#[test]
fn terms_are_skipped_only_if_a_majority_must_elect_a_leader_without_a_member() {
    let skipped_to = |scene: &Scene| {
        let reports = scene.reports.iter();
        let responses = reports.map(|(node, report)| (NodeId(*node), Ok(report.clone()))).collect();
        let poll = Poll::new(&scene.view, NodeId(3), OWNER, 1, responses, WallMs(1)).unwrap();
        poll.ballot_above_silent_members().map(|ballot| ballot.term)
    };
    let mut scene = Scene::new();
    scene.reports.remove(&4);
    assert_eq!(skipped_to(&scene), None, "there is a leader");
    scene.report(2).is_leader = false;
    assert_eq!(skipped_to(&scene), Some(1 + FORGOTTEN_TERMS));
    scene.reports.remove(&2);
    assert_eq!(skipped_to(&scene), None, "it may be the one that is cut off");
}

#[test]
fn a_copy_from_the_time_of_founding_does_not_elect_itself() {
    let mut scene = Scene::new();
    *scene.report(2) =
        Report { replica: 102, last: at(1), voters: vec![[102].into()], ..Report::default() };
    assert_eq!(scene.actions(), [(4, Action::Campaign)]);
    scene.kill(3);
    scene.kill(4);
    assert_eq!(scene.actions(), []);
}

#[test]
fn a_rebuilt_replica_votes_only_after_it_has_copied_the_log_and_the_blobs() {
    let mut scene = Scene::new();
    *scene.report(4) = Report { replica: 204, ..Report::default() };
    assert_eq!(scene.actions(), [(2, Action::AddLearners([(204, NodeId(4))].into()))]);
    scene.report(2).nodes.insert(204, NodeId(4));
    assert_eq!(scene.actions(), []);
    scene.report(4).applied = at(9);
    scene.report(4).missing_bytes = 1;
    assert_eq!(scene.actions(), []);
    scene.report(4).missing_bytes = 0;
    scene.report(4).has_all_content = false;
    assert_eq!(scene.actions(), []);
    scene.report(4).has_all_content = true;
    assert_eq!(scene.actions(), [(2, Action::SetVoters([102, 103, 204].into()))]);
}

#[test]
fn only_the_owner_restarts_a_group_and_only_if_its_majority_cannot_return() {
    let mut scene = Scene::new();
    scene.kill(2);
    *scene.report(4) = Report { replica: 204, ..Report::default() };
    assert_eq!(scene.actions(), []);

    let mut scene = Scene::new();
    for node in [3, 4] {
        scene.kill(node);
    }
    for node in [3, 4] {
        assert_eq!(scene.actions(), []);
        scene.apply(2, RemoveBroker { broker: NodeId(node) });
    }
    let [(2, Action::Restart(change))] = &scene.actions()[..] else { panic!("no restart") };
    scene.apply(2, change.clone());
    assert!(scene.view.replica_set(OWNER).unwrap().is_incomplete);
    assert!(matches!(
        start(&scene.view, OWNER, OWNER, StoredState { epoch: 1, has_voted: true }, WallMs(1)),
        Start::Found { epoch: 3, .. }
    ));
}

/// Returns the replicas that broker 3 refuses, and whether it ends the owner's lease.
fn sidelined(scene: &Scene) -> (Vec<u64>, bool) {
    let responses =
        scene.reports.iter().map(|(node, report)| (NodeId(*node), Ok(report.clone()))).collect();
    let poll = Poll::new(&scene.view, NodeId(3), OWNER, 1, responses, WallMs(1)).unwrap();
    (poll.sidelined_replicas(), poll.is_leader_gone(Ballot { term: 1, replica: 102 }))
}

#[test]
fn a_leader_that_is_declared_dead_is_replaced_even_if_it_responds() {
    let mut scene = Scene::new();
    let report = scene.reports.remove(&2).unwrap();
    assert_eq!(sidelined(&scene), (vec![], false));
    scene.kill(2);
    assert_eq!(sidelined(&scene), (vec![102], true));
    scene.reports.insert(2, report);
    assert_eq!(sidelined(&scene), (vec![102], true));
    assert_eq!(scene.actions(), [(4, Action::Campaign)]);
    scene.reports.remove(&4);
    assert_eq!(sidelined(&scene), (vec![], false), "there is no majority without it");
}

#[test]
fn a_leader_that_cannot_call_the_others_is_replaced_unless_one_may_have_forgotten_its_entries() {
    let mut scene = Scene::new();
    scene.report(2).reaches_majority = false;
    scene.report(2).last = at(10);
    assert_eq!(scene.actions(), [(4, Action::Campaign)]);
    scene.report(3).may_be_outdated = true;
    assert_eq!(scene.actions(), []);
}

#[test]
fn the_leadership_returns_to_an_owner_that_has_caught_up() {
    let mut scene = Scene::new();
    scene.report(2).is_leader = false;
    scene.report(3).is_leader = true;
    assert_eq!(scene.actions(), [(3, Action::TransferLeadership(102))]);
    scene.report(2).last = at(8);
    assert_eq!(scene.actions(), []);
}

#[test]
fn an_owner_that_is_declared_dead_does_not_form_a_group_by_itself() {
    let mut scene = Scene::new();
    scene.record(|set| set.founder = Some(OWNER));
    scene.reports.retain(|node, _| *node == 2);
    scene.report(2).voters = vec![[102].into()];
    scene.apply(2, LoseBroker { broker: OWNER });
    assert_eq!(scene.actions(), []);
}

#[test]
fn an_owner_without_its_replica_waits_for_a_dead_broker_until_that_is_removed() {
    let mut scene = Scene::new();
    scene.kill(3);
    scene.register(5, 3);
    *scene.report(2) = Report { replica: 202, ..Report::default() };
    assert_eq!(scene.actions(), [], "broker 3 may have the only copy of the last writes");
    scene.apply(2, RemoveBroker { broker: NodeId(3) });
    assert!(matches!(scene.actions()[..], [(2, Action::Restart(_))]));
}

#[test]
fn a_replica_that_has_only_an_earlier_membership_waits_for_the_present_members() {
    let mut scene = Scene::new();
    scene.register(5, 5);
    scene.kill(3);
    scene.apply(2, RemoveBroker { broker: NodeId(3) });
    scene.record(|set| set.members = [2, 4, 5].map(NodeId).into());
    // The owner's new replica has copied the log up to a point before broker 5 replaced broker 3.
    *scene.report(2) = Report { replica: 202, is_leader: false, ..scene.report(2).clone() };
    scene.reports.remove(&4);
    assert_eq!(scene.actions(), [], "brokers 4 and 5 are a majority, and have later writes");
    for node in [4, 5] {
        scene.kill(node);
        scene.apply(2, RemoveBroker { broker: NodeId(node) });
    }
    assert!(matches!(scene.actions()[..], [(2, Action::Restart(_))]));
}

#[test]
fn a_founder_without_its_log_resigns_once_even_if_no_member_has_a_log() {
    let mut scene = Scene::new();
    scene.record(|set| set.founder = Some(OWNER));
    let starts = |scene: &Scene, epoch| {
        start(&scene.view, OWNER, OWNER, StoredState { epoch, has_voted: false }, WallMs(1))
    };
    assert!(matches!(starts(&scene, 0), Start::Found { .. }), "a first group has no writes yet");
    scene.record(|set| set.is_incomplete = true);
    let Start::Resign { epoch: 1, change } = starts(&scene, 0) else { panic!("it founds") };
    scene.apply(2, change);
    assert_eq!(starts(&scene, 0), Start::Join { epoch: 1 });
    for node in 2..5 {
        *scene.report(node) = Report { replica: 200 + node, ..Report::default() };
    }
    let [(2, Action::Restart(change))] = &scene.actions()[..] else { panic!("no restart") };
    scene.apply(2, change.clone());
    assert!(matches!(starts(&scene, 1), Start::Found { .. }));
}

#[test]
fn an_owner_repeats_an_interrupted_founding_but_resigns_if_it_has_lost_its_log() {
    for dead in [None, Some(2), Some(4)] {
        let mut scene = Scene::new();
        scene.record(|set| (set.founder, set.is_incomplete) = (Some(OWNER), true));
        if let Some(node) = dead {
            scene.kill(node);
        }
        let starts = |has_voted| {
            start(&scene.view, OWNER, OWNER, StoredState { epoch: 0, has_voted }, WallMs(1))
        };
        assert!(matches!(starts(true), Start::Found { .. }), "{dead:?}");
        assert!(matches!(starts(false), Start::Resign { .. }), "{dead:?}");
    }
}

#[test]
fn a_learner_with_a_later_log_founds_the_group_only_if_its_copy_is_complete() {
    let founder = |change: fn(&mut Report)| {
        let mut scene = Scene::new();
        scene.register(5, 5);
        scene.record(|set| _ = set.members.insert(NodeId(5)));
        let mut learner = Report { replica: 105, last: at(20), ..scene.reports[&3].clone() };
        learner.nodes.insert(105, NodeId(5));
        change(&mut learner);
        scene.reports.insert(5, learner);
        for node in [2, 4] {
            *scene.report(node) = Report { replica: 200 + node, ..Report::default() };
        }
        let [(2, Action::Restart(change))] = &scene.actions()[..] else { panic!("no restart") };
        scene.apply(2, change.clone());
        scene.view.recorded_replica_set(OWNER).founder.unwrap().0
    };
    assert_eq!(founder(|_| ()), 5);
    assert_eq!(founder(|learner| learner.last = at(9)), 3);
    assert_eq!(founder(|learner| learner.applied = None), 5);
    assert_eq!(founder(|learner| learner.has_all_content = false), 3);
    assert_eq!(founder(|learner| _ = learner.nodes.remove(&105)), 3);
}

#[test]
fn a_leader_does_not_remove_itself() {
    let mut scene = Scene::new();
    scene.register(5, 5);
    for (node, zone) in [(2, "a"), (3, "a"), (4, "b"), (5, "c")] {
        scene.apply(node, UpdateReplication::Zone { zone: Some(zone.to_owned()) });
    }
    scene.kill(2);
    scene.record(|set| _ = set.members.insert(NodeId(5)));
    scene.reports.insert(5, Report { replica: 105, ..scene.reports[&4].clone() });
    scene.report(3).is_leader = true;
    scene.report(3).nodes.insert(105, NodeId(5));
    assert_eq!(scene.actions(), [(3, Action::SetVoters([102, 103, 104, 105].into()))]);
}

#[test]
fn a_live_broker_is_needed_while_another_member_of_its_group_is_away() {
    let mut scene = Scene::new();
    scene.register(5, 5);
    assert_eq!(log_that_needs(&scene.view, NodeId(3)), None);
    scene.kill(4);
    assert_eq!(log_that_needs(&scene.view, NodeId(3)), Some((OWNER, NodeId(4))));
    for other in [2, 4, 5] {
        assert_eq!(log_that_needs(&scene.view, NodeId(other)), None, "broker {other}");
    }
}
