//! One Iceberg table: its creation, new columns, appends and snapshot expiry.
//!
//! Invariant: rows and their topic offsets are committed atomically, and only if the table's stored
//! offsets are still those at which the rows begin.

mod connect;
mod files;
mod guard;
mod lookup;
mod orphans;
mod progress;
#[cfg(test)]
mod tests;

use crate::error::{Error, Result};
use crate::rows::{self, Version};
pub use connect::{Connect, Rest};
pub use files::Files;
use guard::Guard;
use iceberg::ErrorKind::{NamespaceAlreadyExists, TableAlreadyExists, TableNotFound};
use iceberg::spec::{DataFile, FormatVersion, PartitionSpec, Schema, Transform};
use iceberg::table::Table;
use iceberg::transaction::{ApplyTransactionAction, Transaction};
use iceberg::{Catalog, TableCreation, TableIdent};
pub use lookup::has_row;
pub use orphans::Orphans;
pub use progress::{Key, Mark, NEXT, Progress};
use std::collections::BTreeMap;
use std::sync::Arc;

const SNAPSHOTS_MIN: usize = 10;
/// Maximum number of offset ranges in a table's snapshot summaries, above which the oldest
/// snapshots expire early to keep the metadata small. Each snapshot records one range for each
/// topic partition that it exported from.
const RANGES_MAX: usize = 100_000;
/// Marks a table to which an exporter has added columns.
const MANAGED: &str = "danube.managed";

pub struct Destination {
    connector: Arc<dyn Connect>,
    catalog: Arc<dyn Catalog>,
    /// The table as last loaded from the catalog. It is never taken from the response to a commit,
    /// which lacks the catalog's storage settings.
    pub table: Table,
    pub progress: Progress,
}

impl Destination {
    /// Loads the table, or creates it.
    pub async fn open(connector: Arc<dyn Connect>, ident: &TableIdent) -> Result<Destination> {
        let catalog = connector.connect().await?;
        let table = match catalog.load_table(ident).await {
            Err(error) if error.kind() == TableNotFound => create(&*catalog, ident).await?,
            loaded => loaded?,
        };
        rows::check(table.metadata().current_schema()).map_err(conflict)?;
        if table.metadata().format_version() == FormatVersion::V1 {
            return Err(Error::Refused("the table has format version 1; upgrade it to 2".into()));
        }
        Ok(Destination { connector, catalog, progress: Progress::of(table.metadata())?, table })
    }

    pub fn schema(&self) -> &Schema {
        self.table.metadata().current_schema()
    }

    /// Reloads the table from the catalog. Fails with [`Error::Overtaken`] if another writer has
    /// changed it incompatibly, such as the exported offset of a topic partition in `keys`.
    pub async fn reload(&mut self, keys: &[Key]) -> Result<()> {
        let ident = self.table.identifier();
        let table = match self.catalog.load_table(ident).await {
            Ok(table) => table,
            Err(error) if error.kind() == TableNotFound => return Err(Error::Overtaken),
            // The token may have expired.
            Err(_) => {
                self.catalog = self.connector.connect().await?;
                self.catalog.load_table(ident).await?
            }
        };
        let progress = Progress::of(table.metadata())?;
        self.progress.check(&progress, keys)?;
        let spec = |table: &Table| table.metadata().default_partition_spec_id();
        if spec(&table) != spec(&self.table) {
            return Err(Error::Overtaken);
        }
        // `FileIO` builds its storage on first use. Force that now, so that the open files get the
        // credentials that the catalog has just vended.
        table.file_io().new_input(table.metadata().location())?;
        self.table = table;
        self.progress = progress;
        Ok(())
    }

    /// Adds to the table, in one commit, the missing columns for the message schema `version`.
    pub async fn add_columns(&mut self, version: &Version, keys: &[Key]) -> Result<()> {
        if let Err(why) = rows::check_version(self.schema(), version) {
            if !self.table.metadata().properties().keys().any(|key| key.starts_with("danube.")) {
                return Err(conflict(why));
            }
            let why = crate::error::printable(&why.to_string(), &[]);
            tracing::warn!("messages with these fields become rows with an error: {why}");
        }
        let missing = rows::missing_columns(self.schema(), version);
        if missing.is_empty() {
            return Ok(());
        }
        let count = missing.len();
        let before = self.schema().schema_id();
        self.reload(keys).await?;
        let change = Transaction::new(&self.table);
        let add =
            missing.into_iter().fold(change.update_schema(), |to, new| to.add_column(new.into()));
        let mark = change.update_table_properties().set(MANAGED.into(), "true".into());
        let change = mark.apply(add.apply(change)?)?;
        let outcome = change.commit(&Guard::new(&*self.catalog, &self.progress, keys)).await;
        self.reload(keys).await?;
        // Another exporter may have added the same columns.
        if rows::missing_columns(self.schema(), version).is_empty() {
            tracing::info!(count, "columns added");
            return Ok(());
        }
        Err(match outcome {
            Err(error) if self.schema().schema_id() == before => error.into(),
            Err(_) => Error::Overtaken,
            Ok(_) => Error::Unavailable("the catalog does not show the new columns".into()),
        })
    }

    /// Appends `files` to the table and, in the same commit, advances the exported offsets past
    /// `marks`, the last message of each topic partition. After an error, the table must be opened
    /// again.
    pub async fn append(
        &mut self,
        files: Vec<DataFile>,
        marks: &BTreeMap<Key, Mark>,
        orphans: &mut Orphans,
    ) -> Result<()> {
        let commit = uuid::Uuid::now_v7().to_string();
        let (properties, summary) = self.progress.advance(&commit, marks);
        let change = Transaction::new(&self.table);
        // Skip the check for duplicate files: the names are unique, and it would read every
        // manifest.
        let append = change.fast_append().with_check_duplicate(false);
        let append = append.add_data_files(files.clone()).set_snapshot_properties(summary);
        let offsets = change.update_table_properties();
        let offsets = properties.into_iter().fold(offsets, |to, (key, value)| to.set(key, value));
        let change = offsets.apply(append.apply(change)?)?;
        let keys: Vec<Key> = marks.keys().copied().collect();
        let guard = Guard::new(&*self.catalog, &self.progress, &keys);
        if let Err(error) = change.commit(&guard).await {
            orphans.add_sent(commit, guard.into_sent(), &files);
            return Err(error.into());
        }
        // Update the offsets locally. Taking them from the commit response could hide that another
        // exporter has committed other partitions in the meantime.
        self.progress.committed(marks);
        Ok(())
    }

    pub async fn delete_orphans(&self, orphans: &mut Orphans) -> Result<()> {
        self.delete(orphans.take_lost(self.table.metadata())).await
    }

    /// Expires the snapshots from before `cutoff_ms`, and deletes their manifest lists.
    pub async fn expire(&self, cutoff_ms: i64) -> Result<()> {
        let before = self.table.metadata();
        let cutoff_ms = cutoff_ms.max(progress::cutoff_for_ranges(before, RANGES_MAX).unwrap_or(0));
        if before.snapshots().len() <= SNAPSHOTS_MIN
            || before.snapshots().all(|snapshot| snapshot.timestamp_ms() >= cutoff_ms)
            || !before.table_properties().gc_enabled()?
        {
            return Ok(());
        }
        let change = Transaction::new(&self.table);
        let expire = change.expire_snapshots().expire_older_than_ms(cutoff_ms);
        let change = expire.retain_last(SNAPSHOTS_MIN).apply(change)?;
        let after = change.commit(&Guard::new(&*self.catalog, &self.progress, &[])).await?;
        let is_used =
            |list: &str| after.metadata().snapshots().any(|of| of.manifest_list() == list);
        let lists = before.snapshots().map(|snapshot| snapshot.manifest_list());
        let unused = lists.filter(|list| !is_used(list)).map(String::from).collect();
        self.delete(unused).await
    }

    pub async fn count_manifests(&self) -> Result<usize> {
        let Some(snapshot) = self.table.metadata().current_snapshot() else { return Ok(0) };
        Ok(self.table.manifest_list_reader(snapshot).load().await?.entries().len())
    }

    async fn delete(&self, paths: Vec<String>) -> Result<()> {
        Ok(self.table.file_io().delete_stream(futures::stream::iter(paths)).await?)
    }
}

pub fn conflict(why: rows::Conflict) -> Error {
    Error::Refused(format!("the table's columns conflict with the export: {why}"))
}

async fn create(catalog: &dyn Catalog, ident: &TableIdent) -> Result<Table> {
    if !catalog.namespace_exists(ident.namespace()).await?
        && let Err(error) = catalog.create_namespace(ident.namespace(), Default::default()).await
        && error.kind() != NamespaceAlreadyExists
    {
        return Err(error.into());
    }
    let spec = PartitionSpec::builder(rows::fixed_schema())
        .add_partition_field(rows::PUBLISH_TIME, rows::PARTITION_FIELD, Transform::Day)?
        .build()?;
    let properties = [
        ("write.parquet.compression-codec", "zstd"),
        ("write.metadata.delete-after-commit.enabled", "true"),
        ("write.metadata.previous-versions-max", "10"),
    ];
    let creation = TableCreation::builder()
        .name(ident.name().into())
        .schema(rows::fixed_schema())
        .partition_spec(spec.into_unbound())
        .properties(properties.map(|(key, value)| (key.into(), value.into())))
        .build();
    match catalog.create_table(ident.namespace(), creation).await {
        Ok(_) => tracing::info!("table created"),
        Err(error) if error.kind() == TableAlreadyExists => {}
        Err(error) => return Err(error.into()),
    }
    Ok(catalog.load_table(ident).await?)
}
