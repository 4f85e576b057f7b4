//! A disk that does not answer: only what needs it waits.

use super::failing_disk::{Condition, FailingDisk};
use super::*;
use danube_core::Retention;
use std::sync::Arc;
use std::thread;

/// Everything that a thread that serves clients may call, on a store whose disk does not answer.
fn use_it(store: &Store, log: &TopicLog) {
    assert_eq!(texts(log), ["before"]);
    assert_eq!(log.bounds().next, Offset(1));
    assert_eq!(log.subscription(SubscriptionId(1), Offset(0)).cursor(), Offset(0));
    assert_eq!((log.subscriptions().len(), log.sequences().len()), (0, 0));
    assert_eq!(log.damage(), None);
    log.set_retention(Retention::FOREVER);
    log.set_subscriptions([(SubscriptionId(1), Offset(0))]);
    let (tell, answers) = mpsc::sync_channel(1);
    log.offset_at(danube_core::WallMs(1), move |found| tell.send(found).expect("somebody waits"));
    assert_eq!(wait(&answers), Ok(Offset(1)));
    assert_eq!(topic(store, 9).bounds().next, Offset(0));
    store.delete_topic(TopicId(2));
    store.retain(&|id| id != TopicId(3));
    assert_eq!(store.stats().topics_damaged, 0);
}

#[test]
fn nobody_waits_for_a_disk_that_stalls_but_what_is_written_to_it() {
    let stalls: [fn(&mut Condition); 2] =
        [|condition| condition.stall_write = true, |condition| condition.stall_sync = true];
    for stall in stalls {
        let dir = tempfile::tempdir().expect("directory");
        let disk = FailingDisk::default();
        let opened = Store::open_on(Arc::new(disk.clone()), options(dir.path()), &mut |_| {});
        let store = Arc::new(opened.expect("opens"));
        let log = topic(&store, 1);
        append(&log, "before", WalSyncMode::FsyncBatch).expect("appends");
        store.wait_idle();
        disk.set(stall);
        let (tell, answers) = mpsc::sync_channel(1);
        let (serving, its_log) = (Arc::clone(&store), log.clone());
        // On a thread of its own, so that one that waits is told.
        let serves = thread::spawn(move || {
            let text = vec![Bytes::from_static(b"waits")];
            let written = start_append(&its_log, text, WalSyncMode::FsyncBatch);
            use_it(&serving, &its_log);
            tell.send(written).expect("somebody waits");
        });
        let written = wait(&answers);
        disk.wait_for_stall();
        assert!(written.try_recv().is_err(), "the disk has it");
        disk.set(|condition| (condition.stall_write, condition.stall_sync) = (false, false));
        assert_eq!(wait(&written).map(|it| it.first), Ok(Offset(1)));
        serves.join().expect("ends");
    }
}

/// Whoever takes a topic over relies on it.
#[test]
fn what_was_recorded_can_be_seen_by_the_time_it_is_answered() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    let opened = Store::open_on(Arc::new(disk.clone()), options(dir.path()), &mut |_| {});
    let store = opened.expect("opens");
    let (before, next) = (topic(&store, 1), topic(&store, 1));
    append(&before, "message", WalSyncMode::FsyncBatch).expect("appends");
    disk.set(|condition| condition.stall_sync = true);
    let step = ProgressStep::Finished { first: Offset(0), end: Offset(1) };
    let finished = vec![ProgressRecord { subscription: SubscriptionId(1), step }];
    let (tell, answers) = mpsc::sync_channel(1);
    let seen = next.clone();
    before.record(finished, WalSyncMode::FsyncBatch, move |recorded| {
        recorded.expect("records");
        tell.send(seen.subscription(SubscriptionId(1), Offset(0)).cursor())
            .expect("somebody waits");
    });
    disk.wait_for_stall();
    assert_eq!(next.subscription(SubscriptionId(1), Offset(0)).cursor(), Offset(0), "not durable");
    assert!(answers.try_recv().is_err());
    disk.set(|condition| condition.stall_sync = false);
    assert_eq!(wait(&answers), Offset(1));
}

#[test]
fn who_reads_from_a_file_that_stalls_makes_nobody_else_wait() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    let options = StoreOptions { cache_bytes_max: 0, ..options(dir.path()) };
    let store = Store::open_on(Arc::new(disk.clone()), options, &mut |_| {}).expect("opens");
    put(&topic(&store, 1), &"x".repeat(60 << 10));
    put(&topic(&store, 2), &"y".repeat(60 << 10));
    let first = journal_files(dir.path()).remove(0);
    disk.set(|condition| condition.stall_read = Some(first));
    let (tell, answers) = mpsc::sync_channel(1);
    topic(&store, 1).read(Offset(0), ALL, move |outcome| tell.send(outcome).expect("waits"));
    for _ in 0..3 {
        assert_eq!(texts(&topic(&store, 2)).len(), 1);
    }
    assert!(answers.try_recv().is_err());
    disk.set(|condition| condition.stall_read = None);
    assert_eq!(wait(&answers).expect("reads").records.len(), 1);
}
