//! Notices that two deployments write to one location. A copy of a data directory has the
//! original's owner id and schedule, and would otherwise expire the original's backups.

use danube_core::NodeId;
use danube_core::ids::{FNV_OFFSET_BASIS, fnv1a_64};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;
use std::{fs, io};

/// Identifies a log directory by properties that a copy does not keep: a hash of its machine id,
/// path, inode and creation time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryId(u64);

impl DirectoryId {
    /// Derives the id. Host names and device numbers are left out, since they change when a
    /// container is replaced.
    ///
    /// # Errors
    /// Fails if `dir` cannot be read.
    pub fn of(dir: &Path) -> io::Result<DirectoryId> {
        // A usable directory may have no canonical path: it can lie in another mount namespace, or
        // below a directory that this user may not search.
        let path = fs::canonicalize(dir).or_else(|_| std::path::absolute(dir))?;
        let metadata = fs::metadata(dir)?;
        let created = metadata.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let parts: [&[u8]; 4] = [
            &fs::read("/etc/machine-id").unwrap_or_default(),
            path.as_os_str().as_encoded_bytes(),
            &metadata.ino().to_le_bytes(),
            &created.unwrap_or_default().as_nanos().to_le_bytes(),
        ];
        Ok(DirectoryId(parts.into_iter().fold(FNV_OFFSET_BASIS, fnv1a_64)))
    }
}

/// The deployment that has written a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupWriter {
    pub(super) directories: BTreeMap<NodeId, DirectoryId>,
    /// Whether two deployments have written to this backup location since an operator last
    /// confirmed that only one does. While this is set, nothing is deleted from the location.
    pub is_disputed: bool,
}

impl BackupWriter {
    pub(super) fn is_unknown(&self) -> bool {
        *self == BackupWriter::default()
    }

    /// Returns whether this is known to be another deployment than `previous`. If only some brokers
    /// have other directories, their disks were replaced.
    pub fn is_copy_of(&self, previous: &BackupWriter) -> bool {
        let differs = |(broker, id)| previous.directories.get(broker).map(|other| other != id);
        self.directories.iter().filter_map(differs).reduce(|all, this| all && this) == Some(true)
    }

    /// Returns whether `broker` may treat the objects of its log that no backup lists as leftovers
    /// of its own failed backups.
    pub(super) fn is_only(&self, broker: NodeId, directory: DirectoryId) -> bool {
        !self.is_disputed && self.directories.get(&broker).is_none_or(|id| *id == directory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writer(directories: &[(u64, u64)]) -> BackupWriter {
        let directories = directories.iter().map(|(node, id)| (NodeId(*node), DirectoryId(*id)));
        BackupWriter { directories: directories.collect(), is_disputed: false }
    }

    #[test]
    fn a_cluster_is_a_copy_only_if_no_broker_has_kept_its_directory() {
        let original = writer(&[(1, 10), (2, 20)]);
        assert!(writer(&[(1, 11), (2, 21)]).is_copy_of(&original));
        assert!(writer(&[(1, 11), (3, 30)]).is_copy_of(&original));
        assert!(!writer(&[(1, 11), (2, 20)]).is_copy_of(&original));
        assert!(!original.is_copy_of(&BackupWriter::default()));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_directory_without_a_canonical_path_has_an_id() {
        use std::os::fd::AsRawFd;

        // Like a link into another mount namespace, this one leads to the directory, but its text
        // does not.
        let dir = tempfile::tempdir().unwrap();
        let handle = fs::File::open(dir.path()).unwrap();
        fs::remove_dir(dir.path()).unwrap();
        let link = format!("/proc/self/fd/{}", handle.as_raw_fd());
        assert!(fs::canonicalize(&link).is_err());

        let id = DirectoryId::of(Path::new(&link)).unwrap();
        assert_eq!(DirectoryId::of(Path::new(&link)).unwrap(), id);
        assert!(DirectoryId::of(dir.path()).is_err(), "a missing directory has no id");
    }

    #[test]
    fn the_stored_form_is_pinned() {
        let text = r#"{"directories":{"1":10},"is_disputed":false}"#;
        assert_eq!(serde_json::to_string(&writer(&[(1, 10)])).unwrap(), text);
        assert_eq!(serde_json::from_str::<BackupWriter>(text).unwrap(), writer(&[(1, 10)]));
    }
}
