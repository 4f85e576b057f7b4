//! Tests of producer deduplication, including a simulated client that resends unacknowledged
//! batches to a log that fails and restarts.

use super::*;
use proptest::prelude::*;

const P: ProducerId = ProducerId(7);

fn origin(epoch: u32, first_sequence: u64) -> BatchOrigin {
    BatchOrigin { producer: P, epoch, after: first_sequence - 1, first_sequence, checksum: None }
}

#[test]
fn a_resent_batch_gets_its_original_offsets() {
    let mut sequences = ProducerSequences::default();
    assert_eq!(sequences.open(P), OpenedProducer { epoch: 1, last_sequence: 0 });
    assert_eq!(sequences.admit(&origin(1, 1), 3), SequenceAdmission::Append);
    sequences.mark_stored(&origin(1, 1), 3, Offset(100));
    assert_eq!(sequences.open(P), OpenedProducer { epoch: 2, last_sequence: 3 });
    assert_eq!(sequences.admit(&origin(2, 1), 3), SequenceAdmission::Duplicate(Offset(100)));
    assert_eq!(sequences.admit(&origin(2, 2), 2), SequenceAdmission::Duplicate(Offset(101)));
    let straddling = SequenceAdmission::Refused(SequenceRefusal::OutOfOrder { last: 3 });
    assert_eq!(sequences.admit(&origin(2, 3), 2), straddling);
    assert_eq!(sequences.admit(&origin(2, 4), 1), SequenceAdmission::Append);
}

#[test]
fn memory_follows_the_ranges_that_producers_have() {
    let mut sequences = ProducerSequences::default();
    sequences.mark_stored(&origin(1, 1), 1, Offset(0));
    sequences.mark_stored(&origin(1, 2), 1, Offset(1));
    assert_eq!(sequences.memory_bytes(), 160);
    for sequence in 3..200 {
        sequences.mark_stored(&origin(1, sequence), 1, Offset(2 * sequence));
    }
    assert_eq!(sequences.memory_bytes(), 2_176);

    let mut restored = ProducerSequences::default();
    for (id, epoch, last, runs) in sequences.export() {
        restored.import(id, epoch, last, runs.collect());
    }
    assert_eq!(restored.memory_bytes(), 2_176);
    for other in 0..PRODUCERS_MAX as u64 {
        restored.open(ProducerId(100 + other));
    }
    assert_eq!(restored.memory_bytes(), PRODUCERS_MAX * PRODUCER_BYTES);
}

#[test]
fn an_older_stream_is_fenced() {
    let mut sequences = ProducerSequences::default();
    sequences.open(P);
    sequences.open(P);
    let fenced = SequenceAdmission::Refused(SequenceRefusal::Fenced { epoch: 2 });
    assert_eq!(sequences.admit(&origin(1, 1), 1), fenced);
    let unopened = BatchOrigin { producer: ProducerId(8), ..origin(1, 1) };
    let unknown = SequenceAdmission::Refused(SequenceRefusal::Unknown);
    assert_eq!(sequences.admit(&unopened, 1), unknown);
}

#[test]
fn nothing_overtakes_a_batch_whose_write_failed() {
    let mut sequences = ProducerSequences::default();
    sequences.open(P);
    assert_eq!(sequences.admit(&origin(1, 1), 2), SequenceAdmission::Append);
    assert_eq!(sequences.admit(&origin(1, 3), 2), SequenceAdmission::Append);
    sequences.roll_back();
    let refused = SequenceAdmission::Refused(SequenceRefusal::OutOfOrder { last: 0 });
    assert_eq!(sequences.admit(&origin(1, 5), 2), refused);
    assert_eq!(sequences.admit(&origin(1, 3), 2), refused);
    assert_eq!(sequences.admit(&origin(1, 1), 2), SequenceAdmission::Append);
}

#[test]
fn permanently_rejected_messages_leave_a_sequence_gap() {
    let mut sequences = ProducerSequences::default();
    sequences.open(P);
    assert_eq!(sequences.admit(&origin(1, 1), 2), SequenceAdmission::Append);
    sequences.mark_stored(&origin(1, 1), 2, Offset(0));
    let after_gap =
        BatchOrigin { producer: P, epoch: 1, after: 2, first_sequence: 5, checksum: None };
    assert_eq!(sequences.admit(&after_gap, 1), SequenceAdmission::Append);
    sequences.mark_stored(&after_gap, 1, Offset(2));
    assert_eq!(sequences.admit(&after_gap, 1), SequenceAdmission::Duplicate(Offset(2)));
    assert_eq!(sequences.open(P).last_sequence, 5);
}

#[test]
fn producer_state_is_bounded() {
    let mut sequences = ProducerSequences::default();
    sequences.open(P);
    for n in 1..=RUNS_MAX as u64 + 1 {
        assert_eq!(sequences.admit(&origin(1, n), 1), SequenceAdmission::Append);
        // The offsets have gaps, as if other producers wrote in between.
        sequences.mark_stored(&origin(1, n), 1, Offset(2 * n));
    }
    let last = RUNS_MAX as u64 + 1;
    let forgotten = SequenceAdmission::Refused(SequenceRefusal::Forgotten { last });
    assert_eq!(sequences.admit(&origin(1, 1), 1), forgotten);
    assert_eq!(sequences.admit(&origin(1, 2), 1), SequenceAdmission::Duplicate(Offset(4)));
    for id in 0..PRODUCERS_MAX as u64 {
        sequences.open(ProducerId(1_000 + id));
    }
    assert_eq!(sequences.len(), PRODUCERS_MAX);
    let unknown = SequenceAdmission::Refused(SequenceRefusal::Unknown);
    assert_eq!(sequences.admit(&origin(1, last + 1), 1), unknown);
}

#[test]
fn producers_are_evicted_in_lru_order() {
    let mut sequences = ProducerSequences::default();
    let max = PRODUCERS_MAX as u64;
    // Producer 1 is evicted first. Producer 2 would be next, but is used again just in time.
    for id in (0..max).chain([0, max, 2, max + 1]) {
        sequences.open(ProducerId(id));
    }
    let kept: Vec<u64> = sequences.export().map(|(id, ..)| id.0).collect();
    assert_eq!(kept, (4..max).chain([0, max, 2, max + 1]).collect::<Vec<_>>());
}

#[test]
fn an_epoch_of_an_edge_is_evicted_only_by_other_epochs_that_store_messages() {
    let mut sequences = ProducerSequences::default();
    let epoch = |number: usize| ProducerId::edge_epoch(&number.to_string());
    let store = |sequences: &mut ProducerSequences, producer| {
        sequences.mark_stored(&BatchOrigin { producer, ..origin(1, 1) }, 1, Offset(0));
    };
    for (epochs, kept) in [(0..2, [true, true]), (2..EDGE_EPOCHS_MAX + 1, [false, true])] {
        epochs.for_each(|number| store(&mut sequences, epoch(number)));
        for other in PRODUCERS_MAX..2 * PRODUCERS_MAX {
            sequences.open(epoch(other));
            store(&mut sequences, ProducerId(other as u64));
        }
        assert_eq!([0, 1].map(|number| sequences.last(epoch(number)).is_some()), kept);
        assert_eq!((sequences.len(), sequences.evicts_edge_epochs()), (PRODUCERS_MAX, !kept[0]));
    }
}

#[test]
fn state_survives_export_and_import() {
    let mut sequences = ProducerSequences::default();
    sequences.open(P);
    for n in 1..10 {
        sequences.mark_stored(&origin(1, n), 1, Offset(n * n));
    }
    let mut restored = ProducerSequences::default();
    for (id, epoch, last, runs) in sequences.export() {
        restored.import(id, epoch, last, runs.collect());
    }
    // The restored state gives the same epoch, sequence number and offsets.
    assert_eq!(restored.open(P), OpenedProducer { epoch: 2, last_sequence: 9 });
    for n in 1..10 {
        assert_eq!(restored.admit(&origin(2, n), 1), SequenceAdmission::Duplicate(Offset(n * n)));
    }
}

/// A step of the simulation: a client action or a failure.
#[derive(Debug, Clone)]
enum SimStep {
    Send {
        messages: u32,
    },
    /// The current group commit completes, successfully or not.
    Group {
        written: bool,
    },
    Reconnect,
    Restart,
}

fn acts() -> impl Strategy<Value = Vec<SimStep>> {
    let act = prop_oneof![
        4 => (1_u32..5).prop_map(|messages| SimStep::Send { messages }),
        3 => any::<bool>().prop_map(|written| SimStep::Group { written }),
        1 => Just(SimStep::Reconnect),
        1 => Just(SimStep::Restart),
    ];
    prop::collection::vec(act, 1..80)
}

/// A simulated client that resends unacknowledged batches, and a log that may fail and restart.
#[derive(Default)]
struct ProducerSim {
    sequences: ProducerSequences,
    epoch: u32,
    /// The message id stored at each offset of the log.
    log: Vec<u64>,
    /// The batches admitted in the current group commit.
    group: Vec<(BatchOrigin, u32)>,
    /// Unacknowledged batches: first sequence number, message count and id of the first message.
    unacked: VecDeque<(u64, u32, u64)>,
    next_sequence: u64,
    next_message: u64,
}

impl ProducerSim {
    fn offer(&mut self, first_sequence: u64, count: u32, message: u64) {
        let origin = origin(self.epoch, first_sequence);
        match self.sequences.admit(&origin, count) {
            SequenceAdmission::Append => self.group.push((origin, count)),
            SequenceAdmission::Duplicate(first) => {
                let found = self.log[first.0 as usize..][..count as usize].to_vec();
                let sent: Vec<u64> = (message..).take(count as usize).collect();
                assert_eq!(found, sent, "a duplicate must get its original offsets");
                self.unacked.retain(|(first, ..)| *first != first_sequence);
            }
            SequenceAdmission::Refused(_) => {}
        }
    }

    fn end_group(&mut self, written: bool) {
        let group = std::mem::take(&mut self.group);
        if !written {
            return self.sequences.roll_back();
        }
        for (origin, count) in group {
            let at = self.unacked.iter().position(|(first, ..)| *first == origin.first_sequence);
            let (_, _, message) =
                self.unacked.remove(at.expect("sent")).expect("the index is valid");
            let first = Offset(self.log.len() as u64);
            self.log.extend((message..).take(count as usize));
            self.sequences.mark_stored(&origin, count, first);
        }
    }

    /// Reopens the producer and resends all unacknowledged batches, as a real client does.
    fn reconnect(&mut self) {
        self.end_group(true);
        let opened = self.sequences.open(P);
        self.epoch = opened.epoch;
        for (first, count, message) in self.unacked.clone() {
            self.offer(first, count, message);
        }
    }
}

proptest! {
    #[test]
    fn every_message_is_stored_once_and_in_order(acts in acts()) {
        let mut sim = ProducerSim { next_sequence: 1, ..ProducerSim::default() };
        sim.reconnect();
        for act in acts {
            match act {
                SimStep::Send { messages } if sim.unacked.len() < RUNS_MAX => {
                    let first = sim.next_sequence;
                    let message = sim.next_message;
                    sim.next_sequence += u64::from(messages);
                    sim.next_message += u64::from(messages);
                    sim.unacked.push_back((first, messages, message));
                    sim.offer(first, messages, message);
                }
                SimStep::Send { .. } => {}
                SimStep::Group { written } => sim.end_group(written),
                SimStep::Reconnect => sim.reconnect(),
                SimStep::Restart => {
                    // The crash loses the current group commit. All other state is recovered from
                    // the log.
                    sim.sequences.roll_back();
                    sim.group.clear();
                    let mut restored = ProducerSequences::default();
                    for (id, epoch, last, runs) in sim.sequences.export() {
                        restored.import(id, epoch, last, runs.collect());
                    }
                    sim.sequences = restored;
                    sim.reconnect();
                }
            }
        }
        sim.end_group(true);
        while !sim.unacked.is_empty() {
            sim.reconnect();
            sim.end_group(true);
        }
        let sent: Vec<u64> = (0..sim.next_message).collect();
        prop_assert_eq!(sim.log, sent);
    }
}

#[test]
fn used_numbers_are_refused_for_other_content() {
    let with = |sequence, checksum| BatchOrigin {
        checksum: NonZeroU32::new(checksum),
        ..origin(1, sequence)
    };
    let mut sequences = ProducerSequences::default();
    sequences.open(P);
    for (sequence, checksum) in [(1, 0), (2, 17), (3, 18)] {
        sequences.mark_stored(&with(sequence, checksum), 1, Offset(sequence));
    }
    let refused = SequenceAdmission::Refused(SequenceRefusal::OtherContent { last: 3 });
    assert_eq!(sequences.admit(&with(2, 17), 1), SequenceAdmission::Duplicate(Offset(2)));
    assert_eq!(sequences.admit(&with(2, 18), 1), refused);
    assert_eq!(sequences.admit(&with(3, 17), 1), refused);
    let by_number = SequenceAdmission::Duplicate(Offset(1));
    assert_eq!(sequences.admit(&with(1, 17), 1), by_number, "it was stored without a checksum");
    assert_eq!(sequences.admit(&with(3, 0), 1), SequenceAdmission::Duplicate(Offset(3)));
}
