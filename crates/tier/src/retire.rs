//! Deletes the remote log of a broker that has left its cluster. No uploader runs garbage
//! collection there any more.
//!
//! Invariant: a log is deleted only if it was explicitly marked as retired, and only after the
//! grace period. Its broker's absence from the catalog is not enough, because the log may belong to
//! another cluster.

use crate::base::{GRACE, is_kept_for_ever};
use crate::objects::{DATA, LOGS, PACKS, STATES};
use crate::place::Store;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStoreExt};
use std::time::SystemTime;

/// Name of the empty marker object whose timestamp records when the log was retired.
const RETIRED: &str = "retired";

/// Marks the remote log in `store` for deletion. All its topics must already have moved to other
/// brokers.
///
/// # Errors
/// Fails if the marker cannot be written.
pub async fn retire(store: &Store) -> Result<(), Error> {
    store.put(&Path::from(RETIRED), Default::default()).await.map(drop)
}

/// Deletes the remote log in `store`, except fences and claims, if it was retired at least a grace
/// period before `now`. Returns the number of objects deleted.
///
/// # Errors
/// Stops at the first object store error; the next call deletes the rest.
pub async fn delete_retired(store: &Store, now: SystemTime) -> Result<usize, Error> {
    match store.head(&Path::from(RETIRED)).await {
        Ok(mark) if SystemTime::from(mark.last_modified) + GRACE <= now => {}
        Ok(_) | Err(Error::NotFound { .. }) => return Ok(0),
        Err(error) => return Err(error),
    }
    let mut gone = 0;
    // Delete checkpoints first, so that none references a missing object.
    for prefix in [STATES, DATA, PACKS, LOGS] {
        let listed: Vec<ObjectMeta> = store.list(Some(&Path::from(prefix))).try_collect().await?;
        for object in listed.iter().filter(|it| prefix != LOGS || !is_kept_for_ever(it)) {
            store.delete(&object.location).await?;
            gone += 1;
        }
    }
    Ok(gone)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{HEAD, entry, state};
    use object_store::memory::InMemory;
    use std::sync::Arc;

    #[tokio::test]
    async fn a_log_goes_once_it_was_marked_for_the_grace_but_for_claims_and_fences() {
        let store: Store = Arc::new(InMemory::new());
        let kept = [(entry(1, 0), 90), (entry(1, 2), HEAD), (Path::from("broker-7/data/1"), 90)];
        let others =
            [entry(1, 1), state(1, 1), "data/1".into(), "pack/1".into()].map(|at| (at, 200));
        for (at, len) in kept.iter().chain(&others) {
            store.put(at, vec![0; *len].into()).await.expect("writes");
        }
        let gone = async |graces| delete_retired(&store, SystemTime::now() + graces * GRACE).await;
        assert_eq!(gone(9).await.expect("looks"), 0, "it is not marked");
        retire(&store).await.expect("marked");
        assert_eq!(gone(0).await.expect("looks"), 0, "the grace period has not passed");
        assert_eq!(gone(1).await.expect("deletes"), others.len());
        for (at, _) in &kept {
            store.head(at).await.expect("it stays");
        }
    }
}
