//! The end of a history. Faults end, and the cluster must recover by itself unless data was
//! destroyed. In that case the operator follows the advice of its errors.

use super::broker;
use super::consensus::current_catalog;
use super::disk::has_message;
use super::machines::{self, members};
use super::world::{Machine, SHARED_STORE, World};
use super::{groups, health, ledger, workload};
use danube_catalog::BrokerState;
use danube_catalog::change::{RemoveBroker, SetBrokerState};
use danube_core::NodeId;
use danube_protocol::admission::{Displacement, UploadPhase};
use std::rc::Rc;

/// How long the operator waits for the cluster to recover before each intervention.
const ROUND_MS: u64 = 12_000;
const ROUNDS_MAX: u32 = 20;
/// How long topics may take to leave a broker that is dead or cannot upload.
const FAILOVER_MS: u64 = 50_000;

pub(super) async fn run(world: &Rc<World>) {
    end_faults(world);
    if recover(world).await {
        workload::check_nothing_is_lost(world);
        survive_one_more_fault(world).await;
    }
    world.finish();
}

fn end_faults(world: &World) {
    world.note("faults end", format_args!(""));
    world.disturbances.borrow_mut().push(world.now());
    world.flaky_until.set(0);
    // Nothing is published any more, so the other clusters can do no further harm.
    for machine in
        world.machines.borrow().iter().filter(|machine| machine.cluster() != world.current.get())
    {
        machine.kill();
        machine.down_until.set(u64::MAX);
    }
    for machine in
        world.machines.borrow().iter().filter(|machine| machine.down_until.get() < u64::MAX)
    {
        let Machine { down_until, isolated_until, store_down_until, disk_stalled_until, .. } =
            &**machine;
        [down_until, isolated_until, store_down_until, disk_stalled_until]
            .iter()
            .for_each(|until| until.set(0));
        machine.syncs_fail_until.set(0);
        machine.wrong_mount.set((SHARED_STORE, 0));
        machine.lifeline.borrow().iter().for_each(|process| process.paused_until.set(0));
    }
}

async fn recover(world: &Rc<World>) -> bool {
    for _ in 0..ROUNDS_MAX {
        if wait_until(world, ROUND_MS, || is_settled(world)).await {
            return true;
        }
        if world.has_destroyed_data.get() {
            intervene(world).await;
        }
    }
    let catalog = current_catalog(world);
    let topics =
        catalog.topics().map(|(name, topic)| (name, topic.owner, topic.moving_to, topic.failover));
    let phases = members(world).into_iter().map(|machine| {
        let phase =
            broker::serving(world, machine.cluster(), machine.node()).map(|broker| broker.phase());
        (machine.node(), machine.refusal.get(), phase)
    });
    let topics: Vec<_> = topics.collect();
    let phases: Vec<_> = phases.collect();
    world.fail(RECOVERS, format!("brokers {phases:?}, topics {topics:?}"));
    false
}

const RECOVERS: &str = "the cluster recovers";

async fn wait_until(world: &World, timeout_ms: u64, is_done: impl Fn() -> bool) -> bool {
    let deadline = world.now() + timeout_ms;
    while !is_done() && world.now() < deadline {
        world.sleep(1_000).await;
    }
    is_done()
}

fn has_intact_log(world: &World, machine: &Machine) -> bool {
    let stores = world.stores.borrow();
    stores[SHARED_STORE].logs.get(&machine.node()).is_some_and(|log| !log.restore().is_damaged)
}

fn is_settled(world: &World) -> bool {
    let catalog = current_catalog(world);
    let is_served = |topic| {
        let danube_catalog::Topic { owner, moving_to, .. } = topic;
        let owner = broker::serving(world, world.current.get(), owner);
        moving_to.is_none() && owner.is_some()
    };
    health::is_healthy(world)
        && members(world).iter().all(|machine| has_intact_log(world, machine))
        && catalog.topics().all(|(_, topic)| is_served(topic.clone()))
        && catalog.brokers().all(|(_, broker)| broker.unreplicated_suffixes.is_empty())
        && !groups::is_reunion_due(&catalog)
}

async fn intervene(world: &Rc<World>) {
    world.note("intervention", format_args!(""));
    world.disturbances.borrow_mut().push(world.now());
    let cluster = world.current.get();
    for machine in members(world) {
        let node = machine.node();
        let activate =
            SetBrokerState { broker: node, state: BrokerState::Active, reason: String::new() };
        machines::administer(world, activate);
        match (
            broker::serving(world, cluster, node).map(|broker| broker.phase()),
            machine.refusal.get(),
        ) {
            (None, Some(_)) if world.one_in(2) => machines::replace_disk(world, &machine),
            (None, Some(_)) => accept_lost_log(world, &machine),
            (Some(UploadPhase::Displaced(Displacement::OutdatedDisk)), _) => machine.kill(),
            (Some(UploadPhase::Ended | UploadPhase::Displaced(_)), _) => {
                return machines::restore_cluster(world).await;
            }
            // It began its log in a directory that was not the shared one.
            (
                Some(
                    UploadPhase::Beginning { .. } | UploadPhase::Uploading { is_failing: true, .. },
                ),
                _,
            ) => machine.kill(),
            (Some(UploadPhase::Opening { has_failed: true }), _) => {
                machine.disk.borrow_mut().ownership.claims.clear();
            }
            (Some(_), _)
                if world.ledger.borrow().has_split_storage && !has_intact_log(world, &machine) =>
            {
                machine.kill()
            }
            _ => {}
        }
    }
    let gone: Vec<NodeId> = {
        let members = &world.clusters.borrow()[cluster].members;
        members
            .iter()
            .filter(|(_, member)| member.machine.is_none())
            .map(|(node, _)| *node)
            .collect()
    };
    for broker in gone {
        machines::force_move(world, broker);
        machines::administer(world, RemoveBroker { broker });
        if current_catalog(world).broker(broker).is_none() {
            world.clusters.borrow_mut()[cluster].members.remove(&broker);
        }
    }
}

/// Runs `doctor --accept-lost-log`. What remote storage has must still be recovered, unless the
/// disk has frames that it lacks.
fn accept_lost_log(world: &World, machine: &Machine) {
    world.note("loss accepted", format_args!("on {}", machine.node()));
    machine.kill();
    let catalog = current_catalog(world);
    let node = machine.node();
    let remote = world.stores.borrow()[SHARED_STORE].logs.get(&node).map(|log| log.restore());
    let recovers_remote = {
        let disk = machine.disk.borrow();
        let is_unwritten =
            disk.ownership.resumed_at.is_none_or(|end| end == disk.frames.len() as u64);
        is_unwritten
            && remote
                .is_some_and(|remote| !remote.is_damaged && remote.frames.starts_with(&disk.frames))
    };
    ledger::excuse_destroyed(world, &machine.destroyed.take());
    let mut disk = machine.disk.borrow_mut();
    ledger::excuse(world, |id, message| {
        catalog.topic(&message.topic).is_some_and(|topic| {
            (topic.owner == node || catalog.unreplicated_suffix(node, topic.id).is_some())
                && !has_message(&disk.frames, topic.id, id)
                && !(recovers_remote && ledger::is_restorable(world, &catalog, id, message))
        })
    });
    // The same consent lets a recovered cluster go on with a catalog that is behind.
    let name = &world.clusters.borrow()[disk.cluster].name;
    let claim = world.stores.borrow()[SHARED_STORE].claims.last().cloned();
    if claim.is_none_or(|claim| claim.is_superseding || claim.cluster != *name) {
        ledger::excuse(world, |_, _| true);
    }
    disk.accepts_loss = true;
    disk.started.get_or_insert(danube_core::Incarnation(0));
}

/// Takes a broker or its storage from the recovered cluster for good. Its topics in remote storage
/// must continue elsewhere without an operator.
async fn survive_one_more_fault(world: &Rc<World>) {
    let catalog = current_catalog(world);
    let Some(machine) = world.pick(&members(world)) else { return };
    let node = machine.node();
    if !catalog.brokers().any(|(other, broker)| other != node && broker.accepts_topics()) {
        return;
    }
    world.disturbances.borrow_mut().push(world.now());
    let loses_storage = world.one_in(4);
    world.note("last fault", format_args!("on {node}, which loses its storage: {loses_storage}"));
    if loses_storage {
        machine.store_down_until.set(u64::MAX);
    } else {
        machine.kill();
        machine.down_until.set(u64::MAX);
    }
    let has_left = || {
        let catalog = current_catalog(world);
        let mut shared =
            catalog.topics().filter(|(_, topic)| topic.persistence().needs_object_store());
        shared.all(|(_, topic)| topic.owner != node)
    };
    if !wait_until(world, FAILOVER_MS, has_left).await {
        world.fail("topics leave a failed broker", format!("broker {node} still has some"));
    }
}
