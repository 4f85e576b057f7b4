//! Tests a disk that stays full: small writes still succeed, and all writes resume once space is
//! freed.

use crate::settings;
use crate::sim::disk::SimDisk;
use crate::sim::faults::{Crash, Fault, Plan};
use crate::sim::random::Random;
use crate::sim::requests::{self, Request, Work};
use bytes::Bytes;
use danube_core::delivery::progress::{ProgressRecord, ProgressStep};
use danube_core::{Epoch, Incarnation, Offset, Retention, SubscriptionId, TopicId, WalSyncMode};
use danube_store::{AppendError, ReadLimit, Store, StoreOptions, TopicLog};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc;

const BIG: TopicId = TopicId(1);
const SMALL: TopicId = TopicId(2);
const READER: SubscriptionId = SubscriptionId(1);

/// A store on a disk that fills up, with the writes that it has acknowledged.
struct Harness {
    random: Random,
    disk: SimDisk,
    options: StoreOptions,
    store: Option<Store>,
    acknowledged: BTreeMap<(TopicId, u64), Bytes>,
    finished: u64,
}

impl Harness {
    fn new(seed: u64) -> Harness {
        let mut random = Random::new(seed, 3);
        let options = StoreOptions {
            file_bytes_max: random.pick(&[64 << 10, 100 << 10]),
            journal_files_keep: random.below(3) as usize,
            spare_files_max: random.below(2) as usize,
            large_frame_bytes_min: random.pick(&[0, 1000, 32 << 10]),
            background: false,
            ..StoreOptions::new("/data", Incarnation(0))
        };
        let disk = SimDisk::new(seed, false);
        let acknowledged = BTreeMap::new();
        let mut harness = Harness { random, disk, options, store: None, acknowledged, finished: 0 };
        harness.start(Plan::default());
        harness
    }

    fn start(&mut self, plan: Plan) {
        self.disk.begin(plan);
        self.options.incarnation.0 += 1;
        let disk = Arc::new(self.disk.clone());
        let store = Store::open_on(disk, self.options.clone(), &mut |_| {});
        self.store = Some(store.expect("the store opens on a full disk"));
    }

    fn end(&mut self, crash: Crash) {
        self.disk.end();
        self.store = None;
        self.disk.apply_crash(crash);
    }

    fn log(&self, id: TopicId) -> TopicLog {
        self.store.as_ref().expect("open").topic(id, Epoch(1))
    }

    fn append(&mut self, id: TopicId, len: usize) -> Result<(), AppendError> {
        let record = Bytes::from(vec![self.acknowledged.len() as u8; len]);
        let mode = self.random.pick(&[WalSyncMode::OsCacheFlush, WalSyncMode::FsyncBatch]);
        let (tx, rx) = mpsc::sync_channel(1);
        self.log(id).append(vec![record.clone()], mode, move |outcome| {
            tx.send(outcome).expect("the receiver is alive");
        });
        let first = rx.recv().expect("the callback is called")?.first.0;
        assert!(self.acknowledged.insert((id, first), record).is_none(), "offset {first} twice");
        Ok(())
    }

    fn finish(&mut self) -> Result<(), AppendError> {
        let step = ProgressStep::Finished { first: Offset(0), end: Offset(self.finished + 1) };
        let (tx, rx) = mpsc::sync_channel(1);
        let record = ProgressRecord { subscription: READER, step };
        self.log(BIG).record(vec![record], WalSyncMode::FsyncBatch, move |outcome| {
            tx.send(outcome).expect("the receiver is alive");
        });
        rx.recv().expect("the callback is called")?;
        self.finished += 1;
        Ok(())
    }

    fn maintain(&self) {
        // Maintenance may fail for lack of space, which must be harmless.
        let _ = self.store.as_ref().expect("open").run_maintenance();
    }

    /// Appends large messages until 20 of them have been rejected.
    fn fill(&mut self) {
        let mut refused = 0;
        while refused < 20 {
            let len = self.random.pick(&[20 << 10, 30 << 10, 50 << 10]);
            if let Err(error) = self.append(BIG, len) {
                assert_eq!(error.kind(), danube_core::FaultKind::Retry, "{error}");
                refused += 1;
            }
            if self.random.chance(10) {
                self.maintain();
            }
        }
    }

    fn assert_small_writes_succeed(&mut self) {
        for _ in 0..8 {
            self.append(SMALL, 100).expect("a small message fits");
            self.finish().expect("a progress record fits");
            // A large message fits only if a file was freed.
            let _ = self.append(BIG, 25 << 10);
            if self.random.chance(30) {
                self.maintain();
            }
        }
    }

    fn check(&self) {
        for id in [BIG, SMALL] {
            let log = self.log(id);
            let mut seen = BTreeMap::new();
            while seen.len() < self.acknowledged.range((id, 0)..=(id, u64::MAX)).count() {
                let from = seen.last_key_value().map_or(0, |((_, last), _)| last + 1);
                let (tx, rx) = mpsc::sync_channel(1);
                let limit = ReadLimit { records_max: usize::MAX, bytes_max: usize::MAX };
                log.read(Offset(from), limit, move |outcome| {
                    tx.send(outcome).expect("the receiver is alive");
                });
                let batch = rx.recv().expect("the callback is called").expect("reads");
                assert!(!batch.records.is_empty(), "{id:?}: nothing from {from} on");
                seen.extend(batch.records.into_iter().map(|(at, bytes)| ((id, at.0), bytes)));
            }
            assert!(self.acknowledged.range((id, 0)..=(id, u64::MAX)).eq(&seen), "{id:?}");
            assert_eq!(log.damage(), None);
        }
        let progress = self.log(BIG).subscription(READER, Offset(0));
        assert_eq!(progress.first_unfinished(Offset(0)), Offset(self.finished));
    }
}

fn full(from: u64, free_bytes: u64) -> Plan {
    Plan { faults: vec![(from..u64::MAX, Fault::Full(free_bytes))], ..Plan::default() }
}

#[test]
fn a_full_disk_rejects_large_writes_and_accepts_small_ones() {
    for seed in 0..settings::histories(60) {
        let mut harness = Harness::new(seed);
        harness.append(SMALL, 100).expect("the disk has space");
        let free_bytes = harness.random.below(600 << 10);
        // The space limit applies either at once or after the first file is created.
        let from = harness.random.pick(&[0, 30]);
        harness.end(Crash::Kill);
        harness.start(full(from, free_bytes));
        harness.fill();
        harness.assert_small_writes_succeed();
        harness.check();
        if harness.random.chance(50) {
            // Opening needs no free space, and small writes still succeed afterwards.
            let crash = harness.random.pick(&[Crash::Kill, Crash::Power]);
            harness.end(crash);
            harness.acknowledged.clear();
            harness.start(full(0, 0));
            harness.finish().expect("a progress record fits");
        } else {
            harness.disk.clear_faults();
            for _ in 0..4 {
                harness.append(BIG, 50 << 10).expect("appends resume without a restart");
                harness.maintain();
            }
            harness.check();
            harness.end(Crash::Kill);
            harness.start(Plan::default());
            harness.check();
        }
    }
}

#[test]
fn acknowledging_messages_frees_space_on_a_full_disk() {
    for seed in 0..settings::histories(40) {
        let mut harness = Harness::new(seed);
        // The disk fits either several files, or less than one fully preallocated file.
        let (file, free_bytes) = harness.random.pick(&[(100 << 10, 500 << 10), (8 << 20, 3 << 20)]);
        harness.end(Crash::Kill);
        harness.options.file_bytes_max = file;
        harness.start(full(0, free_bytes));
        let log = harness.log(BIG);
        log.set_retention(Retention { drop_finished: true, ..Retention::FOREVER });
        log.set_subscriptions([(READER, Offset(0))]);
        let other = harness.log(SMALL);
        other.set_retention(Retention::FOREVER);
        other.set_subscriptions([]);
        harness.fill();
        while harness.finished < harness.log(BIG).bounds().next.0 {
            harness.finish().expect("a progress record fits");
        }
        for _ in 0..4 {
            harness.maintain();
            // A maintenance pass may queue work for the writer thread.
            harness.store.as_ref().expect("open").wait_idle();
        }
        for _ in 0..4 {
            let outcome = harness.append(BIG, 50 << 10);
            outcome.unwrap_or_else(|error| panic!("seed {seed}: no space was freed: {error}"));
        }
    }
}

/// Writes that continue in the reserve file must follow the frames that a failed sync left
/// unsynced.
#[test]
fn a_full_disk_whose_syncs_fail_stops_no_topic() {
    for (seed, from) in (0..12).flat_map(|seed| (14..26).map(move |from| (seed, from))) {
        let disk = SimDisk::new(seed, false);
        let faults = vec![(from..from + 9, Fault::Full(4739)), (from + 3..from + 10, Fault::Sync)];
        disk.begin(Plan { faults, ..Plan::default() });
        let options = |start| StoreOptions {
            file_bytes_max: 2048,
            sync_interval_ms: 0,
            background: false,
            ..StoreOptions::new("/data", Incarnation(start))
        };
        let open = |start| Store::open_on(Arc::new(disk.clone()), options(start), &mut |_| {});
        let store = open(1).expect("opens");
        let work = |topic: u32, mode, request| {
            let log = store.topic(TopicId(topic), Epoch(1));
            Work { topic: topic as usize, log, mode, request }
        };
        let append = |len| Request::Append(vec![Bytes::from(vec![b'x'; len])]);
        let mark = Bytes::from_static(b"the mark of this group");
        let finish = ProgressStep::Finished { first: Offset(0), end: Offset(1) };
        requests::send_and_wait(None, &work(1, WalSyncMode::OsCacheFlush, append(40)));
        let group = [
            work(1, WalSyncMode::OsCacheFlush, Request::Append(vec![mark.clone()])),
            work(2, WalSyncMode::FsyncBatch, append(5000)),
            work(3, WalSyncMode::FsyncBatch, Request::Record(1, finish)),
        ];
        requests::burst(&disk, None, &mark, &group, || {});
        requests::send_and_wait(None, &work(3, WalSyncMode::OsCacheFlush, append(40)));
        disk.end();
        drop((group, store));
        disk.apply_crash(Crash::Power);
        disk.begin(Plan::default());
        let store = open(2).expect("opens");
        for id in 1..=3 {
            let damage = store.topic(TopicId(id), Epoch(1)).damage();
            assert_eq!(damage, None, "seed {seed}, from operation {from} on");
        }
    }
}
