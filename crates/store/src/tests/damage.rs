//! Tests recovery from corruption: a torn tail is truncated, damage elsewhere stops only the
//! affected topics, and no input causes a panic.

use super::*;
use crate::OpenError;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// Length of the marker frame that a clean shutdown appends.
const CLOSE_MARKER_LEN: usize = crate::format::frame::FRAME_HEADER_LEN;

/// A journal file as a killed process leaves it, with records 1 to 10 distributed round-robin over
/// the topics. `bytes` excludes preallocated space, `frame_starts` has the position of each
/// record's frame, and `expected` has the records of each topic.
struct Sample {
    name: String,
    bytes: Vec<u8>,
    frame_starts: Vec<usize>,
    expected: BTreeMap<u32, Vec<String>>,
}

fn sample(topics: u32) -> Sample {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    let mut frame_starts = Vec::new();
    let mut expected: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    for at in 1..=10_u32 {
        let id = 1 + at % topics;
        let text = format!("record {at}");
        frame_starts.push(64 + store.stats().bytes as usize);
        put(&topic(&store, id), &text);
        expected.entry(id).or_default().push(text);
    }
    store.close().expect("closes");
    let file = journal_files(dir.path()).remove(0);
    let name = file.file_name().expect("name").to_string_lossy().into_owned();
    let mut bytes = fs::read(file).expect("reads");
    bytes.truncate(bytes.len() - CLOSE_MARKER_LEN);
    assert_eq!(frame_starts.len(), 10);
    Sample { name, bytes, frame_starts, expected }
}

impl Sample {
    fn open(&self, bytes: &[u8]) -> (tempfile::TempDir, Result<Store, OpenError>) {
        let dir = tempfile::tempdir().expect("directory");
        fs::write(dir.path().join(&self.name), bytes).expect("writes");
        let store = Store::open(options(dir.path()), &mut |_| {});
        (dir, store)
    }

    /// Returns the zero-based index of the record that contains byte `at`, or `None` if that byte
    /// is in the file header.
    fn record_at(&self, at: usize) -> Option<usize> {
        self.frame_starts.iter().rposition(|begin| *begin <= at)
    }
}

#[test]
fn a_torn_tail_is_truncated_and_appends_continue() {
    let sample = sample(1);
    let last = sample.frame_starts[9];
    let len = sample.bytes.len();
    let flipped = {
        let mut bytes = sample.bytes.clone();
        bytes[len - 1] ^= 1;
        bytes
    };
    let zeros = [sample.bytes.clone(), vec![0; 4096]].concat();
    let garbage = [sample.bytes.clone(), b"DNF1 garbage that is no frame".repeat(9)].concat();
    let cases: [(&str, &[u8], usize); 6] = [
        ("a: within the length", &sample.bytes[..last + 13], 9),
        ("b: within the header", &sample.bytes[..last + 30], 9),
        ("c: within the payload", &sample.bytes[..len - 3], 9),
        ("d: complete with a bad checksum", &flipped, 9),
        ("e: trailing zeros", &zeros, 10),
        ("trailing garbage", &garbage, 10),
    ];
    for (what, bytes, count) in cases {
        let (dir, store) = sample.open(bytes);
        let store = store.expect(what);
        let log = topic(&store, 1);
        assert_eq!(texts(&log).len(), count, "{what}");
        assert_eq!(put(&log, "new"), Offset(count as u64), "{what}");
        drop(store);
        assert_eq!(texts(&topic(&open(dir.path()), 1)).len(), count + 1, "{what}");
    }
}

#[test]
fn any_flipped_byte_stops_at_most_its_own_topic() {
    let sample = sample(3);
    for at in 0..sample.bytes.len() {
        let mut bytes = sample.bytes.clone();
        bytes[at] ^= 0x40;
        let (_dir, store) = sample.open(&bytes);
        let store = store.expect("opens");
        let hit = sample.record_at(at);
        for (id, expected) in &sample.expected {
            let log = topic(&store, *id);
            let is_affected = hit.is_some_and(|record| 1 + (record as u32 + 1) % 3 == *id);
            if !is_affected {
                assert_eq!(texts(&log), *expected, "byte {at}, topic {id}");
            } else if hit == Some(9) {
                assert_eq!(texts(&log), expected[..expected.len() - 1], "byte {at}: truncated");
            } else {
                let location = format!("byte {} of ", sample.frame_starts[hit.expect("a record")]);
                let message = read(&log, 0, ALL).expect_err("is stopped").to_string();
                assert!(
                    message.contains(&sample.name) && message.contains(&location),
                    "{at}: {message}"
                );
                let refused = append(&log, "x", WalSyncMode::Async).expect_err("is stopped");
                assert_eq!(refused.to_string(), message);
            }
        }
    }
}

#[test]
fn truncation_of_an_older_file_is_damage_not_a_torn_tail() {
    let sample = sample(1);
    let dir = tempfile::tempdir().expect("directory");
    fs::write(dir.path().join(&sample.name), &sample.bytes).expect("writes");
    let store = open(dir.path());
    put(&topic(&store, 2), "in the second file");
    drop(store);
    for len in [0, 40, 64, sample.frame_starts[5], sample.bytes.len() - 1] {
        fs::write(dir.path().join(&sample.name), &sample.bytes[..len]).expect("writes");
        let store = open(dir.path());
        assert!(topic(&store, 1).damage().is_some(), "truncated to {len}");
        assert_eq!(texts(&topic(&store, 2)), ["in the second file"], "truncated to {len}");
    }
}

/// Creates a directory with the sample's journal file followed by an empty one, as a crash just
/// after a rotation leaves it.
fn with_a_next_file(sample: &Sample, bytes: &[u8], last_topic: u32) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("directory");
    fs::write(dir.path().join(&sample.name), bytes).expect("writes");
    let next = crate::format::header::FileHeader {
        version: crate::format::header::FORMAT_VERSION,
        sequence: 1,
        incarnation: 1,
        start_lsn: 10,
        checkpoint: 0,
        previous: last_topic,
        previous_extras: false,
        boot: [0; 16],
    };
    fs::write(dir.path().join("journal-00000000000000000001.log"), next.encode()).expect("writes");
    dir
}

#[test]
fn the_next_file_header_identifies_the_topic_of_a_damaged_last_frame() {
    let sample = sample(3);
    for at in [0, 9, 30, 63] {
        let mut bytes = sample.bytes.clone();
        bytes[sample.frame_starts[9] + at] ^= 0x10;
        let last_topic = 1 + 10 % 3;
        let dir = with_a_next_file(&sample, &bytes, last_topic);
        let store = open(dir.path());
        let location = topic(&store, last_topic).damage().expect("is stopped").position;
        assert_eq!(location, sample.frame_starts[9] as u64, "byte {at}");
        assert_eq!(store.stats().topics_damaged, 1, "byte {at}");
        assert_eq!(store.lost_progress(), None, "the topic of the damaged frame is known");
    }
}

#[test]
fn lost_frames_stop_every_topic_that_they_may_belong_to_and_report_lost_progress() {
    let sample = sample(10);
    let mut bytes = sample.bytes.clone();
    bytes[sample.frame_starts[3]..sample.frame_starts[6]].fill(0);
    let (_dir, store) = sample.open(&bytes);
    let store = store.expect("opens");
    let location = store.lost_progress().expect("three frames are gone");
    assert!(location.contains(&format!("byte {} of ", sample.frame_starts[3])), "{location}");
    store.register_topics((1..=11).map(TopicId));
    // Record n belongs to topic 1 + n % 10. Records 4 to 6 are zeroed.
    let stopped: Vec<u32> = (1..=11).filter(|id| topic(&store, *id).damage().is_some()).collect();
    let before = [2, 3, 4];
    let lost = [5, 6, 7];
    assert_eq!(
        stopped,
        [&before[..], &lost[..], &[11][..]].concat(),
        "topic 11 may have had a lost frame"
    );
    assert_eq!(texts(&topic(&store, 8)), sample.expected[&8]);
}

#[test]
fn a_topic_that_first_appears_in_a_progress_frame_after_a_hole_is_stopped() {
    let dir = tempfile::tempdir().expect("directory");
    let store = open(dir.path());
    put(&topic(&store, 1), "before");
    let begin = 64 + store.stats().bytes as usize;
    put(&topic(&store, 2), "lost");
    put(&topic(&store, 1), "lost too");
    let end = 64 + store.stats().bytes as usize;
    record(&topic(&store, 2), 1, ProgressStep::Finished { first: Offset(0), end: Offset(0) })
        .expect("records");
    store.close().expect("closes");
    let file = journal_files(dir.path()).remove(0);
    let mut bytes = fs::read(&file).expect("reads");
    bytes[begin..end].fill(0);
    fs::write(&file, bytes).expect("writes");
    let store = open(dir.path());
    assert!(topic(&store, 2).damage().is_some(), "its only message is gone");
}

#[test]
fn damage_found_by_a_read_stops_the_topic() {
    let sample = sample(2);
    let (dir, store) = sample.open(&sample.bytes);
    let store = store.expect("opens");
    let mut bytes = sample.bytes.clone();
    bytes[sample.frame_starts[4] + 60] ^= 1;
    fs::write(dir.path().join(&sample.name), &bytes).expect("writes");
    let log = topic(&store, 2);
    let good = read(&log, 0, ALL).expect("records before the damage are readable");
    assert_eq!(good.records.len(), 2);
    let error = read(&log, good.next.0, ALL).expect_err("is damaged");
    assert!(matches!(error, ReadError::Damaged(_)), "{error}");
    assert_eq!(store.stats().topics_damaged, 1);
    assert_eq!(texts(&topic(&store, 1)), sample.expected[&1]);
}

#[test]
fn a_newer_format_and_a_misnamed_file_are_rejected() {
    let sample = sample(1);
    let header = crate::format::header::FileHeader {
        version: 9,
        sequence: 0,
        incarnation: 1,
        start_lsn: 0,
        checkpoint: 0,
        previous: 0,
        previous_extras: false,
        boot: [0; 16],
    };
    let newer = [&header.encode()[..], &sample.bytes[64..]].concat();
    let (_dir, store) = sample.open(&newer);
    let message = store.map(|_| ()).expect_err("is newer").to_string();
    assert!(message.contains(&sample.name) && message.contains("format 9"), "{message}");

    let dir = tempfile::tempdir().expect("directory");
    fs::write(dir.path().join("journal-00000000000000000005.log"), &sample.bytes).expect("writes");
    let error = Store::open(options(dir.path()), &mut |_| {}).map(|_| ()).expect_err("misnamed");
    assert!(matches!(error, OpenError::Misnamed { sequence: 0, .. }), "{error}");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 96,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn arbitrary_corruption_causes_no_panic_and_no_gap_in_a_running_topic(
        corruptions in prop::collection::vec(
            (0.0..1.0_f64, 0_usize..200, any::<u8>(), any::<bool>()),
            1..5,
        ),
        keep in 0.0..1.3_f64,
        tail in prop::collection::vec(any::<u8>(), 0..100),
    ) {
        let sample = sample(3);
        let mut bytes = sample.bytes.clone();
        for (at, len, seed, zero) in corruptions {
            let at = (at * bytes.len() as f64) as usize;
            for (step, byte) in bytes.iter_mut().skip(at).take(len).enumerate() {
                let scrambled = byte.wrapping_mul(31).wrapping_add(seed) ^ step as u8;
                *byte = if zero { 0 } else { scrambled };
            }
        }
        bytes.truncate((keep * bytes.len() as f64) as usize);
        bytes.extend(tail);
        let (_dir, store) = sample.open(&bytes);
        if let Ok(store) = store {
            for (id, expected) in &sample.expected {
                let log = topic(&store, *id);
                if log.damage().is_none() {
                    let found = texts(&log);
                    prop_assert_eq!(&found[..], &expected[..found.len()]);
                    put(&log, "goes on");
                }
            }
        }
    }
}
