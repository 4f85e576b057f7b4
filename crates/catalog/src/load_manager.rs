//! Load balancing settings, with the strategies, profiles and defaults of the upstream Danube
//! project. An unset value follows the current profile, even if the profile changes later.

use crate::broker::check_text;
use danube_core::fault::Fault;
use danube_core::name::TopicName;
use serde::{Deserialize, Serialize};

/// The names of the strategies for computing a broker's load score.
pub const STRATEGIES: [&str; 3] = ["fair", "balanced", "weighted_load"];
/// The names of the rebalancing profiles, from least to most eager to move topics.
pub const PROFILES: [&str; 3] = ["conservative", "balanced", "aggressive"];
/// Maximum number of entries in the list of topics excluded from rebalancing.
const BLACKLIST_LEN_MAX: usize = 1_000;
/// Maximum length of the load report and check intervals: one year.
const SECONDS_MAX: u64 = 365 * 86_400;

/// The load balancing settings as configured by the operator. `None` selects the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LoadManager {
    /// How broker load is scored: one of [`STRATEGIES`].
    pub assignment_strategy: Option<String>,
    /// How often the leader collects load reports from the brokers.
    pub load_report_interval_seconds: Option<u64>,
    /// Whether topics are rebalanced automatically.
    pub rebalance: Option<bool>,
    /// How eagerly topics are rebalanced: one of [`PROFILES`].
    pub profile: Option<String>,
    /// How often the leader checks whether to rebalance.
    pub check_interval_seconds: Option<u64>,
    /// Maximum number of moves per hour. A topic with its partitions and dead-letter topics counts
    /// as one move.
    pub max_moves_per_hour: Option<u32>,
    /// Minimum time between a move and the next rebalancing.
    pub cooldown_seconds: Option<u64>,
    /// Minimum number of brokers for automatic rebalancing to run.
    pub min_brokers: Option<u32>,
    /// Minimum age of a topic before it may be moved automatically.
    pub min_topic_age_seconds: Option<u64>,
    /// Minimum time before a moved topic may be moved again.
    pub topic_move_cooldown_seconds: Option<u64>,
    /// Topics that rebalancing never moves, given by name or as `/namespace/*`.
    pub blacklist_topics: Vec<String>,
}

/// The effective load balancing settings: those of [`LoadManager`], with defaults filled in from
/// the profile.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct LoadManagerRules<'a> {
    /// How broker load is scored: one of [`STRATEGIES`].
    pub assignment_strategy: &'a str,
    /// How often the leader collects load reports from the brokers.
    pub load_report_interval_seconds: u64,
    pub(crate) rebalance: bool,
    profile: &'a str,
    /// Rebalancing starts when the standard deviation of the load scores, divided by their mean,
    /// exceeds this value.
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
    /// Returns the effective settings, with unset values taken from the profile.
    pub fn rules(&self) -> LoadManagerRules<'_> {
        let profile = self.profile.as_deref().unwrap_or("balanced");
        let (imbalance_threshold, check, moves, cooldown) = match profile {
            "conservative" => (0.4, 600, 5, 120),
            "aggressive" => (0.2, 120, 20, 30),
            _ => (0.3, 240, 10, 60),
        };
        LoadManagerRules {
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

    pub(crate) fn is_default(&self) -> bool {
        *self == LoadManager::default()
    }

    /// Validates the strategy, the profile, the intervals and the blacklist.
    pub(crate) fn check(&self) -> Result<(), Fault> {
        let rules = self.rules();
        for (what, given, allowed) in [
            ("strategy", rules.assignment_strategy, STRATEGIES),
            ("profile", rules.profile, PROFILES),
        ] {
            if !allowed.contains(&given) {
                let given = given.escape_debug();
                let allowed = allowed.join(", ");
                return Err(Fault::invalid(format!(
                    "unknown load manager {what} `{given}`; expected one of {allowed}"
                )));
            }
        }
        for seconds in [rules.load_report_interval_seconds, rules.check_interval_seconds] {
            if !(1..=SECONDS_MAX).contains(&seconds) {
                return Err(Fault::invalid(format!(
                    "load manager interval of {seconds} s is out of range; it must be \
                     between 1 s and one year"
                )));
            }
        }
        if self.blacklist_topics.len() > BLACKLIST_LEN_MAX {
            return Err(Fault::invalid(format!(
                "the load manager's blacklist may have at most {BLACKLIST_LEN_MAX} entries; \
                 use /namespace/* to exclude a whole namespace"
            )));
        }
        self.blacklist_topics.iter().try_for_each(|entry| {
            check_text("an entry of the blacklist", entry)?;
            let example = entry.strip_suffix("/*").map(|prefix| format!("{prefix}/any"));
            TopicName::parse(example.as_ref().unwrap_or(entry)).map(drop)
        })
    }

    /// Returns whether the blacklist excludes the topic from rebalancing.
    pub(crate) fn excludes(&self, name: &TopicName) -> bool {
        self.blacklist_topics.iter().any(|entry| match entry.strip_suffix('*') {
            Some(prefix) => name.as_str().starts_with(prefix),
            None => name.as_str() == entry || name.base().as_str() == entry,
        })
    }
}
