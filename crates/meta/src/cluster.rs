//! This broker's side of the Raft cluster: sends and handles peer RPCs, forwards requests to the
//! leader, and tracks when each peer last responded.
//!
//! Invariant: a forwarded write is retried only if it is certain that the leader did not execute
//! it.

pub(crate) mod addresses;
mod members;
pub(crate) mod vote_guard;
mod voter_poll;

use crate::cluster::addresses::MovedMembers;
use crate::cluster::vote_guard::VotePolicy;
use crate::cluster::voter_poll::status_request;
use crate::file::{CatalogFile, ClusterIdentity};
use crate::peers::{
    CommittedBatch, FromReply, NodeInfo, PeerReply, PeerRpc, PeerTransport, PeerTransportError,
    RaftMember, RpcEnvelope, RpcRejection, RpcResult, SnapshotChunk, SnapshotResult, json,
    protobuf,
};
use crate::published::PublishedState;
use crate::types::{CommandBatch, Raft, RaftMetrics};
use danube_core::Fault;
use danube_core::liveness::lease_ms;
use danube_wire::peer::{ConsensusRequest, ConsensusResponse};
use openraft::error::{Fatal, RaftError};
use openraft::raft::{InstallSnapshotRequest, VoteRequest, VoteResponse};
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout, timeout_at};

/// Time limit for finding the Raft leader, and for the local catalog to apply an entry that the
/// leader has committed.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait for a leader change before retrying a request that was rejected with `NotLeader`.
const LEADER_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Handles Raft and catalog RPCs from other brokers. Clones share the same state.
#[derive(Debug, Clone)]
pub struct PeerRpcHandler(pub(crate) Arc<RaftCluster>);

impl PeerRpcHandler {
    /// Handles one peer RPC. Errors are part of the response.
    pub async fn handle(&self, request: ConsensusRequest) -> ConsensusResponse {
        protobuf::encode_response(self.0.dispatch(protobuf::decode_request(request)).await)
    }

    /// Handles one peer RPC from a broker of release 5f07a24.
    pub async fn handle_json(&self, request: &[u8]) -> Vec<u8> {
        json::encode_response(&self.0.dispatch(json::decode_request(request)).await)
    }
}

/// State shared by the Raft node, the peer RPC handler and the peer RPC client of this broker.
pub(crate) struct RaftCluster {
    pub(crate) node: u64,
    /// This broker's advertised Raft address. Empty in standalone mode.
    pub(crate) address: String,
    pub(crate) seeds: Vec<String>,
    peers: Option<Arc<dyn PeerTransport>>,
    file: Arc<CatalogFile>,
    identity: Mutex<ClusterIdentity>,
    raft: OnceLock<Raft>,
    contacts: Mutex<BTreeMap<u64, PeerContact>>,
    /// Brokers that exceeded the silence limit at the last liveness check. They may be declared
    /// dead at any moment, so they get no lease.
    suspects: Mutex<Vec<u64>>,
    /// Notified on every AppendEntries RPC from a leader, including heartbeats.
    pub(crate) leader_heartbeat: tokio::sync::watch::Sender<()>,
    pub(crate) vote_policy: tokio::sync::watch::Sender<VotePolicy>,
    pub(crate) moved: MovedMembers,
    pub(crate) published: Arc<PublishedState>,
}

/// When a peer last responded, and how many consecutive connection attempts it has refused since.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PeerContact {
    pub(crate) at: Instant,
    pub(crate) refused: u32,
}

impl RaftCluster {
    /// Creates the cluster state. `peers` is `None` in standalone mode.
    pub(crate) fn new(
        node: u64,
        (address, seeds): (String, Vec<String>),
        peers: Option<Arc<dyn PeerTransport>>,
        (file, identity): (Arc<CatalogFile>, ClusterIdentity),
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
        let running_state = self.metrics()?.borrow().running_state.clone();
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

    pub(crate) fn suspects(&self) -> MutexGuard<'_, Vec<u64>> {
        self.suspects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a peer RPC to `address`. If the target's node id `to` is given, the receiver verifies
    /// it, the result updates that peer's liveness, and a peer that has moved is called at its new
    /// address.
    pub(crate) async fn call_peer<T: FromReply>(
        &self,
        (to, address): (Option<u64>, &str),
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
        let response = exchange(&**peers, found_at.as_deref().unwrap_or(address), &envelope).await;
        if let Some(to) = to {
            let is_absent = matches!(
                response,
                Ok(Err(RpcRejection::WrongPeer(_)))
                    | Err(PeerTransportError { is_refused: true, .. })
            );
            if is_absent && found_at.is_some() {
                self.moved.forget(to);
            }
            let mut contacts = self.contacts();
            let contact =
                contacts.entry(to).or_insert(PeerContact { at: Instant::now(), refused: 0 });
            match &response {
                // A different broker has this address, so the response says nothing about the
                // expected one.
                Ok(Err(RpcRejection::WrongPeer(_))) => contact.refused = 0,
                // The peer's Raft has stopped, for example on a full disk. Do not count it as
                // alive: it would keep its topics without receiving catalog changes.
                Ok(Err(RpcRejection::Fault(_))) if is_raft_rpc => contact.refused = 0,
                Ok(_) => *contact = PeerContact { at: Instant::now(), refused: 0 },
                Err(PeerTransportError { is_refused: true, .. }) => contact.refused += 1,
                Err(_) => contact.refused = 0,
            }
        }
        response
    }

    async fn dispatch(&self, decoded: Result<RpcEnvelope, String>) -> RpcResult<PeerReply> {
        let envelope = decoded.map_err(|why| {
            RpcRejection::Fault(Fault::invalid(format!("malformed peer RPC: {why}")))
        })?;
        self.check_recipient(&envelope)?;
        Ok(match envelope.rpc {
            PeerRpc::Identify => self.node_info().into(),
            PeerRpc::Vote(request) => self.vote(request).await?.into(),
            PeerRpc::Append(request) => {
                self.wait_for_first_poll().await;
                self.leader_heartbeat.send_replace(());
                self.with_raft(|raft| raft.append_entries(*request)).await?.into()
            }
            PeerRpc::Snapshot(chunk) => {
                self.wait_for_first_poll().await;
                self.install_snapshot_chunk(*chunk).await?.into()
            }
            PeerRpc::Propose(batch) => self.write_as_leader(batch).await?.into(),
            PeerRpc::ReadIndex => self.read_index_as_leader().await?.into(),
            PeerRpc::Lease => self.grant_lease(envelope.from).await?.into(),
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

    async fn vote(&self, request: VoteRequest<u64>) -> RpcResult<VoteResponse<u64>> {
        if self.vote_policy.borrow().supports(request.last_log_id) {
            return self.with_raft(|raft| raft.vote(request)).await;
        }
        let status = self.with_raft(|raft| raft.vote(status_request())).await?;
        Ok(VoteResponse { vote_granted: false, ..status })
    }

    /// Waits until a restarted broker has polled the other voters once.
    async fn wait_for_first_poll(&self) {
        let mut policy = self.vote_policy.subscribe();
        let _ = policy.wait_for(|policy| *policy != VotePolicy::Starting).await;
    }

    pub(crate) fn node_info(&self) -> NodeInfo {
        let cluster = self.identity().cluster.clone();
        NodeInfo { node: self.node, cluster, seeds: self.seeds.clone() }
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
                let (sender_cluster, own_cluster) = (name(sender_cluster), name(&own_cluster));
                wrong_peer(format!(
                    "this broker belongs to cluster {own_cluster}, not to the sender's cluster {sender_cluster}"
                ))
            }
        }
    }

    /// Runs `call` on the Raft handle and converts its error for a peer RPC response.
    async fn with_raft<'a, T, E: fmt::Display, F: Future<Output = Result<T, E>>>(
        &'a self,
        call: impl FnOnce(&'a Raft) -> F,
    ) -> RpcResult<T> {
        self.check_raft_running()?;
        let response = call(self.raft()?).await;
        response.map_err(|error| RpcRejection::Fault(Fault::internal(error.to_string())))
    }

    async fn install_snapshot_chunk(
        &self,
        SnapshotChunk { vote, meta, offset, done, data }: SnapshotChunk,
    ) -> RpcResult<SnapshotResult> {
        let request = InstallSnapshotRequest { vote, meta, offset, done, data };
        match self.raft()?.install_snapshot(request).await {
            Ok(response) => Ok(Ok(response.vote)),
            Err(RaftError::APIError(error)) => Ok(Err(error)),
            Err(RaftError::Fatal(error)) => {
                Err(RpcRejection::Fault(Fault::internal(error.to_string())))
            }
        }
    }

    pub(crate) fn metrics(
        &self,
    ) -> Result<tokio::sync::watch::Receiver<RaftMetrics>, RpcRejection> {
        Ok(self.raft()?.metrics())
    }

    /// Returns whether this broker believes that it is the Raft leader.
    pub(crate) fn is_leader(&self) -> bool {
        let metrics = self.metrics();
        metrics.is_ok_and(|metrics| metrics.borrow().current_leader == Some(self.node))
    }

    /// Appends a batch to the Raft log as leader and waits until it is applied.
    async fn write_as_leader(&self, batch: CommandBatch) -> RpcResult<CommittedBatch> {
        let raft = self.raft()?;
        let was_leader = self.is_leader();
        match raft.client_write(batch).await {
            Ok(written) => {
                Ok(CommittedBatch { index: written.log_id.index, results: written.data })
            }
            Err(RaftError::APIError(_)) if !was_leader => Err(RpcRejection::NotLeader),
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
        match self.raft()?.get_read_log_id().await {
            Ok((latest, _)) => Ok(latest.map_or(0, |latest| latest.index)),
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
        let written = self.metrics()?.borrow().last_log_index.unwrap_or_default();
        Ok((member.map_or(0, |member| lease_ms(member.silent_ms)), committed.max(written)))
    }

    /// Requests a liveness lease from the leader and returns its duration in milliseconds. See
    /// [`Meta::lease`](crate::Meta::lease).
    pub(crate) async fn lease(&self) -> Result<u64, Fault> {
        let (lease_ms, index) =
            self.on_leader(|| PeerRpc::Lease, || self.grant_lease(self.node)).await?;
        self.wait_applied(index).await.map(|()| lease_ms)
    }

    fn members_as_leader(&self) -> RpcResult<Vec<RaftMember>> {
        match self.is_leader() {
            true => Ok(self.members()),
            false => Err(RpcRejection::NotLeader),
        }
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
        let applied = metrics.wait_for(|current| {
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
    /// for up to [`LEADER_TIMEOUT`]. A write that may have been executed is never repeated: the
    /// caller gets a `Retry` error that says that the outcome is unknown.
    pub(crate) async fn on_leader<T: FromReply, F: Future<Output = RpcResult<T>>>(
        &self,
        rpc: impl Fn() -> PeerRpc,
        local: impl Fn() -> F,
    ) -> Result<T, Fault> {
        let deadline = Instant::now() + LEADER_TIMEOUT;
        let mut metrics = self.metrics().map_err(into_fault)?;
        loop {
            self.check_raft_running().map_err(into_fault)?;
            let (leader, address) = wait_for_leader(&mut metrics, deadline).await?;
            let response = if leader == self.node {
                local().await
            } else {
                let rpc = rpc();
                let is_read_only =
                    matches!(rpc, PeerRpc::ReadIndex | PeerRpc::Lease | PeerRpc::Members);
                // Stop waiting for a deposed leader: it may be frozen, and would block all of this
                // broker's proposals. Membership changes are exempt, because a leader that steps
                // down for one still responds.
                let may_step_down = matches!(rpc, PeerRpc::ChangeMembership(_));
                let deposed = metrics.wait_for(|current| current.current_leader != Some(leader));
                let response = tokio::select! {
                    response = self.call_peer((Some(leader), &address), rpc) => response,
                    _ = deposed, if !may_step_down => {
                        Err(PeerTransportError { is_refused: is_read_only, why: "the leader changed".to_owned() })
                    }
                };
                match response {
                    Ok(response) => response,
                    Err(PeerTransportError { is_refused: true, .. }) => {
                        Err(RpcRejection::NotLeader)
                    }
                    Err(PeerTransportError { why, .. }) => return Err(unknown_outcome(&why)),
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
                        metrics.wait_for(|current| current.current_leader != Some(leader));
                    let _ = timeout(LEADER_RETRY_DELAY, leader_changed).await;
                }
                Err(_) => return Err(no_leader()),
            }
        }
    }
}

/// Sends one RPC, and sends it again as JSON if the receiver runs release 5f07a24. Nothing is
/// remembered about the receiver, so its upgrade takes effect at once.
async fn exchange<T: FromReply>(
    peers: &dyn PeerTransport,
    address: &str,
    envelope: &RpcEnvelope,
) -> Result<RpcResult<T>, PeerTransportError> {
    let malformed = |why: String| PeerTransportError {
        is_refused: false,
        why: format!("malformed response from {address}: {why}"),
    };
    let response = match peers.send(address, protobuf::encode_request(envelope)).await? {
        Some(response) => protobuf::decode_response(response),
        None => {
            let response = peers.send_json(address, json::encode_request(envelope)).await?;
            json::decode_response(&envelope.rpc, &response)
        }
    };
    match response.map_err(malformed)?.map(T::from_reply).transpose() {
        Some(response) => Ok(response),
        None => Err(malformed("it belongs to another kind of request".to_owned())),
    }
}

/// Waits until a Raft leader is known, and returns its node id and address.
async fn wait_for_leader(
    metrics: &mut tokio::sync::watch::Receiver<RaftMetrics>,
    deadline: Instant,
) -> Result<(u64, String), Fault> {
    let state = metrics
        .wait_for(|current| current.current_leader.is_some() || current.running_state.is_err());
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
