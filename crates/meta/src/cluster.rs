//! This broker's side of the Raft cluster: sends and handles peer RPCs, forwards requests to the
//! leader, and tracks when each peer last responded.
//!
//! Invariant: a forwarded write is retried only if it is certain that the leader did not execute
//! it.

pub(crate) mod addresses;
mod contacts;
mod health;
mod members;
mod raft_rpcs;
pub(crate) mod vote_guard;
mod voter_poll;

pub(crate) use contacts::PeerContact;
pub(crate) use health::Ping;

use crate::cluster::addresses::MovedMembers;
use crate::cluster::contacts::UnansweredCalls;
use crate::cluster::health::ReportedHealth;
use crate::cluster::vote_guard::VotePolicy;
use crate::file::{CatalogFile, ClusterIdentity};
use crate::peers::{
    CommittedBatch, FromReply, NodeInfo, PeerReply, PeerRpc, PeerTransport, PeerTransportError,
    RaftMember, RpcEnvelope, RpcRejection, RpcResult, protobuf,
};
use crate::published::PublishedState;
use crate::raft_snapshot::SnapshotReceiver;
use crate::state_machine::Raft;
use crate::types::{CommandBatch, MetricsReceiver};
use danube_catalog::change::LEVEL;
use danube_core::liveness::lease_ms;
use danube_core::{Fault, NodeId};
use danube_wire::peer::{ConsensusRequest, ConsensusResponse};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::raft::linearizable_read::LinearizerOption;
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// Time limit for finding the Raft leader, and for the local catalog to apply an entry that the
/// leader has committed.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for a leader change before retrying a request that was rejected with `NotLeader`.
const LEADER_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a leader waits for a quorum to confirm its leadership.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(3);

/// The addresses at which a member of the cluster accepts calls from other brokers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberAddresses {
    pub node: NodeId,
    pub raft: String,
    /// The URL of the member's client port, once the member has registered.
    pub broker: Option<String>,
}

/// Handles Raft and catalog RPCs from other brokers. Clones share the same state.
#[derive(Debug, Clone)]
pub struct PeerRpcHandler(pub(crate) Arc<RaftCluster>);

impl PeerRpcHandler {
    /// Handles one peer RPC. Errors are part of the response.
    pub async fn handle(&self, request: ConsensusRequest) -> ConsensusResponse {
        let from = request.from;
        let wants_disk_probe = request.wants_disk_probe;
        let response = self.0.dispatch(protobuf::decode_request(request)).await;
        if wants_disk_probe && response.is_ok() {
            self.0.published.is_probe_requested.store(true, Relaxed);
        }
        let health = protobuf::encode_health(self.0.published.health());
        let calls = self.0.unanswered().get(&from).copied();
        let unanswered = calls.map(|calls| calls.duration(Instant::now())).unwrap_or_default();
        let unanswered_ms = unanswered.as_millis() as u64;
        ConsensusResponse { unanswered_ms, health, ..protobuf::encode_response(response) }
    }

    /// Returns the other members that this broker knows of. It works while the broker is starting.
    pub fn other_members(&self) -> Vec<MemberAddresses> {
        let Ok(metrics) = self.0.metrics() else { return Vec::new() };
        let members = Arc::clone(&metrics.borrow_watched().membership_config);
        let view = self.0.published.view();
        let others = members.nodes().filter(|(node, _)| **node != self.0.node);
        others
            .map(|(node, at)| MemberAddresses {
                node: NodeId(*node),
                raft: at.addr.clone(),
                broker: view.broker(NodeId(*node)).map(|broker| broker.at.broker.clone()),
            })
            .collect()
    }
}

/// State shared by the Raft node, the peer RPC handler and the peer RPC client of this broker.
pub(crate) struct RaftCluster {
    pub(crate) node: u64,
    /// This broker's advertised Raft address. Empty in standalone mode.
    pub(crate) address: String,
    pub(crate) seeds: Vec<String>,
    peers: Option<Arc<dyn PeerTransport>>,
    pub(crate) file: Arc<CatalogFile>,
    identity: Mutex<ClusterIdentity>,
    raft: OnceLock<Raft>,
    contacts: Mutex<BTreeMap<u64, PeerContact>>,
    unanswered: Mutex<BTreeMap<u64, UnansweredCalls>>,
    reported: ReportedHealth,
    snapshots: SnapshotReceiver,
    /// Held by the one membership change that this broker may run as the leader.
    changing_members: Arc<tokio::sync::Mutex<()>>,
    /// Brokers that exceeded the silence limit at the last liveness check. They may be declared
    /// dead at any moment, so they get no lease.
    suspects: Mutex<Vec<u64>>,
    /// Notified on every AppendEntries RPC from a leader, including heartbeats.
    pub(crate) leader_heartbeat: tokio::sync::watch::Sender<()>,
    pub(crate) vote_policy: tokio::sync::watch::Sender<VotePolicy>,
    pub(crate) moved: MovedMembers,
    pub(crate) published: Arc<PublishedState>,
}

impl RaftCluster {
    /// Creates the cluster state. `peers` is `None` in standalone mode.
    pub(crate) fn new(
        node: u64,
        address: String,
        seeds: Vec<String>,
        peers: Option<Arc<dyn PeerTransport>>,
        file: Arc<CatalogFile>,
        identity: ClusterIdentity,
        published: Arc<PublishedState>,
    ) -> Arc<RaftCluster> {
        Arc::new(RaftCluster {
            node,
            address,
            seeds,
            peers,
            file,
            identity: Mutex::new(identity),
            raft: OnceLock::new(),
            contacts: Mutex::default(),
            unanswered: Mutex::default(),
            reported: ReportedHealth::default(),
            snapshots: SnapshotReceiver::default(),
            changing_members: Arc::default(),
            suspects: Mutex::default(),
            leader_heartbeat: tokio::sync::watch::Sender::new(()),
            vote_policy: tokio::sync::watch::Sender::new(VotePolicy::Starting),
            moved: MovedMembers::default(),
            published,
        })
    }

    pub(crate) fn set_raft(&self, raft: Raft) {
        let _ = self.raft.set(raft);
    }

    /// Returns the Raft handle, or a retryable error while Raft is still starting.
    pub(crate) fn raft(&self) -> Result<&Raft, RpcRejection> {
        let starting = || RpcRejection::Fault(Fault::retry("this broker is starting; try again"));
        self.raft.get().ok_or_else(starting)
    }

    /// Returns an error if Raft has stopped or failed. A failed instance never gets a leader again
    /// and would log an error for every call.
    fn check_raft_running(&self) -> RpcResult<()> {
        let running_state = self.metrics()?.borrow_watched().running_state.clone();
        match running_state {
            Ok(()) => Ok(()),
            Err(Fatal::Stopped) => {
                Err(RpcRejection::Fault(Fault::retry("the catalog is closing; try another broker")))
            }
            Err(fatal) => {
                self.published.stop(crate::state_machine::raft_stopped_fault(fatal));
                Err(RpcRejection::Fault(
                    self.published.stopped().expect("the stop reason was just set").clone(),
                ))
            }
        }
    }

    /// Returns an error while a write to the catalog file is stalled.
    pub(crate) fn check_disk(&self) -> RpcResult<()> {
        if self.published.disk.is_stalled() {
            return Err(RpcRejection::Fault(Fault::retry("the catalog's disk is not responding")));
        }
        Ok(())
    }

    pub(crate) fn identity(&self) -> MutexGuard<'_, ClusterIdentity> {
        // No update can panic halfway, so a poisoned lock still holds a valid value.
        self.identity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Persists `new` as this broker's cluster identity, unless the broker already belongs to a
    /// cluster.
    pub(crate) fn join(&self, new: ClusterIdentity) -> Result<(), Fault> {
        let mut identity = self.identity();
        if identity.cluster.is_none() {
            let new = ClusterIdentity { recovered: identity.recovered.clone(), ..new };
            let saved = self.file.save_identity(&new);
            saved.map_err(|error| {
                Fault::internal(format!(
                    "failed to save the cluster identity in the catalog file: {error}"
                ))
            })?;
            *identity = new;
        }
        Ok(())
    }

    pub(crate) fn contacts(&self) -> MutexGuard<'_, BTreeMap<u64, PeerContact>> {
        self.contacts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn unanswered(&self) -> MutexGuard<'_, BTreeMap<u64, UnansweredCalls>> {
        self.unanswered.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn suspects(&self) -> MutexGuard<'_, Vec<u64>> {
        self.suspects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a peer RPC to `address`. If the target's node id `to` is given, the receiver verifies
    /// it, the result updates that peer's liveness, and a peer that has moved is called at its new
    /// address.
    pub(crate) async fn call_peer<T: FromReply>(
        &self,
        to: Option<u64>,
        address: &str,
        rpc: PeerRpc,
    ) -> Result<RpcResult<T>, PeerTransportError> {
        let Some(peers) = &self.peers else {
            let why = "a standalone broker has no peers".to_owned();
            return Err(PeerTransportError { is_refused: true, why });
        };
        let cluster = self.identity().cluster.clone();
        let is_raft_rpc = rpc.is_raft_rpc();
        let envelope = RpcEnvelope { cluster, from: self.node, to, rpc };
        let found_at = to.and_then(|to| self.moved.found_at(to, address));
        let begun = Instant::now();
        if let Some(to) = to {
            let mut unanswered = self.unanswered();
            let calls = UnansweredCalls::add(unanswered.get(&to).copied(), begun);
            unanswered.insert(to, calls);
        }
        let address = found_at.as_deref().unwrap_or(address);
        let mut response = peers.send(address, protobuf::encode_request(envelope)).await;
        let health = response.as_mut().ok().and_then(|response| response.health.take());
        let unanswered_ms = response.as_ref().map_or(0, |response| response.unanswered_ms);
        let response = response.and_then(|response| decode_response(response, address));
        if let Some(to) = to {
            let is_absent = matches!(
                response,
                Ok(Err(RpcRejection::WrongPeer(_)))
                    | Err(PeerTransportError { is_refused: true, .. })
            );
            if is_absent && found_at.is_some() {
                self.moved.forget(to);
            }
            if response.is_ok() {
                self.unanswered().remove(&to);
            }
            let now = Instant::now();
            self.reported.record(to, health.filter(|_| !is_absent), now);
            let unanswered = Duration::from_millis(unanswered_ms);
            let mut contacts = self.contacts();
            let contact = contacts.entry(to).or_insert(PeerContact::at(now));
            contact.record(&response, is_raft_rpc, unanswered, begun, now);
        }
        response
    }

    async fn dispatch(
        self: &Arc<Self>,
        decoded: Result<RpcEnvelope, String>,
    ) -> RpcResult<PeerReply> {
        let envelope = decoded.map_err(|why| {
            RpcRejection::Fault(Fault::invalid(format!("malformed peer RPC: {why}")))
        })?;
        self.check_recipient(&envelope)?;
        Ok(match envelope.rpc {
            PeerRpc::Identify => self.node_info().into(),
            PeerRpc::Vote(request) => self.vote(request).await?.into(),
            PeerRpc::PreVote(request) => self.pre_vote(request).await?.into(),
            PeerRpc::TransferLeader(request) => PeerReply::Done(self.take_over(request).await?),
            PeerRpc::Append(request) => self.append(request).await?.into(),
            PeerRpc::Snapshot(chunk) => self.receive_snapshot(*chunk).await?.into(),
            PeerRpc::Propose(batch) => self.write_as_leader(batch).await?.into(),
            PeerRpc::ReadIndex => self.read_index_as_leader().await?.into(),
            PeerRpc::Lease => self.grant_lease(envelope.from).await?.into(),
            // Ask the leader on behalf of a removed broker. That broker may not know the leader,
            // which can have joined after the removal.
            PeerRpc::Members if !self.is_member(envelope.from) => {
                self.fetch_members().await.map_err(RpcRejection::Fault)?.into()
            }
            PeerRpc::Members => self.members_as_leader()?.into(),
            // A broker that is not yet a member does not know the leader, so forward the request
            // for it.
            PeerRpc::ChangeMembership(change) if envelope.cluster.is_none() => self
                .change_membership(&change)
                .await
                .map(PeerReply::Done)
                .map_err(RpcRejection::Fault)?,
            PeerRpc::ChangeMembership(change) => {
                self.change_membership_as_leader(&change).await.map(PeerReply::Done)?
            }
        })
    }

    pub(crate) fn node_info(&self) -> NodeInfo {
        let cluster = self.identity().cluster.clone();
        NodeInfo { node: self.node, cluster, seeds: self.seeds.clone(), level: LEVEL }
    }

    /// Checks that an RPC is addressed to this broker and its cluster. A broker without a cluster
    /// joins the first one that sends it a Raft RPC.
    fn check_recipient(&self, envelope: &RpcEnvelope) -> Result<(), RpcRejection> {
        let wrong_peer = |why: String| Err(RpcRejection::WrongPeer(why));
        if let Some(to) = envelope.to
            && to != self.node
        {
            return wrong_peer(format!(
                "the RPC is addressed to broker {to}, but this is broker {}",
                self.node
            ));
        }
        let own_cluster = self.identity().cluster.clone();
        let is_join_request =
            matches!(envelope.rpc, PeerRpc::ChangeMembership(_)) && envelope.cluster.is_none();
        match (&envelope.cluster, own_cluster) {
            _ if matches!(envelope.rpc, PeerRpc::Identify) || is_join_request => Ok(()),
            (Some(sender_cluster), None) if envelope.rpc.is_raft_rpc() => self
                .join(ClusterIdentity {
                    cluster: Some(sender_cluster.clone()),
                    ..ClusterIdentity::default()
                })
                .map_err(RpcRejection::Fault),
            (sender_cluster, own_cluster) if *sender_cluster == own_cluster => Ok(()),
            (sender_cluster, own_cluster) => {
                let name =
                    |name: &Option<String>| name.clone().unwrap_or_else(|| "none".to_owned());
                let sender_cluster = name(sender_cluster);
                let own_cluster = name(&own_cluster);
                wrong_peer(format!(
                    "this broker belongs to cluster {own_cluster}, not to the sender's cluster \
                     {sender_cluster}"
                ))
            }
        }
    }

    pub(crate) fn metrics(&self) -> Result<MetricsReceiver, RpcRejection> {
        Ok(self.raft()?.metrics())
    }

    /// Returns whether this broker believes that it is the Raft leader.
    pub(crate) fn is_leader(&self) -> bool {
        let metrics = self.metrics();
        metrics.is_ok_and(|metrics| metrics.borrow_watched().current_leader == Some(self.node))
    }

    /// Appends a batch to the Raft log as leader and waits until it is applied.
    async fn write_as_leader(&self, batch: CommandBatch) -> RpcResult<CommittedBatch> {
        let raft = self.raft()?;
        self.check_disk().map_err(|_| RpcRejection::NotLeader)?;
        match raft.client_write(batch).await {
            Ok(written) => {
                Ok(CommittedBatch { index: written.log_id.index, results: written.data })
            }
            // The entry was not appended to the Raft log, so the caller may retry on the leader.
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                Err(RpcRejection::NotLeader)
            }
            // Leadership was lost during the write, so the entry may or may not be committed.
            Err(RaftError::APIError(_)) => {
                Err(RpcRejection::Fault(unknown_outcome("the leader changed")))
            }
            Err(RaftError::Fatal(fatal)) => {
                self.published.stop(crate::state_machine::raft_stopped_fault(fatal));
                let stopped = self.published.stopped().expect("the stop reason was just set");
                Err(RpcRejection::Fault(stopped.clone()))
            }
        }
    }

    async fn read_index_as_leader(&self) -> RpcResult<u64> {
        self.check_raft_running().map_err(|_| RpcRejection::NotLeader)?;
        // Allowing a heartbeat age of zero forces a new round of heartbeats, so the read does not
        // rely on the leader's lease.
        let option = LinearizerOption::new(Some(Duration::ZERO), true);
        match self.raft()?.get_read_linearizer(option.with_wait_timeout(READ_INDEX_TIMEOUT)).await {
            Ok(linearizer) => Ok(linearizer.read_log_id().index()),
            Err(_) => Err(RpcRejection::NotLeader),
        }
    }

    /// Grants broker `node` a liveness lease, as the leader. Returns its duration in milliseconds
    /// (0 for a suspected or unknown broker) and the log index that the broker must apply first.
    async fn grant_lease(&self, node: u64) -> RpcResult<(u64, u64)> {
        let committed = self.read_index_as_leader().await?;
        let member = self
            .members()
            .into_iter()
            .find(|member| member.node.0 == node && !self.suspects().contains(&node));
        // An uncommitted entry may declare the requesting broker dead, so that broker must apply
        // the leader's whole log before it relies on the lease.
        let written = self.metrics()?.borrow_watched().last_log_index.unwrap_or_default();
        Ok((member.map_or(0, |member| lease_ms(member.silent_ms)), committed.max(written)))
    }

    /// Requests a liveness lease from the leader and returns its duration in milliseconds. See
    /// [`Meta::lease`](crate::Meta::lease).
    pub(crate) async fn lease(&self) -> Result<u64, Fault> {
        let (lease_ms, index) =
            self.on_leader(|| PeerRpc::Lease, || self.grant_lease(self.node)).await?;
        self.wait_applied(index).await.map(|()| lease_ms)
    }

    fn is_member(&self, node: u64) -> bool {
        self.metrics().is_ok_and(|metrics| {
            metrics.borrow_watched().membership_config.membership().get_node(&node).is_some()
        })
    }

    fn members_as_leader(&self) -> RpcResult<Vec<RaftMember>> {
        if self.is_leader() { Ok(self.members()) } else { Err(RpcRejection::NotLeader) }
    }

    /// Commits a batch of commands through the leader, and returns their results once this broker
    /// has applied them.
    ///
    /// # Errors
    /// `Retry` if there is no leader or the outcome is unknown.
    pub(crate) async fn write(&self, batch: CommandBatch) -> Result<CommittedBatch, Fault> {
        let written = self
            .on_leader(|| PeerRpc::Propose(batch.clone()), || self.write_as_leader(batch.clone()))
            .await?;
        self.wait_applied(written.index).await?;
        Ok(written)
    }

    /// Waits until this broker has applied everything committed before the call (a linearizable
    /// read barrier).
    ///
    /// # Errors
    /// `Retry` if there is no leader or this broker lags too far behind.
    pub(crate) async fn catch_up(&self) -> Result<(), Fault> {
        let latest = self.on_leader(|| PeerRpc::ReadIndex, || self.read_index_as_leader()).await?;
        self.wait_applied(latest).await
    }

    /// Fetches the cluster's members and their liveness from the leader.
    ///
    /// # Errors
    /// `Retry` if there is no leader.
    pub(crate) async fn fetch_members(&self) -> Result<Vec<RaftMember>, Fault> {
        self.on_leader(|| PeerRpc::Members, || async { self.members_as_leader() }).await
    }

    /// Waits up to [`LEADER_TIMEOUT`] until this broker has applied the Raft log up to `index`.
    async fn wait_applied(&self, index: u64) -> Result<(), Fault> {
        let mut metrics = self.metrics().map_err(into_fault)?;
        let applied = metrics.wait_until(|current| {
            current.running_state.is_err()
                || current.last_applied.is_some_and(|at| at.index >= index)
        });
        match timeout(LEADER_TIMEOUT, applied).await {
            Ok(_) => match self.published.stopped() {
                Some(stopped) => Err(stopped.clone()),
                None => Ok(()),
            },
            Err(_) => Err(Fault::retry(
                "this broker's copy of the catalog is too far behind the leader's; a requested \
                 change may have been committed, so check the current state before retrying",
            )),
        }
    }

    /// Executes a request on the Raft leader. Calls `local` if this broker is the leader; otherwise
    /// sends the leader the RPC that `rpc` builds.
    ///
    /// An attempt that was certainly not executed, such as one sent to a former leader, is repeated
    /// for up to [`LEADER_TIMEOUT`], and so is an idempotent one. A write that may have been
    /// executed is never repeated: the caller gets a `Retry` error that says that the outcome is
    /// unknown.
    pub(crate) async fn on_leader<T: FromReply, F: Future<Output = RpcResult<T>>>(
        &self,
        rpc: impl Fn() -> PeerRpc,
        local: impl Fn() -> F,
    ) -> Result<T, Fault> {
        self.on_leader_within(LEADER_TIMEOUT, rpc, local).await
    }

    /// Runs a request on the leader as [`on_leader`](Self::on_leader) does, but retries for up to
    /// `limit`.
    async fn on_leader_within<T: FromReply, F: Future<Output = RpcResult<T>>>(
        &self,
        limit: Duration,
        rpc: impl Fn() -> PeerRpc,
        local: impl Fn() -> F,
    ) -> Result<T, Fault> {
        let deadline = Instant::now() + limit;
        let mut metrics = self.metrics().map_err(into_fault)?;
        loop {
            self.check_raft_running().map_err(into_fault)?;
            let leader_deadline = deadline.min(Instant::now() + LEADER_TIMEOUT);
            let (leader, address) = wait_for_leader(&mut metrics, leader_deadline).await?;
            let response = if leader == self.node {
                local().await
            } else {
                let rpc = rpc();
                let is_idempotent = rpc.is_idempotent();
                // Stop waiting for a deposed leader: it may be frozen, and would block all of this
                // broker's proposals.
                let deposed = metrics.wait_until(|current| current.current_leader != Some(leader));
                let response = tokio::select! {
                    response = self.call_peer(Some(leader), &address, rpc) => response,
                    _ = deposed => {
                        Err(
                            PeerTransportError {
                                is_refused: false, why: "the leader changed".to_owned()
                            }
                        )
                    }
                };
                match response {
                    Ok(response) => response,
                    Err(error) if error.is_refused || is_idempotent => Err(RpcRejection::NotLeader),
                    Err(error) => return Err(unknown_outcome(&error.why)),
                }
            };
            match response {
                Ok(done) => return Ok(done),
                Err(RpcRejection::Fault(fault)) => return Err(fault),
                Err(RpcRejection::NotLeader | RpcRejection::WrongPeer(_))
                    if Instant::now() < deadline =>
                {
                    // Wait briefly to learn the new leader.
                    let leader_changed =
                        metrics.wait_until(|current| current.current_leader != Some(leader));
                    let _ = timeout(LEADER_RETRY_DELAY, leader_changed).await;
                }
                Err(_) => return Err(no_leader()),
            }
        }
    }
}

fn decode_response<T: FromReply>(
    response: ConsensusResponse,
    address: &str,
) -> Result<RpcResult<T>, PeerTransportError> {
    let malformed = |why: String| PeerTransportError {
        is_refused: false,
        why: format!("malformed response from {address}: {why}"),
    };
    match protobuf::decode_response(response).map_err(malformed)?.map(T::from_reply).transpose() {
        Some(response) => Ok(response),
        None => Err(malformed("it belongs to another kind of request".to_owned())),
    }
}

/// Waits until a Raft leader is known, and returns its node id and address.
async fn wait_for_leader(
    metrics: &mut MetricsReceiver,
    deadline: Instant,
) -> Result<(u64, String), Fault> {
    let state = metrics
        .wait_until(|current| current.current_leader.is_some() || current.running_state.is_err());
    let state = timeout_at(deadline, state).await.map_err(|_| no_leader())?;
    let state = state.map_err(|_| Fault::retry("the catalog is closing; try another broker"))?;
    let leader = state.current_leader.ok_or_else(no_leader)?;
    let mut members = state.membership_config.nodes();
    let address = members.find(|(node, _)| **node == leader).map(|(_, info)| info.addr.clone());
    Ok((leader, address.unwrap_or_default()))
}

fn no_leader() -> Fault {
    Fault::retry(
        "the catalog has no leader at the moment: more than half of the voting brokers must \
         be reachable; `danube ctl cluster status` shows which are missing",
    )
}

fn unknown_outcome(why: &str) -> Fault {
    Fault::retry(format!(
        "the catalog did not respond: {why}; the change may still happen, so check the \
         current state before retrying"
    ))
}

pub(crate) fn into_fault(rejection: RpcRejection) -> Fault {
    match rejection {
        RpcRejection::Fault(fault) => fault,
        RpcRejection::NotLeader => no_leader(),
        RpcRejection::WrongPeer(why) => Fault::precondition(why),
    }
}

impl fmt::Debug for RaftCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftCluster")
            .field("node", &self.node)
            .field("address", &self.address)
            .finish()
    }
}
