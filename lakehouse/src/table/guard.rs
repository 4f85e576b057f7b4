//! Wraps an Iceberg catalog so that a transaction commits only if the table's stored topic offsets
//! are still those at which the transaction's rows begin.
//!
//! `Transaction::commit` reloads the table and applies its actions to whatever it finds. The
//! wrapper checks the offsets on each reload. A change after the reload fails the commit's own
//! requirement that the branch has not moved.
//!
//! The wrapper also restores the retention settings of the branch, which the library resets in each
//! append.

use super::expiry::references;
use super::progress::{Key, Progress, Properties, find_commit};
use crate::catalog::Catalog;
use crate::error::Error;
use async_trait::async_trait;
use iceberg::spec::TableMetadata;
use iceberg::table::Table;
use iceberg::{
    ErrorKind, Namespace, NamespaceIdent, Result, TableCommit, TableCreation, TableIdent,
    TableUpdate,
};
use parking_lot::Mutex;
use std::fmt;

pub struct Guard<'a> {
    catalog: &'a dyn Catalog,
    expected: &'a Progress,
    keys: &'a [Key],
    loaded: Mutex<Option<Table>>,
    sent: Mutex<Vec<Base>>,
}

impl fmt::Debug for Guard<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard").finish_non_exhaustive()
    }
}

/// The state of a table on which a commit request was built.
#[derive(Debug, Clone, Copy)]
pub struct Base {
    table: uuid::Uuid,
    sequence: i64,
    snapshot: Option<i64>,
}

impl Base {
    pub fn of(table: &TableMetadata) -> Base {
        let sequence = table.last_sequence_number();
        let snapshot = table.current_snapshot_id();
        Base { table: table.uuid(), sequence, snapshot }
    }

    /// Returns whether the commit request that was built on this table state has not been applied
    /// and never can be. A conflict response is no proof of that: a proxy may have sent the request
    /// twice.
    pub fn has_lost(&self, commit: &str, table: &TableMetadata) -> bool {
        let has_rival = table.snapshots().any(|of| of.sequence_number() == self.sequence + 1);
        table.uuid() == self.table
            && table.current_snapshot_id() != self.snapshot
            && has_rival
            && find_commit(table, commit).is_none()
    }
}

impl<'a> Guard<'a> {
    pub fn new(catalog: &'a dyn Catalog, expected: &'a Progress, keys: &'a [Key]) -> Guard<'a> {
        Guard { catalog, expected, keys, loaded: Mutex::default(), sent: Mutex::default() }
    }

    /// Returns the table state on which each commit request was built, for all requests that may
    /// have reached the catalog.
    pub fn into_sent(self) -> Vec<Base> {
        self.sent.into_inner()
    }
}

#[async_trait]
impl iceberg::Catalog for Guard<'_> {
    async fn load_table(&self, _: &TableIdent) -> Result<Table> {
        let table = self.catalog.load().await?.ok_or(Error::Overtaken)?;
        self.expected.check(&Progress::of(table.metadata())?, self.keys)?;
        *self.loaded.lock() = Some(table.clone());
        Ok(table)
    }

    /// Sends the commit, but returns the table as it was before. Callers reload it.
    async fn update_table(&self, mut commit: TableCommit) -> Result<Table> {
        let Some(table) = self.loaded.lock().take() else { return outside_transaction() };
        let references = references(table.metadata())?;
        let mut updates = commit.take_updates();
        for update in &mut updates {
            if let TableUpdate::SetSnapshotRef { ref_name, reference } = update
                && let Some(before) = references.get(ref_name.as_str())
            {
                reference.retention = before.retention.clone();
            }
        }
        self.sent.lock().push(Base::of(table.metadata()));
        match self.catalog.commit(commit.take_requirements(), updates).await {
            Ok(()) => Ok(table),
            Err(Error::Overtaken) => {
                let conflict = iceberg::Error::new(ErrorKind::CatalogCommitConflicts, "conflict");
                Err(conflict.with_retryable(true))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn list_namespaces(&self, _: Option<&NamespaceIdent>) -> Result<Vec<NamespaceIdent>> {
        outside_transaction()
    }

    async fn create_namespace(&self, _: &NamespaceIdent, _: Properties) -> Result<Namespace> {
        outside_transaction()
    }

    async fn get_namespace(&self, _: &NamespaceIdent) -> Result<Namespace> {
        outside_transaction()
    }

    async fn namespace_exists(&self, _: &NamespaceIdent) -> Result<bool> {
        outside_transaction()
    }

    async fn update_namespace(&self, _: &NamespaceIdent, _: Properties) -> Result<()> {
        outside_transaction()
    }

    async fn drop_namespace(&self, _: &NamespaceIdent) -> Result<()> {
        outside_transaction()
    }

    async fn list_tables(&self, _: &NamespaceIdent) -> Result<Vec<TableIdent>> {
        outside_transaction()
    }

    async fn create_table(&self, _: &NamespaceIdent, _: TableCreation) -> Result<Table> {
        outside_transaction()
    }

    async fn drop_table(&self, _: &TableIdent) -> Result<()> {
        outside_transaction()
    }

    async fn purge_table(&self, _: &TableIdent) -> Result<()> {
        outside_transaction()
    }

    async fn table_exists(&self, _: &TableIdent) -> Result<bool> {
        outside_transaction()
    }

    async fn rename_table(&self, _: &TableIdent, _: &TableIdent) -> Result<()> {
        outside_transaction()
    }

    async fn register_table(&self, _: &TableIdent, _: String) -> Result<Table> {
        outside_transaction()
    }
}

fn outside_transaction<T>() -> Result<T> {
    Err(iceberg::Error::new(ErrorKind::FeatureUnsupported, "this call is no part of a transaction"))
}
