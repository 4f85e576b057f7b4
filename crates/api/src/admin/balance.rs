//! Admin RPCs that report load balance, trigger a rebalance and configure the load manager.

use super::cluster::clustered;
use crate::admin::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::LoadManager;
use danube_catalog::balance::Scales;
use danube_catalog::change::ConfigureLoadManager;
use danube_core::Fault;
use danube_wire::proto::danube_admin as proto;

/// Maximum number of topics that one rebalance request moves.
const MOVES_MAX: usize = 10_000;

pub(super) async fn show(
    deps: &AdminDeps,
    _: proto::ClusterBalanceRequest,
) -> Result<proto::ClusterBalanceResponse, Fault> {
    clustered(deps)?;
    let (reports, view) = (deps.load.reports().await, deps.load.view());
    let scales = Scales::new(&view, &reports);
    let (mean, deviation) = scales.spread();
    let scores = || scales.loads.values().map(|load| load.score);
    let brokers = scales.loads.iter().map(|(node, load)| proto::BrokerLoadInfo {
        broker_id: node.0,
        load: load.score,
        topic_count: u32::try_from(load.topics).unwrap_or(u32::MAX),
        is_overloaded: load.score > mean + deviation,
        is_underloaded: load.score < mean - deviation,
    });
    Ok(proto::ClusterBalanceResponse {
        coefficient_of_variation: scales.imbalance(),
        mean_load: mean,
        max_load: scores().fold(0.0, f64::max),
        min_load: scores().reduce(f64::min).unwrap_or_default(),
        std_deviation: deviation,
        broker_count: u32::try_from(scales.loads.len()).unwrap_or(u32::MAX),
        brokers: brokers.collect(),
        assignment_strategy: view.load_manager().rules().assignment_strategy.to_owned(),
    })
}

pub(super) async fn trigger(
    deps: &AdminDeps,
    request: proto::RebalanceRequest,
) -> Result<proto::RebalanceResponse, Fault> {
    clustered(deps)?;
    let most = request.max_moves.map_or(MOVES_MAX, |most| (most as usize).min(MOVES_MAX));
    let reports = deps.load.reports().await;
    let plan = Scales::new(&deps.load.view(), &reports).plan(most, |_| true);
    let begun = if request.dry_run { 0 } else { deps.load.begin(&plan).await };
    let proposed = plan.iter().flat_map(|it| {
        it.topics.iter().map(|(name, assign)| proto::ProposedMove {
            topic_name: name.to_string(),
            from_broker: it.from.0,
            to_broker: assign.to.0,
            estimated_load: it.weight / it.topics.len() as f64,
            reason: it.reason.clone(),
        })
    });
    Ok(proto::RebalanceResponse {
        success: true,
        moves_executed: u32::try_from(begun).unwrap_or(u32::MAX),
        proposed_moves: proposed.collect(),
        ..Default::default()
    })
}

/// Updates the load manager settings present in the request and keeps the others. The response
/// message holds the effective settings as JSON.
pub(super) async fn configure(
    deps: &AdminDeps,
    caller: Caller,
    given: proto::ConfigureLoadManagerRequest,
) -> Result<proto::ConfigureLoadManagerResponse, Fault> {
    clustered(deps)?;
    let view = deps.catalog.view();
    let now = view.load_manager().clone();
    let mut blacklist_topics =
        if given.replace_blacklist { Vec::new() } else { now.blacklist_topics };
    blacklist_topics.retain(|known| !given.blacklist_topics.contains(known));
    blacklist_topics.extend(given.blacklist_topics);
    let set = LoadManager {
        assignment_strategy: given.assignment_strategy.or(now.assignment_strategy),
        load_report_interval_seconds: given
            .load_report_interval_seconds
            .or(now.load_report_interval_seconds),
        rebalance: given.rebalancing_enabled.or(now.rebalance),
        profile: given.rebalancing_profile.or(now.profile),
        check_interval_seconds: given.check_interval_seconds.or(now.check_interval_seconds),
        max_moves_per_hour: given.max_moves_per_hour.or(now.max_moves_per_hour),
        cooldown_seconds: given.cooldown_seconds.or(now.cooldown_seconds),
        min_brokers: given.min_brokers_for_rebalance.or(now.min_brokers),
        min_topic_age_seconds: given.min_topic_age_seconds.or(now.min_topic_age_seconds),
        topic_move_cooldown_seconds: now.topic_move_cooldown_seconds,
        blacklist_topics,
    };
    let message = serde_json::json!(set.rules()).to_string();
    if set != *view.load_manager() {
        deps.access.commit_and_wait_as(ConfigureLoadManager { set }, &caller).await?;
    }
    Ok(proto::ConfigureLoadManagerResponse { success: true, message })
}
