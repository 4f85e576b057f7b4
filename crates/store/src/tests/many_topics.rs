//! Maintenance of a log with many topics, whose cost per second must not grow with them.

use super::{options, put, topic};
use crate::{Clock, Store, StoreOptions};
use danube_core::{Offset, Tick, TopicId, WallMs};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

#[derive(Debug, Default)]
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn wall(&self) -> WallMs {
        WallMs(self.0.load(Relaxed))
    }

    fn tick(&self) -> Tick {
        Tick(self.0.load(Relaxed))
    }
}

#[test]
fn deletions_share_a_pass_whose_pause_grows_with_the_topics() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::default());
    let options = StoreOptions { clock: clock.clone(), ..options(dir.path()) };
    let store = Store::open(options, &mut |_| {}).unwrap();
    store.set_min_offsets((0..11_000).map(|id| (TopicId(id), Offset(1))));
    let run_round = || store.snapshotter().0.lock().run_round().unwrap();
    run_round();

    let mut checkpoints = Vec::new();
    for second in 1..=10 {
        clock.0.fetch_add(1_000, Relaxed);
        put(&topic(&store, 0), "a write");
        store.delete_topic(TopicId(second));
        run_round();
        checkpoints.push(store.stats().checkpoint);
    }
    assert_eq!(checkpoints, [0, 0, 0, 0, 1, 1, 1, 1, 1, 2]);

    store.rotate_and_wait().unwrap();
    run_round();
    assert_eq!(store.stats().files_sealed, 1, "a full file does not wait");
}
