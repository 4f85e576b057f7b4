//! Tests reading the journal as WAL chunks, and rebuilding a log from a snapshot and chunks.

use super::failing_disk::FailingDisk;
use super::{ALL, files, journal_files, open, options, put, read, record, topic};
use crate::{AppendError, LogRebuilder, RebuildError, Store, TopicLog, WalChunk, WalReader};
use danube_core::delivery::progress::{ProgressRecord, ProgressStep};
use danube_core::intent::Persistence;
use danube_core::{Offset, SubscriptionId, WalSyncMode};
use std::fs;
use std::sync::{Arc, mpsc};

/// An arbitrary chunk id.
const ID: u128 = 7;

/// Reads all pending frames as chunks of about `bytes_max`, and marks them as uploaded.
fn ship(reader: &mut WalReader, chunks: &mut Vec<WalChunk>, bytes_max: usize) {
    while let Some(chunk) =
        reader.next_chunk(chunks.len() as u64, ID, bytes_max).expect("reads a chunk")
    {
        assert_eq!(WalChunk::id(&chunk.bytes), Some(ID));
        reader.mark_uploaded(chunk.end);
        chunks.push(chunk);
    }
}

fn all(log: &TopicLog) -> Vec<(u64, Vec<u8>)> {
    let mut found = Vec::new();
    let mut next = log.bounds().start.0;
    loop {
        let batch = read(log, next, ALL).expect("reads");
        if batch.records.is_empty() {
            return found;
        }
        found.extend(batch.records.iter().map(|(offset, record)| (offset.0, record.to_vec())));
        next = batch.next.0;
    }
}

fn write(store: &Store, messages: std::ops::Range<u64>) {
    for number in messages {
        put(&topic(store, 1 + number as u32 % 3), &format!("{number} {}", "x".repeat(900)));
    }
    let step = ProgressStep::Finished { first: Offset(0), end: Offset(5) };
    record(&topic(store, 2), 7, step).expect("records");
}

#[test]
fn a_staged_append_waits_for_nothing_and_a_later_write_of_another_topic_covers_it() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let mut reader = store.wal_reader();
    let entries = topic(&store, 1);
    entries.set_persistence(Persistence::Tier);
    put(&topic(&store, 2), "the first write creates the file");
    let syncs = store.stats().syncs;

    let (tx, rx) = mpsc::sync_channel(1);
    let done = move |result| tx.send(result).expect("the receiver is alive");
    entries.append_staged(&["staged".into()], &mut crate::PendingAppends::default(), done);
    assert_eq!(super::wait(&rx).map(|appended| appended.first), Ok(Offset(0)));
    assert_eq!(all(&entries), [(0, b"staged".to_vec())]);
    assert_eq!(store.stats().syncs, syncs);

    super::append(&topic(&store, 2), "head", WalSyncMode::FsyncBatch).expect("appends");
    store.wait_idle();
    assert_eq!(store.stats().syncs, syncs + 1);
    let chunk = reader.next_chunk(0, ID, usize::MAX).expect("reads a chunk").expect("has frames");
    let find = |text: &[u8]| chunk.bytes.windows(text.len()).position(|window| window == text);
    assert!(find(b"staged").is_some_and(|staged| Some(staged) < find(b"head")));
}

#[test]
fn a_log_is_rebuilt_from_a_snapshot_and_later_chunks() {
    let source_dir = tempfile::tempdir().expect("a directory");
    let target_dir = tempfile::tempdir().expect("a directory");
    let store = open(source_dir.path());
    let mut reader = store.wal_reader();
    assert_eq!(reader.next_chunk(0, ID, 1).expect("reads a chunk"), None, "nothing is written yet");
    // Span several journal files, with a chunk boundary inside one and a compaction in between.
    let mut chunks = Vec::new();
    write(&store, 0..100);
    ship(&mut reader, &mut chunks, 10_000);
    assert!(chunks.len() > 5, "{}", chunks.len());
    store.run_maintenance().expect("runs maintenance");
    write(&store, 100..250);
    ship(&mut reader, &mut chunks, 30_000);
    let snapshot = store.snapshotter().take().expect("takes a snapshot");
    assert!(!snapshot.files.is_empty() && snapshot.lsn > 0, "{snapshot:?}");
    // The snapshot's files must stay readable after maintenance deletes them.
    write(&store, 250..350);
    ship(&mut reader, &mut chunks, 1 << 20);
    let names = || {
        files(source_dir.path(), "journal-")
            .into_iter()
            .chain(files(source_dir.path(), "compacted-"))
    };
    let before: Vec<_> = names().collect();
    store.run_maintenance().expect("runs maintenance");
    assert!(before.iter().any(|file| !names().any(|name| name == *file)), "{before:?}");

    let mut rebuilder = LogRebuilder::begin(target_dir.path(), &snapshot.checkpoint)
        .expect("the checkpoint is valid");
    for file in &snapshot.files {
        let bytes = file.read(0, file.len as usize).expect("the snapshot holds the file open");
        assert_eq!(bytes.len() as u64, file.len);
        fs::write(rebuilder.path(file.number), bytes).expect("writes");
    }
    let first_needed = chunks
        .iter()
        .rposition(|chunk| chunk.begin <= snapshot.lsn)
        .expect("a chunk contains the snapshot's LSN");
    chunks[first_needed..]
        .iter()
        .for_each(|chunk| rebuilder.append_chunk(&chunk.bytes).expect("the chunk is contiguous"));
    rebuilder.finish().expect("finishes");

    let other = open(target_dir.path());
    for id in 1..=3 {
        let [original, rebuilt] = [&store, &other].map(|store| all(&topic(store, id)));
        assert!(
            original.len() > 100 && original == rebuilt,
            "topic {id}: {} {}",
            original.len(),
            rebuilt.len()
        );
    }
    let cursor =
        |store: &Store| topic(store, 2).subscription(SubscriptionId(7), Offset(0)).cursor();
    assert_eq!((cursor(&store), cursor(&other)), (Offset(5), Offset(5)));
}

#[test]
fn a_rebuild_rejects_missing_and_damaged_chunks() {
    let source_dir = tempfile::tempdir().expect("a directory");
    let target_dir = tempfile::tempdir().expect("a directory");
    let store = open(source_dir.path());
    let snapshot = store.snapshotter().take().expect("takes a snapshot");
    let mut reader = store.wal_reader();
    let mut chunks = Vec::new();
    write(&store, 0..30);
    ship(&mut reader, &mut chunks, 5_000);
    assert!(chunks.len() > 3);
    assert!(matches!(LogRebuilder::begin(target_dir.path(), b"no"), Err(RebuildError::Checkpoint)));
    let mut rebuilder = LogRebuilder::begin(target_dir.path(), &snapshot.checkpoint)
        .expect("the checkpoint is valid");
    rebuilder.append_chunk(&chunks[0].bytes).expect("the chunk is contiguous");
    rebuilder.append_chunk(&chunks[0].bytes).expect("a duplicate chunk is ignored");
    let missing = rebuilder.append_chunk(&chunks[2].bytes).expect_err("a chunk is missing");
    let end = chunks[0].end;
    let begin = chunks[2].begin;
    assert!(matches!(
        missing,
        RebuildError::Missing { expected, found } if (expected, found) == (end, begin)
    ));
    for at in [5, 70, 200] {
        let mut bytes = chunks[1].bytes.clone();
        bytes[at] ^= 1;
        let refused = rebuilder.append_chunk(&bytes).expect_err("the chunk is damaged");
        assert!(matches!(refused, RebuildError::Damaged(_)), "{at}: {refused}");
    }
    let short = &chunks[1].bytes[..chunks[1].bytes.len() - 1];
    assert!(matches!(rebuilder.append_chunk(short), Err(RebuildError::Damaged(_))));
}

#[test]
fn journal_files_are_held_until_their_frames_are_uploaded() {
    let source_dir = tempfile::tempdir().expect("a directory");
    let store = open(source_dir.path());
    let mut reader = store.wal_reader();
    write(&store, 0..300);
    store.run_maintenance().expect("runs maintenance");
    let before = files(source_dir.path(), "journal-").len();
    assert!(before > 3, "{before}");
    let chunk =
        reader.next_chunk(0, ID, usize::MAX).expect("reads a chunk").expect("has new frames");
    store.run_maintenance().expect("runs maintenance");
    assert!(files(source_dir.path(), "journal-").len() >= before, "the chunk is not uploaded yet");
    assert_eq!(store.stats().files_sealed, 0);
    reader.mark_uploaded(chunk.end);
    store.run_maintenance().expect("runs maintenance");
    let sealed = store.stats().files_sealed;
    assert!(sealed > 0);
    write(&store, 300..600);
    store.run_maintenance().expect("runs maintenance");
    assert_eq!(store.stats().files_sealed, sealed, "the new frames are not uploaded yet");
    drop(reader);
    store.run_maintenance().expect("runs maintenance");
    assert!(store.stats().files_sealed > sealed, "no reader holds the files");
}

#[test]
fn a_file_that_is_deleted_during_a_chunk_read_is_skipped() {
    let source_dir = tempfile::tempdir().expect("a directory");
    let disk = FailingDisk::default();
    let options = crate::StoreOptions { journal_files_held_max: 1, ..options(source_dir.path()) };
    let store = Store::open_on(Arc::new(disk.clone()), options, &mut |_| {});
    let store = Arc::new(store.expect("opens"));
    write(&store, 0..400);
    let mut reader = store.wal_reader();
    let first = journal_files(source_dir.path()).remove(0);
    let background = Arc::clone(&store);
    let compact = Box::new(move || background.run_maintenance().expect("runs maintenance"));
    disk.set(|condition| condition.before_open = Some((first.clone(), compact)));
    let chunk =
        reader.next_chunk(0, ID, usize::MAX).expect("reads a chunk").expect("has new frames");
    assert!(!disk.is_hook_pending() && !first.exists());
    let snapshot = store.snapshotter().take().expect("takes a snapshot");
    assert_eq!((chunk.begin, chunk.end), (snapshot.lsn, store.stats().frames));
}

#[test]
fn tiered_writes_are_acknowledged_once_they_are_restorable() {
    let source_dir = tempfile::tempdir().expect("a directory");
    let store = open(source_dir.path());
    let mut reader = store.wal_reader();
    let (wake_tx, wake_rx) = mpsc::sync_channel(8);
    reader.on_waiter(move || wake_tx.send(()).expect("the receiver is alive"));
    let (tx, rx) = mpsc::sync_channel(8);
    let publish = |id: u32| {
        let tx = tx.clone();
        topic(&store, id).append(vec!["text".into()], WalSyncMode::OsCacheFlush, move |done| {
            tx.send((id, done.map(|appended| appended.first.0))).expect("the receiver is alive");
        });
        store.wait_idle();
    };
    topic(&store, 1).set_persistence(Persistence::Tier);
    publish(1);
    publish(2);
    assert_eq!(rx.try_recv(), Ok((2, Ok(0))), "only the tiered topic waits");
    assert!(rx.try_recv().is_err());
    assert_eq!(wake_rx.try_iter().count(), 1);
    let first =
        reader.next_chunk(0, ID, usize::MAX).expect("reads a chunk").expect("has new frames");
    publish(1);
    reader.mark_uploaded(first.end);
    assert!(rx.try_recv().is_err(), "uploaded, but not restorable yet");
    reader.mark_restorable(first.end);
    assert_eq!(rx.try_recv(), Ok((1, Ok(0))));
    assert!(rx.try_recv().is_err());
    // Progress records wait for the upload, like messages.
    let step = ProgressStep::Finished { first: Offset(0), end: Offset(1) };
    let (step_tx, step_rx) = mpsc::sync_channel(8);
    let record = ProgressRecord { subscription: SubscriptionId(1), step };
    topic(&store, 1).record(vec![record], WalSyncMode::OsCacheFlush, move |done| {
        step_tx.send(done).expect("the receiver is alive");
    });
    store.wait_idle();
    assert!(step_rx.try_recv().is_err());
    let second =
        reader.next_chunk(1, ID, usize::MAX).expect("reads a chunk").expect("has new frames");
    reader.mark_restorable(second.end);
    assert_eq!((rx.try_recv(), step_rx.try_recv()), (Ok((1, Ok(1))), Ok(Ok(()))));
    publish(1);
    drop(reader);
    assert_eq!(rx.try_recv(), Ok((1, Err(AppendError::NotUploaded))), "pending writes fail");
    publish(1);
    store.close().expect("closes");
    assert_eq!(rx.try_recv(), Ok((1, Err(AppendError::NotUploaded))));
}

#[test]
fn buffered_writes_skip_the_local_sync_and_complete_through_either_destination() {
    let source_dir = tempfile::tempdir().expect("a directory");
    let store = open(source_dir.path());
    let log = topic(&store, 1);
    log.set_persistence(Persistence::WalBuffered);
    let (tx, rx) = mpsc::sync_channel(8);
    let publish = |text: &'static str| {
        let tx = tx.clone();
        log.append(vec![text.into()], WalSyncMode::OsCacheFlush, move |done| {
            tx.send(done.map(|appended| appended.first.0)).expect("the receiver is alive");
        });
        store.wait_idle();
    };
    let mut shipping = store.wal_reader();
    let mut buffer = store.buffer_wal_reader(0);
    publish("a");
    assert!(rx.try_recv().is_err(), "the write is not uploaded yet");
    let chunk =
        buffer.next_chunk(0, ID, usize::MAX).expect("reads a chunk").expect("has new frames");
    assert_eq!(store.stats().syncs, 0);
    buffer.mark_restorable(chunk.end);
    assert_eq!(rx.try_recv(), Ok(Ok(0)));
    publish("b");
    let shipped =
        shipping.next_chunk(0, ID, usize::MAX).expect("reads a chunk").expect("has new frames");
    shipping.mark_restorable(shipped.end);
    assert_eq!(rx.try_recv(), Ok(Ok(1)), "an upload to the object store also counts");
    publish("c");
    buffer.stop_and_complete_waiters(false);
    publish("d");
    let refused = || Ok(Err(AppendError::NotUploaded));
    assert_eq!((rx.try_recv(), rx.try_recv()), (refused(), refused()));
    // A new buffer reader resumes at the position that the object store has reached.
    let mut buffer = store.buffer_wal_reader(shipped.end);
    publish("e");
    let chunk =
        buffer.next_chunk(1, ID, usize::MAX).expect("reads a chunk").expect("has new frames");
    assert_eq!((chunk.begin, chunk.end), (shipped.end, shipped.end + 3));
    buffer.stop_and_complete_waiters(true);
    publish("f");
    assert_eq!((rx.try_recv(), rx.try_recv()), (Ok(Ok(4)), Ok(Ok(5))));
}

#[test]
fn a_consumer_reads_a_message_only_after_its_upload() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    let mut reader = store.wal_reader();
    let mut chunks = Vec::new();
    let mut upload = || {
        ship(&mut reader, &mut chunks, 10_000);
        reader.mark_restorable(chunks.last().expect("a chunk").end);
    };
    let log = topic(&store, 1);
    log.set_hides_unreplicated(true);
    let deliver = |from| {
        let (sender, offsets) = mpsc::sync_channel::<Vec<u64>>(1);
        let done = move |read: Result<crate::ReadBatch, _>| {
            let batch = read.expect("reads");
            _ = sender.send(batch.records.iter().map(|(offset, _)| offset.0).collect());
        };
        (log.read_deliverable(Offset(from), ALL, Box::new(done)), offsets)
    };
    put(&log, "uploaded");
    upload();
    put(&log, "only local");

    let (waits, offsets) = deliver(0);
    assert_eq!((waits, offsets.recv()), (false, Ok(vec![0])));
    assert!(log.read_deliverable_cached(Offset(1), ALL).is_none());
    let (waits, offsets) = deliver(1);
    assert!(waits && offsets.try_recv().is_err());
    upload();
    assert_eq!(offsets.recv(), Ok(vec![1]));
}
