//! Who belongs to the cluster, and which of its brokers take topics.
//!
//! Law: nothing is removed that has the only copy of something, and a broker that is alone says that it is.

use crate::admin::deps::AdminDeps;
use danube_broker_access::guard::Caller;
use danube_broker_cluster::drain;
use danube_broker_telemetry::Clock;
use danube_catalog::change::{FinalizeUpgrade, ForceMove, Outcome, RemoveBroker, SetBrokerState};
use danube_catalog::{Broker, BrokerState, Catalog, is_audit_topic};
use danube_core::{Fault, FaultKind, NodeId, TopicName};
use danube_meta::{Enrol, Member};
use danube_wire::proto::{control, danube_admin as proto};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// Votes in a cluster, unless somebody asks for another number: two brokers may be away then.
const VOTERS: usize = 5;
/// How long a new broker may take to catch up before it gets its vote.
const CATCH_UP: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(250);
/// How long topics may take to move, unless somebody says so.
const UNLOAD_SECONDS: u32 = 60;
/// Topics that are named where they cannot move.
const NAMED_MAX: usize = 100;
/// How long an answer waits for a move whose caller has named no time; the move goes on after that.
const ANSWER: Duration = Duration::from_secs(10);

pub(super) fn clustered(deps: &AdminDeps) -> Result<(), Fault> {
    match deps.catalog.in_cluster() {
        true => Ok(()),
        false => Err(Fault::new(
            FaultKind::Unsupported,
            "this broker runs in standalone mode, a cluster of one; start it with --mode cluster, and others with \
             --join",
        )),
    }
}

/// How the cluster stands, as every broker can say.
pub(super) async fn status(
    deps: &AdminDeps,
    _: proto::Empty,
) -> Result<proto::ClusterStatusResponse, Fault> {
    clustered(deps)?;
    let members = deps.catalog.meta().members().await?;
    let stats = deps.catalog.meta().stats();
    let node = deps.catalog.node();
    let of = |votes| members.iter().filter(move |it| it.votes == votes).map(|it| it.node.0);
    let address = members.iter().find(|member| member.node == node);
    Ok(proto::ClusterStatusResponse {
        leader_id: stats.leader.map_or(0, |leader| leader.0),
        current_term: stats.term,
        last_applied: stats.applied_index,
        voters: of(true).collect(),
        learners: of(false).collect(),
        self_node_id: node.0,
        raft_addr: address.map(|member| member.address.clone()).unwrap_or_default(),
    })
}

/// Takes a broker in; it has no vote.
pub(super) async fn add(
    deps: &AdminDeps,
    request: proto::AddNodeRequest,
) -> Result<proto::AddNodeResponse, Fault> {
    clustered(deps)?;
    let address = bare(&request.addr).to_owned();
    let node = match request.node_id {
        0 => deps.catalog.meta().who_is(&address).await?.0,
        node => node,
    };
    deps.catalog.meta().enrol(Enrol::Add { node, address }).await?;
    let message = format!(
        "broker {node} belongs to the cluster; danube ctl cluster promote-node --node-id {node} gives it a vote, danube \
         ctl brokers activate --broker-id {node} has it take topics"
    );
    Ok(proto::AddNodeResponse { success: true, node_id: node, message })
}

/// Gives a broker a vote.
pub(super) async fn promote(
    deps: &AdminDeps,
    request: proto::PromoteNodeRequest,
) -> Result<proto::PromoteNodeResponse, Fault> {
    clustered(deps)?;
    let node = request.node_id;
    deps.catalog.meta().enrol(Enrol::Promote { node, voters_max: VOTERS }).await?;
    Ok(proto::PromoteNodeResponse { success: true, message: format!("broker {node} has a vote") })
}

/// Takes a broker in, and gives it a vote if there are not enough.
pub(super) async fn join(
    deps: &AdminDeps,
    request: proto::JoinClusterRequest,
) -> Result<proto::JoinClusterResponse, Fault> {
    clustered(deps)?;
    let (node, address) = (request.node_id, bare(&request.raft_addr).to_owned());
    deps.catalog.meta().enrol(Enrol::Add { node, address }).await?;
    let voters_max = match request.target_voter_count {
        0 => VOTERS,
        count => count as usize,
    };
    let until = Instant::now() + CATCH_UP;
    let promoted = loop {
        match deps.catalog.meta().enrol(Enrol::Promote { node, voters_max }).await {
            Ok(()) => break true,
            // There are as many votes as there may be.
            Err(fault) if fault.kind == FaultKind::Precondition => break false,
            Err(fault) if fault.kind == FaultKind::Retry && Instant::now() < until => {
                sleep_until(Instant::now() + PAUSE).await;
            }
            Err(fault) => return Err(fault),
        }
    };
    let role = if promoted { "voter" } else { "learner" };
    Ok(proto::JoinClusterResponse {
        success: true,
        promoted_to_voter: promoted,
        role: role.to_owned(),
        message: format!("broker {node} belongs to the cluster as a {role}"),
    })
}

/// Has a broker belong to the cluster no more.
pub(super) async fn remove(
    deps: &AdminDeps,
    request: proto::RemoveNodeRequest,
) -> Result<proto::RemoveNodeResponse, Fault> {
    clustered(deps)?;
    let broker = NodeId(request.node_id);
    give_audit_log(deps, broker).await?;
    let view = deps.catalog.view();
    // Asked of a copy first: who has topics keeps its vote as well.
    if view.broker(broker).is_some() {
        let change =
            danube_catalog::change::Command::new(RemoveBroker { broker }.into(), Clock::wall());
        Catalog::clone(&view).apply(&change)?;
    }
    deps.catalog.meta().enrol(Enrol::Remove { node: broker.0 }).await?;
    let mut message = format!(
        "broker {broker} does not belong to the cluster any more; stop it, and remove its data directory before it may \
         come back"
    );
    if view.broker(broker).is_some() {
        deps.catalog.commit_and_wait(RemoveBroker { broker }).await?;
        let stays = danube_broker_cluster::retired::mark(&deps.catalog, broker).await;
        message.extend(stays.map(|stays| format!("; {stays}")));
    }
    Ok(proto::RemoveNodeResponse { success: true, message })
}

/// Has another broker keep what one has noted that is to go; of one that is away, what a shared store has of that.
async fn give_audit_log(deps: &AdminDeps, broker: NodeId) -> Result<(), Fault> {
    let view = deps.catalog.view();
    let theirs = view.topics().filter(|(_, topic)| topic.owner == broker);
    let theirs: Vec<&TopicName> = theirs.map(|(name, _)| name).collect();
    if !theirs.iter().all(|name| is_audit_topic(name)) {
        return Ok(());
    }
    if view.broker(broker).is_some_and(|known| known.away_since.is_none()) {
        drain::run(&deps.catalog, drain::plan(&view, broker, |_| true)?, 1, ANSWER).await;
        return Ok(());
    }
    for name in theirs {
        deps.catalog.commit_and_wait(ForceMove { broker, topic: Some(name.clone()) }).await?;
    }
    // If it has them still, it is not removed, and that says so.
    let _ = timeout(ANSWER, deps.catalog.until(|view| view.topics_owned(broker) == 0)).await;
    Ok(())
}

/// Has topics of a broker that is away go on without its disk.
pub(super) async fn force_move(
    deps: &AdminDeps,
    caller: Caller,
    request: control::ForceMoveRequest,
) -> Result<control::ForceMoveResponse, Fault> {
    clustered(deps)?;
    let topic = request.topic.as_deref().map(TopicName::parse).transpose()?;
    let broker = match (&topic, request.broker_id) {
        (None, Some(broker)) => NodeId(broker),
        (Some(name), None) => {
            let (partitions, view) = (deps.catalog.partitions(name)?, deps.catalog.view());
            let owners = partitions.iter().filter_map(|name| view.topic(name)).map(|it| it.owner);
            let away = owners.max_by_key(|owner| view.broker(*owner).and_then(|it| it.away_since));
            away.unwrap_or(deps.catalog.node())
        }
        _ => return Err(Fault::invalid("name a topic or a broker, and not both")),
    };
    let outcome = deps.access.commit_and_wait_as(ForceMove { broker, topic }, &caller).await?;
    let topics = if let Outcome::BrokerChanged { moved } = outcome { moved } else { 0 };
    let pending = |view: &Catalog| {
        view.topics().filter(|(_, it)| it.owner == broker && it.failover.is_some()).count() as u64
    };
    let _ = timeout(ANSWER, deps.catalog.until(|view| pending(view) == 0)).await;
    let pending = pending(&deps.catalog.view());
    Ok(control::ForceMoveResponse { broker_id: broker.0, topics, pending })
}

/// Raises the cluster's format level.
pub(super) async fn finalize_upgrade(
    deps: &AdminDeps,
    _: control::FinalizeUpgradeRequest,
) -> Result<control::FinalizeUpgradeResponse, Fault> {
    clustered(deps)?;
    deps.catalog.commit_and_wait(FinalizeUpgrade {}).await?;
    Ok(control::FinalizeUpgradeResponse { level: deps.catalog.view().level() })
}

/// Has a broker take topics.
pub(super) async fn activate(
    deps: &AdminDeps,
    caller: Caller,
    request: proto::ActivateBrokerRequest,
) -> Result<proto::ActivateBrokerResponse, Fault> {
    clustered(deps)?;
    let (broker, state) = (parse(&request.broker_id)?, BrokerState::Active);
    let change = SetBrokerState { broker, state, reason: request.reason };
    deps.access.commit_and_wait_as(change, &caller).await?;
    Ok(proto::ActivateBrokerResponse { success: true })
}

/// Has a broker take no more topics, and gives those away that it has.
pub(super) async fn unload(
    deps: &Arc<AdminDeps>,
    caller: Caller,
    request: proto::UnloadBrokerRequest,
) -> Result<proto::UnloadBrokerResponse, Fault> {
    clustered(deps)?;
    let broker = parse(&request.broker_id)?;
    let view = deps.catalog.view();
    let is_meant = |name: &TopicName| {
        let namespace = name.namespace();
        let named = |list: &[String]| {
            list.iter().any(|known| known.trim_start_matches('/') == namespace.as_str())
        };
        (request.namespaces_include.is_empty() || named(&request.namespaces_include))
            && !named(&request.namespaces_exclude)
            // It writes there for as long as it is there.
            && !is_audit_topic(name)
    };
    // Before anything is changed.
    let moves = drain::plan(&view, broker, is_meant)?;
    let count = |len: usize| u32::try_from(len).unwrap_or(u32::MAX);
    let (started, total) = (!request.dry_run, count(moves.len()));
    let mut answer =
        proto::UnloadBrokerResponse { started, total, pending: total, ..Default::default() };
    if request.dry_run {
        return Ok(answer);
    }
    let reason = "it is unloaded".to_owned();
    let drain = SetBrokerState { broker, state: BrokerState::Draining, reason: reason.clone() };
    deps.access.commit_and_wait_as(drain, &caller).await?;
    let seconds =
        if request.timeout_seconds == 0 { UNLOAD_SECONDS } else { request.timeout_seconds };
    let patience = Duration::from_secs(seconds.into());
    let stayed = drain::run(&deps.catalog, moves, request.max_parallel as usize, patience).await;
    (answer.pending, answer.succeeded) = (count(stayed.len()), total - count(stayed.len()));
    answer.failed_topics = stayed.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    let view = deps.catalog.view();
    let has_more = view.topics().any(|(name, it)| it.owner == broker && !is_audit_topic(name));
    if !has_more {
        let drained = SetBrokerState { broker, state: BrokerState::Drained, reason };
        deps.catalog.commit_and_wait(drained).await?;
    }
    Ok(answer)
}

/// All brokers, of which the one that is alone is one.
pub(super) async fn list(
    deps: &AdminDeps,
    _: proto::Empty,
) -> Result<proto::BrokerListResponse, Fault> {
    if !deps.catalog.in_cluster() {
        return Ok(proto::BrokerListResponse { brokers: vec![alone(deps)] });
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

/// How a broker does, in a word.
pub(super) fn state(broker: &Broker, member: Option<&Member>) -> &'static str {
    match member {
        _ if broker.away_since.is_some() => "away",
        Some(member) if !member.is_alive() => "silent",
        _ => broker.state.as_str(),
    }
}

fn role(member: Option<&Member>) -> &'static str {
    match member {
        Some(member) if member.leads => "Cluster_Leader",
        Some(_) => "Cluster_Follower",
        None => "None",
    }
}

fn alone(deps: &AdminDeps) -> proto::BrokerInfo {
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
            "no broker leads at the moment: more than half of those that vote must be there",
        )),
    }
}

fn parse(broker: &str) -> Result<NodeId, Fault> {
    let malformed = |_| {
        let broker = broker.escape_debug();
        Fault::invalid(format!(
            "`{broker}` is no number of a broker; `danube ctl brokers list` shows those that there are"
        ))
    };
    broker.parse().map(NodeId).map_err(malformed)
}

/// `host:port`, as brokers know each other.
fn bare(address: &str) -> &str {
    address.rsplit("://").next().unwrap_or_default().trim_end_matches('/')
}
