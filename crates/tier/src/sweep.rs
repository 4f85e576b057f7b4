//! Uploads to a shared directory that a crash has cut short: files named `…#1`, which no list of objects shows.
//!
//! What this leaves to others: the same in a bucket, which only a rule of its lifecycle can remove.
//!
//! Law: nothing goes that is an object, or was written to within the grace.

use crate::base::GRACE;
use crate::objects::{DATA, LOGS, STATES};
use crate::place::{Backend, Place};
use std::convert::Infallible;
use std::fs;
use std::path::{Path, PathBuf};

/// Removes them from `place` as they become old; never ends.
pub async fn keep_sweeping(place: &Place) -> Infallible {
    while place.backend() == Backend::Filesystem {
        let root = PathBuf::from(place.root());
        let _ = tokio::task::spawn_blocking(move || {
            [DATA, LOGS, STATES].map(|dir| sweep(&root.join(dir)))
        })
        .await;
        tokio::time::sleep(GRACE / 6).await;
    }
    std::future::pending().await
}

/// What cannot be read or removed is left for the next time.
fn sweep(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            sweep(&entry.path());
        } else if entry.file_name().to_string_lossy().contains('#') && age() > Some(GRACE) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_halves_go() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir(dir.path().join("7")).expect("made");
        let paths = [("7/1", 2), ("7/2#1", 2), ("7/3#1", 0)].map(|(name, graces)| {
            let file = fs::File::create(dir.path().join(name)).expect("made");
            file.set_modified(std::time::SystemTime::now() - graces * GRACE).expect("aged");
            dir.path().join(name)
        });
        sweep(dir.path());
        assert_eq!(paths.map(|path| path.exists()), [true, false, true]);
    }
}
