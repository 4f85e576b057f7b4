//! Implements openraft's state machine traits for the index of a replica's stored objects.
//!
//! The content of small objects is stored only in the Raft log, never in a snapshot. A snapshot
//! therefore ends before the oldest entry that holds the content of a live object. Any object in
//! the snapshot whose content was in a purged entry is deleted by a later committed entry.

use crate::index::ObjectIndex;
use crate::storage::{Storage, blocking, record};
use crate::types::{ENTRY_BYTES_MAX, LogId, Membership, Snapshot, SnapshotMeta, Types};
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{LogIdOptionExt, RaftSnapshotBuilder};
use parking_lot::RwLock;
use std::io;
use std::sync::Arc;

pub(crate) type Raft = openraft::Raft<Types, StateMachine>;

#[derive(Clone)]
pub(crate) struct StateMachine {
    pub storage: Arc<Storage>,
    pub index: Arc<RwLock<ObjectIndex>>,
}

async fn encode(index: ObjectIndex) -> io::Result<Snapshot> {
    let meta =
        SnapshotMeta { last_log_id: index.applied, last_membership: index.membership.clone() };
    let bytes = blocking(|| Ok(record::encode(&index.into_snapshot()))).await?;
    Ok(Snapshot { meta, snapshot: bytes })
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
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
        self.storage.save_snapshot(built.meta.last_log_id, built.snapshot.clone()).await?;
        Ok(built)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = StateMachine;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, Membership)> {
        let index = self.index.read();
        Ok((index.applied, index.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.storage.set_committed(Some(entry.log_id));
            let has_succeeded = self.index.write().apply(entry);
            if let Some(responder) = responder {
                responder.send(has_succeeded);
            }
        }
        let applied = self.index.read().applied;
        self.storage.on_applied(applied);
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> StateMachine {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, bytes: Vec<u8>) -> io::Result<()> {
        let Some((decoded, _)) = record::decode(&bytes) else {
            self.storage.close().await;
            return Err(io::Error::other("the received snapshot is corrupt"));
        };
        self.storage.save_snapshot(meta.last_log_id, bytes).await?;
        *self.index.write() = ObjectIndex::from_snapshot(decoded);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let snapshot = encode(self.storage.read_snapshot().await?).await?;
        Ok(Some(snapshot).filter(|snapshot| snapshot.meta.last_log_id.is_some()))
    }
}
