//! openraft's state machine traits, on the object index.
//!
//! The Raft log is the only place that has the content of small objects. A snapshot therefore ends
//! before the oldest entry whose object still exists, and contains no such content. The objects
//! whose content it lacks are all deleted by later committed entries.

use crate::index::ObjectIndex;
use crate::storage::{Storage, blocking, record};
use crate::types::{ENTRY_BYTES_MAX, Entry, LogId, Membership, StorageError, Types, storage_error};
use openraft::storage::RaftStateMachine;
use openraft::{BasicNode, LogIdOptionExt, RaftSnapshotBuilder, Snapshot, SnapshotMeta};
use parking_lot::RwLock;
use std::io::{self, Cursor};
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct StateMachine {
    pub storage: Arc<Storage>,
    pub index: Arc<RwLock<ObjectIndex>>,
}

async fn encode(index: ObjectIndex) -> io::Result<Snapshot<Types>> {
    let meta = SnapshotMeta {
        last_log_id: index.applied,
        last_membership: index.membership.clone(),
        snapshot_id: index.applied.next_index().to_string(),
    };
    let bytes = blocking(|| Ok(record::encode(&index.into_snapshot()))).await?;
    Ok(Snapshot { meta, snapshot: Box::new(Cursor::new(bytes)) })
}

impl StateMachine {
    async fn advance_snapshot(&self) -> io::Result<Snapshot<Types>> {
        let end = self.index.read().first_needed_entry();
        let mut index = self.storage.read_snapshot().await?;
        loop {
            let entries =
                self.storage.read(index.applied.next_index()..end, ENTRY_BYTES_MAX).await?;
            if entries.is_empty() {
                break;
            }
            entries.into_iter().for_each(|entry| _ = index.apply(entry));
        }
        let built = encode(index).await?;
        self.storage
            .save_snapshot(built.meta.last_log_id, built.snapshot.get_ref().clone())
            .await?;
        Ok(built)
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    async fn build_snapshot(&mut self) -> Result<Snapshot<Types>, StorageError> {
        self.advance_snapshot().await.map_err(storage_error)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotBuilder = StateMachine;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, Membership), StorageError> {
        let index = self.index.read();
        Ok((index.applied, index.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<bool>, StorageError>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        // Only a group's sole voter has not waited for its fsync yet.
        self.storage.sync(entries.last().map(|entry| entry.log_id)).await.map_err(storage_error)?;
        let mut index = self.index.write();
        Ok(entries.into_iter().map(|entry| index.apply(entry)).collect())
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, BasicNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError> {
        let bytes = snapshot.into_inner();
        let Some((decoded, _)) = record::decode(&bytes) else {
            self.storage.close().await;
            return Err(storage_error(io::Error::other("the received snapshot is corrupt")));
        };
        self.storage.save_snapshot(meta.last_log_id, bytes).await.map_err(storage_error)?;
        *self.index.write() = ObjectIndex::from_snapshot(decoded);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<Types>>, StorageError> {
        let index = self.storage.read_snapshot().await.map_err(storage_error)?;
        let snapshot = encode(index).await.map_err(storage_error)?;
        Ok(Some(snapshot).filter(|snapshot| snapshot.meta.last_log_id.is_some()))
    }
}
