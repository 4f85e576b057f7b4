//! Reports cluster health, members and topic moves in progress. Works without a quorum and on a
//! standalone broker.

use super::cluster::state;
use crate::deps::AdminDeps;
use danube_broker_api::replication_report;
use danube_broker_cluster::ClusterReport;
use danube_broker_cluster::retired::late_erasures;
use danube_catalog::change::LEVEL;
use danube_catalog::{Catalog, Diagnosis, Finding, Topic};
use danube_core::{Fault, NodeId, TopicName};
use danube_meta::RaftMember;
use danube_wire::proto::control::{self, ClusterFinding, ClusterMember, TopicMove};

/// Maximum number of topic moves listed in a response.
const MOVES_MAX: usize = 100;

pub(super) async fn call(
    deps: &AdminDeps,
    _: control::DescribeClusterRequest,
) -> Result<control::DescribeClusterResponse, Fault> {
    let ClusterReport { members, unresponsive, diagnosis, replication: reports } =
        deps.status.health.diagnose().await?;
    let Diagnosis { health, findings, .. } = diagnosis;
    let view = deps.catalog.view();
    let findings = findings
        .into_iter()
        .chain(late_erasures(&view))
        .map(|Finding { description: what, remedy: next }| ClusterFinding { what, next });
    let mut leaving: Vec<_> = view
        .brokers()
        .flat_map(|(node, _)| view.topics_leaving(node).chain(view.failovers_from(node)))
        .collect();
    leaving.sort_by_key(|(name, _)| *name);
    let listed = leaving.iter().take(MOVES_MAX);
    let moves = listed.filter_map(|(name, topic)| moving(&view, name, topic)).collect();
    Ok(control::DescribeClusterResponse {
        health: health.to_owned(),
        findings: findings.collect(),
        members: members
            .iter()
            .filter_map(|entry| member(deps, &view, entry, unresponsive.contains(&entry.node)))
            .collect(),
        moves_total: leaving.len() as u64,
        moves,
        // A standalone broker always uses the newest format level that it supports.
        level: if deps.catalog.in_cluster() { view.level() } else { LEVEL },
        replication: Some(replication_report::cluster(&view, &reports)),
        backup: Some(super::backup::describe(&view)),
    })
}

/// Describes a cluster member. Returns `None` for a new member that has not registered its
/// addresses yet.
fn member(
    deps: &AdminDeps,
    view: &Catalog,
    member: &RaftMember,
    is_unresponsive: bool,
) -> Option<ClusterMember> {
    let (address, state, reason, level) = match view.broker(member.node) {
        Some(entry) => (&*entry.at.broker, state(entry, Some(member)), &*entry.reason, entry.level),
        None if !deps.catalog.in_cluster() => (deps.broker_url.as_str(), "active", "", LEVEL),
        None => return None,
    };
    let cause = member.health.cannot_serve.as_ref();
    let state = match state {
        "active" if cause.is_some() => "not_serving",
        "active" if is_unresponsive => "silent",
        state => state,
    };
    let reason = cause.filter(|_| reason.is_empty()).map_or(reason, |cause| &cause.why);
    let role = match (member.is_leader && member.is_alive(), member.is_voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "learner",
    };
    Some(ClusterMember {
        broker_id: member.node.0,
        address: address.to_owned(),
        state: state.to_owned(),
        reason: reason.to_owned(),
        role: role.to_owned(),
        topics: view.topics_owned(member.node),
        pinned: view.pinned_count(member.node) as u64,
        level,
    })
}

fn moving(view: &Catalog, name: &TopicName, topic: &Topic) -> Option<TopicMove> {
    let is_unreachable =
        |node: NodeId| view.broker(node).is_some_and(|entry| entry.unreachable_since.is_some());
    let (to, waits_for) = match (topic.failover, topic.moving_to) {
        (Some(failover), _) if view.replicates() => {
            (failover.successor, "a restore from the replicas")
        }
        (Some(failover), _) => (failover.successor, "a restore from remote storage"),
        (None, Some(to)) if is_unreachable(topic.owner) => (to, "its unreachable owner"),
        (None, to) => (to?, "a transfer from its owner"),
    };
    let waits_for = waits_for.to_owned();
    let since = match topic.failover {
        Some(_) => view.broker(topic.owner).and_then(|entry| entry.unreachable_since),
        None => topic.assigned_at,
    };
    Some(TopicMove {
        topic: name.to_string(),
        from: topic.owner.0,
        to: to.0,
        waits_for,
        since_ms: since.map(|at| at.0),
    })
}
