//! Decides when to rebalance topics automatically. Repeated checks, a minimum gain and cooldowns
//! keep topics from moving on a short spike, for a negligible gain, or straight back.

use super::{LoadModel, PlannedMove};
use danube_core::ids::{TopicId, WallMs};
use std::collections::BTreeMap;

const HOUR_S: u64 = 3_600;
/// Number of consecutive checks that must find an imbalance before topics move.
const IMBALANCED_CHECKS_MIN: u32 = 2;
/// Minimum fraction of the imbalance that a rebalancing plan must remove.
const GAIN_MIN: f64 = 0.05;
/// Maximum number of topics in one rebalancing plan.
const TOPICS_MAX: usize = 10_000;

/// The leader's in-memory state for automatic rebalancing: recent checks, moves and cooldowns.
#[derive(Debug, Clone, Default)]
pub struct Balancer {
    last_check: Option<WallMs>,
    /// Number of consecutive checks that have found an imbalance.
    imbalanced_checks: u32,
    /// The time of each move in the last hour, for the hourly limit.
    moves: Vec<WallMs>,
    last_move: Option<WallMs>,
    /// When each recently moved topic was moved, for the per-topic cooldown.
    moved: BTreeMap<TopicId, WallMs>,
}

impl Balancer {
    /// Returns the topic moves to start now, given the current broker loads.
    pub fn decide(&mut self, mut model: LoadModel<'_>, now: WallMs) -> Vec<PlannedMove> {
        let rules = model.catalog.load_manager().rules();
        // A time far ahead comes from a clock that has been set back, and must not stop moves.
        let is_within = |seconds: u64, at: WallMs| now.0.abs_diff(at.0) / 1000 < seconds;
        if self.last_check.is_some_and(|at| is_within(rules.check_interval_seconds, at)) {
            return Vec::new();
        }
        self.last_check = Some(now);
        self.moves.retain(|at| is_within(HOUR_S, *at));
        self.moved.retain(|_, at| is_within(rules.topic_move_cooldown_seconds, *at));
        let before = model.imbalance();
        let is_uneven = before > rules.imbalance_threshold;
        self.imbalanced_checks =
            if is_uneven { self.imbalanced_checks.saturating_add(1) } else { 0 };
        if !rules.rebalance
            || self.imbalanced_checks < IMBALANCED_CHECKS_MIN
            || model.loads.len() < rules.min_brokers as usize
            || self.last_move.is_some_and(|at| is_within(rules.cooldown_seconds, at))
        {
            return Vec::new();
        }
        let mut plan = model.plan(TOPICS_MAX, |topic| {
            !is_within(rules.min_topic_age_seconds, topic.created_at)
                && !self.moved.contains_key(&topic.id)
        });
        if model.imbalance() > before * (1.0 - GAIN_MIN) {
            return Vec::new();
        }
        plan.truncate((rules.max_moves_per_hour as usize).saturating_sub(self.moves.len()));
        for planned in &plan {
            self.imbalanced_checks = 0;
            self.last_move = Some(now);
            self.moves.push(now);
            self.moved.extend(planned.topics.iter().map(|(_, assign)| (assign.topic, now)));
        }
        plan
    }
}
