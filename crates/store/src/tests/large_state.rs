//! A subscription whose progress exceeds a frame.

use super::{open, put, topic, wait};
use crate::{FRAME_PAYLOAD_MAX, Restatement, TopicLog, take_frames};
use bytes::Bytes;
use danube_core::delivery::records::{DedupEntry, TaskStep};
use danube_core::delivery::{Progress, ProgressStep};
use danube_core::session::NameEntry;
use danube_core::task::KeyHash;
use danube_core::{Offset, SubscriptionId, WalSyncMode};
use std::sync::mpsc;

const WORKERS: SubscriptionId = SubscriptionId(1);
const NAME_COUNT: u64 = 100_000;
const KEY: KeyHash = KeyHash([1; 16]);

fn large_progress() -> Progress {
    let mut progress = Progress::default();
    for offset in (0..40).map(Offset) {
        let reason = "x".repeat(1 << 20);
        progress.apply(&ProgressStep::Failed { offset, attempt: 1, blocked: false, reason });
    }
    progress.apply(&TaskStep::Dedup(KEY, Some(DedupEntry::default())).into());
    progress.apply(&ProgressStep::Finished { first: Offset(7), end: Offset(9) });
    progress
}

/// Brings the log to `wanted`, and returns the number of records in each write.
fn restate(log: &TopicLog, wanted: &Progress) -> Vec<usize> {
    let mut writes = Vec::new();
    loop {
        let Restatement { records, is_last } =
            log.restate(&[(WORKERS, wanted.clone())], Vec::new());
        writes.push(records.len());
        assert!(writes.len() < 10, "the writes make no progress: {writes:?}");
        let (tx, rx) = mpsc::sync_channel(1);
        log.record(records, WalSyncMode::OsCacheFlush, move |outcome| tx.send(outcome).unwrap());
        wait(&rx).unwrap();
        if is_last {
            assert!(log.subscription(WORKERS, Offset(0)) == *wanted);
            return writes;
        }
    }
}

#[test]
fn it_is_imported_in_parts_and_survives_a_restart_and_a_checkpoint() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let source = open(dirs[0].path());
    let from = topic(&source, 7);
    restate(&from, &large_progress());
    let names = (0..NAME_COUNT).map(|task| {
        let entry = NameEntry { task: Offset(task), request: Some(task), ended_at: None };
        NameEntry::record(KeyHash(u128::from(task).to_be_bytes()), Some(entry))
    });
    let (tx, rx) = mpsc::sync_channel(1);
    from.record(names.collect(), WalSyncMode::OsCacheFlush, move |result| tx.send(result).unwrap());
    wait(&rx).unwrap();
    let mut state = Bytes::from(from.export_state(WalSyncMode::FsyncBatch));
    assert!(state.len() > FRAME_PAYLOAD_MAX);

    let target = open(dirs[1].path());
    while !state.is_empty() {
        let part = take_frames(&mut state, 8 << 20);
        assert!(part.len() <= 8 << 20);
        topic(&target, 7).import_frames(&part).unwrap();
    }
    drop(target);
    for _ in 0..2 {
        let target = open(dirs[1].path());
        let to = topic(&target, 7);
        assert!(to.subscription(WORKERS, Offset(2)) == from.subscription(WORKERS, Offset(2)));
        let names = |log: &TopicLog| log.read_entries(SubscriptionId::NAMES, |all| all.clone());
        assert!(names(&to).len() as u64 == NAME_COUNT && names(&to) == names(&from));
        put(&topic(&target, 8), "another's");
        target.seal().unwrap();
    }
}

#[test]
fn its_rewrite_has_only_what_the_log_lacks_unless_a_seek_was_lost() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let log = topic(&store, 7);
    let mut progress = large_progress();
    assert_eq!(restate(&log, &progress).len(), 3);

    progress.apply(&ProgressStep::Finished { first: Offset(0), end: Offset(2) });
    progress.apply(&ProgressStep::Delivered { offset: Offset(3), attempt: 0 });
    progress.apply(&TaskStep::Dedup(KEY, None).into());
    progress.apply(&TaskStep::Started(Offset(3)).into());
    assert_eq!(restate(&log, &progress), [4]);

    assert_eq!(restate(&log, &large_progress()).len(), 3);
}
