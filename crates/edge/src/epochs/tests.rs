//! Drives [`ProducerEpochs`] against a model of the cluster, and checks the invariants E1 and E2.

use super::*;
use danube_core::delivery::Progress;
use proptest::prelude::*;

/// A data directory. Messages are ascending numbers.
#[derive(Debug, Clone, Default)]
struct Disk {
    log: Vec<u64>,
    epochs: Progress,
}

#[derive(Debug, Clone, Copy)]
enum Event {
    /// Accepts a message, which may be invalid.
    Accept(bool),
    /// Connects and takes this many steps. The answers to the messages may be lost.
    Forward(usize, bool),
    Save,
    Crash,
    DropOldest,
    LoseTail(usize),
    Snapshot,
    Restore,
}

struct World {
    disk: Disk,
    snapshot: Option<Disk>,
    epochs: ProducerEpochs,
    dead: BTreeSet<u64>,
    /// The cluster's log: epoch id, sequence number and message.
    cluster: Vec<(u64, u64, u64)>,
    invalid: BTreeSet<u64>,
    /// The dropped and dead-lettered messages.
    counted: BTreeSet<u64>,
    ids: u64,
}

impl World {
    fn new() -> World {
        let (disk, snapshot, dead, cluster, invalid, counted, ids) = Default::default();
        let epochs = ProducerEpochs::start(Vec::new(), 0..0, 0);
        World { disk, snapshot, epochs, dead, cluster, invalid, counted, ids }
    }

    fn apply(&mut self, event: Event) {
        self.ids += 1;
        let end = self.disk.log.len() as u64;
        match event {
            Event::Accept(is_invalid) => {
                self.disk.log.push(self.ids);
                self.invalid.extend(is_invalid.then_some(self.ids));
            }
            Event::Forward(steps, is_answered) => self.forward(steps, is_answered),
            Event::Save => {
                for record in self.epochs.changes(&self.disk.epochs.tasks().keys) {
                    self.disk.epochs.apply(&record.step);
                }
            }
            Event::Crash => {
                self.epochs =
                    ProducerEpochs::load(&self.disk.epochs.tasks().keys, 0..end, self.ids);
                self.dead = self.epochs.skipped();
                self.apply(Event::Save);
            }
            Event::DropOldest => {
                self.counted.extend(self.disk.log.get(self.epochs.cursor() as usize));
                self.epochs.drop_below(end.min(self.epochs.cursor() + 1));
            }
            Event::LoseTail(len) => self.cluster.truncate(self.cluster.len().saturating_sub(len)),
            Event::Snapshot => self.snapshot = Some(self.disk.clone()),
            Event::Restore => {
                self.disk = self.snapshot.clone().unwrap_or(self.disk.clone());
                self.apply(Event::Crash);
            }
        }
    }

    fn forward(&mut self, steps: usize, is_answered: bool) {
        let mut index = self.epochs.first_unfinished();
        let mut follows_finished = false;
        for _ in 0..steps {
            let epoch = self.epochs.get(index);
            if !self.epochs.is_durable(index, &self.disk.epochs.tasks().keys) {
                self.apply(Event::Save);
            }
            let last = self.cluster.iter().rfind(|stored| stored.0 == epoch.id);
            let opened = Opened { follows_finished, ..opened(last.map_or(0, |stored| stored.1)) };
            self.ids += 1;
            match self.epochs.resume(index, opened, &self.dead, self.ids) {
                Resume::Back => index -= 1,
                Resume::Forward(next) => (index, follows_finished) = (next, true),
                Resume::Send(from) => {
                    index = self.epochs.prune(index);
                    follows_finished = true;
                    self.send_one(index, from, is_answered);
                }
            }
        }
    }

    fn send_one(&mut self, index: usize, from: u64, is_answered: bool) {
        let end = self.epochs.end(index).min(self.disk.log.len() as u64);
        let Some(offset) = (from..end).find(|offset| !self.dead.contains(offset)) else { return };
        let epoch = self.epochs.get(index);
        let message = self.disk.log[offset as usize];
        self.epochs.mark_sent(index, offset + 1);
        if !self.invalid.contains(&message) {
            self.cluster.push((epoch.id, offset - epoch.first + 1, message));
            if is_answered {
                self.epochs.confirm(index, offset + 1, &self.dead);
            }
        } else if is_answered {
            self.dead.insert(offset);
            self.counted.insert(message);
        }
    }
}

fn opened(last_sequence: u64) -> Opened {
    Opened { last_sequence, target: 1, evicts: false, follows_finished: true }
}

fn histories(faults: Vec<Event>) -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        4 => prop::bool::weighted(0.2).prop_map(Event::Accept),
        3 => (0..8_usize, any::<bool>()).prop_map(
            |(steps, answered)| Event::Forward(steps, answered)
        ),
        2 => prop::sample::select(vec![Event::Save, Event::Crash]),
        2 => prop::sample::select(faults),
    ];
    prop::collection::vec(event, 0..80)
}

fn check(events: Vec<Event>) {
    let mut world = World::new();
    for event in [Event::Save].into_iter().chain(events).chain([Event::Forward(300, true)]) {
        world.apply(event);
    }
    let arrived: Vec<u64> = world.cluster.iter().map(|stored| stored.2).collect();
    assert!(arrived.is_sorted_by(|one, next| one < next), "E2: {arrived:?}");
    for message in &world.disk.log {
        assert!(arrived.contains(message) || world.counted.contains(message), "E1: {message}");
    }
    assert_eq!(world.epochs.cursor(), world.disk.log.len() as u64);
    assert!(world.epochs.0.len() <= FINISHED_EPOCHS_MAX + 1);
}

proptest! {
    #[test]
    fn messages_arrive_once_through_drops_and_lost_tails(
        events in histories(vec![Event::DropOldest, Event::LoseTail(1), Event::LoseTail(3)]),
    ) {
        check(events);
    }

    #[test]
    fn messages_arrive_once_from_restored_snapshots(
        events in histories(vec![Event::Snapshot, Event::Restore]),
    ) {
        check(events);
    }
}

#[test]
fn a_crash_does_not_bring_back_what_was_dropped_before_a_used_epoch() {
    use Event::{Accept, Crash, DropOldest, Forward};
    check(vec![Accept(false), Crash, DropOldest, Accept(false), Forward(3, false), Crash]);
}

#[test]
fn a_dead_letter_before_a_crash_begins_no_run_that_a_snapshot_lacks() {
    use Event::{Accept, Crash, Forward, Restore, Save, Snapshot};
    let before = [Accept(true), Forward(2, true), Save, Accept(false)];
    check([before, [Crash, Snapshot, Forward(2, false), Restore]].concat());
}

#[test]
fn only_a_lost_tail_is_sent_again() {
    for (why, opened, resume, cursor) in [
        ("lost acks", opened(7), Resume::Send(107), 107),
        ("lost tail", opened(2), Resume::Send(102), 102),
        ("lost epoch", opened(0), Resume::Send(100), 100),
        ("evicted", Opened { evicts: true, ..opened(0) }, Resume::Forward(1), 105),
        ("new topic", Opened { target: 2, ..opened(0) }, Resume::Forward(1), 105),
        ("another writer", opened(9), Resume::Forward(1), 105),
    ] {
        let sent = ProducerEpoch {
            stored: 105,
            settled: 105,
            sent: Some(108),
            ..ProducerEpoch::new(1, 100)
        };
        let mut epochs = ProducerEpochs(vec![ProducerEpoch { target: Some(1), ..sent }]);
        assert_eq!(epochs.resume(0, opened, &BTreeSet::new(), 2), resume, "{why}");
        assert_eq!(epochs.cursor(), cursor, "{why}");
    }
}
