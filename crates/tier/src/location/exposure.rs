//! Checks where a directory lies and who can read it. None of this applies to a bucket.

use super::StorageLocation;
use std::fs::{self, DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

const OWNER_ONLY: u32 = 0o700;
const OTHERS: u32 = 0o007;
const SEARCH_BY_OTHERS: u32 = 0o001;

fn is_reachable_by_others(dir: &Path) -> bool {
    let is_open = |dir| fs::metadata(dir).is_ok_and(|found| found.mode() & SEARCH_BY_OTHERS != 0);
    fs::canonicalize(dir).is_ok_and(|dir| dir.ancestors().map(Path::to_owned).all(is_open))
}

impl StorageLocation {
    /// Creates the subdirectory `name` with owner-only permissions. If it exists, removes the
    /// permissions of users outside its owner and group. On volumes where that fails,
    /// [`is_exposed`](Self::is_exposed) reports the problem.
    pub(crate) async fn make_private(&self, name: &'static str) {
        let restrict = move |root: &Path| {
            let dir = root.join(name);
            if DirBuilder::new().mode(OWNER_ONLY).create(&dir).is_ok() {
                return fs::File::open(root)?.sync_all();
            }
            let mode = fs::metadata(&dir)?.mode();
            if mode & OTHERS == 0 {
                return Ok(());
            }
            fs::set_permissions(&dir, Permissions::from_mode(mode & !OTHERS))
        };
        if let Some(Err(error)) = self.visit_directory(restrict).await {
            tracing::debug!(location = %self, name, %error, "cannot make a directory private");
        }
    }

    /// Returns whether every local user can enter the subdirectory `name`.
    pub async fn is_exposed(&self, name: &'static str) -> bool {
        let check = move |root: &Path| is_reachable_by_others(&root.join(name));
        self.visit_directory(check).await == Some(true)
    }

    /// Returns whether this is one of `dirs` or lies below one, and is not a volume of its own.
    pub async fn is_within(&self, dirs: Vec<PathBuf>) -> bool {
        let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
        let check = move |root: &Path| {
            let Ok(root) = fs::canonicalize(root) else { return false };
            let mut dirs = dirs.iter().flat_map(fs::canonicalize);
            dirs.any(|dir| root.starts_with(&dir) && device(&root) == device(&dir))
        };
        self.visit_directory(check).await == Some(true)
    }
}
