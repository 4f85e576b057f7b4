//! How the uploader and the write buffer get the catalog that they store with the log.

use std::sync::Arc;

/// What a [`CatalogSnapshotFn`] is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CatalogRequest {
    /// Requests the next catalog snapshot or delta, if the journal frames read so far need one.
    UpdateIfNeeded,
    /// Requests the next catalog snapshot or delta, even if the catalog has not changed.
    Update,
    /// Requests an extra snapshot from which a reader can start. The sequence of updates continues
    /// unchanged, and the reader may append both earlier and later deltas to this snapshot.
    Snapshot,
}

/// An encoded catalog, or a change of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CatalogUpdate {
    /// A whole catalog, which replaces the stored bytes.
    Snapshot(Vec<u8>),
    /// A change of the catalog, which is appended to the stored bytes.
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
