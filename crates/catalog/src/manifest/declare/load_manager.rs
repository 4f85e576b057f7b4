//! Parses the `load_manager` key, in the format of the upstream Danube project. Omitted settings
//! take the profile's defaults.

use super::parser::{MapEntries, Parser};
use super::scalar_text;
use super::scalars::{boolean, one_of};
use crate::object_fields;
use crate::{LoadManager, ObjectKey, PROFILES, STRATEGIES};

pub(super) const KEY: &str = "load_manager";
const KEYS: [&str; 3] = ["assignment_strategy", "load_report_interval_seconds", "rebalancing"];
const REBALANCING: [&str; 10] = [
    "enabled",
    "aggressiveness",
    "check_interval_seconds",
    "max_moves_per_hour",
    "cooldown_seconds",
    "min_brokers_for_rebalance",
    "min_topic_age_seconds",
    "min_topic_age_before_move_secs",
    "topic_move_cooldown_secs",
    "blacklist_topics",
];

impl<'a> Parser<'a> {
    pub(super) fn load_manager(&mut self, keys: &MapEntries<'a>) {
        let Some((_, node)) = keys.pairs.get(KEY) else { return };
        let Some(own) = self.keys(node, KEY, &KEYS) else { return };
        let rebalancing = own.pairs.get("rebalancing");
        let rebalancing = rebalancing.and_then(|(_, node)| self.keys(node, KEY, &REBALANCING));
        let strategy = self.optional(&own, "assignment_strategy", |text| one_of(text, &STRATEGIES));
        let set = LoadManager {
            assignment_strategy: strategy.map(str::to_owned),
            load_report_interval_seconds: self.number(&own, "load_report_interval_seconds"),
            ..rebalancing.map(|keys| self.rebalancing(&keys)).unwrap_or_default()
        };
        if let Err(fault) = set.check() {
            return self.report_at(&node.at, KEY, fault.message);
        }
        let declared =
            self.declare(ObjectKey::LoadManager, &node.at, object_fields::load_manager(&set));
        declared.load_manager = Some(Box::new(set));
    }

    fn rebalancing(&mut self, keys: &MapEntries<'a>) -> LoadManager {
        let profile = self.optional(keys, "aggressiveness", |text| one_of(text, &PROFILES));
        let age: Option<u64> = self.number(keys, "min_topic_age_seconds");
        // A non-scalar entry becomes an empty name, which validation rejects.
        let blacklist = self
            .list(keys, "blacklist_topics")
            .iter()
            .map(|node| scalar_text(node).unwrap_or_default());
        LoadManager {
            rebalance: self.optional(keys, "enabled", boolean),
            profile: profile.map(str::to_owned),
            check_interval_seconds: self.number(keys, "check_interval_seconds"),
            max_moves_per_hour: self.number(keys, "max_moves_per_hour"),
            cooldown_seconds: self.number(keys, "cooldown_seconds"),
            min_brokers: self.number(keys, "min_brokers_for_rebalance"),
            min_topic_age_seconds: age.max(self.number(keys, "min_topic_age_before_move_secs")),
            topic_move_cooldown_seconds: self.number(keys, "topic_move_cooldown_secs"),
            blacklist_topics: blacklist.map(str::to_owned).collect(),
            ..LoadManager::default()
        }
    }
}
