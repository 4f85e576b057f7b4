//! Uploads remote checkpoints and garbage-collects the objects that they make obsolete.
//!
//! A remote checkpoint is the starting point of a restore: it lists the log's sealed files.
//!
//! Invariant: a checkpoint is uploaded only after every file that it references, unless no copy of
//! that file is left. Unreferenced objects are deleted only after a grace period, because a reader
//! may still be using an older checkpoint, and from an object store only after the segments that
//! replace them have been read back.

use crate::fence_record::is_fence_recorded;
use crate::lifecycle::{ObjectState, object_state};
use crate::objects::{
    CHECKPOINTS, DATA, LOGS, ObjectKind, PACKS, RETRY_DELAY, RemoteCheckpoint, checkpoint_path,
    create_with_retry, decode_object, encode_object, is_claim_path, log_object_path,
    parse_checkpoint_path, random_write_id, segment_path,
};
use crate::pack;
use crate::read_back::SegmentVerifier;
use crate::remote_store::RemoteStore;
use crate::segment_upload::{READ_ERROR, upload_segment};
use crate::tiered_disk::retention::UploadedSegment;
use danube_core::WallMs;
use danube_store::{LogSnapshot, SnapshotSegment};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{Error, ObjectMeta, ObjectStoreExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::watch;

/// Segments uploaded concurrently.
const CONCURRENT_UPLOADS: usize = 2;
/// After this many failed uploads of one segment, a checkpoint's upload is abandoned if its
/// snapshot of the log is outdated.
const FAILURES_BEFORE_RETAKE: u32 = 3;
/// How long an unreferenced object is kept before garbage collection deletes it.
pub(crate) const GC_GRACE_PERIOD: Duration = Duration::from_hours(1);

/// The segments of the checkpoints whose upload has begun during a garbage collection. Their age
/// would not protect them if the store's clock had gone back.
pub(crate) type SparedSegments = parking_lot::Mutex<BTreeSet<Path>>;

/// What one run of garbage collection may delete.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GcRules {
    /// How long an object is kept once it is no longer needed.
    pub grace: Duration,
    /// The owner's generation, if its log erases. Packs are then deleted with their first object.
    /// The grace period may be too short for a successor, so nothing is deleted after a fence.
    pub erasing_generation: Option<u64>,
}

impl GcRules {
    pub(crate) const fn with_grace(grace: Duration) -> GcRules {
        GcRules { grace, erasing_generation: None }
    }
}

/// The result of a run of garbage collection.
#[derive(Debug, Default)]
pub(crate) struct Collected {
    deleted: usize,
    /// The oldest checkpoint that is left. `None` if the run was not allowed to delete anything.
    pub oldest_checkpoint: Option<Path>,
}

/// Result of uploading a remote checkpoint.
pub(crate) struct UploadedCheckpoint {
    /// The checkpoint's own object name and length.
    pub at: Path,
    pub len: u64,
    /// Number of the first log object to replay on top of the checkpoint.
    pub from: u64,
    /// Object names of the stored segments that the checkpoint references.
    pub objects: BTreeSet<Path>,
    /// Object names of the referenced segments that were offloaded and have been lost since.
    pub lost: BTreeSet<Path>,
    /// Bytes uploaded for the checkpoint and its new segments.
    pub bytes: u64,
    /// Log sequence number of the first frame that the checkpoint's segments do not contain.
    pub lsn: u64,
    pub files: Vec<UploadedSegment>,
}

/// Returns the object that the newest checkpoint has for the segment with the file number `number`.
pub(crate) async fn find_segment(store: RemoteStore, number: u64) -> Option<Path> {
    let (.., checkpoint) = newest_checkpoint(&store).await.ok()??;
    checkpoint.files.into_iter().find_map(|(file, object)| (file == number).then(|| object.into()))
}

enum SegmentUpload {
    Stored,
    /// The segment is offloaded, and its object is lost.
    Lost(SnapshotSegment),
    GivenUp,
}

/// The numbers that make up a remote checkpoint's object name.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CheckpointName {
    pub(crate) generation: u64,
    /// The sequence number of the next log object to upload. It is raised above the number of the
    /// previous checkpoint if necessary, so that their names differ.
    pub(crate) next: u64,
}

/// Uploads the segments of `snapshot` that the object store lacks, then the remote checkpoint,
/// named after `generation` and its next object number. Retries until it succeeds.
///
/// Returns `None` if a segment's upload keeps failing and the log has shrunk meanwhile. The object
/// store may be full, and then only a newer checkpoint with fewer segments can free space in it.
///
/// `uploaded` lists the segments known to be stored. If it is `None`, as after a start, the object
/// store is listed. `has_journal` resolves to whether the WAL chunks that follow the checkpoint are
/// stored. If they are not, this function also returns `None`.
pub(crate) async fn upload_checkpoint(
    store: &RemoteStore,
    CheckpointName { generation, next }: CheckpointName,
    from: u64,
    catalog_snapshot: Vec<u8>,
    snapshot: LogSnapshot,
    uploaded: Option<BTreeSet<Path>>,
    has_journal: impl Future<Output = bool>,
) -> Option<UploadedCheckpoint> {
    let has_adopted = |uploaded: &BTreeSet<Path>| {
        snapshot
            .files
            .iter()
            .any(|file| file.is_adopted() && !uploaded.contains(&segment_path(file)))
    };
    let uploaded = match uploaded.filter(|uploaded| !has_adopted(uploaded)) {
        Some(uploaded) => uploaded,
        None => list_uploaded(store, &snapshot.files).await,
    };
    let missing =
        snapshot.files.iter().filter(|file| !uploaded.contains(&segment_path(file))).cloned();
    let missing: Vec<SnapshotSegment> = missing.collect();
    let mut bytes: u64 = missing.iter().map(|file| file.len).sum();
    let taken = &snapshot;
    let uploads = futures::stream::iter(missing).map(|file| async move {
        let mut failures = 0;
        while let Err(error) = upload_segment(store, &file).await {
            // Waiting for this segment would keep every later write from becoming restorable.
            if is_irreplaceable(store, &file, &error).await {
                return SegmentUpload::Lost(file);
            }
            failures += 1;
            if failures >= FAILURES_BEFORE_RETAKE && taken.is_outdated() {
                return SegmentUpload::GivenUp;
            }
            tracing::warn!(
                at = %segment_path(&file),
                %error,
                "failed to upload a segment; retrying"
            );
            tokio::time::sleep(RETRY_DELAY).await;
        }
        SegmentUpload::Stored
    });
    let uploads: Vec<_> = uploads.buffer_unordered(CONCURRENT_UPLOADS).collect().await;
    let mut lost = BTreeSet::new();
    for upload in uploads {
        match upload {
            SegmentUpload::Stored => {}
            SegmentUpload::Lost(file) => {
                bytes -= file.len;
                lost.insert(segment_path(&file));
            }
            SegmentUpload::GivenUp => return None,
        }
    }
    let files =
        snapshot.files.iter().map(|file| (file.number, segment_path(file).to_string())).collect();
    let objects = snapshot.files.iter().map(segment_path).filter(|at| !lost.contains(at)).collect();
    let remote_checkpoint = RemoteCheckpoint {
        from,
        files,
        checkpoint: snapshot.checkpoint.clone().into(),
        catalog_snapshot: catalog_snapshot.into(),
    };
    let lsn = snapshot.lsn;
    let stored = |file: &SnapshotSegment| UploadedSegment {
        path: file.path.clone(),
        object: segment_path(file).to_string(),
        len: file.len,
        newest: snapshot.newest.get(&file.number).copied().unwrap_or(WallMs(0)),
    };
    let segments = snapshot.files.iter().map(stored).collect();
    drop(snapshot);
    // A restore uses the newest checkpoint and ignores earlier generations. Uploading the
    // checkpoint before the journal that follows it would hide writes that an earlier generation
    // acknowledged.
    if !has_journal.await {
        return None;
    }
    let id = random_write_id();
    let at = self::checkpoint_path(generation, next);
    let remote_checkpoint = encode_object(ObjectKind::Checkpoint, id, &remote_checkpoint.encode());
    let len = remote_checkpoint.len() as u64;
    // The name is unique: it holds this generation and a number above those of its earlier
    // checkpoints.
    create_with_retry(store, &at, id, remote_checkpoint.into()).await;
    let bytes = bytes + len;
    Some(UploadedCheckpoint { at, len, from, objects, lost, bytes, lsn, files: segments })
}

/// Returns whether an upload failed because the segment is offloaded and its object is lost.
async fn is_irreplaceable(store: &RemoteStore, file: &SnapshotSegment, error: &Error) -> bool {
    matches!(error, Error::Generic { store: READ_ERROR, .. })
        && matches!(tokio::fs::try_exists(&file.path).await, Ok(false))
        && object_state(store, &segment_path(file))
            .await
            .is_ok_and(|found| found != ObjectState::Readable { len: file.len })
}

/// Returns the newest readable remote checkpoint with its generation and upload time.
pub(crate) async fn newest_checkpoint(
    store: &RemoteStore,
) -> Result<Option<(u64, std::time::SystemTime, RemoteCheckpoint)>, Error> {
    let found = find_newest_checkpoint(store).await?;
    Ok(found.map(|found| (found.generation, found.stored, found.checkpoint)))
}

/// A remote checkpoint that has been read.
pub(crate) struct FoundCheckpoint {
    pub at: Path,
    pub generation: u64,
    stored: std::time::SystemTime,
    pub checkpoint: RemoteCheckpoint,
}

/// Returns whether the checkpoint `at` has been deleted. Garbage collection deletes none of its
/// objects before that.
pub(crate) async fn is_collected(store: &RemoteStore, at: &Path) -> Result<bool, Error> {
    match store.head(at).await {
        Ok(_) => Ok(false),
        Err(Error::NotFound { .. }) => Ok(true),
        Err(error) => Err(error),
    }
}

/// Returns the error of a reader whose checkpoint has been deleted.
pub(crate) fn overtaken() -> Error {
    let why = "the log's owner has deleted the checkpoint that was being read; try again, and \
               raise `cluster wal --erase-after` if this persists";
    Error::Generic { store: "checkpoint", source: why.into() }
}

/// Returns the newest readable remote checkpoint.
pub(crate) async fn find_newest_checkpoint(
    store: &RemoteStore,
) -> Result<Option<FoundCheckpoint>, Error> {
    let paths = store.list(Some(&Path::from(CHECKPOINTS))).map_ok(|object| object.location);
    let paths: BTreeSet<Path> = paths.try_collect().await?;
    for path in paths.iter().rev() {
        let Some((generation, _)) = parse_checkpoint_path(path) else { continue };
        let object = match store.get(path).await {
            // The listing may lag behind a deletion.
            Err(Error::NotFound { .. }) => continue,
            object => object?,
        };
        let stored = object.meta.last_modified.into();
        let bytes = object.bytes().await?;
        let checkpoint = decode_object(&bytes).filter(|(kind, _)| *kind == ObjectKind::Checkpoint);
        match checkpoint.and_then(|(_, body)| RemoteCheckpoint::decode(&body)) {
            Some(checkpoint) => {
                let at = path.clone();
                return Ok(Some(FoundCheckpoint { at, generation, stored, checkpoint }));
            }
            None => {
                tracing::warn!(
                    %path,
                    "a remote checkpoint is damaged; falling back to an earlier one"
                )
            }
        }
    }
    Ok(None)
}

/// Returns the object names of those `files` that are stored at their full length. Retries until
/// listing succeeds.
async fn list_uploaded(store: &RemoteStore, files: &[SnapshotSegment]) -> BTreeSet<Path> {
    let expected_lens: BTreeMap<Path, u64> =
        files.iter().map(|file| (segment_path(file), file.len)).collect();
    loop {
        let listed = store.list(Some(&Path::from(DATA))).try_filter_map(|object| {
            let is_whole = expected_lens.get(&object.location) == Some(&object.size);
            std::future::ready(Ok(is_whole.then_some(object.location)))
        });
        match listed.try_collect().await {
            Ok(uploaded) => return uploaded,
            Err(error) => {
                tracing::warn!(%error, "failed to list segments in the object store; retrying")
            }
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Runs garbage collection on the object store and logs the result. Stops early when `interrupt`
/// changes or closes. What is left after a failure or an interruption is deleted by the next run.
/// Returns `None` unless it has finished. `verifier` is `None` for replicas, which verify their own
/// data.
pub(crate) async fn run_gc(
    store: &RemoteStore,
    rules: GcRules,
    verifier: Option<&SegmentVerifier>,
    spared: &SparedSegments,
    interrupt: watch::Receiver<()>,
) -> Option<Collected> {
    let collected = collect_garbage(store, rules, verifier, spared, interrupt.clone()).await;
    match &collected {
        Ok(Collected { deleted: 0, .. }) => {}
        Ok(Collected { deleted, .. }) => tracing::debug!(deleted, "deleted unreferenced objects"),
        Err(error) => {
            tracing::warn!(
                %error,
                "garbage collection of the object store failed; the next run will retry"
            )
        }
    }
    collected.ok().filter(|_| interrupt.has_changed().is_ok_and(|is_interrupted| !is_interrupted))
}

/// Returns whether a log object is a fence (header only) or an ownership claim. These are never
/// deleted, because they keep former owners from writing.
pub(crate) fn is_fence_or_claim(object: &ObjectMeta) -> bool {
    object.size <= crate::objects::HEADER_BYTES as u64 || is_claim_path(&object.location)
}

/// Deletes the objects that [`find_garbage`] finds.
async fn collect_garbage(
    store: &RemoteStore,
    rules: GcRules,
    verifier: Option<&SegmentVerifier>,
    spared: &SparedSegments,
    mut interrupt: watch::Receiver<()>,
) -> Result<Collected, Error> {
    let find = async {
        let Some(verifier) = verifier else { return find_garbage(store, rules, None).await };
        let Some(verified) = verifier.verify_newest().await else { return Ok(Garbage::default()) };
        find_garbage(store, rules, Some(&verified)).await
    };
    let mut garbage = tokio::select! {
        biased;
        _ = interrupt.changed() => return Ok(Collected::default()),
        garbage = find => garbage?,
    };
    garbage.others.retain(|path| !spared.lock().contains(path));
    let mut deleted = 0;
    // Delete checkpoints first, so that none references a missing object.
    for paths in [garbage.checkpoints, garbage.others] {
        // Requests already sent are awaited, not cancelled: a late delete could remove a segment
        // that an adoption has stored under the same name.
        let interrupt = interrupt.clone();
        let paths =
            paths.into_iter().take_while(move |_| interrupt.has_changed().ok() == Some(false));
        deleted += delete_all(store, paths).await?;
    }
    Ok(Collected { deleted, oldest_checkpoint: garbage.oldest_checkpoint })
}

/// Deletes objects in bulk, in no particular order, and returns their number. An object that is
/// already gone counts as deleted.
///
/// # Errors
/// Returns the first error, after the requests already sent have ended.
pub(crate) async fn delete_all(
    store: &RemoteStore,
    paths: impl Iterator<Item = Path> + Send + 'static,
) -> Result<usize, Error> {
    let has_failed = Arc::new(AtomicBool::new(false));
    let should_stop = Arc::clone(&has_failed);
    let paths = paths.take_while(move |_| !should_stop.load(Relaxed));
    let mut results = store.delete_stream(futures::stream::iter(paths.map(Ok)).boxed());
    let mut deleted = Ok(0);
    while let Some(result) = results.next().await {
        deleted = deleted.and_then(|count| match result {
            Ok(_) | Err(Error::NotFound { .. }) => Ok(count + 1),
            Err(error) => Err(error),
        });
        has_failed.store(deleted.is_err(), Relaxed);
    }
    deleted
}

/// Objects that garbage collection may delete.
#[derive(Default)]
struct Garbage {
    checkpoints: Vec<Path>,
    /// Segments, log objects and packs.
    others: Vec<Path>,
    /// The oldest checkpoint that is not garbage.
    oldest_checkpoint: Option<Path>,
}

/// Finds the objects that no live checkpoint needs and that are older than the grace period. Age is
/// measured against the newest checkpoint's timestamp, so only the object store's clock is used.
/// The checkpoint `verified` stays live, because no later one is known to be intact.
async fn find_garbage(
    store: &RemoteStore,
    GcRules { grace, erasing_generation }: GcRules,
    verified: Option<&Path>,
) -> Result<Garbage, Error> {
    let list =
        |prefix: &str| store.list(Some(&Path::from(prefix))).try_collect::<Vec<ObjectMeta>>();
    let mut checkpoints = list(CHECKPOINTS).await?;
    checkpoints.sort_by(|a, b| a.location.cmp(&b.location));
    let Some(newest) = checkpoints.last() else { return Ok(Garbage::default()) };
    let now = newest.last_modified;
    // A successor records its fence before it chooses a checkpoint. If there is no record yet, it
    // will choose none that is older than the newest one listed here.
    if let Some(generation) = erasing_generation
        && is_fence_recorded(store, generation).await?
    {
        return Ok(Garbage::default());
    }
    let is_old = |object: &ObjectMeta| {
        (now - object.last_modified).to_std().is_ok_and(|age| age > grace || grace.is_zero())
    };
    // A checkpoint stays live until its successor is older than the grace period.
    let may_delete = |object: &ObjectMeta| verified.is_none_or(|kept| object.location < *kept);
    let superseded =
        checkpoints.windows(2).filter(|pair| may_delete(&pair[0]) && is_old(&pair[1])).count();
    let superseded_paths =
        checkpoints.drain(..superseded).map(|object| object.location).collect::<Vec<Path>>();
    let mut referenced = BTreeSet::new();
    let mut replay_start = None;
    for object in &checkpoints {
        let bytes = store.get(&object.location).await?.bytes().await?;
        let (Some((_, body)), Some((generation, _))) =
            (decode_object(&bytes), parse_checkpoint_path(&object.location))
        else {
            // An unreadable checkpoint could reference any object, so delete nothing.
            return Ok(Garbage::default());
        };
        let Some(checkpoint) = RemoteCheckpoint::decode(&body) else {
            return Ok(Garbage::default());
        };
        referenced.extend(checkpoint.files.into_values().map(Path::from));
        replay_start.get_or_insert((generation, checkpoint.from));
    }
    let Some((generation, from)) = replay_start else { return Ok(Garbage::default()) };
    let files = list(DATA)
        .await?
        .into_iter()
        .filter(|object| is_old(object) && !referenced.contains(&object.location));
    let is_obsolete = |object: &ObjectMeta| {
        is_old(object)
            && !is_fence_or_claim(object)
            && object.location < log_object_path(generation, from)
    };
    let entries = list(LOGS).await?.into_iter().filter(is_obsolete);
    let packs = list(PACKS).await?.into_iter().filter(|object| {
        let at = &object.location;
        let has_erased_part =
            erasing_generation.is_some() && pack::begins_before(at, generation, from);
        is_old(object) && (has_erased_part || *at < pack::listing_offset(generation, from))
    });
    let others = files.chain(entries).chain(packs).map(|object| object.location);
    let oldest_checkpoint = checkpoints.first().map(|object| object.location.clone());
    Ok(Garbage { checkpoints: superseded_paths, others: others.collect(), oldest_checkpoint })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{HEADER_BYTES, generation_prefix};
    use danube_core::upload::WriteId;
    use object_store::memory::InMemory;

    async fn objects(store: &RemoteStore) -> BTreeSet<String> {
        let listed = store.list(None).map_ok(|object| object.location.to_string());
        listed.try_collect().await.expect("lists")
    }

    async fn write(store: &RemoteStore, at: &Path, len: usize) {
        store.put(at, vec![0; len].into()).await.expect("writes");
    }

    async fn write_checkpoint(
        store: &RemoteStore,
        generation: u64,
        next: u64,
        from: u64,
        files: [u64; 2],
    ) {
        let files = files.map(|file| (file, format!("{DATA}/{file}"))).into();
        let remote_checkpoint = RemoteCheckpoint {
            from,
            files,
            checkpoint: b"c".as_slice().into(),
            catalog_snapshot: "{}".into(),
        };
        let bytes = encode_object(ObjectKind::Checkpoint, WriteId(1), &remote_checkpoint.encode());
        store.put(&checkpoint_name(generation, next), bytes.into()).await.expect("writes");
    }

    fn checkpoint_name(generation: u64, next: u64) -> Path {
        crate::objects::checkpoint_path(generation, next)
    }

    #[tokio::test]
    async fn an_erasing_gc_deletes_packs_with_their_first_object_and_nothing_after_a_fence() {
        for is_fenced in [false, true] {
            let store: RemoteStore = Arc::new(InMemory::new());
            let pack = pack::listing_offset(1, 9);
            write(&store, &pack, 100).await;
            write_checkpoint(&store, 1, 1, 1, [1, 2]).await;
            write_checkpoint(&store, 1, 9, 5, [1, 2]).await;
            if is_fenced {
                crate::fence_record::record_fence(&store, 1).await;
            }
            let interrupt = watch::Sender::new(());
            let rules = GcRules { grace: Duration::ZERO, erasing_generation: Some(1) };
            let spared = SparedSegments::default();
            let collected =
                run_gc(&store, rules, None, &spared, interrupt.subscribe()).await.unwrap();
            assert_eq!(collected.oldest_checkpoint, (!is_fenced).then(|| checkpoint_name(1, 9)));
            for at in [pack, checkpoint_name(1, 1)] {
                assert_eq!(store.head(&at).await.is_ok(), is_fenced, "{at}");
            }
        }
    }

    #[tokio::test]
    async fn gc_deletes_unreferenced_objects_after_the_grace_period_but_keeps_fences_and_claims() {
        let store: RemoteStore = Arc::new(InMemory::new());
        for file in 1..=4 {
            write(&store, &Path::from(format!("{DATA}/{file}")), 100).await;
        }
        // Generation 1 is fenced at object 3; generation 2 is still open.
        for (generation, number, len) in [
            (1, 0, 90),
            (1, 1, 200),
            (1, 2, 200),
            (1, 3, HEADER_BYTES),
            (2, 0, 90),
            (2, 1, 200),
            (2, 2, 200),
        ] {
            write(&store, &log_object_path(generation, number), len).await;
        }
        let packs = [pack::listing_offset(2, 1), pack::listing_offset(2, 2)];
        for at in &packs {
            write(&store, at, 100).await;
        }
        write_checkpoint(&store, 1, 1, 1, [1, 2]).await;
        write_checkpoint(&store, 2, 1, 1, [2, 3]).await;
        write_checkpoint(&store, 2, 3, 2, [3, 4]).await;
        for other in ["committed", "cluster/id", "buffer/1"] {
            write(&store, &other.into(), 200).await;
        }
        let interrupt = watch::Sender::new(());
        let spared = SparedSegments::default();
        let collect = async |grace| {
            let rules = GcRules::with_grace(grace);
            let collected =
                collect_garbage(&store, rules, None, &spared, interrupt.subscribe()).await;
            collected.map(|collected| collected.deleted)
        };
        let before = objects(&store).await;
        assert_eq!(
            collect(GC_GRACE_PERIOD).await.expect("GC succeeds"),
            0,
            "every object is within the grace period"
        );
        assert_eq!(objects(&store).await, before);
        let deleted = collect(Duration::ZERO).await.expect("GC succeeds");
        let after = objects(&store).await;
        let missing: Vec<&String> = before.difference(&after).collect();
        let at = |generation, number| log_object_path(generation, number).to_string();
        let expected =
            [format!("{DATA}/1"), format!("{DATA}/2"), at(1, 1), at(1, 2), at(2, 1)].into_iter();
        let expected = expected.chain(
            [packs[0].clone(), checkpoint_name(1, 1), checkpoint_name(2, 1)].map(String::from),
        );
        assert_eq!(missing, expected.collect::<Vec<String>>().iter().collect::<Vec<_>>());
        assert_eq!(deleted, missing.len());
        assert!(
            after.iter().any(|name| name.starts_with(generation_prefix(1).as_ref())),
            "the fence is kept"
        );
        // An unreadable checkpoint could reference any object, so nothing is deleted.
        store.put(&checkpoint_name(2, 3), "damaged".into()).await.expect("writes");
        assert_eq!(collect(Duration::ZERO).await.expect("GC succeeds"), 0);
    }
}
