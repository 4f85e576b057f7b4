//! Takes the topics that need remote storage off a broker that cannot upload while others can, for
//! example because it has lost its mount.
//!
//! The broker stops accepting topics and first moves them, which keeps their order. A move cannot
//! finish while writes wait for an upload or segments are offloaded, so the broker then declares
//! itself dead until the rest have failed over. It accepts topics again once its uploads work.
//! A broker that is cut off from its replicas takes those steps sooner.

use crate::replica_group::is_majority;
use danube_catalog::change::{AssignTopic, Change, SetBrokerState};
use danube_catalog::{BrokerState, Catalog, is_audit_topic};
use danube_core::NodeId;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// Interval between observations. The other durations count observations, so that time during which
/// the process was frozen does not count.
pub const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Checks for which uploads must fail, or work again, before the broker acts.
const CHECKS_BEFORE_ACTING: u32 = 10;
/// How many checks one counts for while a broker is cut off from its replicas, until its topics
/// fail over. That leaves time for followers that have failed to be declared dead.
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
    /// This broker reaches no majority of its replicas although
    /// [they are alive](are_followers_alive), and uploads work on another broker that accepts
    /// topics.
    Stranded,
    /// Uploads fail everywhere, or have only just begun.
    Undecided,
}

/// Returns whether the other replicas of the log of `owner` are a majority, and none is declared
/// dead.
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
    /// Consecutive checks with the observation `last`, where `Stranded` counts as `FailingAlone`.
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
                    changes.extend(self.moves(view).into_iter().map(Change::from));
                }
                self.must_fail_over = FAILOVER_CHECKS.contains(&check) && self.can_fail_over(view);
            }
            Observation::Working | Observation::Undecided => {}
        }
        changes
    }

    fn count(&mut self, observation: Observation) {
        let is_stranded = observation == Observation::Stranded;
        let observation = if is_stranded { Observation::FailingAlone } else { observation };
        if std::mem::replace(&mut self.last, observation) != observation {
            self.checks = 0;
        }
        // No step may be skipped.
        let steps = [CHECKS_BEFORE_ACTING, CHECKS_BEFORE_ACTING + FAILOVER_CHECKS.start];
        self.checks = match steps.into_iter().find(|step| is_stranded && self.checks < *step) {
            Some(step) => step.min(self.checks + STRANDED_WEIGHT),
            None => self.checks.saturating_add(1),
        };
    }

    fn can_fail_over(&self, view: &Catalog) -> bool {
        view.topics().any(|(name, topic)| {
            topic.owner == self.node
                && topic.persistence().needs_object_store()
                && !is_audit_topic(name)
        })
    }

    fn moves(&self, view: &Catalog) -> Vec<AssignTopic> {
        let owned = || {
            view.topics().filter(|(name, topic)| topic.owner == self.node && !is_audit_topic(name))
        };
        let groups: BTreeSet<_> = owned()
            .filter(|(_, topic)| topic.persistence().needs_object_store())
            .map(|(name, _)| view.placement_group(name))
            .collect();
        let mut topics: Vec<_> =
            owned().filter(|(name, _)| groups.contains(&view.placement_group(name))).collect();
        // A queue stores no results while a companion is on another broker.
        topics.sort_by_cached_key(|(name, _)| view.placement_group(name));
        let selected = || topics.iter().copied();
        let targets = view.choose_successors(self.node, selected().map(|(name, _)| name));
        selected()
            .zip(targets.unwrap_or_default())
            .map(|((_, topic), to)| AssignTopic {
                topic: topic.id,
                epoch: topic.epoch,
                to,
                is_free: false,
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outgoing::OutgoingMove;
    use danube_catalog::change::{
        Command, ConfigureTopic, CreateTopic, LEVEL, RegisterBroker, ReleaseTopic, UpdateQueue,
    };
    use danube_catalog::{BrokerAddresses, TopicOverrides, is_companion_topic};
    use danube_core::intent::Persistence;
    use danube_core::{Delivery, Incarnation, TopicName, WallMs};

    fn apply(view: &mut Catalog, node: u64, change: impl Into<Change>) {
        view.apply(&Command::new(change.into(), WallMs(1)).from_node(NodeId(node))).unwrap();
    }

    /// Returns a catalog of three brokers and six replicated queues.
    fn six_queues() -> Catalog {
        let mut view = Catalog::default();
        for node in 7..10 {
            let [broker, admin, http, raft] = Default::default();
            let at = BrokerAddresses { broker, admin, http, raft, proxy: None };
            apply(&mut view, node, RegisterBroker { at, level: LEVEL, drained: false });
        }
        for number in 0..6 {
            let name = TopicName::parse(&format!("/default/jobs{number}")).unwrap();
            let create = CreateTopic {
                name: name.clone(),
                partitions: None,
                intent: Some(danube_core::Intent::TaskQueue),
                delivery: Delivery::Reliable,
                schema_subject: None,
                dead_letter_topic: None,
                implicit: false,
            };
            apply(&mut view, 7, create);
            let topic = view.topic(&name).unwrap().id;
            let set = TopicOverrides {
                persistence: Some(Persistence::Tier),
                ..TopicOverrides::default()
            };
            apply(&mut view, 7, ConfigureTopic { topic: name, set, clear: Vec::new() });
            apply(&mut view, 7, UpdateQueue::KeepHistory { topic });
        }
        view
    }

    #[test]
    fn a_broker_that_is_cut_off_from_its_replicas_fails_over_sooner() {
        use Observation::{FailingAlone, Stranded};
        let view = six_queues();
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
            assert!(changes.iter().any(|change| matches!(change, Change::AssignTopic(_))));
        }
    }

    #[test]
    fn each_history_topic_moves_right_after_its_queue() {
        let view = six_queues();
        let moves = Evacuation::new(NodeId(7)).moves(&view);
        let names = moves.iter().map(|assign| view.topic_by_id(assign.topic).unwrap().0);
        let order = names.filter(|name| !name.is_dead_letter()).map(is_companion_topic);
        assert_eq!(order.collect::<Vec<_>>(), [false, true].repeat(2));
    }

    #[test]
    fn a_wal_shipped_queue_needs_an_upload_until_its_history_and_dead_letters_have_left() {
        let mut view = six_queues();
        let moves = Evacuation::new(NodeId(7)).moves(&view);
        let name_of = |assign: &AssignTopic| view.topic_by_id(assign.topic).unwrap().0.clone();
        let at = moves.iter().position(|assign| is_companion_topic(&name_of(assign))).unwrap();
        let history = moves[at];
        let topic = view.placement_group(&name_of(&history));
        let queue = view.topic(&topic).unwrap().id;
        let target = topic.dead_letter().unwrap();
        let dead_letters = *moves.iter().find(|assign| name_of(assign) == target).unwrap();
        moves.into_iter().for_each(|assign| apply(&mut view, 7, assign));
        let needs_upload = |view: &Catalog| {
            let attempt = OutgoingMove::scheduled(view, NodeId(7), queue, Incarnation(1), 1);
            attempt.unwrap().needs_upload(crate::admission::UploadPhase::Ended, view)
        };
        assert!(!needs_upload(&view), "a replicated queue acknowledges only what is uploaded");

        let persistence = Some(Persistence::WalShipped);
        let set = TopicOverrides { persistence, ..TopicOverrides::default() };
        apply(&mut view, 7, ConfigureTopic { topic, set, clear: Vec::new() });
        for AssignTopic { topic, epoch, to, .. } in [history, dead_letters] {
            assert!(needs_upload(&view));
            apply(&mut view, 7, ReleaseTopic { topic, epoch, to: Some(to), handover: None });
        }
        assert!(!needs_upload(&view));
    }
}
