//! Takes the topics that need remote storage off a broker that cannot upload while others can, for
//! example because it has lost its mount.
//!
//! The broker stops accepting topics, and first tries to move its own away, which preserves message
//! order. A move cannot finish while writes wait for an upload or segments are offloaded, so the
//! broker then declares itself dead until its remaining topics have failed over. It accepts topics
//! again once its uploads work. A broker that is cut off from its replicas takes those steps
//! sooner.

use crate::drain;
use crate::replica_group::is_majority;
use danube_catalog::change::{Change, SetBrokerState};
use danube_catalog::{BrokerState, Catalog, Topic, is_audit_topic};
use danube_core::{NodeId, TopicName};
use std::ops::Range;
use std::time::Duration;

/// Interval between observations. The other durations count observations, so that time during which
/// the process was frozen does not count.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Checks for which uploads must fail, or work again, before the broker acts.
const CHECKS_BEFORE_ACTING: u32 = 10;
/// While a broker is cut off from its replicas, each upload health check counts this many times,
/// which shortens the wait until its topics fail over. That wait still leaves time for failed
/// followers to be declared dead.
const STRANDED_WEIGHT: u32 = 3;
/// The checks of a round during which the remaining topics fail over. The broker's other topics are
/// unavailable meanwhile, so a failover that is stuck must not last.
const FAILOVER_CHECKS: Range<u32> = 5..35;
const CHECKS_PER_ROUND: u32 = 120;
/// The reason recorded with the broker's state.
const REASON: &str = "it cannot upload its log to remote storage or its replicas";

/// What a broker observes of its own uploads and of the others'.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Observation {
    Working,
    /// Uploads fail here and work on another broker that accepts topics.
    FailingAlone,
    /// This broker cannot reach a majority of its log's replicas, although [they are
    /// alive](are_followers_alive). Another broker that accepts topics can still upload.
    Stranded,
    /// An attempt to start uploading is in progress, and has not failed so far.
    Attempting,
    /// Uploads fail everywhere, or have only just begun.
    Undecided,
}

/// Returns whether the followers that replicate the log of `owner` form a majority without it, and
/// none is declared dead.
pub fn are_followers_alive(view: &Catalog, owner: NodeId) -> bool {
    view.replica_set(owner).is_some_and(|set| {
        is_majority(&set.members, |member| *member != owner)
            && set.members.iter().all(|member| *member == owner || !view.is_declared_dead(*member))
    })
}

/// One broker's reaction to failing uploads.
#[derive(Debug)]
pub struct Evacuation {
    node: NodeId,
    last: Observation,
    /// The number of consecutive upload health checks with the result `last`. `Stranded` and
    /// `FailingAlone` count as the same result, and a retry of the upload does not end the series.
    checks: u32,
    must_fail_over: bool,
}

impl Evacuation {
    pub fn new(node: NodeId) -> Evacuation {
        Evacuation { node, last: Observation::Undecided, checks: 0, must_fail_over: false }
    }

    /// Returns whether the broker must declare itself dead.
    pub fn must_fail_over(&self) -> bool {
        self.must_fail_over
    }

    /// Handles an observation, and returns the catalog changes to propose.
    pub fn on(&mut self, observation: Observation, view: &Catalog) -> Vec<Change> {
        let observation = match observation {
            // The time for the failover keeps running, so that a hanging attempt cannot extend it.
            Observation::Attempting if self.must_fail_over => Observation::FailingAlone,
            // A retry keeps the count of failed checks. Retries come every few seconds, so the
            // broker might otherwise never act.
            Observation::Attempting if self.last == Observation::FailingAlone => return Vec::new(),
            other => other,
        };
        self.count(observation);
        self.must_fail_over = false;
        let (Some(me), Some(checks)) =
            (view.broker(self.node), self.checks.checked_sub(CHECKS_BEFORE_ACTING))
        else {
            return Vec::new();
        };
        let set_state = |state, reason: &str| {
            Change::from(SetBrokerState { broker: self.node, state, reason: reason.to_owned() })
        };
        let mut changes = Vec::new();
        match observation {
            Observation::Working if me.state != BrokerState::Active && me.reason == REASON => {
                changes.push(set_state(BrokerState::Active, ""));
            }
            Observation::FailingAlone | Observation::Stranded => {
                if me.state == BrokerState::Active {
                    changes.push(set_state(BrokerState::Draining, REASON));
                }
                let check = checks % CHECKS_PER_ROUND;
                if check == 0 {
                    let moves = drain::plan(view, self.node, needs_upload).unwrap_or_default();
                    changes.extend(drain::changes(view, &moves));
                }
                self.must_fail_over = FAILOVER_CHECKS.contains(&check) && self.can_fail_over(view);
            }
            Observation::Working | Observation::Attempting | Observation::Undecided => {}
        }
        changes
    }

    fn count(&mut self, observation: Observation) {
        let is_stranded = observation == Observation::Stranded;
        let observation = if is_stranded { Observation::FailingAlone } else { observation };
        if std::mem::replace(&mut self.last, observation) != observation {
            self.checks = 0;
        }
        // A health check counts several times while this broker is cut off from its replicas. Stop
        // at each phase's threshold, so that no phase of the evacuation is skipped.
        let steps = [CHECKS_BEFORE_ACTING, CHECKS_BEFORE_ACTING + FAILOVER_CHECKS.start];
        self.checks = match steps.into_iter().find(|step| is_stranded && self.checks < *step) {
            Some(step) => step.min(self.checks + STRANDED_WEIGHT),
            None => self.checks.saturating_add(1),
        };
    }

    fn can_fail_over(&self, view: &Catalog) -> bool {
        view.topics_owned_by(self.node).any(|(name, topic)| needs_upload(name, topic))
    }
}

fn needs_upload(name: &TopicName, topic: &Topic) -> bool {
    topic.persistence().needs_object_store() && !is_audit_topic(name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drain::tests::queues;

    #[test]
    fn retries_do_not_prevent_a_failover_or_extend_it() {
        let view = queues(6);
        let mut evacuation = Evacuation::new(NodeId(7));
        for _ in 0..CHECKS_BEFORE_ACTING + FAILOVER_CHECKS.start {
            assert!(evacuation.on(Observation::Attempting, &view).is_empty());
            assert!(!evacuation.must_fail_over());
            evacuation.on(Observation::FailingAlone, &view);
        }
        for _ in FAILOVER_CHECKS {
            assert!(evacuation.must_fail_over());
            evacuation.on(Observation::Attempting, &view);
        }
        assert!(!evacuation.must_fail_over());
    }

    #[test]
    fn one_failure_and_a_slow_retry_move_no_topic() {
        let view = queues(6);
        let mut evacuation = Evacuation::new(NodeId(7));
        evacuation.on(Observation::FailingAlone, &view);
        for _ in 0..CHECKS_PER_ROUND {
            assert!(evacuation.on(Observation::Attempting, &view).is_empty());
            assert!(!evacuation.must_fail_over());
        }
    }

    #[test]
    fn a_broker_that_is_cut_off_from_its_replicas_fails_over_sooner() {
        use Observation::{FailingAlone, Stranded};
        let view = queues(6);
        for (observations, checks) in
            [([Stranded; 2], 6), ([Stranded, FailingAlone], 8), ([FailingAlone; 2], 15)]
        {
            let mut evacuation = Evacuation::new(NodeId(7));
            let mut changes = Vec::new();
            for observation in observations.into_iter().cycle().take(checks) {
                assert!(!evacuation.must_fail_over(), "{observations:?}");
                changes.extend(evacuation.on(observation, &view));
            }
            assert!(evacuation.must_fail_over(), "{observations:?}");
            assert!(changes.iter().any(|change| matches!(change, Change::AssignTopics(_))));
        }
    }
}
