//! Builds the log's shared state from the result of recovery.

use crate::disk::Disk;
use crate::options::StoreOptions;
use crate::options::tuning::EffectiveTuning;
use crate::recover::RecoveredLog;
use crate::shared::deferred::DeferredAcks;
use crate::shared::drain_space::DrainSpace;
use crate::shared::durability::JournalDurability;
use crate::shared::health::DiskHealth;
use crate::shared::journal_files::JournalFiles;
use crate::shared::losses::RecoveryLosses;
use crate::shared::pins::PinnedFiles;
use crate::shared::queue::Queue;
use crate::shared::space::DiskSpace;
use crate::shared::wake::WakeSignal;
use crate::shared::{LogCounters, SharedLog};
use crate::topic::Topic;
use parking_lot::RwLock;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

pub(super) fn init_shared(
    disk: Arc<dyn Disk>,
    options: StoreOptions,
    recovered: RecoveredLog,
) -> SharedLog {
    let damaged = recovered.topics.values().filter(|state| state.damage.is_some()).count();
    let frames_end = recovered.tip.lsn;
    let topics = recovered.topics.into_iter().map(|(id, mut state)| {
        state.frames_end = frames_end;
        (id, Arc::new(Topic::new(id, state)))
    });
    let topics = topics.collect();
    let counters = LogCounters::default();
    counters.topics_damaged.store(damaged as u64, Relaxed);
    counters.checkpoint.store(recovered.checkpoint, Relaxed);
    SharedLog {
        tuned: EffectiveTuning::new(&options),
        topics: RwLock::new(topics),
        commands: Queue::new(options.queue_count_max, options.queue_bytes_max),
        reads: Queue::new(options.read_queue_max, usize::MAX),
        writer_role: Default::default(),
        files: JournalFiles::new(recovered.files, recovered.next_sequence),
        durability: JournalDurability::new(recovered.tip.lsn),
        deferred_acks: DeferredAcks::default(),
        pinned: PinnedFiles::default(),
        space: DiskSpace::new(recovered.spares, recovered.obsolete),
        drain: DrainSpace::new(),
        can_defer_sync: disk.boot_id().is_some(),
        has_deleted: AtomicBool::new(false),
        has_new_policy: AtomicBool::new(false),
        has_registered: AtomicBool::new(false),
        lacks_tombstones: AtomicBool::new(false),
        losses: RecoveryLosses {
            tail_lost: recovered.tail_lost,
            torn_ends: recovered.torn_ends,
            unattributed_damage: recovered.unattributed_damage,
            lost_progress: recovered.lost_progress,
        },
        wake: WakeSignal::default(),
        wake_expiry: WakeSignal::default(),
        counters,
        health: DiskHealth::default(),
        disk,
        options,
    }
}
