//! Admin RPCs for cluster membership and for activating and draining brokers.
//!
//! Invariant: a broker that still owns topics cannot be removed.

use crate::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_broker_cluster::drain::{self, DrainOutcome, Pace, Selection};
use danube_broker_telemetry::Clock;
use danube_catalog::change::{
    FinalizeUpgrade, ForceMove, LOSE_TOPICS_MAX, Outcome, RemoveBroker, SetBrokerState,
};
use danube_catalog::{Broker, BrokerState, Catalog, is_audit_topic};
use danube_core::{Fault, FaultKind, NodeId, TopicName};
use danube_meta::{MembershipChange, RaftMember};
use danube_wire::proto::{control, danube_admin as proto};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// Default maximum number of Raft voters. Five voters tolerate two failures.
const DEFAULT_VOTERS_MAX: usize = 5;
/// Time allowed for a joining broker to catch up with the Raft log before promotion to voter.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(15);
const PROMOTE_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a broker that removes itself gives the leader to take it out of the catalog.
const OWN_REMOVAL_DELAY: Duration = Duration::from_secs(1);
/// Default timeout for moving topics off a broker that is being unloaded.
const DEFAULT_UNLOAD_TIMEOUT_SECONDS: u32 = 60;
/// Maximum number of topics that an unload response lists as failed to move.
const FAILED_TOPICS_MAX: usize = 100;
/// How long an RPC without its own timeout waits for topic moves. The moves continue afterwards.
const MOVE_WAIT_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn require_cluster_mode(deps: &AdminDeps) -> Result<(), Fault> {
    if deps.catalog.in_cluster() {
        Ok(())
    } else {
        Err(Fault::new(
            FaultKind::Unsupported,
            "this broker runs in standalone mode; to form a cluster, start it with --mode cluster \
             and the other brokers with --join",
        ))
    }
}

/// Returns this broker's view of the Raft leader, term and membership.
pub(super) async fn status(
    deps: &AdminDeps,
    _: proto::Empty,
) -> Result<proto::ClusterStatusResponse, Fault> {
    require_cluster_mode(deps)?;
    let members = deps.catalog.meta().members().await?;
    let stats = deps.catalog.meta().stats();
    let node = deps.catalog.node();
    let member_ids = |is_voter| {
        members.iter().filter(move |entry| entry.is_voter == is_voter).map(|entry| entry.node.0)
    };
    let address = members.iter().find(|member| member.node == node);
    Ok(proto::ClusterStatusResponse {
        leader_id: stats.leader.map_or(0, |leader| leader.0),
        current_term: stats.term,
        last_applied: stats.applied_index,
        voters: member_ids(true).collect(),
        learners: member_ids(false).collect(),
        self_node_id: node.0,
        raft_addr: address.map(|member| member.address.clone()).unwrap_or_default(),
    })
}

/// Adds a broker to the cluster as a Raft learner.
pub(super) async fn add(
    deps: &AdminDeps,
    request: proto::AddNodeRequest,
) -> Result<proto::AddNodeResponse, Fault> {
    require_cluster_mode(deps)?;
    let address = host_and_port(&request.addr).to_owned();
    let node = match request.node_id {
        0 => deps.catalog.meta().node_id_at(&address).await?.0,
        node => node,
    };
    deps.catalog.meta().change_membership(MembershipChange::Add { node, address }).await?;
    let message = format!(
        "broker {node} joined the cluster; make it a voter with danube ctl cluster promote-node \
         --node-id {node}, and let it own topics with danube ctl brokers activate --broker-id \
         {node}"
    );
    Ok(proto::AddNodeResponse { success: true, node_id: node, message })
}

/// Promotes a Raft learner to voter.
pub(super) async fn promote(
    deps: &AdminDeps,
    request: proto::PromoteNodeRequest,
) -> Result<proto::PromoteNodeResponse, Fault> {
    require_cluster_mode(deps)?;
    let node = request.node_id;
    deps.catalog
        .meta()
        .change_membership(MembershipChange::Promote { node, voters_max: DEFAULT_VOTERS_MAX })
        .await?;
    Ok(proto::PromoteNodeResponse { success: true, message: format!("broker {node} is a voter") })
}

/// Adds a broker to the cluster, and promotes it to voter if the cluster is below its target voter
/// count.
pub(super) async fn join(
    deps: &AdminDeps,
    request: proto::JoinClusterRequest,
) -> Result<proto::JoinClusterResponse, Fault> {
    require_cluster_mode(deps)?;
    let node = request.node_id;
    let address = host_and_port(&request.raft_addr).to_owned();
    deps.catalog.meta().change_membership(MembershipChange::Add { node, address }).await?;
    let voters_max = match request.target_voter_count {
        0 => DEFAULT_VOTERS_MAX,
        count => count as usize,
    };
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let promoted = loop {
        match deps
            .catalog
            .meta()
            .change_membership(MembershipChange::Promote { node, voters_max })
            .await
        {
            Ok(()) => break true,
            // The cluster already has the maximum number of voters.
            Err(fault) if fault.kind == FaultKind::Precondition => break false,
            Err(fault) if fault.kind == FaultKind::Retry && Instant::now() < deadline => {
                sleep_until(Instant::now() + PROMOTE_RETRY_INTERVAL).await;
            }
            Err(fault) => return Err(fault),
        }
    };
    let role = if promoted { "voter" } else { "learner" };
    Ok(proto::JoinClusterResponse {
        success: true,
        promoted_to_voter: promoted,
        role: role.to_owned(),
        message: format!("broker {node} joined the cluster as a {role}"),
    })
}

/// Removes a broker from the Raft membership and the catalog.
pub(super) async fn remove(
    deps: &AdminDeps,
    request: proto::RemoveNodeRequest,
) -> Result<proto::RemoveNodeResponse, Fault> {
    require_cluster_mode(deps)?;
    let broker = NodeId(request.node_id);
    danube_broker_cluster::removal::check(&deps.catalog.view(), broker)?;
    move_audit_log(deps, broker).await?;
    let view = deps.catalog.view();
    // Try the removal on a copy of the catalog first, so that a broker that still owns topics keeps
    // its Raft membership too.
    if view.broker(broker).is_some() {
        let change =
            danube_catalog::change::Command::new(RemoveBroker { broker }.into(), Clock::wall());
        Catalog::clone(&view).apply(&change)?;
    }
    match deps.catalog.meta().change_membership(MembershipChange::Remove { node: broker.0 }).await {
        // An earlier attempt has already removed the broker from the Raft membership.
        Err(fault) if fault.kind == FaultKind::NotFound && view.broker(broker).is_some() => {}
        removed => removed?,
    }
    let mut message = format!(
        "broker {broker} was removed from the cluster; stop it, and delete its data directory \
         before it rejoins, but not before the cluster is healthy"
    );
    if broker == deps.catalog.node() {
        // This broker gets no more catalog changes, so it cannot see the leader finish the removal.
        sleep_until(Instant::now() + OWN_REMOVAL_DELAY).await;
    } else if view.broker(broker).is_some() {
        match deps.catalog.commit_and_wait(RemoveBroker { broker }).await {
            // The leader has already removed the broker from the catalog.
            Err(fault) if fault.kind == FaultKind::NotFound => {}
            removed => drop(removed?),
        }
        let warning = danube_broker_cluster::retired::mark(&deps.catalog, broker).await;
        message.extend(warning.map(|warning| format!("; {warning}")));
    }
    Ok(proto::RemoveNodeResponse { success: true, message })
}

/// Moves the audit log of a broker that is being removed to another broker, provided that it owns
/// no other topics. If the broker is unreachable, only the part in remote storage is kept.
async fn move_audit_log(deps: &AdminDeps, broker: NodeId) -> Result<(), Fault> {
    let view = deps.catalog.view();
    let owned = view.topics_owned_by(broker);
    let owned: Vec<&TopicName> = owned.map(|(name, _)| name).collect();
    if !owned.iter().all(|name| is_audit_topic(name)) {
        return Ok(());
    }
    if view.broker(broker).is_some_and(|entry| entry.unreachable_since.is_none()) {
        let is_selected: Selection = Arc::new(is_audit_topic);
        drain::run(&deps.catalog, broker, &is_selected, Pace::AllAtOnce, MOVE_WAIT_TIMEOUT).await?;
        return Ok(());
    }
    for name in owned {
        deps.catalog.commit_and_wait(ForceMove { broker, topic: Some(name.clone()) }).await?;
    }
    // After a timeout the broker still owns the topics, and the removal reports that.
    let _ =
        timeout(MOVE_WAIT_TIMEOUT, deps.catalog.until(|view| view.topics_owned(broker) == 0)).await;
    Ok(())
}

/// Fails over the topics of an unreachable broker without the data on its local disk.
pub(super) async fn force_move(
    deps: &AdminDeps,
    caller: Caller,
    request: control::ForceMoveRequest,
) -> Result<control::ForceMoveResponse, Fault> {
    require_cluster_mode(deps)?;
    let topic = request.topic.as_deref().map(TopicName::parse).transpose()?;
    let broker = match (&topic, request.broker_id) {
        (None, Some(broker)) => NodeId(broker),
        (Some(name), None) => {
            let partitions = deps.catalog.partitions(name)?;
            let view = deps.catalog.view();
            let owners =
                partitions.iter().filter_map(|name| view.topic(name)).map(|entry| entry.owner);
            let unreachable_owner = owners
                .max_by_key(|owner| view.broker(*owner).and_then(|entry| entry.unreachable_since));
            unreachable_owner.unwrap_or(deps.catalog.node())
        }
        _ => return Err(Fault::invalid("specify either a topic or a broker, not both")),
    };
    // A topic's partitions may be on several unreachable brokers.
    let view = deps.catalog.view();
    let mut brokers = topic.as_ref().map(|name| view.partition_owners(name)).unwrap_or_default();
    brokers
        .retain(|owner| view.broker(*owner).is_some_and(|entry| entry.unreachable_since.is_some()));
    brokers.insert(broker);
    let mut topics = 0;
    for &broker in &brokers {
        // One `ForceMove` covers a bounded number of topics, so repeat it until all are covered.
        loop {
            let change = ForceMove { broker, topic: topic.clone() };
            let outcome = deps.access.commit_and_wait_as(change, &caller).await?;
            let moved = if let Outcome::BrokerChanged { moved } = outcome { moved } else { 0 };
            topics += moved;
            if (moved as usize) < LOSE_TOPICS_MAX {
                break;
            }
        }
    }
    let is_done =
        |view: &Catalog| brokers.iter().all(|broker| view.failovers_from(*broker).next().is_none());
    let _ = timeout(MOVE_WAIT_TIMEOUT, deps.catalog.until(is_done)).await;
    let view = deps.catalog.view();
    let pending = brokers.iter().map(|broker| view.failovers_from(*broker).count() as u64).sum();
    Ok(control::ForceMoveResponse { broker_id: broker.0, topics, pending })
}

/// Raises the cluster's format level.
pub(super) async fn finalize_upgrade(
    deps: &AdminDeps,
    _: control::FinalizeUpgradeRequest,
) -> Result<control::FinalizeUpgradeResponse, Fault> {
    require_cluster_mode(deps)?;
    deps.catalog.commit_and_wait(FinalizeUpgrade {}).await?;
    Ok(control::FinalizeUpgradeResponse { level: deps.catalog.view().level() })
}

/// Marks a broker active, so that topics can be assigned to it.
pub(super) async fn activate(
    deps: &AdminDeps,
    caller: Caller,
    request: proto::ActivateBrokerRequest,
) -> Result<proto::ActivateBrokerResponse, Fault> {
    require_cluster_mode(deps)?;
    let broker = parse_broker_id(&request.broker_id)?;
    let state = BrokerState::Active;
    let change = SetBrokerState { broker, state, reason: request.reason };
    deps.access.commit_and_wait_as(change, &caller).await?;
    Ok(proto::ActivateBrokerResponse { success: true })
}

/// Drains a broker: stops assigning topics to it and moves its topics to other brokers.
pub(super) async fn unload(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: proto::UnloadBrokerRequest,
) -> Result<proto::UnloadBrokerResponse, Fault> {
    require_cluster_mode(deps)?;
    let broker = parse_broker_id(&request.broker_id)?;
    let is_selected: Selection = Arc::new(move |name| {
        let namespace = name.namespace();
        let named = |list: &[String]| {
            list.iter().any(|entry| entry.trim_start_matches('/') == namespace.as_str())
        };
        (request.namespaces_include.is_empty() || named(&request.namespaces_include))
            && !named(&request.namespaces_exclude)
            // A broker writes to its audit topic for as long as it runs.
            && !is_audit_topic(name)
    });
    // Plan first, so that a planning error leaves the broker's state unchanged.
    let moves = drain::plan(deps.catalog.view(), broker, &is_selected).await?;
    let count = |len: usize| u32::try_from(len).unwrap_or(u32::MAX);
    let started = !request.dry_run;
    let total = count(moves.len());
    let mut response =
        proto::UnloadBrokerResponse { started, total, pending: total, ..Default::default() };
    if request.dry_run {
        return Ok(response);
    }
    let reason = "unloaded by an administrator".to_owned();
    let drain = SetBrokerState { broker, state: BrokerState::Draining, reason: reason.clone() };
    deps.access.commit_and_wait_as(drain, &caller).await?;
    let seconds = if request.timeout_seconds == 0 {
        DEFAULT_UNLOAD_TIMEOUT_SECONDS
    } else {
        request.timeout_seconds
    };
    let move_timeout = Duration::from_secs(seconds.into());
    let pace = match request.max_parallel {
        u32::MAX => Pace::AllAtOnce,
        topics => Pace::Fixed(topics as usize),
    };
    let DrainOutcome { moved, remaining } =
        drain::run(&deps.catalog, broker, &is_selected, pace, move_timeout).await?;
    response.total = count(moved + remaining.len());
    response.pending = count(remaining.len());
    response.succeeded = count(moved);
    response.failed_topics =
        remaining.iter().take(FAILED_TOPICS_MAX).map(ToString::to_string).collect();
    let view = deps.catalog.view();
    let has_more = view.topics_owned_by(broker).any(|(name, _)| !is_audit_topic(name));
    if !has_more {
        let drained = SetBrokerState { broker, state: BrokerState::Drained, reason };
        deps.catalog.commit_and_wait(drained).await?;
    }
    Ok(response)
}

/// Lists all brokers. A standalone broker lists itself.
pub(super) async fn list(
    deps: &AdminDeps,
    _: proto::Empty,
) -> Result<proto::BrokerListResponse, Fault> {
    if !deps.catalog.in_cluster() {
        return Ok(proto::BrokerListResponse { brokers: vec![standalone_info(deps)] });
    }
    let members = deps.catalog.meta().members().await?;
    let view = deps.catalog.view();
    let brokers = view.brokers().map(|(node, broker)| {
        let member = members.iter().find(|member| member.node == node);
        proto::BrokerInfo {
            broker_id: node.to_string(),
            broker_addr: broker.at.broker.clone(),
            broker_role: role(member).to_owned(),
            admin_addr: broker.at.admin.clone(),
            metrics_addr: format!("{}/metrics", broker.at.http),
            broker_status: state(broker, member).to_owned(),
        }
    });
    Ok(proto::BrokerListResponse { brokers: brokers.collect() })
}

/// Returns a broker's status label: `away` (declared dead), `not_serving` (it reports why it cannot
/// serve), `silent` (not responding to Raft), or its state in the catalog.
pub(super) fn state(broker: &Broker, member: Option<&RaftMember>) -> &'static str {
    match member {
        _ if broker.unreachable_since.is_some() => "away",
        Some(member) if member.health.cannot_serve.is_some() && broker.accepts_topics() => {
            "not_serving"
        }
        Some(member) if !member.is_alive() && member.health.cannot_serve.is_none() => "silent",
        _ => broker.state.as_str(),
    }
}

fn role(member: Option<&RaftMember>) -> &'static str {
    match member {
        Some(member) if member.is_leader => "Cluster_Leader",
        Some(_) => "Cluster_Follower",
        None => "None",
    }
}

fn standalone_info(deps: &AdminDeps) -> proto::BrokerInfo {
    let addresses = deps.addresses;
    proto::BrokerInfo {
        broker_id: deps.catalog.node().to_string(),
        broker_addr: deps.broker_url.as_str().to_owned(),
        broker_role: "Cluster_Leader".to_owned(),
        admin_addr: format!("http://{}", addresses.admin),
        metrics_addr: format!("http://{}/metrics", addresses.http),
        broker_status: "active".to_owned(),
    }
}

pub(super) async fn leader(
    deps: &AdminDeps,
    _: proto::Empty,
) -> Result<proto::BrokerResponse, Fault> {
    match deps.catalog.meta().stats().leader {
        Some(leader) => Ok(proto::BrokerResponse { leader: leader.to_string() }),
        None => Err(Fault::retry(
            "the cluster has no leader: a majority of the voters must be reachable",
        )),
    }
}

fn parse_broker_id(broker: &str) -> Result<NodeId, Fault> {
    let malformed = |_| {
        let broker = broker.escape_debug();
        Fault::invalid(format!(
            "`{broker}` is not a broker ID; list brokers with `danube ctl brokers list`"
        ))
    };
    broker.parse().map(NodeId).map_err(malformed)
}

/// Strips the scheme and trailing slash from an address, leaving `host:port`.
fn host_and_port(address: &str) -> &str {
    address.rsplit("://").next().unwrap_or_default().trim_end_matches('/')
}
