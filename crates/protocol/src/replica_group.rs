//! Decides who leads and who belongs to the Raft group that replicates one broker's log.
//!
//! Each member polls the others and takes at most one action per poll. Elections and membership
//! changes are Raft's own, so an action that rests on an outdated poll cannot lose a write. The one
//! exception is forming a group again after it has lost its majority.
//!
//! Invariant: a group that was formed again is marked incomplete in the catalog. A failover uses it
//! only after the owner has uploaded its log again, or an operator has accepted the loss.

mod health;
mod membership;
#[cfg(test)]
mod tests;

pub use health::{CopyHealth, CopyState, GroupHealth, HealthTracker};

use crate::startup::holds_messages;
use danube_catalog::change::UpdateReplication;
use danube_catalog::{Catalog, ReplicaSet};
use danube_core::{NodeId, WallMs};
use std::collections::{BTreeMap, BTreeSet};

/// How many Raft terms to skip before an election if the voters may have been restored from older
/// copies of their files, and so have forgotten later terms.
const FORGOTTEN_TERMS: u64 = 1 << 10;

/// A Raft term and its candidate, in openraft's order.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ballot {
    pub term: u64,
    pub replica: u64,
}

/// The id of a Raft log entry. A log with a higher last position is more up to date.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub ballot: Ballot,
    pub index: u64,
}

/// A replica's response to a poll.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// Its Raft node id, which changes when it loses its files.
    pub replica: u64,
    pub ballot: Ballot,
    pub is_leader: bool,
    pub last: Option<Position>,
    pub applied: Option<Position>,
    /// One set of voters, two during joint consensus, or none if its log is empty.
    pub voters: Vec<BTreeSet<u64>>,
    /// The broker of each voter and learner.
    pub nodes: BTreeMap<u64, NodeId>,
    /// The entry that holds this membership.
    pub membership_at: Option<Position>,
    /// Whether it has just started, so that its files may be an older copy.
    pub may_be_outdated: bool,
    /// Size of the blobs (parts of large objects) that the replica still has to fetch for the Raft
    /// entries that it has applied.
    pub missing_bytes: u64,
    /// Whether the replica has the content of every object that exists after its last Raft entry,
    /// applied or not.
    pub has_all_content: bool,
    pub disk_bytes: u64,
    /// Whether the replica gets responses from a majority of the voters.
    pub reaches_majority: bool,
}

impl Report {
    fn has_voter(&self, replica: u64) -> bool {
        self.voters.iter().any(|voters| voters.contains(&replica))
    }

    /// Returns whether the replica has the Raft log up to the entry that added it to the group, and
    /// all content that this log refers to. The entries need not be applied, which after a restart
    /// takes a leader.
    fn has_complete_copy(&self) -> bool {
        self.nodes.contains_key(&self.replica) && self.has_all_content
    }

    fn has_quorum(&self, counts: impl Fn(u64) -> bool) -> bool {
        !self.voters.is_empty()
            && self.voters.iter().all(|voters| is_majority(voters, |voter| counts(*voter)))
    }
}

/// Returns whether more than half of `all` meet the condition.
pub fn is_majority<T>(all: impl IntoIterator<Item = T>, condition: impl Fn(T) -> bool) -> bool {
    all.into_iter().map(|item| if condition(item) { 1 } else { -1 }).sum::<i64>() > 0
}

/// What a replica has on its disk when it is opened.
#[derive(Debug, Clone, Copy, Default)]
pub struct StoredState {
    /// The incarnation of the replica's Raft group. Zero if the replica is new or was reset, until
    /// it has joined or founded (bootstrapped) a group.
    pub epoch: u64,
    /// Whether the replica has stored a Raft vote. In epoch zero, that means that it was
    /// interrupted while bootstrapping a group.
    pub has_voted: bool,
}

/// What a member does with its stored replica when it opens it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    Resume,
    /// Discard it, and wait to be added to the group as a new replica.
    Join {
        epoch: u64,
    },
    /// Bootstrap the Raft group: commit the catalog change and, only if that call succeeds, become
    /// the sole voter. This keeps a group's epoch from being bootstrapped twice, even from an older
    /// copy of the disk. A new replica (epoch zero) must store a Raft vote before the commit.
    Found {
        epoch: u64,
        change: UpdateReplication,
    },
    /// Commit the catalog change, which clears the group's founder (the member that bootstraps it),
    /// and then join as a new replica. This member was the founder but has lost its Raft log, and a
    /// learner may have a copy.
    Resign {
        epoch: u64,
        change: UpdateReplication,
    },
}

/// Decides what `node` does with its replica of the log of `owner`.
pub fn start(
    view: &Catalog,
    node: NodeId,
    owner: NodeId,
    stored: StoredState,
    now: WallMs,
) -> Start {
    let before = view.recorded_replica_set(owner);
    let is_new = before.members.is_empty() && node == owner;
    if !is_new && stored.epoch == before.epoch {
        return Start::Resume;
    }
    if !is_new && before.founder != Some(node) {
        return Start::Join { epoch: before.epoch };
    }
    // A replica that has voted but never joined a group (epoch zero) was interrupted while
    // bootstrapping, and has lost no log. It can bootstrap again, because no learner has copied
    // anything yet.
    let has_lost_log = stored.epoch == 0 && !stored.has_voted;
    if !is_new && before.is_incomplete && has_lost_log {
        let epoch = before.epoch;
        let after = ReplicaSet { founder: None, ..before.clone() };
        let change = UpdateReplication::Replicas { owner, before, after };
        return Start::Resign { epoch, change };
    }
    let epoch = before.epoch.max(stored.epoch) + 1;
    let mut members = view.wanted_replicas(owner, now);
    members.insert(node);
    members.extend(members_with_copies(view, owner, &before));
    let after = ReplicaSet { epoch, members, founder: Some(node), is_incomplete: epoch > 1 };
    Start::Found { epoch, change: UpdateReplication::Replicas { owner, before, after } }
}

/// Returns the members whose replica no operator has accepted as lost. These must stay in the Raft
/// group while its leader may lack data, because a broker that leaves deletes its replica.
fn members_with_copies(
    view: &Catalog,
    owner: NodeId,
    set: &ReplicaSet,
) -> impl Iterator<Item = NodeId> {
    set.members.iter().copied().filter(move |member| !is_copy_abandoned(view, owner, *member))
}

/// What a member must do after a poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Campaign,
    /// Transfer the Raft leadership to the replica with this id.
    TransferLeadership(u64),
    AddLearners(BTreeMap<u64, NodeId>),
    RemoveLearners(BTreeSet<u64>),
    SetVoters(BTreeSet<u64>),
    /// Commit this change to the catalog.
    Record(UpdateReplication),
    /// Commit this change, which makes one replica found the group again.
    Restart(UpdateReplication),
}

/// One member's view of its group.
#[derive(Debug)]
pub struct Poll<'a> {
    view: &'a Catalog,
    node: NodeId,
    owner: NodeId,
    set: &'a ReplicaSet,
    /// The brokers that should hold the log.
    wanted: BTreeSet<NodeId>,
    own: Report,
    /// Each member's report, or why there is none.
    responses: BTreeMap<NodeId, Result<Report, String>>,
}

impl<'a> Poll<'a> {
    /// Returns `None` if the group has left `epoch` or the replica on `node` has no report.
    pub fn new(
        view: &'a Catalog,
        node: NodeId,
        owner: NodeId,
        epoch: u64,
        responses: BTreeMap<NodeId, Result<Report, String>>,
        now: WallMs,
    ) -> Option<Poll<'a>> {
        let set = view.replica_set(owner).filter(|set| set.epoch == epoch)?;
        let own = responses.get(&node)?.clone().ok()?;
        Some(Poll {
            view,
            node,
            owner,
            set,
            wanted: view.wanted_replicas(owner, now),
            own,
            responses,
        })
    }

    fn report(&self, broker: NodeId) -> Option<&Report> {
        self.responses.get(&broker)?.as_ref().ok()
    }

    fn reports(&self) -> impl Iterator<Item = (NodeId, &Report)> {
        self.responses.keys().filter_map(|broker| Some((*broker, self.report(*broker)?)))
    }

    fn responds(&self, replica: u64) -> bool {
        self.reports().any(|(_, report)| report.replica == replica)
    }

    pub fn reaches_majority(&self) -> bool {
        self.own.has_quorum(|replica| self.responds(replica))
    }

    /// Returns whether a member is declared dead, or answers RPCs but cannot itself reach a
    /// majority of the group.
    fn is_impaired(&self, broker: NodeId) -> bool {
        self.view.is_declared_dead(broker)
            || self.report(broker).is_some_and(|report| !report.reaches_majority)
    }

    /// Returns whether `broker` is sidelined: it is dead or cut off, and the group must not have it
    /// as leader. Its heartbeats may still reach a part of the group, and would keep the rest from
    /// electing a usable leader.
    fn is_sidelined(&self, broker: NodeId) -> bool {
        if !self.is_impaired(broker) {
            return false;
        }
        let Some(report) = self.report(broker) else { return true };
        let sound = || self.reports().filter(|(other, _)| !self.is_impaired(*other));
        let others_suffice =
            self.own.has_quorum(|replica| sound().any(|(_, other)| other.replica == replica));
        let may_have_forgotten_entries = sound().any(|(_, other)| other.may_be_outdated)
            && sound().all(|(_, other)| other.last < report.last);
        others_suffice && !may_have_forgotten_entries
    }

    /// Returns the other replicas that this one must neither follow nor vote for.
    pub fn sidelined_replicas(&self) -> Vec<u64> {
        let others = self.own.nodes.iter().filter(|(_, broker)| **broker != self.node);
        others.filter(|(_, broker)| self.is_sidelined(**broker)).map(|(id, _)| *id).collect()
    }

    fn best_of(&self, is_eligible: impl Fn(NodeId) -> bool) -> (NodeId, &Report) {
        let eligible = self.reports().filter(|(broker, _)| is_eligible(*broker));
        let best = eligible.max_by_key(|(broker, report)| {
            (report.has_voter(report.replica), report.last, *broker == self.owner)
        });
        best.unwrap_or((self.node, &self.own))
    }

    /// Returns the member with the most up-to-date log, preferring voters and then the owner.
    fn best(&self) -> (NodeId, &Report) {
        self.best_of(|_| true)
    }

    /// Returns the member from whose replica the Raft group is re-formed: the result of `best`,
    /// unless a learner has a newer log and all its data. A newer but incomplete replica can have
    /// less data, because it deletes WAL chunks before it has fetched the segments that replace
    /// them.
    fn next_founder(&self) -> NodeId {
        let (best_broker, best) = self.best();
        let later = self.reports().filter(|(_, report)| report.last > best.last);
        let complete = later.filter(|(_, report)| report.has_complete_copy());
        complete.max_by_key(|(_, report)| report.last).map_or(best_broker, |(broker, _)| broker)
    }

    /// Returns the Raft leader, unless the group ignores it as dead or cut off, or one of its
    /// followers has seen a later election.
    pub fn leader(&self) -> Option<NodeId> {
        let (broker, leader) = self
            .reports()
            .filter(|(broker, report)| report.is_leader && !self.is_sidelined(*broker))
            .max_by_key(|(_, report)| report.ballot)?;
        let deposes = |report: &Report| {
            report.ballot > leader.ballot && leader.nodes.contains_key(&report.replica)
        };
        (!self.reports().any(|(_, report)| deposes(report))).then_some(broker)
    }

    /// Returns whether the peer that was elected with `ballot` is known not to lead any more, so
    /// that a new election need not wait for its leader lease to expire.
    pub fn is_leader_gone(&self, ballot: Ballot) -> bool {
        let Some(broker) = self.own.nodes.get(&ballot.replica).copied() else { return false };
        let has_stepped_down = self
            .report(broker)
            .is_some_and(|report| report.replica != ballot.replica || !report.is_leader);
        // Trust the polled statuses only if this replica's own status shows `ballot`. Otherwise the
        // poll may predate that election.
        ballot == self.own.ballot
            && ballot.replica != self.own.replica
            && self.leader().is_none()
            && (has_stepped_down || self.is_sidelined(broker))
    }

    pub fn is_voter(&self) -> bool {
        self.own.has_voter(self.own.replica)
    }

    /// Returns whether this replica has the entry at a [committed](Self::committed) position.
    pub fn has_caught_up_to(&self, position: Option<Position>) -> bool {
        position.is_some() && self.own.last >= position
    }

    /// Returns the last entry that the leader has applied, once that is one of its own term. Every
    /// write that was acknowledged before this poll is at or below it.
    pub fn committed(&self) -> Option<Position> {
        let leader = self.report(self.leader()?)?;
        leader.applied.filter(|applied| applied.ballot == leader.ballot)
    }

    /// Returns the group's highest ballot (a Raft term and candidate) if this replica must store
    /// it: the replica may have forgotten that vote, or must exceed it to win an election.
    pub fn ballot_to_adopt(&self, has_caught_up: bool) -> Option<Ballot> {
        let highest = self.reports().map(|(_, report)| report.ballot).max();
        highest.filter(|highest| {
            *highest > self.own.ballot && (!has_caught_up || self.leader().is_none())
        })
    }

    /// If a leader is about to be elected without an unresponsive member, returns a ballot (a Raft
    /// term and candidate) above any that this member can have. The majority's log then wins any
    /// conflict with that member's. A replica that has not caught up since its start must store
    /// this ballot once, because its files may be an older copy.
    pub fn ballot_above_silent_members(&self) -> Option<Ballot> {
        let has_silent_member =
            self.set.members.iter().any(|member| self.report(*member).is_none());
        let highest = self.reports().map(|(_, report)| report.ballot.term).max()?;
        (has_silent_member && self.leader().is_none() && self.reaches_majority())
            .then_some(Ballot { term: highest + FORGOTTEN_TERMS, replica: 0 })
    }

    /// Returns this member's next action, if there is one.
    pub fn decide(&self) -> Option<Action> {
        if self.must_restart() {
            let founder = Some(self.next_founder());
            let after = ReplicaSet {
                epoch: self.set.epoch + 1,
                founder,
                is_incomplete: true,
                ..self.set.clone()
            };
            return Some(Action::Restart(self.change_to(after)));
        }
        match self.leader() {
            Some(leader) if leader == self.node => {
                self.change_membership().or_else(|| self.transfer_to_owner())
            }
            Some(_) => None,
            None => self.should_campaign().then_some(Action::Campaign),
        }
    }

    fn change_to(&self, after: ReplicaSet) -> UpdateReplication {
        UpdateReplication::Replicas { owner: self.owner, before: self.set.clone(), after }
    }

    /// Returns whether a member that does not respond may have committed entries that the others
    /// have forgotten.
    fn must_wait_for_all(&self) -> bool {
        let is_silent =
            |member: &NodeId| self.report(*member).is_none() && !self.view.is_lost(*member);
        // A copy from the time of founding takes itself for the only voter.
        let is_alone = self.own.voters.iter().all(|voters| voters.len() == 1);
        self.set.founder.is_none()
            && self.set.members.iter().any(is_silent)
            && ((is_alone && !self.set.is_incomplete)
                || self.reports().any(|(_, report)| report.may_be_outdated))
    }

    fn should_campaign(&self) -> bool {
        self.is_voter()
            && self.best_of(|broker| !self.is_sidelined(broker)).0 == self.node
            && self.reaches_majority()
            && !self.must_wait_for_all()
    }

    /// Transfers the Raft leadership to the broker that owns the log once its replica has caught
    /// up, because its writes are then fastest.
    fn transfer_to_owner(&self) -> Option<Action> {
        let owner = self.report(self.owner).filter(|_| self.node != self.owner)?;
        let is_ready = !self.view.is_declared_dead(self.owner)
            && owner.reaches_majority
            && self.own.voters.iter().all(|voters| voters.contains(&owner.replica))
            && self.committed().is_some_and(|committed| owner.last >= Some(committed));
        is_ready.then_some(Action::TransferLeadership(owner.replica))
    }

    /// Returns whether the group has lost its majority for good, and may continue without it:
    /// because the owner still has the log, or an operator has accepted the loss.
    fn must_restart(&self) -> bool {
        let (best_broker, best) = self.best();
        if best.has_quorum(|replica| self.responds(replica)) {
            return false;
        }
        let is_owner = self.node == self.owner;
        if !(is_owner || (best_broker == self.node && accepts_loss(self.view, self.owner))) {
            return false;
        }
        // Consider every unresponsive member, even a non-voter. The replicas that respond may know
        // only an outdated Raft membership, and that member may be part of a majority in a newer
        // one.
        self.awaited_members().is_empty()
            && !best.has_quorum(|replica| {
                self.responds(replica)
                    || best.nodes.get(&replica).is_some_and(|broker| self.may_return(*broker))
            })
    }

    /// Returns the unresponsive members that the Raft group must wait for instead of being
    /// re-formed without them.
    fn awaited_members(&self) -> Vec<NodeId> {
        self.set.members.iter().copied().filter(|member| self.may_return(*member)).collect()
    }

    fn may_return(&self, broker: NodeId) -> bool {
        // A dead broker may have the only intact copy of the log, since the owner's local files can
        // be damaged or offloaded. So the owner replaces that broker only if its own replica has
        // every write. It is harmless if that replica has missed a failover's fence, because the
        // next log generation cancels the failover.
        let has_every_write = self.own.is_leader && self.own.has_complete_copy();
        let can_form_majority = is_majority(&self.wanted, |broker| self.report(*broker).is_some());
        let is_dispensable = self.node != self.owner
            || self.view.is_lost(broker)
            || (has_every_write && (can_form_majority || !self.wanted.contains(&broker)));
        self.report(broker).is_none() && !(self.view.is_declared_dead(broker) && is_dispensable)
    }
}

/// Returns whether an operator has consented to going on without the copy that `broker` has of the
/// log of `owner`.
pub fn is_copy_abandoned(view: &Catalog, owner: NodeId, broker: NodeId) -> bool {
    view.is_lost(broker) || (view.is_declared_dead(broker) && accepts_loss(view, owner))
}

/// Returns the owner of a log that would lose its majority if the live `broker` were removed, and
/// the member of that log's group that is away.
pub fn log_that_needs(view: &Catalog, broker: NodeId) -> Option<(NodeId, NodeId)> {
    let is_away = |member: NodeId| view.is_declared_dead(member) && !view.is_lost(member);
    let owners = view.brokers().map(|(owner, _)| owner);
    let mut in_use = owners
        .filter(|owner| *owner != broker && (!is_away(*owner) || holds_messages(view, *owner)));
    in_use.find_map(|owner| {
        let members = &view.replica_set(owner)?.members;
        let away = members.iter().copied().find(|member| is_away(*member))?;
        let is_needed = members.contains(&broker)
            && !view.is_declared_dead(broker)
            && !is_majority(members, |member| *member != broker && !is_away(*member));
        is_needed.then_some((owner, away))
    })
}

fn accepts_loss(view: &Catalog, owner: NodeId) -> bool {
    let mut owned = view.failovers_from(owner);
    view.is_declared_dead(owner)
        && owned.any(|(_, topic)| topic.failover.is_some_and(|failover| failover.accepts_loss))
}
