//! When topics move by themselves.
//!
//! Law: nothing moves for a moment's noise, for a gain that nobody would notice, or back to where it has just come from.

use super::{Move, Scales};
use danube_core::ids::{TopicId, WallMs};
use std::collections::BTreeMap;

const HOUR_S: u64 = 3_600;
/// Checks in a row that must have found an imbalance.
const CHECKS: u32 = 2;
/// The part of the imbalance that a plan must take away.
const GAIN: f64 = 0.05;
/// Topics of one plan.
const TOPICS_MAX: usize = 10_000;

/// What the leader remembers of its decisions.
#[derive(Debug, Clone, Default)]
pub struct Balancer {
    checked: Option<WallMs>,
    /// Checks in a row that have found an imbalance.
    uneven: u32,
    /// When each move of the last hour was made, and the last one of all.
    moves: Vec<WallMs>,
    last_move: Option<WallMs>,
    /// Topics that stay where they were moved to.
    moved: BTreeMap<TopicId, WallMs>,
}

impl Balancer {
    /// What is to move now, with these loads.
    pub fn decide(&mut self, mut scales: Scales<'_>, now: WallMs) -> Vec<Move> {
        let rules = scales.catalog.load_manager().rules();
        let is_within = |seconds: u64, at: WallMs| now.0.saturating_sub(at.0) / 1000 < seconds;
        if self.checked.is_some_and(|at| is_within(rules.check_interval_seconds, at)) {
            return Vec::new();
        }
        self.checked = Some(now);
        self.moves.retain(|at| is_within(HOUR_S, *at));
        self.moved.retain(|_, at| is_within(rules.topic_move_cooldown_seconds, *at));
        let before = scales.imbalance();
        let is_uneven = before > rules.imbalance_threshold;
        self.uneven = if is_uneven { self.uneven.saturating_add(1) } else { 0 };
        if !rules.rebalance
            || self.uneven < CHECKS
            || scales.loads.len() < rules.min_brokers as usize
            || self.last_move.is_some_and(|at| is_within(rules.cooldown_seconds, at))
        {
            return Vec::new();
        }
        let mut plan = scales.plan(TOPICS_MAX, |topic| {
            !is_within(rules.min_topic_age_seconds, topic.created_at)
                && !self.moved.contains_key(&topic.id)
        });
        if scales.imbalance() > before * (1.0 - GAIN) {
            return Vec::new();
        }
        plan.truncate((rules.max_moves_per_hour as usize).saturating_sub(self.moves.len()));
        for one in &plan {
            (self.uneven, self.last_move) = (0, Some(now));
            self.moves.push(now);
            self.moved.extend(one.topics.iter().map(|(_, assign)| (assign.topic, now)));
        }
        plan
    }
}
