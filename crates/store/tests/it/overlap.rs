//! Tests writes that overlap the previous group's sync, with the disk advancing one step at a time.

use crate::sim::disk::SimDisk;
use crate::sim::faults::Fault::{self, Sync, Write};
use crate::sim::faults::{Crash, Plan};
use crate::sim::history::DIR;
use bytes::BufMut;
use danube_core::WalSyncMode::{self, FsyncBatch, OsCacheFlush};
use danube_core::sequence::BatchOrigin;
use danube_core::{Epoch, Incarnation, Offset, ProducerId, TopicId};
use danube_store::{PendingAppends, ReadLimit, RecordBatchBuilder, Store, StoreOptions, TopicLog};
use std::sync::{Arc, Mutex, mpsc};

const PRODUCER: ProducerId = ProducerId(1);
const MESSAGE_BYTES: usize = 3000;
const WRITER: &str = "journal-writer";

/// A log with one idempotent producer, whose message `n` belongs at offset `n`.
struct Fixture {
    disk: SimDisk,
    store: Store,
    log: TopicLog,
    /// The offset of each completed append; `None` for an error.
    results: Arc<Mutex<Vec<Option<u64>>>>,
}

fn options() -> StoreOptions {
    StoreOptions {
        overlap_syncs: true,
        file_bytes_max: 64 << 10,
        sync_interval_ms: 0,
        spare_files_max: 0,
        cache_bytes_max: 0,
        ..StoreOptions::new(DIR, Incarnation(1))
    }
}

impl Fixture {
    fn open(disk: SimDisk, options: StoreOptions) -> Fixture {
        disk.begin(Plan::default());
        let store = Store::open_on(Arc::new(disk.clone()), options, &mut |_| {}).expect("opens");
        Fixture { disk, log: store.topic(TopicId(1), Epoch(1)), store, results: Arc::default() }
    }

    /// Writes message 0, syncs it for half of the seeds, and stops before the write of message 1.
    fn start(seed: u64, options: StoreOptions) -> Fixture {
        let fixture = Fixture::open(SimDisk::new(seed, false), options);
        fixture.log.open_producer(PRODUCER, drop);
        fixture.store.wait_idle();
        fixture.send(0, OsCacheFlush);
        fixture.store.wait_idle();
        if seed % 4 >= 2 {
            fixture.store.sync().expect("syncs");
        }
        fixture.disk.set_stepping(true);
        fixture.send(1, FsyncBatch);
        fixture.disk.blocked(Write);
        fixture
    }

    /// Stops with the sync of message 1 and the write of 2 both under way, and 3 queued. Odd seeds
    /// use direct I/O.
    fn overlapping(seed: u64) -> Fixture {
        let direct_batch_bytes_min = if seed % 2 == 1 { 0 } else { 1 << 20 };
        let fixture = Fixture::start(seed, StoreOptions { direct_batch_bytes_min, ..options() });
        fixture.send(2, FsyncBatch);
        fixture.disk.step(Write, false);
        assert_ne!(fixture.disk.blocked(Sync), fixture.disk.blocked(Write));
        assert_eq!(fixture.disk.trace().direct, seed % 2 * 2);
        fixture.send(3, FsyncBatch);
        fixture
    }

    fn send(&self, number: u64, sync: WalSyncMode) {
        let origin = BatchOrigin {
            producer: PRODUCER,
            epoch: 1,
            after: number,
            first_sequence: number + 1,
            checksum: None,
        };
        let mut batch = RecordBatchBuilder::with_origin(origin, 0, 0);
        batch.push(|out| out.put_bytes(number as u8 + 1, MESSAGE_BYTES));
        let batch = batch.build().expect("has a record");
        let results = Arc::clone(&self.results);
        self.log.append_batch(batch, sync, &mut PendingAppends::default(), move |result| {
            results.lock().expect("locks").push(result.ok().map(|appended| appended.first.0));
        });
    }

    fn steps(&self, operations: &[Fault]) {
        operations.iter().for_each(|operation| self.disk.step(*operation, false));
    }

    fn take_results(&self) -> Vec<Option<u64>> {
        std::mem::take(&mut *self.results.lock().expect("locks"))
    }

    fn finish(&self) -> Vec<Option<u64>> {
        self.disk.set_stepping(false);
        self.store.wait_idle();
        self.take_results()
    }

    /// Reads the topic, checks each message against its offset, and returns their number.
    fn stored(&self) -> usize {
        let limit = ReadLimit { records_max: 1, bytes_max: usize::MAX };
        assert_eq!(self.log.damage(), None);
        for offset in 0..self.log.end().0 {
            let (tx, rx) = mpsc::sync_channel(1);
            self.log.read(Offset(offset), limit, move |read| drop(tx.send(read)));
            let read = rx.recv().expect("completes").expect("reads");
            assert!(read.records[0].1[..] == [offset as u8 + 1; MESSAGE_BYTES], "at {offset}");
        }
        self.log.end().0 as usize
    }

    fn restart(self, crash: Crash) -> Fixture {
        self.disk.end();
        drop(self.store);
        self.disk.apply_crash(crash);
        Fixture::open(self.disk, StoreOptions { incarnation: Incarnation(2), ..options() })
    }
}

/// Returns every way to stop after [`Fixture::overlapping`]: a seed, the operations that have
/// succeeded, and the next one.
fn interruptions() -> impl Iterator<Item = (u64, Vec<Fault>, Fault)> {
    let orders = [[Sync, Write, Write, Sync], [Write, Sync, Write, Sync]];
    let runs = (0..16).flat_map(move |seed| orders.map(|order| (seed, order)));
    runs.flat_map(|(seed, order)| (0..4).map(move |at| (seed, order[..at].to_vec(), order[at])))
}

#[test]
fn a_write_during_a_sync_waits_for_the_next_sync_and_shares_it_with_later_writes() {
    let fixture = Fixture::overlapping(0);
    let durable = fixture.store.durable_end();
    fixture.steps(&[Write]);
    assert_eq!((fixture.take_results(), fixture.stored()), (vec![Some(0)], 1));
    fixture.steps(&[Sync, Write]);
    assert_eq!(fixture.disk.blocked(Sync), WRITER, "nothing is queued");
    assert_eq!((fixture.take_results(), fixture.stored()), (vec![Some(1)], 2));
    assert_eq!(fixture.store.durable_end(), durable + 2);
    assert_eq!(fixture.finish(), [Some(2), Some(3)]);
    assert_eq!(fixture.store.stats().syncs, 2);
    assert_eq!(fixture.restart(Crash::Power).stored(), 4);
}

#[test]
fn a_failure_at_any_step_rolls_back_all_unacknowledged_writes() {
    for (seed, done, next) in interruptions() {
        let fixture = Fixture::overlapping(seed);
        fixture.steps(&done);
        fixture.disk.step(next, true);
        let second = (done.len() >= 2).then_some(1);
        assert_eq!(fixture.finish(), [Some(0), second, None, None], "{seed} {done:?} {next:?}");
        assert_eq!(fixture.stored(), 1 + usize::from(second.is_some()));
        (1..3).for_each(|number| fixture.send(number, FsyncBatch));
        assert_eq!(fixture.finish(), [Some(1), Some(2)]);
        assert_eq!(fixture.restart(Crash::Power).stored(), 3, "{seed} {done:?} {next:?}");
    }
}

#[test]
fn writes_that_failed_with_an_overlapped_write_do_not_return_after_a_power_loss() {
    for (seed, done, _) in interruptions().filter(|(_, _, next)| *next == Write) {
        let fixture = Fixture::overlapping(seed);
        fixture.steps(&done);
        fixture.disk.step(Write, true);
        let acknowledged = fixture.finish().iter().flatten().count();
        assert_eq!(fixture.restart(Crash::Power).stored(), acknowledged, "{seed} {done:?}");
    }
}

#[test]
fn a_crash_at_any_step_keeps_what_was_acknowledged_and_is_not_taken_for_damage() {
    for crash in [Crash::Kill, Crash::Power] {
        for (seed, done, next) in interruptions() {
            let fixture = Fixture::overlapping(seed);
            fixture.steps(&done);
            fixture.disk.blocked(next);
            fixture.disk.end();
            let acknowledged = fixture.finish().iter().flatten().count();
            assert_eq!(acknowledged, if done.len() >= 2 { 2 } else { 1 });
            // Message 0 alone was not promised to survive a power loss.
            let promised =
                if (crash, acknowledged) == (Crash::Power, 1) { 0 } else { acknowledged };
            assert!(fixture.restart(crash).stored() >= promised, "{seed} {done:?} {crash:?}");
        }
    }
}

#[test]
fn the_duplicate_of_an_unsynced_batch_waits_for_the_result_of_the_sync() {
    for fails in [false, true] {
        let fixture = Fixture::start(0, options());
        (1..3).for_each(|number| fixture.send(number, FsyncBatch));
        fixture.steps(&[Write]);
        assert_ne!(fixture.disk.blocked(Sync), WRITER);
        assert_eq!(fixture.take_results(), [Some(0)]);
        fixture.disk.step(Sync, fails);
        assert_eq!(fixture.finish(), [(!fails).then_some(1), Some(1), Some(2)]);
        assert_eq!(fixture.restart(Crash::Power).stored(), 3);
    }
}

#[test]
fn the_writer_syncs_by_itself_unless_the_next_group_can_overlap() {
    let synced: fn(&Fixture) = |fixture| fixture.send(2, FsyncBatch);
    for (options, queue) in [
        (StoreOptions { overlap_syncs: false, ..options() }, synced),
        (StoreOptions { file_bytes_max: 8 << 10, ..options() }, synced),
        (options(), |_| {}),
        (options(), |fixture| fixture.send(2, OsCacheFlush)),
        (options(), |fixture| fixture.log.open_producer(PRODUCER, drop)),
        (options(), |fixture| fixture.store.rotate()),
    ] {
        let fixture = Fixture::start(0, options);
        queue(&fixture);
        fixture.steps(&[Write]);
        assert_eq!(fixture.disk.blocked(Sync), WRITER);
        assert!(!fixture.finish().contains(&None));
    }
}

#[test]
fn a_backlog_is_completed_in_order_across_files_when_the_log_closes() {
    let fixture = Fixture::start(0, StoreOptions { flush_max_batch_bytes: 10_000, ..options() });
    (2..100).for_each(|number| fixture.send(number, FsyncBatch));
    fixture.disk.set_stepping(false);
    fixture.store.close().expect("closes");
    assert_eq!(fixture.take_results(), (0..100).map(Some).collect::<Vec<_>>());
    assert_eq!(fixture.restart(Crash::Power).stored(), 100);
}
