//! The errors that stop the uploader.

use danube_store::{AppendError, MaintenanceError};
use object_store::path::Path;

/// Why the uploader has stopped.
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error("log `{0}` was fenced by another broker; uploads have stopped")]
    Fenced(Path),
    #[error(
        "object `{0}` already exists and was not written by this broker; either two brokers \
         write to the same log or the object store is faulty"
    )]
    Foreign(Path),
    #[error("failed to read the journal for upload: {0}")]
    Journal(#[from] MaintenanceError),
    #[error("the journal failed to sync during its upload: {0}")]
    NotSynced(AppendError),
    /// An object of this generation is lost. The caller repairs that by beginning a new generation.
    #[error("{0}")]
    Lost(String),
    /// Uploading more would replace an intact copy with a damaged one.
    #[error("this broker's log is damaged: {0}")]
    LocalDamage(String),
}
