//! What is shipped of one log opens as another.

use super::failing_disk::FailingDisk;
use super::{ALL, files, journal_files, open, options, put, read, record, topic};
use crate::{AppendError, LogRebuilder, RebuildError, Store, TopicLog, WalChunk, WalReader};
use danube_core::delivery::progress::{ProgressRecord, ProgressStep};
use danube_core::intent::Persistence;
use danube_core::{Offset, SubscriptionId, WalSyncMode};
use std::fs;
use std::sync::{Arc, mpsc};

/// Of no matter here.
const ID: u128 = 7;

/// Cuts all that there is, in pieces of about so many bytes.
fn ship(cutter: &mut WalReader, cuts: &mut Vec<WalChunk>, bytes_max: usize) {
    while let Some(cut) = cutter.next_chunk(cuts.len() as u64, ID, bytes_max).expect("cuts") {
        assert_eq!(WalChunk::id(&cut.bytes), Some(ID));
        cutter.mark_uploaded(cut.end);
        cuts.push(cut);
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
fn a_log_goes_on_elsewhere_from_a_base_and_what_was_cut_since() {
    let (home, away) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("two"));
    let store = open(home.path());
    let mut cutter = store.wal_reader();
    assert_eq!(cutter.next_chunk(0, ID, 1).expect("cuts"), None, "nothing came yet");
    // Over several journal files, with a cut in the middle of one and compaction between.
    let mut cuts = Vec::new();
    write(&store, 0..100);
    ship(&mut cutter, &mut cuts, 10_000);
    assert!(cuts.len() > 5, "{}", cuts.len());
    store.run_maintenance().expect("tends");
    write(&store, 100..250);
    ship(&mut cutter, &mut cuts, 30_000);
    let base = store.snapshotter().take().expect("there is a base");
    assert!(!base.files.is_empty() && base.lsn > 0, "{base:?}");
    // What the base has goes meanwhile, and is read all the same.
    write(&store, 250..350);
    ship(&mut cutter, &mut cuts, 1 << 20);
    let names =
        || files(home.path(), "journal-").into_iter().chain(files(home.path(), "compacted-"));
    let before: Vec<_> = names().collect();
    store.run_maintenance().expect("tends");
    assert!(before.iter().any(|file| !names().any(|there| there == *file)), "{before:?}");

    let mut new = LogRebuilder::begin(away.path(), &base.checkpoint).expect("it is a checkpoint");
    for file in &base.files {
        let bytes = file.read(0, file.len as usize).expect("it is held");
        assert_eq!(bytes.len() as u64, file.len);
        fs::write(new.path(file.number), bytes).expect("writes");
    }
    let holds = cuts.iter().rposition(|cut| cut.begin <= base.lsn).expect("it was cut");
    cuts[holds..].iter().for_each(|cut| new.append_chunk(&cut.bytes).expect("it follows"));
    new.finish().expect("it is written");

    let other = open(away.path());
    for id in 1..=3 {
        let [here, there] = [&store, &other].map(|store| all(&topic(store, id)));
        assert!(here.len() > 100 && here == there, "topic {id}: {} {}", here.len(), there.len());
    }
    let cursor =
        |store: &Store| topic(store, 2).subscription(SubscriptionId(7), Offset(0)).cursor();
    assert_eq!((cursor(&store), cursor(&other)), (Offset(5), Offset(5)));
}

#[test]
fn what_does_not_follow_or_is_damaged_is_refused_where_a_log_is_made_of_it() {
    let (home, away) =
        (tempfile::tempdir().expect("a directory"), tempfile::tempdir().expect("two"));
    let store = open(home.path());
    let base = store.snapshotter().take().expect("there is a base");
    let (mut cutter, mut cuts) = (store.wal_reader(), Vec::new());
    write(&store, 0..30);
    ship(&mut cutter, &mut cuts, 5_000);
    assert!(cuts.len() > 3);
    assert!(matches!(LogRebuilder::begin(away.path(), b"no"), Err(RebuildError::Checkpoint)));
    let mut new = LogRebuilder::begin(away.path(), &base.checkpoint).expect("it is a checkpoint");
    new.append_chunk(&cuts[0].bytes).expect("it follows");
    new.append_chunk(&cuts[0].bytes).expect("it is there already");
    let missing = new.append_chunk(&cuts[2].bytes).expect_err("one is missing");
    let (end, begin) = (cuts[0].end, cuts[2].begin);
    assert!(
        matches!(missing, RebuildError::Missing { expected, found } if (expected, found) == (end, begin))
    );
    for at in [5, 70, 200] {
        let mut bytes = cuts[1].bytes.clone();
        bytes[at] ^= 1;
        let refused = new.append_chunk(&bytes).expect_err("it is damaged");
        assert!(matches!(refused, RebuildError::Damaged(_)), "{at}: {refused}");
    }
    let short = &cuts[1].bytes[..cuts[1].bytes.len() - 1];
    assert!(matches!(new.append_chunk(short), Err(RebuildError::Damaged(_))));
}

#[test]
fn what_is_not_safe_elsewhere_stays_in_the_journal() {
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let mut cutter = store.wal_reader();
    write(&store, 0..300);
    store.run_maintenance().expect("tends");
    let before = files(home.path(), "journal-").len();
    assert!(before > 3, "{before}");
    let cut = cutter.next_chunk(0, ID, usize::MAX).expect("cuts").expect("there is something");
    store.run_maintenance().expect("tends");
    assert!(files(home.path(), "journal-").len() >= before, "it was cut, and is not safe");
    assert_eq!(store.stats().files_sealed, 0);
    cutter.mark_uploaded(cut.end);
    store.run_maintenance().expect("tends");
    let sealed = store.stats().files_sealed;
    assert!(sealed > 0);
    write(&store, 300..600);
    store.run_maintenance().expect("tends");
    assert_eq!(store.stats().files_sealed, sealed, "there is more to ship");
    drop(cutter);
    store.run_maintenance().expect("tends");
    assert!(store.stats().files_sealed > sealed, "nobody ships any more");
}

#[test]
fn a_file_that_goes_while_it_is_cut_is_passed_over_like_one_that_went_before() {
    let (home, disk) = (tempfile::tempdir().expect("a directory"), FailingDisk::default());
    let options = crate::StoreOptions { journal_files_held_max: 1, ..options(home.path()) };
    let store = Store::open_on(Arc::new(disk.clone()), options, &mut |_| {});
    let store = Arc::new(store.expect("opens"));
    write(&store, 0..400);
    let (mut cutter, first) = (store.wal_reader(), journal_files(home.path()).remove(0));
    let background = Arc::clone(&store);
    let compact = Box::new(move || background.run_maintenance().expect("tends"));
    disk.set(|condition| condition.before_open = Some((first.clone(), compact)));
    let cut = cutter.next_chunk(0, ID, usize::MAX).expect("cuts").expect("there is something");
    assert!(!disk.is_waiting() && !first.exists());
    let base = store.snapshotter().take().expect("there is a base");
    assert_eq!((cut.begin, cut.end), (base.lsn, store.stats().frames));
}

#[test]
fn who_waits_for_another_machine_is_answered_once_it_has_what_they_sent() {
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let mut cutter = store.wal_reader();
    let (rung, rings) = mpsc::sync_channel(8);
    cutter.on_waiter(move || rung.send(()).expect("somebody hears"));
    let (tell, told) = mpsc::sync_channel(8);
    let publish = |id: u32| {
        let tell = tell.clone();
        topic(&store, id).append(vec!["text".into()], WalSyncMode::OsCacheFlush, move |done| {
            tell.send((id, done.map(|appended| appended.first.0))).expect("somebody hears");
        });
        store.wait_idle();
    };
    topic(&store, 1).set_persistence(Persistence::Tier);
    publish(1);
    publish(2);
    assert_eq!(told.try_recv(), Ok((2, Ok(0))), "only who is to wait does");
    assert!(told.try_recv().is_err());
    assert_eq!(rings.try_iter().count(), 1);
    let first = cutter.next_chunk(0, ID, usize::MAX).expect("cuts").expect("there is something");
    publish(1);
    cutter.mark_uploaded(first.end);
    assert!(told.try_recv().is_err(), "it is there, and cannot be restored yet");
    cutter.mark_restorable(first.end);
    assert_eq!(told.try_recv(), Ok((1, Ok(0))));
    assert!(told.try_recv().is_err());
    // Acknowledgements are as safe as messages.
    let step = ProgressStep::Finished { first: Offset(0), end: Offset(1) };
    let (tell_step, told_step) = mpsc::sync_channel(8);
    let record = ProgressRecord { subscription: SubscriptionId(1), step };
    topic(&store, 1).record(vec![record], WalSyncMode::OsCacheFlush, move |done| {
        tell_step.send(done).expect("somebody hears");
    });
    store.wait_idle();
    assert!(told_step.try_recv().is_err());
    let second = cutter.next_chunk(1, ID, usize::MAX).expect("cuts").expect("there is something");
    cutter.mark_restorable(second.end);
    assert_eq!((told.try_recv(), told_step.try_recv()), (Ok((1, Ok(1))), Ok(Ok(()))));
    publish(1);
    drop(cutter);
    assert_eq!(told.try_recv(), Ok((1, Err(AppendError::NotUploaded))), "nobody waits for ever");
    publish(1);
    store.close().expect("closes");
    assert_eq!(told.try_recv(), Ok((1, Err(AppendError::NotUploaded))));
}

#[test]
fn a_write_buffer_gets_what_is_written_before_the_disk_has_it_and_the_store_does_as_well() {
    let home = tempfile::tempdir().expect("a directory");
    let store = open(home.path());
    let log = topic(&store, 1);
    log.set_persistence(Persistence::WalBuffered);
    let (tell, told) = mpsc::sync_channel(8);
    let publish = |text: &'static str| {
        let tell = tell.clone();
        log.append(vec![text.into()], WalSyncMode::OsCacheFlush, move |done| {
            tell.send(done.map(|appended| appended.first.0)).expect("somebody hears");
        });
        store.wait_idle();
    };
    let mut shipping = store.wal_reader();
    let mut buffer = store.buffer_wal_reader(0);
    publish("a");
    assert!(told.try_recv().is_err(), "nobody has it yet");
    let cut = buffer.next_chunk(0, ID, usize::MAX).expect("cuts").expect("there is something");
    assert_eq!(store.stats().syncs, 0);
    buffer.mark_restorable(cut.end);
    assert_eq!(told.try_recv(), Ok(Ok(0)));
    publish("b");
    let shipped =
        shipping.next_chunk(0, ID, usize::MAX).expect("cuts").expect("there is something");
    shipping.mark_restorable(shipped.end);
    assert_eq!(told.try_recv(), Ok(Ok(1)), "the store is as good");
    publish("c");
    buffer.stop_and_complete_waiters(false);
    publish("d");
    let refused = || Ok(Err(AppendError::NotUploaded));
    assert_eq!((told.try_recv(), told.try_recv()), (refused(), refused()));
    // It goes on where the store is.
    let mut buffer = store.buffer_wal_reader(shipped.end);
    publish("e");
    let cut = buffer.next_chunk(1, ID, usize::MAX).expect("cuts").expect("there is something");
    assert_eq!((cut.begin, cut.end), (shipped.end, shipped.end + 3));
    buffer.stop_and_complete_waiters(true);
    publish("f");
    assert_eq!((told.try_recv(), told.try_recv()), (Ok(Ok(4)), Ok(Ok(5))));
}
