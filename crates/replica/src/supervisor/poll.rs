//! Polls the status of a Raft group's replicas, and carries out the elections, leadership transfers
//! and membership changes that `danube_protocol::replica_group` decides on from the replies.

use super::Supervisor;
use crate::network::{unexpected_reply, within};
use crate::replica::{Polled, Replica, retry};
use crate::storage::blocking;
use crate::types::{Vote, broker_at};
use danube_catalog::Catalog;
use danube_core::{Fault, NodeId};
use danube_meta::raft_guard::end_leader_lease;
use danube_protocol::replica_group::{
    Action, Ballot, GroupHealth, HealthTracker, Poll, Position, Report,
};
use danube_wire::peer::replica_request::Rpc;
use danube_wire::peer::replica_response::Reply;
use danube_wire::peer::{Empty, LogId, ReplicaStatus};
use futures::future::join_all;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;
use openraft::{BasicNode, ChangeMembers};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Initial interval between status polls of a Raft group's replicas, used after each change to the
/// group. The interval then doubles up to [`POLL_INTERVAL_MAX`].
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a replica status request to a broker that the cluster has declared dead.
const DEAD_BROKER_TIMEOUT: Duration = Duration::from_millis(200);
const ACTION_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a Raft candidate waits to win its first election, excluding the time for disk writes.
/// Each consecutive election waits this much longer, up to [`ELECTION_WAIT_MAX`].
const ELECTION_WAIT: Duration = Duration::from_millis(50);
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(1);
/// Number of sequential disk writes that an election needs to store its votes, with a margin.
const WRITES_PER_ELECTION: u32 = 4;
/// Caps the write latency from which election time is estimated. A slower write was a stall, and
/// does not predict the next one.
const WRITE_TIME_MAX: Duration = Duration::from_secs(3);
/// The shortest time between two transfers of the leadership, each of which holds up writes.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(5);

fn report(status: ReplicaStatus) -> Report {
    let position = |id: LogId| Position {
        ballot: Ballot { term: id.term, replica: id.node },
        index: id.index,
    };
    let vote = status.vote.unwrap_or_default();
    let members = status.membership.unwrap_or_default();
    Report {
        replica: status.replica,
        ballot: Ballot { term: vote.term, replica: vote.node },
        is_leader: status.is_leader,
        last: status.last.map(position),
        applied: status.applied.map(position),
        voters: members
            .configs
            .into_iter()
            .map(|voters| voters.nodes.into_iter().collect())
            .collect(),
        nodes: members
            .nodes
            .iter()
            .map(|(replica, address)| (*replica, broker_at(address)))
            .collect(),
        membership_at: status.membership_log_id.map(position),
        may_be_outdated: status.may_be_outdated,
        missing_bytes: status.missing_bytes,
        has_all_content: status.has_all_content.unwrap_or_default(),
        disk_bytes: status.disk_bytes,
        reaches_majority: status.reaches_majority.unwrap_or_default(),
    }
}

/// Estimates how long the disk writes of a Raft election take, assuming that all disks are as slow
/// as this replica's.
fn election_time(replica: &Replica) -> Duration {
    WRITES_PER_ELECTION * replica.storage.last_write().min(WRITE_TIME_MAX)
}

async fn wait_to_lead(replica: &Replica, limit: Duration) {
    let mut metrics = replica.raft.metrics();
    let _ = timeout(limit, metrics.wait_until(|metrics| metrics.state.is_leader())).await;
}

impl Supervisor {
    /// Polls the status of the Raft group's replicas, and starts elections or changes the leader or
    /// membership as needed, until this replica fails.
    pub(super) async fn poll(&self, replica: &Replica) -> io::Result<Infallible> {
        let options = &self.groups.options;
        let owner = self.owner;
        let mut interval = POLL_INTERVAL_MIN;
        let mut elections = 0;
        let mut may_have_discarded = true;
        // The group's committed log position, as first seen by a status poll since this replica
        // started. The replica counts as caught up once it has reached that position.
        let mut committed = None;
        let mut next_transfer = Instant::now();
        let mut health = HealthTracker::default();
        let begun = Instant::now();
        loop {
            replica.storage.check()?;
            replica
                .raft
                .metrics()
                .borrow_watched()
                .running_state
                .clone()
                .map_err(io::Error::other)?;
            let view = options.cluster.view();
            let placement =
                |view: &Catalog| (view.is_declared_dead(owner), view.replica_set(owner).cloned());
            let has_changed = |now: &Catalog| placement(now) != placement(&view);
            let reports = tokio::select! {
                biased;
                () = self.until(has_changed) => continue,
                reports = self.collect(replica, &view) => reports,
            };
            if let Some(Err(why)) = reports.get(&owner).filter(|_| owner == options.node) {
                *self.groups.health.write() = Some(GroupHealth::unknown(owner, why));
            }
            if let Some(poll) = Poll::new(
                &view,
                options.node,
                owner,
                replica.link.epoch,
                reports,
                options.cluster.now(),
            ) {
                committed = committed.or(poll.committed());
                self.learn(replica, &poll, committed).await?;
                if owner == options.node {
                    *self.groups.health.write() = Some(health.on_poll(&poll, begun.elapsed()));
                }
                if may_have_discarded && poll.is_voter() && poll.has_caught_up_to(committed) {
                    let dir = self.groups.dir(owner);
                    may_have_discarded = blocking(move || dir.delete_discarded()).await.is_err();
                }
                let mut action = poll.decide();
                elections = if action == Some(Action::Campaign) { elections + 1 } else { 0 };
                if let Some(Action::TransferLeadership(_)) = action {
                    let now = Instant::now();
                    if now < next_transfer {
                        action = None;
                    } else {
                        next_transfer = now + TRANSFER_INTERVAL + 5 * election_time(replica);
                    }
                }
                if let Some(action) = action {
                    tracing::debug!(%owner, ?action, "changing a replica group");
                    let acted = match action {
                        Action::Campaign => tokio::select! {
                            biased;
                            () = self.until(has_changed) => Ok(()),
                            acted = self.act(replica, action, elections) => acted,
                        },
                        _ => within(ACTION_TIMEOUT, self.act(replica, action, elections)).await,
                    };
                    match acted {
                        Ok(()) => interval = POLL_INTERVAL_MIN,
                        Err(fault) => {
                            tracing::debug!(%owner, %fault, "cannot change a replica group yet")
                        }
                    }
                }
            }
            interval = match timeout(interval, self.until(has_changed)).await {
                Ok(()) => POLL_INTERVAL_MIN,
                Err(_) => POLL_INTERVAL_MAX.min(2 * interval),
            };
        }
    }

    async fn collect(
        &self,
        replica: &Replica,
        view: &Catalog,
    ) -> BTreeMap<NodeId, Result<Report, String>> {
        let members =
            view.replica_set(self.owner).map(|set| set.members.clone()).unwrap_or_default();
        let requests = members.into_iter().map(|member| async move {
            let limit =
                if view.is_declared_dead(member) { DEAD_BROKER_TIMEOUT } else { POLL_TIMEOUT };
            match within(limit, self.groups.call(&replica.link, member, Rpc::Status(Empty {})))
                .await
            {
                Ok(Reply::Status(status)) => (member, Ok(report(status))),
                reply => (member, Err(reply.err().unwrap_or_else(unexpected_reply).message)),
            }
        });
        join_all(requests).await.into_iter().collect()
    }

    /// Updates this replica from the status that the group's members reported. That includes
    /// adopting the highest Raft vote (term and candidate) in the group, which this replica may
    /// have lost or missed.
    async fn learn(
        &self,
        replica: &Replica,
        poll: &Poll<'_>,
        committed: Option<Position>,
    ) -> io::Result<()> {
        replica.polled.lock().sidelined = poll.sidelined_replicas();
        let vote = replica.vote();
        if vote.committed
            && poll.is_leader_gone(Ballot {
                term: vote.leader_id.term,
                replica: vote.leader_id.node_id,
            })
        {
            end_leader_lease(&replica.raft, vote).await;
        }
        // Enable openraft's election timer only on the leader. There it fires only after a
        // leadership transfer has failed, and then starts a new term.
        replica.raft.runtime_config().elect(replica.is_leader());
        let Polled { has_caught_up, has_skipped_terms, .. } = *replica.polled.lock();
        let must_skip = !has_caught_up && !has_skipped_terms;
        let skip = poll.ballot_above_silent_members().filter(|_| must_skip);
        if let Some(Ballot { term, replica: candidate }) =
            skip.or(poll.ballot_to_adopt(has_caught_up))
        {
            let request = VoteRequest::new(Vote::new(term, candidate), replica.storage.last());
            let response = replica.raft.vote(request).await.map_err(io::Error::other)?;
            replica.polled.lock().has_skipped_terms |= skip.is_some() && response.vote_granted;
        }
        let mut polled = replica.polled.lock();
        polled.has_adopted_vote = true;
        polled.leader = poll.leader();
        polled.reaches_majority = poll.reaches_majority();
        polled.has_caught_up |= poll.has_caught_up_to(committed);
        Ok(())
    }

    async fn act(&self, replica: &Replica, action: Action, elections: u32) -> Result<(), Fault> {
        let change = match action {
            Action::Campaign => {
                // Start the election with a pre-vote, so that a member that is cut off from the
                // leader cannot depose the leader.
                let before = replica.vote();
                replica.raft.trigger().elect(true).await.map_err(retry)?;
                wait_to_lead(replica, ELECTION_WAIT_MAX.min(ELECTION_WAIT * elections)).await;
                // Read the vote from the Raft state, because openraft's metrics lag while a vote is
                // being stored. If the vote is unchanged, the pre-vote was refused, and there are
                // no disk writes to wait for.
                let vote = replica.raft.with_raft_state(|state| *state.vote_ref());
                if vote.await.map_err(retry)? != before {
                    wait_to_lead(replica, election_time(replica)).await;
                }
                return Ok(());
            }
            Action::TransferLeadership(to) => {
                return replica.raft.trigger().transfer_leader(to).await.map_err(retry);
            }
            Action::Record(change) => return self.groups.options.cluster.commit(change).await,
            Action::Restart(change) => {
                tracing::warn!(
                    owner = %self.owner,
                    "a majority of a log's replicas is lost; forming a new group from the best \
                     remaining one"
                );
                return self.groups.options.cluster.commit(change).await;
            }
            Action::AddLearners(learners) => ChangeMembers::AddNodes(
                learners.into_iter().map(|(id, broker)| (id, BasicNode::new(broker))).collect(),
            ),
            Action::RemoveLearners(learners) => ChangeMembers::RemoveNodes(learners),
            Action::SetVoters(voters) => ChangeMembers::ReplaceAllVoters(voters),
        };
        replica.raft.change_membership(change, false).await.map(drop).map_err(retry)
    }
}
