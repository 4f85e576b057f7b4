//! A catalog that comes from elsewhere, as the first one of a new directory.
//!
//! Law: where there is a catalog, it stays.

use crate::error::MetaError;
use crate::file::{FILE, File};
use crate::node::FIRST_NODE;
use crate::types::SnapshotMeta;
use danube_catalog::Catalog;
use std::path::Path;

/// Has a broker that begins in `dir` begin with `catalog`.
///
/// # Errors
/// There is a catalog already, or the directory cannot be written.
pub fn restore(dir: &Path, catalog: &Catalog) -> Result<(), MetaError> {
    if dir.join(FILE).exists() {
        let why = "there is a catalog already".to_owned();
        return Err(MetaError::NotStarted { dir: dir.to_path_buf(), why });
    }
    let file = File::open(dir, FIRST_NODE)?;
    // No entry of any log is in it, so the new one begins with its first.
    let meta = SnapshotMeta { snapshot_id: "restored".to_owned(), ..SnapshotMeta::default() };
    file.save_snapshot(&meta, catalog.level(), &catalog.encode())
        .map_err(|error| file.error("write", &error))
}
