//! openraft's log storage traits, implemented on the catalog file.
//!
//! Writes run on the blocking pool, so that heartbeats continue during a slow fsync, and a leader
//! replicates an entry while it stores it.
//!
//! Invariant (required by openraft): the log has no gaps, and writes are serialized.

use crate::file::{CatalogFile, CatalogFileError, stored_len};
use crate::published::PublishedState;
use crate::types::{Entry, LogId, Members, Types, Vote};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogIdOptionExt, LogState, RaftLogReader};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::time::Instant;

/// Size limit of the entries in one AppendEntries RPC, and of the commands in one entry. A single
/// larger one is sent alone.
pub(crate) const APPEND_BYTES_MAX: usize = 256 << 10;

/// Storage for the Raft log and vote. Clones share the same file.
#[derive(Debug, Clone)]
pub(crate) struct RaftLogStore {
    file: Arc<CatalogFile>,
    published: Arc<PublishedState>,
    /// The appended Raft entries that are not yet in the catalog file. A broker whose disk has
    /// stalled accepts no further entries.
    unflushed: Arc<Mutex<Vec<Entry>>>,
    /// Whether this process has stored a vote.
    has_voted: Arc<AtomicBool>,
    /// Held for the whole of each write, even if its caller is cancelled.
    writing: Arc<tokio::sync::Mutex<()>>,
}

impl RaftLogStore {
    pub(crate) fn new(file: Arc<CatalogFile>, published: Arc<PublishedState>) -> RaftLogStore {
        RaftLogStore {
            file,
            published,
            unflushed: Arc::default(),
            has_voted: Arc::default(),
            writing: Arc::default(),
        }
    }

    fn unflushed(&self) -> MutexGuard<'_, Vec<Entry>> {
        self.unflushed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores the appended entries, and then runs `work`.
    async fn write(
        &self,
        work: impl FnOnce(&CatalogFile) -> Result<(), CatalogFileError> + Send + 'static,
    ) -> io::Result<()> {
        let writing = Arc::clone(&self.writing).lock_owned().await;
        let log = self.clone();
        log.published.disk.begin_write();
        let written = tokio::task::spawn_blocking(move || {
            let result = log.flush().and_then(|()| work(&log.file));
            log.published.disk.end_write();
            drop(writing);
            result
        });
        written.await?.map_err(io::Error::other)
    }

    fn flush(&self) -> Result<(), CatalogFileError> {
        let entries = self.unflushed().clone();
        if !entries.is_empty() {
            self.file.append(&entries)?;
            self.unflushed().drain(..entries.len());
        }
        Ok(())
    }

    /// Returns the first entries of `range` that fit in `bytes_max`, and at least one.
    fn read(&self, range: impl RangeBounds<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        // Hold the lock while reading both the unflushed entries and the file, so that a flush
        // cannot move entries from one to the other meanwhile.
        let unflushed = self.unflushed();
        let mut recent = unflushed.iter().filter(|entry| range.contains(&entry.log_id.index));
        let first_recent = recent.clone().next().map(|entry| entry.log_id.index);
        let end = first_recent.map_or(range.end_bound().cloned(), Bound::Excluded);
        let stored = self.file.entries_within((range.start_bound().cloned(), end), bytes_max);
        let mut entries = stored.map_err(io::Error::other)?;
        if bytes_max == usize::MAX {
            entries.extend(recent.cloned());
        } else if entries.is_empty() {
            entries.extend(recent.next().cloned());
            let mut bytes: usize = entries.iter().map(stored_len).sum();
            let fitting = recent.take_while(|entry| {
                bytes += stored_len(entry);
                bytes <= bytes_max
            });
            entries.extend(fitting.cloned());
        }
        Ok(entries)
    }
}

impl RaftLogReader<Types> for RaftLogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        self.read(range, usize::MAX)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start..end, APPEND_BYTES_MAX)
    }

    /// Returns the stored Raft vote. A vote from before a restart is returned as uncommitted, so
    /// that a starting broker knows no leader. Its file may be an older copy, and the old leader's
    /// lease would keep it from adopting the votes that it has forgotten.
    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let vote = self.file.vote().map_err(io::Error::other)?;
        let is_current = self.has_voted.load(Relaxed);
        Ok(vote.map(|vote| Vote { committed: vote.committed && is_current, ..vote }))
    }
}

impl RaftLogStorage<Types> for RaftLogStore {
    type LogReader = RaftLogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let unflushed = self.unflushed().last().map(|entry| entry.log_id);
        let last_purged_log_id = self.file.purged().map_err(io::Error::other)?;
        let stored = self.file.last_entry().map_err(io::Error::other)?.map(|entry| entry.log_id);
        Ok(LogState {
            last_purged_log_id,
            last_log_id: unflushed.or(stored).or(last_purged_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> RaftLogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = *vote;
        let begun = Instant::now();
        self.write(move |file| file.save_vote(&vote)).await?;
        self.has_voted.store(true, Relaxed);
        self.published.disk.record_vote(begun.elapsed());
        Ok(())
    }

    /// Publishes the commit index. It is not stored, because the next leader supplies it again.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.published.set_commit_index(committed.map_or(0, |committed| committed.index));
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        self.unflushed().extend(entries);
        let log = self.clone();
        tokio::spawn(async move { callback.io_completed(log.write(|_| Ok(())).await) });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.write(move |file| file.truncate(last.next_index())).await
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        self.write(move |file| file.purge(&last)).await
    }
}

/// Returns the last Raft log id and the membership in effect at that entry.
pub(crate) fn last_membership(
    file: &CatalogFile,
) -> Result<Option<(LogId, Members)>, CatalogFileError> {
    let snapshot = file.snapshot_meta()?.unwrap_or_default();
    let mut latest =
        snapshot.last_log_id.map(|at| (at, snapshot.last_membership.membership().clone()));
    let mut next = snapshot.last_log_id.map_or(0, |at| at.index + 1);
    while let entries = file.entries_within(next.., APPEND_BYTES_MAX)?
        && !entries.is_empty()
    {
        for entry in entries {
            next = entry.log_id.index + 1;
            latest = match entry.payload {
                EntryPayload::Membership(members) => Some((entry.log_id, members)),
                _ => latest.map(|(_, members)| (entry.log_id, members)),
            };
        }
    }
    Ok(latest)
}
