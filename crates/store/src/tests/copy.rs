//! Topics that go from one log to another.

use super::format::hex;
use super::{ALL, append, open_producer, options, put, read, record, texts, topic, wait};
use crate::{ExportedFrames, ImportError, Store, StoreOptions, TopicLog};
use bytes::{BufMut, Bytes};
use danube_core::delivery::progress::ProgressStep;
use danube_core::sequence::BatchOrigin;
use danube_core::{Epoch, Offset, ProducerId, Retention, SubscriptionId, TopicId, WalSyncMode};
use expect_test::expect_file;
use std::path::Path;
use std::sync::mpsc;

/// A store whose files are sealed as soon as they are full.
fn open(dir: &Path) -> Store {
    let options = StoreOptions { journal_files_keep: 0, ..options(dir) };
    Store::open(options, &mut |_| {}).expect("opens")
}

fn copy(log: &TopicLog, from: Offset, bytes_max: usize) -> ExportedFrames {
    let (tell, answers) = mpsc::sync_channel(1);
    log.export_messages(from, bytes_max, move |outcome| {
        tell.send(outcome).expect("somebody waits")
    });
    wait(&answers).expect("copies")
}

/// Has `to` take all of `from`, some bytes at a time.
pub(super) fn take_all(from: &TopicLog, to: &TopicLog, bytes_max: usize) {
    let mut next = from.bounds().start.max(to.bounds().next);
    while next < from.bounds().next {
        let copied = copy(from, next, bytes_max);
        assert!(copied.next > next, "it goes on");
        to.import_frames(&copied.frames.into()).expect("takes");
        next = copied.next;
    }
    to.import_frames(&from.export_state().into()).expect("takes");
}

/// Appends a message that `producer` numbers; the offset that it has.
fn put_numbered(log: &TopicLog, producer: ProducerId, epoch: u32, sequence: u64) -> Offset {
    let origin = BatchOrigin { producer, epoch, after: sequence - 1, first_sequence: sequence };
    let mut builder = crate::RecordBatchBuilder::with_origin(origin, 1, 8);
    builder.push(|out| out.put_slice(format!("numbered {sequence}").as_bytes()));
    let (tell, answers) = mpsc::sync_channel(1);
    let batch = builder.build().expect("has a record");
    let told = move |outcome| tell.send(outcome).expect("somebody waits");
    log.append_batch(batch, WalSyncMode::FsyncBatch, &mut crate::PendingAppends::default(), told);
    wait(&answers).expect("appends").first
}

#[test]
fn a_topic_has_the_same_in_another_log_after_a_restart_too() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("directory"));
    let source = open(dirs[0].path());
    let from = topic(&source, 7);
    let (worker, producer) = (SubscriptionId(1), ProducerId(9));
    let epoch = open_producer(&from, producer).epoch;
    for number in 0..300 {
        put(&from, &format!("message {number} {}", "x".repeat(900)));
        put(&topic(&source, 8), "another's");
    }
    // Some are in sealed files, and the first are gone.
    record(&from, worker.0, ProgressStep::Moved { cursor: Offset(120) }).expect("records");
    from.set_retention(Retention { drop_finished: true, ..Retention::FOREVER });
    from.set_subscriptions([(worker, Offset(0))]);
    source.run_maintenance().expect("tends");
    assert!(from.bounds().start > Offset(0), "something is gone");
    assert_eq!(put_numbered(&from, producer, epoch, 1), Offset(300));
    record(&from, worker.0, ProgressStep::Finished { first: Offset(200), end: Offset(210) })
        .expect("ok");

    let target = open(dirs[1].path());
    // What an earlier try has left.
    put(&topic(&target, 7), "of another try");
    target.delete_topic(TopicId(7));
    let to = target.topic(TopicId(7), Epoch(2));
    take_all(&from, &to, 5_000);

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
    // Sent again, and new.
    assert_eq!(put_numbered(&to, producer, epoch, 1), Offset(300));
    assert_eq!(put_numbered(&to, producer, epoch, 2), Offset(301));
    assert!(append(&topic(&target, 7), "of an old owner", WalSyncMode::FsyncBatch).is_err());
}

#[test]
fn a_topic_without_messages_goes_on_above_all_that_it_had() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("directory"));
    let (source, target) = (open(dirs[0].path()), open(dirs[1].path()));
    let from = topic(&source, 7);
    put(&from, "finished");
    record(&from, 1, ProgressStep::Moved { cursor: Offset(1) }).expect("records");
    from.set_retention(Retention { drop_finished: true, ..Retention::FOREVER });
    from.set_subscriptions([(SubscriptionId(1), Offset(0))]);
    // The file that has it is full by then.
    for _ in 0..200 {
        put(&topic(&source, 8), &"x".repeat(1000));
    }
    source.run_maintenance().expect("tends");
    assert_eq!(from.bounds().start, Offset(1));
    take_all(&from, &topic(&target, 7), 1000);
    target.run_maintenance().expect("tends");
    drop(target);
    let target = open(dirs[1].path());
    let to = topic(&target, 7);
    assert_eq!(to.bounds(), from.bounds());
    assert_eq!(put(&to, "next"), Offset(1));
    assert_eq!(read(&to, 0, ALL).expect("reads").records.len(), 1);
}

#[test]
fn the_bytes_that_go_to_another_log_are_pinned() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    let log = topic(&store, 7);
    let epoch = open_producer(&log, ProducerId(9)).epoch;
    put_numbered(&log, ProducerId(9), epoch, 1);
    put(&log, "plain");
    record(&log, 1, ProgressStep::Moved { cursor: Offset(1) }).expect("records");
    let frames = [copy(&log, Offset(0), 1000).frames, log.export_state()].concat();
    expect_file!["testdata/copy.hex"].assert_eq(&hex(&frames));
}

#[test]
fn what_is_not_whole_or_of_another_topic_is_refused() {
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
        let cut = Bytes::copy_from_slice(&frames[..at]);
        assert_eq!(other.import_frames(&cut).is_err(), at > 0, "{at} bytes");
    }
    assert_eq!(texts(&other), ["a message"]);
}

/// Has `heir` go on with topic 7 of `former`, whatever it had of that before.
fn inherit(former: &Store, heir: &Store) {
    heir.delete_topic(TopicId(7));
    let (from, to) = (topic(former, 7), topic(heir, 7));
    let inherited = heir.adopt_segments(former, &[(from.clone(), to.clone())], |files| {
        files.iter().try_for_each(|(there, here)| std::fs::copy(&there.path, &here.path).map(drop))
    });
    inherited.expect("inherits");
    assert!(to.count() > from.count() / 2, "most of it is not copied");
    take_all(&from, &to, 5_000);
}

#[test]
fn inherited_files_outlast_restarts_compactions_an_earlier_stay_and_further_heirs() {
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
        former.run_maintenance().expect("tends");
        let expected = texts(&topic(&former, 7));
        assert_eq!(topic(&former, 7).bounds().next.0, 300 * turn as u64, "no offset is left out");
        let mut heir = open(turn);
        let others = texts(&topic(&heir, 8));
        // The first try is called off.
        inherit(&former, &heir);
        inherit(&former, &heir);
        for _ in 0..2 {
            assert!(texts(&topic(&heir, 7)) == expected, "turn {turn}");
            drop(heir);
            let disk: std::sync::Arc<dyn crate::disk::Disk> =
                std::sync::Arc::new(crate::disk::OsDisk);
            let report = crate::doctor::examine(&disk, dirs[turn % 2].path()).expect("examines");
            assert!(report.is_healthy(), "{report:?}");
            heir = open(turn);
            assert!(texts(&topic(&heir, 7)) == expected && texts(&topic(&heir, 8)) == others);
            heir.run_maintenance().expect("tends");
        }
        former = heir;
    }
}

#[test]
fn files_that_cannot_be_brought_change_nothing() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("directory"));
    let [former, heir] = dirs.each_ref().map(|dir| open(dir.path()));
    for _ in 0..300 {
        put(&topic(&former, 7), &"x".repeat(900));
    }
    former.run_maintenance().expect("tends");
    let mut left = None;
    let refused = heir.adopt_segments(&former, &[(topic(&former, 7), topic(&heir, 7))], |files| {
        std::fs::write(left.insert(files[0].1.path.clone()), "half")?;
        Err(std::io::Error::other("the store is away"))
    });
    assert!(refused.expect_err("fails").to_string().contains("the store is away"));
    heir.run_maintenance().expect("tends");
    assert!(!heir.has_topic(TopicId(7)) && !left.expect("begun").exists());
}
