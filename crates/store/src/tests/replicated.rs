//! Tests writes that are uploaded during their fsync, and the tail that this can leave behind.

use super::failing_disk::FailingDisk;
use super::*;
use crate::{UploadedTail, WalChunk, WalReader};
use danube_core::intent::Persistence;
use std::sync::Arc;

type Outcome<T> = Receiver<Result<T, AppendError>>;

/// A log whose topic 1 is replicated, and has one uploaded message.
struct Replicated {
    reader: WalReader,
    log: TopicLog,
    store: Store,
    disk: FailingDisk,
    dir: tempfile::TempDir,
}

impl Replicated {
    fn new() -> Replicated {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = FailingDisk::default();
        let store = Store::open_on(Arc::new(disk.clone()), options(dir.path()), &mut |_| {});
        let store = store.expect("opens");
        let reader = store.wal_reader();
        let log = topic(&store, 1);
        log.set_persistence(Persistence::Tier);
        log.set_hides_unreplicated(true);
        let mut replicated = Replicated { reader, log, store, disk, dir };
        let first = replicated.publish("first");
        replicated.store.wait_idle();
        let (chunk, synced) = replicated.read();
        assert_eq!(wait(&synced), Ok(()));
        replicated.reader.mark_restorable(chunk.end);
        assert!(wait(&first).is_ok());
        replicated
    }

    fn publish(&self, text: &'static str) -> Outcome<Appended> {
        start_append(&self.log, vec![text.into()], WalSyncMode::FsyncBatch)
    }

    /// Publishes, and returns while the fsync hangs.
    fn publish_into_stall(&self, text: &'static str) -> Outcome<Appended> {
        self.disk.set(|condition| condition.stall_sync = true);
        let acked = self.publish(text);
        self.disk.wait_for_stall();
        acked
    }

    fn read(&mut self) -> (WalChunk, Outcome<()>) {
        let chunk = self.reader.next_chunk_unsynced(0, 7, usize::MAX).expect("reads");
        let chunk = chunk.expect("has new frames");
        let (tx, rx) = mpsc::sync_channel(1);
        self.reader.when_synced(chunk.end, move |synced| drop(tx.send(synced)));
        (chunk, rx)
    }
}

impl Drop for Replicated {
    fn drop(&mut self) {
        self.disk.set(|condition| condition.stall_sync = false);
    }
}

#[test]
fn a_replicated_write_is_read_for_upload_during_its_only_fsync() {
    let mut replicated = Replicated::new();
    let syncs = replicated.disk.syncs();
    let acked = replicated.publish_into_stall("second");
    let (chunk, synced) = replicated.read();
    assert!(synced.try_recv().is_err() && acked.try_recv().is_err());
    let delivered = replicated.log.read_deliverable_cached(Offset(1), ALL);
    assert!(delivered.is_none());

    replicated.disk.set(|condition| condition.stall_sync = false);
    assert_eq!(wait(&synced), Ok(()));
    assert!(acked.try_recv().is_err(), "the upload is not confirmed yet");
    replicated.reader.mark_restorable(chunk.end);
    assert_eq!(wait(&acked).map(|appended| appended.first), Ok(Offset(1)));
    assert_eq!(replicated.disk.syncs(), syncs + 1);
}

#[test]
fn a_failed_fsync_gives_the_number_of_an_uploaded_frame_to_no_other() {
    let mut replicated = Replicated::new();
    let acked = replicated.publish_into_stall("uploaded");
    let (chunk, synced) = replicated.read();
    replicated.disk.set(|condition| {
        condition.fail_sync = true;
        condition.stall_sync = false;
    });
    assert!(wait(&synced).is_err());
    assert!(append(&topic(&replicated.store, 2), "refused", WalSyncMode::OsCacheFlush).is_err());
    assert!(acked.try_recv().is_err());

    replicated.disk.set(|condition| condition.fail_sync = false);
    let _later = replicated.publish("later");
    replicated.store.wait_idle();
    assert_eq!(replicated.read().0.begin, chunk.end);
    replicated.store.close().expect("closes");
    let reopened = open(replicated.dir.path());
    assert_eq!(texts(&topic(&reopened, 1)), ["first", "uploaded", "later"]);
}

#[test]
fn an_uploaded_tail_continues_a_log_that_lost_it() {
    let mut replicated = Replicated::new();
    let crashed = tempfile::tempdir().expect("a directory");
    for path in journal_files(replicated.dir.path()) {
        fs::copy(&path, crashed.path().join(path.file_name().expect("a name"))).expect("copies");
    }
    let _acked = replicated.publish_into_stall("second");
    let (chunk, _) = replicated.read();

    let end = open(crashed.path()).end_at_open();
    assert_eq!(end, chunk.begin);
    assert!(UploadedTail::find(&chunk.bytes, chunk.end).is_none(), "nothing is missing");
    assert!(UploadedTail::find(&chunk.bytes, end - 1).is_none(), "more is missing");
    assert!(UploadedTail::find(&chunk.bytes[..chunk.bytes.len() - 1], end).is_none());
    let tail = UploadedTail::find(&chunk.bytes, end).expect("continues the log");
    tail.append_to(crashed.path()).expect("appends");

    let store = open(crashed.path());
    assert_eq!(store.end_at_open(), chunk.end);
    let log = topic(&store, 1);
    append(&log, "third", WalSyncMode::FsyncBatch).expect("appends");
    assert_eq!(texts(&log), ["first", "second", "third"]);
}
