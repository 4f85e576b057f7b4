//! Wraps an Iceberg catalog so that a transaction commits only if the table's stored topic offsets
//! are still those at which the transaction's rows begin.
//!
//! `Transaction::commit` reloads the table and applies its actions to whatever it finds. The
//! wrapper checks the offsets on each reload. A change after the reload fails the commit's own
//! requirement that the branch has not moved.

use super::progress::{Key, Progress, Properties, find_commit};
use async_trait::async_trait;
use iceberg::spec::TableMetadata;
use iceberg::table::Table;
use iceberg::{Catalog, Namespace, NamespaceIdent, Result, TableCommit, TableCreation, TableIdent};
use parking_lot::Mutex;

#[derive(Debug)]
pub struct Guard<'a> {
    catalog: &'a dyn Catalog,
    expected: &'a Progress,
    keys: &'a [Key],
    loaded: Mutex<Option<Base>>,
    sent: Mutex<Vec<Base>>,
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
impl Catalog for Guard<'_> {
    async fn load_table(&self, table: &TableIdent) -> Result<Table> {
        let table = self.catalog.load_table(table).await?;
        self.expected.check(&Progress::of(table.metadata())?, self.keys)?;
        *self.loaded.lock() = Some(Base::of(table.metadata()));
        Ok(table)
    }

    async fn update_table(&self, commit: TableCommit) -> Result<Table> {
        self.sent.lock().extend(*self.loaded.lock());
        self.catalog.update_table(commit).await
    }

    async fn list_namespaces(
        &self,
        parent: Option<&NamespaceIdent>,
    ) -> Result<Vec<NamespaceIdent>> {
        self.catalog.list_namespaces(parent).await
    }

    async fn create_namespace(&self, name: &NamespaceIdent, with: Properties) -> Result<Namespace> {
        self.catalog.create_namespace(name, with).await
    }

    async fn get_namespace(&self, name: &NamespaceIdent) -> Result<Namespace> {
        self.catalog.get_namespace(name).await
    }

    async fn namespace_exists(&self, name: &NamespaceIdent) -> Result<bool> {
        self.catalog.namespace_exists(name).await
    }

    async fn update_namespace(&self, name: &NamespaceIdent, with: Properties) -> Result<()> {
        self.catalog.update_namespace(name, with).await
    }

    async fn drop_namespace(&self, name: &NamespaceIdent) -> Result<()> {
        self.catalog.drop_namespace(name).await
    }

    async fn list_tables(&self, name: &NamespaceIdent) -> Result<Vec<TableIdent>> {
        self.catalog.list_tables(name).await
    }

    async fn create_table(&self, name: &NamespaceIdent, table: TableCreation) -> Result<Table> {
        self.catalog.create_table(name, table).await
    }

    async fn drop_table(&self, table: &TableIdent) -> Result<()> {
        self.catalog.drop_table(table).await
    }

    async fn purge_table(&self, table: &TableIdent) -> Result<()> {
        self.catalog.purge_table(table).await
    }

    async fn table_exists(&self, table: &TableIdent) -> Result<bool> {
        self.catalog.table_exists(table).await
    }

    async fn rename_table(&self, from: &TableIdent, to: &TableIdent) -> Result<()> {
        self.catalog.rename_table(from, to).await
    }

    async fn register_table(&self, table: &TableIdent, location: String) -> Result<Table> {
        self.catalog.register_table(table, location).await
    }
}
