//! Implements `Disk` and `DiskFile` for the simulated disk.
//!
//! The outcome of each operation is decided once, before any of its effects are applied.

use super::{EIO, NameChange, OpOutcome, SimDisk, State, os};
use crate::sim::faults::Fault;
use crate::sim::history::DIR;
use crate::sim::inode::Inode;
use crate::sim::random::Random;
use danube_store::disk::{DIRECT_ALIGN, Disk, DiskFile};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard};

/// An open file. It is valid only in the process that opened it.
struct SimFile {
    disk: SimDisk,
    inode: usize,
    process: u64,
    name: PathBuf,
}

fn base_name(path: &Path) -> String {
    path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}

impl Disk for SimDisk {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state();
        let outcome =
            state.start_operation(|| format!("create {}", base_name(path)), Fault::Create, 0);
        if let OpOutcome::Refused(code) = outcome {
            return os(code);
        }
        if state.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        state.trace.prepared +=
            u64::from(path.extension().is_some_and(|extension| extension == "spare"));
        let done = matches!(outcome, OpOutcome::Done) || state.done_anyway();
        let inode = state.inodes.len();
        if done {
            state.inodes.push(Inode::default());
            state.change_name(NameChange::Made(path.to_path_buf(), inode));
        }
        match outcome {
            OpOutcome::Failed(code) | OpOutcome::Refused(code) => os(code),
            OpOutcome::Done => Ok(Arc::new(SimFile {
                disk: self.clone(),
                inode,
                process: state.process,
                name: path.to_path_buf(),
            })),
        }
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let state = self.state();
        state.alive()?;
        let inode = state.find(path)?;
        let process = state.process;
        let name = path.to_path_buf();
        Ok(Arc::new(SimFile { disk: self.clone(), inode, process, name }))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state();
        let outcome =
            state.start_operation(|| format!("remove {}", base_name(path)), Fault::Remove, 0);
        if let OpOutcome::Refused(code) = outcome {
            return os(code);
        }
        let inode = state.find(path)?;
        if matches!(outcome, OpOutcome::Done) || state.done_anyway() {
            let bytes = state.inodes[inode].data.len() as u64;
            state.free_space(bytes);
            state.change_name(NameChange::Removed(path.to_path_buf()));
        }
        match outcome {
            OpOutcome::Done => Ok(()),
            OpOutcome::Failed(code) | OpOutcome::Refused(code) => os(code),
        }
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let state = self.state();
        state.alive()?;
        let all = state.names.keys().chain(&state.dirs);
        Ok(all.filter(|path| path.parent() == Some(dir)).cloned().collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.state();
        let what = || format!("rename {} to {}", base_name(from), base_name(to));
        let outcome = state.start_operation(what, Fault::Rename, 0);
        if let OpOutcome::Refused(code) = outcome {
            return os(code);
        }
        let inode = state.find(from)?;
        if matches!(outcome, OpOutcome::Done) || state.done_anyway() {
            if let Ok(replaced) = state.find(to) {
                let bytes = state.inodes[replaced].data.len() as u64;
                state.free_space(bytes);
            }
            let change = NameChange::Moved(from.to_path_buf(), to.to_path_buf(), inode);
            state.change_name(change);
        }
        match outcome {
            OpOutcome::Done => Ok(()),
            OpOutcome::Failed(code) | OpOutcome::Refused(code) => os(code),
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        let outcome = state.start_operation(
            || format!("sync directory {}", base_name(dir)),
            Fault::SyncDir,
            0,
        );
        match outcome {
            OpOutcome::Refused(code) => return os(code),
            OpOutcome::Failed(code) if !state.done_anyway() => return os(code),
            _ => {}
        }
        let (now, later) =
            std::mem::take(&mut state.pending).into_iter().partition(|c| c.dir() == Some(dir));
        let now: Vec<NameChange> = now;
        state.pending = later;
        now.into_iter().for_each(|change| state.keep_name(change));
        if let OpOutcome::Failed(code) = outcome { os(code) } else { Ok(()) }
    }

    fn free_bytes(&self, _dir: &Path) -> io::Result<u64> {
        self.state().free_bytes.ok_or_else(|| io::ErrorKind::Unsupported.into())
    }

    fn boot_id(&self) -> Option<[u8; 16]> {
        let mut id = *b"boot ...........";
        id[8..].copy_from_slice(&(self.state().boots + 1).to_le_bytes());
        Some(id)
    }

    fn make_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state();
        state.alive()?;
        if !state.dirs.contains(dir) {
            state.change_name(NameChange::Dir(dir.to_path_buf()));
        }
        Ok(())
    }

    fn lock(&self, _path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let mut state = self.state();
        state.alive()?;
        if std::mem::replace(&mut state.locked, true) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        Ok(Box::new(Unlock(self.clone(), state.process)))
    }
}

/// Releases the directory lock when dropped.
struct Unlock(SimDisk, u64);

impl Drop for Unlock {
    fn drop(&mut self) {
        let mut state = self.0.state();
        if state.process == self.1 {
            state.locked = false;
        }
    }
}

impl SimFile {
    fn state(&self) -> io::Result<MutexGuard<'_, State>> {
        let state = self.disk.state();
        if state.process == self.process { Ok(state) } else { os(EIO) }
    }
}

impl DiskFile for SimFile {
    fn read_at(&self, at: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut state = self.state()?;
        state.alive()?;
        let reads = state.read_counts.entry(self.name.clone()).or_default();
        *reads += 1;
        // Seed by file name and process, because concurrent reads have no deterministic order.
        if *reads == 1 && state.plan.reads_fail > 0 {
            let name = self.name.to_string_lossy().bytes().map(u64::from).sum::<u64>();
            let mut random = Random::new(name, state.process);
            if random.below(1000) < state.plan.reads_fail {
                if random.chance(50) {
                    return os(EIO);
                }
                let len = (buffer.len() / 2).min(buffer.len());
                return Ok(read(&state.inodes[self.inode].data, at, &mut buffer[..len]));
            }
        }
        Ok(read(&state.inodes[self.inode].data, at, buffer))
    }

    fn write_at(&self, at: u64, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        self.disk.pass_gate(slices);
        let mut state = self.disk.await_step(self.state()?, &self.name, Fault::Write);
        let mut bytes: Vec<u8> = slices.iter().flat_map(|slice| slice.iter().copied()).collect();
        let crc = crc32c::crc32c(&bytes);
        let what = || {
            format!("write {} bytes ({crc:08x}) at {at} of {}", bytes.len(), base_name(&self.name))
        };
        let grows =
            (at + bytes.len() as u64).saturating_sub(state.inodes[self.inode].data.len() as u64);
        let outcome = state.start_operation(what, Fault::Write, grows);
        match outcome {
            OpOutcome::Refused(code) => return os(code),
            OpOutcome::Failed(_) => {
                let some = state.random.below(bytes.len() as u64 + 1) as usize;
                bytes.truncate(some);
            }
            OpOutcome::Done => {}
        }
        state.inodes[self.inode].write(at as usize, &bytes);
        if let OpOutcome::Failed(code) = outcome { os(code) } else { Ok(()) }
    }

    fn write_direct_at(&self, at: u64, bytes: IoSlice<'_>) -> io::Result<()> {
        let aligned = [at as usize, bytes.as_ptr().addr(), bytes.len()];
        assert!(aligned.iter().all(|value| value % DIRECT_ALIGN == 0), "{aligned:?}");
        let in_journal = self.name.parent() == Some(Path::new(DIR));
        self.state()?.trace.direct += u64::from(in_journal);
        self.write_at(at, &mut [bytes])
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.disk.await_step(self.state()?, &self.name, Fault::Sync);
        let outcome =
            state.start_operation(|| format!("sync {}", base_name(&self.name)), Fault::Sync, 0);
        let state = &mut *state;
        let inode = &mut state.inodes[self.inode];
        match outcome {
            OpOutcome::Refused(code) => os(code),
            // A crash during a sync has the same effect as a crash just before it.
            OpOutcome::Failed(code) if state.dead => os(code),
            OpOutcome::Failed(code) => {
                inode.fail_sync(&mut state.random);
                os(code)
            }
            OpOutcome::Done => {
                inode.sync();
                Ok(())
            }
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.state()?;
        let what = || format!("truncate {} to {len}", base_name(&self.name));
        let outcome = state.start_operation(what, Fault::SetLen, 0);
        if let OpOutcome::Refused(code) = outcome {
            return os(code);
        }
        if matches!(outcome, OpOutcome::Done) || state.done_anyway() {
            let before = state.inodes[self.inode].data.len() as u64;
            state.free_space(before.saturating_sub(len));
            state.inodes[self.inode].set_len(len as usize);
        }
        match outcome {
            OpOutcome::Done => Ok(()),
            OpOutcome::Failed(code) | OpOutcome::Refused(code) => os(code),
        }
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        let mut state = self.state()?;
        let before = state.inodes[self.inode].data.len() as u64;
        let what = || format!("preallocate {len} of {}", base_name(&self.name));
        let outcome = state.start_operation(what, Fault::Preallocate, len.saturating_sub(before));
        match outcome {
            OpOutcome::Done => {
                state.inodes[self.inode].set_len(len.max(before) as usize);
                Ok(())
            }
            OpOutcome::Failed(code) | OpOutcome::Refused(code) => os(code),
        }
    }

    fn len(&self) -> io::Result<u64> {
        let state = self.state()?;
        state.alive()?;
        Ok(state.inodes[self.inode].data.len() as u64)
    }
}

fn read(data: &[u8], at: u64, buffer: &mut [u8]) -> usize {
    let Some(rest) = usize::try_from(at).ok().and_then(|at| data.get(at..)) else { return 0 };
    let len = rest.len().min(buffer.len());
    buffer[..len].copy_from_slice(&rest[..len]);
    len
}
