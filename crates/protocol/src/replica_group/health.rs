//! Derives the state of a log's copies from its owner's polls.

use super::{Poll, Position};
use danube_core::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long polls may fail before that is reported, since a busy broker can miss one.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How long a copy may be behind and still count as in sync.
const LAG_MAX: Duration = Duration::from_secs(5);

/// The state of the copies of one broker's log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupHealth {
    /// One entry for each broker that holds the log or should.
    pub copies: Vec<CopyHealth>,
    /// The number of copies that the log should have.
    pub wanted: usize,
    /// Why writes cannot reach a majority, if they cannot.
    pub why_no_majority: Option<String>,
    /// The unresponsive members that keep a Raft group without a majority from being re-formed.
    pub awaited: Vec<NodeId>,
}

/// The copy of a log on one broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyHealth {
    pub broker: NodeId,
    pub state: CopyState,
    /// The committed Raft entries that it lacks.
    pub lag_entries: u64,
    /// The size of the blobs that it knows of and lacks.
    pub missing_bytes: u64,
    pub disk_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CopyState {
    /// It votes, and has had everything within the last seconds.
    InSync,
    CatchingUp,
    /// It does not respond or cannot store anything, for this reason.
    Unavailable(String),
}

impl CopyHealth {
    fn unavailable(broker: NodeId, why: &str) -> CopyHealth {
        CopyHealth {
            broker,
            state: CopyState::Unavailable(why.to_owned()),
            lag_entries: 0,
            missing_bytes: 0,
            disk_bytes: 0,
        }
    }
}

impl GroupHealth {
    /// Returns the state while the owner cannot poll, because its own replica is not running.
    pub fn unknown(owner: NodeId, why: &str) -> GroupHealth {
        GroupHealth {
            copies: vec![CopyHealth::unavailable(owner, why)],
            wanted: danube_catalog::COPIES,
            ..GroupHealth::default()
        }
    }

    pub fn in_sync(&self) -> usize {
        self.copies.iter().filter(|copy| copy.state == CopyState::InSync).count()
    }

    /// Says which copies are not in sync, if there are too few that are.
    pub fn problem(&self) -> Option<String> {
        let causes =
            self.copies.iter().filter_map(|CopyHealth { broker, state, .. }| match state {
                CopyState::InSync => None,
                CopyState::CatchingUp => {
                    Some(format!(", the one on broker {broker} is catching up"))
                }
                CopyState::Unavailable(why) => {
                    Some(format!(", the one on broker {broker} is unavailable ({why})"))
                }
            });
        let waits = self.awaited.iter().map(|broker| {
            format!(
                "; without a majority, the log waits for broker {broker}, which may have the only \
                 copy of its last writes (if that disk is lost: danube ctl cluster remove-node \
                 --node-id {broker})"
            )
        });
        let causes = causes.chain(waits);
        if let [CopyHealth { broker, state: CopyState::Unavailable(why), .. }] = &self.copies[..]
            && self.awaited.is_empty()
        {
            return Some(format!(
                "the copy on broker {broker} is unavailable ({why}), so the state of the others is \
                 unknown"
            ));
        }
        let in_sync = self.in_sync();
        let wanted = self.wanted;
        (in_sync < wanted).then(|| {
            format!("{in_sync} of {wanted} copies are in sync{}", causes.collect::<String>())
        })
    }
}

/// Smooths the results of consecutive polls.
#[derive(Debug, Default)]
pub struct HealthTracker {
    /// The last state in which each copy was up to date, and the time of that poll.
    up_to_date: BTreeMap<NodeId, (CopyHealth, Duration)>,
    committed: Option<Position>,
    /// The time of the last poll that showed a majority or progress, and the polls since.
    majority_at: Duration,
    failed_polls: u32,
}

impl HealthTracker {
    /// Handles a poll that ended at `now` on a monotonic clock.
    pub fn on_poll(&mut self, poll: &Poll<'_>, now: Duration) -> GroupHealth {
        self.up_to_date.retain(|broker, _| poll.set.members.contains(broker));
        let copies = poll
            .set
            .members
            .union(&poll.wanted)
            .map(|broker| self.copy(poll, *broker, now))
            .collect();
        let mut health =
            GroupHealth { copies, wanted: poll.wanted.len(), ..GroupHealth::default() };
        let has_majority = poll.committed() > self.committed
            || (poll.own.is_leader && poll.own.reaches_majority)
            || poll.best().1.has_quorum(|replica| poll.responds(replica));
        self.committed = self.committed.max(poll.committed());
        self.failed_polls = if has_majority { 0 } else { self.failed_polls.saturating_add(1) };
        self.majority_at = if has_majority { now } else { self.majority_at };
        // A single failed poll may only mean that this broker was paused.
        if self.failed_polls > 1 && now - self.majority_at >= SILENCE_MAX {
            health.why_no_majority = health
                .problem()
                .map(|problem| format!("no majority of the replicas is available: {problem}"));
            // Set `awaited` after `why_no_majority` is built. Clients see that text, and the advice
            // about awaited members is meant for operators.
            health.awaited = poll.awaited_members();
        }
        health
    }

    fn copy(&mut self, poll: &Poll<'_>, broker: NodeId, now: Duration) -> CopyHealth {
        let recent = |limit| self.up_to_date.get(&broker).filter(|(_, at)| now - *at < limit);
        let report = match (poll.responses.get(&broker), recent(SILENCE_MAX)) {
            (Some(Ok(report)), _) => report,
            (_, Some((last, _))) if !poll.view.is_declared_dead(broker) => return last.clone(),
            (Some(Err(why)), _) => return CopyHealth::unavailable(broker, why),
            (None, _) => return CopyHealth::unavailable(broker, "it has not joined the group yet"),
        };
        // The replica of an idle log responds even if its broker's disk has failed.
        if poll.view.broker(broker).is_some_and(|entry| entry.unreachable_since.is_some()) {
            return CopyHealth::unavailable(broker, "its broker is out of service");
        }
        let is_voter = poll.best().1.voters.iter().all(|voters| voters.contains(&report.replica));
        let counts = is_voter && !report.may_be_outdated && self.committed.is_some();
        let knows_blobs = report.applied >= self.committed || report.has_all_content;
        let is_up_to_date =
            counts && report.last >= self.committed && knows_blobs && report.missing_bytes == 0;
        let end = |position: Option<Position>| position.map_or(0, |position| position.index + 1);
        let copy = CopyHealth {
            broker,
            state: if is_up_to_date || (counts && recent(LAG_MAX).is_some()) {
                CopyState::InSync
            } else {
                CopyState::CatchingUp
            },
            lag_entries: end(poll.committed()).saturating_sub(end(report.last)),
            missing_bytes: report.missing_bytes,
            disk_bytes: report.disk_bytes,
        };
        if is_up_to_date {
            self.up_to_date.insert(broker, (copy.clone(), now));
        }
        copy
    }
}
