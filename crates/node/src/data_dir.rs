//! Keeps the data directory private to the broker's user: it holds messages and credentials.
//!
//! Modes are set per directory and not by the umask, because other users may need the files that
//! the broker writes to shared storage. Permissions are only ever removed.

use std::fs::{self, DirBuilder, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;

/// The entries that a broker or a new file system creates in a data directory.
const OWN_ENTRIES: [&str; 8] =
    ["raft", "wal", TLS, "edge", "failover", "topic-restore", "history.cache", "lost+found"];
/// Name of the TLS subdirectory. Other users must be able to read its `ca.pem`; the secret files in
/// it are protected by their own permissions.
const TLS: &str = "tls";

const OWNER: u32 = 0o700;
/// Execute (search) permission for group and others: they can open a file in the directory by name,
/// but cannot list it.
const SEARCH: u32 = 0o011;
const STICKY: u32 = 0o1000;

/// Creates or restricts the data directory and the catalog's directory in it.
///
/// The data directory itself keeps its mode if it belongs to another user, as the root of a
/// Kubernetes volume does, or if it has other content too. The subdirectories protect the data.
pub fn prepare(data_dir: &Path) -> io::Result<()> {
    fs::create_dir_all(data_dir)?;
    let metadata = fs::metadata(data_dir)?;
    if metadata.uid() == rustix::process::geteuid().as_raw() && has_only_own_entries(data_dir) {
        let allowed = if data_dir.join(TLS).is_dir() { OWNER | SEARCH } else { OWNER };
        // A failure exposes only the names of the subdirectories.
        let _ = restrict(data_dir, &metadata, allowed);
    }
    let catalog_dir = data_dir.join("raft");
    let is_new = !catalog_dir.exists();
    create_private(&catalog_dir)?;
    if is_new {
        // Sync the new directories, so that they survive a power loss. Errors are ignored, because
        // a parent directory may be unreadable.
        for dir in std::path::absolute(data_dir)?.ancestors() {
            let _ = fs::File::open(dir).and_then(|dir| dir.sync_all());
        }
    }
    Ok(())
}

/// Creates `dir` for its owner only, or restricts an existing one. Logs a warning if other users
/// keep access, since some volumes do not allow the change.
pub fn create_private(dir: &Path) -> io::Result<()> {
    dir.parent().map_or(Ok(()), fs::create_dir_all)?;
    DirBuilder::new().recursive(true).mode(OWNER).create(dir)?;
    let metadata = fs::metadata(dir)?;
    if let Err(error) = restrict(dir, &metadata, OWNER)
        && metadata.mode() & 0o007 != 0
    {
        tracing::warn!(
            dir = %dir.display(),
            %error,
            "cannot make the directory private, so other users may read its data; use a directory \
             that the broker's user owns"
        );
    }
    Ok(())
}

fn has_only_own_entries(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|entries| {
        entries.flatten().all(|entry| OWN_ENTRIES.iter().any(|own| entry.file_name() == *own))
    })
}

/// Removes the permissions of `dir` that are not in `allowed`. Also clears the set-group-ID bit,
/// because systemd's `RestrictSUIDSGID` rejects a `chmod` that includes it.
fn restrict(dir: &Path, metadata: &Metadata, allowed: u32) -> io::Result<()> {
    let mode = metadata.mode();
    if mode & 0o777 & !allowed == 0 {
        return Ok(());
    }
    if mode & STICKY != 0 {
        return Err(io::Error::other("it is shared between users, like /tmp"));
    }
    fs::set_permissions(dir, Permissions::from_mode(mode & allowed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_directory_is_restricted_only_if_it_is_not_shared() {
        for (before, entry, after) in [
            (0o755, "wal", 0o700),
            (0o2775, "lost+found", 0o700),
            (0o755, "tls", 0o711),
            (0o750, "tls", 0o710),
            (0o700, "tls", 0o700),
            (0o775, "shared", 0o775),
            (0o1777, "wal", 0o1777),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            fs::create_dir(dir.path().join(entry)).expect("created");
            fs::set_permissions(dir.path(), Permissions::from_mode(before))
                .expect("the test owns the directory");
            prepare(dir.path()).expect("prepared");
            let mode = |path: &Path| fs::metadata(path).expect("it exists").mode();
            assert_eq!(mode(dir.path()) & 0o7777, after, "{before:o} with {entry}");
            assert_eq!(mode(&dir.path().join("raft")) & 0o777, 0o700);
        }
    }
}
