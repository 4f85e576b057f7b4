//! Deletes the files that only expired snapshots need.
//!
//! Invariant: a file is deleted only if no snapshot references it in table metadata that was loaded
//! after the expiry. It is deleted before the manifest or manifest list that names it, so a cleanup
//! that stops at any point can be repeated.

use super::garbage::Garbage;
use super::location::{identity, is_in_table};
use crate::error::Result;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use iceberg::spec::{Manifest, ManifestList};
use iceberg::table::Table;
use std::collections::{BTreeMap, HashSet};

/// The cleanup checks and deletes Iceberg data files and delete files whenever it has collected
/// this many.
const CANDIDATES_MAX: usize = 100_000;
const READS_IN_FLIGHT_MAX: usize = 4;

/// Locations of files that may be deleted, by their [`identity`].
#[derive(Default)]
struct Candidates(BTreeMap<String, String>);

impl Candidates {
    fn add(&mut self, location: &str) {
        self.0.insert(identity(location).into(), location.into());
    }

    fn keep(&mut self, location: &str) {
        self.0.remove(identity(location));
    }

    /// Deletes the files that are in the table's folders.
    async fn delete(self, table: &Table) -> Result<()> {
        let (own, foreign): (Vec<_>, Vec<_>) =
            self.0.into_values().partition(|location| is_in_table(table.metadata(), location));
        if let Some(first) = foreign.first() {
            tracing::warn!(
                files = foreign.len(),
                ?first,
                "keeping files of expired snapshots, because they are outside the table's folders"
            );
        }
        Ok(table.file_io().delete_stream(stream::iter(own)).await?)
    }
}

/// Deletes the files of the expired snapshots in `garbage` that no snapshot of `table` needs.
pub async fn delete_garbage(table: &Table, garbage: &Garbage) -> Result<()> {
    let version = table.metadata().format_version();
    let mut expired = Candidates::default();
    for list in &garbage.lists {
        let Some(bytes) = read_unless_deleted(table, list).await? else { continue };
        for manifest in ManifestList::parse_with_version(&bytes, version)?.entries() {
            expired.add(&manifest.manifest_path);
        }
    }
    let retained = keep_retained_manifests(table, garbage, &mut expired).await?;

    let mut manifests = Candidates::default();
    let mut files = Candidates::default();
    while let Some((_, location)) = expired.0.pop_first() {
        if let Some(bytes) = read_unless_deleted(table, &location).await? {
            for_each_live_file(&bytes, |file| files.add(file))?;
            manifests.add(&location);
        }
        if files.0.len() >= CANDIDATES_MAX || expired.0.is_empty() {
            keep_retained_files(table, &retained, &mut files).await?;
            tracing::info!(
                files = files.0.len(),
                manifests = manifests.0.len(),
                "deleting the files of expired snapshots"
            );
            std::mem::take(&mut files).delete(table).await?;
            std::mem::take(&mut manifests).delete(table).await?;
        }
    }
    delete_unlisted(table, &garbage.statistics).await?;
    delete_unlisted(table, &garbage.lists).await
}

/// Deletes these manifest lists or statistics files, except those that the table's metadata names.
pub async fn delete_unlisted(table: &Table, locations: &[String]) -> Result<()> {
    let metadata = table.metadata();
    let mut files = Candidates::default();
    locations.iter().for_each(|location| files.add(location));
    metadata.snapshots().for_each(|snapshot| files.keep(snapshot.manifest_list()));
    metadata.statistics_iter().for_each(|file| files.keep(&file.statistics_path));
    metadata.partition_statistics_iter().for_each(|file| files.keep(&file.statistics_path));
    files.delete(table).await
}

/// Removes the manifests of retained snapshots from `expired`. If any are left, returns all
/// retained manifests that may share a file with them.
async fn keep_retained_manifests(
    table: &Table,
    garbage: &Garbage,
    expired: &mut Candidates,
) -> Result<Vec<String>> {
    let mut seen = HashSet::new();
    let mut rewritten = Vec::new();
    let mut others = Vec::new();
    for snapshot in garbage.snapshots_to_check(table.metadata()) {
        if expired.0.is_empty() {
            break;
        }
        for manifest in table.manifest_list_reader(snapshot).load().await?.consume_entries() {
            expired.keep(&manifest.manifest_path);
            if !seen.insert(manifest.manifest_path.clone()) {
                continue;
            }
            if manifest.has_existing_files() {
                rewritten.push(manifest.manifest_path);
            } else {
                others.push(manifest.manifest_path);
            }
        }
    }
    // Search rewritten manifests first. If a manifest expired only because it was merged, a
    // rewritten one lists all its files, so the search for files still in use can stop early.
    rewritten.append(&mut others);
    Ok(rewritten)
}

/// Removes from `files` those that are live in one of `manifests`.
async fn keep_retained_files(
    table: &Table,
    manifests: &[String],
    files: &mut Candidates,
) -> Result<()> {
    let read = |at: usize| async move { table.file_io().new_input(&manifests[at])?.read().await };
    let mut contents = stream::iter(0..manifests.len()).map(read).buffered(READS_IN_FLIGHT_MAX);
    while !files.0.is_empty()
        && let Some(bytes) = contents.try_next().await?
    {
        for_each_live_file(&bytes, |file| files.keep(file))?;
    }
    Ok(())
}

fn for_each_live_file(manifest: &[u8], mut visit: impl FnMut(&str)) -> Result<()> {
    for entry in Manifest::parse_avro(manifest)?.entries() {
        if entry.is_alive() {
            visit(entry.file_path());
        }
    }
    Ok(())
}

/// Reads a file. Returns `None` if an earlier or a concurrent cleanup has deleted it.
async fn read_unless_deleted(table: &Table, location: &str) -> Result<Option<Bytes>> {
    let file = table.file_io().new_input(location)?;
    match file.read().await {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if file.exists().await? => Err(error.into()),
        Err(_) => Ok(None),
    }
}
