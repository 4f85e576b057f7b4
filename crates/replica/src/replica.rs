//! A running replica, and its responses to RPCs.

use crate::blobs::Blobs;
use crate::index::ObjectIndex;
use crate::network::{GroupLink, Network};
use crate::state_machine::{Raft, StateMachine};
use crate::storage::{RaftLog, Storage};
use crate::types::{Proposal, Types, Vote};
use danube_core::{Fault, NodeId};
use danube_meta::raft_guard::{append_contradicts, append_entries, contradicts};
use danube_meta::raft_proto::{self, EntryData, encode_log_id, encode_members};
use danube_meta::raft_snapshot::{Received, SnapshotReceiver, vote_result};
use danube_wire::peer::replica_request::Rpc;
use danube_wire::peer::replica_response::Reply;
use danube_wire::peer::{
    AppendEntries, CommandApplied, Empty, GetObject, NotLeader, ReplicaStatus, RequestVote,
    SnapshotChunk, StoredObject,
};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::VoteRequest;
use openraft::{Config, EntryPayload, Instant as _, LogIdOptionExt, ReadPolicy, SnapshotPolicy};
use parking_lot::{Mutex, RwLock};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

const HEARTBEAT_MS: u64 = 500;
/// How long a replica refuses to vote after it has heard from a leader, unless it learns that the
/// leader is gone. A leader accepts writes for this long after it has sent a heartbeat that a
/// majority answered.
const LEADER_LEASE_MS: u64 = 3_000;
/// The capacity of openraft's queues.
const QUEUE_LEN: u64 = 4_096;
const NO_MAJORITY: &str = "it cannot reach a majority of the replicas";
/// Maximum number of uncommitted Raft entries on a leader. Beyond it, new proposals are refused.
const UNCOMMITTED_ENTRIES_MAX: u64 = 1_024;
/// How long after its broker's start a replica reports that it may be outdated, unless it catches
/// up with a leader first. Its files may have been restored from an older copy, so elections wait
/// for all members during this time.
const RESTART_GRACE: Duration = Duration::from_secs(10);

pub(crate) struct Replica {
    pub link: GroupLink,
    pub raft: Raft,
    pub storage: Arc<Storage>,
    pub index: Arc<RwLock<ObjectIndex>>,
    pub blobs: Arc<Blobs>,
    pub polled: Mutex<Polled>,
    /// Signals that this replica has diverged. The token is cancelled when a leader's log lacks
    /// entries that this replica has committed.
    pub diverged: CancellationToken,
    snapshots: SnapshotReceiver,
    broker_started: Instant,
}

/// What this replica's supervisor task has learned from polling the status of the Raft group's
/// other replicas.
#[derive(Debug, Default)]
pub(crate) struct Polled {
    /// Whether this replica has adopted the highest Raft vote (term and candidate) in its group
    /// since it started. Its own stored vote may have been lost with its files, so it refuses Raft
    /// RPCs until then.
    pub has_adopted_vote: bool,
    pub has_skipped_terms: bool,
    pub has_caught_up: bool,
    pub leader: Option<NodeId>,
    pub reaches_majority: bool,
    /// The ids of the replicas whose appends, snapshots and vote requests this replica refuses.
    pub sidelined: Vec<u64>,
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
            election_timeout_min: LEADER_LEASE_MS - HEARTBEAT_MS,
            election_timeout_max: LEADER_LEASE_MS,
            // The supervisor starts elections, and the maintenance task starts snapshots.
            enable_elect: false,
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: 0,
            max_payload_entries: 4_096,
            api_channel_size: Some(QUEUE_LEN),
            notification_channel_size: Some(QUEUE_LEN),
            broadcast_submitted_on_append: Some(true),
            // A follower's log can go backwards, if its files are restored from an older copy.
            allow_log_reversion: Some(true),
            ..Config::default()
        };
        let config = Arc::new(config.validate().map_err(io::Error::other)?);
        let index = Arc::new(RwLock::new(index));
        let machine = StateMachine { storage: Arc::clone(&storage), index: Arc::clone(&index) };
        let network = Network { link: link.clone(), storage: Arc::clone(&storage) };
        let log = RaftLog { storage: Arc::clone(&storage) };
        let raft = Raft::new(storage.id(), config, network, log, machine);
        let raft = raft.await.map_err(io::Error::other)?;
        // Wait for openraft's task to run once, because until then its metrics lack the group's
        // membership.
        raft.is_initialized().await.map_err(io::Error::other)?;
        Ok(Replica {
            link,
            raft,
            storage,
            index,
            blobs,
            polled: Mutex::default(),
            diverged: CancellationToken::new(),
            snapshots: SnapshotReceiver::default(),
            broker_started,
        })
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raft.metrics().borrow_watched().state.is_leader()
    }

    pub(crate) fn vote(&self) -> Vote {
        self.raft.metrics().borrow_watched().vote
    }

    /// Returns whether this replica leads, and a majority has answered it within its lease.
    fn has_lease(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_recent = metrics.last_quorum_acked.is_some_and(|acked| {
            acked.into_inner().elapsed() < Duration::from_millis(LEADER_LEASE_MS)
        });
        metrics.state.is_leader()
            && (is_recent || metrics.membership_config.voter_ids().eq([metrics.id]))
    }

    /// Returns this replica's status, or why it cannot take part in its group.
    pub(crate) fn status(&self) -> Result<ReplicaStatus, Fault> {
        self.storage.check().map_err(retry)?;
        if self.storage.is_stalled() {
            return Err(Fault::retry("its disk is not responding"));
        }
        let metrics = self.raft.metrics().borrow_watched().clone();
        let has_caught_up = self.polled.lock().has_caught_up;
        let reaches_majority = self.has_lease() || self.polled.lock().reaches_majority;
        let index = self.index.read();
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
            has_all_content: Some(
                self.storage.has_all_content(&index, |blob| self.blobs.has(blob)),
            ),
            disk_bytes: self.disk_bytes(),
            reaches_majority: Some(reaches_majority),
            // `Groups` fills in the free space, because all of a broker's replicas share one disk.
            room: None,
        })
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        self.storage.log_bytes() + self.blobs.bytes()
    }

    pub(crate) async fn handle(&self, rpc: Rpc) -> Result<Reply, Fault> {
        let has_adopted_vote = self.polled.lock().has_adopted_vote;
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
            _ if !has_adopted_vote => return Err(Fault::retry("its replica is starting")),
            // Refuse while the disk is stalled, or the leader's retries would pile up in openraft's
            // queue.
            _ if self.storage.is_stalled() => {
                return Err(Fault::retry("its disk is not responding"));
            }
            Rpc::Vote(request) => {
                let response = self.raft.vote(self.decode_candidate(request)?).await;
                Reply::Vote(raft_proto::encode_vote_result(&response.map_err(retry)?))
            }
            Rpc::PreVote(request) => {
                let response = self.raft.pre_vote(self.decode_candidate(request)?).await;
                Reply::Vote(raft_proto::encode_vote_result(&response.map_err(retry)?))
            }
            Rpc::TransferLeader(request) => {
                let request = raft_proto::decode_transfer(request).map_err(retry)?;
                self.raft.handle_transfer_leader(request).await.map_err(retry)?.map_err(retry)?;
                Reply::Done(Empty {})
            }
            Rpc::Append(request) => self.append(request).await?,
            Rpc::Snapshot(chunk) => self.receive_snapshot(chunk).await?,
            _ if !self.is_leader() => self.not_leader(),
            Rpc::Propose(proposal) => {
                self.propose(Proposal::decode(&proposal).map_err(retry)?).await?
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

    fn not_leader(&self) -> Reply {
        Reply::NotLeader(NotLeader { leader: self.polled.lock().leader.map(|leader| leader.0) })
    }

    /// Refuses a request from a leader or candidate whose broker this replica considers dead or cut
    /// off.
    fn check_sender(&self, vote: Vote) -> Result<(), Fault> {
        if self.polled.lock().sidelined.contains(&vote.leader_id.node_id) {
            return Err(Fault::retry("it takes this broker for dead or cut off"));
        }
        Ok(())
    }

    fn decode_candidate(&self, request: RequestVote) -> Result<VoteRequest<Types>, Fault> {
        let request: VoteRequest<Types> =
            raft_proto::decode_request_vote(request).map_err(retry)?;
        self.check_sender(request.vote).map(|()| request)
    }

    /// Marks this replica as diverged if a leader's log contradicts a committed entry. From then on
    /// it fails, so that no further entries or snapshots reach openraft.
    fn check_log(&self, is_contradicted: bool) -> Result<(), Fault> {
        if is_contradicted {
            self.diverged.cancel();
        }
        if self.diverged.is_cancelled() {
            return Err(Fault::retry("its replica has writes that the leader has lost"));
        }
        Ok(())
    }

    async fn append(&self, request: AppendEntries) -> Result<Reply, Fault> {
        let request = raft_proto::decode_append::<Types>(request).map_err(retry)?;
        self.check_sender(request.vote)?;
        // Read the last committed entry before the vote, and both from storage instead of
        // openraft's lagging metrics, so that the vote is at least as recent as that entry.
        let committed = self.storage.committed();
        let vote = self.storage.vote();
        self.check_log(append_contradicts(&request, vote, committed))?;
        let result = append_entries(&self.raft, request, vote).await.map_err(retry)?;
        Ok(Reply::Append(raft_proto::encode_append_result(result)))
    }

    async fn receive_snapshot(&self, chunk: SnapshotChunk) -> Result<Reply, Fault> {
        let result = match self.snapshots.receive(chunk, self.vote()).map_err(retry)? {
            Received::Respond(result) => result,
            Received::Install(vote, snapshot) => {
                let last = snapshot.meta.last_log_id;
                self.check_sender(vote)?;
                let differs = last.is_some_and(|last| contradicts(self.storage.committed(), last));
                self.check_log(differs && vote >= self.storage.vote())?;
                let installed = self.raft.install_full_snapshot(vote, *snapshot).await;
                vote_result(installed.map_err(retry)?.vote)
            }
        };
        Ok(Reply::Snapshot(result))
    }

    async fn confirm_leadership(&self) -> Result<(), Fault> {
        let confirmed = tokio::select! {
            biased;
            confirmed = self.raft.ensure_linearizable(ReadPolicy::ReadIndex) => confirmed.is_ok(),
            () = self.until_lease_expires() => false,
        };
        if confirmed { Ok(()) } else { Err(Fault::retry(NO_MAJORITY)) }
    }

    /// Completes once this leader has lost its lease. Reads and writes use this as their timeout,
    /// so they wait for as long as a majority answers heartbeats, however slow the link is.
    async fn until_lease_expires(&self) {
        sleep(Duration::from_millis(LEADER_LEASE_MS)).await;
        while self.has_lease() {
            sleep(Duration::from_millis(HEARTBEAT_MS)).await;
        }
    }

    async fn propose(&self, proposal: Proposal) -> Result<Reply, Fault> {
        if self.storage.last().next_index()
            > self.index.read().applied.next_index() + UNCOMMITTED_ENTRIES_MAX
        {
            return Err(Fault::retry("too many writes are waiting for a majority of the replicas"));
        }
        let written = tokio::select! {
            biased;
            written = self.raft.client_write(proposal) => written,
            () = self.until_lease_expires() => return Err(Fault::retry(NO_MAJORITY)),
        };
        let response = match written {
            Ok(response) => response,
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                // If openraft names no other leader, this leader's lease has expired.
                let refusal = forward.leader_id.map(|_| self.not_leader());
                return refusal.ok_or_else(|| Fault::retry(NO_MAJORITY));
            }
            Err(_) => return Err(Fault::retry("it has lost the leadership")),
        };
        let membership = Some(encode_members(self.index.read().membership.membership()));
        Ok(Reply::Applied(CommandApplied {
            index: response.log_id.index,
            has_succeeded: response.data,
            membership,
        }))
    }

    /// Returns an object from this replica's local state, which may be out of date.
    pub(crate) async fn get(&self, request: &GetObject) -> Result<Option<StoredObject>, Fault> {
        let find = || self.index.read().get(&request.name).cloned();
        let Some(object) = find() else { return Ok(None) };
        let Some(entry) = object.entry.filter(|_| request.with_data) else {
            return Ok(Some(object));
        };
        // Ignore an entry that the snapshot covers: the log files can still have stale entries that
        // a snapshot from the leader has replaced.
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
