//! `cluster load-manager`.

use super::Settings;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::operation::{Operation, Spec};
use crate::session::Session;
use danube_catalog::access::{self, Effect};
use danube_catalog::{PROFILES, STRATEGIES};
use danube_wire::proto::danube_admin::ConfigureLoadManagerRequest;

/// Say what a broker's load is and whether topics move by it, and print what holds; what is not said stays as it is
#[derive(Debug, clap::Args)]
pub struct LoadManager {
    /// fair: the number of topics; balanced: also their traffic, processor and memory; weighted_load: most of all what is scarce
    #[arg(long, value_name = "STRATEGY", value_parser = STRATEGIES)]
    assignment_strategy: Option<String>,
    /// How often brokers are asked for their load
    #[arg(long, value_name = "SECONDS")]
    load_report_interval_seconds: Option<u64>,
    /// Whether topics move by themselves
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = ["true", "false"])]
    rebalance: Option<String>,
    /// They do once loads differ by 40 % (conservative), 30 % (balanced) or 20 % (aggressive)
    #[arg(long, value_name = "PROFILE", value_parser = PROFILES)]
    profile: Option<String>,
    /// How often that is checked, instead of what the profile says
    #[arg(long, value_name = "SECONDS")]
    check_interval_seconds: Option<u64>,
    /// Topics that may move within an hour, instead of what the profile says
    #[arg(long, value_name = "COUNT")]
    max_moves_per_hour: Option<u32>,
    /// Pause after a move, instead of what the profile says
    #[arg(long, value_name = "SECONDS")]
    cooldown_seconds: Option<u64>,
    /// With fewer brokers nothing moves
    #[arg(long, value_name = "COUNT")]
    min_brokers: Option<u32>,
    /// Younger topics stay
    #[arg(long, value_name = "SECONDS")]
    min_topic_age_seconds: Option<u64>,
    /// More topics that stay: names, or /namespace/*
    #[arg(long, value_name = "TOPICS", value_delimiter = ',')]
    blacklist_topics: Vec<String>,
    /// Only those stay that are named now
    #[arg(long)]
    replace_blacklist: bool,
}

impl Operation for LoadManager {
    type Output = Settings;
    const SPEC: Spec = Spec {
        path: ("cluster", "load-manager"),
        access: access::of("/danube_admin.ClusterAdmin/ConfigureLoadManager"),
        effect: Effect::Write,
        example: "--rebalance true --profile conservative",
    };

    async fn run(self, session: &Session) -> Result<Settings, OpError> {
        let request = session.request(ConfigureLoadManagerRequest {
            assignment_strategy: self.assignment_strategy,
            load_report_interval_seconds: self.load_report_interval_seconds,
            rebalancing_enabled: self.rebalance.map(|word| word == "true"),
            rebalancing_profile: self.profile,
            check_interval_seconds: self.check_interval_seconds,
            max_moves_per_hour: self.max_moves_per_hour,
            cooldown_seconds: self.cooldown_seconds,
            min_brokers_for_rebalance: self.min_brokers,
            min_topic_age_seconds: self.min_topic_age_seconds,
            blacklist_topics: self.blacklist_topics,
            replace_blacklist: self.replace_blacklist,
        });
        let told = call(session.cluster().await?.configure_load_manager(request)).await;
        let told =
            told.map_err(|status| channel::error("the load manager stays as it is", &status))?;
        Ok(Settings::of(&told.message))
    }
}
