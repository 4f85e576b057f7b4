//! Tells a lost object from the end of a log.
//!
//! Several objects are uploaded at once, so a crash can leave a gap with later objects behind it.
//! That gap is the end of the log. A gap is damage only if the owner had seen the missing object
//! stored. Two records show that: each WAL chunk's write id names the last object that was
//! committed before it, and the object `committed` names a recent one, which covers the end of an
//! idle log.

use crate::objects::{generation_prefix, identify_object, log_object_path, random_write_id};
use crate::pack;
use crate::remote_store::RemoteStore;
use danube_core::upload::{ObjectContent, WriteId};
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const MARKER: &str = "committed";
/// How long the log must be idle before the marker is updated. Some object stores allow only one
/// write per second to a name.
const IDLE_DELAY: Duration = Duration::from_millis(1_500);
/// Interval between updates of the marker while the log keeps growing.
const BUSY_INTERVAL: Duration = Duration::from_secs(30);
/// The magic number in the first 32 bits of a WAL chunk's write id (the unique id in its header).
/// It shows that the next 16 bits are the low bits of the last committed object's number.
const TAG: u128 = 0xc0b1_77ed;
/// How many objects release 5f07a24, whose write ids have no tag, uploads at once.
const UNTAGGED_IN_FLIGHT_MAX: u64 = 4;
/// How many of the last objects are read for their write ids.
const WITNESSES_MAX: usize = 8;

/// Records that a generation has a remote checkpoint, and that its objects up to `objects` were
/// committed.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Marker {
    pub generation: u64,
    pub objects: u64,
    /// A log sequence number that those objects had reached. It outlives their loss.
    #[serde(default)]
    pub end: u64,
}

/// What the object store shows of the end of a generation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GenerationEnd {
    /// Every object up to this number was part of the log, whether or not it still exists.
    pub committed: u64,
    /// The first number after `committed` that has no object.
    pub next: u64,
}

/// Returns a random write id for a WAL chunk that is uploaded after object `committed` was stored.
pub(crate) fn write_id(committed: u64) -> WriteId {
    WriteId(TAG << 96 | u128::from(committed as u16) << 80 | random_write_id().0 >> 48)
}

/// Returns the last object that is known to have been committed before object `number` was sent.
fn committed_before(number: u64, WriteId(id): WriteId) -> u64 {
    let distance = if id >> 96 == TAG {
        u64::from((number as u16).wrapping_sub((id >> 80) as u16))
    } else {
        UNTAGGED_IN_FLIGHT_MAX
    };
    number.saturating_sub(distance)
}

/// Reads the marker. A damaged one counts as absent, since it is only additional evidence.
pub(crate) async fn read_marker(store: &RemoteStore) -> Result<Option<Marker>, Error> {
    match store.get(&Path::from(MARKER)).await {
        Ok(object) => Ok(serde_json::from_slice(&object.bytes().await?).ok()),
        Err(Error::NotFound { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Keeps the marker close to the object number in `committed`, until its sender is dropped.
pub(crate) async fn keep_marker(
    store: RemoteStore,
    generation: u64,
    mut committed: watch::Receiver<u64>,
    journal_end: watch::Receiver<u64>,
) {
    let mut is_due = committed.changed().await.is_ok();
    while is_due {
        let objects = *committed.borrow_and_update();
        let marker = Marker { generation, objects, end: *journal_end.borrow() };
        let json = serde_json::to_vec(&marker).expect("a marker serializes to JSON");
        // An owner that was paused must not replace the marker of the generation after its own.
        if matches!(read_marker(&store).await, Ok(Some(found)) if found.generation > generation) {
            return;
        }
        if let Err(error) = store.put(&Path::from(MARKER), json.into()).await {
            tracing::debug!(%error, "failed to record the last committed object; retrying");
            sleep(IDLE_DELAY).await;
            is_due = committed.has_changed().is_ok();
            continue;
        }
        is_due = committed.changed().await.is_ok();
        let latest = Instant::now() + BUSY_INTERVAL;
        while Instant::now() < latest
            && matches!(timeout(IDLE_DELAY, committed.changed()).await, Ok(Ok(())))
        {}
    }
}

/// Finds the end of `generation`, searching from object `from`.
pub(crate) async fn find_end(
    store: &RemoteStore,
    generation: u64,
    from: u64,
) -> Result<GenerationEnd, Error> {
    let (gap, marker) =
        tokio::try_join!(pack::first_missing(store, generation, from), read_marker(store))?;
    let marker = marker.filter(|marker| marker.generation == generation);
    let mut committed = marker.map_or(0, |marker| marker.objects);
    let prefix = generation_prefix(generation);
    let later = store.list_with_offset(Some(&prefix), &log_object_path(generation, gap));
    let later = later.try_filter_map(|object| {
        std::future::ready(Ok(object.location.filename().and_then(|name| name.parse::<u64>().ok())))
    });
    let mut later: Vec<u64> = later.try_collect().await?;
    later.sort_unstable();
    let mut witnesses = 0;
    while witnesses < WITNESSES_MAX
        && let Some(number) = later.pop()
    {
        // Fences show nothing, and earlier versions added one with each attempt to fail over.
        let found = identify_object(store, &log_object_path(generation, number)).await;
        if let Some(ObjectContent::Batch(id)) = found {
            committed = committed.max(committed_before(number, id));
            witnesses += 1;
        }
    }
    let next = if committed < gap {
        gap
    } else {
        pack::first_missing(store, generation, committed.saturating_add(1)).await?
    };
    Ok(GenerationEnd { committed, next })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{ObjectKind, encode_object};
    use crate::stored_catalog::{newest_catalog_snapshot, record_recoveries};
    use object_store::memory::InMemory;
    use std::sync::Arc;

    /// Returns the end of a generation that has the given objects, each with its write id.
    async fn end_of(objects: &[(u64, WriteId)], marker: Option<u64>) -> (u64, u64) {
        let store: RemoteStore = Arc::new(InMemory::new());
        for (number, id) in objects {
            let object = encode_object(ObjectKind::CatalogSnapshot, *id, b"body");
            store.put(&log_object_path(1, *number), object.into()).await.unwrap();
        }
        if let Some(objects) = marker {
            let json = serde_json::to_vec(&Marker { generation: 1, objects, end: 0 }).unwrap();
            store.put(&Path::from(MARKER), json.into()).await.unwrap();
        }
        let end = find_end(&store, 1, 1).await.unwrap();
        (end.committed, end.next)
    }

    #[tokio::test]
    async fn a_gap_is_the_end_only_if_nothing_shows_that_its_object_was_committed() {
        let first = (1, write_id(0));
        assert_eq!(end_of(&[first, (3, write_id(1))], None).await, (1, 2), "2 was in flight");
        assert_eq!(end_of(&[first, (3, write_id(2))], None).await, (2, 4));
        assert_eq!(end_of(&[first, (900, write_id(899))], None).await, (899, 901));
        assert_eq!(end_of(&[first], Some(2)).await, (2, 3), "the last object is lost");
        assert_eq!(end_of(&[first, (5, WriteId(7))], None).await, (1, 2));
        assert_eq!(end_of(&[first, (6, WriteId(7))], None).await, (2, 3));
    }

    #[tokio::test]
    async fn fences_do_not_hide_the_chunk_that_shows_a_loss() {
        let store: RemoteStore = Arc::new(InMemory::new());
        let chunk = encode_object(ObjectKind::CatalogSnapshot, write_id(1), b"body");
        store.put(&log_object_path(1, 2), chunk.into()).await.unwrap();
        for number in 3..20 {
            let fence = encode_object(ObjectKind::Fence, WriteId(0), &[]);
            store.put(&log_object_path(1, number), fence.into()).await.unwrap();
        }
        assert_eq!(find_end(&store, 1, 1).await.unwrap().committed, 1);
    }

    #[test]
    fn a_write_id_names_the_committed_object_across_a_wrap_of_its_bits() {
        for committed in [0, 65_534, 65_535, 65_536, 1 << 40] {
            assert_eq!(committed_before(committed + 3, write_id(committed)), committed);
        }
    }

    async fn mark(store: &RemoteStore, generation: u64) {
        let (tx, committed) = watch::channel(0);
        tx.send_replace(5);
        drop(tx);
        keep_marker(store.clone(), generation, committed, watch::channel(9).1).await;
    }

    #[tokio::test]
    async fn a_paused_owner_does_not_replace_the_marker_of_a_later_generation() {
        let store: RemoteStore = Arc::new(InMemory::new());
        for (generation, expected) in [(1, 1), (2, 2), (1, 2)] {
            mark(&store, generation).await;
            assert_eq!(read_marker(&store).await.unwrap().unwrap().generation, expected);
        }
    }

    #[tokio::test]
    async fn a_missing_checkpoint_is_damage_unless_the_log_is_retired() {
        let store: RemoteStore = Arc::new(InMemory::new());
        mark(&store, 1).await;
        assert!(newest_catalog_snapshot(&store).await.unwrap().damage.is_some());
        crate::retire(&store).await.unwrap();
        assert_eq!(newest_catalog_snapshot(&store).await.unwrap().damage, None);
    }

    #[tokio::test]
    async fn recoveries_are_not_recorded_in_a_store_that_lacks_the_generation() {
        let empty_mount_point: RemoteStore = Arc::new(InMemory::new());
        assert!(record_recoveries(&empty_mount_point, 2, 1).await.is_err());
        assert!(empty_mount_point.head(&"log/0000000002/recoveries".into()).await.is_err());
    }

    #[tokio::test]
    async fn recoveries_count_only_for_the_generation_that_has_a_checkpoint() {
        let store: RemoteStore = Arc::new(InMemory::new());
        store.put(&log_object_path(2, 0), "claim".into()).await.unwrap();
        record_recoveries(&store, 2, 1).await.unwrap();
        for (generation, expected) in [(1, 0), (2, 1)] {
            mark(&store, generation).await;
            assert_eq!(newest_catalog_snapshot(&store).await.unwrap().recoveries, Some(expected));
        }
    }
}
