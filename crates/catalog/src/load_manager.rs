//! What was set for the load manager, with the strategies, profiles and defaults of the official product.
//!
//! Law: what nobody has set follows the profile, also when that changes.

use crate::broker::check_text;
use danube_core::fault::Fault;
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};

/// What a broker's load can be.
pub const STRATEGIES: [&str; 3] = ["fair", "balanced", "weighted_load"];
/// How readily topics can be moved.
pub const PROFILES: [&str; 3] = ["conservative", "balanced", "aggressive"];
/// Entries of the list of topics that stay.
const BLACKLIST_LEN_MAX: usize = 1_000;
/// The longest that anything may be waited for: a year.
const SECONDS_MAX: u64 = 365 * 86_400;

/// What was set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LoadManager {
    /// One of [`STRATEGIES`].
    pub assignment_strategy: Option<String>,
    /// How often the leader asks for loads.
    pub load_report_interval_seconds: Option<u64>,
    /// Whether topics move by themselves.
    pub rebalance: Option<bool>,
    /// One of [`PROFILES`].
    pub profile: Option<String>,
    /// How often it is decided whether they do.
    pub check_interval_seconds: Option<u64>,
    /// Topics that may move within an hour, each with its partitions and dead letters.
    pub max_moves_per_hour: Option<u32>,
    /// Pause after a move.
    pub cooldown_seconds: Option<u64>,
    /// With fewer brokers nothing moves.
    pub min_brokers: Option<u32>,
    /// Younger topics stay.
    pub min_topic_age_seconds: Option<u64>,
    /// How long a topic stays where it was moved to.
    pub topic_move_cooldown_seconds: Option<u64>,
    /// Topics that stay: names, or `/namespace/*`.
    pub blacklist_topics: Vec<String>,
}

/// What holds, by the names of [`LoadManager`].
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Rules<'a> {
    /// What a load is.
    pub assignment_strategy: &'a str,
    /// How often the leader asks for loads.
    pub load_report_interval_seconds: u64,
    pub(crate) rebalance: bool,
    profile: &'a str,
    /// Of the loads' standard deviation by their mean.
    pub(crate) imbalance_threshold: f64,
    pub(crate) check_interval_seconds: u64,
    pub(crate) max_moves_per_hour: u32,
    pub(crate) cooldown_seconds: u64,
    pub(crate) min_brokers: u32,
    pub(crate) min_topic_age_seconds: u64,
    pub(crate) topic_move_cooldown_seconds: u64,
    blacklist_topics: &'a [String],
}

impl LoadManager {
    /// What holds with this.
    pub fn rules(&self) -> Rules<'_> {
        let profile = self.profile.as_deref().unwrap_or("balanced");
        let (imbalance_threshold, check, moves, cooldown) = match profile {
            "conservative" => (0.4, 600, 5, 120),
            "aggressive" => (0.2, 120, 20, 30),
            _ => (0.3, 240, 10, 60),
        };
        Rules {
            assignment_strategy: self.assignment_strategy.as_deref().unwrap_or("balanced"),
            load_report_interval_seconds: self.load_report_interval_seconds.unwrap_or(30),
            rebalance: self.rebalance.unwrap_or(false),
            profile,
            imbalance_threshold,
            check_interval_seconds: self.check_interval_seconds.unwrap_or(check),
            max_moves_per_hour: self.max_moves_per_hour.unwrap_or(moves),
            cooldown_seconds: self.cooldown_seconds.unwrap_or(cooldown),
            min_brokers: self.min_brokers.unwrap_or(2),
            min_topic_age_seconds: self.min_topic_age_seconds.unwrap_or(300),
            topic_move_cooldown_seconds: self.topic_move_cooldown_seconds.unwrap_or(1_800),
            blacklist_topics: &self.blacklist_topics,
        }
    }

    /// Whether nothing was set.
    pub(crate) fn is_default(&self) -> bool {
        *self == LoadManager::default()
    }

    /// Whether it can be so.
    pub(crate) fn check(&self) -> Result<(), Fault> {
        let rules = self.rules();
        for (what, given, known) in [
            ("strategy", rules.assignment_strategy, STRATEGIES),
            ("profile", rules.profile, PROFILES),
        ] {
            if !known.contains(&given) {
                let (given, known) = (given.escape_debug(), known.join(", "));
                return Err(Fault::invalid(format!(
                    "`{given}` is no {what} of the load manager; there are {known}"
                )));
            }
        }
        for seconds in [rules.load_report_interval_seconds, rules.check_interval_seconds] {
            if !(1..=SECONDS_MAX).contains(&seconds) {
                return Err(Fault::invalid(format!(
                    "an interval of the load manager cannot be {seconds} s; it is 1 s to a year"
                )));
            }
        }
        if self.blacklist_topics.len() > BLACKLIST_LEN_MAX {
            return Err(Fault::invalid(format!(
                "the blacklist may have {BLACKLIST_LEN_MAX} entries; name namespaces, as /namespace/*"
            )));
        }
        self.blacklist_topics.iter().try_for_each(|entry| {
            check_text("an entry of the blacklist", entry)?;
            let example = entry.strip_suffix("/*").map(|prefix| format!("{prefix}/any"));
            TopicName::parse(example.as_ref().unwrap_or(entry)).map(drop)
        })
    }

    /// Whether the load manager leaves a topic where it is.
    pub(crate) fn excludes(&self, name: &TopicName) -> bool {
        self.blacklist_topics.iter().any(|entry| match entry.strip_suffix('*') {
            Some(prefix) => name.as_str().starts_with(prefix),
            None => name.as_str() == entry || name.base().as_str() == entry,
        })
    }
}
