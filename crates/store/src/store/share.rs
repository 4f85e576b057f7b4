//! Builds the log's shared state from the result of recovery.

use crate::disk::Disk;
use crate::options::StoreOptions;
use crate::options::tuning::Tuned;
use crate::recover::Recovered;
use crate::shared::health::Health;
use crate::shared::queue::Queue;
use crate::shared::waiting::Waits;
use crate::shared::wake::Wake;
use crate::shared::{Counters, Shared};
use crate::topic::Topic;
use parking_lot::{Mutex, RwLock};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

pub(super) fn share(disk: Arc<dyn Disk>, options: StoreOptions, found: Recovered) -> Shared {
    let topics = found.topics.into_iter();
    let topics = topics.map(|(id, state)| (id, Arc::new(Topic::new(id, state)))).collect();
    let counters = Counters::default();
    counters.checkpoint.store(found.checkpoint, Relaxed);
    Shared {
        tuned: Tuned::new(&options),
        topics: RwLock::new(topics),
        commands: Queue::new(options.queue_count_max, options.queue_bytes_max),
        reads: Queue::new(options.read_queue_max, usize::MAX),
        files: Mutex::new(found.files),
        full_below: AtomicU64::new(found.next_sequence),
        shipped_below: AtomicU64::new(u64::MAX),
        cutters: Default::default(),
        settled: AtomicU64::new(found.tip.lsn),
        waits: Waits::default(),
        lent: Mutex::default(),
        disk_full: AtomicBool::new(false),
        can_defer: disk.boot_id().is_some(),
        unnamed: AtomicU64::new(u64::MAX),
        rewrites: AtomicU64::new(0),
        unsafe_from: AtomicU64::new(u64::MAX),
        unsynced: AtomicBool::new(false),
        waits_for_syncs: AtomicBool::new(false),
        spares: Mutex::new(found.spares),
        reserve: AtomicU64::new(0),
        obsolete: Mutex::new(found.obsolete),
        has_deleted: AtomicBool::new(false),
        tail_lost: found.tail_lost,
        unknown: found.unknown,
        lost_progress: found.lost_progress,
        wake: Wake::default(),
        counters,
        health: Health::default(),
        disk,
        options,
    }
}
