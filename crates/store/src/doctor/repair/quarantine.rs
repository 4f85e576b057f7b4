//! Preserves the originals of the files that a repair changes or removes.
//!
//! A quarantined file gets its name only once it is complete and durable. It is replaced only by
//! its own original, and deleted only if the repair that created it fails.

use super::super::explain::QUARANTINE_DIR;
use super::Repairer;
use crate::compact::checkpoint;
use crate::disk::{Disk, read_available};
use crate::error::OpenError;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

/// Bytes copied at once.
const CHUNK: usize = 1 << 20;

impl Repairer<'_> {
    /// Returns an unused path in the quarantine directory for `path`, adding a numeric suffix if
    /// necessary.
    fn quarantine_path(&self, path: &Path) -> Result<PathBuf, OpenError> {
        let quarantine = self.dir.join(QUARANTINE_DIR);
        self.disk
            .make_dir(&quarantine)
            .and_then(|()| self.disk.sync_dir(self.dir))
            .map_err(|error| self.fail("create", &quarantine, &error))?;
        let taken = self.disk.list(&quarantine);
        let taken = taken.map_err(|error| self.fail("list", &quarantine, &error))?;
        let target = quarantine.join(path.file_name().unwrap_or_default());
        let numbered = (1..).map(|number: u32| target.with_added_extension(number.to_string()));
        let mut candidates = std::iter::once(target.clone()).chain(numbered);
        Ok(candidates
            .find(|target| !taken.contains(target))
            .expect("there is always another number"))
    }

    /// Copies a file into quarantine, unless this repair already has. Returns the path of the copy.
    pub(super) fn copy_to_quarantine(&mut self, path: &Path) -> Result<PathBuf, OpenError> {
        if let Some(target) = self.quarantined.get(path) {
            return Ok(target.clone());
        }
        let target = self.quarantine_path(path)?;
        // A partial copy must not be mistaken for the original.
        let temporary = target.with_added_extension("new");
        let _ = self.disk.remove(&temporary);
        let copied = copy(self.disk, path, &temporary)
            .and_then(|()| self.disk.rename(&temporary, &target))
            .inspect_err(|_| drop(self.disk.remove(&temporary)))
            .and_then(|()| self.disk.sync_dir(&self.dir.join(QUARANTINE_DIR)));
        copied.map_err(|error| self.fail("copy into quarantine", path, &error))?;
        self.quarantined.insert(path.to_path_buf(), target.clone());
        Ok(target)
    }

    /// Cleans up after a failed repair: deletes the quarantine copies whose originals are
    /// unchanged.
    pub(super) fn undo(&mut self) {
        let newest = checkpoint::load(self.disk, self.dir).ok().and_then(|copies| copies.newest);
        if self.checkpoint > 0 && newest.is_none_or(|newest| newest.id >= self.checkpoint) {
            // The new checkpoint may be in effect, so the originals may get deleted. Keep the
            // copies.
            return;
        }
        for (path, target) in std::mem::take(&mut self.quarantined) {
            if is_same(self.disk, &path, &target).unwrap_or(false) {
                let _ = self.disk.remove(&target);
            }
        }
    }

    /// Moves a file into quarantine, replacing its copy if there is one.
    pub(super) fn move_to_quarantine(&mut self, path: &Path) -> Result<PathBuf, OpenError> {
        let target = match self.quarantined.get(path) {
            Some(target) => target.clone(),
            None => self.quarantine_path(path)?,
        };
        let moved = self.disk.rename(path, &target).and_then(|()| {
            self.disk.sync_dir(&self.dir.join(QUARANTINE_DIR))?;
            self.disk.sync_dir(path.parent().unwrap_or(self.dir))
        });
        moved.map_err(|error| self.fail("move into quarantine", path, &error))?;
        Ok(target)
    }
}

fn copy(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    let from = disk.open(from)?;
    let to = disk.create(to)?;
    let mut at = 0;
    let mut bytes = vec![0; CHUNK];
    loop {
        let filled = read_available(&*from, at, &mut bytes)?;
        if filled == 0 {
            return to.sync_data();
        }
        to.write_at(at, &mut [IoSlice::new(&bytes[..filled])])?;
        at += filled as u64;
    }
}

fn is_same(disk: &dyn Disk, one: &Path, other: &Path) -> io::Result<bool> {
    let one = disk.open(one)?;
    let other = disk.open(other)?;
    let mut at = 0;
    let mut bytes = [vec![0; CHUNK], vec![0; CHUNK]];
    loop {
        let filled = read_available(&*one, at, &mut bytes[0])?;
        let same = filled == read_available(&*other, at, &mut bytes[1])?
            && bytes[0][..filled] == bytes[1][..filled];
        if !same || filled == 0 {
            return Ok(same);
        }
        at += filled as u64;
    }
}
