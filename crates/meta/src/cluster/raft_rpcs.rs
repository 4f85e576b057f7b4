//! Passes the Raft RPCs of other brokers to openraft, unless this broker's state forbids that.

use crate::cluster::RaftCluster;
use crate::cluster::vote_guard::VotePolicy;
use crate::cluster::voter_poll::status_request;
use crate::peers::{RpcRejection, RpcResult};
use crate::raft_guard::{append_contradicts, append_entries, contradicts};
use crate::raft_proto::{decode_append, encode_append_result};
use crate::raft_snapshot::{Received, vote_result};
use crate::state_machine::Raft;
use crate::types::{LogId, Types, Vote};
use danube_core::Fault;
use danube_wire::peer::{AppendEntries, AppendResult, SnapshotChunk, SnapshotResult};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};

const CONTRADICTED: &str = "the cluster's catalog lacks changes that this broker has applied, \
    because another broker was put back to an older copy of its data directory. Copy this \
    broker's catalog directory if you need those changes, and restart it";

fn internal(error: impl ToString) -> RpcRejection {
    RpcRejection::Fault(Fault::internal(error.to_string()))
}

fn malformed(why: String) -> RpcRejection {
    RpcRejection::Fault(Fault::invalid(format!("malformed peer RPC: {why}")))
}

impl RaftCluster {
    /// Returns the Raft handle, or an error if Raft has stopped or cannot write to its disk.
    fn working_raft(&self) -> RpcResult<&Raft> {
        self.check_raft_running()?;
        self.check_disk()?;
        match self.published.stopped() {
            Some(stopped) => Err(RpcRejection::Fault(stopped.clone())),
            None => self.raft(),
        }
    }

    async fn refuse_vote(&self) -> RpcResult<VoteResponse<Types>> {
        let status = self.working_raft()?.vote(status_request()).await.map_err(internal)?;
        Ok(VoteResponse { vote_granted: false, ..status })
    }

    pub(super) async fn vote(&self, request: VoteRequest<Types>) -> RpcResult<VoteResponse<Types>> {
        if !self.vote_policy.borrow().supports(request.last_log_id) {
            return self.refuse_vote().await;
        }
        self.working_raft()?.vote(request).await.map_err(internal)
    }

    pub(super) async fn pre_vote(
        &self,
        request: VoteRequest<Types>,
    ) -> RpcResult<VoteResponse<Types>> {
        let is_supported = self.vote_policy.borrow().supports(request.last_log_id);
        let response = self.working_raft()?.pre_vote(request).await.map_err(internal)?;
        // Check for a running election only after the call, which may have waited for a vote to be
        // stored.
        let vote_granted =
            response.vote_granted && is_supported && !self.published.disk.is_election_running();
        Ok(VoteResponse { vote_granted, ..response })
    }

    pub(super) async fn take_over(&self, request: TransferLeaderRequest<Types>) -> RpcResult<()> {
        let handled = self.working_raft()?.handle_transfer_leader(request).await;
        handled.map_err(internal)?.map_err(internal)
    }

    pub(super) async fn append(&self, request: AppendEntries) -> RpcResult<AppendResult> {
        let request = decode_append::<Types>(request).map_err(malformed)?;
        self.wait_for_first_poll().await;
        self.leader_heartbeat.send_replace(());
        let (vote, committed) = self.vote_and_committed()?;
        if append_contradicts(&request, vote, committed) {
            self.published.stop(Fault::internal(CONTRADICTED));
        }
        let result = append_entries(self.working_raft()?, request, vote).await.map_err(internal)?;
        Ok(encode_append_result(result))
    }

    pub(super) async fn receive_snapshot(&self, chunk: SnapshotChunk) -> RpcResult<SnapshotResult> {
        self.wait_for_first_poll().await;
        let (own_vote, committed) = self.vote_and_committed()?;
        match self.snapshots.receive(chunk, own_vote).map_err(malformed)? {
            Received::Respond(result) => Ok(result),
            Received::Install(vote, snapshot) => {
                if snapshot.meta.last_log_id.is_some_and(|last| contradicts(committed, last)) {
                    self.published.stop(Fault::internal(CONTRADICTED));
                }
                let installed = self.working_raft()?.install_full_snapshot(vote, *snapshot).await;
                Ok(vote_result(installed.map_err(internal)?.vote))
            }
        }
    }

    fn vote_and_committed(&self) -> RpcResult<(Vote, Option<LogId>)> {
        let metrics = self.metrics()?;
        let metrics = metrics.borrow_watched();
        Ok((metrics.vote, metrics.local_committed.max(metrics.last_applied)))
    }

    /// Waits until a restarted broker has polled the other voters once.
    async fn wait_for_first_poll(&self) {
        let mut policy = self.vote_policy.subscribe();
        let _ = policy.wait_for(|policy| *policy != VotePolicy::Starting).await;
    }
}
