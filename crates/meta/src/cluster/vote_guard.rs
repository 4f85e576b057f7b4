//! Limits a restarted broker's part in elections until it has caught up with a leader.
//!
//! A starting broker cannot know whether its directory was put back to an older copy. If it was,
//! the broker has forgotten votes that it granted and entries that it helped to commit. Another
//! voter has each of those too, so the broker polls the other voters. It adopts their highest
//! vote, and supports only a candidate whose log is as up to date as all of theirs.
//!
//! A majority must be able to start without the other voters, so a restarted broker waits for
//! absent voters only for [`GRACE_PERIOD`]. It also follows an existing leader without waiting for
//! them. If it goes on without them, it skips Raft terms, so that a returning voter's conflicting
//! entries are the ones that are overwritten.

use crate::cluster::RaftCluster;
use crate::cluster::voter_poll::{Poll, is_only_voter, poll, status_request};
use crate::startup_wait::WaitReporter;
use crate::state_machine::Raft;
use crate::types::{LogId, Vote};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::VoteRequest;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a restarted broker waits for voters that may have entries that it has lost.
const GRACE_PERIOD: Duration = Duration::from_secs(10);
/// How many Raft terms a restarted majority skips when it goes on without the other voters. It may
/// have been restored from older copies, and so have forgotten terms.
const FORGOTTEN_TERMS: u64 = 1 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Which candidates this broker supports, in addition to Raft's own rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VotePolicy {
    /// None, because the first poll has not ended. Replication waits too, since the poll may show
    /// that its sender was deposed.
    Starting,
    /// None, because too few voters have responded.
    Abstain,
    /// Those in the cluster's first election, because this broker does not know the voters yet.
    FirstElection,
    /// Those whose last log id is at least this one.
    LogAtLeast(Option<LogId>),
}

impl VotePolicy {
    pub(crate) const UNRESTRICTED: VotePolicy = VotePolicy::LogAtLeast(None);

    pub(crate) fn supports(self, last_log_id: Option<LogId>) -> bool {
        match self {
            VotePolicy::Starting | VotePolicy::Abstain => false,
            VotePolicy::FirstElection => last_log_id.is_some_and(|last| last.index == 0),
            VotePolicy::LogAtLeast(required) => last_log_id >= required,
        }
    }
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
    if !is_grace_over && configs.is_empty() {
        return VotePolicy::FirstElection;
    }
    if !is_grace_over && configs.iter().any(may_hide_a_commit) {
        return VotePolicy::Abstain;
    }
    VotePolicy::LogAtLeast(logs.values().copied().max().flatten())
}

/// Returns whether a polled broker claims to be the leader.
fn has_leader(polled: &Poll) -> bool {
    polled.iter().any(|(node, broker)| {
        let vote = broker.status.as_ref().map(|status| status.vote);
        vote.is_ok_and(|vote| vote.committed && vote.leader_id.node_id == *node)
    })
}

/// Returns whether broker `me` and those that respond are a majority of the voters.
fn has_quorum(me: u64, configs: &[BTreeSet<u64>], polled: &Poll) -> bool {
    let responds =
        |voter: &&u64| **voter == me || polled.get(voter).is_some_and(|at| at.status.is_ok());
    configs.iter().all(|voters| voters.iter().filter(responds).count() * 2 > voters.len())
}

/// Tells the operator why broker `me`, whose log ends at `own_log`, cannot get a leader, if the
/// poll shows a reason.
fn find_obstacle(
    me: u64,
    configs: &[BTreeSet<u64>],
    polled: &Poll,
    policy: VotePolicy,
    own_log: Option<LogId>,
) -> Option<String> {
    let missing = polled.iter().filter_map(|(node, broker)| {
        let cause = broker.status.as_ref().err()?.as_ref().map(|why| format!(" ({why})"));
        Some(format!("broker {node} at {}{}", broker.address, cause.unwrap_or_default()))
    });
    let missing = missing.collect::<Vec<_>>().join(", ");
    if !has_quorum(me, configs, polled) {
        return Some(format!(
            "no quorum: more than half of the voters must be reachable, and these are missing: \
             {missing}. Start them, or list their new addresses in --seed-nodes if they have \
             moved. If they are lost for good, restart each survivor with --recovery-config"
        ));
    }
    if has_leader(polled) {
        return None;
    }
    if policy == VotePolicy::Abstain {
        return Some(format!(
            "waiting up to {} s for {missing}, which may have catalog changes that the other \
             voters lack",
            GRACE_PERIOD.as_secs()
        ));
    }
    let (node, newer) = polled.iter().find(|(_, broker)| {
        broker.status.as_ref().is_ok_and(|status| status.last_log_id > own_log)
    })?;
    // Only this broker can have written the entries that it lacks, or promoted their author.
    is_only_voter(me, configs).then(|| {
        format!(
            "this data directory is an older copy: broker {node} at {} has a newer catalog. Start \
             the cluster's other voters. If there are none, stop this broker, restart that one \
             with --recovery-config, and start this one with an empty data directory",
            newer.address
        )
    })
}

/// Keeps the vote policy, openraft's election timer and the reported obstacle in line with the
/// other voters' responses. Runs until it is cancelled or Raft stops.
pub(crate) async fn run(cluster: &Arc<RaftCluster>, raft: &Raft, reporter: &WaitReporter) {
    let grace_ends = Instant::now() + GRACE_PERIOD;
    let mut logs = BTreeMap::new();
    let mut has_warned = false;
    let mut has_skipped_terms = false;
    loop {
        let members = Arc::clone(&raft.metrics().borrow_watched().membership_config);
        let configs = members.membership().get_joint_config();
        let polled = poll(cluster, members.membership()).await;
        let responses: BTreeMap<_, _> = polled
            .iter()
            .filter_map(|(node, broker)| Some((*node, broker.status.as_ref().ok()?)))
            .collect();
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
        let policy = decide(cluster.node, configs, &logs, is_grace_over);
        let unhurried = decide(cluster.node, configs, &logs, false);
        let may_have_forgotten = is_grace_over && unhurried == VotePolicy::Abstain;
        if may_have_forgotten
            && !has_skipped_terms
            && has_quorum(cluster.node, configs, &polled)
            && !has_leader(&polled)
        {
            let terms = responses.values().map(|response| response.vote.leader_id.term);
            let term = terms.fold(own.vote.leader_id.term, u64::max) + FORGOTTEN_TERMS;
            let skipped = raft.vote(VoteRequest::new(Vote::new(term, 0), own.last_log_id)).await;
            has_skipped_terms = skipped.is_ok_and(|response| response.vote_granted);
        }
        if !has_warned && may_have_forgotten {
            has_warned = true;
            tracing::warn!(
                responding = ?logs.keys(),
                "some voters have not responded since this broker started; it now takes part in \
                 elections without them. If its data directory is an older copy, catalog changes \
                 that only they have can be lost"
            );
        }
        reporter.set_obstacle(find_obstacle(
            cluster.node,
            configs,
            &polled,
            policy,
            own.last_log_id,
        ));
        let may_campaign = !has_leader(&polled) && policy.supports(own.last_log_id);
        let is_first_poll = cluster.vote_policy.send_replace(policy) == VotePolicy::Starting;
        if is_first_poll && may_campaign && is_only_voter(cluster.node, configs) {
            // There is no other candidate, so the election timer need not expire first.
            let _ = raft.trigger().elect(false).await;
        }
        raft.runtime_config().elect(may_campaign);
        sleep(POLL_INTERVAL).await;
    }
}

/// Lets this broker vote and campaign by Raft's rules alone.
pub(crate) fn lift(cluster: &RaftCluster, raft: &Raft) {
    cluster.vote_policy.send_replace(VotePolicy::UNRESTRICTED);
    raft.runtime_config().elect(true);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::voter_poll::PolledBroker;
    use openraft::raft::VoteResponse;

    fn log(index: u64) -> Option<LogId> {
        Some(crate::raft_proto::log_id(0, 0, index))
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
        assert_eq!(policy(&[], &[], false), VotePolicy::FirstElection);
        assert_eq!(policy(&[], &[], true), VotePolicy::UNRESTRICTED);
        assert_eq!(policy(&[&[1]], &[], false), VotePolicy::UNRESTRICTED);
        assert_eq!(policy(&[&[1]], &[2], false), LogAtLeast(log(2)));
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
        assert_eq!(
            [log(0), log(1)].map(|at| VotePolicy::FirstElection.supports(at)),
            [true, false]
        );
    }

    /// Returns the obstacle of broker 1, whose log is as long as its id, like each responding one.
    fn obstacle(configs: &[&[u64]], responding: &[u64], silent: &[u64]) -> String {
        let status = |node| VoteResponse::new(Vote::new(0, 0), log(node), false);
        let responses = responding.iter().map(|node| (*node, Ok(status(*node))));
        let failures = silent.iter().map(|node| (*node, Err((*node == 5).then(|| "why".into()))));
        let broker = |(node, status)| (node, PolledBroker { address: format!("a{node}"), status });
        let polled = responses.chain(failures).map(broker).collect();
        let policy = policy(configs, responding, false);
        let configs: Vec<_> = configs.iter().map(|set| set.iter().copied().collect()).collect();
        find_obstacle(1, &configs, &polled, policy, log(1)).unwrap_or_default()
    }

    #[test]
    fn the_obstacle_names_the_brokers_that_the_start_depends_on() {
        let lost = obstacle(&[&[1, 2, 3, 4, 5]], &[2], &[3, 4, 5]);
        let missing = "broker 3 at a3, broker 4 at a4, broker 5 at a5 (why).";
        assert!(lost.starts_with("no quorum") && lost.contains(missing), "{lost}");
        assert!(obstacle(&[&[1, 2, 3], &[1, 4, 5]], &[2, 3], &[4, 5]).starts_with("no quorum"));
        assert!(obstacle(&[&[2, 3]], &[2], &[3]).starts_with("no quorum"), "a learner has no vote");
        assert!(obstacle(&[&[1, 2, 3]], &[2], &[3]).contains("up to 10 s for broker 3 at a3"));
        assert!(obstacle(&[&[1]], &[2], &[3]).contains("older copy: broker 2 at a2"));
        assert_eq!(obstacle(&[&[1, 2, 3]], &[2, 3], &[]), "");
        assert_eq!(obstacle(&[&[1]], &[], &[2]), "");
        assert_eq!(obstacle(&[], &[], &[]), "");
    }
}
