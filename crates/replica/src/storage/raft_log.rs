//! openraft's log storage traits.
//!
//! openraft replicates an entry only after its append has completed. A leader therefore completes
//! appends before the fsync, which then runs while the followers do theirs.
//!
//! Invariant: such an entry cannot be committed early. The `network` module returns a follower's
//! response only after the leader's fsync, the state machine waits for it too, and a leader fsyncs
//! before it stores another vote.

use super::Storage;
use crate::types::{ENTRY_BYTES_MAX, Entry, LogId, StorageError, Types, Vote, storage_error};
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{LogIdOptionExt, LogState, RaftLogReader};
use std::fmt::Debug;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct RaftLog {
    storage: Arc<Storage>,
    is_leader: bool,
}

impl RaftLog {
    pub(crate) fn new(storage: Arc<Storage>) -> RaftLog {
        RaftLog { storage, is_leader: false }
    }
}

impl RaftLogReader<Types> for RaftLog {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> Result<Vec<Entry>, StorageError> {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(last) => last.saturating_add(1),
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };
        let (start, mut entries) =
            (start.max(self.storage.tail.lock().purged.next_index()), Vec::new());
        loop {
            let rest = start + entries.len() as u64..end;
            let more = self.storage.read(rest, usize::MAX).await.map_err(storage_error)?;
            if more.is_empty() {
                return Ok(entries);
            }
            entries.extend(more);
        }
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, StorageError> {
        self.storage.read(start..end, ENTRY_BYTES_MAX).await.map_err(storage_error)
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = RaftLog;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, StorageError> {
        let tail = self.storage.tail.lock();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> RaftLog {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), StorageError> {
        self.is_leader = vote.committed && vote.leader_id.node_id == self.storage.id();
        self.storage.save_state(self.storage.epoch(), *vote).await.map_err(storage_error)
    }

    /// Returns the vote as if its election had not been won. A former leader must not resume its
    /// term, because its followers may have entries of that term that it has lost.
    async fn read_vote(&mut self) -> Result<Option<Vote>, StorageError> {
        Ok(Some(Vote { committed: false, ..self.storage.vote() }))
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
        self.storage.append(entries);
        let synced = match self.is_leader {
            true => self.storage.check(),
            false => self.storage.sync(self.storage.last()).await,
        };
        callback.log_io_completed(synced);
        Ok(())
    }

    async fn truncate(&mut self, from: LogId) -> Result<(), StorageError> {
        self.storage.truncate(from.index).await.map_err(storage_error)
    }

    async fn purge(&mut self, last: LogId) -> Result<(), StorageError> {
        self.storage.purge(last).await.map_err(storage_error)
    }
}
