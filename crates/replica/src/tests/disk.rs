//! An in-memory disk with several directories that loses unsynced data with its power.

use super::Random;
use danube_store::disk::{Disk, DiskFile};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const SECTOR_BYTES: usize = 512;

#[derive(Clone, Default)]
pub(super) struct Content {
    /// The cached and the durable bytes of each file.
    inodes: Vec<(Vec<u8>, Vec<u8>)>,
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
    /// The files with a bad sector.
    unreadable: BTreeSet<usize>,
}

#[derive(Default)]
pub(super) struct Device {
    pub content: Content,
    /// The current simulated process. File handles from earlier processes fail.
    pub process: u64,
    /// If set, the calls that succeed before the process ends.
    pub calls_left: Option<usize>,
    pub is_full: bool,
    /// If set, files cannot grow beyond this total size.
    pub capacity: Option<usize>,
    /// A planted bug: fsyncs of Raft log files do nothing.
    pub ignores_log_syncs: bool,
    /// The size of the largest read so far.
    pub largest_read: usize,
}

impl Device {
    fn free_bytes(&self) -> Option<usize> {
        Some(self.capacity?.saturating_sub(self.content.bytes_below("/")))
    }

    /// Fails unless the file `inode` can grow to `len` bytes.
    fn check_capacity(&self, inode: usize, len: usize) -> io::Result<()> {
        let growth = len.saturating_sub(self.content.inodes[inode].0.len());
        if self.free_bytes().is_some_and(|free| growth > free) {
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

impl Content {
    pub(super) fn lose_power(&mut self, random: &Random) {
        let survival = [0, 0, 50, 90][random.below(4)];
        let survives = || random.below(100) < survival;
        for (cached, durable) in
            self.inodes.iter_mut().filter(|(cached, durable)| cached != durable)
        {
            if survives() {
                durable.resize(cached.len(), 0);
            }
            for (old, new) in durable.chunks_mut(SECTOR_BYTES).zip(cached.chunks(SECTOR_BYTES)) {
                // A sector's content and the file's length reach the disk independently.
                if survives() {
                    let len = old.len().min(new.len());
                    old[..len].copy_from_slice(&new[..len]);
                }
            }
            cached.clone_from(durable);
        }
        let paths: BTreeSet<_> =
            self.names.keys().chain(self.durable_names.keys()).cloned().collect();
        let kept = |path| {
            Some((*if survives() { &self.names } else { &self.durable_names }.get(&path)?, path))
        };
        self.names =
            paths.into_iter().filter_map(kept).map(|(inode, path)| (path, inode)).collect();
        self.durable_names = self.names.clone();
    }

    /// Flips a bit in, truncates or deletes one of the files whose path contains `part`.
    pub(super) fn damage(&mut self, part: &str, random: &Random) {
        let paths: Vec<_> = self
            .names
            .keys()
            .filter(|path| path.to_str().unwrap().contains(part))
            .cloned()
            .collect();
        let Some(path) = paths.get(random.below(paths.len().max(1))) else { return };
        let (cached, durable) = &mut self.inodes[self.names[path]];
        let at = random.below(cached.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 1);
        match random.below(5) {
            0 => drop((self.names.remove(path), self.durable_names.remove(path))),
            1 | 2 if at < cached.len() => cached[at] ^= 1 << random.below(8),
            _ => cached.truncate(at),
        }
        durable.clone_from(cached);
    }

    pub(super) fn make_unreadable(&mut self, dir: &str) {
        self.unreadable.extend(
            self.names.iter().filter(|(path, _)| path.starts_with(dir)).map(|(_, inode)| *inode),
        );
    }

    pub(super) fn remove_below(&mut self, dir: &str) {
        self.names.retain(|path, _| !path.starts_with(dir));
        self.durable_names.retain(|path, _| !path.starts_with(dir));
    }

    /// Counts the bytes that equal `byte` in the files below `dir`.
    pub(super) fn count_below(&self, dir: &str, byte: u8) -> usize {
        let files = self.names.iter().filter(|(path, _)| path.starts_with(dir));
        files.flat_map(|(_, inode)| &self.inodes[*inode].0).filter(|each| **each == byte).count()
    }

    /// Returns whether any file contains `text`.
    pub(super) fn contains(&self, text: &[u8]) -> bool {
        let mut files = self.names.values().map(|inode| &self.inodes[*inode].0);
        files.any(|file| file.windows(text.len()).any(|part| part == text))
    }

    pub(super) fn bytes_below(&self, dir: &str) -> usize {
        let files = self.names.iter().filter(|(path, _)| path.starts_with(dir));
        files.map(|(_, inode)| self.inodes[*inode].0.len()).sum()
    }
}

/// One process's access to a device.
#[derive(Clone, Default)]
pub(super) struct MemoryDisk {
    pub device: Arc<Mutex<Device>>,
    pub process: u64,
}

impl MemoryDisk {
    pub(super) fn is_alive(&self) -> bool {
        self.device.lock().process == self.process
    }

    fn device(&self) -> io::Result<MutexGuard<'_, Device>> {
        let mut device = self.device.lock();
        device.process += u64::from(device.calls_left == Some(0));
        device.calls_left = device.calls_left.and_then(|left| left.checked_sub(1));
        if device.process == self.process {
            Ok(device)
        } else {
            Err(io::Error::other("the process has ended"))
        }
    }

    fn file(&self, path: &Path, inode: usize) -> Arc<dyn DiskFile> {
        Arc::new(MemoryFile {
            disk: self.clone(),
            inode,
            is_log: path.extension().is_some_and(|end| end == "log"),
        })
    }
}

impl Disk for MemoryDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let Content { inodes, names, .. } = &mut self.device()?.content;
        if names.contains_key(path) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        names.insert(path.to_owned(), inodes.len());
        inodes.push(Default::default());
        Ok(self.file(path, inodes.len() - 1))
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.file(path, *self.device()?.content.names.get(path).ok_or(ErrorKind::NotFound)?))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.device()?.content.names.remove(path).map(drop).ok_or(ErrorKind::NotFound.into())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let child = |path: &PathBuf| Some(dir.join(path.strip_prefix(dir).ok()?.iter().next()?));
        Ok(BTreeSet::from_iter(self.device()?.content.names.keys().filter_map(child))
            .into_iter()
            .collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let names = &mut self.device()?.content.names;
        let inode = names.remove(from).ok_or(ErrorKind::NotFound)?;
        names.insert(to.to_owned(), inode);
        Ok(())
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let names = &mut self.device()?.content.names;
        let inode = *names.get(from).ok_or(ErrorKind::NotFound)?;
        names.insert(to.to_owned(), inode);
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let Content { names, durable_names, .. } = &mut self.device()?.content;
        durable_names.retain(|path, _| path.parent() != Some(dir));
        let synced = names.iter().filter(|(path, _)| path.parent() == Some(dir));
        durable_names.extend(synced.map(|(path, inode)| (path.clone(), *inode)));
        Ok(())
    }

    fn make_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        let device = self.device.lock();
        let free = device.free_bytes().filter(|_| device.process == self.process);
        Ok(free.ok_or(ErrorKind::Unsupported)? as u64)
    }

    fn lock(&self, _: &Path) -> io::Result<Box<dyn Send + Sync>> {
        Err(ErrorKind::Unsupported.into())
    }
}

struct MemoryFile {
    disk: MemoryDisk,
    inode: usize,
    is_log: bool,
}

impl DiskFile for MemoryFile {
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut device = self.disk.device()?;
        device.largest_read = device.largest_read.max(buffer.len());
        if device.content.unreadable.contains(&self.inode) {
            return Err(io::Error::from_raw_os_error(crate::storage::record::EIO));
        }
        io::Read::read(
            &mut device.content.inodes[self.inode].0.get(at as usize..).unwrap_or_default(),
            buffer,
        )
    }

    fn write_at(&self, at: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        let mut device = self.disk.device()?;
        if device.is_full {
            return Err(ErrorKind::StorageFull.into());
        }
        let len: usize = slices.iter().map(|slice| slice.len()).sum();
        device.check_capacity(self.inode, at as usize + len)?;
        let mut file = io::Cursor::new(&mut device.content.inodes[self.inode].0);
        file.set_position(at);
        slices.iter().try_for_each(|slice| io::Write::write_all(&mut file, slice))
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut device = self.disk.device()?;
        if !(self.is_log && device.ignores_log_syncs) {
            let (cached, durable) = &mut device.content.inodes[self.inode];
            durable.clone_from(cached);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.device()?.content.inodes[self.inode].0.resize(len as usize, 0);
        Ok(())
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        let mut device = self.disk.device()?;
        device.check_capacity(self.inode, len as usize)?;
        let cached = &mut device.content.inodes[self.inode].0;
        cached.resize(cached.len().max(len as usize), 0);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.disk.device()?.content.inodes[self.inode].0.len() as u64)
    }

    fn link_count(&self) -> io::Result<u64> {
        let device = self.disk.device()?;
        Ok(device.content.names.values().filter(|inode| **inode == self.inode).count() as u64)
    }
}
