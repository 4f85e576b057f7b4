//! `cluster load-manager`: configures load measurement and automatic rebalancing.

use super::EffectiveSettings;
use crate::admin_client::AdminClient;
use crate::channel::{self, call};
use crate::error::OpError;
use crate::flags::{self, Unit};
use crate::operation::{Operation, Spec};
use danube_catalog::access::{self, Effect};
use danube_catalog::{PROFILES, STRATEGIES};
use danube_wire::proto::danube_admin::ConfigureLoadManagerRequest;

/// Configure how broker load is measured and whether topics are rebalanced automatically, then
/// print the settings; omitted options stay unchanged
#[derive(Debug, clap::Args)]
pub struct LoadManager {
    /// How load is measured. fair: number of topics; balanced: also traffic, CPU and memory;
    /// weighted_load: like balanced, with more weight on the scarcest resource
    #[arg(long, value_name = "STRATEGY", value_parser = flags::one_of(STRATEGIES))]
    assignment_strategy: Option<String>,
    /// Interval between load reports from the brokers
    #[arg(
        long,
        value_name = "SECONDS",
        value_parser = flags::quantity(Unit::Seconds, clap::value_parser!(u64))
    )]
    load_report_interval_seconds: Option<u64>,
    /// Whether to rebalance topics automatically
    #[arg(
        long,
        value_name = "BOOL",
        num_args = 0..=1,
        default_missing_value = "true",
        value_parser = flags::one_of(["true", "false"])
    )]
    rebalance: Option<String>,
    /// Rebalance once broker loads differ by 40 % (conservative), 30 % (balanced) or 20 %
    /// (aggressive)
    #[arg(long, value_name = "PROFILE", value_parser = flags::one_of(PROFILES))]
    profile: Option<String>,
    /// Interval between balance checks; overrides the profile
    #[arg(
        long,
        value_name = "SECONDS",
        value_parser = flags::quantity(Unit::Seconds, clap::value_parser!(u64))
    )]
    check_interval_seconds: Option<u64>,
    /// Maximum number of topic moves per hour; overrides the profile
    #[arg(long, value_name = "COUNT")]
    max_moves_per_hour: Option<u32>,
    /// Time to wait after a move; overrides the profile
    #[arg(
        long,
        value_name = "SECONDS",
        value_parser = flags::quantity(Unit::Seconds, clap::value_parser!(u64))
    )]
    cooldown_seconds: Option<u64>,
    /// Do not rebalance a cluster with fewer brokers than this
    #[arg(long, value_name = "COUNT")]
    min_brokers: Option<u32>,
    /// Do not move topics younger than this
    #[arg(
        long,
        value_name = "SECONDS",
        value_parser = flags::quantity(Unit::Seconds, clap::value_parser!(u64))
    )]
    min_topic_age_seconds: Option<u64>,
    /// Add topics that are never moved automatically: topic names, or /namespace/*
    #[arg(long, value_name = "TOPICS", value_delimiter = ',')]
    blacklist_topics: Vec<String>,
    /// Replace the blacklist with --blacklist-topics instead of adding to it
    #[arg(long)]
    replace_blacklist: bool,
}

impl Operation for LoadManager {
    type Output = EffectiveSettings;
    const SPEC: Spec = Spec {
        path: ("cluster", "load-manager"),
        access: access::of("/danube_admin.ClusterAdmin/ConfigureLoadManager"),
        effect: Effect::Write,
        example: "--rebalance true --profile conservative",
    };

    async fn run(self, admin: &AdminClient) -> Result<EffectiveSettings, OpError> {
        let request = admin.request(ConfigureLoadManagerRequest {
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
        let response = call(admin.cluster().await?.configure_load_manager(request)).await;
        let response = response
            .map_err(|status| channel::error("failed to configure the load manager", &status))?;
        Ok(EffectiveSettings::from_message(&response.message))
    }
}
