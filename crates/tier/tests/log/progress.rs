//! Large progress travels in its own files.

use super::{dir, open, open_remote, open_restored, start_uploader, wait_for_upload};
use danube_core::delivery::{ProgressRecord, ProgressStep};
use danube_core::{Epoch, Offset, SubscriptionId, TopicId, WalSyncMode};
use danube_tier::{RestoreMode, begin_generation, restore};
use tokio::sync::oneshot;
use tokio::task::block_in_place;

#[tokio::test(flavor = "multi_thread")]
async fn it_is_restored_and_a_new_owner_opens_it_without_remote_storage() {
    let local_dir = dir();
    let shared = dir();
    let (at, shared) = open_remote(shared.path());
    let old = open(local_dir.path(), 1);
    old.allow_progress_files();
    let log = old.topic(TopicId(1), Epoch(1));
    let acks = (1..20_000).step_by(2).map(|first| ProgressRecord {
        subscription: SubscriptionId(1),
        step: ProgressStep::Finished { first: Offset(first), end: Offset(first + 1) },
    });
    let (tx, rx) = oneshot::channel();
    log.record(acks.collect(), WalSyncMode::FsyncBatch, |done| tx.send(done).unwrap());
    rx.await.unwrap().unwrap();
    old.rotate_and_wait().unwrap();
    old.run_maintenance().unwrap();
    let generation = begin_generation(&shared, &at, local_dir.path(), 1).await.unwrap();
    let (_uploader, mut progress) = start_uploader(&old, &shared, generation, u64::MAX);
    super::publish(&log, "a task".to_owned()).await;
    wait_for_upload(&mut progress, old.sync().unwrap()).await;

    for mode in [RestoreMode::Copy, RestoreMode::Failover, RestoreMode::ForceTakeOver] {
        let restored = dir();
        restore(&shared, &at, restored.path(), mode, |_| None, |_| {}).await.unwrap();
        let new = block_in_place(|| match mode {
            RestoreMode::Failover => open_restored(restored.path(), 2, &shared),
            _ => open(restored.path(), 2),
        });
        let copy = new.topic(TopicId(1), Epoch(2));
        assert_eq!(copy.damage(), None);
        assert!(copy.has_large_progress() && copy.subscriptions() == log.subscriptions());
    }
}
