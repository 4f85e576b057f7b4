//! Tests that data which shares a frame with messages (progress of other topics, producer
//! sequence numbers) is atomic with those messages, however the file is truncated or damaged.

use super::failing_disk::{Condition, FailingDisk};
use super::*;
use crate::{ConditionalProgress, PendingAppends, RecordBatchBuilder};
use danube_core::sequence::BatchOrigin;
use danube_core::{ProducerId, Retention};
use std::sync::Arc;

const PRODUCER: ProducerId = ProducerId(9);

fn append_with(
    log: &TopicLog,
    text: &str,
    also: &[&TopicLog],
    sync: WalSyncMode,
) -> Result<Appended, AppendError> {
    let (tx, rx) = mpsc::sync_channel(1);
    let step = ProgressStep::Finished { first: Offset(0), end: Offset(1) };
    let step = ProgressRecord { subscription: SubscriptionId(1), step };
    let also = also.iter().map(|log| ((*log).clone(), vec![step.clone()])).collect();
    let records = vec![Bytes::copy_from_slice(text.as_bytes())];
    log.append_with(records, also, sync, move |outcome| {
        tx.send(outcome).expect("the receiver is alive");
    });
    wait(&rx)
}

fn append_numbered(log: &TopicLog, texts: &[&str], first_sequence: u64) -> Appended {
    let (tx, rx) = mpsc::sync_channel(1);
    let origin =
        BatchOrigin { producer: PRODUCER, epoch: 1, after: 0, first_sequence, checksum: None };
    let mut batch = RecordBatchBuilder::with_origin(origin, 0, 0);
    texts.iter().for_each(|text| batch.push(|out| out.extend_from_slice(text.as_bytes())));
    let batch = batch.build().expect("has a record");
    log.append_batch(
        batch,
        WalSyncMode::OsCacheFlush,
        &mut PendingAppends::default(),
        move |outcome| {
            tx.send(outcome).expect("the receiver is alive");
        },
    );
    wait(&rx).expect("appends")
}

fn has_finished(log: &TopicLog) -> bool {
    log.subscription(SubscriptionId(1), Offset(0)).cursor() == Offset(1)
}

#[test]
fn messages_and_progress_of_other_topics_survive_a_restart_together() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    let target = topic(&store, 1);
    let one = topic(&store, 2);
    let two = topic(&store, 3);
    put(&one, "one");
    let done = append_with(&target, "letter", &[&one, &two], WalSyncMode::FsyncBatch);
    assert_eq!(done.expect("appends"), Appended { first: Offset(0), count: 1 });
    assert_eq!(
        append_with(&target, "alone", &[], WalSyncMode::Async).expect("appends").first,
        Offset(1)
    );
    let check = |store: &Store| {
        assert_eq!(texts(&topic(store, 1)), ["letter", "alone"]);
        assert!(has_finished(&topic(store, 2)) && has_finished(&topic(store, 3)));
    };
    store.wait_idle();
    check(&store);
    store.close().expect("closes");
    check(&open(dir.path()));
}

#[test]
fn an_atomic_append_fails_entirely_if_any_topic_rejects_it() {
    let dir = tempfile::tempdir().expect("directory");
    let elsewhere = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    let other = open(elsewhere.path());
    let target = topic(&store, 1);
    let deleted = topic(&store, 2);
    let fenced = topic(&store, 3);
    let healthy = topic(&store, 4);
    store.delete_topic(TopicId(2));
    store.topic(TopicId(3), Epoch(2));
    let foreign = topic(&other, 5);
    for bad in [&deleted, &fenced, &foreign] {
        let error = append_with(&target, "x", &[&healthy, bad], WalSyncMode::OsCacheFlush);
        error.expect_err("is refused");
        assert_eq!(target.bounds().next, Offset(0));
        assert!(!has_finished(&healthy));
    }
}

#[test]
fn a_torn_frame_loses_both_message_and_progress() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    put(&topic(&store, 2), "one");
    let begin = 64 + store.stats().bytes as usize;
    let target = topic(&store, 1);
    let other = topic(&store, 2);
    append_with(&target, "letter", &[&other], WalSyncMode::FsyncBatch).expect("appends");
    let end = 64 + store.stats().bytes as usize;
    let file = journal_files(dir.path()).remove(0);
    let bytes = fs::read(&file).expect("reads");
    for len in begin..=end {
        let dir = tempfile::tempdir().expect("directory");
        fs::write(dir.path().join(file.file_name().expect("name")), &bytes[..len]).expect("writes");
        let store = open(dir.path());
        let has_message = texts(&topic(&store, 1)) == ["letter"];
        assert_eq!(
            (has_message, has_finished(&topic(&store, 2))),
            (len == end, len == end),
            "{len}"
        );
        assert_eq!(store.stats().topics_damaged, 0, "{len}");
    }
}

#[test]
fn progress_in_a_damaged_frame_of_another_topic_is_reported_as_lost() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    let target = topic(&store, 1);
    let other = topic(&store, 2);
    let begin = 64 + store.stats().bytes as usize;
    append_with(&target, "letter", &[&other], WalSyncMode::OsCacheFlush).expect("appends");
    put(&other, "behind");
    store.close().expect("closes");
    let file = journal_files(dir.path()).remove(0);
    let bytes = fs::read(&file).expect("reads");
    for at in [9, 70] {
        let mut bytes = bytes.clone();
        bytes[begin + at] ^= 1;
        let dir = tempfile::tempdir().expect("directory");
        fs::write(dir.path().join(file.file_name().expect("name")), &bytes).expect("writes");
        let store = open(dir.path());
        assert!(topic(&store, 1).damage().is_some(), "byte {at}");
        assert_eq!(texts(&topic(&store, 2)), ["behind"]);
        let location = store.lost_progress().expect("topic 2 has lost an ack");
        assert!(location.contains(&format!("byte {begin} of")), "{location}");
    }
}

#[test]
fn producer_sequences_survive_compaction_and_failed_syncs() {
    let dir = tempfile::tempdir().expect("directory");
    let disk = FailingDisk::default();
    let store =
        Store::open_on(Arc::new(disk.clone()), options(dir.path()), &mut |_| {}).expect("opens");
    let log = topic(&store, 1);
    open_producer(&log, PRODUCER);
    append_numbered(&log, &["a", "b"], 10);
    // The failed sync makes the writer copy the unsynced frames to a new journal file.
    disk.set(|condition| condition.fail_sync = true);
    append(&log, "refused", WalSyncMode::FsyncBatch).expect_err("the disk fails");
    disk.set(|condition| *condition = Condition::default());
    assert_eq!(log.sequences().last(PRODUCER), Some((11, Offset(1))));
    append_numbered(&log, &["c"], 12);
    let full = "x".repeat(40 << 10);
    for _ in 0..8 {
        put(&topic(&store, 2), &full);
    }
    log.set_retention(Retention::FOREVER);
    store.run_maintenance().expect("archives");
    drop(store);
    let store = open(dir.path());
    let log = topic(&store, 1);
    assert_eq!(texts(&log), ["a", "b", "c"], "compacted by now");
    assert_eq!(log.sequences().last(PRODUCER), Some((12, Offset(2))));
}

#[test]
fn conditional_progress_is_stored_only_with_a_new_batch_at_its_offset_that_claims_it() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    let log = topic(&store, 1);
    open_producer(&log, PRODUCER);
    // Each append tries to record a delivery of offset 0 for a subscription of its own.
    let append = |subscription: u32, sequence: u64, first: u64, is_claimed: bool| {
        let after = sequence - 1;
        let origin = BatchOrigin {
            producer: PRODUCER,
            epoch: 1,
            after,
            first_sequence: sequence,
            checksum: None,
        };
        let mut batch = RecordBatchBuilder::with_origin(origin, 0, 0);
        batch.push(|out| out.extend_from_slice(subscription.to_string().as_bytes()));
        let step = ProgressStep::Delivered { offset: Offset(0), attempt: 1 };
        let progress = ConditionalProgress {
            first: Offset(first),
            records: vec![ProgressRecord { subscription: SubscriptionId(subscription), step }],
            claim: Box::new(move || is_claimed),
        };
        let (tx, rx) = mpsc::sync_channel(1);
        log.append_batch_with(
            batch.build().expect("has a record"),
            Some(progress),
            WalSyncMode::FsyncBatch,
            &mut PendingAppends::default(),
            move |outcome| tx.send(outcome).expect("the receiver is alive"),
        );
        wait(&rx).expect("appends").first.0
    };
    assert_eq!(append(1, 1, 0, true), 0);
    assert_eq!(append(2, 1, 0, true), 0, "a duplicate");
    assert_eq!(append(3, 1, 1, true), 0, "a duplicate");
    assert_eq!(append(4, 2, 0, true), 1, "another offset");
    assert_eq!(append(5, 3, 2, false), 2, "not claimed");
    assert_eq!(append(6, 4, 3, true), 3);
    let check = |store: &Store| {
        let log = topic(store, 1);
        assert_eq!(texts(&log), ["1", "4", "5", "6"]);
        assert_eq!(Vec::from_iter(log.subscriptions().into_keys()), [1, 6].map(SubscriptionId));
        assert_eq!(log.sequences().last(PRODUCER), Some((4, Offset(3))));
    };
    check(&store);
    drop(store);
    check(&open(dir.path()));
}
