//! Tests idempotent producers: batches are stored once and in order, also after failures.

use super::failing_disk::FailingDisk;
use super::*;
use crate::{PendingAppends, RecordBatchBuilder};
use bytes::BufMut;
use danube_core::ProducerId;
use danube_core::sequence::{BatchOrigin, OpenedProducer, SequenceRefusal};
use std::sync::Arc;

const PRODUCER: ProducerId = ProducerId(9);

fn send(
    log: &TopicLog,
    epoch: u32,
    first_sequence: u64,
    texts: &[&str],
) -> Receiver<Result<Appended, AppendError>> {
    send_with(log, epoch, first_sequence, texts, WalSyncMode::FsyncBatch)
}

fn send_with(
    log: &TopicLog,
    epoch: u32,
    first_sequence: u64,
    texts: &[&str],
    sync: WalSyncMode,
) -> Receiver<Result<Appended, AppendError>> {
    let origin = BatchOrigin {
        producer: PRODUCER,
        epoch,
        after: first_sequence - 1,
        first_sequence,
        checksum: None,
    };
    let mut batch = RecordBatchBuilder::with_origin(origin, 0, 0);
    texts.iter().for_each(|text| batch.push(|out| out.put_slice(text.as_bytes())));
    let batch = batch.build().expect("has a record");
    let (tx, rx) = mpsc::sync_channel(1);
    log.append_batch(batch, sync, &mut PendingAppends::default(), move |outcome| {
        tx.send(outcome).expect("the receiver is alive");
    });
    rx
}

#[test]
fn a_batch_sent_twice_is_stored_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let log = topic(&store, 1);
    let OpenedProducer { epoch, last_sequence } = open_producer(&log, PRODUCER);
    assert_eq!(last_sequence, 0);
    let stored = Appended { first: Offset(0), count: 2 };
    assert_eq!(wait(&send(&log, epoch, 1, &["a", "b"])), Ok(stored));
    put(&log, "somebody else's");
    assert_eq!(wait(&send(&log, epoch, 1, &["a", "b"])), Ok(stored));
    let later = wait(&send(&log, epoch, 3, &["c"])).expect("appends");
    assert_eq!((later.first, log.bounds().next), (Offset(3), Offset(4)));
    assert_eq!(open_producer(&log, PRODUCER).last_sequence, 3);
    let why = SequenceRefusal::Fenced { epoch: epoch + 1 };
    let fenced = AppendError::Sequence { topic: TopicId(1), why };
    assert_eq!(wait(&send(&log, epoch, 4, &["d"])), Err(fenced));
}

#[test]
fn no_batch_overtakes_one_that_failed_with_a_disk_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let disk = FailingDisk::default();
    let store = Store::open_on(Arc::new(disk.clone()), options(dir.path()), &mut |_| {});
    let store = store.expect("opens");
    let log = topic(&store, 1);
    let epoch = open_producer(&log, PRODUCER).epoch;
    disk.set(|condition| condition.fail_sync = true);
    let refused = wait(&send(&log, epoch, 1, &["a"]));
    assert!(matches!(refused, Err(AppendError::Io { .. })), "{refused:?}");
    disk.set(|condition| condition.fail_sync = false);
    let why = SequenceRefusal::OutOfOrder { last: 0 };
    let early = AppendError::Sequence { topic: TopicId(1), why };
    assert_eq!(wait(&send(&log, epoch, 2, &["b"])), Err(early));
    let first = wait(&send(&log, epoch, 1, &["a"])).expect("the disk has recovered");
    let second = wait(&send(&log, epoch, 2, &["b"])).expect("in order");
    assert_eq!(second.first, first.first.next());
}

#[test]
fn a_duplicate_that_waits_for_a_sync_syncs_its_unsynced_original() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let log = topic(&store, 1);
    let epoch = open_producer(&log, PRODUCER).epoch;
    let original = wait(&send_with(&log, epoch, 1, &["a"], WalSyncMode::OsCacheFlush));
    assert_eq!(store.durable_end(), 0);
    assert_eq!(wait(&send(&log, epoch, 1, &["a"])), original);
    assert_eq!(store.durable_end(), 1);
}
