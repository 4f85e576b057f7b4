//! Tests that the backups of an earlier release are restored, and that its cluster adds to them.
//!
//! The archive `steps` has two backups of a standalone broker, and `backup` has two of a replicated
//! cluster with the same tasks.
#![cfg(target_os = "linux")]

use crate::archive::{Archive, payloads, reserve, succeeds};
use crate::cluster::{Network, assert_level_is_raised, until_healthy};
use crate::harness::{Node, danube_ok};
use crate::steps::assert_tasks_continue;

const NETWORK: Network = Network { net: "127.251.44", client_port: 21650, raft_port: 21750 };
/// The location as the brokers name it, whose working directory is the archive.
const LOCATION: &str = "file:///proc/self/cwd/backups";

/// Verifies the backup `number`, and restores it onto a new standalone broker.
fn restore(archive: &Archive, number: &str) -> Node {
    let url = format!("file://{}", archive.path("backups"));
    danube_ok(&["tier", "verify", &url, "--backup", number]);
    let flags = ["--restore-from", LOCATION, "--restore-backup", number];
    archive.start(&format!("restored-{number}"), &flags)
}

#[test]
fn the_backups_of_a_standalone_broker_of_e7afb8c6_are_restored() {
    restores_both("e7afb8c6", "steps");
}

#[test]
fn the_backups_of_a_standalone_broker_of_e5eacec0_are_restored() {
    restores_both("e5eacec0", "steps");
}

#[test]
fn the_backups_of_a_cluster_of_e7afb8c6_are_restored() {
    let _reserved = reserve(NETWORK.net);
    restores_both("e7afb8c6", "backup");
}

#[test]
fn the_backups_of_a_cluster_of_e5eacec0_are_restored() {
    let _reserved = reserve(NETWORK.net);
    restores_both("e5eacec0", "backup");
}

#[test]
fn single_queues_are_restored_from_the_backup_of_a_cluster_of_e7afb8c6() {
    restores_single_queues("e7afb8c6");
}

#[test]
fn single_queues_are_restored_from_the_backup_of_a_cluster_of_e5eacec0() {
    restores_single_queues("e5eacec0");
}

fn restores_single_queues(commit: &str) {
    let archive = Archive::unpack(commit, "backup").a_day_after_recording();
    let node = archive.start("running", &[]);
    for queue in ["searches", "agents", "orders", "paused"] {
        succeeds(&node, &format!("topics restore /default/{queue} --from {LOCATION}"));
    }
    assert_tasks_continue(&node);
}

fn restores_both(commit: &str, scenario: &str) {
    let archive = Archive::unpack(commit, scenario).a_day_after_recording();
    let first = restore(&archive, "1");
    assert_eq!(payloads(&first, "/default/blobs").len(), 12);
    assert!(payloads(&first, "/default/paused").is_empty());

    let second = restore(&archive, "2");
    archive.assert_unchanged(&second, &[]);
    assert_tasks_continue(&second);
}

#[test]
fn the_cluster_of_e7afb8c6_continues_its_tasks_and_its_backups() {
    continues("e7afb8c6");
}

#[test]
fn the_cluster_of_e5eacec0_continues_its_tasks_and_its_backups() {
    continues("e5eacec0");
}

fn continues(commit: &str) {
    let _reserved = reserve(NETWORK.net);
    let archive = Archive::unpack(commit, "backup").a_day_after_recording();
    let nodes = NETWORK.start(&archive, [1, 2, 3]);
    until_healthy(&nodes[0]);
    archive.assert_unchanged(&nodes[0], &[]);
    succeeds(&nodes[0], &format!("cluster backup --to {LOCATION}"));
    assert_level_is_raised(&nodes[0]);
    // The release's backups expire, but not the files that this one shares with them.
    succeeds(&nodes[0], &format!("cluster backup --to {LOCATION} --keep 1"));
    assert_tasks_continue(&nodes[0]);
    drop(nodes);

    archive.assert_unchanged(&restore(&archive, "4"), &[]);
}
