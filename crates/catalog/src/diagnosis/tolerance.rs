//! Counts the brokers that a cluster can lose at once: the minimum over its catalog and all logs.

use super::{Finding, RaftMemberStatus, finding};
use crate::{COPIES, Catalog};
use danube_core::ids::NodeId;

/// How many more brokers each part of a cluster can lose.
pub(super) struct FaultTolerance {
    /// How many more voters the catalog can lose, or `None` if it has no quorum.
    catalog: Option<usize>,
    /// How many more replicas the least replicated log can lose. `None` if shared storage has all
    /// logs.
    logs: Option<usize>,
    /// Whether any topic is stored only on its owner's disk, or new topics are by default.
    has_local_topics: bool,
}

/// Returns how many more voters the catalog can lose, or `None` if it has no quorum.
pub(crate) fn spare_voters(members: &[RaftMemberStatus]) -> Option<usize> {
    let voters = || members.iter().filter(|member| member.is_voter);
    voters().filter(|voter| voter.is_alive).count().checked_sub(voters().count() / 2 + 1)
}

impl Catalog {
    pub(super) fn fault_tolerance(
        &self,
        members: &[RaftMemberStatus],
        is_log_exposed: bool,
        pinned_topics: usize,
    ) -> FaultTolerance {
        let logs = if is_log_exposed {
            Some(0)
        } else {
            self.replicates().then(|| self.spare_copies(members))
        };
        FaultTolerance {
            catalog: spare_voters(members),
            logs,
            has_local_topics: pinned_topics > 0 || !self.has_remote_logs(),
        }
    }

    /// Returns how many more copies the weakest log can lose and keep its majority. The log of a
    /// dead broker counts until its topics have failed over.
    fn spare_copies(&self, members: &[RaftMemberStatus]) -> usize {
        let is_alive = |node: &NodeId| {
            !self.is_declared_dead(*node)
                && members.iter().any(|member| member.node == *node && member.is_alive)
        };
        let is_in_use = |owner: &NodeId| {
            !self.is_declared_dead(*owner) || self.failovers_from(*owner).next().is_some()
        };
        let live_copies =
            |owner| self.recorded_replica_set(owner).members.into_iter().filter(is_alive).count();
        let owners = self.brokers().map(|(owner, _)| owner).filter(is_in_use);
        // Replicas beyond `COPIES` are joining or leaving, so they do not count.
        let fewest = owners.map(live_copies).min().unwrap_or(0).min(COPIES);
        fewest.saturating_sub(COPIES / 2 + 1)
    }
}

impl FaultTolerance {
    /// Returns how many brokers may fail at once without stopping a topic that has other copies.
    pub(super) fn brokers(&self) -> usize {
        self.catalog.unwrap_or(0).min(self.logs.unwrap_or(usize::MAX))
    }

    pub(super) fn finding(&self, members: &[RaftMemberStatus]) -> Finding {
        let voters = members.iter().filter(|member| member.is_voter).count();
        let alive = members.iter().filter(|member| member.is_voter && member.is_alive).count();
        let remedy = match members.iter().find(|member| !member.is_voter && member.is_alive) {
            _ if self.catalog != Some(0) || alive < voters => String::new(),
            Some(learner) => format!("danube ctl cluster promote-node --node-id {}", learner.node),
            None => "start another broker with --join; three survive the loss of one".to_owned(),
        };
        let consequence = self.describe();
        if members.iter().any(|member| member.is_voter && member.cannot_serve) {
            let can_serve = |member: &&RaftMemberStatus| {
                member.is_voter && member.is_alive && !member.cannot_serve
            };
            let serving = members.iter().filter(can_serve).count();
            let what = format!("{serving} of {voters} voting brokers can serve: {consequence}.");
            return finding(what, remedy);
        }
        finding(format!("{alive} of {voters} voting brokers are reachable: {consequence}."), remedy)
    }

    fn describe(&self) -> String {
        let spare = self.brokers();
        let mut text = match self.catalog {
            None => "nothing fails over, and no topic or setting can change".to_owned(),
            Some(0) => "the cluster cannot lose another one".to_owned(),
            Some(_) if spare == 0 => {
                "the cluster cannot lose another one until every log has all its copies".to_owned()
            }
            Some(voters) if spare < voters => format!(
                "the cluster survives the loss of {spare} of them at a time, since a log has \
                 {COPIES} copies"
            ),
            Some(_) => format!("the cluster survives the loss of {spare} of them"),
        };
        if spare > 0 && self.has_local_topics {
            text += ", but a topic that is only on its broker's disk does not";
        }
        text
    }
}
