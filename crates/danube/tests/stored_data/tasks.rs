//! Tests that the task queue of an earlier release is preserved: parked, delayed, cancelled and
//! high-priority tasks, deduplication keys and a schedule.

use crate::archive::{Archive, consume, succeeds};

#[test]
fn the_data_of_5f07a24_opens() {
    opens("5f07a24");
}

#[test]
fn the_data_of_829d86ec_opens() {
    opens("829d86ec");
}

#[test]
fn the_data_of_e7afb8c6_opens() {
    opens("e7afb8c6");
}

#[test]
fn the_data_of_e5eacec0_opens() {
    opens("e5eacec0");
}

#[test]
fn the_data_of_aa9f8e8f_opens() {
    opens("aa9f8e8f");
}

fn opens(commit: &str) {
    let archive = Archive::unpack(commit, "tasks");
    let node = archive.start("data", &[]);
    archive.assert_unchanged(&node, &[]);

    assert_eq!(consume(&node, "/default/jobs", "workers", 2), ["urgent", "ordinary"]);
    succeeds(&node, "tasks resume /default/jobs@1 --answer yes");
    assert_eq!(consume(&node, "/default/jobs", "workers", 1), ["parked"]);
    succeeds(&node, "topics publish /default/jobs -m duplicate -a x-danube-dedup-key=once");
    succeeds(&node, "topics publish /default/jobs -m last");
    assert_eq!(consume(&node, "/default/jobs", "workers", 1), ["last"]);
}
