//! Finds damage in the local log, so that it never reaches the replicas.
//!
//! Invariant: a checkpoint of a replicated log is uploaded only if its protected topics are intact,
//! because it makes garbage collection delete the WAL chunks that have their only good copy.

use crate::objects::{DATA, segment_path};
use crate::remote_store::RemoteStore;
use crate::tiered_disk::find_stub_damage;
use danube_core::TopicId;
use danube_store::disk::{is_missing, read_if_present};
use danube_store::{LogSnapshot, LogSnapshotter, MaintenanceError, SnapshotSegment, Store};
use futures::TryStreamExt;
use object_store::path::Path;
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::Arc;

/// Name of a file in the log's directory which records that the log is damaged, until it is
/// replaced.
pub const DAMAGED_FILE: &str = "damaged";
/// The content of `DAMAGED_FILE` once a repair has removed the damage and the affected data.
const REPAIRED: &[u8] = b"repaired\n";
const READ_BYTES: usize = 1 << 20;

/// Returns whether a topic's durability depends on the remote log.
pub type ProtectedTopics = Arc<dyn Fn(TopicId) -> bool + Send + Sync>;

/// Durably records that the log in `dir` is about to be repaired. The broker's next start then uses
/// the remote log to recover the data that the repair removes.
///
/// # Errors
/// Returns the I/O error of the write.
pub fn mark_repaired(dir: &std::path::Path) -> io::Result<()> {
    let mut file = std::fs::File::create(dir.join(DAMAGED_FILE))?;
    file.write_all(REPAIRED)?;
    file.sync_all()?;
    std::fs::File::open(dir)?.sync_all()
}

/// Returns whether [`mark_repaired`] was called for the log in `dir`.
///
/// # Errors
/// Returns the I/O error of the read.
pub fn is_marked_repaired(dir: &std::path::Path) -> io::Result<bool> {
    Ok(read_if_present(&dir.join(DAMAGED_FILE))?.is_some_and(|content| !content.is_empty()))
}

/// Checks the data that an upload of `snapshot` would add to `store` for local damage. Returns the
/// snapshot if it is intact, or else a description of the damage.
pub(crate) async fn check_snapshot(
    store: &RemoteStore,
    snapshot: LogSnapshot,
    is_protected: ProtectedTopics,
) -> Result<Result<LogSnapshot, String>, MaintenanceError> {
    // Without a listing, every segment is checked.
    let stored = stored_segments(store).await.unwrap_or_default();
    let check = move || {
        let is_new = |file: &&SnapshotSegment| {
            !stored.contains(&(segment_path(file), file.len)) && !is_missing(&file.path)
        };
        match snapshot.find_damage(snapshot.files.iter().filter(is_new), &*is_protected) {
            Ok(damage) => Ok(damage.map_or(Ok(snapshot), Err)),
            Err(error) => {
                let dir = snapshot.files.first().and_then(|file| file.path.parent());
                let path = dir.map(Into::into).unwrap_or_default();
                Err(MaintenanceError::Io {
                    action: "check the segments in",
                    path,
                    error: error.to_string(),
                })
            }
        }
    };
    tokio::task::spawn_blocking(check).await.expect("the check does not panic")
}

/// Describes damage that would keep the log in `dir`, which has just been opened, from being
/// uploaded to `store`. Blocks on the disk. Other errors are left for the upload to report.
pub async fn find_local_damage(
    log: &Store,
    dir: &std::path::Path,
    store: &RemoteStore,
    is_protected: ProtectedTopics,
) -> Option<String> {
    if dir.join(DAMAGED_FILE).exists() {
        return Some("the previous start of this broker found damage".to_owned());
    }
    if let Some(damage) = find_journal_damage(log) {
        return Some(damage);
    }
    let snapshot = match log.snapshotter().take() {
        Ok(snapshot) => snapshot,
        Err(error) => return unreadable_segment(&error),
    };
    let stored = stored_segments(store).await;
    let is_stored =
        |object, len| stored.as_ref().is_none_or(|stored| stored.contains(&(object, len)));
    if let Some(damage) =
        snapshot.files.iter().find_map(|file| find_stub_damage(&file.path, is_stored))
    {
        return Some(damage);
    }
    check_snapshot(store, snapshot, is_protected).await.ok()?.err()
}

/// Reads a running log, and describes damage to its journal or to the segments of a topic that
/// `is_protected` accepts. Ends early if `is_cancelled` returns `true`. Blocks on the disk.
///
/// # Errors
/// Fails if the log cannot be read, or the check is cancelled.
pub fn find_damage_in_log(
    log: &LogSnapshotter,
    is_protected: &ProtectedTopics,
    is_cancelled: impl Fn() -> bool,
) -> io::Result<Option<String>> {
    let (snapshot, mut journal) = log.take_with_journal().map_err(io::Error::other)?;
    let files = snapshot.files.iter().take_while(|_| !is_cancelled());
    if let Some(damage) = snapshot.find_damage(files, &**is_protected)? {
        return Ok(Some(damage));
    }
    while !is_cancelled() {
        match journal.next_chunk() {
            Ok(Some(_)) => {}
            Ok(None) => return Ok(None),
            Err(error) => return Ok(Some(format!("{error} in the journal"))),
        }
    }
    Err(io::Error::other("the check of the log was cancelled"))
}

/// Describes damage in the unsealed journal of a log that has just been opened. Blocks on the disk.
pub fn find_journal_damage(log: &Store) -> Option<String> {
    let mut journal = log.wal_reader();
    let error = std::iter::from_fn(|| journal.next_chunk(0, 0, READ_BYTES).transpose())
        .find_map(Result::err);
    match error {
        Some(MaintenanceError::Io { path, error, .. }) if journal.is_at_damage() => {
            Some(format!("{error} in {}", path.display()))
        }
        _ => None,
    }
}

/// Describes the damaged file that has made a snapshot fail, if that is the cause. Blocks on the
/// disk.
pub(crate) fn unreadable_segment(error: &MaintenanceError) -> Option<String> {
    let MaintenanceError::Io { path, .. } = error else { return None };
    error.truncated_segment().or_else(|| find_stub_damage(path, |_, _| true))
}

/// Returns the name and length of each segment in `store`, or `None` if the listing fails.
async fn stored_segments(store: &RemoteStore) -> Option<BTreeSet<(Path, u64)>> {
    let listed = store.list(Some(&Path::from(DATA)));
    listed.map_ok(|object| (object.location, object.size)).try_collect().await.ok()
}
