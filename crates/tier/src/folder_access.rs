//! Checks that a broker can use another broker's folder in a shared directory.
//!
//! A failover lists and reads the folder, creates a fence in its newest log, and hard-links
//! segments into the successor's folder. The check does the same with a temporary name of the form
//! `…#1`, which object listings skip and [`sweep`](crate::sweep) removes after a crash.

use crate::objects::{CHECKPOINTS, DATA, LOGS, PACKS, log_object_path, random_write_id};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// Why a broker's folder in the shared directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    /// The broker that owns the folder has not begun a log, or writes to a directory that is not
    /// visible on this machine.
    #[error("there is no log in {}", .0.display())]
    NoLog(PathBuf),
    #[error("cannot {action} {}: {error}", path.display())]
    Io {
        /// The failed file system operation as a verb, such as "read".
        action: &'static str,
        path: PathBuf,
        error: io::Error,
    },
}

fn failed(action: &'static str, path: &Path) -> impl Fn(io::Error) -> FolderError {
    move |error| FolderError::Io { action, path: path.to_owned(), error }
}

/// Checks that the broker whose folder is `own` can read, and create files in, `folder`. Both may
/// be the same. Blocks on the file system.
///
/// # Errors
/// Returns the first operation that failed.
pub fn check_folder(folder: &Path, own: &Path) -> Result<(), FolderError> {
    for dir in [CHECKPOINTS, DATA, PACKS].map(|name| folder.join(name)) {
        list(&dir)?;
    }
    let Some(claim) = newest_claim(folder)? else {
        if folder == own {
            // Missing write permission is the usual reason for a missing log, so report that first.
            own.ancestors().take(2).find(|dir| dir.is_dir()).map_or(Ok(()), create_in)?;
        }
        return Err(FolderError::NoLog(folder.to_owned()));
    };
    claim.parent().map_or(Ok(()), create_in)?;
    let own_logs = own.join(LOGS);
    if own_logs.is_dir() {
        // Linux lets a user link another's file only with write permission on it.
        let link = temporary_name(&own_logs);
        fs::hard_link(&claim, &link).map_err(failed("hard-link", &claim))?;
        fs::remove_file(&link).map_err(failed("remove", &link))?;
    }
    Ok(())
}

/// Opens a directory for listing; `None` if it does not exist.
fn list(dir: &Path) -> Result<Option<fs::ReadDir>, FolderError> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        entries => entries.map(Some).map_err(failed("read", dir)),
    }
}

/// Returns the path of the newest generation's ownership claim, an object that is never deleted,
/// after checking that it is readable.
fn newest_claim(folder: &Path) -> Result<Option<PathBuf>, FolderError> {
    let entries = list(&folder.join(LOGS))?.into_iter().flatten().flatten();
    let mut logs: Vec<u64> =
        entries.filter_map(|log| log.file_name().to_str()?.parse().ok()).collect();
    logs.sort_unstable();
    for log in logs.into_iter().rev() {
        let claim = folder.join(log_object_path(log, 0).as_ref());
        match File::open(&claim) {
            // The owner creates the generation's directory before the claim, so the claim may be
            // missing.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            opened => return opened.map(|_| Some(claim.clone())).map_err(failed("read", &claim)),
        }
    }
    Ok(None)
}

fn create_in(dir: &Path) -> Result<(), FolderError> {
    let path = temporary_name(dir);
    File::create_new(&path).map_err(failed("create a file in", dir))?;
    fs::remove_file(&path).map_err(failed("remove", &path))
}

fn temporary_name(dir: &Path) -> PathBuf {
    dir.join(format!("access-check-{:032x}#1", random_write_id().0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RemoteBackend, StorageLocation, begin_generation};

    fn count_files(dir: &Path) -> usize {
        let paths = fs::read_dir(dir).expect("a directory").flatten().map(|entry| entry.path());
        paths.map(|path| if path.is_dir() { count_files(&path) } else { 1 }).sum()
    }

    #[tokio::test]
    async fn a_folder_is_usable_once_it_has_a_log_and_the_check_leaves_nothing_behind() {
        let shared = tempfile::tempdir().unwrap();
        let local = tempfile::tempdir().unwrap();
        let [own, other] = ["broker-2", "broker-3"].map(|name| shared.path().join(name));
        for folder in [&own, &other] {
            assert!(matches!(check_folder(folder, &own), Err(FolderError::NoLog(_))));
            fs::create_dir(folder).unwrap();
            let root = folder.to_str().unwrap();
            let store = StorageLocation::new(RemoteBackend::Filesystem, root, [].into())
                .unwrap()
                .open()
                .unwrap();
            begin_generation(&store, root, local.path(), 1).await.unwrap();
            check_folder(folder, &own).unwrap();
        }
        assert_eq!(count_files(shared.path()), 2);
    }
}
