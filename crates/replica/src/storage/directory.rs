//! Creates, discards and deletes the files of a replica. Every function blocks on the disk.

use super::log::LogFiles;
use super::record::{self, unless_missing};
use danube_store::disk::Disk;
use danube_wire::peer::{IndexSnapshot, ReplicaState};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The on-disk format version of a replica's files.
const FORMAT_VERSION: u32 = 1;

/// The directory of one replica.
#[derive(Clone)]
pub(crate) struct ReplicaDir {
    pub disk: Arc<dyn Disk>,
    pub path: PathBuf,
}

impl ReplicaDir {
    pub(super) fn raft(&self) -> PathBuf {
        self.path.join("raft")
    }

    pub(crate) fn blobs(&self) -> PathBuf {
        self.path.join("blobs")
    }

    fn discarded(&self) -> PathBuf {
        self.path.join("discarded")
    }

    pub(super) fn snapshot(&self) -> PathBuf {
        self.raft().join("snapshot")
    }

    fn state(&self) -> PathBuf {
        self.raft().join("state")
    }

    pub(crate) fn read_state(&self) -> io::Result<ReplicaState> {
        let state: ReplicaState = record::read_file(&*self.disk, &self.state())?;
        if state.version != FORMAT_VERSION {
            let path = self.path.display();
            let version = state.version;
            return Err(io::Error::other(format!(
                "{path} has format {version}, which this version of danube cannot read"
            )));
        }
        Ok(state)
    }

    pub(super) fn write_state(&self, state: &ReplicaState) -> io::Result<()> {
        record::replace_file(&*self.disk, &self.state(), &record::encode(state))
    }

    /// Returns whether the replica has Raft log files.
    pub(crate) fn has_log(&self) -> io::Result<bool> {
        let paths = unless_missing(self.disk.list(&self.raft()))?.unwrap_or_default();
        Ok(paths.iter().any(|path| path.extension().is_some_and(|extension| extension == "log")))
    }

    /// Resets the directory to an empty replica with a new id, which has not joined a Raft group
    /// yet (epoch 0). The previous Raft log is moved to `discarded`, since it may be the last copy.
    /// Blob files stay, because each has its own checksums.
    pub(crate) fn reset(&self, replica: u64) -> io::Result<()> {
        let disk = &*self.disk;
        disk.make_dir(&self.raft())?;
        disk.make_dir(&self.blobs())?;
        // Remove the state file first, so that an interrupted reset cannot leave a replica id with
        // only part of its data.
        unless_missing(disk.remove(&self.state()))?;
        disk.sync_dir(&self.raft())?;
        if self.has_log()? {
            self.delete_discarded()?;
            disk.make_dir(&self.discarded())?;
            for path in disk.list(&self.raft())? {
                disk.rename(&path, &self.discarded().join(path.file_name().unwrap_or_default()))?;
            }
        }
        for dir in self.path.ancestors().take(3).filter(|dir| !dir.as_os_str().is_empty()) {
            disk.sync_dir(dir)?;
        }
        LogFiles::create(disk, &self.raft())?;
        record::replace_file(disk, &self.snapshot(), &record::encode(&IndexSnapshot::default()))?;
        self.write_state(&ReplicaState { version: FORMAT_VERSION, replica, epoch: 0, vote: None })
    }

    /// Moves the Raft files to the replica directory `path`, and hard-links the blob files there.
    /// The call can be repeated after a failure.
    pub(crate) fn move_to(&self, path: PathBuf) -> io::Result<()> {
        let disk = &*self.disk;
        let target = ReplicaDir { disk: Arc::clone(&self.disk), path };
        for (from, to) in [(self.blobs(), target.blobs()), (self.raft(), target.raft())] {
            disk.make_dir(&to)?;
            for file in disk.list(&from)? {
                let link = to.join(file.file_name().unwrap_or_default());
                unless_missing(disk.remove(&link))?;
                unless_missing(disk.link(&file, &link))?;
            }
            for dir in to.ancestors().take(3).filter(|dir| !dir.as_os_str().is_empty()) {
                disk.sync_dir(dir)?;
            }
        }
        unless_missing(disk.remove(&self.state()))?;
        disk.sync_dir(&self.raft())?;
        record::remove_dir(disk, &self.raft())
    }

    pub(crate) fn delete_discarded(&self) -> io::Result<()> {
        record::remove_dir(&*self.disk, &self.discarded())
    }

    pub(crate) fn delete(&self) -> io::Result<()> {
        if unless_missing(self.disk.remove(&self.state()))?.is_some() {
            self.disk.sync_dir(&self.raft())?;
        }
        for dir in [self.raft(), self.blobs(), self.discarded()] {
            record::remove_dir(&*self.disk, &dir)?;
        }
        unless_missing(self.disk.remove_dir(&self.path)).map(drop)
    }
}
