//! Tests that the task queue of an earlier release is preserved: parked, delayed, cancelled and
//! high-priority tasks, deduplication keys and a schedule.

use crate::archive::{Archive, consume, ctl, json};

#[test]
fn the_data_of_5f07a24_opens() {
    let archive = Archive::unpack("5f07a24", "tasks");
    let node = archive.start("data", &[]);
    archive.assert_unchanged(&node, &[]);
    let succeeds = |command: &str| json(&ctl(&node, &[], &format!("{command} -o json")));

    assert_eq!(consume(&node, "/default/jobs", "workers", 2), ["urgent", "ordinary"]);
    succeeds("tasks resume /default/jobs@1 --answer yes");
    assert_eq!(consume(&node, "/default/jobs", "workers", 1), ["parked"]);
    succeeds("topics publish /default/jobs -m duplicate -a x-danube-dedup-key=once");
    succeeds("topics publish /default/jobs -m last");
    assert_eq!(consume(&node, "/default/jobs", "workers", 1), ["last"]);
}
