//! Raft membership: listing members with their liveness, and adding, promoting and removing them.
//!
//! Invariant: changes run one at a time, and none may leave the cluster without a live quorum. A
//! leader never removes itself; it transfers the leadership first. Each change is idempotent, and
//! continues if its caller disconnects.

use crate::cluster::addresses::identify;
use crate::cluster::{PeerContact, Ping, RaftCluster, unknown_outcome};
use crate::peers::{MembershipChange, NodeInfo, PeerRpc, RaftMember, RpcRejection, RpcResult};
use crate::types::RaftMetrics;
use danube_core::liveness::HEARTBEAT_TIMEOUT_MS;
use danube_core::{Fault, FaultKind, NodeId};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A broker that responded within this period counts as alive. Also the timeout of membership
/// queries.
pub(super) const ALIVE_WINDOW: Duration = Duration::from_secs(2);
/// How often a membership change checks whether the members have responded.
const CONTACT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum replication lag, in Raft log entries, at which a learner may be promoted to voter.
const PROMOTION_LAG_MAX: u64 = 100;
/// How long a membership change is repeated while leaders come and go.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a caller waits for the leader to commit a membership change, which it cannot do while
/// the new voters have no quorum.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long most voters may be unable to call the leader before it transfers the leadership. It is
/// shorter than the time after which the leader would declare them dead.
const UNREACHABLE_LEADER_TIMEOUT: Duration = Duration::from_millis(3_500);
/// How long a leader that transfers the leadership waits for another broker to be elected.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(8);

impl RaftMember {
    /// Returns whether the broker responded within the last two seconds, and has not exited since.
    pub fn is_alive(&self) -> bool {
        self.silent_ms < ALIVE_WINDOW.as_millis() as u64 && self.refused_connections == 0
    }
}

impl RaftCluster {
    /// Lists the members by node id from local state. Liveness is meaningful only on the leader.
    pub(crate) fn members(&self) -> Vec<RaftMember> {
        self.list_members(false)
    }

    /// Lists the Raft members. `with_leaving` includes those whose removal is not committed yet.
    fn list_members(&self, with_leaving: bool) -> Vec<RaftMember> {
        let Ok(metrics) = self.metrics() else { return Vec::new() };
        let now = Instant::now();
        let state = metrics.borrow_watched().clone();
        let voters: BTreeSet<u64> = state.membership_config.voter_ids().collect();
        let mut contacts = self.contacts();
        let member = |(node, info): (&u64, &BasicNode)| {
            let is_self = *node == self.node;
            // A new leader starts each peer's silence timer now, so that peers have time to
            // respond.
            let contact = contacts.entry(*node).or_insert(PeerContact::at(now));
            let silent =
                if is_self { Duration::ZERO } else { now.saturating_duration_since(contact.at) };
            RaftMember {
                node: NodeId(*node),
                address: info.addr.clone(),
                is_voter: voters.contains(node),
                is_leader: state.current_leader == Some(*node),
                silent_ms: silent.as_millis().try_into().unwrap_or(u64::MAX),
                refused_connections: if is_self { 0 } else { contact.refused },
                lag: replication_lag(&state, *node),
                health: if is_self {
                    self.published.health()
                } else {
                    self.reported.of(*node, now)
                },
            }
        };
        let leaving = state.committed_membership_config.nodes().filter(|_| with_leaving);
        let nodes = BTreeMap::from_iter(leaving.chain(state.membership_config.nodes()));
        nodes.into_iter().map(member).collect()
    }

    /// Returns the node id of the broker at `address`.
    ///
    /// # Errors
    /// `Precondition` if no broker responds there.
    pub(crate) async fn node_id_at(&self, address: &str) -> Result<NodeId, Fault> {
        let response =
            timeout(ALIVE_WINDOW, self.call_peer::<NodeInfo>(None, address, PeerRpc::Identify))
                .await;
        let why = match response {
            Ok(Ok(Ok(info))) => return Ok(NodeId(info.node)),
            Ok(Ok(Err(rejection))) => crate::cluster::into_fault(rejection).message,
            Ok(Err(error)) => error.why,
            Err(_) => "the request timed out".to_owned(),
        };
        Err(Fault::precondition(format!(
            "there is no broker at `{}` that accepts peer connections: {why}; give the \
             broker's Raft address (--raft-addr, port 7650 by default)",
            address.escape_debug()
        )))
    }

    /// On the leader, completes any pending membership change, updates the suspected brokers and
    /// returns all members. On a follower, clears the stale liveness data and returns `None`.
    pub(crate) async fn members_if_leader(self: &Arc<Self>) -> Option<Vec<RaftMember>> {
        if !self.is_leader() {
            self.contacts().clear();
            return None;
        }
        // A previous leader may have left a membership change unfinished, in joint consensus.
        if self.is_joint()
            && let Ok(changing) = Arc::clone(&self.changing_members).try_lock_owned()
        {
            let cluster = Arc::clone(self);
            tokio::spawn(async move {
                // A failure is retried at the next call.
                let _ = cluster.finish_pending_change().await;
                drop(changing);
            });
        }
        let members = self.list_members(true);
        if self.is_unreachable_leader(&members) {
            tracing::warn!("most voters cannot call this broker; transferring the leadership");
            let _ = self.transfer_leadership(&members).await;
            return None;
        }
        *self.suspects() = members
            .iter()
            .filter(|member| member.silent_ms >= HEARTBEAT_TIMEOUT_MS)
            .map(|member| member.node.0)
            .collect();
        Some(members)
    }

    /// Returns whether the voters that cannot call this broker are a majority. The fault is then
    /// this broker's, and not theirs.
    fn is_unreachable_leader(&self, members: &[RaftMember]) -> bool {
        let contacts = self.contacts();
        let cannot_call = |member: &&RaftMember| {
            let contact = contacts.get(&member.node.0);
            contact.is_some_and(|contact| contact.unanswered >= UNREACHABLE_LEADER_TIMEOUT)
        };
        let voters = || members.iter().filter(|member| member.is_voter);
        let count = voters().filter(cannot_call).count();
        count * 2 > voters().count()
    }

    /// Returns the members as the leader sees them. If the leader is unavailable, pings each member
    /// directly.
    pub(crate) async fn member_status(&self) -> Vec<RaftMember> {
        // A broker that takes no part in Raft may still believe that it leads.
        if !self.published.is_failing()
            && let Ok(Ok(members)) = timeout(ALIVE_WINDOW, self.fetch_members()).await
        {
            return members;
        }
        self.ping_members(Ping::Plain).await
    }

    /// Returns whether the leader still lists this broker as a member. See
    /// [`Meta::is_member_for_leader`](crate::Meta::is_member_for_leader).
    pub(crate) async fn is_member_for_leader(&self) -> Option<bool> {
        let members = Arc::clone(&self.metrics().ok()?.borrow_watched().membership_config);
        for (node, at) in members.nodes().filter(|(node, _)| **node != self.node) {
            let asked = self.call_peer::<Vec<RaftMember>>(Some(*node), &at.addr, PeerRpc::Members);
            if let Ok(Ok(Ok(listed))) = timeout(ALIVE_WINDOW, asked).await {
                return Some(listed.iter().any(|member| member.node.0 == self.node));
            }
        }
        None
    }

    /// Applies a membership change through the Raft leader.
    ///
    /// # Errors
    /// `Precondition` if the change is not allowed; `Retry` if there is no leader.
    pub(crate) async fn change_membership(
        self: &Arc<Self>,
        change: &MembershipChange,
    ) -> Result<(), Fault> {
        let removes_member = matches!(
            change,
            MembershipChange::Remove { node } if find_member(&self.members(), *node).is_ok()
        );
        let changed = self.on_leader_within(
            CHANGE_TIMEOUT,
            || PeerRpc::ChangeMembership(change.clone()),
            || self.change_membership_as_leader(change),
        );
        match changed.await {
            // An earlier attempt of this request has already removed the member.
            Err(fault) if fault.kind == FaultKind::NotFound && removes_member => Ok(()),
            result => result,
        }
    }

    pub(crate) async fn change_membership_as_leader(
        self: &Arc<Self>,
        change: &MembershipChange,
    ) -> RpcResult<()> {
        if !self.is_leader() {
            return Err(RpcRejection::NotLeader);
        }
        let changed = async {
            let changing = Arc::clone(&self.changing_members).lock_owned().await;
            let cluster = Arc::clone(self);
            let change = change.clone();
            let changed = tokio::spawn(async move {
                let _changing = changing;
                cluster.apply_change(&change).await
            });
            changed.await.unwrap_or(Err(RpcRejection::NotLeader))
        };
        timeout(COMMIT_TIMEOUT, changed).await.unwrap_or_else(|_| {
            Err(RpcRejection::Fault(unknown_outcome("the voters did not commit the membership")))
        })
    }

    async fn apply_change(&self, change: &MembershipChange) -> RpcResult<()> {
        self.finish_pending_change().await?;
        match change {
            MembershipChange::Add { node, address } => {
                self.add(&self.members(), *node, address).await
            }
            MembershipChange::Promote { node, voters_max } => {
                self.promote(&self.members_after_contact().await, *node, *voters_max).await
            }
            MembershipChange::Remove { node } => {
                self.remove(&self.members_after_contact().await, *node).await
            }
        }
    }

    /// Returns the members once each has answered a new call, or no longer counts as alive.
    /// A quorum must not rest on a member that was cut off a moment ago.
    async fn members_after_contact(&self) -> Vec<RaftMember> {
        let begun = Instant::now();
        loop {
            sleep(CONTACT_POLL_INTERVAL).await;
            let members = self.members();
            let is_known = |member: &RaftMember| {
                let contact = self.contacts().get(&member.node.0).copied();
                member.node.0 == self.node
                    || !member.is_alive()
                    || contact.is_some_and(|contact| contact.reached_after > Some(begun))
            };
            if members.iter().all(is_known) {
                return members;
            }
        }
    }

    async fn add(&self, members: &[RaftMember], node: u64, address: &str) -> RpcResult<()> {
        if let Some(NodeInfo { cluster: Some(other), .. }) = identify(self, address).await
            && self.identity().cluster.as_ref() != Some(&other)
        {
            return refused(format!(
                "the broker at `{}` cannot be added: it belongs to another cluster ({other}); \
                 check the address, or start that broker with an empty data directory and --join",
                address.escape_debug()
            ));
        }
        let existing = members.iter().find(|member| member.node.0 == node);
        if existing.is_some_and(|existing| existing.address == address) {
            return Ok(());
        }
        let nodes = BTreeMap::from([(node, BasicNode::new(address))]);
        self.change(match existing {
            Some(_) => ChangeMembers::SetNodes(nodes),
            None => ChangeMembers::AddNodes(nodes),
        })
        .await
    }

    async fn promote(&self, members: &[RaftMember], node: u64, voters_max: usize) -> RpcResult<()> {
        let member = find_member(members, node)?;
        if member.is_voter {
            return Ok(());
        }
        let voters = || members.iter().filter(|member| member.is_voter);
        // A voter whose address this broker has taken over, such as after the loss of a disk.
        let predecessor = voters().find(|voter| voter.address == member.address);
        let kept = voters().filter(|voter| Some(*voter) != predecessor);
        let mut next_voters: BTreeSet<u64> = kept.map(|voter| voter.node.0).collect();
        let voters = voters().count();
        if voters >= voters_max && predecessor.is_none() {
            return refused(format!(
                "broker {node} cannot become a voter: the cluster has {voters} voters and \
                 the limit is {voters_max}; it still serves topics as a non-voter"
            ));
        }
        if !member.is_alive() || member.lag.is_none_or(|lag| lag > PROMOTION_LAG_MAX) {
            let why = format!("broker {node} has not caught up with the catalog yet; try again");
            return Err(RpcRejection::Fault(Fault::retry(why)));
        }
        match predecessor {
            None => self.change(ChangeMembers::AddVoterIds([node].into())).await,
            Some(predecessor) if predecessor.is_alive() => {
                Err(RpcRejection::Fault(Fault::retry(format!(
                    "broker {node} has the address of voter {}, which responded moments ago; try \
                     again",
                    predecessor.node.0
                ))))
            }
            Some(_) => {
                next_voters.insert(node);
                self.replace_voters(next_voters).await
            }
        }
    }

    async fn remove(&self, members: &[RaftMember], node: u64) -> RpcResult<()> {
        let member = find_member(members, node)?;
        if !member.is_voter {
            return self.change(ChangeMembers::RemoveNodes([node].into())).await;
        }
        let remaining = || members.iter().filter(|other| other.is_voter && other.node.0 != node);
        let voters = remaining().count();
        let alive = remaining().filter(|other| other.is_alive()).count();
        if alive * 2 <= voters {
            return refused(format!(
                "broker {node} cannot be removed: only {alive} of the {voters} remaining \
                 voters are alive, which is not a majority; restart the others or add brokers \
                 first"
            ));
        }
        if node == self.node {
            self.transfer_leadership(members).await?;
            return Err(RpcRejection::NotLeader);
        }
        self.change(ChangeMembers::RemoveVoters([node].into())).await
    }

    /// Asks the most up-to-date of the other voters to take over, and waits until one has.
    async fn transfer_leadership(&self, members: &[RaftMember]) -> RpcResult<()> {
        let raft = self.raft()?;
        let others = members.iter().filter(|member| member.is_voter && member.node.0 != self.node);
        let successor = others.min_by_key(|member| {
            (!member.is_alive(), member.lag.unwrap_or(u64::MAX), member.silent_ms)
        });
        if let Some(successor) = successor {
            // An error means that Raft has stopped, and so has given up the leadership.
            let _ = raft.trigger().transfer_leader(successor.node.0).await;
        }
        let mut metrics = raft.metrics();
        let vote = metrics.borrow_watched().vote;
        // If the transfer fails, this broker begins a new term by itself.
        let ended =
            metrics.wait_until(|current| current.vote != vote && current.current_leader.is_some());
        if timeout(LEADER_TRANSFER_TIMEOUT, ended).await.is_ok() {
            return Ok(());
        }
        Err(RpcRejection::Fault(Fault::retry(
            "this broker is the leader and no other broker took over; nothing was changed, try \
             again",
        )))
    }

    fn is_joint(&self) -> bool {
        self.metrics().is_ok_and(|metrics| {
            metrics.borrow_watched().membership_config.get_joint_config().len() > 1
        })
    }

    /// Waits until the current membership is committed under this broker's leadership, and leaves
    /// joint consensus. The next membership change then starts from a settled member list.
    async fn finish_pending_change(&self) -> RpcResult<()> {
        let read_index = self.read_index_as_leader().await?;
        let mut metrics = self.metrics()?;
        let settled = metrics.wait_until(|current| {
            let is_applied = current.last_applied.is_some_and(|at| at.index >= read_index)
                && current.last_applied >= *current.membership_config.log_id();
            is_applied || current.current_leader != Some(self.node)
        });
        let settled = timeout(CHANGE_TIMEOUT, settled).await.ok().and_then(Result::ok);
        let settled = settled.filter(|settled| settled.current_leader == Some(self.node));
        let settled = settled.ok_or(RpcRejection::NotLeader)?;
        match &settled.membership_config.get_joint_config()[..] {
            [before, .., after] if after.is_subset(before) => {
                self.change(ChangeMembers::ReplaceAllVoters(after.clone())).await
            }
            [_, .., after] => self.replace_voters(after.clone()).await,
            _ => Ok(()),
        }
    }

    /// Sets the voters. A replaced voter stays a learner until an operator removes it, because it
    /// may still own topics.
    async fn replace_voters(&self, voters: BTreeSet<u64>) -> RpcResult<()> {
        self.commit_change(ChangeMembers::ReplaceAllVoters(voters), true).await
    }

    async fn change(&self, change: ChangeMembers<u64, BasicNode>) -> RpcResult<()> {
        self.commit_change(change, false).await
    }

    async fn commit_change(
        &self,
        change: ChangeMembers<u64, BasicNode>,
        keeps_former_voters: bool,
    ) -> RpcResult<()> {
        let raft = self.raft()?;
        match raft.change_membership(change, keeps_former_voters).await {
            Ok(response) => {
                // Wait until openraft's metrics show this change, because the next membership
                // change reads the members from them.
                let mut metrics = raft.metrics();
                let is_visible =
                    |current: &RaftMetrics| current.last_applied >= Some(response.log_id);
                let _ = metrics.wait_until(is_visible).await;
                Ok(())
            }
            // The caller repeats the change on the next leader.
            Err(RaftError::APIError(
                ClientWriteError::ForwardToLeader(_)
                | ClientWriteError::LogEntryDiscarded(_)
                | ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_)
                    | ChangeMembershipError::UncommittedLeaderLog(_),
                ),
            )) => Err(RpcRejection::NotLeader),
            Err(error) => refused(format!("the membership change was rejected: {error}")),
        }
    }
}

/// Returns how many Raft log entries `node` lags behind this broker, if known.
fn replication_lag(state: &RaftMetrics, node: u64) -> Option<u64> {
    let last = state.last_log_index.unwrap_or(0);
    if node == state.id {
        return Some(0);
    }
    let matched = state.replication.as_ref()?.get(&node)?.as_ref()?.index;
    Some(last.saturating_sub(matched))
}

fn find_member(members: &[RaftMember], node: u64) -> RpcResult<&RaftMember> {
    let unknown = || {
        RpcRejection::Fault(Fault::not_found(format!(
            "broker {node} does not belong to this cluster; `danube ctl cluster status` \
             lists the members"
        )))
    };
    members.iter().find(|member| member.node.0 == node).ok_or_else(unknown)
}

fn refused(why: String) -> RpcResult<()> {
    Err(RpcRejection::Fault(Fault::precondition(why)))
}
