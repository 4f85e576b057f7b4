//! Tests that a branch shares its source topic's messages, whatever later happens to either topic.

use super::copy::copy;
use super::{ALL, files, open, options, put, read, record, start_append, texts, topic, wait};
use crate::disk::OsDisk;
use crate::topic::read_batch::ReadLimit;
use crate::{LogRebuilder, Store, StoreOptions, TopicLog, WalChunk, doctor};
use bytes::Bytes;
use danube_core::delivery::progress::ProgressStep;
use danube_core::{Offset, Retention, SubscriptionId, TopicId, WalSyncMode};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::{Arc, mpsc};

/// Makes topic `id` a branch of `source` that ends at `end`.
pub(super) fn branch(store: &Store, source: u32, id: u32, end: u64) -> TopicLog {
    let (tx, rx) = mpsc::sync_channel(1);
    let branch = topic(store, id);
    store.branch(&topic(store, source), &branch, Offset(end), move |outcome| {
        tx.send(outcome).expect("the receiver is alive");
    });
    wait(&rx).expect("the branch is created");
    branch
}

/// Purges the messages below offset `to`, and lets retention delete their files.
fn purge(log: &TopicLog, to: u64) {
    record(log, SubscriptionId::PURGED.0, ProgressStep::Moved { cursor: Offset(to) })
        .expect("records");
    log.set_retention(Retention::FOREVER);
    log.set_subscriptions([]);
}

#[derive(Debug, Clone)]
enum Op {
    Append { topic: usize, sizes: Vec<usize> },
    Branch { topic: usize, part: u64 },
    Purge { topic: usize, part: u64 },
    Delete { topic: usize },
    Maintain,
    Reopen,
    Crash,
}

fn op() -> impl Strategy<Value = Op> {
    let sizes = prop::collection::vec(prop_oneof![0_usize..60, 15_000_usize..18_000], 1..5);
    let topic = || 0_usize..9;
    prop_oneof![
        9 => (topic(), sizes).prop_map(|(topic, sizes)| Op::Append { topic, sizes }),
        4 => (topic(), 0_u64..9).prop_map(|(topic, part)| Op::Branch { topic, part }),
        1 => (topic(), 0_u64..9).prop_map(|(topic, part)| Op::Purge { topic, part }),
        1 => topic().prop_map(|topic| Op::Delete { topic }),
        3 => Just(Op::Maintain),
        1 => Just(Op::Reopen),
        1 => Just(Op::Crash),
    ]
}

/// For each topic id, its messages and the number of leading messages that were purged.
type Model = BTreeMap<u32, (Vec<Bytes>, u64)>;

fn check(store: &Store, model: &Model) {
    for (id, (messages, purged)) in model {
        let log = topic(store, *id);
        assert_eq!(log.damage(), None, "topic {id}");
        assert_eq!(log.bounds().next.0, messages.len() as u64, "topic {id}");
        let mut next = *purged;
        while next < messages.len() as u64 {
            let limit = ReadLimit { records_max: 3, bytes_max: 20_000 };
            let batch = read(&log, next, limit).expect("reads");
            for (offset, record) in batch.records {
                assert!(offset.0 == next && record == messages[next as usize], "{offset} of {id}");
                next += 1;
            }
        }
    }
}

fn run(ops: Vec<Op>, cache_bytes_max: usize) {
    let mut dir = tempfile::tempdir().expect("directory");
    let open = |dir: &Path| {
        let options = StoreOptions {
            cache_bytes_max,
            journal_files_keep: 0,
            spare_files_max: 1,
            compacted_bytes_max: 90_000,
            large_frame_bytes_min: 5_000,
            ..options(dir)
        };
        Store::open(options, &mut |_| {}).expect("opens")
    };
    let mut store = open(dir.path());
    let mut model = Model::from([(1, (Vec::new(), 0))]);
    let mut next = 2;
    let mut fill = 0_u8;
    for op in ops {
        let pick =
            |topic: usize| *model.keys().nth(topic % model.len()).expect("the model has a topic");
        match op {
            Op::Append { topic: at, sizes } => {
                let id = pick(at);
                let record = |size| {
                    fill = fill.wrapping_add(1);
                    Bytes::from(vec![fill; size])
                };
                let records: Vec<Bytes> = sizes.into_iter().map(record).collect();
                let sync = WalSyncMode::OsCacheFlush;
                let appended = start_append(&topic(&store, id), records.clone(), sync);
                let (stored, _) = model.get_mut(&id).expect("the topic is in the model");
                assert_eq!(wait(&appended).expect("appends").first.0, stored.len() as u64);
                stored.extend(records);
            }
            Op::Branch { topic, part } => {
                let source = pick(topic);
                let (messages, purged) = &model[&source];
                let end = purged + (messages.len() as u64 - purged) * part / 8;
                branch(&store, source, next, end);
                model.insert(next, (messages[..end as usize].to_vec(), *purged));
                next += 1;
            }
            Op::Purge { topic: at, part } => {
                let id = pick(at);
                let (messages, purged) = model.get_mut(&id).expect("the topic is in the model");
                *purged += (messages.len() as u64 - *purged) * part / 8;
                purge(&topic(&store, id), *purged);
            }
            Op::Delete { topic } if model.len() > 1 => {
                let id = pick(topic);
                store.delete_topic(danube_core::TopicId(id));
                model.remove(&id);
            }
            Op::Delete { .. } => {}
            Op::Maintain => store.run_maintenance().expect("runs maintenance"),
            Op::Reopen => {
                drop(store);
                store = open(dir.path());
            }
            Op::Crash => {
                store.wait_idle();
                let copy = tempfile::tempdir().expect("directory");
                for entry in fs::read_dir(dir.path()).expect("lists") {
                    let path = entry.expect("entry").path();
                    let name = path.file_name().expect("name");
                    fs::copy(&path, copy.path().join(name)).expect("copies");
                }
                store = open(copy.path());
                dir = copy;
            }
        }
        check(&store, &model);
    }
    drop(store);
    let report = doctor::examine(&(Arc::new(OsDisk) as _), dir.path()).expect("examines");
    let is_live = |id: u32| model.contains_key(&id);
    let losses = report.problems.iter().flat_map(|problem| &problem.lost);
    assert_eq!(losses.filter(|lost| is_live(lost.topic.0)).count(), 0, "{:?}", report.problems);
    check(&open(dir.path()), &model);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 96,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_branch_starts_with_the_source_messages_and_then_diverges(
        ops in prop::collection::vec(op(), 1..40),
        cache in prop_oneof![Just(0), Just(1_usize << 24)],
    ) {
        run(ops, cache);
    }
}

fn fill(log: &TopicLog, messages: std::ops::Range<u64>) {
    for number in messages {
        put(log, &format!("{number} {}", "x".repeat(2_000)));
    }
}

#[test]
fn a_branch_copies_no_message_and_outlives_its_source() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    let source = topic(&store, 1);
    fill(&source, 0..200);
    store.run_maintenance().expect("runs maintenance");
    let bytes = |store: &Store| store.stats().bytes;
    let before = bytes(&store);
    let log = branch(&store, 1, 2, 150);
    assert!(bytes(&store) - before < 200, "branching writes a single small frame");
    assert!(texts(&log) == texts(&source)[..150]);
    assert_eq!(branch(&store, 1, 2, 7).bounds().next.0, 150, "branching again has no effect");
    put(&log, "its own");
    purge(&source, 200);
    store.delete_topic(source.id());
    store.run_maintenance().expect("runs maintenance");
    drop(store);
    let store = open(dir.path());
    store.run_maintenance().expect("runs maintenance");
    let texts = texts(&topic(&store, 2));
    assert_eq!((texts.len(), &*texts[150]), (151, "its own"));
    store.delete_topic(log.id());
    store.run_maintenance().expect("runs maintenance");
    drop(store);
    let store = open(dir.path());
    store.run_maintenance().expect("runs maintenance");
    assert_eq!(store.stats().segments, 0, "no topic references the segments");
}

#[test]
fn a_branch_survives_a_restart_after_its_source_has_returned_without_messages() {
    let dir = tempfile::tempdir().expect("directory");
    let mut store = open(dir.path());
    put(&topic(&store, 1), "shared");
    branch(&store, 1, 2, 1);
    let state = topic(&store, 1).export_state(WalSyncMode::FsyncBatch);
    store.delete_topic(TopicId(1));
    topic(&store, 1).import_frames(&state.into()).expect("imports");
    put(&topic(&store, 1), "later");
    for _ in 0..3 {
        store.run_maintenance().expect("runs maintenance");
        drop(store);
        store = open(dir.path());
        assert_eq!(texts(&topic(&store, 2)), ["shared"]);
        assert_eq!(texts(&topic(&store, 1)), ["later"]);
    }
}

#[test]
fn a_branch_that_returns_as_a_copy_is_read_without_its_lineage() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    put(&topic(&store, 1), "shared");
    let exported = copy(&branch(&store, 1, 2, 1), Offset(0), 1000);
    store.delete_topic(TopicId(2));
    topic(&store, 2).import_frames(&exported.frames.into()).expect("imports");
    assert_eq!(texts(&topic(&store, 2)), ["shared"]);
}

#[test]
fn a_later_copy_of_the_source_hides_no_message_of_a_branch() {
    let dir = tempfile::tempdir().expect("directory");
    let options = StoreOptions { cache_bytes_max: 0, ..options(dir.path()) };
    let store = Store::open(options, &mut |_| {}).expect("opens");
    put(&topic(&store, 1), "shared");
    let log = branch(&store, 1, 2, 1);
    put(&log, "first");
    let exported = copy(&topic(&store, 1), Offset(0), 1000);
    store.delete_topic(TopicId(1));
    topic(&store, 1).import_frames(&exported.frames.into()).expect("imports");
    put(&log, &"x".repeat(100));
    // This read stops at the last message, just after the frame of the source's new copy.
    let limit = ReadLimit { records_max: 3, bytes_max: 50 };
    assert_eq!(read(&log, 0, limit).expect("reads").next, Offset(2));
    assert_eq!(read(&log, 1, ALL).expect("reads").records.len(), 2);
}

#[test]
fn a_branch_past_the_end_of_its_source_ends_where_the_source_does() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    fill(&topic(&store, 1), 0..9);
    // Topic 3 is empty and topic 1 is too short, as after a failover that lost recent writes.
    let ends = [(branch(&store, 1, 2, 20), 9), (branch(&store, 3, 4, 20), 0)];
    for (log, end) in &ends {
        assert!(log.is_recorded());
        assert_eq!(put(log, "its own"), Offset(*end));
    }
    drop(store);
    let store = open(dir.path());
    for (log, end) in ends {
        let log = topic(&store, log.id().0);
        assert_eq!((log.damage(), log.bounds().next), (None, Offset(end + 1)));
        assert_eq!(texts(&log).last().map(String::as_str), Some("its own"));
    }
}

#[test]
fn a_branch_survives_a_rebuild_from_uploads_and_the_loss_of_both_checkpoints() {
    let source_dir = tempfile::tempdir().expect("a directory");
    let target_dir = tempfile::tempdir().expect("a directory");
    let store = open(source_dir.path());
    fill(&topic(&store, 1), 0..100);
    store.run_maintenance().expect("runs maintenance");
    let snapshot = store.snapshotter().take().expect("takes a snapshot");
    let mut reader = store.wal_reader();
    branch(&store, 1, 2, 90);
    fill(&topic(&store, 2), 90..200);
    let mut rebuilder = LogRebuilder::begin(target_dir.path(), &snapshot.checkpoint)
        .expect("the checkpoint is valid");
    for file in &snapshot.files {
        fs::copy(&file.path, rebuilder.path(file.number)).expect("copies");
    }
    while let Some(WalChunk { bytes, end, .. }) =
        reader.next_chunk(0, 7, usize::MAX).expect("reads a chunk")
    {
        rebuilder.append_chunk(&bytes).expect("the chunk is contiguous");
        reader.mark_uploaded(end);
    }
    rebuilder.finish().expect("finishes");
    let expected = texts(&topic(&store, 2));
    assert_eq!(expected.len(), 200);
    assert!(texts(&topic(&open(target_dir.path()), 2)) == expected);

    drop(reader);
    store.run_maintenance().expect("runs maintenance");
    assert!(
        files(source_dir.path(), "compacted-").len() + files(source_dir.path(), "journal-").len()
            > 1
    );
    drop(store);
    for copy in ["checkpoint.1", "checkpoint.2"] {
        fs::write(source_dir.path().join(copy), "damaged").expect("writes");
    }
    let repaired = doctor::repair(&(Arc::new(OsDisk) as _), source_dir.path()).expect("repairs");
    assert!(repaired.after.is_healthy(), "{:?}", repaired.after.problems);
    assert!(texts(&topic(&open(source_dir.path()), 2)) == expected, "{:?}", repaired.done);
}
