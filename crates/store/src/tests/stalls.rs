//! Tests that a stalled disk blocks only the operations that need it.

use super::failing_disk::{Condition, FailingDisk};
use super::*;
use danube_core::Retention;
use std::sync::Arc;
use std::thread;

/// Calls every method that a request-handling thread may use. None may block on the disk.
fn call_non_blocking_methods(store: &Store, log: &TopicLog) {
    assert_eq!(texts(log), ["before"]);
    assert_eq!(log.bounds().next, Offset(1));
    assert_eq!(log.subscription(SubscriptionId(1), Offset(0)).cursor(), Offset(0));
    assert_eq!((log.subscriptions().len(), log.sequences().len()), (0, 0));
    assert_eq!(log.damage(), None);
    log.set_retention(Retention::FOREVER);
    log.set_subscriptions([(SubscriptionId(1), Offset(0))]);
    let (tx, rx) = mpsc::sync_channel(1);
    log.offset_at(danube_core::WallMs(1), move |found| {
        tx.send(found).expect("the receiver is alive")
    });
    assert_eq!(wait(&rx), Ok(Offset(1)));
    assert_eq!(topic(store, 9).bounds().next, Offset(0));
    store.delete_topic(TopicId(2));
    store.retain(&|id| id != TopicId(3));
    assert_eq!(store.stats().topics_damaged, 0);
}

#[test]
fn a_stalled_disk_blocks_only_writes() {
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
        let (tx, rx) = mpsc::sync_channel(1);
        let thread_store = Arc::clone(&store);
        let thread_log = log.clone();
        // Use a separate thread, so that a blocking call fails the test with a timeout.
        let handle = thread::spawn(move || {
            let text = vec![Bytes::from_static(b"waits")];
            let written = start_append(&thread_log, text, WalSyncMode::FsyncBatch);
            call_non_blocking_methods(&thread_store, &thread_log);
            tx.send(written).expect("the receiver is alive");
        });
        let written = wait(&rx);
        disk.wait_for_stall();
        assert!(written.try_recv().is_err(), "the write is stalled");
        disk.set(|condition| (condition.stall_write, condition.stall_sync) = (false, false));
        assert_eq!(wait(&written).map(|appended| appended.first), Ok(Offset(1)));
        handle.join().expect("joins");
    }
}

/// A move that starts over deletes its partial copy, and makes a new one under the same id.
#[test]
fn a_topic_that_is_replaced_while_a_file_is_sealed_gets_none_of_its_old_messages() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    let options = StoreOptions { journal_files_keep: 0, ..options(dir.path()) };
    let store = Store::open_on(Arc::new(disk.clone()), options, &mut |_| {}).expect("opens");
    for _ in 0..100 {
        put(&topic(&store, 1), &"x".repeat(900));
    }
    store.wait_idle();
    disk.set(|condition| condition.stall_write = true);
    let new = thread::scope(|scope| {
        scope.spawn(|| store.run_maintenance().expect("runs maintenance"));
        disk.wait_for_stall();
        store.delete_topic(TopicId(1));
        let new = topic(&store, 1);
        disk.set(|condition| condition.stall_write = false);
        new
    });
    assert_eq!(put(&new, "new"), Offset(0));
    assert_eq!((new.count(), texts(&new)), (1, vec!["new".to_owned()]));
}

/// Gives topic 1 the state of an empty topic, as a move does, and reads it after a restart.
fn texts_of_an_empty_successor(store: Store, dir: &Path) -> Vec<String> {
    let log = topic(&store, 1);
    log.import_frames(&log.export_state(WalSyncMode::FsyncBatch).into()).expect("imports");
    drop(store);
    texts(&topic(&open(dir), 1))
}

#[test]
fn a_topic_that_is_deleted_during_its_first_write_stays_deleted() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    let opened = Store::open_on(Arc::new(disk.clone()), options(dir.path()), &mut |_| {});
    let store = opened.expect("opens");
    append(&topic(&store, 2), "opens the journal", WalSyncMode::FsyncBatch).expect("appends");
    store.wait_idle();
    disk.set(|condition| condition.stall_sync = true);
    let text = vec![Bytes::from_static(b"deleted")];
    let written = start_append(&topic(&store, 1), text, WalSyncMode::FsyncBatch);
    disk.wait_for_stall();
    store.delete_topic(TopicId(1));
    disk.set(|condition| condition.stall_sync = false);
    assert!(wait(&written).is_err());
    assert_eq!(texts_of_an_empty_successor(store, dir.path()), [""; 0]);
}

#[test]
fn a_topic_that_is_deleted_while_writes_fail_stays_deleted() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    let opened = Store::open_on(Arc::new(disk.clone()), options(dir.path()), &mut |_| {});
    let store = opened.expect("opens");
    append(&topic(&store, 1), "deleted", WalSyncMode::FsyncBatch).expect("appends");
    disk.set(|condition| condition.fail_write = true);
    store.delete_topic(TopicId(1));
    assert!(append(&topic(&store, 2), "refused", WalSyncMode::FsyncBatch).is_err());
    disk.set(|condition| condition.fail_write = false);
    assert_eq!(texts_of_an_empty_successor(store, dir.path()), [""; 0]);
}

/// The next owner of a topic relies on seeing all progress that was confirmed to the previous one.
#[test]
fn progress_is_visible_by_the_time_its_callback_runs() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    let opened = Store::open_on(Arc::new(disk.clone()), options(dir.path()), &mut |_| {});
    let store = opened.expect("opens");
    let before = topic(&store, 1);
    let next = topic(&store, 1);
    append(&before, "message", WalSyncMode::FsyncBatch).expect("appends");
    disk.set(|condition| condition.stall_sync = true);
    let step = ProgressStep::Finished { first: Offset(0), end: Offset(1) };
    let finished = vec![ProgressRecord { subscription: SubscriptionId(1), step }];
    let (tx, rx) = mpsc::sync_channel(1);
    let seen = next.clone();
    before.record(finished, WalSyncMode::FsyncBatch, move |recorded| {
        recorded.expect("records");
        tx.send(seen.subscription(SubscriptionId(1), Offset(0)).cursor())
            .expect("the receiver is alive");
    });
    disk.wait_for_stall();
    assert_eq!(next.subscription(SubscriptionId(1), Offset(0)).cursor(), Offset(0), "not durable");
    assert!(rx.try_recv().is_err());
    disk.set(|condition| condition.stall_sync = false);
    assert_eq!(wait(&rx), Offset(1));
}

#[test]
fn a_stalled_read_does_not_block_reads_of_other_files() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    let options = StoreOptions { cache_bytes_max: 0, ..options(dir.path()) };
    let store = Store::open_on(Arc::new(disk.clone()), options, &mut |_| {}).expect("opens");
    put(&topic(&store, 1), &"x".repeat(60 << 10));
    put(&topic(&store, 2), &"y".repeat(60 << 10));
    let first = journal_files(dir.path()).remove(0);
    disk.set(|condition| condition.stall_read = Some(first));
    let (tx, rx) = mpsc::sync_channel(1);
    topic(&store, 1)
        .read(Offset(0), ALL, move |outcome| tx.send(outcome).expect("the receiver is alive"));
    for _ in 0..3 {
        assert_eq!(texts(&topic(&store, 2)).len(), 1);
    }
    assert!(rx.try_recv().is_err());
    disk.set(|condition| condition.stall_read = None);
    assert_eq!(wait(&rx).expect("reads").records.len(), 1);
}
