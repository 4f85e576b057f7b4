//! Tests writing a lone append on the caller's thread.

use super::failing_disk::FailingDisk;
use super::*;
use crate::{Clock, PendingAppends, RecordBatchBuilder, WriterWakeup};
use WalSyncMode::{FsyncBatch, OsCacheFlush};
use bytes::BufMut;
use danube_core::{Tick, WallMs};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread::{self, ThreadId};

/// Sends one batch to an idle writer. The receiver tells which thread wrote it.
fn send(
    store: &Store,
    texts: &[&str],
    sync: WalSyncMode,
) -> (Option<WriterWakeup>, Receiver<ThreadId>) {
    store.wait_idle();
    let mut batch = RecordBatchBuilder::begin(&Default::default(), 0, 0);
    texts.iter().for_each(|text| batch.push(|out| out.put_slice(text.as_bytes())));
    let batch = batch.build().expect("has a record");
    let mut appends = PendingAppends::default();
    let (tx, rx) = mpsc::sync_channel(1);
    topic(store, 1).append_batch(batch, sync, &mut appends, move |result| {
        result.expect("appends");
        tx.send(thread::current().id()).expect("is awaited");
    });
    (appends.send_lone(), rx)
}

#[test]
fn only_one_small_message_without_a_sync_is_written_by_its_caller() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    let large = "x".repeat(16 << 10);
    for (texts, sync, is_lone) in [
        (vec!["a"], OsCacheFlush, true),
        (vec!["a"], FsyncBatch, false),
        (vec!["a", "b"], OsCacheFlush, false),
        (vec![large.as_str()], OsCacheFlush, false),
    ] {
        let (wakeup, written) = send(&store, &texts, sync);
        assert_eq!(wakeup.as_ref().map(WriterWakeup::is_lone), is_lone.then_some(true));
        wakeup.into_iter().for_each(WriterWakeup::write_here);
        assert_eq!(wait(&written) == thread::current().id(), is_lone);
    }
}

#[test]
fn the_writer_takes_an_append_that_is_dropped_or_no_longer_lone() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    let (wakeup, dropped) = send(&store, &["a"], OsCacheFlush);
    drop(wakeup);
    let writer = wait(&dropped);
    let (wakeup, followed) = send(&store, &["b"], OsCacheFlush);
    assert_eq!(put(&topic(&store, 1), "c"), Offset(2));
    let wakeup = wakeup.expect("was lone");
    assert!(!wakeup.is_lone());
    wakeup.write_here();
    assert_eq!(wait(&followed), writer);
}

#[test]
fn later_writes_and_closing_wait_for_a_stalled_caller() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    let store =
        Store::open_on(Arc::new(disk.clone()), options(dir.path()), &mut |_| {}).expect("opens");
    let (wakeup, written) = send(&store, &["a"], OsCacheFlush);
    disk.set(|condition| condition.stall_write = true);
    let caller = thread::spawn(|| wakeup.expect("is lone").write_here());
    disk.wait_for_stall();
    let later = start_append(&topic(&store, 1), vec![Bytes::from("b")], OsCacheFlush);
    let closer = thread::spawn(move || store.close());
    disk.set(|condition| condition.stall_write = false);
    assert_eq!(wait(&written), caller.thread().id());
    wait(&later).expect("appends");
    closer.join().expect("joins").expect("closes");
    assert_eq!(texts(&topic(&open(dir.path()), 1)), ["a", "b"]);
}

/// A clock that panics once after it is set.
#[derive(Debug, Default)]
struct PanickingClock(AtomicBool);

impl Clock for PanickingClock {
    fn wall(&self) -> WallMs {
        assert!(!self.0.swap(false, Ordering::Relaxed), "a bug in the writer");
        WallMs(0)
    }

    fn tick(&self) -> Tick {
        Tick(0)
    }
}

#[test]
fn a_panic_stops_the_log_and_not_the_caller() {
    let dir = tempfile::tempdir().expect("directory");
    let clock = Arc::new(PanickingClock::default());
    let options = StoreOptions { clock: clock.clone(), ..options(dir.path()) };
    let store = Store::open(options, &mut |_| {}).expect("opens");
    let (wakeup, written) = send(&store, &["a"], OsCacheFlush);
    clock.0.store(true, Ordering::Relaxed);
    wakeup.expect("is lone").write_here();
    assert!(written.recv().is_err());
    assert!(store.disk_failure().is_some());
    assert_eq!(append(&topic(&store, 1), "b", OsCacheFlush), Err(AppendError::Closed));
    assert_eq!(store.close().expect_err("reports the panic").error, "the writer panicked");
}
