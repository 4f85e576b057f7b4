//! A second record of a cluster member's identity, next to its catalog file. With it, a broker
//! whose catalog file is corrupt starts an empty one as the same member, and the leader fills it.
//!
//! A broker with a new, empty catalog file has forgotten its Raft votes, like one whose directory
//! was restored from an older copy. The rules for elections after a restart (`vote_guard`) cover
//! both.

use crate::error::MetaError;
use crate::file::{CatalogFile, ClusterIdentity};
use danube_core::NodeId;
use danube_core::ids::{FNV_OFFSET_BASIS, fnv1a_64};
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

const MEMBER_FILE: &str = "member";

/// The node id and cluster name of a broker whose catalog is replicated on other brokers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberFile {
    node: u64,
    cluster: String,
    checksum: u64,
}

impl MemberFile {
    pub fn new(NodeId(node): NodeId, cluster: String) -> MemberFile {
        let checksum =
            fnv1a_64(fnv1a_64(FNV_OFFSET_BASIS, &node.to_le_bytes()), cluster.as_bytes());
        MemberFile { node, cluster, checksum }
    }

    /// Returns `None` if the file in `dir` is missing or corrupt.
    fn read(dir: &Path) -> io::Result<Option<MemberFile>> {
        let bytes = match std::fs::read(dir.join(MEMBER_FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        let found = serde_json::from_slice::<MemberFile>(&bytes).ok();
        Ok(found
            .filter(|found| *found == MemberFile::new(NodeId(found.node), found.cluster.clone())))
    }

    /// Atomically and durably stores this identity in the catalog's directory.
    ///
    /// # Errors
    /// Returns the I/O error of a write.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        if MemberFile::read(dir).is_ok_and(|found| found.as_ref() == Some(self)) {
            return Ok(());
        }
        let temporary = dir.join(MEMBER_FILE).with_extension("new");
        let mut file = std::fs::File::create(&temporary)?;
        file.write_all(&serde_json::to_vec(self)?)?;
        file.sync_all()?;
        std::fs::rename(&temporary, dir.join(MEMBER_FILE))?;
        std::fs::File::open(dir)?.sync_all()
    }

    /// Removes the identity, once no other broker has the catalog.
    ///
    /// # Errors
    /// Returns the I/O error of the removal.
    pub fn remove(dir: &Path) -> io::Result<()> {
        match std::fs::remove_file(dir.join(MEMBER_FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// Replaces a member's corrupt or missing catalog file in `dir` with an empty one, and keeps
    /// the corrupt one. Does nothing if there is no stored identity. Blocks on the disk.
    ///
    /// # Errors
    /// Fails if the directory is in use, or cannot be read or written.
    pub fn replace_damaged_catalog(dir: &Path) -> Result<(), MetaError> {
        let member = MemberFile::read(dir).map_err(|error| MetaError::Io {
            doing: "read",
            path: dir.join(MEMBER_FILE),
            why: error.to_string(),
        })?;
        let Some(member) = member else { return Ok(()) };
        let existed = CatalogFile::exists(dir)?;
        let file = match open_and_check(dir, member.node) {
            Ok(file) if existed => return member.restore_identity(&file),
            Ok(file) => {
                tracing::error!(
                    "the catalog file is missing; fetching the catalog from the other brokers"
                );
                file
            }
            Err(MetaError::Damaged { path, why }) => {
                let kept = set_aside(&path)?;
                tracing::error!(
                    why,
                    kept = %kept.display(),
                    "the catalog file is damaged; fetching the catalog from the other brokers"
                );
                CatalogFile::open(dir, member.node)?
            }
            Err(error) => return Err(error),
        };
        member.restore_identity(&file)
    }

    /// Gives a new file its cluster's name, so that the broker founds or joins no other cluster.
    fn restore_identity(self, file: &CatalogFile) -> Result<(), MetaError> {
        let read = |error| file.error("read", &error);
        if file.node().map_err(read)? != self.node
            || file.identity().map_err(read)?.cluster.is_some()
        {
            return Ok(());
        }
        let identity = ClusterIdentity { cluster: Some(self.cluster), ..Default::default() };
        file.save_identity(&identity).map_err(|error| file.error("write", &error))
    }
}

/// Opens the catalog file, which verifies its checksums, and reads the records that a start needs.
fn open_and_check(dir: &Path, node: u64) -> Result<CatalogFile, MetaError> {
    let file = CatalogFile::open(dir, node)?;
    let read = |error| file.error("read", &error);
    file.node().map_err(read)?;
    file.identity().map_err(read)?;
    file.vote().map_err(read)?;
    file.last_entry().map_err(read)?;
    Ok(file)
}

/// Renames the file at `path` to a name that is not in use, and returns that name.
fn set_aside(path: &Path) -> Result<PathBuf, MetaError> {
    let failed = |error: io::Error| MetaError::Io {
        doing: "rename",
        path: path.to_path_buf(),
        why: error.to_string(),
    };
    let name = |number: u32| path.with_added_extension(format!("damaged-{number}"));
    let mut number = 1;
    while name(number).try_exists().map_err(failed)? {
        number += 1;
    }
    std::fs::rename(path, name(number)).map_err(failed)?;
    Ok(name(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_identity_is_not_taken_for_a_missing_one() {
        let dir = tempfile::tempdir().unwrap();
        MemberFile::replace_damaged_catalog(dir.path()).expect("there is no identity");
        std::fs::create_dir(dir.path().join(MEMBER_FILE)).unwrap();
        let replaced = MemberFile::replace_damaged_catalog(dir.path());
        assert!(matches!(replaced, Err(MetaError::Io { doing: "read", .. })), "{replaced:?}");
    }
}
