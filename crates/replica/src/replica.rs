//! A running replica, and its responses to RPCs.

use crate::blobs::Blobs;
use crate::index::ObjectIndex;
use crate::network::{GroupLink, Network};
use crate::state_machine::StateMachine;
use crate::storage::{RaftLog, Storage};
use crate::types::{Proposal, Raft, Types};
use danube_core::{Fault, NodeId};
use danube_meta::raft_proto::{self, EntryData, SnapshotChunk, encode_log_id, encode_members};
use danube_wire::peer::replica_request::Rpc;
use danube_wire::peer::replica_response::Reply;
use danube_wire::peer::{CommandApplied, Empty, GetObject, NotLeader, ReplicaStatus, StoredObject};
use openraft::error::RaftError;
use openraft::raft::InstallSnapshotRequest;
use openraft::{Config, EntryPayload, LogIdOptionExt, SnapshotPolicy};
use parking_lot::{Mutex, RwLock};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Interval between heartbeats. openraft also uses it as the timeout of an append.
const HEARTBEAT_MS: u64 = 500;
/// How long a replica refuses to vote after it has heard from a leader.
const LEADER_LEASE_MS: u64 = 520;
/// Maximum number of entries that wait for their commit.
const UNCOMMITTED_ENTRIES_MAX: u64 = 1_024;
/// How long after its broker's start a replica makes elections wait for all members, unless it
/// catches up with a leader first. Its files may be an older copy.
const RESTART_GRACE: Duration = Duration::from_secs(10);

pub(crate) struct Replica {
    pub link: GroupLink,
    pub raft: Raft,
    pub storage: Arc<Storage>,
    pub index: Arc<RwLock<ObjectIndex>>,
    pub blobs: Arc<Blobs>,
    pub polled: Mutex<Polled>,
    broker_started: Instant,
}

/// What the supervisor has learned from polling the other replicas.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Polled {
    /// Whether this replica has adopted their highest vote, in case it has forgotten it.
    pub has_adopted_vote: bool,
    pub has_caught_up: bool,
    pub leader: Option<NodeId>,
    /// A replica whose appends are refused.
    pub dead_leader: Option<u64>,
}

pub(crate) fn retry(error: impl ToString) -> Fault {
    Fault::retry(error.to_string())
}

impl Replica {
    pub(crate) async fn start(
        link: GroupLink,
        storage: Arc<Storage>,
        index: ObjectIndex,
        blobs: Arc<Blobs>,
        broker_started: Instant,
    ) -> io::Result<Replica> {
        let config = Config {
            heartbeat_interval: HEARTBEAT_MS,
            election_timeout_min: HEARTBEAT_MS + 1,
            election_timeout_max: LEADER_LEASE_MS,
            // The supervisor starts elections, and the maintenance task starts snapshots.
            enable_elect: false,
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: 0,
            max_payload_entries: 4_096,
            snapshot_max_chunk_size: 1 << 20,
            install_snapshot_timeout: 10_000,
            ..Config::default()
        };
        let config = Arc::new(config.validate().map_err(io::Error::other)?);
        let index = Arc::new(RwLock::new(index));
        let machine = StateMachine { storage: Arc::clone(&storage), index: Arc::clone(&index) };
        let network = Network { link: link.clone(), storage: Arc::clone(&storage) };
        let raft =
            Raft::new(storage.id(), config, network, RaftLog::new(Arc::clone(&storage)), machine);
        let raft = raft.await.map_err(io::Error::other)?;
        // The metrics lack the membership until openraft's task has run.
        raft.is_initialized().await.map_err(io::Error::other)?;
        Ok(Replica { link, raft, storage, index, blobs, polled: Mutex::default(), broker_started })
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raft.metrics().borrow().state.is_leader()
    }

    /// Returns this replica's status, or why it cannot take part in its group.
    pub(crate) fn status(&self) -> Result<ReplicaStatus, Fault> {
        self.storage.check().map_err(retry)?;
        if self.storage.is_stalled() {
            return Err(Fault::retry("its disk is not responding"));
        }
        let metrics = self.raft.metrics().borrow().clone();
        let (index, has_caught_up) = (self.index.read(), self.polled.lock().has_caught_up);
        Ok(ReplicaStatus {
            replica: metrics.id,
            vote: Some(raft_proto::encode_vote(metrics.vote)),
            is_leader: metrics.state.is_leader(),
            last: self.storage.last().map(encode_log_id),
            applied: index.applied.map(encode_log_id),
            membership: Some(encode_members(metrics.membership_config.membership())),
            membership_log_id: metrics.membership_config.log_id().map(encode_log_id),
            may_be_outdated: !has_caught_up && self.broker_started.elapsed() < RESTART_GRACE,
            missing_bytes: index
                .blobs()
                .filter(|blob| !self.blobs.has(blob))
                .map(|blob| u64::from(blob.len))
                .sum(),
            disk_bytes: self.disk_bytes(),
        })
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        self.storage.log_bytes() + self.blobs.bytes()
    }

    pub(crate) async fn handle(&self, rpc: Rpc) -> Result<Reply, Fault> {
        let polled = *self.polled.lock();
        Ok(match rpc {
            Rpc::Status(_) => Reply::Status(self.status()?),
            Rpc::StoreBlob(request) => {
                self.blobs
                    .write(request.blob.unwrap_or_default(), request.data)
                    .await
                    .map_err(retry)?;
                Reply::StoredBy(self.storage.id())
            }
            Rpc::ReadBlob(request) if !self.blobs.has_file(&request.blob.unwrap_or_default()) => {
                Reply::NotFound(Empty {})
            }
            Rpc::ReadBlob(request) => {
                let range = request.start as usize..request.end as usize;
                Reply::Data(
                    self.blobs
                        .read(request.blob.unwrap_or_default(), range)
                        .await
                        .map_err(retry)?,
                )
            }
            _ if !polled.has_adopted_vote => return Err(Fault::retry("its replica is starting")),
            // Otherwise the leader's retries would pile up in openraft's queue.
            _ if self.storage.is_stalled() => {
                return Err(Fault::retry("its disk is not responding"));
            }
            Rpc::Vote(request) => {
                let response =
                    self.raft.vote(raft_proto::decode_request_vote(request).map_err(retry)?);
                Reply::Vote(raft_proto::encode_vote_result(&response.await.map_err(retry)?))
            }
            Rpc::Append(request) => {
                let request = raft_proto::decode_append::<Types>(request).map_err(retry)?;
                if polled.dead_leader == Some(request.vote.leader_id.node_id) {
                    return Err(Fault::retry("it cannot reach the leader"));
                }
                let response = self.raft.append_entries(request);
                Reply::Append(raft_proto::encode_append_result(response.await.map_err(retry)?))
            }
            Rpc::Snapshot(chunk) => {
                self.install(raft_proto::decode_chunk(chunk).map_err(retry)?).await?
            }
            _ if !self.is_leader() => {
                Reply::NotLeader(NotLeader { leader: polled.leader.map(|leader| leader.0) })
            }
            Rpc::Propose(proposal) => {
                Reply::Applied(self.propose(Proposal::decode(&proposal).map_err(retry)?).await?)
            }
            Rpc::Get(request) => {
                self.confirm_leadership().await?;
                self.get(&request).await?.map_or(Reply::NotFound(Empty {}), Reply::Object)
            }
            Rpc::List(request) => {
                self.confirm_leadership().await?;
                Reply::Listing(self.index.read().list(&request))
            }
        })
    }

    async fn install(
        &self,
        SnapshotChunk { vote, meta, offset, done, data }: SnapshotChunk,
    ) -> Result<Reply, Fault> {
        let result = match self
            .raft
            .install_snapshot(InstallSnapshotRequest { vote, meta, offset, data, done })
            .await
        {
            Ok(response) => Ok(response.vote),
            Err(RaftError::APIError(error)) => Err(error),
            Err(RaftError::Fatal(error)) => return Err(retry(error)),
        };
        Ok(Reply::Snapshot(raft_proto::encode_snapshot_result(result)))
    }

    async fn confirm_leadership(&self) -> Result<(), Fault> {
        let confirmed = self.raft.ensure_linearizable().await;
        confirmed.map(drop).map_err(|_| Fault::retry("it cannot reach a majority of the replicas"))
    }

    async fn propose(&self, proposal: Proposal) -> Result<CommandApplied, Fault> {
        if self.storage.last().next_index()
            > self.index.read().applied.next_index() + UNCOMMITTED_ENTRIES_MAX
        {
            return Err(Fault::retry("too many writes are waiting for a majority of the replicas"));
        }
        let response = self
            .raft
            .client_write(proposal)
            .await
            .map_err(|_| Fault::retry("it has lost the leadership"))?;
        let membership = Some(encode_members(self.index.read().membership.membership()));
        Ok(CommandApplied {
            index: response.log_id.index,
            has_succeeded: response.data,
            membership,
        })
    }

    /// Returns an object as this replica has it, which may be out of date.
    pub(crate) async fn get(&self, request: &GetObject) -> Result<Option<StoredObject>, Fault> {
        let find = || self.index.read().get(&request.name).cloned();
        let Some(object) = find() else { return Ok(None) };
        let Some(entry) = object.entry.filter(|_| request.with_data) else {
            return Ok(Some(object));
        };
        // The files can still have entries that a received snapshot has replaced.
        let stored = self.storage.read(entry..entry + 1, 0).await.map_err(retry)?.pop();
        match stored.filter(|_| entry >= self.storage.snapshot_end()).map(|entry| entry.payload) {
            Some(EntryPayload::Normal(Proposal { data, .. })) => {
                Ok(Some(StoredObject { data, ..object }))
            }
            _ if find().is_some_and(|now| now != object) => {
                Err(Fault::retry("the object was replaced while it was read"))
            }
            _ => Ok(None),
        }
    }
}
