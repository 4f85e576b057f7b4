//! Tests moving a topic between logs, by exporting and importing frames or by adopting segments.

use super::format::hex;
use super::{
    ALL, append, journal_files, open_producer, options, put, read, record, texts, topic, wait,
};
use crate::{ExportedFrames, ImportError, Store, StoreOptions, TopicLog};
use bytes::{BufMut, Bytes};
use danube_core::delivery::progress::ProgressStep;
use danube_core::sequence::BatchOrigin;
use danube_core::{Epoch, Offset, ProducerId, Retention, SubscriptionId, TopicId, WalSyncMode};
use expect_test::expect_file;
use std::path::Path;
use std::sync::mpsc;

/// Opens a store that seals journal files as soon as they are full.
fn open(dir: &Path) -> Store {
    let options = StoreOptions { journal_files_keep: 0, ..options(dir) };
    Store::open(options, &mut |_| {}).expect("opens")
}

pub(super) fn copy(log: &TopicLog, from: Offset, bytes_max: usize) -> ExportedFrames {
    let (tx, rx) = mpsc::sync_channel(1);
    log.export_messages(from, bytes_max, move |outcome| {
        tx.send(outcome).expect("the receiver is alive")
    });
    wait(&rx).expect("copies")
}

/// Imports all messages and the state of `from` into `to`, in chunks of about `bytes_max`.
pub(super) fn import_all(from: &TopicLog, to: &TopicLog, bytes_max: usize) {
    let mut next = from.bounds().start.max(to.bounds().next);
    while next < from.bounds().next {
        let copied = copy(from, next, bytes_max);
        assert!(copied.next > next, "the export advances");
        to.import_frames(&copied.frames.into()).expect("imports");
        next = copied.next;
    }
    to.import_frames(&from.export_state(WalSyncMode::FsyncBatch).into()).expect("imports");
}

/// Appends one message with a producer sequence number and returns its offset.
fn put_numbered(log: &TopicLog, producer: ProducerId, epoch: u32, sequence: u64) -> Offset {
    let origin = BatchOrigin {
        producer,
        epoch,
        after: sequence - 1,
        first_sequence: sequence,
        checksum: None,
    };
    let mut builder = crate::RecordBatchBuilder::with_origin(origin, 1, 8);
    builder.push(|out| out.put_slice(format!("numbered {sequence}").as_bytes()));
    let (tx, rx) = mpsc::sync_channel(1);
    let batch = builder.build().expect("has a record");
    let on_done = move |outcome| tx.send(outcome).expect("the receiver is alive");
    log.append_batch(
        batch,
        WalSyncMode::FsyncBatch,
        &mut crate::PendingAppends::default(),
        on_done,
    );
    wait(&rx).expect("appends").first
}

#[test]
fn an_imported_topic_matches_its_source_before_and_after_a_restart() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("directory"));
    let source = open(dirs[0].path());
    let from = topic(&source, 7);
    let worker = SubscriptionId(1);
    let producer = ProducerId(9);
    let epoch = open_producer(&from, producer).epoch;
    for number in 0..300 {
        put(&from, &format!("message {number} {}", "x".repeat(900)));
        put(&topic(&source, 8), "another's");
    }
    // Let maintenance seal some of the messages and drop the oldest.
    record(&from, worker.0, ProgressStep::Moved { cursor: Offset(120) }).expect("records");
    from.set_retention(Retention { drop_finished: true, ..Retention::FOREVER });
    from.set_subscriptions([(worker, Offset(0))]);
    source.run_maintenance().expect("runs maintenance");
    assert!(from.bounds().start > Offset(0), "retention dropped the oldest messages");
    assert_eq!(put_numbered(&from, producer, epoch, 1), Offset(300));
    record(&from, worker.0, ProgressStep::Finished { first: Offset(200), end: Offset(210) })
        .expect("ok");

    let target = open(dirs[1].path());
    // Simulate leftovers from an earlier import attempt.
    put(&topic(&target, 7), "of another try");
    target.delete_topic(TopicId(7));
    let to = target.topic(TopicId(7), Epoch(2));
    import_all(&from, &to, 5_000);

    let check = |store: &Store| {
        let to = store.topic(TopicId(7), Epoch(2));
        assert_eq!(to.bounds(), from.bounds());
        assert_eq!(texts(&to), texts(&from));
        assert_eq!(to.subscription(worker, Offset(0)), from.subscription(worker, Offset(0)));
        assert_eq!(to.sequences(), from.sequences());
    };
    check(&target);
    target.close().expect("closes");
    drop(target);
    let target = open(dirs[1].path());
    check(&target);
    let to = target.topic(TopicId(7), Epoch(2));
    // A retried batch is deduplicated, and the next one is appended.
    assert_eq!(put_numbered(&to, producer, epoch, 1), Offset(300));
    assert_eq!(put_numbered(&to, producer, epoch, 2), Offset(301));
    assert!(append(&topic(&target, 7), "of an old owner", WalSyncMode::FsyncBatch).is_err());
}

/// Compaction merges messages of one timestamp into larger frames, so an export can resume within
/// a frame.
#[test]
fn a_compaction_between_two_parts_of_an_export_shifts_no_offset() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("directory"));
    let [source, target] = dirs.each_ref().map(|dir| open(dir.path()));
    let from = topic(&source, 7);
    let to = topic(&target, 7);
    for number in 0..300 {
        put(&from, &format!("message {number}"));
        put(&topic(&source, 8), &"x".repeat(900));
    }
    let first_part = copy(&from, Offset(0), 500);
    to.import_frames(&first_part.frames.into()).expect("imports");
    source.delete_topic(TopicId(8));
    source.run_maintenance().expect("runs maintenance");
    assert!(copy(&from, Offset(0), 1).next > first_part.next, "the frames were merged");

    import_all(&from, &to, 500);
    assert_eq!(to.bounds(), from.bounds());
    assert_eq!(texts(&to), texts(&from));
}

/// Earlier releases export such frames.
#[test]
fn import_rejects_frames_that_overlap_the_stored_messages() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("directory"));
    let [source, target] = dirs.each_ref().map(|dir| open(dir.path()));
    let from = topic(&source, 7);
    let to = topic(&target, 7);
    put(&from, "first");
    put(&from, "second");
    to.import_frames(&copy(&from, Offset(0), 1).frames.into()).expect("imports");

    let imported = to.import_frames(&copy(&from, Offset(0), 1000).frames.into());
    assert_eq!(imported, Err(ImportError::Overlap { first: Offset(0), end: Offset(1) }));
    assert_eq!(texts(&to), ["first"]);
}

#[test]
fn an_imported_empty_topic_continues_at_its_next_offset() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("directory"));
    let source = open(dirs[0].path());
    let target = open(dirs[1].path());
    let from = topic(&source, 7);
    put(&from, "finished");
    record(&from, 1, ProgressStep::Moved { cursor: Offset(1) }).expect("records");
    from.set_retention(Retention { drop_finished: true, ..Retention::FOREVER });
    from.set_subscriptions([(SubscriptionId(1), Offset(0))]);
    // Fill the journal file that holds the message, so that it can be sealed.
    for _ in 0..200 {
        put(&topic(&source, 8), &"x".repeat(1000));
    }
    source.run_maintenance().expect("runs maintenance");
    assert_eq!(from.bounds().start, Offset(1));
    import_all(&from, &topic(&target, 7), 1000);
    target.run_maintenance().expect("runs maintenance");
    drop(target);
    let target = open(dirs[1].path());
    let to = topic(&target, 7);
    assert_eq!(to.bounds(), from.bounds());
    assert_eq!(put(&to, "next"), Offset(1));
    assert_eq!(read(&to, 0, ALL).expect("reads").records.len(), 1);
}

#[test]
fn a_topic_whose_import_was_cut_from_the_journal_keeps_its_later_messages() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("directory"));
    let source = open(dirs[0].path());
    put(&topic(&source, 7), "finished");
    let dir = dirs[1].path();
    let target = super::open(dir);
    append(&topic(&target, 8), "early", WalSyncMode::FsyncBatch).expect("appends");
    let journal = journal_files(dir).pop().expect("a journal file");
    let early = std::fs::read(&journal).expect("reads");
    for _ in 0..10 {
        put(&topic(&target, 9), "lost");
    }
    topic(&target, 7)
        .import_frames(&topic(&source, 7).export_state(WalSyncMode::FsyncBatch).into())
        .expect("imports");
    target.delete_topic(TopicId(9));
    target.run_maintenance().expect("writes a checkpoint");
    drop(target);
    journal_files(dir).iter().for_each(|file| std::fs::remove_file(file).expect("removes"));
    std::fs::write(&journal, early).expect("writes");

    append(&topic(&super::open(dir), 7), "kept", WalSyncMode::FsyncBatch).expect("appends");
    assert_eq!(texts(&topic(&super::open(dir), 7)), ["kept"]);
}

#[test]
fn exported_frames_match_the_golden_file() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    let log = topic(&store, 7);
    let epoch = open_producer(&log, ProducerId(9)).epoch;
    put_numbered(&log, ProducerId(9), epoch, 1);
    put(&log, "plain");
    record(&log, 1, ProgressStep::Moved { cursor: Offset(1) }).expect("records");
    let frames =
        [copy(&log, Offset(0), 1000).frames, log.export_state(WalSyncMode::FsyncBatch)].concat();
    expect_file!["testdata/copy.hex"].assert_eq(&hex(&frames));
}

#[test]
fn import_rejects_damaged_frames_and_frames_of_another_topic() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    put(&topic(&store, 7), "a message");
    let frames = copy(&topic(&store, 7), Offset(0), 1000).frames;
    assert_eq!(topic(&store, 9).import_frames(&frames.clone().into()), Err(ImportError::Damaged));
    let other = topic(&store, 7);
    for at in 0..frames.len() {
        let mut bad = frames.clone();
        bad[at] ^= 1;
        assert_eq!(other.import_frames(&bad.into()), Err(ImportError::Damaged), "byte {at}");
        let truncated = Bytes::copy_from_slice(&frames[..at]);
        assert_eq!(other.import_frames(&truncated).is_err(), at > 0, "{at} bytes");
    }
    assert_eq!(texts(&other), ["a message"]);
}

/// Makes `successor` take over topic 7 from `former`, discarding its own copy of that topic.
fn take_over(former: &Store, successor: &Store) {
    successor.delete_topic(TopicId(7));
    let from = topic(former, 7);
    let to = topic(successor, 7);
    let adopted = successor.adopt_segments(former, &[(from.clone(), to.clone())], |files| {
        files
            .iter()
            .try_for_each(|(remote, local)| std::fs::copy(&remote.path, &local.path).map(drop))
    });
    adopted.expect("adopts");
    assert!(to.count() > from.count() / 2, "most messages come from adopted segments");
    import_all(&from, &to, 5_000);
}

#[test]
fn adopted_segments_survive_restarts_compaction_and_repeated_failovers() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("directory"));
    let open = |at: usize| {
        let options = StoreOptions { journal_files_keep: 2, ..options(dirs[at % 2].path()) };
        Store::open(options, &mut |_| {}).expect("opens")
    };
    let mut former = open(0);
    for turn in 1..=4 {
        for number in 0..300 {
            put(&topic(&former, 7), &format!("{turn} {number} {}", "x".repeat(900)));
            put(&topic(&former, 8), &"y".repeat(1_500 * (turn % 2)));
        }
        former.run_maintenance().expect("runs maintenance");
        let expected = texts(&topic(&former, 7));
        assert_eq!(topic(&former, 7).bounds().next.0, 300 * turn as u64, "no offset is skipped");
        let mut successor = open(turn);
        let others = texts(&topic(&successor, 8));
        // Adopt twice, as if the first attempt had been cancelled.
        take_over(&former, &successor);
        take_over(&former, &successor);
        for _ in 0..2 {
            assert!(texts(&topic(&successor, 7)) == expected, "turn {turn}");
            drop(successor);
            let disk: std::sync::Arc<dyn crate::disk::Disk> =
                std::sync::Arc::new(crate::disk::OsDisk);
            let report = crate::doctor::examine(&disk, dirs[turn % 2].path()).expect("examines");
            assert!(report.is_healthy(), "{report:?}");
            successor = open(turn);
            assert!(
                texts(&topic(&successor, 7)) == expected && texts(&topic(&successor, 8)) == others
            );
            successor.run_maintenance().expect("runs maintenance");
        }
        former = successor;
    }
}

#[test]
fn a_segment_adopted_after_a_restart_is_not_confused_with_a_deleted_one() {
    // Files of large frames are not compacted, so both former logs have the same file numbers.
    let open = |dir: &Path| {
        let options =
            StoreOptions { journal_files_keep: 0, large_frame_bytes_min: 1, ..options(dir) };
        Store::open(options, &mut |_| {}).expect("opens")
    };
    let dirs = [(); 3].map(|()| tempfile::tempdir().expect("directory"));
    let [first, second, successor] = dirs.each_ref().map(|dir| open(dir.path()));
    for (former, text) in [(&first, "x".repeat(900)), (&second, "y".repeat(800))] {
        for _ in 0..500 {
            put(&topic(former, 7), &text);
        }
        former.run_maintenance().expect("runs maintenance");
    }
    take_over(&first, &successor);
    drop(successor);

    let successor = open(dirs[2].path());
    assert!(texts(&topic(&successor, 7)) == texts(&topic(&first, 7)));
    successor.delete_topic(TopicId(7));
    successor.run_maintenance().expect("runs maintenance");
    take_over(&second, &successor);
    assert!(texts(&topic(&successor, 7)) == texts(&topic(&second, 7)));
}

#[test]
fn a_failed_segment_transfer_changes_nothing() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("directory"));
    let [former, successor] = dirs.each_ref().map(|dir| open(dir.path()));
    for _ in 0..300 {
        put(&topic(&former, 7), &"x".repeat(900));
    }
    former.run_maintenance().expect("runs maintenance");
    let mut partial_file = None;
    let refused =
        successor.adopt_segments(&former, &[(topic(&former, 7), topic(&successor, 7))], |files| {
            std::fs::write(partial_file.insert(files[0].1.path.clone()), "half")?;
            Err(std::io::Error::other("the store is away"))
        });
    assert!(refused.expect_err("fails").to_string().contains("the store is away"));
    successor.run_maintenance().expect("runs maintenance");
    assert!(
        !successor.has_topic(TopicId(7)) && !partial_file.expect("the transfer started").exists()
    );
}
