//! Tests that handles with a sink get their results in ordered lists, and that the log runs none of
//! their callbacks.

use super::failing_disk::FailingDisk;
use super::*;
use crate::{Completion, CompletionSink, PendingAppends, RecordBatchBuilder};
use WalSyncMode::{Async, FsyncBatch, OsCacheFlush};
use bytes::BufMut;
use danube_core::intent::Persistence;
use parking_lot::Mutex;
use std::sync::Arc;

#[derive(Default)]
struct Sink {
    lists: Mutex<Vec<Vec<Completion>>>,
    /// The offset of each completed append; `None` for an error.
    results: Mutex<Vec<Option<u64>>>,
}

impl CompletionSink for Sink {
    fn deliver(&self, completions: &mut Vec<Completion>) {
        self.lists.lock().push(std::mem::take(completions));
    }
}

impl Sink {
    fn append(self: &Arc<Self>, log: &TopicLog, modes: &[WalSyncMode], group: &mut PendingAppends) {
        let log = log.clone().completing_on(self.clone());
        for mode in modes {
            let mut batch = RecordBatchBuilder::begin(&Default::default(), 1, 1);
            batch.push(|out| out.put_u8(b'x'));
            let sink = Arc::clone(self);
            log.append_batch(batch.build().expect("has a record"), *mode, group, move |result| {
                sink.results.lock().push(result.ok().map(|appended| appended.first.0));
            });
        }
    }

    /// Runs the delivered lists and returns the results of each.
    fn run(&self) -> Vec<Vec<Option<u64>>> {
        assert!(self.results.lock().is_empty(), "the log ran a callback");
        let run = |list: Vec<Completion>| {
            list.into_iter().for_each(Completion::run);
            std::mem::take(&mut *self.results.lock())
        };
        self.lists.lock().drain(..).map(run).collect()
    }
}

#[test]
fn each_sink_gets_one_list_per_phase_before_the_writer_blocks() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    let store =
        Store::open_on(Arc::new(disk.clone()), options(dir.path()), &mut |_| {}).expect("opens");
    let log = topic(&store, 1);
    let one = Arc::<Sink>::default();
    let other = Arc::<Sink>::default();
    put(&log, "creates the file");
    disk.set(|condition| condition.stall_sync = true);
    let mut group = PendingAppends::default();
    one.append(&log, &[Async, OsCacheFlush], &mut group);
    other.append(&topic(&store, 2), &[OsCacheFlush], &mut group);
    one.append(&log, &[OsCacheFlush, FsyncBatch, OsCacheFlush], &mut group);
    group.send();
    disk.wait_for_stall();
    let early = (one.run(), other.run());
    disk.set(|condition| (condition.stall_sync, condition.fail_sync) = (false, true));
    assert_eq!(early, (vec![vec![Some(1)], vec![Some(2), Some(3)]], vec![vec![Some(0)]]));
    store.wait_idle();
    assert_eq!(one.run(), [[None, None]]);
}

#[test]
fn deferred_acknowledgements_arrive_in_one_list_per_upload() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    let log = topic(&store, 1);
    let sink = Arc::<Sink>::default();
    log.set_persistence(Persistence::Tier);
    sink.append(&log, &[OsCacheFlush; 4], &mut PendingAppends::default());
    store.wait_idle();
    assert!(sink.run().is_empty());
    let written = log.shared.durability.written_lsn();
    log.shared.deferred_acks.object_store.mark_stored(written - 2);
    store.close().expect("closes");
    assert_eq!(sink.run(), [[Some(0), Some(1)], [None, None]]);
    sink.append(&log, &[OsCacheFlush], &mut PendingAppends::default());
    assert_eq!(*sink.results.lock(), [None], "is rejected on the caller's thread");
}

#[test]
fn the_writer_does_not_overtake_acknowledgements_that_the_uploader_has_yet_to_deliver() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    let log = topic(&store, 1);
    let sink = Arc::<Sink>::default();
    log.set_persistence(Persistence::Tier);
    let own_log = log.clone();
    let own_sink = Arc::clone(&sink);
    let write = move || {
        own_sink.append(&own_log, &[OsCacheFlush], &mut PendingAppends::default());
        own_log.shared.commands.wait_idle();
    };
    write();
    store.when_uploaded(move |_| write());
    log.shared.deferred_acks.object_store.mark_stored(u64::MAX);
    assert_eq!(sink.run(), [[Some(0)], [Some(1)]]);
}

#[test]
fn barriers_and_opens_use_the_sink_and_a_panic_stops_no_other_callback() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    let sink = Arc::<Sink>::default();
    let log = topic(&store, 1).completing_on(sink.clone());
    let (tx, rx) = mpsc::sync_channel(2);
    let opened = tx.clone();
    log.once_written(|| panic!("a bug in a callback"));
    log.once_written(move || tx.send("barrier").expect("is awaited"));
    log.open_producer(ProducerId(1), move |_| opened.send("open").expect("is awaited"));
    store.wait_idle();
    assert!(rx.try_recv().is_err());
    sink.run();
    assert_eq!(rx.try_iter().collect::<Vec<_>>(), ["barrier", "open"]);
}
