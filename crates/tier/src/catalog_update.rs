//! How the uploader and the write buffer get the catalog that they store with the log.

use std::sync::Arc;

/// What a [`CatalogSnapshotFn`] is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CatalogRequest {
    /// Requests the next catalog snapshot or delta, if the journal frames read so far need one.
    UpdateIfNeeded,
    /// Requests the next catalog snapshot or delta, even if the catalog has not changed.
    Update,
    /// Requests an extra catalog snapshot as a starting point for readers, without affecting the
    /// regular sequence of updates. Deltas from before and after it may both be appended to it.
    Snapshot,
}

/// An encoded catalog, or a change of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CatalogUpdate {
    /// A whole catalog, which replaces the stored bytes.
    Snapshot(Vec<u8>),
    /// A catalog delta, which is appended to the stored snapshot and earlier deltas.
    Delta(Vec<u8>),
}

impl CatalogUpdate {
    pub fn into_bytes(self) -> Vec<u8> {
        match self {
            CatalogUpdate::Snapshot(bytes) | CatalogUpdate::Delta(bytes) => bytes,
        }
    }
}

/// Callback that encodes the catalog. It runs on a blocking thread and may be slow. The caller must
/// store every update, in order, or start again from a snapshot.
pub type CatalogSnapshotFn = Arc<dyn Fn(CatalogRequest) -> Option<CatalogUpdate> + Send + Sync>;
