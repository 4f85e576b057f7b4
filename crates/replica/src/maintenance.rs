//! A replica's background work: fetching missing blobs, freeing disk space and scrubbing.

use crate::client::GroupClient;
use crate::group::Groups;
use crate::replica::{Replica, retry};
use crate::types::{ENTRY_BYTES_MAX, entry_bytes};
use bytes::Bytes;
use danube_wire::peer::object_command::Command;
use danube_wire::peer::{Blob, DeleteObjects};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Interval between checks for missing and unneeded files.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const SCRUB_BYTES_PER_SECOND: f64 = (32 << 20) as f64;
/// The pause after a pass of the scrub is this long, plus [`SCRUB_PAUSE_FACTOR`] times the pass.
const SCRUB_PAUSE_MIN: Duration = Duration::from_secs(10);
const SCRUB_PAUSE_FACTOR: u32 = 9;

/// Runs until the replica's files are found to be damaged or unusable.
pub(crate) async fn run(groups: &Arc<Groups>, replica: &Replica) -> io::Error {
    tokio::select! {
        biased;
        never = fetch_missing(groups, replica) => match never {},
        Err(error) = free_space(replica) => error,
        Err(error) = scrub(groups, replica) => error,
    }
}

async fn fetch_missing(groups: &Arc<Groups>, replica: &Replica) -> Infallible {
    let client = GroupClient::new(Arc::clone(groups), replica.link.owner, Some(replica.link.epoch));
    loop {
        let missing: Vec<_> =
            replica.index.read().blobs().filter(|blob| !replica.blobs.has(blob)).copied().collect();
        // Some of them may be on their way here.
        sleep(CHECK_INTERVAL).await;
        for blob in missing {
            if replica.blobs.has(&blob)
                || replica.index.read().is_garbage(&blob, replica.link.epoch)
            {
                continue;
            }
            let was_damaged = replica.blobs.is_damaged(&blob);
            let Ok(data) = client.read_blob(blob, 0..blob.len).await else {
                delete_if_lost(&client, replica, blob).await;
                continue;
            };
            if let Err(fault) = replica.blobs.write(blob, data).await.map_err(retry) {
                tracing::warn!(owner = %replica.link.owner, %fault, "cannot store a part of a broker's log in its replica");
                sleep(SCRUB_PAUSE_MIN).await;
                break;
            }
            groups.counters.lock().repairs += u64::from(was_damaged);
        }
    }
}

/// Deletes the object of a blob that was lost with the majority of an earlier epoch. The owner's scrub
/// then uploads it again, and a failover sees it as missing instead of waiting for it.
async fn delete_if_lost(client: &GroupClient, replica: &Replica, blob: Blob) {
    if !replica.is_leader() || blob.epoch == replica.link.epoch || !client.is_lost(blob).await {
        return;
    }
    let Some(name) = replica.index.read().name_of(&blob) else { return };
    let delete = DeleteObjects { names: vec![name.clone()], reservations: Vec::new() };
    if client.propose(Command::Delete(delete), Bytes::new()).await.is_ok() {
        tracing::warn!(owner = %replica.link.owner, name, "no remaining replica has this object of a broker's log");
    }
}

async fn free_space(replica: &Replica) -> io::Result<Infallible> {
    loop {
        sleep(CHECK_INTERVAL).await;
        let needed = replica.index.read().first_needed_entry();
        let freeable = replica.storage.snapshot_end() + 1..=needed;
        if replica.storage.ranges().iter().any(|file| freeable.contains(&file.start)) {
            replica.raft.trigger().snapshot().await.map_err(io::Error::other)?;
        }
        // Until then, entries that are still to be applied may refer to blobs of an earlier epoch.
        let applied_by = replica.index.read().applied.map(|applied| applied.leader_id);
        if applied_by != Some(replica.storage.vote().leader_id) {
            continue;
        }
        for blob in replica.blobs.list() {
            if replica.index.read().is_garbage(&blob, replica.link.epoch) {
                replica.blobs.delete(blob).await?;
            }
        }
    }
}

async fn scrub(groups: &Groups, replica: &Replica) -> io::Result<Infallible> {
    let throttle = |bytes: usize| {
        groups.counters.lock().scrubbed_bytes += bytes as u64;
        sleep(Duration::from_secs_f64(bytes as f64 / SCRUB_BYTES_PER_SECOND))
    };
    loop {
        let begun = Instant::now();
        for blob in replica.blobs.list() {
            // A failed read marks the blob as missing.
            let _ = replica.blobs.read(blob, 0..blob.len as usize).await;
            throttle(blob.len as usize).await;
        }
        replica.storage.verify_metadata().await?;
        for mut rest in replica.storage.ranges() {
            while let entries @ [_, ..] =
                &replica.storage.read_from_disk(rest.clone(), ENTRY_BYTES_MAX).await?[..]
            {
                rest.start += entries.len() as u64;
                throttle(entries.iter().map(entry_bytes).sum()).await;
            }
        }
        sleep(SCRUB_PAUSE_MIN + begun.elapsed() * SCRUB_PAUSE_FACTOR).await;
    }
}
