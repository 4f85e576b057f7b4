//! A disk that refuses is told of for as long as it does.

use super::failing_disk::{Condition, FailingDisk};
use super::*;
use std::sync::Arc;

#[test]
fn a_failing_disk_is_told_of_until_a_write_or_a_probe_succeeds() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    let store = Store::open_on(Arc::new(disk.clone()), options(dir.path()), &mut |_| {});
    let store = store.expect("opens");
    let log = topic(&store, 1);
    put(&log, "before");
    assert_eq!(store.disk_failure(), None);
    let faults: [fn(&mut Condition); 2] =
        [|condition| condition.fail_sync = true, |condition| condition.fail_write = true];
    for fault in faults {
        for by_probe in [true, false] {
            disk.set(fault);
            append(&log, "refused", WalSyncMode::FsyncBatch).expect_err("the disk refuses");
            let why = store.disk_failure().expect("it is noted").why;
            assert!(why.contains("journal") && why.contains("os error 28"), "{why}");
            store.probe();
            assert!(store.disk_failure().is_some(), "the probe fails as well");
            disk.set(|condition| *condition = Condition::default());
            assert!(store.disk_failure().is_some(), "nothing was tried since");
            match by_probe {
                true => store.probe(),
                false => drop(append(&log, "after", WalSyncMode::FsyncBatch).expect("stored")),
            }
            assert_eq!(store.disk_failure(), None);
        }
    }
    store.close().expect("closes");
    assert!(store.disk_failure().is_some(), "a log that has ended takes nothing");
}
