//! The steps by which a leader moves its group to the brokers that should hold the log.
//!
//! A broker is listed in the catalog, becomes a learner, copies the log and becomes a voter. Only
//! then is the one that it replaces removed, first from Raft and then from the catalog.

use super::{Action, Poll, Report, is_majority, members_with_copies};
use danube_catalog::ReplicaSet;
use danube_core::NodeId;
use std::collections::{BTreeMap, BTreeSet};

impl Poll<'_> {
    pub(super) fn change_membership(&self) -> Option<Action> {
        let own = &self.own;
        if self.committed().is_none() || own.applied < own.membership_at || !self.reaches_majority()
        {
            return None;
        }
        let recorded = self.set_to_record();
        if recorded != *self.set {
            return Some(Action::Record(self.change_to(recorded)));
        }
        let wanted = self.reports().filter(|(broker, _)| self.wanted.contains(broker));
        let new = wanted.filter(|(_, report)| !own.nodes.contains_key(&report.replica));
        let new: BTreeMap<_, _> = new.map(|(broker, report)| (report.replica, broker)).collect();
        if !new.is_empty() {
            return Some(Action::AddLearners(new));
        }
        if let Some(voters) = self.next_voters().filter(|voters| own.voters != [voters.clone()]) {
            return Some(Action::SetVoters(voters));
        }
        let is_obsolete = |replica: u64, broker: NodeId| {
            !self.wanted.contains(&broker)
                || self.report(broker).is_some_and(|report| report.replica != replica)
        };
        let obsolete = own.nodes.iter().filter(|(replica, broker)| {
            !own.has_voter(**replica) && is_obsolete(**replica, **broker)
        });
        let obsolete: BTreeSet<_> = obsolete.map(|(replica, _)| *replica).collect();
        (!obsolete.is_empty()).then_some(Action::RemoveLearners(obsolete))
    }

    fn set_to_record(&self) -> ReplicaSet {
        let in_raft = self.own.nodes.values().filter(|broker| self.set.members.contains(broker));
        // The group of a dead owner is only fenced and read, which needs no further copy. If the
        // owner returns, its own log is the second one, unless this replica is on the same disk.
        let is_formed = (self.view.is_declared_dead(self.owner) && self.node != self.owner)
            || is_majority(&self.wanted, |broker| self.voter_on(*broker).is_some());
        let mut members: BTreeSet<_> = in_raft.chain(&self.wanted).copied().collect();
        if self.own.missing_bytes > 0 {
            members.extend(members_with_copies(self.view, self.owner, self.set));
        }
        ReplicaSet { members, founder: self.set.founder.filter(|_| !is_formed), ..*self.set }
    }

    fn voter_on(&self, broker: NodeId) -> Option<u64> {
        self.own
            .voters
            .last()?
            .iter()
            .copied()
            .find(|voter| self.own.nodes.get(voter) == Some(&broker))
    }

    /// Returns whether a replica has the log up to the last membership change, and the leader's
    /// blobs.
    fn has_copied(&self, report: &Report) -> bool {
        // Check `has_all_content` too: until a restarted learner has applied its log, its
        // `missing_bytes` omits some missing blobs.
        let is_learner = !self.own.has_voter(report.replica);
        let lacks_content = is_learner && self.own.has_complete_copy() && !report.has_all_content;
        report.applied >= self.own.membership_at
            && report.missing_bytes <= self.own.missing_bytes
            && !lacks_content
    }

    fn next_voters(&self) -> Option<BTreeSet<u64>> {
        let current = self.own.voters.last()?;
        let choose = |broker: &NodeId| {
            let ready = self.report(*broker).filter(|report| self.has_copied(report));
            ready.map(|report| report.replica).or_else(|| self.voter_on(*broker))
        };
        let mut voters: BTreeSet<_> = self.wanted.iter().filter_map(choose).collect();
        // A voter that is leaving stays until another one replaces it.
        let is_leaving = |voter: &u64| {
            self.own.nodes.get(voter).is_some_and(|broker| !self.wanted.contains(broker))
        };
        let mut leaving: Vec<_> = current.iter().copied().filter(is_leaving).collect();
        leaving.sort_by_key(|voter| !self.responds(*voter));
        leaving.truncate(self.wanted.len() - voters.len());
        voters.extend(leaving);
        // The leader keeps itself as a voter. If it restarted while removing itself, it could
        // neither campaign nor grant its vote. The log's owner removes it later.
        voters.insert(self.own.replica);
        let has_copied = |voter: &u64| {
            self.reports().any(|(_, report)| report.replica == *voter && self.has_copied(report))
        };
        is_majority(&voters, has_copied).then_some(voters)
    }
}
