//! Manages the lifecycle of one replica: opens it or bootstraps a new Raft group from it, rebuilds
//! it after damage, and deletes it once this broker has left the group.
//!
//! Invariant: a replica is deleted only if its group is known to have all its committed entries.

mod poll;

use crate::blobs::Blobs;
use crate::client::GroupClient;
use crate::group::Groups;
use crate::index::ObjectIndex;
use crate::maintenance;
use crate::replica::Replica;
use crate::set_aside;
use crate::storage::record::{is_damage, is_unreadable};
use crate::storage::{Storage, blocking};
use crate::types::{Entry, LogId, Vote};
use danube_catalog::Catalog;
use danube_catalog::change::UpdateReplication;
use danube_core::NodeId;
use danube_meta::raft_proto::{log_id, members};
use danube_protocol::replica_group::{GroupHealth, Start, StoredState, start};
use danube_wire::peer::{GetObject, ReplicaState};
use openraft::{BasicNode, EntryPayload, LogIdOptionExt};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Delay before a replica that has failed is opened again.
const REOPEN_DELAY: Duration = Duration::from_secs(1);
/// Number of consecutive failures to read a replica's files after which it counts as damaged.
const READ_ATTEMPTS: u32 = 30;
/// Interval at which a replica writes its last committed entry's id to disk, if no append has done
/// so.
const MARK_INTERVAL: Duration = Duration::from_millis(250);

/// The outcome of waiting to delete a replica, after its broker has left the Raft group.
enum Departure {
    /// The Raft group no longer depends on this broker's replica, which can be deleted.
    Replaced,
    Rejoined,
}

/// The task that runs this broker's replica of the log of broker `owner`.
pub(crate) struct Supervisor {
    pub groups: Arc<Groups>,
    pub owner: NodeId,
    pub stopping: CancellationToken,
}

impl Supervisor {
    /// Runs the replica, and reopens it after each failure. Returns when the broker stops, or after
    /// deleting a replica that is no longer needed.
    pub(crate) async fn run(self) {
        loop {
            self.host().await;
            match self.stopping.run_until_cancelled(self.until_replaced()).await {
                Some(Departure::Replaced) => break,
                Some(Departure::Rejoined) if !self.stopping.is_cancelled() => {}
                Some(Departure::Rejoined) | None => return,
            }
        }
        let owner = self.owner;
        match self.delete().await {
            Ok(()) => tracing::info!(%owner, "deleted a replica that this broker no longer needs"),
            Err(error) => {
                tracing::warn!(
                    %owner, %error, "cannot delete a replica that this broker no longer needs"
                )
            }
        }
    }

    /// Keeps the replica running until the broker stops or leaves the group.
    async fn host(&self) {
        let options = &self.groups.options;
        let owner = self.owner;
        let mut last_error = None;
        let mut failed_reads = 0;
        while options.cluster.view().hosts_replica(options.node, owner) {
            let result = self.run_once(failed_reads >= READ_ATTEMPTS).await;
            failed_reads =
                if result.as_ref().is_err_and(is_unreadable) { failed_reads + 1 } else { 0 };
            if self.stopping.is_cancelled() {
                return;
            }
            let Err(error) = result else { continue };
            let why = format!("its replica has failed: {error}");
            if last_error.replace(why.clone()).as_ref() != Some(&why) {
                tracing::warn!(
                    %owner, %error, "the replica of a broker's log has failed; opening it again"
                );
            }
            self.withdraw(why);
            if self.stopping.run_until_cancelled(tokio::time::sleep(REOPEN_DELAY)).await.is_none() {
                return;
            }
        }
        self.groups.replicas.write().remove(&owner);
    }

    async fn stored_state(&self) -> Option<ReplicaState> {
        let dir = self.groups.dir(self.owner);
        blocking(move || dir.read_state()).await.ok()
    }

    /// Waits until this replica is safe to delete: its Raft group has a majority without it, or has
    /// been re-formed in a new epoch or removed. Also returns if this broker rejoins the group. The
    /// wait is needed because a broker that an operator removes leaves the catalog's member list
    /// before its replica is replaced.
    async fn until_replaced(&self) -> Departure {
        let options = &self.groups.options;
        let epoch = self.stored_state().await.map(|state| state.epoch);
        let client = GroupClient::new(Arc::clone(&self.groups), self.owner, epoch);
        loop {
            let view = options.cluster.view();
            if view.hosts_replica(options.node, self.owner) {
                return Departure::Rejoined;
            }
            let is_current =
                view.replica_set(self.owner).is_some_and(|set| Some(set.epoch) == epoch);
            // Only a leader with a majority answers a read.
            if !is_current || client.get(GetObject::default()).await.is_ok() {
                return Departure::Replaced;
            }
            tokio::time::sleep(REOPEN_DELAY).await;
        }
    }

    async fn delete(&self) -> io::Result<()> {
        if let Some(state) = self.stored_state().await {
            self.set_aside_if_left_behind(state.epoch, state.replica).await?;
        }
        let dir = self.groups.dir(self.owner);
        blocking(move || dir.delete()).await
    }

    async fn set_aside_if_left_behind(&self, epoch: u64, replica: u64) -> io::Result<()> {
        let options = &self.groups.options;
        if options.cluster.view().was_replica_left_behind(options.node, self.owner, epoch) {
            set_aside::move_files(&self.groups, self.owner, replica).await?;
        }
        Ok(())
    }

    fn withdraw(&self, why: String) {
        if self.owner == self.groups.options.node {
            *self.groups.health.write() = Some(GroupHealth::unknown(self.owner, &why));
        }
        self.groups.replicas.write().insert(self.owner, Err(why));
    }

    /// Runs the replica until it fails, its Raft group is re-formed in a new epoch, or this broker
    /// leaves the group.
    async fn run_once(&self, discards_unreadable: bool) -> io::Result<()> {
        let replica = Arc::new(self.open(discards_unreadable).await?);
        self.groups.replicas.write().insert(self.owner, Ok(Arc::clone(&replica)));
        let node = self.groups.options.node;
        let is_over = |view: &Catalog| {
            view.replica_set(self.owner)
                .is_none_or(|set| set.epoch != replica.link.epoch || !set.members.contains(&node))
        };
        let result = tokio::select! {
            biased;
            () = self.stopping.cancelled() => Ok(()),
            () = self.until(is_over) => Ok(()),
            () = replica.diverged.cancelled() => Ok(()),
            Err(error) = mark_commits(&replica.storage) => Err(error),
            Err(error) = self.poll(&replica) => Err(error),
            error = maintenance::run(&self.groups, &replica) => Err(error),
        };
        self.withdraw("its replica is restarting".to_owned());
        replica.storage.close().await;
        replica.blobs.stop_linking().await;
        let _ = replica.raft.shutdown().await;
        if replica.diverged.is_cancelled() {
            set_aside::move_files(&self.groups, self.owner, replica.storage.id()).await?;
        }
        result
    }

    async fn until(&self, condition: impl Fn(&Catalog) -> bool) {
        let cluster = &self.groups.options.cluster;
        let mut revisions = cluster.watch();
        while !condition(&cluster.view()) {
            if revisions.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    async fn open(&self, discards_unreadable: bool) -> io::Result<Replica> {
        let options = &self.groups.options;
        let owner = self.owner;
        let (mut storage, mut index) = match self.open_files(false).await {
            Err(error) if is_damage(&error) || (discards_unreadable && is_unreadable(&error)) => {
                let dir = self.groups.dir(owner);
                if blocking(move || dir.has_log()).await? {
                    tracing::error!(
                        %owner,
                        %error,
                        "the replica of a broker's log is damaged; rebuilding it from the other \
                         replicas"
                    );
                    self.groups.counters.lock().repairs += 1;
                }
                self.open_files(true).await?
            }
            opened => opened?,
        };
        let stored =
            StoredState { epoch: storage.epoch(), has_voted: storage.vote().leader_id.term > 0 };
        match start(&options.cluster.view(), options.node, owner, stored, options.cluster.now()) {
            Start::Resume => {}
            Start::Join { epoch } => {
                if stored.epoch > 0 {
                    self.set_aside_if_left_behind(stored.epoch, storage.id()).await?;
                }
                if stored.epoch > 0 || stored.has_voted {
                    (storage, index) = self.open_files(true).await?;
                }
                storage.save_state(epoch, Vote::new(0, 0)).await?;
            }
            Start::Found { epoch, change } => self.found(&storage, epoch, change).await?,
            Start::Resign { epoch, change } => {
                self.commit(change).await?;
                storage.save_state(epoch, Vote::new(0, 0)).await?;
            }
        }
        let dir = self.groups.dir(owner);
        let blobs = blocking(move || Blobs::open(dir)).await?;
        Replica::start(
            self.groups.link(owner, storage.epoch()),
            storage,
            index,
            blobs,
            options.started,
        )
        .await
    }

    async fn commit(&self, change: UpdateReplication) -> io::Result<()> {
        let committing = self.groups.options.cluster.commit(change);
        let committed = self.stopping.run_until_cancelled(committing).await;
        committed.ok_or(io::ErrorKind::Interrupted)?.map_err(io::Error::other)
    }

    async fn open_files(&self, resets: bool) -> io::Result<(Arc<Storage>, ObjectIndex)> {
        let dir = self.groups.dir(self.owner);
        let file_bytes = self.groups.options.file_bytes;
        let new_id = resets.then(|| self.groups.options.cluster.random());
        blocking(move || {
            new_id.map(|id| dir.reset(id)).transpose()?;
            Storage::open(dir, file_bytes)
        })
        .await
    }

    /// Bootstraps a new incarnation (`epoch`) of the Raft group, by appending a membership entry
    /// that makes this replica its only member.
    async fn found(
        &self,
        storage: &Arc<Storage>,
        epoch: u64,
        change: UpdateReplication,
    ) -> io::Result<()> {
        let vote = Vote::new(storage.vote().leader_id.term + 1, storage.id());
        let nodes = BTreeMap::from([(storage.id(), BasicNode::new(self.groups.options.node))]);
        let members = members(vec![BTreeSet::from([storage.id()])], nodes);
        if storage.epoch() == 0 {
            // Store a vote first. Otherwise a crash after the catalog change would be mistaken for
            // the loss of the Raft log.
            storage.save_state(0, vote).await?;
        }
        self.commit(change).await?;
        // Store the group's new epoch number last, so that after a crash the whole bootstrap is
        // repeated.
        storage.save_state(storage.epoch(), vote).await?;
        let log_id = storage
            .last()
            .map_or(log_id(0, 0, 0), |last| LogId::new(vote.leader_id, Some(last).next_index()));
        storage.append([Entry { log_id, payload: EntryPayload::Membership(members) }]);
        storage.save_state(epoch, vote).await
    }
}

async fn mark_commits(storage: &Arc<Storage>) -> io::Result<Infallible> {
    loop {
        tokio::time::sleep(MARK_INTERVAL).await;
        storage.mark_committed().await?;
    }
}
