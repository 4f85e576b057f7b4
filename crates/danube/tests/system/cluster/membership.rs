//! Voters that return on an older copy, at a new address, with an empty disk or without the others.
//! Every acknowledged topic and message survives, and a broker that cannot start says why.

use super::operator_errors::{JOBS, put_back};
use super::{Cluster, TIMEOUT, pause_between_polls, raft_address};
use crate::harness::{Node, danube, get};
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

pub(super) fn find_leader(cluster: &Cluster) -> usize {
    let leader = cluster.json("cluster status")["consensus"]["leader_id"].as_u64();
    cluster.ids.iter().position(|id| Some(*id) == leader).expect("there is a leader")
}

/// Creates topics that each hold their own name as a message, and adds them to `created`.
fn create_topics(cluster: &Cluster, count: usize, created: &mut Vec<String>) {
    for _ in 0..count {
        let topic = format!("/default/t{}", created.len());
        cluster.ok(&format!("topics create {topic} --intent audit_log --persistence tier"));
        cluster.ok(&format!("topics publish {topic} -m {topic}"));
        created.push(topic);
    }
}

/// Checks that every broker lists the `created` topics and serves their messages and the `jobs`.
fn assert_nothing_is_lost(cluster: &mut Cluster, created: &[String], jobs: &[String]) {
    let expected: BTreeSet<&str> = created.iter().map(String::as_str).chain([JOBS]).collect();
    for at in 0..3 {
        cluster.ctl_target = at;
        cluster.until("the broker lists every topic", |cluster| {
            let listed = cluster.json("topics list");
            let topics = listed.as_array().expect("a list").iter();
            topics.filter_map(|entry| entry["topic"].as_str()).collect::<BTreeSet<_>>() == expected
        });
        assert_eq!(cluster.payloads(JOBS), jobs);
    }
    for topic in created {
        assert_eq!(cluster.payloads(topic), [topic.as_str()]);
    }
}

/// Stops broker `at`, copies its data directory and starts it again.
fn cold_copy(cluster: &mut Cluster, at: usize) -> PathBuf {
    let to = cluster.home.path().join("cold-copy");
    let node = &mut cluster.nodes[at];
    node.signal(Signal::INT);
    assert!(node.wait().success());
    let copied = Command::new("cp").arg("-a").args([node.data_dir(), &to]).status();
    assert!(copied.expect("cp runs").success());
    node.restart();
    cluster.until_healthy();
    to
}

/// Copies the broker that `choose` returns, goes on working, kills that broker and starts it on
/// the copy at once.
fn put_back_loses_nothing(
    choose: impl Fn(&Cluster) -> usize,
    take_copy: impl Fn(&mut Cluster, usize) -> PathBuf,
) {
    let mut cluster = Cluster::with_jobs();
    let mut created = Vec::new();
    let mut jobs = Vec::new();
    cluster.publish_jobs(2, &mut jobs);
    let at = choose(&cluster);
    let copy = take_copy(&mut cluster, at);
    create_topics(&cluster, 3, &mut created);
    cluster.publish_jobs(2, &mut jobs);
    cluster.nodes[at].kill();
    put_back(&cluster.nodes[at], &copy);
    cluster.nodes[at].restart();
    cluster.ctl_target = at;
    create_topics(&cluster, 3, &mut created);
    cluster.until_healthy();
    cluster.publish_jobs(2, &mut jobs);
    assert_nothing_is_lost(&mut cluster, &created, &jobs);
}

fn find_follower(cluster: &Cluster) -> usize {
    (find_leader(cluster) + 1) % 3
}

#[test]
fn a_leader_on_a_hot_copy_loses_nothing() {
    put_back_loses_nothing(find_leader, |cluster, at| cluster.snapshot(at));
}

#[test]
fn a_leader_on_a_cold_copy_loses_nothing() {
    put_back_loses_nothing(find_leader, cold_copy);
}

#[test]
fn a_follower_on_a_hot_copy_loses_nothing() {
    put_back_loses_nothing(find_follower, |cluster, at| cluster.snapshot(at));
}

#[test]
fn a_follower_on_a_cold_copy_loses_nothing() {
    put_back_loses_nothing(find_follower, cold_copy);
}

#[test]
fn a_leader_that_returns_at_once_at_a_new_address_rejoins() {
    let mut cluster = Cluster::with_jobs();
    let mut created = Vec::new();
    let mut jobs = Vec::new();
    create_topics(&cluster, 3, &mut created);
    cluster.publish_jobs(2, &mut jobs);
    let leader = find_leader(&cluster);
    let term = |cluster: &Cluster| {
        cluster.json("cluster status")["consensus"]["current_term"].as_u64().unwrap()
    };
    let term_before = term(&cluster);
    let address = raft_address();
    let seeds = cluster.raft.join(",");
    let moved = cluster.home.path().join("moved");
    let node = &mut cluster.nodes[leader];
    node.kill();
    node.lose_machine(&moved, &["--raft-addr", &address, "--seed-nodes", &seeds]);
    std::fs::rename(&moved, node.data_dir()).unwrap();
    node.restart();
    cluster.until_healthy();
    assert_eq!(cluster.id_of(leader), cluster.ids[leader]);
    assert_eq!(cluster.json("cluster status")["consensus"]["raft_addr"], address);
    assert!(term(&cluster) > term_before, "there was an election");
    create_topics(&cluster, 3, &mut created);
    cluster.publish_jobs(2, &mut jobs);
    assert_nothing_is_lost(&mut cluster, &created, &jobs);
}

#[test]
fn replacing_two_disks_in_turn_keeps_the_quorum() {
    let mut cluster = Cluster::with_jobs();
    let mut created = Vec::new();
    let mut jobs = Vec::new();
    create_topics(&cluster, 3, &mut created);
    cluster.publish_jobs(2, &mut jobs);
    let leader = find_leader(&cluster);
    let seeds = cluster.raft.join(",");
    let replaced = [leader, (leader + 1) % 3];
    // Like an orchestrator, wait for nothing but readiness between the two.
    for at in replaced {
        let lost = cluster.home.path().join(format!("lost-{at}"));
        let node = &mut cluster.nodes[at];
        node.kill();
        node.lose_machine(&lost, &["--raft-addr", &cluster.raft[at], "--seed-nodes", &seeds]);
        node.restart();
        let ready = format!("{}/readyz", node.addresses().http);
        cluster.until("the replacement is ready", |_| get(&ready).starts_with("HTTP/1.1 200"));
    }
    let lost_ids = replaced.map(|at| cluster.ids[at]);
    cluster.ids = (0..3).map(|at| cluster.id_of(at)).collect();
    let voters = cluster.json("cluster status")["consensus"]["voters"].clone();
    let voters: BTreeSet<u64> = serde_json::from_value(voters).unwrap();
    assert_eq!(voters, cluster.ids.iter().copied().collect());
    for id in lost_ids {
        cluster.until("the old broker's topics have failed over, and it is removed", |cluster| {
            cluster.ctl(&format!("cluster remove-node --node-id {id}")).code == 0
        });
    }
    cluster.until_healthy();
    create_topics(&cluster, 3, &mut created);
    cluster.publish_jobs(2, &mut jobs);
    assert_nothing_is_lost(&mut cluster, &created, &jobs);
}

#[test]
fn a_broker_without_a_majority_says_which_brokers_are_missing() {
    let admin = [(); 3].map(|()| raft_address());
    let mut cluster = Cluster::start_with_launcher(false, &|at, flags| {
        Node::start_under(&["env", &format!("DANUBE_EXTRA_ADMIN_ADDR={}", admin[at])], flags)
    });
    let mut jobs = Vec::new();
    cluster.ok(&format!("topics create {JOBS} --intent audit_log"));
    cluster.publish_jobs(2, &mut jobs);
    cluster.kill_all();
    let endpoint = format!("http://{}", admin[0]);
    let http = cluster.nodes[0].addresses().http.clone();
    let (first, others) = cluster.nodes.split_first_mut().unwrap();
    // No assertion may fail inside the scope, which ends only once all brokers have started.
    let (status, ready) = std::thread::scope(|scope| {
        scope.spawn(|| first.restart());
        let begun = Instant::now();
        let mut statuses = std::iter::repeat_with(|| {
            pause_between_polls();
            danube(&["ctl", "cluster", "status", "--endpoint", &endpoint])
        });
        let status =
            statuses.find(|run| run.stderr.contains("no quorum") || begun.elapsed() > TIMEOUT);
        let ready = std::panic::catch_unwind(|| get(&format!("{http}/readyz")));
        others.iter_mut().for_each(|node| _ = scope.spawn(|| node.restart()));
        (status.unwrap(), ready.unwrap())
    });
    assert!(status.code != 0 && ready.starts_with("HTTP/1.1 503"), "{status:?} {ready}");
    for text in [&status.stderr, &ready, &cluster.nodes[0].stderr()] {
        let names = |at: usize| {
            text.contains(&format!("broker {} at {}", cluster.ids[at], cluster.raft[at]))
        };
        assert_eq!([0, 1, 2].map(names), [false, true, true], "{text}");
        assert!(text.contains("Start them") && text.contains("--recovery-config"), "{text}");
    }
    assert!(!status.stderr.contains("cluster status"), "{status:?}");
    cluster.until_healthy();
    cluster.publish_jobs(1, &mut jobs);
    assert_nothing_is_lost(&mut cluster, &[], &jobs);
}
