//! openraft's log storage traits, implemented on the catalog file.
//!
//! Invariant (required by openraft): the log has no gaps, and writes are serialized.

use crate::file::CatalogFile;
use crate::published::PublishedState;
use crate::types::{Entry, LogId, Members, StorageError, Types, Vote};
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{AnyError, EntryPayload, LogState, RaftLogReader, StorageIOError};
use std::fmt::Debug;
use std::ops::RangeBounds;
use std::sync::Arc;

/// Size limit of the entries in one AppendEntries RPC, and of the commands in one entry. A single
/// larger one is sent alone. The follower must store them within one heartbeat interval, or the
/// leader sends the same RPC again.
pub(crate) const APPEND_BYTES_MAX: usize = 256 << 10;

/// Storage for the Raft log and vote. Clones share the same file.
#[derive(Debug, Clone)]
pub(crate) struct RaftLogStore {
    file: Arc<CatalogFile>,
    published: Arc<PublishedState>,
}

impl RaftLogStore {
    pub(crate) fn new(file: Arc<CatalogFile>, published: Arc<PublishedState>) -> RaftLogStore {
        RaftLogStore { file, published }
    }
}

impl RaftLogReader<Types> for RaftLogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry>, StorageError> {
        Ok(self
            .file
            .entries(range)
            .map_err(|error| StorageIOError::read_logs(AnyError::new(&error)))?)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        let entries = self.file.entries_within(start..end, APPEND_BYTES_MAX);
        Ok(entries.map_err(|error| StorageIOError::read_logs(AnyError::new(&error)))?)
    }
}

impl RaftLogStorage<Types> for RaftLogStore {
    type LogReader = RaftLogStore;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError> {
        let read = || {
            let last_purged_log_id = self.file.purged()?;
            let last = self.file.last_entry()?.map(|entry| entry.log_id);
            Ok(LogState { last_purged_log_id, last_log_id: last.or(last_purged_log_id) })
        };
        Ok(read().map_err(|error: crate::file::CatalogFileError| {
            StorageIOError::read_logs(AnyError::new(&error))
        })?)
    }

    async fn get_log_reader(&mut self) -> RaftLogStore {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        Ok(self
            .file
            .save_vote(vote)
            .map_err(|error| StorageIOError::write_vote(AnyError::new(&error)))?)
    }

    /// Returns the stored vote as if its election had not been won, so that a starting broker
    /// knows no leader. Otherwise openraft lets a former leader resume its term, and one whose file
    /// is an older copy would give new entries the log ids of committed ones.
    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        let vote =
            self.file.vote().map_err(|error| StorageIOError::read_vote(AnyError::new(&error)))?;
        Ok(vote.map(|vote| Vote { committed: false, ..vote }))
    }

    /// Publishes the commit index. It is not stored, because the next leader supplies it again.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), StorageError> {
        self.published.set_commit_index(committed.map_or(0, |committed| committed.index));
        Ok(())
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: LogFlushed<Types>,
    ) -> Result<(), StorageError>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        // Blocking on fsync is acceptable, because Raft has a dedicated thread.
        match self.file.append(&entries) {
            Ok(()) => {
                callback.log_io_completed(Ok(()));
                Ok(())
            }
            Err(error) => {
                callback.log_io_completed(Err(std::io::Error::other(error.to_string())));
                Err(StorageIOError::write_logs(AnyError::new(&error)).into())
            }
        }
    }

    async fn truncate(&mut self, from: LogId) -> Result<(), StorageError> {
        Ok(self
            .file
            .truncate(from.index)
            .map_err(|error| StorageIOError::write_logs(AnyError::new(&error)))?)
    }

    async fn purge(&mut self, last: LogId) -> Result<(), StorageError> {
        Ok(self
            .file
            .purge(&last)
            .map_err(|error| StorageIOError::write_logs(AnyError::new(&error)))?)
    }
}

/// Returns the last Raft log id and the membership in effect at that entry.
pub(crate) fn last_membership(
    file: &CatalogFile,
) -> Result<Option<(LogId, Members)>, crate::file::CatalogFileError> {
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
