//! The log of a broker that has left its cluster: nobody stores a state there any more, so nothing would ever be deleted.
//!
//! Law: only a log that was marked goes, after the grace. That no catalog knows its broker is not enough: it may be another
//! cluster's.

use crate::base::{GRACE, is_kept_for_ever};
use crate::objects::{DATA, LOGS, PACKS, STATES};
use crate::place::Store;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStoreExt};
use std::time::SystemTime;

/// An empty object that says since when nobody needs the log beside it.
const RETIRED: &str = "retired";

/// Marks the log in `store`, all of whose topics are in others.
///
/// # Errors
/// The store refuses.
pub async fn retire(store: &Store) -> Result<(), Error> {
    store.put(&Path::from(RETIRED), Default::default()).await.map(drop)
}

/// Deletes the log in `store` if it was marked long enough before `now`; how many objects.
///
/// # Errors
/// The store refuses; the rest goes with the next call.
pub async fn delete_retired(store: &Store, now: SystemTime) -> Result<usize, Error> {
    match store.head(&Path::from(RETIRED)).await {
        Ok(mark) if SystemTime::from(mark.last_modified) + GRACE <= now => {}
        Ok(_) | Err(Error::NotFound { .. }) => return Ok(0),
        Err(error) => return Err(error),
    }
    let mut gone = 0;
    // States first: none may name what is not there.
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
        assert_eq!(gone(0).await.expect("looks"), 0, "somebody may still read it");
        assert_eq!(gone(1).await.expect("deletes"), others.len());
        for (at, _) in &kept {
            store.head(at).await.expect("it stays");
        }
    }
}
