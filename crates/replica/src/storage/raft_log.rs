//! Implements openraft's log storage traits on a replica's Raft log files.

use super::Storage;
use crate::index::without_content;
use crate::types::{ENTRY_BYTES_MAX, Entry, LogId, Types, Vote};
use futures::{Stream, TryStreamExt, stream};
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogIdOptionExt, LogState, RaftLogReader};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct RaftLog {
    pub storage: Arc<Storage>,
}

impl RaftLog {
    /// Reads the stored Raft entries in `range`, a few at a time, without the object content that
    /// they carry.
    fn read(
        &self,
        range: impl RangeBounds<u64>,
    ) -> impl Stream<Item = io::Result<Entry>> + Send + 'static {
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
        let start = start.max(self.storage.tail.lock().purged.next_index());
        let read_more = move |(storage, next): (Arc<Storage>, u64)| async move {
            if next >= end {
                return Ok(None);
            }
            let entries = storage.read(next..end, ENTRY_BYTES_MAX).await?;
            let after = next + entries.len() as u64;
            let entries =
                stream::iter(entries.into_iter().map(without_content).map(io::Result::Ok));
            io::Result::Ok((after > next).then_some((entries, (storage, after))))
        };
        stream::try_unfold((Arc::clone(&self.storage), start), read_more).try_flatten()
    }
}

impl RaftLogReader<Types> for RaftLog {
    /// Omits the content of objects. openraft calls this to apply entries and to find log ids and
    /// memberships, and after a restart it collects the whole log before it applies any of it.
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        self.read(range).try_collect().await
    }

    /// Returns Raft entries including their object content, because openraft uses this method to
    /// read the entries that it replicates.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.storage.read(start..end, ENTRY_BYTES_MAX).await
    }

    /// Returns the stored vote, marked as not committed. The files may be an older copy, and a
    /// committed vote would give its leader a lease that keeps this replica from adopting the newer
    /// votes that it has lost.
    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(Some(Vote { committed: false, ..self.storage.vote() }))
    }
}

impl RaftLogStorage<Types> for RaftLog {
    type LogReader = RaftLog;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let tail = self.storage.tail.lock();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> RaftLog {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.storage.save_state(self.storage.epoch(), *vote).await
    }

    /// Appends Raft entries and returns before their fsync, so that a leader replicates the entries
    /// while it stores them. `callback` is notified of the fsync's result.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        self.storage.append(entries);
        let storage = Arc::clone(&self.storage);
        let last = storage.last();
        tokio::spawn(async move { callback.io_completed(storage.sync(last).await) });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.storage.truncate(last.next_index()).await
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        self.storage.purge(last).await
    }
}
