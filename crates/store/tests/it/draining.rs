//! Tests that a log which keeps drain space can be emptied after its disk has filled up.

use crate::sim::disk::SimDisk;
use crate::sim::faults::{Crash, Fault, Plan};
use bytes::Bytes;
use danube_core::delivery::progress::{ProgressRecord, ProgressStep};
use danube_core::{Epoch, Incarnation, Offset, Retention, SubscriptionId, TopicId, WalSyncMode};
use danube_store::disk::Disk;
use danube_store::started::{self, StartMarker};
use danube_store::{AppendError, ReadLimit, Store, StoreOptions, TopicLog, WritePurpose};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, mpsc};

const DIR: &str = "/data";
const DISK_BYTES: u64 = 12 << 20;
const QUEUE: TopicId = TopicId(1);
/// A topic whose messages must all stay.
const EVENTS: TopicId = TopicId(2);
const RESULTS: TopicId = TopicId(3);
const WORKERS: SubscriptionId = SubscriptionId(1);
const SYNC: WalSyncMode = WalSyncMode::OsCacheFlush;

struct Broker {
    disk: SimDisk,
    start: u32,
    store: Option<Store>,
}

fn wait<T: Send + 'static>(call: impl FnOnce(Box<dyn FnOnce(T) + Send>)) -> T {
    let (tx, rx) = mpsc::sync_channel(1);
    call(Box::new(move |result| tx.send(result).expect("the receiver is alive")));
    rx.recv().expect("the callback is called")
}

fn records(count: u64, len: usize) -> Vec<Bytes> {
    vec![Bytes::from(vec![b'x'; len]); count as usize]
}

fn finished(tasks: Range<u64>) -> Vec<ProgressRecord> {
    let step = ProgressStep::Finished { first: Offset(tasks.start), end: Offset(tasks.end) };
    vec![ProgressRecord { subscription: WORKERS, step }]
}

impl Broker {
    fn new() -> Broker {
        let mut broker = Broker { disk: SimDisk::new(0, false), start: 0, store: None };
        broker.start(DISK_BYTES);
        broker
    }

    fn start(&mut self, free_bytes: u64) {
        let faults = vec![(0..u64::MAX, Fault::Full(free_bytes))];
        self.disk.begin(Plan { faults, ..Plan::default() });
        self.start += 1;
        let incarnation = Incarnation(self.start);
        started::make_room(&self.disk, Path::new(DIR));
        let options = StoreOptions {
            keeps_drain_space: true,
            background: false,
            ..StoreOptions::new(DIR, incarnation)
        };
        let store = Store::open_on(Arc::new(self.disk.clone()), options, &mut |_| {});
        self.store = Some(store.expect("the store opens"));
        let marker = StartMarker { incarnation, accepted: false };
        marker.write(&self.disk, Path::new(DIR)).expect("the start is recorded");

        let queue = self.log(QUEUE);
        queue.set_holds_tasks(true);
        queue.set_retention(Retention { drop_finished: true, ..Retention::FOREVER });
        queue.set_subscriptions([(WORKERS, Offset(0))]);
        for id in [EVENTS, RESULTS] {
            self.log(id).set_retention(Retention::FOREVER);
            self.log(id).set_subscriptions([]);
        }
        self.maintain();
    }

    /// Kills the process and starts it again with `free_bytes`.
    fn restart(&mut self, free_bytes: u64) {
        self.disk.end();
        self.store = None;
        self.disk.apply_crash(Crash::Kill);
        self.start(free_bytes);
    }

    fn store(&self) -> &Store {
        self.store.as_ref().expect("open")
    }

    fn log(&self, id: TopicId) -> TopicLog {
        self.store().topic(id, Epoch(1))
    }

    fn free_bytes(&self) -> u64 {
        self.disk.free_bytes(Path::new(DIR)).expect("the disk has a size")
    }

    /// Takes the free space, as another program would.
    fn take_free_space(&self, name: &str) {
        let file = self.disk.create(&Path::new("/other").join(name)).expect("created");
        file.preallocate(self.free_bytes()).expect("the space is free");
    }

    fn maintain(&self) {
        self.store().run_maintenance().expect("maintenance has the space that it needs");
        self.store().wait_idle();
    }

    fn publish(&self, id: TopicId, count: u64, len: usize) -> Result<(), AppendError> {
        wait(|done| self.log(id).append(records(count, len), SYNC, done)).map(drop)
    }

    /// Publishes batches of `count` tasks of `len` bytes, each followed by an event of `event_len`,
    /// until a batch is refused. Maintenance runs only afterwards, as in a fast burst.
    fn fill(&self, count: u64, len: usize, event_len: usize) {
        while self.publish(QUEUE, count, len).is_ok() {
            if event_len > 0 && self.publish(EVENTS, 1, event_len).is_err() {
                break;
            }
        }
        assert!(self.store().is_full());
        self.maintain();
    }

    /// Acks `tasks`, each with a result of `len` bytes. Returns `false` if that is not admitted.
    fn finish(&self, tasks: Range<u64>, len: usize) -> bool {
        let count = tasks.end - tasks.start;
        if !self.store().admit_results(count * len as u64) {
            return false;
        }
        let results = self.log(RESULTS).writing_for(WritePurpose::Essential);
        let acks = vec![(self.log(QUEUE), finished(tasks))];
        let written = wait(|done| results.append_with(records(count, len), acks, SYNC, done));
        written.expect("admitted results fit");
        true
    }

    /// Finishes all tasks in batches of `count`, each with a step and results of `len` bytes.
    fn drain(&self, count: u64, len: usize) {
        let end = self.log(QUEUE).end().0;
        let steps = self.log(RESULTS).writing_for(WritePurpose::Draining);
        for (batch, first) in (0..end).step_by(count as usize).enumerate() {
            let step = wait(|done| steps.append(records(1, 100), SYNC, done));
            step.unwrap_or_else(|error| panic!("task {first} of {end}: {error}"));
            assert!(self.finish(first..end.min(first + count), len), "task {first} of {end}");
            if batch % 8 == 0 {
                self.maintain();
            }
        }
        self.settle();
    }

    fn settle(&self) {
        (0..4).for_each(|_| self.maintain());
    }

    /// Returns how many bytes of new events the disk accepts.
    fn fill_with_events(&self) -> u64 {
        let accepted = (0..).take_while(|_| self.publish(EVENTS, 1, 50_000).is_ok()).count();
        accepted as u64 * 50_000
    }

    fn assert_all_readable(&self, id: TopicId) {
        let log = self.log(id);
        let mut next = 0;
        while next < log.end().0 {
            let limit = ReadLimit { records_max: usize::MAX, bytes_max: usize::MAX };
            let batch = wait(|done| log.read(Offset(next), limit, done)).expect("reads");
            assert!(!batch.records.is_empty(), "{id:?}: nothing from {next} on");
            for (offset, _) in batch.records {
                assert_eq!(offset, Offset(next), "{id:?}");
                next += 1;
            }
        }
    }
}

#[test]
fn all_tasks_get_their_results_and_free_their_space() {
    let mut broker = Broker::new();
    broker.fill(1, 10_000, 0);
    broker.fill(1, 100, 0);
    assert!(broker.log(QUEUE).end().0 * 10_000 > DISK_BYTES * 2 / 3, "most of the disk is used");
    for _ in 0..3 {
        broker.restart(broker.free_bytes());
    }
    broker.drain(10, 200);
    assert!(!broker.store().is_full());
    assert!(broker.fill_with_events() > DISK_BYTES * 2 / 3);
    broker.assert_all_readable(RESULTS);
}

#[test]
fn small_tasks_get_results_that_are_larger_than_themselves() {
    let broker = Broker::new();
    broker.fill(100, 50, 0);
    assert!(broker.log(QUEUE).end().0 > 10_000);
    broker.drain(100, 400);
    broker.assert_all_readable(RESULTS);
}

#[test]
fn a_queue_frees_its_share_of_files_whose_other_topic_stays() {
    for event_len in [10_000, 40_000] {
        let broker = Broker::new();
        broker.fill(1, 10_000, event_len);
        let queue_bytes = broker.log(QUEUE).end().0 * 10_000;
        broker.drain(10, 200);
        assert!(broker.fill_with_events() > queue_bytes * 3 / 4, "events of {event_len} bytes");
        broker.assert_all_readable(EVENTS);
    }
}

#[test]
fn results_that_do_not_fit_leave_the_space_to_purge_and_compact() {
    let broker = Broker::new();
    broker.fill(1, 10_000, 10_000);
    let end = broker.log(QUEUE).end().0;
    let mut next = 0;
    for _ in 0..8 {
        while broker.finish(next..next + 1, 100_000) {
            next += 1;
        }
        broker.maintain();
    }
    assert!(next > 0 && next < end / 2, "{next} of {end}");
    let steps = broker.log(RESULTS).writing_for(WritePurpose::Draining);
    wait(|done| steps.append(records(1, 100_000), SYNC, done)).expect_err("steps have no room");

    wait(|done| broker.log(QUEUE).record(finished(0..end), SYNC, done)).expect("a purge fits");
    broker.settle();
    assert!(broker.fill_with_events() > DISK_BYTES / 5);
    broker.assert_all_readable(EVENTS);
    broker.assert_all_readable(RESULTS);
}

#[test]
fn a_disk_that_another_program_has_filled_can_be_emptied_after_restarts() {
    let mut broker = Broker::new();
    for _ in 0..40 {
        broker.publish(QUEUE, 10, 10_000).expect("the disk has space");
    }
    broker.maintain();
    for _ in 0..3 {
        broker.restart(0);
    }
    broker.take_free_space("rest");
    broker.drain(10, 200);
    assert!(broker.fill_with_events() > 1 << 20);
    broker.assert_all_readable(RESULTS);
}

#[test]
fn a_start_is_recorded_without_any_free_space() {
    let broker = Broker::new();
    broker.take_free_space("all");
    let marker = StartMarker { incarnation: Incarnation(7), accepted: false };
    marker.write(&broker.disk, Path::new(DIR)).expect("the old marker is overwritten");
    assert_eq!(StartMarker::read(&broker.disk, Path::new(DIR)).expect("read"), Some(marker));
}
