//! How the uploader and the write buffer get the catalog that they store with the log.

use std::sync::Arc;

/// What a [`CatalogSnapshotFn`] is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CatalogRequest {
    /// The next update, if the frames that were read so far need one.
    UpdateIfNeeded,
    /// The next update, even if nothing has changed.
    Update,
    /// A snapshot from which a reader can start. It does not replace any update, and the reader may
    /// append earlier deltas to it as well as later ones.
    Snapshot,
}

/// An encoded catalog, or a change of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CatalogUpdate {
    /// Replaces the stored bytes.
    Snapshot(Vec<u8>),
    /// Is appended to the stored bytes.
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
