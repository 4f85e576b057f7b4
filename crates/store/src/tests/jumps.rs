//! Counts and sizes across the jump of offsets that a failover leaves.

use super::copy::import_all;
use super::{open, options, put, topic};
use crate::{Store, StoreOptions, TopicLog};
use danube_core::{Offset, SubscriptionId};

const JUMP: u64 = 1 << 32;
const WORKERS: SubscriptionId = SubscriptionId(1);

fn put_at(store: &Store, log: &TopicLog, offset: u64) {
    store.set_min_offsets([(log.id(), Offset(offset))]);
    assert_eq!(put(log, "task"), Offset(offset));
}

fn backlog(log: &TopicLog) -> u64 {
    log.subscription(WORKERS, Offset(0)).backlog(log.end())
}

#[test]
fn a_jump_before_the_first_message_survives_another_jump_a_move_and_a_restart() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let source = open(dirs[0].path());
    let from = topic(&source, 7);
    put_at(&source, &from, JUMP);
    put_at(&source, &from, 1 << 40);
    assert_eq!(backlog(&from), 2);
    for id in [SubscriptionId::REPLAY_END, SubscriptionId::PURGED] {
        assert_eq!(from.subscription(id, Offset(0)).cursor(), Offset(0));
    }
    let target = open(dirs[1].path());
    import_all(&from, &topic(&target, 7), 1_000);
    assert_eq!(topic(&target, 7).gaps(), from.gaps());
    drop(target);
    assert_eq!(backlog(&topic(&open(dirs[1].path()), 7)), 2);
}

#[test]
fn a_jump_that_an_earlier_release_has_forgotten_is_no_backlog() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let log = topic(&store, 7);
    put_at(&store, &log, JUMP);
    log.topic.state.lock().gaps.clear();
    log.set_subscriptions([(WORKERS, Offset(0))]);
    assert_eq!(backlog(&log), 1);
}

#[test]
fn a_jump_in_both_the_checkpoint_and_the_journal_counts_once() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions { journal_files_keep: 0, ..options(dir.path()) };
    let store = Store::open(options, &mut |_| {}).unwrap();
    let log = topic(&store, 7);
    for _ in 0..100 {
        put(&log, &"x".repeat(1_000));
    }
    put_at(&store, &log, JUMP);
    store.run_maintenance().unwrap();
    drop((log, store));
    let store = open(dir.path());
    assert_eq!(topic(&store, 7).count(), 101);
    assert_eq!(topic(&store, 7).last(2), Offset(99));
}

#[test]
fn the_size_of_a_segment_is_shared_among_its_messages() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let log = topic(&store, 7);
    put(&log, "task");
    put_at(&store, &log, JUMP);
    store.seal().unwrap();
    let half = log.bytes_in(Offset(0)..log.end()) / 2;
    assert_eq!(log.bytes_in(Offset(0)..Offset(1)), half);
    let mut spans = Vec::new();
    log.for_each_span(Offset(0), |span| spans.push((span.first.0..span.end.0, span.bytes)));
    assert_eq!(spans, [(0..1, half), (JUMP..JUMP + 1, half)]);
}
