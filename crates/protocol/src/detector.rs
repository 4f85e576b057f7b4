//! Failure detection: the Raft leader tracks heartbeats and declares unresponsive brokers dead in
//! the catalog, which then reassigns their topics. Every broker also corrects its own entry.
//!
//! Refused connections mean that the process has exited and are acted on quickly; a silent machine
//! may only be slow and gets more time.

use danube_catalog::Catalog;
use danube_catalog::change::LOSE_TOPICS_MAX;
use danube_core::NodeId;
use danube_core::liveness::HEARTBEAT_TIMEOUT_MS;
use std::time::Duration;

/// Interval between liveness checks.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Once in this many checks, the topics of dead brokers are reconsidered, because the available
/// successors may have changed.
const CHECKS_PER_FAILOVER_SCAN: u32 = 20;
/// A broker is declared dead after this many milliseconds of silence if it also refused
/// `REFUSED_CONNECTIONS_MIN` connections in a row.
const REFUSED_SILENCE_MS: u64 = 300;
const REFUSED_CONNECTIONS_MIN: u32 = 3;

/// What the leader has observed of one member.
#[derive(Debug, Clone, Copy)]
pub struct Liveness {
    pub node: NodeId,
    /// Time since the member's last response, or since this leader's election.
    pub silent_ms: u64,
    pub refused_connections: u32,
}

impl Liveness {
    fn is_unreachable(&self) -> bool {
        self.silent_ms >= HEARTBEAT_TIMEOUT_MS
            || (self.refused_connections >= REFUSED_CONNECTIONS_MIN
                && self.silent_ms >= REFUSED_SILENCE_MS)
    }
}

/// What the driver must do next. If an effect fails, the driver waits for the next check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Wait for the next check.
    Wait,
    /// Read the members' liveness, which is empty unless this broker leads. With `confirm`, first
    /// have a quorum confirm the leadership.
    ReadLiveness { confirm: bool },
    /// Commit `LoseBroker`.
    DeclareDead(NodeId),
    /// Register this broker as alive.
    MarkAlive,
}

/// The result of an [`Effect`].
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// A check is due. With `must_fail_over`, this broker cannot serve its topics.
    Check {
        must_fail_over: bool,
    },
    Liveness(&'a [Liveness]),
    /// `LoseBroker` was committed and reassigned this many topics.
    DeclaredDead {
        moved: u32,
    },
    MarkedAlive,
}

/// One broker's failure detector.
#[derive(Debug)]
pub struct FailureDetector {
    node: NodeId,
    checks: u32,
    /// The brokers that this check may still declare dead, the next one last.
    suspects: Vec<NodeId>,
    /// The broker that is being confirmed or declared dead.
    current: Option<NodeId>,
}

impl FailureDetector {
    /// Returns a detector that waits for its first check.
    pub fn new(node: NodeId) -> FailureDetector {
        FailureDetector { node, checks: 0, suspects: Vec::new(), current: None }
    }

    /// Handles the result of the last effect.
    pub fn on(&mut self, event: Event<'_>, view: &Catalog) -> Effect {
        match (event, self.current.take()) {
            (Event::Check { must_fail_over }, _) => {
                self.checks = (self.checks + 1) % CHECKS_PER_FAILOVER_SCAN;
                let is_dead =
                    view.broker(self.node).is_some_and(|me| me.unreachable_since.is_some());
                if must_fail_over && self.is_due(self.node, view) {
                    self.declare_dead(self.node)
                } else if !must_fail_over && is_dead {
                    Effect::MarkAlive
                } else {
                    Effect::ReadLiveness { confirm: false }
                }
            }
            (Event::Liveness(members), None) => {
                let unreachable = members.iter().rev().filter(|member| member.is_unreachable());
                let unreachable = unreachable.map(|member| member.node);
                self.suspects = unreachable.filter(|node| self.is_due(*node, view)).collect();
                self.confirm_next()
            }
            (Event::Liveness(members), Some(suspect)) => {
                if members.iter().any(|member| member.node == suspect && member.is_unreachable()) {
                    self.declare_dead(suspect)
                } else {
                    self.confirm_next()
                }
            }
            // One catalog change fails over a limited number of topics. Repeat it only while the
            // broker still counts as dead: one that has returned keeps its topics.
            (Event::DeclaredDead { moved }, Some(dead))
                if moved as usize >= LOSE_TOPICS_MAX && view.is_declared_dead(dead) =>
            {
                self.declare_dead(dead)
            }
            (Event::DeclaredDead { .. }, Some(dead)) if dead == self.node => {
                Effect::ReadLiveness { confirm: false }
            }
            (Event::DeclaredDead { .. }, _) => self.confirm_next(),
            (Event::MarkedAlive, _) => Effect::Wait,
        }
    }

    fn is_due(&self, broker: NodeId, view: &Catalog) -> bool {
        view.broker(broker).is_some_and(|entry| entry.unreachable_since.is_none())
            || (self.checks == 1 && view.has_topics_awaiting_failover(broker))
    }

    /// A leader that was frozen has missed all heartbeats and may have been deposed, so it confirms
    /// each suspect with a quorum first.
    fn confirm_next(&mut self) -> Effect {
        self.current = self.suspects.pop();
        self.current.map_or(Effect::Wait, |_| Effect::ReadLiveness { confirm: true })
    }

    fn declare_dead(&mut self, broker: NodeId) -> Effect {
        self.current = Some(broker);
        Effect::DeclareDead(broker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use danube_catalog::BrokerAddresses;
    use danube_catalog::change::{Command, LEVEL, LoseBroker, RegisterBroker};
    use danube_core::WallMs;

    #[test]
    fn a_full_round_is_repeated_at_once_unless_the_broker_has_returned() {
        let node = NodeId(7);
        let [broker, admin, http, raft] = Default::default();
        let at = BrokerAddresses { broker, admin, http, raft, proxy: None };
        let register = RegisterBroker { at, level: LEVEL, drained: false };
        let mut alive = Catalog::default();
        alive.apply(&Command::new(register.into(), WallMs(1)).from_node(node)).unwrap();
        let mut dead = alive.clone();
        dead.apply(&Command::new(LoseBroker { broker: node }.into(), WallMs(2))).unwrap();

        let mut detector = FailureDetector::new(NodeId(8));
        let silent = [Liveness { node, silent_ms: HEARTBEAT_TIMEOUT_MS, refused_connections: 0 }];
        detector.on(Event::Liveness(&silent), &alive);
        assert_eq!(detector.on(Event::Liveness(&silent), &alive), Effect::DeclareDead(node));
        let full = Event::DeclaredDead { moved: LOSE_TOPICS_MAX as u32 };
        assert_eq!(detector.on(full, &dead), Effect::DeclareDead(node));
        assert_eq!(detector.on(full, &alive), Effect::Wait);
    }

    #[test]
    fn refused_connections_are_detected_sooner_than_silence() {
        let is_unreachable = |silent_ms, refused_connections| {
            Liveness { node: NodeId(7), silent_ms, refused_connections }.is_unreachable()
        };
        assert!(!is_unreachable(0, 9));
        assert!(!is_unreachable(4_999, 2));
        assert!(is_unreachable(300, 3));
        assert!(is_unreachable(5_000, 0));
    }
}
