//! Raft membership: listing members with their liveness, and adding, promoting and removing them.
//!
//! Invariant: changes run one at a time, and none may leave the cluster without a live quorum. A
//! leader never removes itself; it steps down first.

use crate::cluster::{Cluster, Heard};
use crate::peers::{Answer, Ask, Enrol, Refusal, Who};
use crate::types::EngineMetrics;
use danube_core::liveness::SILENT_MS;
use danube_core::{Fault, NodeId};
use openraft::error::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A broker that responded within this period counts as alive. Also the timeout of membership
/// queries.
const ALIVE: Duration = Duration::from_secs(2);
/// Maximum replication lag, in Raft log entries, at which a learner may be promoted to voter.
const BEHIND_MAX: u64 = 100;
/// Timeout for pinging a broker directly when the leader is unavailable.
const ANSWER: Duration = Duration::from_millis(500);
/// How long a leader that steps down waits for another broker to be elected.
const HAND_OVER: Duration = Duration::from_secs(8);

/// A broker's Raft role, liveness and replication lag, normally as seen by the leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub node: NodeId,
    /// The broker's advertised Raft address.
    pub address: String,
    /// Whether the broker is a Raft voter rather than a learner.
    #[serde(rename = "votes")]
    pub votes: bool,
    #[serde(rename = "leads")]
    pub leads: bool,
    /// Milliseconds since the broker last responded to a peer RPC.
    pub silent_ms: u64,
    /// Number of consecutive connection attempts that the broker's address refused.
    #[serde(rename = "refused")]
    pub refused: u32,
    /// Number of Raft log entries that the broker lags behind the leader, if known.
    #[serde(rename = "behind")]
    pub behind: Option<u64>,
}

impl Member {
    /// Returns whether the broker responded within the last two seconds.
    pub fn is_alive(&self) -> bool {
        self.silent_ms < ALIVE.as_millis() as u64
    }
}

impl Cluster {
    /// Lists the members by node id from local state. Liveness is meaningful only on the leader.
    pub(crate) fn members(&self) -> Vec<Member> {
        let Ok(metrics) = self.metrics() else { return Vec::new() };
        let now = Instant::now();
        let known = metrics.borrow().clone();
        let voters: BTreeSet<u64> = known.membership_config.voter_ids().collect();
        let mut heard = self.heard();
        let member = |(node, at): (&u64, &BasicNode)| {
            let is_here = *node == self.node;
            // A new leader starts each peer's silence timer now, so that peers have time to
            // respond.
            let of = heard.entry(*node).or_insert(Heard { at: now, refused: 0 });
            let silent =
                if is_here { Duration::ZERO } else { now.saturating_duration_since(of.at) };
            Member {
                node: NodeId(*node),
                address: at.addr.clone(),
                votes: voters.contains(node),
                leads: known.current_leader == Some(*node),
                silent_ms: silent.as_millis().try_into().unwrap_or(u64::MAX),
                refused: if is_here { 0 } else { of.refused },
                behind: behind(&known, *node),
            }
        };
        known.membership_config.nodes().map(member).collect()
    }

    /// Returns the node id of the broker at `address`.
    ///
    /// # Errors
    /// `Precondition` if no broker responds there.
    pub(crate) async fn who_is(&self, address: &str) -> Result<NodeId, Fault> {
        let answer = timeout(ALIVE, self.ask::<Who>((None, address), Ask::Who, &[])).await;
        let why = match answer {
            Ok(Ok(Ok(who))) => return Ok(NodeId(who.node)),
            Ok(Ok(Err(refusal))) => crate::cluster::fault(refusal).message,
            Ok(Err(unsent)) => unsent.why,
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
    pub(crate) async fn led_members(&self) -> Option<Vec<Member>> {
        if !self.leads() {
            self.heard().clear();
            return None;
        }
        self.finish_change().await;
        let members = self.members();
        *self.doubted() =
            members.iter().filter(|it| it.silent_ms >= SILENT_MS).map(|it| it.node.0).collect();
        Some(members)
    }

    /// Returns the members as the leader sees them. If the leader is unavailable, pings each member
    /// directly.
    pub(crate) async fn survey(&self) -> Vec<Member> {
        let known = timeout(ALIVE, self.ask_members()).await;
        if let Ok(Ok(members)) = known {
            return members;
        }
        let mut members = self.members();
        for member in members.iter_mut().filter(|member| member.node.0 != self.node) {
            let at = (Some(member.node.0), &*member.address);
            let answer = timeout(ANSWER, self.ask::<Who>(at, Ask::Who, &[])).await;
            let is_there = matches!(answer, Ok(Ok(Ok(_))));
            member.silent_ms = if is_there { 0 } else { u64::MAX };
        }
        members
    }

    /// Applies a membership change through the Raft leader.
    ///
    /// # Errors
    /// `Precondition` if the change is not allowed; `Retry` if there is no leader or another change
    /// is in progress.
    pub(crate) async fn enrol(&self, change: &Enrol) -> Result<(), Fault> {
        self.at_leader(|| Ask::Enrol(change.clone()), || self.enrol_here(change)).await
    }

    pub(crate) async fn enrol_here(&self, change: &Enrol) -> Answer<()> {
        if !self.leads() {
            return Err(Refusal::NotLeader);
        }
        let members = self.members();
        match change {
            Enrol::Add { node, address } => self.add(&members, *node, address).await,
            Enrol::Promote { node, voters_max } => self.promote(&members, *node, *voters_max).await,
            Enrol::Remove { node } => self.remove(&members, *node).await,
        }
    }

    async fn add(&self, members: &[Member], node: u64, address: &str) -> Answer<()> {
        let known = members.iter().find(|member| member.node.0 == node);
        if known.is_some_and(|known| known.address == address) {
            return Ok(());
        }
        let at = BTreeMap::from([(node, BasicNode::new(address))]);
        self.change(match known {
            Some(_) => ChangeMembers::SetNodes(at),
            None => ChangeMembers::AddNodes(at),
        })
        .await
    }

    async fn promote(&self, members: &[Member], node: u64, voters_max: usize) -> Answer<()> {
        let member = found(members, node)?;
        if member.votes {
            return Ok(());
        }
        let voters = members.iter().filter(|member| member.votes).count();
        if voters >= voters_max {
            return refused(format!(
                "broker {node} cannot become a voter: the cluster has {voters} voters and \
                 the limit is {voters_max}; it still serves topics as a non-voter"
            ));
        }
        if !member.is_alive() || member.behind.is_none_or(|behind| behind > BEHIND_MAX) {
            let why = format!("broker {node} has not caught up with the catalog yet; try again");
            return Err(Refusal::Fault(Fault::retry(why)));
        }
        self.change(ChangeMembers::AddVoterIds([node].into())).await
    }

    async fn remove(&self, members: &[Member], node: u64) -> Answer<()> {
        let member = found(members, node)?;
        if !member.votes {
            return self.change(ChangeMembers::RemoveNodes([node].into())).await;
        }
        let left = || members.iter().filter(|other| other.votes && other.node.0 != node);
        let (voters, alive) = (left().count(), left().filter(|other| other.is_alive()).count());
        if alive * 2 <= voters {
            return refused(format!(
                "broker {node} cannot be removed: only {alive} of the {voters} remaining \
                 voters are alive, which is not a majority; restart the others or add brokers \
                 first"
            ));
        }
        if node == self.node {
            self.hand_over().await?;
            return Err(Refusal::NotLeader);
        }
        self.change(ChangeMembers::RemoveVoters([node].into())).await
    }

    /// Steps down by pausing heartbeats and elections until another broker becomes leader.
    async fn hand_over(&self) -> Answer<()> {
        let raft = self.raft()?;
        raft.runtime_config().heartbeat(false);
        raft.runtime_config().elect(false);
        let mut metrics = raft.metrics();
        let other = metrics.wait_for(|now| now.current_leader.is_some_and(|at| at != self.node));
        let led = timeout(HAND_OVER, other).await.is_ok();
        raft.runtime_config().heartbeat(true);
        raft.runtime_config().elect(true);
        let stays = "this broker is the leader and no other broker took over; nothing was changed, try \
             again";
        if led { Ok(()) } else { Err(Refusal::Fault(Fault::retry(stays))) }
    }

    /// Completes a joint-consensus membership change that a previous leader left unfinished.
    pub(crate) async fn finish_change(&self) {
        let Ok(metrics) = self.metrics() else { return };
        let open = {
            let known = metrics.borrow();
            let votes = known.membership_config.membership().get_joint_config();
            (votes.len() > 1).then(|| votes.last().cloned()).flatten()
        };
        if let Some(votes) = open
            && let Err(refusal) = self.change(ChangeMembers::ReplaceAllVoters(votes)).await
        {
            let why = crate::cluster::fault(refusal);
            tracing::warn!(%why, "failed to complete a pending change of Raft voters");
        }
    }

    async fn change(&self, change: ChangeMembers<u64, BasicNode>) -> Answer<()> {
        let retry = |why: String| Err(Refusal::Fault(Fault::retry(why)));
        match self.raft()?.change_membership(change, false).await {
            Ok(_) => Ok(()),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => retry(
                "the cluster's leader changed during the membership change; check `danube \
                 ctl cluster status` and try again"
                    .into(),
            ),
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                ChangeMembershipError::InProgress(_),
            ))) => retry("another membership change is in progress; try again".into()),
            Err(error) => refused(format!("the membership change was rejected: {error}")),
        }
    }
}

/// Returns how many Raft log entries `node` lags behind this broker, if known.
fn behind(known: &EngineMetrics, node: u64) -> Option<u64> {
    let last = known.last_log_index.unwrap_or(0);
    if node == known.id {
        return Some(0);
    }
    let has = known.replication.as_ref()?.get(&node)?.as_ref()?.index;
    Some(last.saturating_sub(has))
}

fn found(members: &[Member], node: u64) -> Answer<&Member> {
    let unknown = || {
        Refusal::Fault(Fault::not_found(format!(
            "broker {node} does not belong to this cluster; `danube ctl cluster status` \
             lists the members"
        )))
    };
    members.iter().find(|member| member.node.0 == node).ok_or_else(unknown)
}

fn refused(why: String) -> Answer<()> {
    Err(Refusal::Fault(Fault::precondition(why)))
}
