//! Limits a restarted broker's part in elections until it has caught up with a leader.
//!
//! A starting broker cannot know whether its directory was put back to an older copy. If it was,
//! the broker has forgotten votes that it granted and entries that it helped to commit. Another
//! voter has each of those too, so the broker polls the other voters. It adopts their highest
//! vote, and supports only a candidate whose log is as up to date as all of theirs.
//!
//! A majority must be able to start without the other voters, so the broker waits for those only
//! for [`GRACE_PERIOD`]. It also follows an existing leader without waiting for them.

use crate::cluster::RaftCluster;
use crate::cluster::addresses::IDENTIFY_TIMEOUT;
use crate::peers::PeerRpc;
use crate::types::{LogId, Raft, Vote};
use openraft::raft::{VoteRequest, VoteResponse};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// How long a restarted broker waits for voters that may have entries that it has lost.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Which candidates this broker supports, in addition to Raft's own rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VotePolicy {
    /// None, because the first poll has not ended. Replication waits too, since the poll may show
    /// that its sender was deposed.
    Starting,
    /// None, because too few voters have responded.
    Abstain,
    /// Those whose last log id is at least this one.
    LogAtLeast(Option<LogId>),
}

impl VotePolicy {
    pub(crate) const UNRESTRICTED: VotePolicy = VotePolicy::LogAtLeast(None);

    pub(crate) fn supports(self, last_log_id: Option<LogId>) -> bool {
        matches!(self, VotePolicy::LogAtLeast(required) if last_log_id >= required)
    }
}

/// Returns a vote request that is too low to change anything. Brokers of every release respond
/// with their vote and their last log id.
pub(crate) fn status_request() -> VoteRequest<u64> {
    VoteRequest::new(Vote::default(), None)
}

/// Decides the policy of broker `me`. `configs` has one set of voters, or two during joint
/// consensus, and `logs` has the last log id of each voter that has responded.
fn decide(
    me: u64,
    configs: &[BTreeSet<u64>],
    logs: &BTreeMap<u64, Option<LogId>>,
    is_grace_over: bool,
) -> VotePolicy {
    // This broker counts as a voter in any case, because it may have forgotten its promotion.
    let may_hide_a_commit = |voters: &BTreeSet<u64>| {
        let others = || voters.iter().filter(|voter| **voter != me);
        let silent = others().filter(|voter| !logs.contains_key(voter)).count();
        silent > 0 && (silent + 1) * 2 > others().count() + 1
    };
    if !is_grace_over && configs.iter().any(may_hide_a_commit) {
        return VotePolicy::Abstain;
    }
    VotePolicy::LogAtLeast(logs.values().copied().max().flatten())
}

/// Keeps the vote policy and openraft's election timer in line with the other voters' responses.
/// Runs until it is cancelled or Raft stops.
pub(crate) async fn run(cluster: &Arc<RaftCluster>, raft: &Raft) {
    let grace_ends = Instant::now() + GRACE_PERIOD;
    let mut logs = BTreeMap::new();
    let mut has_warned = false;
    loop {
        let responses = poll_voters(cluster, raft).await;
        let Ok(own) = raft.vote(status_request()).await else { return };
        // Only a voter's first response can hold a vote that this broker has forgotten.
        let first_responses = responses.iter().filter(|(voter, _)| !logs.contains_key(*voter));
        let highest = first_responses.map(|(_, response)| response.vote.leader_id).max();
        if let Some(leader_id) = highest.filter(|highest| *highest > own.vote.leader_id) {
            let forgotten = Vote { leader_id, committed: false };
            let _ = raft.vote(VoteRequest::new(forgotten, own.last_log_id)).await;
        }
        let is_grace_over = Instant::now() >= grace_ends;
        if is_grace_over {
            logs.retain(|voter, _| responses.contains_key(voter));
        }
        logs.extend(responses.iter().map(|(voter, response)| (*voter, response.last_log_id)));
        let members = Arc::clone(&raft.metrics().borrow().membership_config);
        let configs = members.membership().get_joint_config();
        let policy = decide(cluster.node, configs, &logs, is_grace_over);
        if !has_warned && policy != decide(cluster.node, configs, &logs, false) {
            has_warned = true;
            tracing::warn!(
                responding = ?logs.keys(),
                "some voters have not responded since this broker started; it now takes part in \
                 elections without them. If its data directory is an older copy, catalog changes \
                 that only they have can be lost"
            );
        }
        let has_leader = responses.iter().any(|(voter, response)| {
            response.vote.committed && response.vote.leader_id.node_id == *voter
        });
        cluster.vote_policy.send_replace(policy);
        raft.runtime_config().elect(!has_leader && policy.supports(own.last_log_id));
        sleep(POLL_INTERVAL).await;
    }
}

/// Lets this broker vote and campaign by Raft's rules alone.
pub(crate) fn lift(cluster: &RaftCluster, raft: &Raft) {
    cluster.vote_policy.send_replace(VotePolicy::UNRESTRICTED);
    raft.runtime_config().elect(true);
}

/// Returns the vote and the last log id of each other voter that responds.
async fn poll_voters(cluster: &Arc<RaftCluster>, raft: &Raft) -> BTreeMap<u64, VoteResponse<u64>> {
    let members = Arc::clone(&raft.metrics().borrow().membership_config);
    let voters: BTreeSet<u64> = members.voter_ids().collect();
    let mut polls = JoinSet::new();
    for (&node, at) in members.nodes() {
        if node != cluster.node && voters.contains(&node) {
            let (cluster, address) = (Arc::clone(cluster), at.addr.clone());
            polls.spawn(async move {
                let poll =
                    cluster.call_peer((Some(node), &address), PeerRpc::Vote(status_request()));
                Some((node, timeout(IDENTIFY_TIMEOUT, poll).await.ok()?.ok()?.ok()?))
            });
        }
    }
    polls.join_all().await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(index: u64) -> Option<LogId> {
        Some(LogId { index, ..LogId::default() })
    }

    /// Decides for broker 1. Each responding voter's log is as long as its id.
    fn policy(configs: &[&[u64]], responding: &[u64], is_grace_over: bool) -> VotePolicy {
        let configs: Vec<_> = configs.iter().map(|set| set.iter().copied().collect()).collect();
        let logs = responding.iter().map(|voter| (*voter, log(*voter))).collect();
        decide(1, &configs, &logs, is_grace_over)
    }

    #[test]
    fn a_broker_abstains_while_it_could_have_formed_a_quorum_with_the_silent_voters() {
        use VotePolicy::{Abstain, LogAtLeast};
        assert_eq!(policy(&[&[1]], &[], false), VotePolicy::UNRESTRICTED);
        assert_eq!(policy(&[&[1, 2]], &[], false), Abstain);
        assert_eq!(policy(&[&[1, 2, 3]], &[2], false), Abstain);
        assert_eq!(policy(&[&[1, 2, 3]], &[2], true), LogAtLeast(log(2)));
        assert_eq!(policy(&[&[1, 2, 3]], &[2, 3], false), LogAtLeast(log(3)));
        assert_eq!(policy(&[&[1, 2, 3, 4, 5]], &[2, 3], false), Abstain);
        assert_eq!(policy(&[&[1, 2, 3, 4, 5]], &[2, 3, 4], false), LogAtLeast(log(4)));
        assert_eq!(policy(&[&[1, 2, 3], &[1, 2, 4]], &[2, 3], false), Abstain);
        assert_eq!(policy(&[&[2, 3]], &[2], false), Abstain);
    }

    #[test]
    fn only_a_candidate_with_the_required_log_is_supported() {
        let policy = VotePolicy::LogAtLeast(log(5));
        assert_eq!([None, log(4), log(5)].map(|at| policy.supports(at)), [false, false, true]);
        assert!(!VotePolicy::Starting.supports(log(9)) && !VotePolicy::Abstain.supports(log(9)));
    }
}
