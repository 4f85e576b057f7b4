//! Deletes the remote log of a broker that has left its cluster. No uploader runs garbage
//! collection there any more.
//!
//! Invariant: a log is deleted only if it was explicitly marked as retired, and only after the
//! grace period. Its broker's absence from the catalog is not enough, because the log may belong to
//! another cluster.

use crate::objects::{CHECKPOINTS, DATA, LOGS, PACKS};
use crate::remote_checkpoint::{delete_all, is_fence_or_claim};
use crate::remote_store::RemoteStore;
use crate::sweep::leftover_grace_period;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStoreExt};
use std::time::{Duration, SystemTime};

/// Name of the empty marker object whose timestamp records when the log was retired.
const RETIRED: &str = "retired";

/// Marks the remote log in `store` for deletion. All its topics must already have moved to other
/// brokers.
///
/// # Errors
/// Fails if the marker cannot be written.
pub async fn retire(store: &RemoteStore) -> Result<(), Error> {
    store.put(&Path::from(RETIRED), Default::default()).await.map(drop)
}

/// Returns whether the log in `store` is marked as that of a broker that has left its cluster.
pub async fn is_retired(store: &RemoteStore) -> bool {
    store.head(&Path::from(RETIRED)).await.is_ok()
}

/// Deletes the remote log in `store`, except fences and claims, if it was retired at least a grace
/// period before `now`. The setting `erase_after` shortens that period. Returns the number of
/// objects deleted.
///
/// # Errors
/// Stops at the first object store error; the next call deletes the rest.
pub async fn delete_retired(
    store: &RemoteStore,
    now: SystemTime,
    erase_after: Option<Duration>,
) -> Result<usize, Error> {
    let grace = leftover_grace_period(erase_after);
    match store.head(&Path::from(RETIRED)).await {
        Ok(mark) if SystemTime::from(mark.last_modified) + grace <= now => {}
        Ok(_) | Err(Error::NotFound { .. }) => return Ok(0),
        Err(error) => return Err(error),
    }
    let mut deleted = 0;
    // Delete checkpoints first, so that none references a missing object.
    for prefix in [CHECKPOINTS, DATA, PACKS, LOGS] {
        let listed: Vec<ObjectMeta> = store.list(Some(&Path::from(prefix))).try_collect().await?;
        let obsolete =
            listed.into_iter().filter(move |object| prefix != LOGS || !is_fence_or_claim(object));
        deleted += delete_all(store, obsolete.map(|object| object.location)).await?;
    }
    Ok(deleted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{HEADER_BYTES, checkpoint_path, log_object_path};
    use crate::remote_checkpoint::GC_GRACE_PERIOD;
    use danube_core::clock::{GuardedClock, Reading};
    use danube_core::{Tick, WallMs};
    use object_store::memory::InMemory;
    use std::sync::Arc;
    use std::time::UNIX_EPOCH;

    #[tokio::test]
    async fn erasing_deletes_a_retired_log_after_half_of_its_setting() {
        let store: RemoteStore = Arc::new(InMemory::new());
        store.put(&"data/1".into(), vec![0; 200].into()).await.expect("writes");
        retire(&store).await.expect("marked");
        let mark = store.head(&Path::from(RETIRED)).await.expect("exists");
        for (seconds, expected) in [(4, 0), (5, 1)] {
            let now = SystemTime::from(mark.last_modified) + Duration::from_secs(seconds);
            let deleted = delete_retired(&store, now, Some(Duration::from_secs(10))).await;
            assert_eq!(deleted.expect("no store error"), expected);
        }
    }

    #[tokio::test]
    async fn retired_log_is_deleted_after_the_grace_period_except_claims_and_fences() {
        let store: RemoteStore = Arc::new(InMemory::new());
        let kept = [
            (log_object_path(1, 0), 90),
            (log_object_path(1, 2), HEADER_BYTES),
            (Path::from("broker-7/data/1"), 90),
        ];
        let others =
            [log_object_path(1, 1), checkpoint_path(1, 1), "data/1".into(), "pack/1".into()]
                .map(|at| (at, 200));
        for (at, len) in kept.iter().chain(&others) {
            store.put(at, vec![0; *len].into()).await.expect("writes");
        }
        let delete_after = async |periods| {
            delete_retired(&store, SystemTime::now() + periods * GC_GRACE_PERIOD, None).await
        };
        assert_eq!(
            delete_after(9).await.expect("no store error"),
            0,
            "the log is not marked as retired"
        );
        retire(&store).await.expect("marked");
        assert_eq!(
            delete_after(0).await.expect("no store error"),
            0,
            "the grace period has not passed"
        );
        assert_eq!(delete_after(1).await.expect("deletes"), others.len());
        for (at, _) in &kept {
            store.head(at).await.expect("claims, fences and other prefixes are kept");
        }
    }

    #[tokio::test]
    async fn a_clock_jump_of_the_last_hour_does_not_count_towards_the_grace_period() {
        const MINUTE: u64 = 60_000;
        const DAY: i64 = 24 * 3_600_000;
        // A correction that gains time is itself a jump ahead, which is in doubt for an hour.
        for (jump_ms, deleted_at) in [(DAY, 61), (-DAY, 101)] {
            let store: RemoteStore = Arc::new(InMemory::new());
            store.put(&"data/1".into(), vec![0; 200].into()).await.expect("writes");
            retire(&store).await.expect("marked");
            let mark = store.head(&Path::from(RETIRED)).await.expect("exists");
            let retired_at = mark.last_modified.timestamp_millis().unsigned_abs();
            let reading = |minute: u64| {
                let error_ms = if (1..40).contains(&minute) { jump_ms } else { 0 };
                let system = (retired_at + minute * MINUTE - 1).saturating_add_signed(error_ms);
                Reading { system: WallMs(system), steady: Tick(minute * MINUTE) }
            };
            let mut clock = GuardedClock::new(reading(0));
            for minute in 1..=deleted_at {
                clock.update(reading(minute));
                let now = UNIX_EPOCH + Duration::from_millis(clock.horizon().confirmed().0);
                let deleted = delete_retired(&store, now, None).await.expect("no store error");
                assert_eq!(deleted > 0, minute == deleted_at, "{jump_ms}, minute {minute}");
            }
        }
    }
}
