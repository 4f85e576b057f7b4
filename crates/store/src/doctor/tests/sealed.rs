//! Tests that repairing a damaged segment loses exactly the messages that inspection reports as
//! lost.

use super::*;
use crate::ReadLimit;
use crate::format::frame::FrameKind;
use crate::format::header::{FILE_HEADER_LEN, file_number};
use crate::segment::scan::FrameScanner;
use proptest::prelude::*;
use std::ops::Range;
use std::sync::OnceLock;

const MESSAGES: u64 = 60;

fn text(id: u32, at: u64) -> String {
    format!("{id}: {at}: {}", "x".repeat(20_000 + (at as usize * 3700) % 9000))
}

/// A closed log with topics 1 and 2, and the path of the first file that has messages of topic 1.
struct SegmentFixture {
    dir: tempfile::TempDir,
    path: PathBuf,
    /// The byte range and offset range of each frame of topic 1 in that file.
    frames: Vec<(Range<usize>, Range<u64>)>,
}

fn sample(stored_in: StoredIn) -> &'static SegmentFixture {
    static SAMPLES: [OnceLock<SegmentFixture>; 2] = [OnceLock::new(), OnceLock::new()];
    SAMPLES[usize::from(stored_in == StoredIn::Sealed)]
        .get_or_init(|| SegmentFixture::make(stored_in))
}

impl SegmentFixture {
    fn make(stored_in: StoredIn) -> SegmentFixture {
        let dir = tempfile::tempdir().expect("directory");
        let options = StoreOptions {
            background: false,
            journal_files_keep: 0,
            spare_files_max: 0,
            file_bytes_max: 1 << 20,
            large_frame_bytes_min: if stored_in == StoredIn::Sealed { 0 } else { 32 << 10 },
            ..StoreOptions::new(dir.path(), Incarnation(1))
        };
        let store = Store::open(options, &mut |_| {}).expect("opens");
        for at in 0..MESSAGES {
            for id in [1, 2] {
                let appended = put(&store.topic(TopicId(id), Epoch(1)), &text(id, at));
                assert_eq!(appended, Ok(at));
            }
        }
        store.run_maintenance().expect("runs maintenance");
        store.run_maintenance().expect("runs maintenance");
        assert_eq!(store.stats().files_compacted > 0, stored_in == StoredIn::Compacted);
        drop(store);
        SegmentFixture::of(dir)
    }

    fn of(dir: tempfile::TempDir) -> SegmentFixture {
        let listed =
            fs::read_dir(dir.path()).expect("lists").map(|entry| entry.expect("entry").path());
        // Compacted files have the older messages, and names that come first.
        let path = listed.filter(|path| file_number(path).is_some()).min().expect("has files");
        let file = OsDisk.open(&path).expect("opens");
        let mut scan =
            FrameScanner::new(file, file_number(&path).expect("is a log file")).expect("reads");
        let mut frames = Vec::new();
        let mut position = FILE_HEADER_LEN as u64;
        while let Some(header) = scan.header(position).expect("reads") {
            let begin = position as usize;
            let first = header.first;
            position += header.frame_len();
            if header.kind == FrameKind::Messages && header.topic == 1 {
                frames.push((begin..position as usize, first..first + u64::from(header.count)));
            }
        }
        assert!(frames.len() > 5, "{frames:?}");
        SegmentFixture { dir, path, frames }
    }

    fn copy(&self) -> SegmentFixture {
        let dir = tempfile::tempdir().expect("directory");
        copy_dir(self.dir.path(), dir.path());
        let path = dir.path().join(self.path.file_name().expect("name"));
        SegmentFixture { dir, path, frames: self.frames.clone() }
    }

    /// Returns the offsets in frame `at`.
    fn offsets(&self, at: usize) -> Range<u64> {
        self.frames[at].1.clone()
    }

    /// Flips the byte at position `within` of frame `at`.
    fn flip(&self, at: usize, within: usize) {
        change(&self.path, |bytes| bytes[self.frames[at].0.start + within] ^= 0x20);
    }

    /// Asserts that inspection reports exactly `lost`, and that a repair loses exactly those
    /// offsets.
    fn check(&self, what: &str, lost: &[Range<u64>]) {
        let dir = self.dir.path();
        let before = examine(&disk(), dir).expect("examines");
        assert!(!before.is_healthy(), "{what}");
        let reported: Vec<LostRange> =
            before.problems.iter().flat_map(|problem| problem.lost.clone()).collect();
        let topic = TopicId(1);
        let expected =
            lost.iter().map(|range| LostRange { topic, first: range.start, end: range.end });
        assert_eq!(reported, expected.collect::<Vec<_>>(), "{what}: {:?}", before.problems);
        let original = fs::read(&self.path).expect("reads");

        let repaired = repair(&disk(), dir).expect("repairs");
        assert!(repaired.after.problems.is_empty(), "{what}: {:?}", repaired.after.problems);
        assert!(repaired.unrepaired.is_empty(), "{what}: {:?}", repaired.unrepaired);
        let kept = dir.join("quarantine").join(self.path.file_name().expect("name"));
        assert!(fs::read(kept).expect("is kept") == original, "{what}");
        let again = repair(&disk(), dir).expect("repairs");
        assert!(again.before.problems.is_empty() && again.done.is_empty(), "{what}: {again:?}");

        for start in [2, 3] {
            let store = open(dir, start);
            let all = |id, is_lost: &dyn Fn(&u64) -> bool| {
                let offsets = (0..MESSAGES).filter(|at| !is_lost(at));
                offsets.map(|at| (at, text(id, at))).collect::<Vec<_>>()
            };
            let one = store.topic(topic, Epoch(1));
            let mut found = texts(&one).expect("reads");
            found.truncate(found.len() - (start - 2) as usize);
            let is_lost = |at: &u64| lost.iter().any(|lost| lost.contains(at));
            assert!(found == all(1, &is_lost), "{what}");
            let two = texts(&store.topic(TopicId(2), Epoch(1))).expect("reads");
            assert!(two == all(2, &|_| false), "{what}");
            // A read of a lost offset continues at the next intact one.
            for at in lost.iter().flat_map(Clone::clone) {
                let next = found.iter().find(|(offset, _)| *offset > at).expect("follows").0;
                assert_eq!(first_from(&one, at), next, "{what}: from {at}");
            }
            let next = MESSAGES + u64::from(start - 2);
            assert_eq!(put(&one, "goes on"), Ok(next), "{what}");
            store.run_maintenance().expect("runs maintenance");
        }
    }
}

/// Returns the offset of the first record that a read from `from` returns.
fn first_from(log: &TopicLog, mut from: u64) -> u64 {
    loop {
        let (tx, rx) = mpsc::sync_channel(1);
        let limit = ReadLimit { records_max: 1, bytes_max: 1 };
        log.read(Offset(from), limit, move |result| {
            tx.send(result).expect("the receiver is alive")
        });
        let batch = rx.recv().expect("the callback is called").expect("reads");
        if let Some((offset, _)) = batch.records.first() {
            assert_eq!(batch.start, *offset, "`start` reports the skipped offsets");
            return offset.0;
        }
        assert!(batch.next.0 > from, "the read advances past lost offsets");
        from = batch.next.0;
    }
}

fn change(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).expect("reads");
    change(&mut bytes);
    fs::write(path, bytes).expect("writes");
}

/// Damages a copy of the log and returns the offsets that this loses.
type Corrupter = fn(&SegmentFixture) -> Vec<Range<u64>>;

#[test]
fn intact_frames_survive_damage_elsewhere_in_the_file() {
    let table: [(&str, Corrupter); 9] = [
        ("a payload in the middle", |fixture| {
            fixture.flip(3, 90);
            vec![fixture.offsets(3)]
        }),
        ("a header in the middle", |fixture| {
            fixture.flip(3, 9);
            vec![fixture.offsets(3)]
        }),
        ("the first payload", |fixture| {
            fixture.flip(0, 90);
            vec![fixture.offsets(0)]
        }),
        ("the first header", |fixture| {
            fixture.flip(0, 20);
            vec![fixture.offsets(0)]
        }),
        ("the last payload", |fixture| {
            fixture.flip(fixture.frames.len() - 1, 90);
            vec![fixture.offsets(fixture.frames.len() - 1)]
        }),
        ("the last header", |fixture| {
            fixture.flip(fixture.frames.len() - 1, 1);
            vec![fixture.offsets(fixture.frames.len() - 1)]
        }),
        ("two places", |fixture| {
            fixture.flip(1, 90);
            fixture.flip(4, 5);
            vec![fixture.offsets(1), fixture.offsets(4)]
        }),
        ("two places side by side", |fixture| {
            fixture.flip(2, 70);
            fixture.flip(3, 5);
            let both = fixture.offsets(2).start..fixture.offsets(3).end;
            vec![both]
        }),
        ("the file's header, and a payload", |fixture| {
            fixture.flip(2, 90);
            change(&fixture.path, |bytes| bytes[9] ^= 1);
            vec![fixture.offsets(2)]
        }),
    ];
    for stored_in in [StoredIn::Compacted, StoredIn::Sealed] {
        for (what, corrupt) in table {
            let fixture = sample(stored_in).copy();
            let lost = corrupt(&fixture);
            fixture.check(&format!("{stored_in:?}: {what}"), &lost);
        }
    }
}

#[test]
fn a_missing_file_loses_only_its_own_messages() {
    for stored_in in [StoredIn::Compacted, StoredIn::Sealed] {
        let fixture = sample(stored_in).copy();
        fs::remove_file(&fixture.path).expect("removes");
        let end = fixture.frames.last().expect("has some").1.end;
        let repaired = repair(&disk(), fixture.dir.path()).expect("repairs");
        let lost = repaired.before.problems.iter().flat_map(|problem| problem.lost.clone());
        let lost: Vec<LostRange> = lost.filter(|range| range.topic == TopicId(1)).collect();
        assert_eq!(lost, [LostRange { topic: TopicId(1), first: 0, end }]);
        assert!(repaired.after.problems.is_empty(), "{:?}", repaired.after.problems);
        let store = open(fixture.dir.path(), 2);
        let found = texts(&store.topic(TopicId(1), Epoch(1))).expect("reads");
        assert!(found == (end..MESSAGES).map(|at| (at, text(1, at))).collect::<Vec<_>>());
    }
}

#[test]
fn repair_clears_recorded_damage_once_the_file_is_restored() {
    for stored_in in [StoredIn::Compacted, StoredIn::Sealed] {
        let fixture = sample(stored_in).copy();
        let original = fs::read(&fixture.path).expect("reads");
        fixture.flip(2, 90);
        let store = open(fixture.dir.path(), 2);
        texts(&store.topic(TopicId(1), Epoch(1))).expect_err("is damaged");
        put(&store.topic(TopicId(2), Epoch(1)), "another topic's").expect("appends");
        store.delete_topic(TopicId(3));
        store.run_maintenance().expect("runs maintenance");
        drop(store);
        // Restore the intact file, as an operator would from a backup.
        fs::write(&fixture.path, original).expect("writes");
        let repaired = repair(&disk(), fixture.dir.path()).expect("repairs");
        assert!(repaired.after.problems.is_empty(), "{:?}", repaired.after.problems);
        let store = open(fixture.dir.path(), 3);
        let found = texts(&store.topic(TopicId(1), Epoch(1))).expect("reads");
        assert_eq!(found.len() as u64, MESSAGES, "nothing is lost");
    }
}

#[test]
fn a_missing_checkpoint_is_rebuilt_from_the_segments() {
    for without_footer in [false, true] {
        let fixture = sample(StoredIn::Compacted).copy();
        fixture.flip(2, 90);
        if without_footer {
            change(&fixture.path, |bytes| *bytes.last_mut().expect("has some") ^= 1);
        }
        for copy in [1, 2] {
            fs::remove_file(fixture.dir.path().join(format!("checkpoint.{copy}")))
                .expect("removes");
        }
        let repaired = repair(&disk(), fixture.dir.path()).expect("repairs");
        assert!(repaired.after.problems.is_empty(), "{:?}", repaired.after.problems);
        let Range { start: first, end } = fixture.offsets(2);
        let reported: Vec<_> =
            repaired.before.problems.iter().flat_map(|problem| &problem.lost).collect();
        assert_eq!(reported, [&LostRange { topic: TopicId(1), first, end }]);
        let store = open(fixture.dir.path(), 2);
        let found = texts(&store.topic(TopicId(1), Epoch(1))).expect("reads");
        let kept = (0..MESSAGES).filter(|at| !fixture.offsets(2).contains(at));
        assert!(found == kept.map(|at| (at, text(1, at))).collect::<Vec<_>>());
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 32, failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn undamaged_frames_are_readable_after_a_repair(
        sealed_only in any::<bool>(),
        hits in prop::collection::vec((0.0..1.0_f64, 1_usize..30_000, any::<u8>()), 1..6),
    ) {
        let stored_in = if sealed_only { StoredIn::Sealed } else { StoredIn::Compacted };
        let fixture = sample(stored_in).copy();
        let original = fs::read(&fixture.path).expect("reads");
        let mut bytes = original.clone();
        for (at, len, seed) in hits {
            let at = (at * bytes.len() as f64) as usize;
            let hit = bytes.iter_mut().skip(at).take(len);
            hit.for_each(|byte| *byte = byte.wrapping_mul(31) ^ seed);
        }
        fs::write(&fixture.path, &bytes).expect("writes");
        let before = examine(&disk(), fixture.dir.path()).expect("examines");
        let repaired = repair(&disk(), fixture.dir.path()).expect("repairs");
        prop_assert!(repaired.after.problems.is_empty(), "{:?}", repaired.after.problems);
        let store = open(fixture.dir.path(), 2);
        let found = texts(&store.topic(TopicId(1), Epoch(1))).expect("reads");
        prop_assert!(found.iter().all(|(at, found_text)| *found_text == text(1, *at)));
        let lost = before.problems.iter().flat_map(|problem| problem.lost.clone());
        let lost: Vec<LostRange> = lost.filter(|range| range.topic == TopicId(1)).collect();
        for at in 0..MESSAGES {
            let reported = lost.iter().any(|lost| lost.first <= at && at < lost.end);
            let is_readable = found.iter().any(|(offset, _)| *offset == at);
            prop_assert!(reported != is_readable, "offset {at}: {lost:?}");
            let frame = fixture.frames.iter().find(|(_, offsets)| offsets.contains(&at));
            let is_intact = frame.is_none_or(|(at, _)| bytes[at.clone()] == original[at.clone()]);
            prop_assert_eq!(is_readable, is_intact, "offset {}", at);
        }
    }
}
