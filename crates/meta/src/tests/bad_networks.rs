//! The catalog on slow and one-way links.

use super::cluster::{
    NodeSetup, TIMEOUT, TestNetwork, assert_converged, create_with_retry, node, open,
};
use super::restarts::{start_leader_first, until};
use super::topic;
use crate::MembershipChange;
use danube_core::FaultKind;
use std::time::Duration;
use tokio::time::timeout;

#[tokio::test]
async fn changes_commit_although_every_append_takes_longer_than_an_election_timeout() {
    let net = TestNetwork::start().await;
    let [(_a, first), (_b, second), (_c, third)] = start_leader_first(&net).await;
    net.delay_entries(Duration::from_millis(1_500));
    create_with_retry(&second, "/default/slow").await;
    assert_converged(&[&second, &first, &third]).await;
}

#[tokio::test]
async fn concurrent_removals_of_the_leader_all_succeed_while_it_is_slow() {
    let net = TestNetwork::start().await;
    let [(_a, first), (_b, second), (_c, third)] = start_leader_first(&net).await;
    net.delay_entries(Duration::from_millis(200));
    let remove = || MembershipChange::Remove { node: first.node().0 };
    let removals = async {
        tokio::join!(second.change_membership(remove()), third.change_membership(remove()))
    };
    // The failure detector finishes a joint consensus that it sees.
    let detector = async {
        loop {
            for meta in [&second, &third] {
                let _ = meta.members_if_leader().await;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let results = tokio::select! {
        results = removals => results,
        never = detector => never,
    };
    assert_eq!(results, (Ok(()), Ok(())));
    assert_eq!(second.members().await.expect("the catalog is open").len(), 2);
}

#[tokio::test]
async fn no_removal_relies_on_a_voter_that_was_cut_off_a_moment_ago() {
    let net = TestNetwork::start().await;
    let [(_a, first), (_b, second), (c, _third)] = start_leader_first(&net).await;
    // The voter's last response arrives after the removal has begun.
    net.delay_heartbeat_responses(&c.address, Duration::from_millis(1_000));
    until("a response is in transit", || net.has_delayed_a_response_of(&c.address)).await;
    net.cut_off(&c.address);
    let removal = async {
        loop {
            match first.change_membership(MembershipChange::Remove { node: second.node().0 }).await
            {
                Err(fault) if fault.kind == FaultKind::Retry => {}
                result => return result,
            }
        }
    };
    let result = timeout(TIMEOUT, removal).await.expect("the removal ends");
    let refusal = result.expect_err("one of the two remaining voters is gone");
    assert!(refusal.message.contains("of the 2 remaining voters are alive"), "{refusal}");
    create_with_retry(&first, "/default/after").await;
}

#[tokio::test]
async fn a_new_node_joins_although_the_leader_that_it_asked_could_not_commit_that() {
    let net = TestNetwork::start().await;
    let [(a, _first), (b, second), (_c, _third)] = start_leader_first(&net).await;
    // The old leader still confirms its leadership with heartbeats, but only its new member gets
    // entries.
    net.hold_entries_except_to(Some("d"));
    let d = node("d");
    let seeds = [&*a.address, &*b.address];
    let joining =
        open(&net, &d, NodeSetup { number: 40, seeds: &seeds, ..NodeSetup::default() }, None);
    let deposing = async {
        until("the new node gets the log", || net.has_delivered_entries_to("d")).await;
        net.cut_off(&a.address);
        net.hold_entries_except_to(None);
        create_with_retry(&second, "/default/after").await;
    };
    let (joined, ()) = tokio::join!(joining, deposing);
    timeout(TIMEOUT, assert_converged(&[&second, &joined])).await.expect("it has joined");
    assert!(joined.view().topic(&topic("/default/after")).is_some());
}
