//! The memory that the result of a read keeps.

use super::*;

const RECORD_LEN: usize = 500;
const RECORDS: usize = 64;

/// Returns whether the records were copied. In a frame, their lengths lie between them.
fn is_copied(batch: &ReadBatch) -> bool {
    let is_adjacent = |pair: &[(Offset, Bytes)]| pair[0].1.as_ptr_range().end == pair[1].1.as_ptr();
    batch.records.windows(2).all(is_adjacent)
}

#[test]
fn a_small_part_of_a_frame_is_copied_and_a_whole_frame_is_shared() {
    let dir = tempfile::tempdir().expect("a directory");
    let records: Vec<Bytes> = (0..RECORDS).map(|at| vec![at as u8; RECORD_LEN].into()).collect();
    let first = |log: &TopicLog, records_max: usize| {
        let batch = read(log, 0, ReadLimit { records_max, ..ALL }).expect("reads");
        let compacted = batch.clone().compacted();
        assert!(compacted.records.iter().map(|(_, record)| record).eq(&records[..records_max]));
        [is_copied(&batch), is_copied(&compacted)]
    };
    let store = open(dir.path());
    let cached = topic(&store, 1);
    wait(&start_append(&cached, records.clone(), WalSyncMode::OsCacheFlush)).expect("appends");
    assert_eq!(first(&cached, 2), [false, true]);
    assert_eq!(first(&cached, RECORDS), [false, false]);
    drop((cached, store));

    let store = open(dir.path());
    let on_disk = topic(&store, 1);
    assert_eq!(first(&on_disk, 2), [true, true]);
    assert_eq!(first(&on_disk, RECORDS / 2), [false, true]);
    assert_eq!(first(&on_disk, RECORDS), [false, false]);
}

#[test]
fn records_do_not_keep_the_frames_of_other_topics() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = open(dir.path());
    for text in ["a", "b", "c"] {
        put(&topic(&store, 1), text);
        put(&topic(&store, 2), &"x".repeat(RECORD_LEN));
    }
    drop(store);
    let store = open(dir.path());
    let sparse = topic(&store, 1);
    assert!(is_copied(&read(&sparse, 0, ALL).expect("reads")));
    assert_eq!(texts(&sparse), ["a", "b", "c"]);
}
