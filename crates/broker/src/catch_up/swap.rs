//! Puts a rebuilt log in the place of the local one, and sets the local one aside.
//!
//! The rebuilt log's directory is renamed at each stage of the swap, so that a restarted broker can
//! finish an interrupted swap. The rebuilt log may have frames that were never uploaded.

use danube_broker_node::set_aside::SetAside;
use danube_core::Incarnation;
use danube_store::disk::OsDisk;
use danube_store::started::StartMarker;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// The subdirectory of the log in which the new log is built.
pub(super) const RESTORING_DIR: &str = "restoring";
/// The name of the rebuilt log's directory while the old files move out.
const READY_DIR: &str = "restoring-ready";
/// The name of the rebuilt log's directory while the new files move in.
const INSTALLING_DIR: &str = "restoring-installing";
/// The incarnation (broker start number) that marks a log as outdated while it is being replaced.
const OUTDATED: Incarnation = Incarnation(0);

/// Marks the log in `dir` as outdated, and replaces its files with those in [`RESTORING_DIR`].
/// Returns the directory that has the old files.
pub(super) fn run(dir: &Path) -> io::Result<PathBuf> {
    let outdated = StartMarker { incarnation: OUTDATED, accepted: false };
    outdated.write(&OsDisk, dir).map_err(io::Error::other)?;
    advance(dir, RESTORING_DIR, READY_DIR)?;
    let replaced = move_out(dir)?;
    move_in(dir)?;
    Ok(replaced)
}

/// Finishes a swap that was interrupted. Call it before anything else reads the log in `dir`.
pub(crate) fn finish_interrupted_swap(dir: &Path) -> io::Result<()> {
    // Finish the swap only if the log is still marked as outdated. One that has been opened since
    // the interruption is newer than the rebuilt log.
    let marker = StartMarker::read(&OsDisk, dir);
    if matches!(marker, Ok(Some(StartMarker { incarnation: OUTDATED, .. }))) {
        if dir.join(READY_DIR).try_exists()? {
            let replaced = move_out(dir)?;
            tracing::warn!(
                replaced = %replaced.display(),
                "finishing an interrupted replacement of the log; the old files were set aside"
            );
        }
        if dir.join(INSTALLING_DIR).try_exists()? {
            move_in(dir)?;
        }
    }
    let leftovers = [READY_DIR, INSTALLING_DIR].map(|name| dir.join(name));
    leftovers.iter().filter(|path| path.exists()).try_for_each(fs::remove_dir_all)
}

fn move_out(dir: &Path) -> io::Result<PathBuf> {
    let replaced = SetAside::of_log(dir).create_log_dir()?;
    move_files(dir, &replaced)?;
    advance(dir, READY_DIR, INSTALLING_DIR)?;
    Ok(replaced)
}

fn move_in(dir: &Path) -> io::Result<()> {
    let rebuilt = dir.join(INSTALLING_DIR);
    move_files(&rebuilt, dir)?;
    remove_dir(&rebuilt)
}

fn advance(dir: &Path, from: &str, to: &str) -> io::Result<()> {
    fs::rename(dir.join(from), dir.join(to))?;
    fs::File::open(dir)?.sync_all()
}

fn move_files(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        if entry.file_type()?.is_file() && entry.file_name() != "started" {
            fs::rename(entry.path(), to.join(entry.file_name()))?;
        }
    }
    fs::File::open(to)?.sync_all()
}

pub(super) fn remove_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Recovers a log with these files and this start, and returns the names that it then has.
    fn recovered(start: Incarnation, files: &[&str]) -> Vec<String> {
        let data = tempfile::tempdir().unwrap();
        let dir = data.path().join("log");
        for file in files {
            fs::create_dir_all(dir.join(file).parent().unwrap()).unwrap();
            fs::write(dir.join(file), file).unwrap();
        }
        StartMarker { incarnation: start, accepted: false }.write(&OsDisk, &dir).unwrap();
        finish_interrupted_swap(&dir).unwrap();
        let names = fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<String> = names.map(|name| name.into_string().unwrap()).collect();
        names.retain(|name| name != "started");
        names.sort();
        names
    }

    #[test]
    fn an_interrupted_swap_is_finished() {
        let moving_out = ["old-2", "restoring-ready/new-1", "restoring-ready/new-2"];
        assert_eq!(recovered(OUTDATED, &moving_out), ["new-1", "new-2", "set-aside"]);
        let moving_in = ["new-1", "restoring-installing/new-2"];
        assert_eq!(recovered(OUTDATED, &moving_in), ["new-1", "new-2"]);
    }

    #[test]
    fn an_unfinished_or_outdated_log_replaces_nothing() {
        assert_eq!(recovered(OUTDATED, &["old", "restoring/new"]), ["old", "restoring"]);
        assert_eq!(recovered(Incarnation(4), &["old", "restoring-ready/new"]), ["old"]);
    }
}
