//! Tests of the checkpoint encoding: golden bytes, corruption detection and arbitrary input.

use super::*;
use crate::format::chain::RecordedProgress;
use crate::format::directory::{RecordedDamage, TopicSnapshot};
use crate::format::extent::Extent;
use crate::format::header::compacted_number;
use crate::format::lineage::{Lineage, TopicAncestry};
use danube_core::delivery::progress::{Progress, ProgressStep};
use danube_core::sequence::{BatchOrigin, ProducerSequences};
use danube_core::{Offset, ProducerId, SubscriptionId, TopicId};
use expect_test::expect_file;
use proptest::prelude::*;
use std::fmt::Write as _;

fn sample() -> Checkpoint {
    let mut progress = Progress::at(Offset(4));
    progress.apply(&ProgressStep::Finished { first: Offset(6), end: Offset(9) });
    let offset = Offset(5);
    let reason = "no".to_owned();
    progress.apply(&ProgressStep::Failed { offset, attempt: 2, blocked: true, reason });
    let extent = Extent {
        file: compacted_number(1, 9),
        base: 3,
        end: 8,
        bytes: 400,
        records: 4,
        last_time: 2000,
        from: 64,
        to: 464,
        index: 0,
        entries: 1,
        frames: 4,
    };
    let large = Extent { file: 5, base: 8, end: 20, index: 9000, entries: 2, ..extent };
    let mut sequences = ProducerSequences::default();
    let mut origin = BatchOrigin {
        producer: ProducerId(77),
        epoch: 2,
        after: 0,
        first_sequence: 500,
        checksum: None,
    };
    sequences.mark_stored(&origin, 2, Offset(3));
    origin.first_sequence = 502;
    sequences.mark_stored(&origin, 2, Offset(6));
    let busy = TopicSnapshot {
        epoch: 2,
        sealed: 20,
        offset_min: 7,
        time: 2000,
        tail_lost: true,
        synced_mode: false,
        extents: vec![extent, large],
        gaps: vec![(4, 5)],
        lineage: Lineage::default(),
        sequences,
        progress: vec![(
            SubscriptionId(3),
            RecordedProgress { progress, anchored: true, chain: None },
        )],
        damage: None,
    };
    let file = format!("journal-{:020}.log", 7);
    let damage = Some(RecordedDamage { file, position: 64, what: "gone".to_owned() });
    let stopped = TopicSnapshot { epoch: 1, synced_mode: true, damage, ..TopicSnapshot::default() };
    let lineage = TopicAncestry::from(TopicId(5)).branch(20);
    let branch = TopicSnapshot { sealed: 20, lineage, ..TopicSnapshot::default() };
    let topics = BTreeMap::from([(TopicId(5), busy), (TopicId(6), stopped), (TopicId(7), branch)]);
    let files = BTreeMap::from([(5, 64_000), (extent.file, 500)]);
    Checkpoint { id: 11, incarnation: 7, journal_from: 12, journal_lsn: 345, files, topics }
}

#[test]
fn checkpoint_matches_the_golden_file_and_round_trips() {
    let bytes = encode(&sample());
    let mut text = String::new();
    for line in bytes.chunks(16) {
        let line: Vec<String> = line.iter().map(|byte| format!("{byte:02x}")).collect();
        writeln!(text, "{}", line.join(" ")).expect("writes to a string");
    }
    expect_file!["testdata/checkpoint.hex"].assert_eq(&text);
    assert_eq!(decode(&bytes), Some((CHECKPOINT_VERSION, Some(sample()))));
    let needed: Vec<u64> = sample().referenced_files().into_iter().collect();
    assert_eq!(
        needed,
        [5, 7, compacted_number(1, 9)],
        "the file with a topic's damage is referenced too"
    );
}

#[test]
fn every_bit_flip_and_truncation_is_detected() {
    let bytes = encode(&sample());
    let content = |bytes: &[u8]| decode(bytes).and_then(|(_, content)| content);
    for bit in 0..bytes.len() * 8 {
        let mut damaged = bytes.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(content(&damaged), None, "bit {bit}");
    }
    for len in 0..bytes.len() {
        assert_eq!(content(&bytes[..len]), None, "truncated to {len}");
    }
}

proptest! {
    /// Decodes arbitrary bodies with a valid checksum, such as an encoder bug would produce.
    #[test]
    fn decoding_arbitrary_bytes_never_panics(
        body in prop::collection::vec(any::<u8>(), 0..200),
        count in 0_u32..4,
    ) {
        let mut bytes = encode(&sample());
        bytes.truncate(64);
        bytes[44..48].copy_from_slice(&count.to_le_bytes());
        bytes[48..56].copy_from_slice(&(body.len() as u64).to_le_bytes());
        bytes[56..60].copy_from_slice(&crc32c::crc32c(&body).to_le_bytes());
        let crc = crc32c::crc32c(&bytes[12..64]);
        bytes[8..12].copy_from_slice(&crc.to_le_bytes());
        bytes.extend(&body);
        prop_assert!(decode(&bytes).is_some());
    }
}
