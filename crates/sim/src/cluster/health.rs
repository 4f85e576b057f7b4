//! The cluster's health report, and the check that `healthy` is true.

use super::Bug;
use super::broker::{self, Broker};
use super::consensus::current_catalog;
use super::disk::messages;
use super::world::World;
use danube_catalog::{RaftMemberStatus, Topic};
use danube_core::liveness::HEARTBEAT_TIMEOUT_MS;
use danube_core::{TopicName, WallMs};
use std::collections::BTreeSet;
use std::rc::Rc;

/// How long a fault may go unnoticed: the scrub's interval, and some slack.
const DETECTION_MS: u64 = 12_000;

/// Returns whether the current cluster reports itself healthy.
pub(super) fn is_healthy(world: &World) -> bool {
    let clusters = world.clusters.borrow();
    let now = world.now();
    let cluster = &clusters[world.current.get()];
    let members = cluster.members.iter().map(|(node, member)| RaftMemberStatus {
        node: *node,
        is_voter: member.is_voter,
        is_alive: now - member.heard_at < HEARTBEAT_TIMEOUT_MS,
        cannot_serve: false,
    });
    let diagnosis = cluster.catalog().diagnose(&members.collect::<Vec<_>>(), WallMs(now));
    // Every member must report, without a problem, and all must read the same claim.
    let claims = cluster.members.values().map(|member| {
        let broker = member.serving().filter(|_| member.is_reachable(now))?;
        let has_problem = broker.reports_problem() && !world.has(Bug::HidesFailingUploads);
        (!has_problem).then(|| broker.machine.store(now))
    });
    let claims: Option<BTreeSet<usize>> = claims.collect();
    diagnosis.health == "healthy" && claims.is_some_and(|claims| claims.len() == 1)
}

/// Checks the health report about twice a second.
pub(super) async fn watch(world: Rc<World>) {
    loop {
        world.sleep(world.below(1_000)).await;
        let now = world.now();
        let is_recent = |at: &u64| (*at..at.saturating_add(DETECTION_MS)).contains(&now);
        if world.disturbances.borrow().iter().any(is_recent) || !is_healthy(&world) {
            continue;
        }
        world.note("healthy", format_args!(""));
        for (name, topic) in current_catalog(&world).topics() {
            let owner = broker::serving(&world, world.current.get(), topic.owner);
            let problem = owner.map_or(Some("has no owner"), |owner| problem(&owner, name, topic));
            if let Some(problem) = problem {
                world.fail("healthy is true", format!("{name} {problem}"));
            }
        }
    }
}

fn problem(owner: &Broker, name: &TopicName, topic: &Topic) -> Option<&'static str> {
    let world = &owner.world;
    // A moving topic pauses, and a replica takes a moment to learn of a new topic.
    let is_settled = topic.moving_to.is_none()
        && owner.view().topic(name).is_some_and(|seen| seen.epoch == topic.epoch);
    if is_settled && !owner.is_suspended(topic.id) && !owner.accepts(topic) {
        return Some("refuses writes");
    }
    if !topic.persistence().needs_object_store() {
        return None;
    }
    let stores = world.stores.borrow();
    let log = stores[owner.machine.store(world.now())].logs.get(&owner.node);
    let restored = log.map(|log| log.restore()).filter(|restored| !restored.is_damaged);
    let is_complete = restored.is_some_and(|restored| {
        let held = messages(&restored.frames, topic.id);
        world.ledger.borrow().missing_tier_message(name, world.now(), &held).is_none()
    });
    (!is_complete).then_some("could not fail over")
}
