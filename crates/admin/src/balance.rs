//! Admin RPCs that report load balance, trigger a rebalance and configure the load manager.

use super::cluster::require_cluster_mode;
use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_catalog::LoadManager;
use danube_catalog::balance::LoadModel;
use danube_catalog::change::ConfigureLoadManager;
use danube_core::Fault;
use danube_wire::proto::danube_admin as proto;

/// Maximum number of topics that one rebalance request moves.
const MOVES_MAX: usize = 10_000;

pub(super) async fn show(
    deps: &AdminDeps,
    _: proto::ClusterBalanceRequest,
) -> Result<proto::ClusterBalanceResponse, Fault> {
    require_cluster_mode(deps)?;
    let reports = deps.load.reports().await;
    let view = deps.load.view();
    let model = LoadModel::new(&view, &reports);
    let (mean, deviation) = model.mean_and_deviation();
    let scores = || model.loads.values().map(|load| load.score);
    let brokers = model.loads.iter().map(|(node, load)| proto::BrokerLoadInfo {
        broker_id: node.0,
        load: load.score,
        topic_count: u32::try_from(load.topics).unwrap_or(u32::MAX),
        is_overloaded: load.score > mean + deviation,
        is_underloaded: load.score < mean - deviation,
    });
    Ok(proto::ClusterBalanceResponse {
        coefficient_of_variation: model.imbalance(),
        mean_load: mean,
        max_load: scores().fold(0.0, f64::max),
        min_load: scores().reduce(f64::min).unwrap_or_default(),
        std_deviation: deviation,
        broker_count: u32::try_from(model.loads.len()).unwrap_or(u32::MAX),
        brokers: brokers.collect(),
        assignment_strategy: view.load_manager().rules().assignment_strategy.to_owned(),
    })
}

pub(super) async fn trigger(
    deps: &AdminDeps,
    request: proto::RebalanceRequest,
) -> Result<proto::RebalanceResponse, Fault> {
    require_cluster_mode(deps)?;
    let moves_max =
        request.max_moves.map_or(MOVES_MAX, |moves_max| (moves_max as usize).min(MOVES_MAX));
    let reports = deps.load.reports().await;
    let plan = LoadModel::new(&deps.load.view(), &reports).plan(moves_max, |_| true);
    let started = if request.dry_run { 0 } else { deps.load.start_moves(&plan).await };
    let proposed = plan.iter().flat_map(|planned| {
        planned.topics.iter().map(|(name, assign)| proto::ProposedMove {
            topic_name: name.to_string(),
            from_broker: planned.from.0,
            to_broker: assign.to.0,
            estimated_load: planned.weight / planned.topics.len() as f64,
            reason: planned.reason.clone(),
        })
    });
    Ok(proto::RebalanceResponse {
        success: true,
        moves_executed: u32::try_from(started).unwrap_or(u32::MAX),
        proposed_moves: proposed.collect(),
        ..Default::default()
    })
}

/// Updates the load manager settings present in the request and keeps the others. The response
/// message holds the effective settings as JSON.
pub(super) async fn configure(
    deps: &AdminDeps,
    caller: Caller,
    request: proto::ConfigureLoadManagerRequest,
) -> Result<proto::ConfigureLoadManagerResponse, Fault> {
    require_cluster_mode(deps)?;
    let view = deps.catalog.view();
    let current = view.load_manager().clone();
    let mut blacklist_topics =
        if request.replace_blacklist { Vec::new() } else { current.blacklist_topics };
    blacklist_topics.retain(|topic| !request.blacklist_topics.contains(topic));
    blacklist_topics.extend(request.blacklist_topics);
    let set = LoadManager {
        assignment_strategy: request.assignment_strategy.or(current.assignment_strategy),
        load_report_interval_seconds: request
            .load_report_interval_seconds
            .or(current.load_report_interval_seconds),
        rebalance: request.rebalancing_enabled.or(current.rebalance),
        profile: request.rebalancing_profile.or(current.profile),
        check_interval_seconds: request.check_interval_seconds.or(current.check_interval_seconds),
        max_moves_per_hour: request.max_moves_per_hour.or(current.max_moves_per_hour),
        cooldown_seconds: request.cooldown_seconds.or(current.cooldown_seconds),
        min_brokers: request.min_brokers_for_rebalance.or(current.min_brokers),
        min_topic_age_seconds: request.min_topic_age_seconds.or(current.min_topic_age_seconds),
        topic_move_cooldown_seconds: current.topic_move_cooldown_seconds,
        blacklist_topics,
    };
    let message = serde_json::json!(set.rules()).to_string();
    if set != *view.load_manager() {
        deps.access.commit_and_wait_as(ConfigureLoadManager { set }, &caller).await?;
    }
    Ok(proto::ConfigureLoadManagerResponse { success: true, message })
}
