//! Large progress in files of its own: its cost, its transfer, and damage to it.

use super::failing_disk::FailingDisk;
use super::{options, put, record, topic, wait};
use crate::disk::{Disk, OsDisk};
use crate::format::block::{ProgressBlock, base_blocks, decode_all};
use crate::format::chain::ProgressChain;
use crate::topic::export::encode_state;
use crate::{Store, StoreOptions, TopicLog, doctor, file_number, is_progress_file, take_frames};
use bytes::Bytes;
use danube_core::delivery::records::{SavedTaskState, TaskStep};
use danube_core::delivery::{Progress, ProgressRecord, ProgressStep};
use danube_core::{Incarnation, Offset, SubscriptionId, TopicId, WalSyncMode};
use expect_test::expect_file;
use proptest::prelude::*;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use tempfile::{TempDir, tempdir};

const WORKERS: SubscriptionId = SubscriptionId(1);
const TASKS: u64 = 3_000;
const SYNC: WalSyncMode = WalSyncMode::FsyncBatch;
/// A byte of the first copy of a file's first part.
const IN_FIRST_COPY: usize = 100;

fn open(dir: &Path) -> Store {
    let store = super::open(dir);
    store.allow_progress_files();
    store
}

fn saved(task: u64, status: &str) -> ProgressStep {
    let state = SavedTaskState { status: status.into(), ..SavedTaskState::default() };
    TaskStep::Saved(Offset(task), state).into()
}

fn finished(tasks: Range<u64>) -> ProgressStep {
    ProgressStep::Finished { first: Offset(tasks.start), end: Offset(tasks.end) }
}

fn save(log: &TopicLog, tasks: Range<u64>, status: &str) {
    let records =
        tasks.map(|task| ProgressRecord { subscription: WORKERS, step: saved(task, status) });
    let (tx, rx) = mpsc::sync_channel(1);
    log.record(records.collect(), WalSyncMode::OsCacheFlush, move |done| tx.send(done).unwrap());
    wait(&rx).unwrap();
}

fn progress(store: &Store) -> Progress {
    topic(store, 7).subscription(WORKERS, Offset(0))
}

/// Seals the journal, so that only the checkpoint has its progress. Returns that one's size.
fn checkpoint(store: &Store) -> usize {
    store.sync().unwrap();
    store.rotate();
    store.wait_idle();
    put(&topic(store, 9), "another's");
    store.run_maintenance().unwrap();
    store.snapshotter().take().unwrap().checkpoint.len()
}

fn files(dir: &TempDir) -> Vec<PathBuf> {
    let mut paths = OsDisk.list(dir.path()).unwrap();
    paths.retain(|path| file_number(path).is_some_and(is_progress_file));
    paths.sort();
    paths
}

fn file_bytes(dir: &TempDir) -> u64 {
    files(dir).iter().map(|path| path.metadata().unwrap().len()).sum()
}

/// Returns a log whose topic 7 has its waiting tasks in one progress file.
fn filled() -> (TempDir, Store) {
    let dir = tempdir().unwrap();
    let store = open(dir.path());
    put(&topic(&store, 7), "a task");
    save(&topic(&store, 7), 0..TASKS, "waiting");
    checkpoint(&store);
    assert_eq!(files(&dir).len(), 1);
    (dir, store)
}

fn assert_survives_restart(dir: &TempDir, store: Store) -> Store {
    let expected = progress(&store);
    drop(store);
    let store = open(dir.path());
    assert!(progress(&store) == expected);
    assert_eq!(topic(&store, 7).damage(), None);
    store
}

fn flip(path: &Path, position: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[position] ^= 1;
    fs::write(path, bytes).unwrap();
}

fn repair(dir: &TempDir) -> doctor::DoctorReport {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let outcome = doctor::repair(&disk, dir.path()).unwrap();
    assert!(!outcome.before.is_healthy() && outcome.after.is_healthy(), "{outcome:?}");
    outcome.before
}

#[test]
fn neither_a_checkpoint_nor_a_seal_writes_waiting_tasks_again() {
    let (dir, store) = filled();
    let before = files(&dir);
    let store = assert_survives_restart(&dir, store);
    put(&topic(&store, 7), "a new task");
    save(&topic(&store, 7), 5..6, "running");
    assert!(checkpoint(&store) < 2_000);
    assert_eq!(files(&dir), before);

    let snapshot = store.snapshotter().take().unwrap();
    assert!(snapshot.files.iter().any(|file| file.path == before[0]), "it is uploaded");
    let sealed = snapshot.files.iter().rfind(|file| file.number < 1 << 32).unwrap();
    assert!(sealed.len < options(dir.path()).file_bytes_max + 2_000);
    assert_survives_restart(&dir, store);
}

#[test]
fn without_permission_only_existing_chains_continue() {
    let (dir, store) = filled();
    drop(store);
    let store = super::open(dir.path());
    let before = files(&dir);
    assert!(checkpoint(&store) < 2_000);

    save(&topic(&store, 8), 0..TASKS, "waiting");
    assert!(checkpoint(&store) > 100_000);
    assert_eq!(files(&dir), before);
    let mut exported = Bytes::from(topic(&store, 8).export_state(SYNC));
    take_frames(&mut exported, 0);
    assert!(exported.is_empty(), "earlier releases import one frame");
}

#[test]
fn changes_are_merged_into_few_files_and_leave_the_base_alone() {
    let (dir, store) = filled();
    let base = files(&dir).remove(0);
    for first in (TASKS..).step_by(150).take(24) {
        save(&topic(&store, 7), first..first + 150, "waiting");
        checkpoint(&store);
        assert!(files(&dir).len() <= 16 && base.exists());
    }
    assert_survives_restart(&dir, store);
}

#[test]
fn overwritten_and_finished_state_frees_its_files() {
    let (dir, store) = filled();
    let first_size = file_bytes(&dir);
    for round in 0..8 {
        save(&topic(&store, 7), 0..TASKS, &format!("round {round}"));
        checkpoint(&store);
        assert!(file_bytes(&dir) < 4 * first_size);
    }
    let store = assert_survives_restart(&dir, store);
    record(&topic(&store, 7), WORKERS.0, finished(1..TASKS)).unwrap();
    checkpoint(&store);
    let small = files(&dir);
    assert!(small.len() == 1 && file_bytes(&dir) < 6_000);
    checkpoint(&store);
    assert_eq!(files(&dir), small);
    assert_survives_restart(&dir, store);
}

#[test]
fn a_seek_or_a_deletion_ends_the_chain() {
    let ends: [fn(&Store); 3] = [
        |store| record(&topic(store, 7), 1, ProgressStep::Moved { cursor: Offset(1) }).unwrap(),
        |store| topic(store, 7).set_subscriptions([]),
        |store| store.delete_topic(TopicId(7)),
    ];
    for end in ends {
        let (dir, store) = filled();
        end(&store);
        checkpoint(&store);
        assert!(files(&dir).is_empty());
        assert_survives_restart(&dir, store);
    }
}

#[test]
fn records_that_arrive_while_a_file_is_written_are_kept() {
    let (dir, store) = filled();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for first in (0..TASKS).step_by(20) {
                save(&topic(&store, 7), first..first + 120, &first.to_string());
            }
        });
        while !writer.is_finished() {
            store.snapshotter().take().unwrap();
        }
    });
    checkpoint(&store);
    assert_survives_restart(&dir, store);
}

#[test]
fn the_checkpoint_holds_what_no_file_could_take() {
    let (dir, store) = filled();
    let before = files(&dir);
    let blocked = (1..20).map(|count| dir.path().join(format!("progress-{count:020}.log.new")));
    blocked.clone().for_each(|path| fs::create_dir(path).unwrap());
    save(&topic(&store, 7), 0..TASKS / 2, "running");
    assert!(checkpoint(&store) > 2_000);
    assert_eq!(files(&dir), before);

    blocked.for_each(|path| fs::remove_dir(path).unwrap());
    let store = assert_survives_restart(&dir, store);
    assert!(checkpoint(&store) < 2_000);
}

#[test]
fn a_crash_before_the_first_checkpoint_leaves_a_file_that_is_ignored() {
    let dir = tempdir().unwrap();
    let store = open(dir.path());
    save(&topic(&store, 7), 0..TASKS, "waiting");
    store.snapshotter().take().unwrap();
    for copy in ["checkpoint.1", "checkpoint.2"] {
        fs::remove_file(dir.path().join(copy)).unwrap();
    }
    let orphan = files(&dir).remove(0);
    checkpoint(&assert_survives_restart(&dir, store));
    assert!(!orphan.exists());
}

#[test]
fn an_import_survives_restarts_before_and_after_a_checkpoint() {
    let (_source_dir, source) = filled();
    let from = topic(&source, 7);
    record(&from, WORKERS.0, finished(5..9)).unwrap();
    for shares_memory in [false, true] {
        let dir = tempdir().unwrap();
        let target = open(dir.path());
        if shares_memory {
            topic(&target, 7).import_state_of(&from, SYNC).unwrap();
        } else {
            let mut frames = Bytes::from(from.export_state(SYNC));
            while !frames.is_empty() {
                topic(&target, 7).import_frames(&take_frames(&mut frames, 0)).unwrap();
                checkpoint(&target);
            }
        }
        let target = assert_survives_restart(&dir, target);
        checkpoint(&target);
        let to = topic(&assert_survives_restart(&dir, target), 7);
        assert!(to.subscription(WORKERS, Offset(2)) == from.subscription(WORKERS, Offset(2)));
    }
}

#[test]
fn an_import_with_an_unknown_record_fails() {
    let (_dir, store) = filled();
    let mut state = topic(&store, 7).exported_state(SYNC);
    let blocks = vec![ProgressBlock::pack(WORKERS, &[0xff])];
    state.progress[0].1.chain = Some(Box::new(ProgressChain { blocks, ..Default::default() }));
    assert!(topic(&store, 8).import_frames(&encode_state(TopicId(8), state).into()).is_err());
    assert_eq!(store.stats().topics_damaged, 1);
    store.delete_topic(TopicId(8));
    assert_eq!(store.stats().topics_damaged, 0);
}

#[test]
fn damage_to_one_copy_loses_nothing_and_is_replaced() {
    let (dir, store) = filled();
    let damaged = files(&dir).remove(0);
    flip(&damaged, IN_FIRST_COPY);
    let store = assert_survives_restart(&dir, store);
    checkpoint(&store);
    assert!(!damaged.exists());

    let expected = progress(&store);
    drop(store);
    flip(&files(&dir)[0], file_bytes(&dir) as usize - 1_000);
    assert!(repair(&dir).problems[0].impact.contains("lost nothing"));
    assert!(progress(&open(dir.path())) == expected);
}

#[test]
fn a_destroyed_file_is_not_uploaded_and_an_export_does_without_it() {
    let (dir, store) = filled();
    fs::write(&files(&dir)[0], [0; 1_000]).unwrap();
    let snapshot = store.snapshotter().take().unwrap();
    assert!(snapshot.find_damage(snapshot.files.iter(), |_| true).unwrap().is_some());

    let target_dir = tempdir().unwrap();
    let target = open(target_dir.path());
    topic(&target, 7).import_frames(&topic(&store, 7).export_state(SYNC).into()).unwrap();
    assert!(progress(&target) == progress(&store));
}

#[test]
fn a_lost_file_stops_only_its_topic_and_a_repair_keeps_the_rest() {
    let (dir, store) = filled();
    record(&topic(&store, 7), WORKERS.0, finished(0..1)).unwrap();
    let expected = progress(&store);
    save(&topic(&store, 7), 1..200, "lost");
    checkpoint(&store);
    drop(store);
    let lost = files(&dir).remove(1);
    fs::remove_file(&lost).unwrap();

    let store = open(dir.path());
    assert_eq!(topic(&store, 7).damage().unwrap().file, lost);
    put(&topic(&store, 9), "unaffected");
    store.run_maintenance().unwrap();
    drop(store);

    let problems = repair(&dir).problems;
    assert!(problems.len() == 1 && problems[0].impact.contains("may lose"), "{problems:?}");
    assert!(progress(&open(dir.path())) == expected);
}

#[test]
fn a_repair_without_checkpoints_finds_the_chain() {
    let (dir, store) = filled();
    save(&topic(&store, 7), 1..200, "running");
    checkpoint(&store);
    let expected = progress(&store);
    drop(store);
    for copy in ["checkpoint.1", "checkpoint.2"] {
        flip(&dir.path().join(copy), 20);
    }
    repair(&dir);
    let store = open(dir.path());
    assert!(progress(&store) == expected);
    let listed = store.snapshotter().take().unwrap();
    assert!(files(&dir).iter().all(|path| listed.files.iter().any(|file| file.path == *path)));
}

#[test]
fn a_repair_without_checkpoints_finds_progress_that_has_become_small() {
    // The long status makes the chain start over before the checkpoint.
    for status in ["running".to_owned(), "x".repeat(1_000)] {
        let (dir, store) = filled();
        put(&topic(&store, 7), "its segment lists the chain");
        checkpoint(&store);
        record(&topic(&store, 7), WORKERS.0, finished(5..TASKS)).unwrap();
        for _ in 0..20 {
            save(&topic(&store, 7), 0..4, &status);
        }
        checkpoint(&store);
        let expected = progress(&store);
        drop(store);
        for copy in ["checkpoint.1", "checkpoint.2"] {
            flip(&dir.path().join(copy), 20);
        }
        repair(&dir);
        assert!(progress(&open(dir.path())) == expected);
    }
}

#[test]
fn a_read_error_uses_the_other_copy_and_never_becomes_a_loss() {
    let (dir, store) = filled();
    let expected = progress(&store);
    drop(store);
    let failing = FailingDisk::default();
    failing.set(|condition| condition.fail_read = files(&dir).pop());
    let disk: Arc<dyn Disk> = Arc::new(failing.clone());
    assert!(doctor::repair(&disk, dir.path()).is_err(), "neither copy is readable");

    for byte in [IN_FIRST_COPY as u64, file_bytes(&dir) - 1_000] {
        failing.set(|condition| condition.bad_byte = Some(byte));
        let problems = doctor::examine(&disk, dir.path()).unwrap().problems;
        assert!(problems.len() == 1 && problems[0].impact.contains("lost nothing"), "{problems:?}");
    }
    assert!(doctor::repair(&disk, dir.path()).unwrap().after.is_healthy());
    let store = open(dir.path());
    assert!(progress(&store) == expected);
    assert_eq!(topic(&store, 7).damage(), None);
}

#[test]
fn the_file_its_checkpoint_and_its_export_match_the_golden_file() {
    let dir = tempdir().unwrap();
    let options = StoreOptions {
        incarnation: Incarnation(3),
        progress_inline_bytes_max: 400,
        ..options(dir.path())
    };
    let store = Store::open(options, &mut |_| {}).unwrap();
    store.allow_progress_files();
    save(&topic(&store, 7), 1..3, &"waiting ".repeat(40));
    store.snapshotter().take().unwrap();
    record(&topic(&store, 7), WORKERS.0, finished(0..1)).unwrap();

    let mut lines = Vec::new();
    for (name, bytes) in [
        ("checkpoint", store.snapshotter().take().unwrap().checkpoint.clone()),
        ("progress file", fs::read(&files(&dir)[0]).unwrap()),
        ("export", topic(&store, 7).export_state(SYNC)),
    ] {
        lines.push(format!("{name}, {} bytes, without rows of zeros\n", bytes.len()));
        for (row, bytes) in bytes.chunks(16).enumerate().filter(|(_, row)| **row != [0; 16]) {
            let hex: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            lines.push(format!("{row:03x}0: {}\n", hex.join(" ")));
        }
    }
    expect_file!["testdata/progress.hex"].assert_eq(&lines.concat());
}

fn any_step() -> impl Strategy<Value = ProgressStep> {
    prop_oneof![
        (0..40_u64, 0..4_u64).prop_map(|(first, count)| finished(first..first + count)),
        (0..40_u64, 0..30_000_usize).prop_map(|(task, len)| saved(task, &"x".repeat(len))),
        (0..40_u64, 0..3_u32)
            .prop_map(|(task, attempt)| ProgressStep::Delivered { offset: Offset(task), attempt }),
    ]
}

proptest! {
    #[test]
    fn blocks_round_trip_and_reject_truncation(steps in prop::collection::vec(any_step(), 0..30)) {
        let mut progress = Progress::default();
        steps.iter().for_each(|step| progress.apply(step));
        let bytes: Vec<u8> = base_blocks(WORKERS, &progress).flat_map(|it| it.encoded).collect();
        let mut decoded = Progress::default();
        for block in decode_all(&bytes).unwrap() {
            block.apply_to(&mut decoded).unwrap();
        }
        prop_assert!(decoded == progress);
        prop_assert_eq!(decode_all(&bytes[..bytes.len() - 1]), None);
    }
}
